package semel_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
)

func keyOf(params semel.Params) semel.KeyParams {
	return semel.KeyParams{Operation: params.Operation, Key: params.Key, Principal: params.Principal}
}

func mustNotRun(context.Context, *semel.Claim) (string, error) { panic("it ran") }

func isCancelled(t *testing.T, err error) {
	t.Helper()
	test.HasCode(t, err, semel.CodeExpired)
	test.Mentions(t, err, "was cancelled; its request has not run")
}

func answering(verb string, status int, body string) semel.Config {
	return semel.Config{WrapTransport: test.Intercept(verb, func(*http.Request, http.RoundTripper) (*http.Response, error) {
		return &http.Response{StatusCode: status, Body: io.NopCloser(strings.NewReader(body))}, nil
	})}
}

func TestCancelledKeyNeverRuns(t *testing.T) {
	store, params, ctx := test.Store(t), test.Params(), t.Context()
	test.Equal(t, test.Must(store.Client.Status(ctx, keyOf(params))).State, semel.KeyNotStarted)
	store.LoseAnswer("cancel")
	test.Equal(t, test.Must(store.Client.Cancel(ctx, keyOf(params), strings.Repeat("é", 999))), semel.KeyStatus{State: semel.KeyCancelled})
	test.Equal(t, test.Must(store.Client.Status(ctx, keyOf(params))).State, semel.KeyCancelled)
	_, err := semel.Run(ctx, store.Client, params, mustNotRun)
	isCancelled(t, err)
	decision := semel.Consume(ctx, store.Client, params, func(context.Context, *semel.Claim) error { panic("it ran") })
	test.Equal(t, decision.Action, semel.ActionAck)
}

func TestLostCancelIsAnErrorAndTellsWhatHappened(t *testing.T) {
	client, params, ctx := test.Store(t).Client, test.Params(), t.Context()
	loses := func(want semel.KeyState) *semel.Outcome {
		status, err := client.Cancel(ctx, keyOf(params), "")
		test.HasCode(t, err, semel.CodeTooLate)
		test.Equal(t, status.State, want)
		test.Equal(t, test.Must(client.Status(ctx, keyOf(params))), status)
		return status.Outcome
	}
	test.Must(semel.Run(ctx, client, params, func(context.Context, *semel.Claim) (int, error) {
		loses(semel.KeyInProgress)
		return 7, nil
	}))
	test.Equal(t, string(loses(semel.KeyCompleted).Body), "7")
	params.Key = "failed"
	test.Suspend(t, params)
	loses(semel.KeyIndeterminate)

	client = test.Client(t, answering("cancel", 200, `{"state": "of_a_later_release"}`))
	status, err := client.Cancel(ctx, keyOf(params), "")
	test.HasCode(t, err, semel.CodeTooLate)
	test.Equal(t, status.State, semel.KeyIndeterminate)
}

func TestCancelRefusesAnAmbiguousName(t *testing.T) {
	client, params, ctx := test.Store(t).Client, test.Params(), t.Context()
	params.Principal = "user-1"
	test.Must(semel.Run(ctx, client, params, func(context.Context, *semel.Claim) (int, error) { return 7, nil }))
	for advice, key := range map[string]semel.KeyParams{
		"belong to users":           {Operation: params.Operation, Key: params.Key},
		"either Principal or Guest": {Operation: params.Operation, Key: params.Key, Principal: "user-1", Guest: true},
		"are required":              {Operation: params.Operation},
		"percent-encode":            {Operation: "POST /caf\xe9", Key: "k"},
		"own method and path":       {Operation: "pay", Key: "k", Formerly: []string{"POST /orders/{id}/pay"}},
	} {
		_, err := client.Cancel(ctx, key, "")
		test.Mentions(t, err, advice)
	}
	test.Must(client.Cancel(ctx, semel.KeyParams{Operation: params.Operation, Key: params.Key, Guest: true}, ""))

	renamed := test.Must(client.WithRename(semel.Rename{Operation: "new", Formerly: []string{params.Operation}}))
	params.Operation = "new"
	_, err := renamed.Cancel(ctx, keyOf(params), "")
	test.HasCode(t, err, semel.CodeTooLate)
}

func TestCancelWinsAgainstAStagedClaim(t *testing.T) {
	params := test.Params()
	client := test.Client(t, semel.Config{WrapTransport: test.Intercept("begin",
		func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
			test.Must(test.Store(t).Client.Cancel(t.Context(), keyOf(params), ""))
			return next.RoundTrip(r)
		})})
	_, err := semel.Run(t.Context(), client, params, mustNotRun)
	isCancelled(t, err)
}

