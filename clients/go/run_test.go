package semel_test

// Lost answers, failover, lease renewal and cancellation are tested by the suite in conformance/clients.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"math/big"
	"os"
	"strings"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
)

func TestMain(m *testing.M) {
	if deadline := os.Getenv("CONFORMANCE_DEADLINE_MS"); deadline != "" {
		drive(deadline)
	} else {
		test.Main(m)
	}
}

var errProvider = errors.New("the provider failed\n\x00\xff" + strings.Repeat("é", 1000))

// run runs a handler that returns a fixed value and error.
func run[T any](client *semel.Client, params semel.Params, value T, err error) (semel.Result[T], error) {
	return semel.Run(context.Background(), client, params, func(context.Context, *semel.Claim) (T, error) {
		return value, err
	})
}

func errOf[T any](_ T, err error) error { return err }

func TestRunReplaysTypedValues(t *testing.T) {
	type charge struct {
		ID     int64
		At     time.Time
		Amount big.Int
		Done   chan bool `json:"-"`
	}
	client, params := test.Client(t, semel.Config{}), test.Params()
	params.Ignore, params.FirstSentAt = []string{"/sent_at"}, time.Now()
	want := charge{ID: math.MaxInt64, At: time.Unix(7, 0).UTC(), Amount: *big.NewInt(100)}
	test.Equal(t, test.Must(run(client, params, want, nil)), semel.Result[charge]{Value: want})

	params.Request = json.RawMessage(`{"sent_at": 2, "amount": 1e2}`)
	retry := test.Must(run(client, params, charge{}, nil))
	test.Equal(t, retry.Value, want)
	test.Equal(t, retry.Replayed && !retry.CompletedAt.IsZero(), true)
	test.HasCode(t, errOf(run(client, params, "another type", nil)), semel.CodeNotStored)

	params.Principal = "another user"
	test.Equal(t, test.Must(run(client, params, want, nil)).Replayed, false)
}

func TestBadInputIsRejectedBeforeTheEffect(t *testing.T) {
	client, params := test.Client(t, semel.Config{}), test.Params()
	with := func(change func(*semel.Params)) error {
		changed := params
		change(&changed)
		return errOf(run(client, changed, 1, nil))
	}
	for _, err := range []error{
		errOf(run(client, params, []struct{ F func() }{}, nil)),
		errOf(run(client, params, struct{ Err error }{}, nil)),
		errOf(run(client, params, struct{ id int }{1}, nil)),
		errOf(run(client, params, map[[2]int]int{}, nil)),
		with(func(p *semel.Params) { p.Request = struct{ amount int }{100} }),
		with(func(p *semel.Params) { p.Request = math.NaN() }),
		with(func(p *semel.Params) { p.Key = "" }),
		with(func(p *semel.Params) { p.Key = "naïve" }),
		with(func(p *semel.Params) { p.EvidenceWindow = 86400 }),
	} {
		test.HasCode(t, err, semel.CodeInvalidArgument)
	}
	test.HasCode(t, errOf(client.Get(t.Context(), params.ID())), semel.CodeNotFound)
}

func TestValueThatCannotBeStoredStillCompletesTheKey(t *testing.T) {
	client := test.Client(t, semel.Config{})
	for _, value := range []any{math.Inf(1), strings.Repeat("x", 2000), strings.Repeat("x", 5<<20)} {
		params := test.Params()
		test.Store(t).SetPolicy(params.Operation, test.Object{"outcome_bytes_max": 1000})
		result, err := run(client, params, value, nil)
		test.NoError(t, err)
		test.Equal(t, result.Value == value, true)
		test.HasCode(t, errOf(run(client, params, value, nil)), semel.CodeNotStored)
	}
}

func TestOnlyTheHandlersOwnNoEffectFreesTheKey(t *testing.T) {
	client := test.Client(t, semel.Config{})
	nested := errOf(run(client, test.Params(), 0, semel.NoEffect(errProvider)))
	for cause, want := range map[error]semel.Code{
		fmt.Errorf("charging: %w", semel.NoEffect(errProvider)): semel.CodeNoEffect,
		errors.Join(semel.NoEffect(errProvider), io.EOF):        semel.CodeIndeterminate,
		errProvider: semel.CodeIndeterminate,
		nested:      semel.CodeIndeterminate,
	} {
		params := test.Params()
		_, err := run(client, params, 0, cause)
		test.HasCode(t, err, want)
		test.Equal(t, errors.Is(err, errProvider), true)
		test.Equal(t, errOf(run(client, params, 1, nil)) == nil, want == semel.CodeNoEffect)
	}
}

