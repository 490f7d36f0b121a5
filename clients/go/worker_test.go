package semel_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"runtime/pprof"
	"slices"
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
	healthy := test.Must(semel.NewDurable(client, "mail", echo))
	for i := range 12 {
		test.NoError(t, slow.Start(t.Context(), semel.Caller{Key: fmt.Sprint(i), Principal: "ann"}, i))
	}
	client.StartWorker()
	test.Eventually(t, func() bool { return hanging.Load() >= 6 })
	test.NoError(t, healthy.Start(t.Context(), ann, 7))
	test.Equal(t, []int64{int64(test.Must(healthy.Result(t.Context(), ann, time.Minute))), hanging.Load()}, []int64{7, 6})
}

// A waitingClient shows its requests that wait for due calls.
type waitingClient struct {
	*semel.Client
	waits chan wait
}

type wait struct {
	Service    string
	Operations []string
	WaitMS     int `json:"wait_ms"`

	cut   func()
	ended chan error
}

func newWaitingClient(t *testing.T, logger *slog.Logger, options ...semel.Option) waitingClient {
	waits := make(chan wait, 100)
	wrap := test.Intercept("due", func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		ctx, cut := context.WithCancel(r.Context())
		w := wait{cut: cut, ended: make(chan error, 1)}
		if test.NoError(t, json.NewDecoder(test.Must(r.GetBody())).Decode(&w)); w.WaitMS > 0 {
			slices.Sort(w.Operations)
			waits <- w
		}
		response, err := next.RoundTrip(r.WithContext(ctx))
		w.ended <- err
		return response, err
	})
	return waitingClient{test.Client(t, semel.Config{WrapTransport: wrap, Logger: logger}, options...), waits}
}

func echo(_ context.Context, n int) (int, error) { return n, nil }

func TestDurableWorkerAbandonsItsWaitAndLeavesNoGoroutine(t *testing.T) {
	t.Parallel()
	client := newWaitingClient(t, nil)
	test.Must(semel.NewDurable(client.Client, "checkout", echo))
	mark := rand.Text()
	pprof.Do(t.Context(), pprof.Labels("worker", mark), func(context.Context) { client.StartWorker() })
	hasGoroutines := func() bool {
		var profile strings.Builder
		test.NoError(t, pprof.Lookup("goroutine").WriteTo(&profile, 1))
		return strings.Contains(profile.String(), mark)
	}
	first := <-client.waits
	test.Must(semel.NewDurable(client.Client, "mail", echo))
	second := <-client.waits
	test.Equal(t, [][]string{first.Operations, second.Operations}, [][]string{{"checkout"}, {"checkout", "mail"}})
	test.Equal(t, hasGoroutines(), true)
	client.Close()
	test.Equal(t, []error{<-first.ended, <-second.ended}, []error{context.Canceled, context.Canceled})
	test.Eventually(t, func() bool { return !hasGoroutines() })
	test.Equal(t, len(client.waits), 0)
}

func TestDurableWorkerWaitsForEachService(t *testing.T) {
	t.Parallel()
	client := newWaitingClient(t, nil)
	functions := map[string]*semel.Durable[int, int]{}
	for _, service := range []string{"billing", "mail"} {
		functions[service] = test.Must(semel.NewDurable(test.Must(client.WithRecovery(semel.Recovery{Service: service})), service, echo))
	}
	client.StartWorker()
	for service, f := range functions {
		waits := []wait{<-client.waits, <-client.waits}
		test.NoError(t, f.Start(t.Context(), ann, 7))
		test.Equal(t, test.Must(f.Result(t.Context(), ann, time.Minute)), 7)
		for _, w := range waits {
			test.Equal(t, w.Operations, []string{w.Service})
			test.Equal(t, <-w.ended == nil, w.Service == service)
		}
	}
}

func TestDurableWorkerRestsAfterACutWaitAndReportsNothing(t *testing.T) {
	t.Parallel()
	var log bytes.Buffer
	var failures tally
	client := newWaitingClient(t, slog.New(slog.NewTextHandler(&log, nil)), semel.WithOnEvent(func(_ context.Context, e semel.Event) {
		if e.Kind == semel.EventCall && e.Result != "ok" {
			failures.Add(1)
		}
	}))
	f, startedAt := test.Must(semel.NewDurable(client.Client, "checkout", echo)), time.Now()
	client.StartWorker()
	for range 2 {
		(<-client.waits).cut()
	}
	<-client.waits
	test.Equal(t, time.Since(startedAt) >= time.Second, true)
	test.Equal(t, []any{log.String(), failures.Load()}, []any{"", int64(0)})
	test.NoError(t, f.Start(t.Context(), ann, 7))
	test.Equal(t, test.Must(f.Result(t.Context(), ann, time.Minute)), 7)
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

func TestWorkerLeavesANodeThatHasFrozen(t *testing.T) {
	t.Parallel()
	// The second endpoint is another name of the same node.
	first, requests := test.Store(t).Endpoint, make(chan string, 3)
	freeze := test.Intercept("due", func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		body := test.Must(io.ReadAll(r.Body))
		r.Body = io.NopCloser(bytes.NewReader(body))
		isFirst, waits := strings.HasSuffix(first, r.URL.Host), bytes.Contains(body, []byte(`"wait_ms":1500`))
		select {
		case requests <- fmt.Sprint(isFirst, waits, r.Header.Get("Semel-No-Forward") == ""):
		default:
		}
		if isFirst && waits {
			<-r.Context().Done()
			return nil, r.Context().Err()
		}
		return next.RoundTrip(r)
	})
	endpoints := first + "," + strings.Replace(first, "127.0.0.1", "localhost", 1)
	client := test.Client(t, semel.Config{Endpoint: endpoints, WrapTransport: freeze})
	test.Must(semel.NewDurable(client, "checkout", func(context.Context, int) (int, error) { return 0, nil }))
	client.StartWorker()
	// Whether each goes to the first node, waits briefly, and may be forwarded.
	for _, want := range []string{"true false false", "true true false", "false false true"} {
		test.Equal(t, <-requests, want)
	}
}