func TestCancelWinsBeforeTheFirstStep(t *testing.T) {
	step := func(ctx context.Context, options ...semel.StepOption) (string, error) {
		return semel.Once(ctx, "charge", func(context.Context) (string, error) { panic("it ran") }, options...)
	}
	for name, rest := range map[string]func(context.Context) (string, error){
		"a step":           func(ctx context.Context) (string, error) { return step(ctx) },
		"an optional step": func(ctx context.Context) (string, error) { return step(ctx, semel.Optional()) },
		"an ignored error": func(ctx context.Context) (string, error) { step(ctx); return "paid", nil },
		"no step":          func(context.Context) (string, error) { return "paid", nil },
		"no effect":        func(context.Context) (string, error) { return "", semel.NoEffect(io.EOF) },
	} {
		t.Run(name, func(t *testing.T) {
			client := test.Store(t).Client
			f, _ := deploy(t, func(ctx context.Context, _ int) (string, error) {
				test.Must(client.Cancel(t.Context(), annsKey, ""))
				return rest(ctx)
			})
			value, err := f.Call(t.Context(), ann, 0)
			isCancelled(t, err)
			test.Equal(t, value, "")
			test.Equal(t, test.Must(client.Status(t.Context(), annsKey)).State, semel.KeyCancelled)
		})
	}
}

func TestImportGoesOnPastCancelledRows(t *testing.T) {
	client, ctx := test.Store(t).Client, t.Context()
	params := func(row int) semel.Params { return semel.Params{Operation: "row", Key: fmt.Sprint(row)} }
	test.Must(client.Cancel(ctx, keyOf(params(0)), ""))
	var applied []int
	stats, err := semel.Import(ctx, client, func(yield func(int, error) bool) {
		for row := 0; row < 4 && yield(row, nil); row++ {
		}
	}, semel.ImportParams[int]{Params: params, Apply: func(ctx context.Context, claim *semel.Claim, row int) error {
		applied = append(applied, row)
		claim.Label("row", fmt.Sprint(row))
		_, err := client.Cancel(ctx, keyOf(params(2)), "") // It is staged in the same batch.
		return err
	}})
	isCancelled(t, err)
	test.Equal(t, stats, semel.ImportStats{Applied: 2, Failed: 2})
	test.Equal(t, applied, []int{1, 3})
	test.Equal(t, test.Must(client.Get(ctx, params(1).ID())).Labels, map[string]string{"row": "1"})
}

func TestCancelOrRunButNeverBoth(t *testing.T) {
	var charges tally
	f, client := deploy(t, func(ctx context.Context, _ int) (int64, error) { return semel.Once(ctx, "charge", charges.act) })
	for round := range 20 {
		key, before, ended := annsKey, charges.Load(), make(chan struct{})
		key.Key = fmt.Sprint(round)
		go func() {
			defer close(ended)
			f.Call(t.Context(), semel.Caller{Key: key.Key, Principal: key.Principal}, 0)
		}()
		time.Sleep(time.Duration(round) * time.Millisecond)
		_, err := client.Cancel(t.Context(), key, "")
		<-ended
		test.Equal(t, charges.Load() > before, err != nil)
	}
}

func TestKeyOfARenamedFunctionIsFoundUnderEitherName(t *testing.T) {
	body := func(ctx context.Context, waits bool) (int64, error) {
		if waits {
			return semel.Retry(ctx, "paid", func(context.Context) (int64, error) { return 0, semel.Later(time.Hour, nil) })
		}
		return semel.Once(ctx, "charge", new(tally).act)
	}
	old := test.Must(semel.NewDurable(test.Client(t, semel.Config{}), "buy", body))
	renamed, client := deploy(t, body, "buy")
	for asked, f := range map[string]*semel.Durable[bool, int64]{"checkout": old, "buy": renamed} {
		key := semel.KeyParams{Operation: asked, Key: "ran " + asked, Principal: "ann"}
		test.Must(f.Call(t.Context(), semel.Caller{Key: key.Key, Principal: "ann"}, false))
		test.Equal(t, test.Must(client.Status(t.Context(), key)).State, semel.KeyCompleted)
		test.HasCode(t, errOf(client.Cancel(t.Context(), key, "")), semel.CodeTooLate)

		key.Key = "waits " + asked
		test.HasCode(t, errOf(f.Call(t.Context(), semel.Caller{Key: key.Key, Principal: "ann"}, true)), semel.CodePending)
		test.Equal(t, test.Must(client.Wake(t.Context(), key)), 1)
	}
}
