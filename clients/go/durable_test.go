package semel_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelhttp"
)

var (
	ann      = semel.Caller{Key: "k", Principal: "ann"}
	annsCall = semel.RecordID{Operation: "checkout", Key: "k", Principal: contract.HashPrincipal("ann")}
)

// deploy registers a function on a new client of the test's store.
func deploy[In, Out any](
	t *testing.T, body func(context.Context, In) (Out, error), formerly ...string,
) (*semel.Durable[In, Out], *semel.Client) {
	client := test.Client(t, semel.Config{})
	return test.Must(semel.NewDurable(client, "checkout", body, formerly...)), client
}

// A tally counts effects.
type tally struct{ atomic.Int64 }

func (c *tally) act(context.Context) (int64, error) { return c.Add(1), nil }

func refusedConnection(context.Context) (int64, error) { return 0, semel.NoEffect(io.EOF) }

func finishOneDue(t *testing.T, client *semel.Client) {
	t.Helper()
	test.Eventually(t, func() bool { return test.Must(client.FinishDue(t.Context())) == 1 })
}

func TestDurableRefusesBadInputBeforeAnyEffect(t *testing.T) {
	never := func(context.Context, any) (int, error) { t.Error("it ran"); return 0, nil }
	f, client := deploy(t, never)
	for text, input := range map[string]any{"pass an id": strings.Repeat("x", 64<<10), "NaN": math.NaN(), "large integer": 1<<60 + 1} {
		_, err := f.Call(t.Context(), ann, input)
		test.Mentions(t, err, text)
		test.Equal(t, semel.Decide(err).Action, semel.ActionDeadLetter)
	}
	_, err := semel.NewDurable(client, "other", never, "POST /orders/{id}")
	test.Mentions(t, err, "off the route")
	_, err = semel.NewDurable(client, "other", func(context.Context, chan int) (int, error) { return 0, nil })
	test.Mentions(t, err, "not JSON-serializable")
}

func TestDurableCallIsFinishedAfterAPanicWithItsFirstRead(t *testing.T) {
	t.Parallel()
	var reads, charges, attempts tally
	type userKey struct{}
	f, client := deploy(t, func(ctx context.Context, _ string) (int64, error) {
		test.Equal(t, ctx.Value(userKey{}), nil)
		price := test.Must(semel.Retry(ctx, "price", reads.act))
		semel.Label(ctx, "note", "two\nlines")
		test.Must(semel.Once(ctx, "charge", charges.act))
		if semel.Label(ctx, "order", "7"); attempts.Add(1) == 1 {
			panic("a bug")
		}
		return price, nil
	})
	_, err := f.Call(context.WithValue(t.Context(), userKey{}, "ann"), ann, "tea")
	test.HasCode(t, err, semel.CodePending)
	test.Equal(t, test.Must(client.Get(t.Context(), annsCall)).Labels, map[string]string{"note": "two\nlines", "order": "7"})
	finishOneDue(t, client)
	test.Equal(t, []int64{test.Must(f.Call(t.Context(), ann, "tea")), charges.Load(), attempts.Load()}, []int64{1, 1, 2})
	test.Equal(t, test.Must(f.Call(t.Context(), semel.Caller{Key: "k", Principal: "bob"}, "tea")), 2)
	// An id that equals another user's hash is a third user.
	test.Equal(t, test.Must(f.Call(t.Context(), semel.Caller{Key: "k", Principal: annsCall.Principal}, "tea")), 3)
}

func TestDurableWorkerSendsAnOptionalMailLater(t *testing.T) {
	t.Parallel()
	var tries, mails tally
	f, client := deploy(t, func(ctx context.Context, _ string) (int64, error) {
		return semel.Once(ctx, "mail", func(ctx context.Context) (int64, error) {
			if tries.Add(1) == 1 {
				return refusedConnection(ctx)
			}
			return mails.act(ctx)
		}, semel.Optional())
	})
	test.Equal(t, test.Must(f.Call(t.Context(), ann, "")), 0)
	client.StartWorker()
	test.Eventually(t, func() bool { return mails.Load() == 1 })
	test.Equal(t, test.Must(f.Call(t.Context(), semel.Caller{Key: "other", Principal: "ann"}, "")), 0)
}

func TestDurableResultThatIsNotStoredStartsNoFallback(t *testing.T) {
	large, client, params := strings.Repeat("x", 2<<20), test.DirectClient(t), test.Params()
	var backups tally
	_, err := test.Must(semel.NewDurable(client, params.Operation, func(ctx context.Context, _ int) (int, error) {
		if _, err := semel.Once(ctx, "charge", func(context.Context) (string, error) { return large, nil }); err != nil {
			_, _ = semel.Once(ctx, "backup", backups.act)
		}
		return 0, nil
	})).Call(t.Context(), ann, 0)
	test.HasCode(t, err, semel.CodePending)
	id := annsCall
	id.Operation = params.Operation
	test.Mentions(t, errors.New(test.Must(client.Get(t.Context(), id)).Reason), `"charge" is not stored`)

	corrected := test.Must(semel.NewDurable(test.DirectClient(t), params.Operation, func(ctx context.Context, _ int) (string, error) {
		_, err := semel.Once(ctx, "charge", func(context.Context) (struct{}, error) { panic("it ran") })
		return large, err
	}))
	for range 2 {
		_, err = corrected.Call(t.Context(), ann, 0)
		test.HasCode(t, err, semel.CodeNotStored)
	}
	test.Equal(t, backups.Load(), 0)
}

