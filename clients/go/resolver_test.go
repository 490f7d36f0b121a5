package semel_test

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"io"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
)

func TestResolverHandler(t *testing.T) {
	const question = `{"record":{"operation":"charge","key":"k"},"downstream_key":"sml_1","fence":"7","version":"9"}`
	noEffect := semel.Resolution{Verdict: semel.VerdictNoEffect, Evidence: "not found"}
	for name, c := range map[string]struct {
		key, body  string
		age        time.Duration
		resolution semel.Resolution
		status     int
		answer     string
	}{
		"signed":          {"secret", question, 0, noEffect, 200, `{"verdict":"no_effect","evidence":"not found"}`},
		"zero resolution": {"secret", question, 0, semel.Resolution{}, 200, `{"verdict":"unknown"}`},
		"no evidence":     {"secret", question, 0, semel.Resolution{Verdict: semel.VerdictNoEffect}, 500, ""},
		"no outcome":      {"secret", question, 0, semel.Resolution{Verdict: semel.VerdictCompleted, Evidence: "x"}, 500, ""},
		"wrong secret":    {"other", question, 0, noEffect, 401, ""},
		"old":             {"secret", question, time.Hour, noEffect, 401, ""},
		"from the future": {"secret", question, -time.Hour, noEffect, 401, ""},
		"not a question":  {"secret", "{}", 0, noEffect, 400, ""},
		"too large":       {"secret", question + strings.Repeat(" ", 1<<20), 0, noEffect, 400, ""},
	} {
		for _, secret := range []string{"secret", "whsec_c2VjcmV0\n"} {
			resolver := func(context.Context, *semel.Record) (semel.Resolution, error) { return c.resolution, nil }
			handler := test.Must(semel.NewResolverHandler(resolver, semel.ResolverConfig{Secret: secret, Logger: test.Quiet}))
			timestamp := fmt.Sprint(time.Now().Add(-c.age).Unix())
			mac := hmac.New(sha256.New, []byte(c.key))
			io.WriteString(mac, "msg_1."+timestamp+"."+c.body)
			r, w := httptest.NewRequest("POST", "/", strings.NewReader(c.body)), httptest.NewRecorder()
			r.Header.Set("Webhook-Id", "msg_1")
			r.Header.Set("Webhook-Timestamp", timestamp)
			r.Header.Set("Webhook-Signature", "v1,b2xk v1,"+base64.StdEncoding.EncodeToString(mac.Sum(nil)))
			if handler.ServeHTTP(w, r); w.Code != c.status || !strings.HasPrefix(w.Body.String(), c.answer) {
				t.Errorf("%s: got %d %s", name, w.Code, w.Body)
			}
		}
	}
	test.HasCode(t, errOf(semel.NewResolverHandler(nil, semel.ResolverConfig{})), semel.CodeInvalidArgument)
}

func TestSettle(t *testing.T) {
	client, params := test.Client(t, semel.Config{}), test.Params()
	test.Suspend(t, params)
	outcome := test.Must(semel.JSONOutcome("ch_1"))
	for _, resolution := range []semel.Resolution{
		{Verdict: semel.VerdictUnknown}, {Verdict: semel.VerdictCompleted, Evidence: "found", Outcome: &outcome},
	} {
		test.HasCode(t, errOf(run(client, params, "", nil)), semel.CodeIndeterminate)
		verdict, err := client.Settle(t.Context(), params.ID(), func(context.Context, *semel.Record) (semel.Resolution, error) {
			test.HasCode(t, errOf(client.Settle(t.Context(), params.ID(), nil)), "wrong_state") // one at a time
			return resolution, nil
		})
		test.NoError(t, err)
		test.Equal(t, verdict, resolution.Verdict)
	}
	test.Equal(t, test.Must(run(client, params, "", nil)).Value, "ch_1")
}

func TestSettleIgnoresNoEffectFromWhenTheOwnerCouldStillAct(t *testing.T) {
	client, params := test.Client(t, semel.Config{}), test.Params()
	test.HasCode(t, errOf(run(client, params, "", errProvider)), semel.CodeIndeterminate)
	_, err := client.Settle(t.Context(), params.ID(), func(context.Context, *semel.Record) (semel.Resolution, error) {
		test.Store(t).SetPolicy(params.Operation, test.Object{"effect_ms_max": 0}) // The owner's time runs out meanwhile.
		return semel.Resolution{Verdict: semel.VerdictNoEffect, Evidence: "not found"}, nil
	})
	test.HasCode(t, err, "owner_may_act")
	test.HasCode(t, errOf(run(client, params, "", nil)), semel.CodeIndeterminate)
}

func TestResolverHandlerAnswersTheReconciler(t *testing.T) {
	client, charged := test.Client(t, semel.Config{}), test.Params()
	test.Store(t).SetPolicy(charged.Operation, test.Object{"effect_ms_max": 0})
	neverSent := charged
	neverSent.Key = "order-8"
	run(client, neverSent, "", errProvider)
	semel.Run(t.Context(), client, charged, func(ctx context.Context, claim *semel.Claim) (string, error) {
		test.NoError(t, claim.SaveCheckpoint(ctx, "sent", []byte("ch_1")))
		return "", errProvider
	})
	resolver := func(_ context.Context, record *semel.Record) (semel.Resolution, error) {
		if record.Checkpoint == nil {
			return semel.Resolution{Verdict: semel.VerdictNoEffect, Evidence: "never sent"}, nil
		}
		outcome, err := semel.JSONOutcome(string(record.Checkpoint.Data))
		return semel.Resolution{Verdict: semel.VerdictCompleted, Evidence: "found", Outcome: &outcome}, err
	}
	test.Reconcile(t, charged.Operation, resolver)
	test.Equal(t, test.Must(run(client, charged, "ch_2", nil)).Value, "ch_1")
	test.Equal(t, test.Must(run(client, neverSent, "ch_2", nil)).Value, "ch_2")
}
