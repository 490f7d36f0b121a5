package semelhttp

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/test"
)

// direct calls a handler without a connection, and returns the status, with "replay" for a replay.
func direct(h http.Handler, r *http.Request, key string) string {
	w := httptest.NewRecorder()
	r.Header.Set("Idempotency-Key", key)
	h.ServeHTTP(w, r)
	return fmt.Sprint(w.Code) + strings.ReplaceAll(w.Header().Get("Idempotent-Replayed"), "true", " replay")
}

func TestCertificatesWithEqualNamesAreDifferentCallers(t *testing.T) {
	h, key := Middleware(test.Client(t, semel.Config{}), Options{}, byToken)(http.HandlerFunc(unique)), rand.Text()
	for _, c := range [][2]string{{"a", "200"}, {"b", "422"}, {"a", "200 replay"}} {
		r := httptest.NewRequest("POST", "https://shop.test/orders", nil)
		r.TLS.PeerCertificates = []*x509.Certificate{{Raw: []byte(c[0]), DNSNames: []string{"client.test"}}}
		test.Equal(t, direct(h, r, key), c[1])
	}
	test.Equal(t, direct(h, httptest.NewRequest("POST", "/orders", nil), key), "422")
}

func TestRenamedRouteFindsARecordOfRelease020(t *testing.T) {
	client, key := test.Client(t, semel.Config{}), rand.Text()
	old := fingerprint.HTTP("POST", "/", nil, nil, fingerprint.Raw(nil))
	params := semel.Params{Operation: "old", Principal: "42", Key: key, Fingerprints: []fingerprint.Fingerprint{old}}
	test.NoError(t, semel.Consume(t.Context(), client, params, func(context.Context, *semel.Claim) error { return nil }).Err)

	options := Options{Principal: func(*http.Request) string { return "42" }}
	post := func(client *semel.Client, more ...Option) string {
		wrap := test.Must(New(client, options, append(more, WithOperation(func(*http.Request) string { return "new" }))...))
		return direct(wrap(http.HandlerFunc(unique)), httptest.NewRequest("POST", "/", nil), key)
	}
	renamed := test.Must(client.WithRename(semel.Rename{Operation: "new", Formerly: []string{"old"}}))
	test.Equal(t, post(client, WithFormerly("old")), "200 replay")
	test.Equal(t, post(renamed), "200 replay")
	test.Equal(t, post(renamed, WithUpgrade(" Done")), "200")
}

func TestFingerprintOfRelease020WaitsUntilARecordMayNeedIt(t *testing.T) {
	for name, value := range map[string]any{"net/http": nil, "an adapter": "its context"} {
		t.Run(name, func(t *testing.T) {
			var seen []string // the schemes under that release's name in each claim, and the run events
			wrap := test.Intercept("claim", func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
				var claim struct{ Formerly []contract.Former }
				test.NoError(t, json.NewDecoder(test.Must(r.GetBody())).Decode(&claim))
				var schemes []uint32
				for _, former := range claim.Formerly {
					for _, one := range former.Fingerprints {
						if one.Scheme == 1 || former.Shared && !former.Reserve {
							schemes = append(schemes, one.Scheme)
						}
					}
				}
				seen = append(seen, fmt.Sprint(slices.Compact(schemes)))
				return next.RoundTrip(r)
			})
			client := test.Client(t, semel.Config{WrapTransport: wrap}, semel.WithOnEvent(func(_ context.Context, e semel.Event) {
				if e.Kind == semel.EventRun {
					seen = append(seen, e.Result)
				}
			}))
			h := Middleware(client, Options{Operation: "pay", Principal: always("ann")}, WithFormerly("old"))(http.HandlerFunc(unique))
			post := func(key, body string) string {
				seen = nil
				ctx := context.WithValue(t.Context(), call.FrameworkKey{}, value)
				return fmt.Sprint(direct(h, httptest.NewRequestWithContext(ctx, "POST", "/", strings.NewReader(body)), key), seen)
			}
			old := []fingerprint.Fingerprint{fingerprint.HTTP("POST", "/", nil, nil, fingerprint.Raw(nil))}
			for _, key := range []string{"old", "cancelled"} {
				params := semel.Params{Operation: "old", Principal: "ann", Key: key, Fingerprints: old}
				test.NoError(t, semel.Consume(t.Context(), client, params, func(context.Context, *semel.Claim) error { return nil }).Err)
			}
			// A cancellation misses the record, because it does not list that operation.
			test.Must(client.Cancel(t.Context(), semel.KeyParams{Operation: "pay", Principal: "ann", Key: "cancelled", Formerly: []string{"pay"}}, ""))
			test.Equal(t, post("new", ""), "200[[] ran]")
			test.Equal(t, post("new", ""), "200 replay[[] replayed]")
			test.Equal(t, post("old", ""), "200 replay[[] [1] replayed]")
			test.Equal(t, post("old", "more"), "422[[] [1] conflict]")
			test.Equal(t, post("cancelled", ""), "200 replay[[] [1] replayed]")
		})
	}
}

func TestRouteThatGainsAPrincipalRunsNoKeyAgain(t *testing.T) {
	client := test.Client(t, semel.Config{})
	before := Middleware(client, Options{}, byToken)(http.HandlerFunc(unique))
	after := Middleware(client, Options{Principal: always("ann")}, WithUpgrade("done"))(http.HandlerFunc(unique))
	for _, order := range [][2]http.Handler{{before, after}, {after, before}} {
		key := rand.Text()
		test.Equal(t, direct(order[0], httptest.NewRequest("POST", "/", nil), key), "200")
		test.Equal(t, direct(order[1], httptest.NewRequest("POST", "/", nil), key), "422")
	}
}

func TestRelayedRateLimitIsHeldWithAdvice(t *testing.T) {
	client, key := test.Client(t, semel.Config{}), rand.Text()
	var log strings.Builder
	relays := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTooManyRequests) })
	h := Middleware(client, Options{Shared: true, ReleaseStatuses: []int{401}, Logger: slog.New(slog.NewTextHandler(&log, nil))})(relays)
	for _, want := range []string{"429", "409"} {
		test.Equal(t, direct(h, httptest.NewRequest("DELETE", "/", nil), key), want)
	}
	record := test.Must(client.Get(t.Context(), semel.RecordID{Operation: "DELETE /", Key: key}))
	for _, text := range []string{record.Reason, log.String()} {
		test.Mentions(t, errors.New(text), "HTTP 429; "+contract.StatusReleaseAdvice)
	}
}

func TestInnerOptionsAreNeverIgnored(t *testing.T) {
	client := test.Client(t, semel.Config{})
	inner := test.Must(New(client, Options{Logger: test.Quiet}, WithCredentialHeaders("X-Badge"), WithInFlightStatuses(401)))
	for want, outer := range map[string]func(http.Handler) http.Handler{"200": inner, "500": Middleware(client, Options{}, byToken)} {
		test.Equal(t, direct(outer(inner(http.HandlerFunc(unique))), httptest.NewRequest("POST", "/", nil), rand.Text()), want)
	}
}