func TestDurableInputMayGainAFieldButNotLoseAValue(t *testing.T) {
	t.Parallel()
	var charges tally
	f, _ := deploy(t, func(ctx context.Context, _ struct{ Item, Coupon string }) (int64, error) {
		return test.Must(semel.Once(ctx, "charge", charges.act)), io.EOF
	})
	_, err := f.Call(t.Context(), ann, struct{ Item, Coupon string }{"tea", "half"})
	test.Mentions(t, err, io.EOF.Error())
	_, narrower := deploy(t, func(ctx context.Context, _ struct{ Item string }) (int64, error) {
		return semel.Once(ctx, "charge", charges.act)
	})
	test.Eventually(t, func() bool {
		if test.Must(narrower.FinishDue(t.Context())) > 0 {
			t.Fatal("it ran without the coupon")
		}
		return strings.Contains(test.Must(narrower.Get(t.Context(), annsCall)).Reason, "keep its fields")
	})
	_, wider := deploy(t, func(ctx context.Context, _ struct{ Item, Coupon, Note string }) (int64, error) {
		return semel.Once(ctx, "charge", charges.act)
	})
	finishOneDue(t, wider)
	test.Equal(t, charges.Load(), 1)
}

func TestDurableStepsGoOnBesideARefusal(t *testing.T) {
	const count = 20
	var mails tally
	f, _ := deploy(t, func(ctx context.Context, _ string) (_ int, err error) {
		ended := make(chan error)
		for i := range count {
			go func() {
				_, err := semel.Once(ctx, "mail", func(ctx context.Context) (int64, error) {
					if i == 0 {
						return 0, semel.Declined("bounced")
					}
					return mails.act(ctx)
				}, semel.StepID(fmt.Sprint(i)))
				ended <- err
			}()
		}
		for range count {
			err = errors.Join(err, <-ended)
		}
		return 0, err
	})
	for range 2 {
		_, err := f.Call(t.Context(), ann, "")
		data, _ := semel.DeclinedData[string](err)
		test.Equal(t, []any{data, mails.Load(), semel.Decide(err).Action}, []any{"bounced", int64(count - 1), semel.ActionAck})
		test.Equal(t, semel.IsDeclined(errors.Join(err, io.EOF)), false)
	}
}

func TestDurableWorkerKeepsReceiptsForTheEvidenceWindow(t *testing.T) {
	const day = 24 * time.Hour
	for evidence, want := range map[time.Duration]time.Duration{2 * day: 30 * day, 60 * day: 60 * day} {
		var got time.Duration
		test.Call(t, "policy/set", test.Object{"policy": test.Object{"evidence_s": int(evidence.Seconds())}})
		test.Store(t).Client.CleanUpNow(t.Context(), func(_ context.Context, age time.Duration) error { got = age; return nil })
		test.Equal(t, got, want)
	}
}

// chargingRoute returns a function that posts to a route, which charges and then answers with the status.
func chargingRoute(t *testing.T, charges *tally) func(key string, status int) *httptest.ResponseRecorder {
	options := semelhttp.Options{Principal: func(*http.Request) string { return "ann" }, Logger: test.Quiet}
	protect := test.Must(semelhttp.New(test.Store(t).Client, options))
	return func(key string, status int) *httptest.ResponseRecorder {
		w, r := httptest.NewRecorder(), httptest.NewRequest("POST", "/placeOrder/", nil)
		r.Header.Set("Idempotency-Key", key)
		protect(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			charges.Add(1)
			w.WriteHeader(status)
		})).ServeHTTP(w, r)
		return w
	}
}

func TestDurableFunctionRunsNoKeyOfItsFormerRoute(t *testing.T) {
	var charges tally
	post := chargingRoute(t, &charges)
	f, _ := deploy(t, func(ctx context.Context, _ string) (int64, error) { return semel.Once(ctx, "charge", charges.act) }, "POST /placeOrder/")
	for key, status := range map[string]int{`"finished"`: 201, "open": 500} {
		post(key, status)
		_, err := f.Call(t.Context(), semel.Caller{Key: key, Principal: "ann"}, "")
		test.HasCode(t, err, semel.CodeConflict)
	}
	test.Must(f.Call(t.Context(), ann, ""))
	test.Equal(t, post(ann.Key, 201).Code, 422)
	test.Equal(t, charges.Load(), 3)
}