func TestPanicSuspendsTheKeyAndKeepsItsCheckpoint(t *testing.T) {
	client, params := test.Client(t, semel.Config{}), test.Params()
	defer func() {
		test.Equal(t, recover(), "bug")
		record := test.Must(client.Get(t.Context(), params.ID()))
		test.Equal(t, record.State, semel.StateIndeterminate)
		test.Equal(t, record.Checkpoint, &semel.Checkpoint{Name: "sent", Data: []byte("ch_1")})
	}()
	semel.Run(t.Context(), client, params, func(ctx context.Context, claim *semel.Claim) (int, error) {
		test.NoError(t, claim.SaveCheckpoint(ctx, "sent", []byte("ch_1")))
		panic("bug")
	})
}

func TestLostLeaseCancelsTheHandler(t *testing.T) {
	t.Parallel()
	client, params := test.Client(t, semel.Config{WrapTransport: test.Drop("renew")}), test.Params()
	params.Lease, params.Wait = time.Second, time.Minute
	test.Eventually(t, func() bool { // On a stalled machine the lease can run out before the handler starts.
		params.Key += "x"
		_, err := semel.Run(t.Context(), client, params, func(ctx context.Context, claim *semel.Claim) (int, error) {
			test.Eventually(t, func() bool { return ctx.Err() != nil })
			test.HasCode(t, context.Cause(ctx), semel.CodeLeaseLapsed)
			test.HasCode(t, claim.Check(), semel.CodeLeaseLapsed)
			return 7, nil
		})
		return err == nil
	})
	test.Equal(t, test.Must(run(client, params, 0, nil)).Value, 7)
}

func TestConsume(t *testing.T) {
	client, effects := test.Client(t, semel.Config{}), 0
	expect := func(client *semel.Client, params semel.Params, err error, want semel.Action, wantEffects int) {
		t.Helper()
		effects = 0
		decision := semel.Consume(t.Context(), client, params, func(context.Context, *semel.Claim) error {
			effects++
			return err
		})
		test.Equal(t, decision.Action, want)
		test.Equal(t, decision.Delay > 0, want == semel.ActionRetry)
		test.Equal(t, effects, wantEffects)
	}
	const short = 100 * time.Millisecond
	message := test.Params()
	up := test.Store(t).Down()
	expect(client, message, nil, semel.ActionRetry, 0)
	up()
	expect(client, message, semel.NoEffect(errProvider), semel.ActionRetry, 1)
	expect(client, message, nil, semel.ActionAck, 1)
	expect(client, message, nil, semel.ActionAck, 0)
	test.Call(t, "forget", test.Object{"record": message.ID()})
	expect(client, message, nil, semel.ActionAck, 0)
	message.Request = "different"
	expect(client, message, nil, semel.ActionDeadLetter, 0)
	expect(client, semel.Params{Operation: "without a key"}, nil, semel.ActionDeadLetter, 0)

	ambiguous, old := test.Params(), test.Params()
	expect(client, ambiguous, errProvider, semel.ActionRetry, 1)
	expect(client, ambiguous, nil, semel.ActionRetry, 0)
	old.FirstSentAt = time.Now().AddDate(-1, 0, 0)
	expect(client, old, nil, semel.ActionDeadLetter, 0)
	forgetful := test.Client(t, semel.Config{RecordTimeout: short, WrapTransport: test.Drop("complete")})
	expect(forgetful, test.Params(), nil, semel.ActionRetry, 1)
}

func TestHTTPAnswerSaysThatAKeyIsHeld(t *testing.T) {
	client, params := test.Client(t, semel.Config{}), test.Params()
	fail := func(context.Context, *semel.Claim) (int, error) { return 0, errProvider }
	for range 2 {
		status, headers, body := semel.HTTPAnswer(errOf(semel.Run(t.Context(), client, params, fail)))
		test.Equal(t, []any{status, headers["semel-error"], headers["x-should-retry"]}, []any{409, "outcome_indeterminate", "false"})
		test.Mentions(t, errors.New(string(body)), "held until its unknown outcome")
	}
	retrying := test.Must(client.WithRecovery(semel.Recovery{OnFailure: semel.OnFailureRetry}))
	params.Key += "-retried"
	status, headers, _ := semel.HTTPAnswer(errOf(semel.Run(t.Context(), retrying, params, fail)))
	test.Equal(t, []any{status, headers["x-should-retry"]}, []any{503, "true"})
}
