package semel_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semeltest"
)

func TestLateGrantDoesNotBeginARequestWithSteps(t *testing.T) {
	params := test.Params()
	params.Lease = 3 * time.Second
	client := test.Client(t, semel.Config{WrapTransport: func(next http.RoundTripper) http.RoundTripper {
		return test.RoundTripper(func(r *http.Request) (*http.Response, error) {
			if r.URL.Path == "/v1/claim" {
				time.Sleep(params.Lease / 3)
			} else if r.URL.Path == "/v1/begin" {
				t.Error("the request was begun")
			}
			return next.RoundTrip(r)
		})
	}})
	_, err := semel.RunSteps(t.Context(), client, params, func(context.Context) (any, error) { return nil, io.EOF })
	test.Mentions(t, err, "EOF")
	_, err = client.Get(t.Context(), params.ID())
	test.HasCode(t, err, semel.CodeNotFound)
}

func TestFirstRunOfAStepReturnsWhatAReplayWould(t *testing.T) {
	type charge struct {
		ID    string
		Notes []string `json:",omitempty"`
	}
	test.Must(semel.RunSteps(t.Context(), test.Store(t).Client, test.Params(), func(ctx context.Context) (any, error) {
		got, err := semel.Once(ctx, "charge", func(context.Context) (charge, error) { return charge{"ch_1", []string{}}, nil })
		test.Equal(t, got.ID == "ch_1" && got.Notes == nil, true)
		return nil, err
	}))
}

// A failureLog takes the failures that the test kit reports.
type failureLog struct {
	testing.TB
	failures chan error
}

func (l failureLog) Errorf(format string, args ...any) { l.failures <- fmt.Errorf(format, args...) }

func TestKitFailsATestWhoseStepCannotBeStored(t *testing.T) {
	log := failureLog{t, make(chan error, 8)}
	test.Must(semel.RunSteps(t.Context(), semeltest.New(log).Client, test.Params(), func(ctx context.Context) (any, error) {
		got, err := semel.Once(ctx, "mail", func(context.Context) (string, error) { return "\xff", nil }, semel.Optional())
		test.Equal(t, got, "\xff")
		return nil, err
	}))
	if len(log.failures) != 1 {
		t.Fatal("failures: ", len(log.failures))
	}
	test.Mentions(t, <-log.failures, `the step "mail" cannot be stored`)
}

func TestAStepWhoseResultWouldLoseAFieldDoesNotRun(t *testing.T) {
	type article struct {
		ID int `json:"-"`
	}
	_, err := semel.RunSteps(t.Context(), semeltest.New(t).Client, test.Params(), func(ctx context.Context) ([]*article, error) {
		return semel.Once(ctx, "publish", func(context.Context) ([]*article, error) { panic("it ran") })
	})
	test.Mentions(t, err, "leaves out the field ID")
}

func TestStepsStartNoFallbackAfterAFailureThatTheStoreMissed(t *testing.T) {
	var charges tally
	_, err := semel.RunSteps(t.Context(), test.Store(t).Client, test.Params(), func(ctx context.Context) (int64, error) {
		up := test.Store(t).Down()
		_, err := semel.Once(ctx, "charge", charges.act)
		test.HasCode(t, err, semel.CodeUnavailable)
		up()
		return semel.Once(ctx, "backup", charges.act)
	})
	test.Equal(t, err != nil && charges.Load() == 0, true)
}

func TestTheAnswerToAnErrorOfAStepDoesNotDenyTheOtherEffects(t *testing.T) {
	var charges tally
	var headers map[string]string
	_, err := semel.RunSteps(t.Context(), test.DirectClient(t), test.Params(), func(ctx context.Context) (any, error) {
		test.Must(semel.Once(ctx, "charge", charges.act))
		_, err := semel.Once(ctx, "ship", refusedConnection)
		_, headers, _ = semel.HTTPAnswer(err)
		return nil, err
	})
	test.HasCode(t, err, semel.CodeNoEffect)
	test.Equal(t, headers["semel-effect"], "unknown")
}

func TestStepsMarkARefusalAfterAnEffectAndAFailure(t *testing.T) {
	var charges, partial tally
	client, params := test.Client(t, semel.Config{}, semel.WithOnEvent(func(_ context.Context, e semel.Event) {
		if e.Result == "partial" {
			partial.Add(1)
		}
	})), test.Params()
	_, err := semel.RunSteps(t.Context(), client, params, func(ctx context.Context) (any, error) {
		test.Must(semel.Once(ctx, "charge", charges.act))
		_, _ = semel.Once(ctx, "ship", refusedConnection)
		return nil, semel.Declined(nil)
	})
	test.HasCode(t, err, semel.CodeDeclined)
	test.Equal(t, test.Must(client.Get(t.Context(), params.ID())).Labels["failed_step"], "ship")
	test.Equal(t, partial.Load(), 1)
}

func TestStepsKeyAsAUUIDIsThatOfItsRecord(t *testing.T) {
	client := test.Store(t).Client
	sent := test.Must(semel.RunSteps(t.Context(), client, test.Params(), func(ctx context.Context) (string, error) {
		return semel.Resend(ctx, "charge", time.Hour, func(_ context.Context, key string) (string, error) { return semel.KeyUUID(key), nil })
	}))
	var stored []string
	for record, err := range client.List(t.Context(), semel.ListParams{Operation: "charge"}) {
		stored = append(stored, test.Must(record, err).DownstreamUUID(""))
	}
	test.Equal(t, stored, []string{sent.Value})
}
