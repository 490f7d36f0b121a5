package semel_test

// The suite in conformance/clients crosses every OnFailure value with every kind of failure.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
)

var (
	resend = semel.Recovery{OnFailure: semel.OnFailureResend, ResendFor: 24 * time.Hour, KeepRequest: true}
	retry  = semel.Recovery{OnFailure: semel.OnFailureRetry}
)

func failureOf[T any](_ T, err error) *semel.Error {
	failure := &semel.Error{}
	errors.As(err, &failure)
	return failure
}

func TestDownstreamUUIDVectors(t *testing.T) {
	var vectors []map[string]string
	text := test.Must(os.ReadFile(filepath.Join(test.Root(), "tests/vectors/downstream-uuid.json")))
	test.NoError(t, json.Unmarshal(text, &vectors))
	test.Equal(t, len(vectors) > 0, true)
	for _, v := range vectors {
		test.Equal(t, (&semel.Claim{DownstreamKey: v["downstream_key"]}).DownstreamUUID(v["step"]), v["uuid"])
		test.Equal(t, (&semel.Record{DownstreamKey: v["downstream_key"]}).DownstreamUUID(v["step"]), v["uuid"])
	}
}

func TestWrongRecoveryFailsAtStartUp(t *testing.T) {
	for hint, recovery := range map[string]semel.Recovery{
		`"hold", "resend" or "retry"`: {OnFailure: "retake"},
		"semelsql.Run":                {OnFailure: semel.OnFailureReceipt},
		"needs ResendFor":             {OnFailure: " Resend\n"},
		"23 * time.Hour":              {OnFailure: semel.OnFailureResend, ResendFor: 86400},
		"does not apply":              {OnFailure: semel.OnFailureRetry, ResendFor: time.Hour},
		"without spaces or *":         {Service: "billing*"},
		"needs KeepRequest":           {KeepHeaders: []string{"Currency"}},
	} {
		test.Mentions(t, errOf(test.Client(t, semel.Config{}).WithRecovery(recovery)), hint)
	}
	t.Setenv("SEMEL_SERVICE", "my shop")
	test.Mentions(t, errOf(semel.NewClient(semel.Config{})), "SEMEL_SERVICE")
}

func TestRefusedSettingIsNotTheMessagesFault(t *testing.T) {
	shortWindow := test.RecoveringClient(t, semel.Recovery{OnFailure: semel.OnFailureResend, ResendFor: time.Second})
	for hint, err := range map[string]error{
		"effect_ms_max": errOf(run(shortWindow, test.Params(), 1, nil)),
		"resend_for_s":  errOf(semel.Import(t.Context(), shortWindow, firstRows(3), newImport(t, succeed))),
	} {
		test.HasCode(t, err, semel.CodeMisconfigured)
		test.Mentions(t, err, hint)
		test.Equal(t, semel.Decide(err).Action, semel.ActionRetry)
	}
	large := test.Params()
	large.Request = strings.Repeat("x", 64<<10)
	test.Equal(t, semel.Decide(errOf(run(test.RecoveringClient(t, resend), large, 1, nil))).Action, semel.ActionDeadLetter)
}

func TestFailedMessageRunsAgainAndStaysOpenUntilItSucceeds(t *testing.T) {
	test.Equal(t, failureOf(run(test.Client(t, semel.Config{}), test.Params(), 0, errProvider)).MayRunAgain, false)
	for _, recovery := range []semel.Recovery{resend, retry, {}} {
		client, params := test.RecoveringClient(t, recovery), test.Params()
		if recovery.OnFailure == "" {
			test.Store(t).SetPolicy(params.Operation, test.Object{"on_failure": "retry"})
		}
		var attempts []string
		deliver := func(params semel.Params, err error, want semel.Action) *semel.Error {
			decision := semel.Consume(t.Context(), client, params, func(_ context.Context, claim *semel.Claim) error {
				attempts = append(attempts, fmt.Sprint(claim.Attempt, claim.Recovering))
				return err
			})
			test.Equal(t, decision.Action, want)
			return failureOf(0, decision.Err)
		}
		other := params
		other.Request = "different"
		test.Equal(t, deliver(params, semel.NoEffect(errProvider), semel.ActionRetry).StillOpen, false)
		test.Equal(t, deliver(params, errProvider, semel.ActionRetry).MayRunAgain, true)
		test.Equal(t, deliver(params, semel.NoEffect(errProvider), semel.ActionRetry).StillOpen, true)
		deliver(other, nil, semel.ActionDeadLetter)
		deliver(params, nil, semel.ActionAck)
		test.Equal(t, attempts, []string{"1 false", "1 false", "2 true", "3 true"})
	}
}

