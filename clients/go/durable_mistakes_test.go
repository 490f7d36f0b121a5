package semel_test

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semeltest"
)

func TestDurableStepThatPanicsInAGoroutineEndsOnlyItsAttempt(t *testing.T) {
	f, _ := deploy(t, func(ctx context.Context, _ int) (int, error) {
		ended := make(chan struct{})
		go func() {
			_, _ = semel.Once(ctx, "ship", func(context.Context) (int, error) { panic("a bug") })
			close(ended)
		}()
		<-ended
		return 0, nil
	})
	_, err := f.Call(t.Context(), ann, 0)
	test.HasCode(t, err, semel.CodePending)
	test.Mentions(t, err, "`ship` failed: it panicked")
}

func TestDurableStepWithAnotherContextDoesNotRun(t *testing.T) {
	var shipments tally
	f, _ := deploy(t, func(context.Context, int) (int64, error) {
		return semel.Once(context.Background(), "ship", shipments.act)
	})
	_, err := f.Call(t.Context(), ann, 0)
	test.Mentions(t, err, "durable function")
	test.Equal(t, shipments.Load(), 0)
}

func TestDurableStepAfterTheEndIsLogged(t *testing.T) {
	var log strings.Builder
	var kept context.Context
	client := test.Client(t, semel.Config{Logger: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelError}))})
	f := test.Must(semel.NewDurable(client, "checkout", func(ctx context.Context, _ int) (int, error) { kept = ctx; return 0, nil }))
	test.Must(f.Call(t.Context(), ann, 0))
	_, _ = semel.Once(kept, "mail", new(tally).act)
	test.Mentions(t, errors.New(log.String()), "step=mail")
}

func TestDurableStepKeepsItsDeadlineButIsNotCanceled(t *testing.T) {
	f, _ := deploy(t, func(ctx context.Context, _ int) (bool, error) {
		ctx, cancel := context.WithTimeout(ctx, time.Hour)
		defer cancel()
		return semel.Once(ctx, "ship", func(ctx context.Context) (bool, error) {
			cancel()
			_, hasDeadline := ctx.Deadline()
			return hasDeadline, ctx.Err()
		})
	})
	hasDeadline, err := f.Call(t.Context(), ann, 0)
	test.NoError(t, err)
	test.Equal(t, hasDeadline, true)
}

func TestDurableMistakeIsAnInternalError(t *testing.T) {
	type cart struct {
		Total any
		cents int
	}
	f, _ := deploy(t, func(context.Context, cart) (int, error) { return 0, io.EOF })
	for cause, input := range map[string]cart{"cents": {cents: 5}, "Total": {Total: 1<<60 + 1}, "EOF": {}} {
		t.Run(cause, func(t *testing.T) {
			_, err := f.Call(t.Context(), ann, input)
			status, headers, _ := semel.HTTPAnswer(err)
			code := "internal"
			if cause == "EOF" { // An error that is not Semel's may come from code after an effect.
				code = "outcome_indeterminate"
			}
			test.Equal(t, []any{status, headers["semel-error"]}, []any{500, code})
			test.Mentions(t, err, cause)
		})
	}
	_, err := f.Call(t.Context(), ann, cart{Total: "\xff"}) // Any caller can put this into a form.
	status, _, _ := semel.HTTPAnswer(err)
	test.Equal(t, status, 400)
}

func TestDurableCallWhoseGrantComesLateIsLeftToAWorker(t *testing.T) {
	t.Parallel()
	body := func(context.Context, int) (int, error) { return 0, nil }
	_, worker := deploy(t, body)
	test.Store(t).SetPolicy("checkout", test.Object{"lease_ms_default": 1000})
	late := test.Intercept("claim", func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		defer time.Sleep(time.Second) // Near the end of its lease, a grant must be renewed.
		return next.RoundTrip(r)
	})
	wrap := func(next http.RoundTripper) http.RoundTripper { return late(test.Drop("renew")(next)) }
	client := test.Client(t, semel.Config{WrapTransport: wrap, Timeout: 3 * time.Second})
	_, err := test.Must(semel.NewDurable(client, "checkout", body)).Call(t.Context(), ann, 0)
	test.Mentions(t, err, "only a retry with the same key")
	finishOneDue(t, worker)
}

func TestDurableStepRunsAlthoughTheAnswerToItsClaimIsLost(t *testing.T) {
	var charges tally
	store := semeltest.New(t)
	f := test.Must(semel.NewDurable(store.Client, "checkout", func(ctx context.Context, _ string) (int64, error) {
		store.LoseAnswer("claim")
		return semel.Once(ctx, "charge", charges.act)
	}))
	charge, err := f.Call(t.Context(), ann, "tea")
	test.Equal(t, []any{charge, err}, []any{int64(1), nil})
}

func TestDurableRefusalThatNobodyWaitsForHoldsTheCall(t *testing.T) {
	var orders tally
	started, returned := make(chan struct{}), make(chan struct{})
	f, _ := deploy(t, func(ctx context.Context, _ int) (int, error) {
		test.Must(semel.Once(ctx, "order", orders.act))
		go semel.Once(ctx, "charge", func(context.Context) (int, error) {
			close(started)
			<-returned
			return 0, semel.Declined("card")
		})
		<-started
		time.AfterFunc(100*time.Millisecond, func() { close(returned) })
		return 7, nil
	})
	_, err := f.Call(t.Context(), ann, 0)
	test.Mentions(t, err, "it is held (code)")
	test.Mentions(t, err, `the refusal of the step "charge"`)
	test.HasCode(t, errOf(f.Result(t.Context(), ann, 0)), semel.CodePending)
}

func TestDurablePendingCallDoesNotMatchTheFunctionsError(t *testing.T) {
	errSoldOut := &os.PathError{Op: "reserve", Err: io.EOF}
	f, _ := deploy(t, func(ctx context.Context, where string) (int64, error) {
		if where != "before" {
			test.Must(semel.Once(ctx, "charge", new(tally).act))
		}
		if where == "in a step" {
			return semel.Retry(ctx, "reserve", func(context.Context) (int64, error) { return 0, errSoldOut })
		}
		return 0, errSoldOut
	})
	for where, isFree := range map[string]bool{"before": true, "after": false, "in a step": false} {
		_, err := f.Call(t.Context(), semel.Caller{Key: where, Principal: "ann"}, where)
		test.Equal(t, []bool{errors.Is(err, errSoldOut), errors.As(err, new(*os.PathError))}, []bool{isFree, isFree})
		test.Mentions(t, err, errSoldOut.Error())
	}
}
