package semelhttp

import (
	"context"
	"crypto/rand"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/test"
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
	test.Store(t).SetPolicy(options.Operation, test.Object{"on_failure": "retry"})
	s := serve(t, semel.Config{}, options, obey)
	test.Equal(t, s.post(status("500")).summary, "500")
	test.Equal(t, s.post(status("429")).summary, "429")
	test.Equal(t, s.post(request{body: "another amount", headers: "Status: 200"}).summary, "422 key_reused")
	test.Equal(t, s.post(status("200")).summary, "200")
}

func TestAbandonedRecordWithAStoredFingerprintNeverRepeatsARequest(t *testing.T) {
	options := Options{Operation: test.Params().Operation, Wait: time.Minute}
	s := serve(t, semel.Config{}, options, unique)
	crashed := semel.RecordID{Operation: options.Operation, Key: s.key}
	old := contract.InFull(options.stored().Names(httptest.NewRequest("POST", "/", nil), nil, s.key, contract.Scope{}, nil))[0]
	test.Call(t, "claim", test.Object{"record": crashed, "fingerprints": old.Fingerprints, "lease_ms": 100})
	for range 2 {
		test.Equal(t, s.post(request{}).summary, "409 outcome_indeterminate")
	}
	test.Equal(t, s.effects.Load(), 0)
}

// recovering answers a panic with a status that would free the key.
func recovering(next http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		defer func() {
			if cause := recover(); cause == "expired token" {
				w.WriteHeader(http.StatusUnauthorized)
			} else if cause != nil {
				http.Redirect(w, r, "https://other.test"+r.URL.Path, http.StatusTemporaryRedirect)
			}
		}()
		next.ServeHTTP(w, r)
	}
}

var panics = http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic("after the effect") })

var denies = http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic("expired token") })

var relays = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Semel-Error", "store_unavailable")
	w.WriteHeader(http.StatusServiceUnavailable)
})

func TestOnlyAGuestsOrAListed401FreesTheKey(t *testing.T) {
	client := test.Client(t, semel.Config{})
	as := func(user string) Options { return Options{Principal: always(user), Logger: test.Quiet} }
	answers401 := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) })
	for name, c := range map[string]struct {
		wrap  func(http.Handler) http.Handler
		retry string
	}{
		"a guest":       {Middleware(client, as("")), "401"},
		"a placeholder": {Middleware(client, as("Anonymous")), "401"},
		"listed":        {Middleware(client, Options{}, byToken), "401"},
		"a user":        {Middleware(client, as("ann")), "409"},
		"in flight":     {Middleware(client, Options{Shared: true, Logger: test.Quiet}, WithInFlightStatuses(401)), "409"},
	} {
		for _, handler := range []http.Handler{answers401, recovering(denies)} {
			key := rand.Text()
			for _, want := range []string{"401", c.retry} {
				test.Equal(t, name+": "+direct(c.wrap(handler), httptest.NewRequest("POST", "/", nil), key), name+": "+want)
			}
		}
	}
}

func TestRelayedErrorHoldsTheKey(t *testing.T) {
	h, key := Middleware(test.Client(t, semel.Config{}), Options{Logger: test.Quiet}, byToken)(relays), rand.Text()
	for _, want := range []string{"503", "409"} {
		test.Equal(t, direct(h, httptest.NewRequest("POST", "/", nil), key), want)
	}
}

func TestPanicAnsweredWithARedirectHoldsTheKey(t *testing.T) {
	wrap := Middleware(test.Client(t, semel.Config{}), Options{Logger: test.Quiet}, byToken)
	for _, h := range []http.Handler{wrap(recovering(panics)), recovering(wrap(panics))} {
		key := rand.Text()
		for _, want := range []string{"307", "409"} {
			test.Equal(t, direct(h, httptest.NewRequest("POST", "/", nil), key), want)
		}
	}
}

func TestNestedClaimBelongsToTheProxy(t *testing.T) {
	const attemptID = "0af76519-16cd-43dd-8448-eb211c80319c"
	params := test.Params()
	test.Call(t, "claim", test.Object{"record": params.ID(), "request": params.Request, "attempt_id": attemptID, "lease_ms": 120_000})
	wrap := Middleware(test.Client(t, semel.Config{}), Options{Operation: params.Operation}, byToken)
	post := func(h http.Handler) *httptest.ResponseRecorder {
		w, r := httptest.NewRecorder(), httptest.NewRequest("POST", "/", nil)
		r.Header = http.Header{"Idempotency-Key": {params.Key}, "Semel-Claim": {attemptID}}
		h.ServeHTTP(w, r)
		return w
	}
	for _, h := range []http.Handler{wrap(recovering(panics)), recovering(wrap(panics))} {
		w := post(h)
		test.Equal(t, []any{w.Code, w.Header().Get("Semel-Error")}, []any{307, "outcome_indeterminate"})
		test.Equal(t, w.Header().Get("Semel-Effect"), "unknown")
	}
	test.Equal(t, post(wrap(recovering(denies))).Header().Get("Semel-Error"), "")
	pending := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Semel-Error", "pending")
		w.WriteHeader(202)
	})
	test.Equal(t, post(wrap(pending)).Header().Values("Semel-Error"), []string{"pending", "outcome_indeterminate"})
	test.Equal(t, post(wrap(relays)).Header().Get("Semel-Effect"), "unknown")
	test.Equal(t, post(wrap(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		ReportError(r.Context(), semel.NoEffect(io.EOF))
	}))).Header().Get("Semel-Refused"), attemptID+" POST /")
	test.Equal(t, post(wrap(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		claim, _ := ClaimFromContext(r.Context())
		test.Equal(t, r.Header.Get("Semel-Claim"), "")
		test.NoError(t, claim.Check())
		test.NoError(t, claim.SaveCheckpoint(r.Context(), "charged", nil))
		test.Suspend(t, params)
		test.HasCode(t, claim.Check(), semel.CodeLeaseLapsed)
	}))).Code, 200)
}