func TestImportRepeatsAFailedRowAndKeepsLargeOnes(t *testing.T) {
	const rows = 80 // Together they exceed the size of a call.
	client, operation := test.Must(test.DirectClient(t).WithRecovery(resend)), test.Params().Operation
	params := semel.ImportParams[int]{
		Params: func(row int) semel.Params {
			return semel.Params{Operation: operation, Key: fmt.Sprint(row), Request: strings.Repeat(`"`, 16_000), Lease: time.Minute}
		},
		Apply: func(_ context.Context, claim *semel.Claim, row int) error {
			if row == rows-2 && !claim.Recovering {
				return errProvider
			}
			return nil
		},
	}
	stats, err := semel.Import(t.Context(), client, firstRows(rows), params)
	test.HasCode(t, err, semel.CodeIndeterminate)
	test.Equal(t, stats, semel.ImportStats{Applied: rows - 2, Indeterminate: 1})
	stats, err = semel.Import(t.Context(), client, rowsOf(0, rows-2, rows-1), params)
	test.NoError(t, err)
	test.Equal(t, stats, semel.ImportStats{Applied: 2, Skipped: 1})
}

func TestOnlyItsOwnServiceSettlesAKey(t *testing.T) {
	plain, params, unowned := test.Client(t, semel.Config{}), test.Params(), test.Params()
	t.Setenv("SEMEL_SERVICE", "billing\n")
	billing, shipping := test.RecoveringClient(t, resend), test.RecoveringClient(t, semel.Recovery{Service: "shipping"})
	run(billing, params, 0, errProvider)
	run(plain, unowned, 0, errProvider)

	record := test.Must(plain.GetDetails(t.Context(), params.ID()))
	test.Equal(t, []any{record.Service, record.Next, record.HasKeptRequest}, []any{"billing", semel.NextRetry, true})
	test.Equal(t, record.ResendUntil.After(record.NextAt) && !record.NextAt.IsZero(), true)
	for service, want := range map[string]int{"bill*": 1, "": 0} {
		listed := 0
		for _, err := range plain.ListDetails(t.Context(), semel.ListParams{Operation: params.Operation}, service) {
			test.NoError(t, err)
			listed++
		}
		test.Equal(t, listed, want)
	}

	var asked []string
	resolver := func(ctx context.Context, _ *semel.Record) (semel.Resolution, error) {
		q := semel.QuestionFromContext(ctx)
		asked = append(asked, fmt.Sprintf("%s,%s,%d,%s,%v", q.Service, q.OnFailure, q.Attempt, string(q.Request), q.ResendLeft()))
		return semel.Resolution{}, nil
	}
	for client, id := range map[*semel.Client]semel.RecordID{plain: params.ID(), shipping: params.ID(), billing: unowned.ID()} {
		test.HasCode(t, errOf(client.Settle(t.Context(), id, resolver)), "wrong_state")
	}
	test.Must(billing.Settle(t.Context(), params.ID(), resolver))
	test.Must(test.RecoveringClient(t, semel.Recovery{Adopt: true}).Settle(t.Context(), unowned.ID(), resolver))
	test.Equal(t, asked, []string{`billing,resend,1,{"amount":100},0s`, ",,1,,0s"})
}

func TestReconcilerLetsTheResolverResend(t *testing.T) {
	client, params := test.RecoveringClient(t, resend), test.Params()
	var providerKey string
	semel.Run(t.Context(), client, params, func(_ context.Context, claim *semel.Claim) (string, error) {
		providerKey = claim.DownstreamUUID("capture")
		return "", errProvider
	})
	resolver := func(ctx context.Context, record *semel.Record) (semel.Resolution, error) {
		q := semel.QuestionFromContext(ctx)
		outcome, err := semel.JSONOutcome(fmt.Sprint(record.DownstreamUUID("capture"), string(q.Request), q.ResendLeft() > 0))
		return semel.Resolution{Verdict: semel.VerdictCompleted, Evidence: "sent again", Outcome: &outcome}, err
	}
	test.Reconcile(t, params.Operation, resolver)
	test.Equal(t, test.Must(run(client, params, "", nil)).Value, providerKey+`{"amount":100}true`)
}

func FuzzQuestionOffersOnlyTheResendThatItStates(f *testing.F) {
	for _, members := range []string{`"resend_ms_left":4000`, `"resend_ms_left":-1`, `"request":null,"on_failure":null`} {
		f.Add(members)
	}
	f.Fuzz(func(t *testing.T, members string) {
		body := `{"record":{"key":"k"},"downstream_key":"sml_1","version":"9",` + members + "}"
		resolver := func(ctx context.Context, _ *semel.Record) (semel.Resolution, error) {
			var stated struct {
				MS int64 `json:"resend_ms_left"`
			}
			test.NoError(t, json.Unmarshal([]byte(body), &stated))
			q := semel.QuestionFromContext(ctx)
			test.Equal(t, q.ResendLeft().Milliseconds() <= stated.MS && string(q.Request) != "null", true)
			return semel.Resolution{}, nil
		}
		handler := test.Must(semel.NewResolverHandler(resolver, semel.ResolverConfig{InsecureUnsigned: true}))
		handler.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("POST", "/", strings.NewReader(body)))
	})
}
