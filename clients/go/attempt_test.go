package semel_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/test"
	"github.com/semel-db/semel/clients/go/semelhttp"
)

// The rules of conformance/traces that a driver has to apply.

// suspendedAt returns a client whose machine sleeps for an hour during the nth claim, and that gets no renewal.
func suspendedAt(t *testing.T, nth int64) (client *semel.Client) {
	var claims tally
	sleeps := test.Intercept("claim", func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		if claims.Add(1) == nth {
			defer client.Sleep(time.Hour)
		}
		return next.RoundTrip(r)
	})
	client = test.Client(t, semel.Config{WrapTransport: func(next http.RoundTripper) http.RoundTripper { return sleeps(test.Drop("renew")(next)) }})
	return client
}

func TestNothingStartsOnALeaseFromBeforeASleep(t *testing.T) {
	t.Parallel()
	var charges tally
	for claim := range int64(2) { // that of the call, and that of its step
		_, err := callOnce(t, suspendedAt(t, claim+1), func(ctx context.Context) (int64, error) { return semel.Once(ctx, "charge", charges.act) })
		test.Equal(t, []any{err != nil, charges.Load()}, []any{true, int64(0)})
	}
	protected := semelhttp.Middleware(suspendedAt(t, 1), semelhttp.Options{Shared: true, ReleaseStatuses: []int{401}, Logger: test.Quiet})(http.NotFoundHandler())
	w, r := httptest.NewRecorder(), httptest.NewRequest("POST", "/", nil)
	r.Header.Set("Idempotency-Key", "k")
	protected.ServeHTTP(w, r)
	test.Equal(t, w.Code, 503)
}

func TestHandlerLearnsOfASleep(t *testing.T) {
	t.Parallel()
	client := test.Client(t, semel.Config{WrapTransport: test.Drop("renew")})
	test.Must(semel.Run(t.Context(), client, test.Params(), func(ctx context.Context, claim *semel.Claim) (int, error) {
		test.NoError(t, claim.Check())
		client.Sleep(time.Hour)
		test.HasCode(t, claim.Check(), semel.CodeLeaseLapsed)
		test.Eventually(t, func() bool { return semel.ErrorCode(context.Cause(ctx)) == semel.CodeLeaseLapsed })
		return 0, nil
	}))
}

func TestHandlerIsCanceledWhenTheStoreEndsItsLease(t *testing.T) {
	t.Parallel()
	client, params := test.Store(t).Client, test.Params()
	params.Lease = 3 * time.Second
	semel.Consume(t.Context(), client, params, func(ctx context.Context, claim *semel.Claim) error {
		test.Suspend(t, params)
		test.Eventually(t, func() bool { return semel.ErrorCode(context.Cause(ctx)) == semel.CodeLeaseLapsed })
		test.HasCode(t, claim.Check(), semel.CodeLeaseLapsed)
		return nil
	})
}

func TestReceiptRenewsItsLeaseAfterASleep(t *testing.T) {
	t.Parallel()
	for lost, want := range map[string]semel.Code{"nothing": "", "renew": semel.CodeLeaseLapsed} {
		var confirm func() error
		client := test.Client(t, semel.Config{WrapTransport: test.Drop(lost)})
		test.Must(semel.Run(call.With(t.Context(), call.Options{Confirm: &confirm}), client, test.Params(), func(context.Context, *semel.Claim) (int, error) {
			client.Sleep(time.Hour)
			test.HasCode(t, confirm(), want)
			return 0, nil
		}))
	}
}

func TestInnerCallGetsOneLinkAndNoneInAnOptionalStep(t *testing.T) {
	var charges tally
	payment, client := deploy(t, func(ctx context.Context, _ int) (int64, error) { return semel.Once(ctx, "charge", charges.act) })
	test.Must(callOnce(t, client, func(ctx context.Context) (int64, error) {
		test.Must(payment.Call(ctx, ann, 0))
		test.Must(payment.Call(ctx, ann, 0))
		return semel.Once(ctx, "tip", func(ctx context.Context) (int64, error) {
			return payment.Call(ctx, semel.Caller{Key: "tip", Principal: "ann"}, 0)
		}, semel.Optional())
	}))
	links := test.Call(t, "list", test.Object{"operation": "semel.call"})["records"].([]any)
	test.Equal(t, []int{len(links), int(charges.Load())}, []int{1, 2})
}
