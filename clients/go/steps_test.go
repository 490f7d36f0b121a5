package semel_test

import (
	"context"
	"encoding/json"
	"fmt"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semeltest"
)

func TestFirstRunOfAStepReturnsWhatAReplayWould(t *testing.T) {
	type charge struct {
		ID    string
		Notes []string `json:",omitempty"`
	}
	test.Must(callOnce(t, test.Store(t).Client, func(ctx context.Context) (any, error) {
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
	test.Must(callOnce(t, semeltest.New(log).Client, func(ctx context.Context) (any, error) {
		got, err := semel.Once(ctx, "mail", func(context.Context) (string, error) { return "\xff", nil }, semel.Optional())
		return got, err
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
	_, err := callOnce(t, semeltest.New(t).Client, func(ctx context.Context) (int, error) {
		return 0, errOf(semel.Once(ctx, "publish", func(context.Context) ([]*article, error) { panic("it ran") }))
	})
	test.Mentions(t, err, "leaves out the field ID")
}

func TestStepsStartNoFallbackAfterAFailureThatTheStoreMissed(t *testing.T) {
	var charges tally
	_, err := callOnce(t, test.Store(t).Client, func(ctx context.Context) (int64, error) {
		up := test.Store(t).Down()
		_, err := semel.Once(ctx, "charge", charges.act)
		test.HasCode(t, err, semel.CodeUnavailable)
		up()
		return semel.Once(ctx, "backup", charges.act)
	})
	test.Equal(t, err != nil && charges.Load() == 0, true)
}

func TestStepsKeyAsAUUIDIsThatOfItsRecord(t *testing.T) {
	client := test.Store(t).Client
	sent := test.Must(callOnce(t, client, func(ctx context.Context) (string, error) {
		return semel.Resend(ctx, "charge", time.Hour, func(_ context.Context, key string) (string, error) { return semel.KeyUUID(key), nil })
	}))
	var stored []string
	for record, err := range client.List(t.Context(), semel.ListParams{Operation: "charge"}) {
		stored = append(stored, test.Must(record, err).DownstreamUUID(""))
	}
	test.Equal(t, stored, []string{sent})
}

// callOnce makes the only call of a new durable function.
func callOnce[T any](t *testing.T, client *semel.Client, body func(context.Context) (T, error)) (T, error) {
	f := test.Must(semel.NewDurable(client, test.Params().Operation, func(ctx context.Context, _ int) (T, error) { return body(ctx) }))
	return f.Call(t.Context(), ann, 0)
}

func TestStepOfARunNamesItsReplacement(t *testing.T) {
	var charges tally
	_, err := semel.Run(t.Context(), test.Store(t).Client, test.Params(), func(ctx context.Context, _ *semel.Claim) (int64, error) {
		return semel.Once(ctx, "charge", charges.act)
	})
	test.Mentions(t, err, "only durable functions have steps")
	test.Equal(t, charges.Load(), 0)
}

type redacted struct{ ID, Token string }

func (r redacted) MarshalJSON() ([]byte, error) { return json.Marshal(map[string]string{"ID": r.ID}) }

func TestDurableFunctionGivesNobodyAResultThatHasLostAField(t *testing.T) {
	f := test.Must(semel.NewDurable(test.DirectClient(t), test.Params().Operation, func(_ context.Context, token string) (redacted, error) {
		return redacted{"7", token}, nil
	}))
	test.Equal(t, test.Must(f.Call(t.Context(), semel.Caller{Key: "whole", Principal: "ann"}, "")), redacted{ID: "7"})
	for range 2 {
		test.HasCode(t, errOf(f.Call(t.Context(), ann, "secret")), semel.CodeNotStored)
	}
}