// afterFirstClaim returns a configuration in which the first claim is granted, and then meets a fault.
func afterFirstClaim(fault func() error) semel.Config {
	var once sync.Once
	return semel.Config{WrapTransport: test.Intercept("claim", func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		answer, err := next.RoundTrip(r)
		once.Do(func() { err = fault() })
		return answer, err
	})}
}

func TestLostGrantRunsOnce(t *testing.T) {
	s := serve(t, afterFirstClaim(func() error { return io.EOF }), Options{}, unique)
	test.Equal(t, s.post(request{}).summary+", "+s.post(request{}).summary, "200, 200 replay")
}

func TestLateGrantDoesNotRun(t *testing.T) {
	const lease = 100 * time.Millisecond
	s := serve(t, afterFirstClaim(func() error { time.Sleep(3 * lease); return nil }), Options{Lease: lease}, unique)
	test.Equal(t, s.post(request{}).summary, "503 store_unavailable")
	test.Equal(t, s.effects.Load(), 0)
}

func TestClientThatLeavesDuringTheClaimBlocksNothing(t *testing.T) {
	ctx, leave := context.WithCancel(t.Context())
	client, key := test.Client(t, afterFirstClaim(func() error { leave(); return nil })), rand.Text()
	h := Middleware(client, Options{Wait: time.Minute}, byToken)(http.HandlerFunc(unique))
	test.Equal(t, direct(h, httptest.NewRequestWithContext(ctx, "POST", "/", nil), key), "503")
	test.Equal(t, direct(h, httptest.NewRequest("POST", "/", nil), key), "200")
}

func TestWrongSettingsStopTheRequest(t *testing.T) {
	shortWindow := test.RecoveringClient(t, semel.Recovery{OnFailure: semel.OnFailureResend, ResendFor: time.Second})
	test.Equal(t, serveWith(t, shortWindow, Options{}, unique).post(request{}).summary, "503 store_unavailable")

	held := Middleware(test.Client(t, semel.Config{}), Options{Logger: test.Quiet}, byToken)(http.HandlerFunc(unique))
	nested := serveWith(t, test.RecoveringClient(t, retry), Options{}, held.ServeHTTP)
	test.Equal(t, nested.post(request{}).summary, "500 internal")
}

func TestCutResponseIsNotRecorded(t *testing.T) {
	for _, handler := range []http.HandlerFunc{
		func(w http.ResponseWriter, r *http.Request) { unique(w, r); panic("bug") },
		func(w http.ResponseWriter, r *http.Request) { w.WriteHeader(402); panic("bug") },
		func(w http.ResponseWriter, r *http.Request) { unique(w, r); http.Error(w, "the commit failed", 500) },
		func(w http.ResponseWriter, r *http.Request) { w.Header().Set("Content-Length", "99"); unique(w, r) },
		func(w http.ResponseWriter, r *http.Request) {
			unique(w, r)
			ReportError(r.Context(), semel.NoEffect(io.EOF))
		},
	} {
		s := serve(t, semel.Config{}, Options{}, recovering(handler))
		test.Equal(t, s.post(request{}).summary, "502 outcome_indeterminate")
		test.Equal(t, s.post(request{}).summary, "409 outcome_indeterminate")
	}
}

func TestCutStreamBreaksOffBehindAWrapperWithoutUnwrap(t *testing.T) {
	wrap := Middleware(test.Client(t, semel.Config{}), Options{Logger: test.Quiet}, byToken)
	streams := wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { unique(w, r); w.(http.Flusher).Flush(); panic("bug") }))
	type logged struct {
		http.ResponseWriter
		http.Flusher
	}
	s := &service{key: "k", Server: httptest.NewServer(recovering(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		streams.ServeHTTP(logged{w, w.(http.Flusher)}, r)
	})))}
	defer s.Close()
	response := s.open(request{})
	defer response.Body.Close()
	_, err := io.ReadAll(response.Body)
	test.Equal(t, err, io.ErrUnexpectedEOF)
}

func TestReportedErrorDecides(t *testing.T) {
	for err, want := range map[error]string{semel.NoEffect(io.EOF): "429", io.EOF: "409 outcome_indeterminate"} {
		for _, first := range []string{"500", "429"} {
			s := serve(t, semel.Config{}, Options{}, func(w http.ResponseWriter, r *http.Request) {
				ReportError(r.Context(), err)
				obey(w, r)
			})
			test.Equal(t, s.post(status(first)).summary, first)
			test.Equal(t, s.post(status("429")).summary, want)
		}
	}
}

func TestFailureTellsItsCallerThatTheEffectIsUnknown(t *testing.T) {
	h := recovering(Middleware(test.Client(t, semel.Config{}), Options{Logger: test.Quiet}, byToken)(panics))
	w, r := httptest.NewRecorder(), httptest.NewRequest("POST", "/", nil)
	r.Header = http.Header{"Idempotency-Key": {"k"}, "Origin": {"https://app.test"}}
	w.Header().Set("Access-Control-Expose-Headers", "X-Order")
	h.ServeHTTP(w, r)
	test.Equal(t, w.Header().Get("Semel-Effect"), "unknown")
	test.Equal(t, w.Header().Get("Access-Control-Expose-Headers"), "X-Order, "+contract.ReplayExposed)
}
