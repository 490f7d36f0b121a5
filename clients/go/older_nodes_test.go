package semel_test

// What each entry point does when a node refuses needs_level. conformance/clients has the refusal itself.

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelhttp"
)

const upgradeAdvice = "this node is older than the SDK; upgrade the nodes before the SDKs"

// A laterSDK's claims need a level that the node lacks, while isLater is set.
type laterSDK struct {
	isLater, hasLoggedAdvice atomic.Bool
}

func (s *laterSDK) Write(line []byte) (int, error) {
	if strings.Contains(string(line), upgradeAdvice) {
		s.hasLoggedAdvice.Store(true)
	}
	return len(line), nil
}

func (s *laterSDK) logger() *slog.Logger { return slog.New(slog.NewTextHandler(s, nil)) }

func (s *laterSDK) client(t *testing.T) *semel.Client {
	wrap := test.Intercept("claim", func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		if s.isLater.Load() {
			body := bytes.Replace(test.Must(io.ReadAll(r.Body)), []byte(`"needs_level":8`), []byte(`"needs_level":1000`), 1)
			r = r.Clone(r.Context())
			r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
		}
		return next.RoundTrip(r)
	})
	return test.Client(t, semel.Config{WrapTransport: wrap, Logger: s.logger()})
}

func TestOlderNodeRunsNothingAndBlamesNoCaller(t *testing.T) {
	t.Parallel()
	var sdk laterSDK
	sdk.isLater.Store(true)
	client := sdk.client(t)

	request, response := httptest.NewRequest("POST", "/orders", nil), httptest.NewRecorder()
	request.Header.Set("Idempotency-Key", "k")
	handler := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the handler ran") })
	semelhttp.Middleware(client, semelhttp.Options{Shared: true, ReleaseStatuses: []int{401}, Logger: sdk.logger()})(handler).ServeHTTP(response, request)
	test.Equal(t, []any{response.Code, response.Header().Get("Semel-Error")}, []any{503, "store_unavailable"})
	test.Equal(t, sdk.hasLoggedAdvice.Load(), true)

	test.Equal(t, semel.Decide(errOf(semel.Run(t.Context(), client, test.Params(), mustNotRun))).Action, semel.ActionRetry)

	f := test.Must(semel.NewDurable(client, "checkout", func(context.Context, int) (int, error) { panic("it ran") }))
	for _, err := range []error{errOf(f.Call(t.Context(), ann, 0)), f.Start(t.Context(), ann, 0)} {
		test.HasCode(t, err, semel.CodeUnavailable)
		test.Mentions(t, err, upgradeAdvice)
	}
	test.HasCode(t, errOf(client.Get(t.Context(), annsCall)), semel.CodeNotFound)
}

func TestDurableCallStaysOpenIfAnOlderNodeRefusesALaterStep(t *testing.T) {
	t.Parallel()
	var sdk laterSDK
	var orders, charges tally
	client := sdk.client(t)
	f := test.Must(semel.NewDurable(client, "checkout", func(ctx context.Context, _ int) (int64, error) {
		if _, err := semel.Once(ctx, "order", func(ctx context.Context) (int64, error) {
			sdk.isLater.Store(true)
			return orders.act(ctx)
		}); err != nil {
			return 0, err
		}
		return semel.Once(ctx, "charge", charges.act)
	}))
	test.HasCode(t, errOf(f.Call(t.Context(), ann, 0)), semel.CodePending)
	test.Must(client.Wake(t.Context(), semel.KeyParams{Operation: "checkout", Key: ann.Key, Principal: ann.Principal}))
	sdk.hasLoggedAdvice.Store(false)
	client.StartWorker()
	test.Eventually(t, sdk.hasLoggedAdvice.Load)
	test.Equal(t, charges.Load(), 0)
	sdk.isLater.Store(false)
	test.Eventually(t, func() bool { return test.Must(client.Get(t.Context(), annsCall)).State == semel.StateCompleted })
	test.Equal(t, []int64{orders.Load(), charges.Load()}, []int64{1, 1})
}
