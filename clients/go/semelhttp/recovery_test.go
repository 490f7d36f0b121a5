package semelhttp

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	test "github.com/semel-db/semel/clients/go/internal/semeltest"
)

var retry = semel.Recovery{OnFailure: semel.OnFailureRetry}

// obey answers with the status and the advice that the request names.
func obey(w http.ResponseWriter, r *http.Request) {
	if advice := r.Header.Get("Advice"); advice != "" {
		w.Header().Set("X-Should-Retry", advice)
	}
	w.WriteHeader(test.Must(strconv.Atoi(r.Header.Get("Status"))))
}

func status(text string) request { return request{headers: "Status: " + text} }

func TestEveryFailureIsInFlight(t *testing.T) {
	const ran, waits = "200", "409 in_progress"
	notFound := func(context.Context, *semel.Record) (semel.Resolution, error) {
		return semel.Resolution{Verdict: semel.VerdictNoEffect, Evidence: "no charge yet"}, nil
	}
	for failure, underRetry := range map[string]string{
		"500": ran, "503": ran, "503\nAdvice: true": ran, "500\nAdvice: false": ran, "429\nConnect-Protocol-Version: 1": ran,
		"408": waits, "502": waits, "504": waits, "524": waits,
	} {
		for onFailure, want := range map[semel.OnFailure]string{"": "409 outcome_indeterminate", "retry": underRetry} {
			client := test.RecoveringClient(t, semel.Recovery{OnFailure: onFailure})
			s := serveWith(t, client, Options{}, obey)
			invited := s.post(status(failure)).Get("Stripe-Should-Retry") == "true"
			test.Equal(t, invited, onFailure != "" && !strings.Contains(failure, "Advice"))
			_, err := client.Settle(t.Context(), semel.RecordID{Operation: "POST /", Key: s.key}, notFound)
			test.HasCode(t, err, "owner_may_act")
			test.Equal(t, failure+": "+s.post(status("200")).summary, failure+": "+want)
		}
	}
}

func TestRetryDoesNotOverlapATimedOutHandler(t *testing.T) {
	stuck := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-t.Context().Done() })
	s := serveWith(t, test.RecoveringClient(t, retry), Options{}, http.TimeoutHandler(stuck, time.Millisecond, "").ServeHTTP)
	test.Equal(t, s.post(request{}).summary, "503")
	test.Equal(t, s.post(request{}).summary, "409 in_progress")
}

func TestRefusalAfterAFailureDoesNotFreeTheKey(t *testing.T) {
	options := Options{Operation: test.Params().Operation}
	test.SetPolicy(t, options.Operation, test.Object{"on_failure": "retry"})
	s := serve(t, semel.Config{}, options, obey)
	test.Equal(t, s.post(status("500")).summary, "500")
	test.Equal(t, s.post(status("429")).summary, "429")
	test.Equal(t, s.post(request{body: "another amount", headers: "Status: 200"}).summary, "422 key_reused")
	test.Equal(t, s.post(status("200")).summary, "200")
}

func TestRetakePolicyNeverRepeatsARequest(t *testing.T) {
	options := Options{Operation: test.Params().Operation, Wait: time.Minute}
	test.SetPolicy(t, options.Operation, test.Object{"on_lapse": "retake"})
	s := serve(t, semel.Config{}, options, unique)
	crashed := (&handler{Options: options}).params(httptest.NewRequest("POST", "/", nil), s.key, nil)
	test.Call(t, "claim", test.Object{"record": crashed.ID(), "fingerprints": crashed.Fingerprints, "lease_ms": 100})
	for range 2 {
		test.Equal(t, s.post(request{}).summary, "409 outcome_indeterminate")
	}
	test.Equal(t, s.effects.Load(), 0)
}

func TestKeptRequestHasNoCredentials(t *testing.T) {
	client := test.RecoveringClient(t, semel.Recovery{KeepRequest: true, KeepHeaders: []string{"Status", "Absent"}})
	s := serveWith(t, client, Options{}, obey)
	test.Equal(t, s.post(request{body: strings.Repeat("x", 50<<10)}).summary, "413 body_too_large")
	test.Equal(t, s.effects.Load(), 0)
	s.post(request{"/pay?api_%6Bey=a&n=\xff", "\xff", "Status: 500\nAuthorization: a\nContent-Type: a/b"})
	kept := test.Must(client.KeptRequest(t.Context(), semel.RecordID{Operation: "POST /pay", Key: s.key}))
	test.Equal(t, string(kept),
		`{"body":"/w==","headers":{"content-type":"a/b","status":"500"},"method":"POST","url":"/pay?n=%FF"}`)

	defer func() { test.Mentions(t, fmt.Errorf("%v", recover()), "X-Api-Key is a credential") }()
	Middleware(test.RecoveringClient(t, semel.Recovery{KeepRequest: true, KeepHeaders: []string{"X-Api-Key"}}), Options{})
}

func TestWrongSettingsStopTheRequest(t *testing.T) {
	shortWindow := test.RecoveringClient(t, semel.Recovery{OnFailure: semel.OnFailureResend, ResendFor: time.Second})
	test.Equal(t, serveWith(t, shortWindow, Options{}, unique).post(request{}).summary, "503 store_unavailable")

	held := Middleware(test.Client(t, semel.Config{}), Options{Logger: test.Quiet})(http.HandlerFunc(unique))
	nested := serveWith(t, test.RecoveringClient(t, retry), Options{}, held.ServeHTTP)
	test.Equal(t, nested.post(request{}).summary, "500 internal")
}
