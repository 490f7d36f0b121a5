package semel_test

import (
	"bytes"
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

func TestDurableCallIsHandedOverBetweenSteps(t *testing.T) {
	const count = 5
	type stopping = func(*testing.T, *semel.Client, *semel.Durable[int, int]) (stop func())
	for name, begin := range map[string]stopping{
		"a worker is closed": func(t *testing.T, client *semel.Client, f *semel.Durable[int, int]) func() {
			test.NoError(t, f.Start(t.Context(), ann, 0))
			client.StartWorker()
			return client.Close
		},
		"a pass runs out of time": func(t *testing.T, client *semel.Client, f *semel.Durable[int, int]) func() {
			test.NoError(t, f.Start(t.Context(), ann, 0))
			ctx, cancel := context.WithCancel(t.Context())
			go client.FinishDue(ctx)
			return cancel
		},
		"a caller's drain ends": func(t *testing.T, client *semel.Client, f *semel.Durable[int, int]) func() {
			go f.Call(t.Context(), ann, 0)
			return client.Close
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var mails tally
			reached, stopped := make(chan struct{}), make(chan struct{})
			body := func(ctx context.Context, _ int) (_ int, err error) {
				for i := 0; i < count && err == nil; i++ {
					_, err = semel.Once(ctx, "mail", func(ctx context.Context) (int64, error) {
						if i == 1 {
							close(reached)
							<-stopped
						}
						return mails.Add(1), ctx.Err()
					}, semel.StepID(fmt.Sprint(i)))
				}
				return 0, err
			}
			f, client := deploy(t, body)
			stop := begin(t, client, f)
			<-reached
			stop()
			close(stopped)
			test.Eventually(t, func() bool { return test.Must(client.Get(t.Context(), annsCall)).State != semel.StateInProgress })
			test.Equal(t, mails.Load(), 2)
			_, next := deploy(t, body)
			test.Equal(t, []int64{int64(test.Must(next.FinishDue(t.Context()))), mails.Load()}, []int64{1, count})
		})
	}
}

func TestDurableFunctionThatHangsLeavesSlotsToOthers(t *testing.T) {
	t.Parallel()
	var hanging tally
	slow, client := deploy(t, func(context.Context, int) (int, error) {
		hanging.Add(1)
		<-t.Context().Done()
		return 0, io.EOF
	})
	healthy := test.Must(semel.NewDurable(client, "mail", func(_ context.Context, n int) (int, error) { return n, nil }))
	for i := range 12 {
		test.NoError(t, slow.Start(t.Context(), semel.Caller{Key: fmt.Sprint(i), Principal: "ann"}, i))
	}
	client.StartWorker()
	test.Eventually(t, func() bool { return hanging.Load() >= 6 })
	test.NoError(t, healthy.Start(t.Context(), ann, 7))
	test.Equal(t, []int64{int64(test.Must(healthy.Result(t.Context(), ann, time.Minute))), hanging.Load()}, []int64{7, 6})
}

// withAnswer makes a client get a fixed answer to the claims that contain a text.
func withAnswer(text string, status int, answer string) semel.Config {
	return semel.Config{WrapTransport: test.Intercept("claim", func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		body := test.Must(io.ReadAll(r.Body))
		if r.Body = io.NopCloser(bytes.NewReader(body)); !bytes.Contains(body, []byte(text)) {
			return next.RoundTrip(r)
		}
		return &http.Response{StatusCode: status, Body: io.NopCloser(strings.NewReader(answer))}, nil
	})}
}

func TestDurableStepWaitsNoLongerThanTheTimeout(t *testing.T) {
	t.Parallel()
	config := withAnswer(`"step_of"`, 200, `{"answer": "in_progress", "retry_after_ms": 36000000}`)
	config.Timeout = 2 * time.Second
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err := test.Must(semel.NewDurable(test.Client(t, config), "checkout", func(ctx context.Context, _ int) (int64, error) {
		return semel.Once(ctx, "charge", new(tally).act)
	})).Call(ctx, ann, 0)
	test.Mentions(t, err, "has to wait")
}

func TestDurableStepThatLosesItsLeaseIsCanceled(t *testing.T) {
	t.Parallel()
	test.Store(t).SetPolicy("charge", test.Object{"lease_ms_default": 1000})
	client := test.Client(t, semel.Config{WrapTransport: test.Drop("renew")})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err := test.Must(semel.NewDurable(client, "checkout", func(ctx context.Context, _ int) (int, error) {
		return semel.Once(ctx, "charge", func(ctx context.Context) (int, error) { <-ctx.Done(); return 0, context.Cause(ctx) })
	})).Call(ctx, ann, 0)
	test.Mentions(t, err, "lease")
}
