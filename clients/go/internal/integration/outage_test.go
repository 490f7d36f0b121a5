package integration

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelhttp"
	"github.com/semel-db/semel/clients/go/semelsql"
)

func TestCommittedReceiptAnswersWhileTheStoreIsDown(t *testing.T) {
	for _, c := range []struct {
		recovery      semel.Recovery
		recordTimeout time.Duration
		status        int
	}{
		{semel.Recovery{OnFailure: semel.OnFailureResend, ResendFor: time.Hour}, time.Hour, http.StatusOK},
		// If this process died, a retry would be held, so the client must not think that it has a replay to come.
		{semel.Recovery{}, 2 * time.Second, http.StatusServiceUnavailable},
	} {
		s := newShop(t)
		var down atomic.Bool
		s = s.through(semel.Config{RecordTimeout: c.recordTimeout, WrapTransport: func(next http.RoundTripper) http.RoundTripper {
			return test.RoundTripper(func(r *http.Request) (*http.Response, error) {
				if down.Load() {
					return nil, http.ErrServerClosed
				}
				return next.RoundTrip(r)
			})
		}})
		protect := semelhttp.Middleware(test.Must(s.Client.WithRecovery(c.recovery)), semelhttp.Options{Shared: true, ReleaseStatuses: []int{401}, Logger: test.Quiet})
		route := protect(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			die := []func(semelsql.Tx) error{func(semelsql.Tx) error { down.Store(true); return nil }}
			fmt.Fprint(w, test.Must(semelsql.Run(r.Context(), s.Receipts, semelhttp.Step(r.Context(), "order"), placeOrder(die))).Value)
		}))
		post := func() *httptest.ResponseRecorder {
			w, r := httptest.NewRecorder(), httptest.NewRequest("POST", "/", nil)
			r.Header.Set("Idempotency-Key", s.params.Operation)
			route.ServeHTTP(w, r)
			return w
		}
		test.Equal(t, post().Code, c.status)
		down.Store(false)
		retry := post()
		test.Equal(t, retry.Body.String()+" "+retry.Header().Get("Idempotent-Replayed"), "1 true")
		test.Equal(t, s.count("orders"), 1)
	}
}
