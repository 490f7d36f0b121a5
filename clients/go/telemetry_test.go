package semel_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"sync"
	"syscall"
	"testing"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
)

type eventLog struct {
	mu    sync.Mutex
	lines []string
}

func (l *eventLog) of(kind semel.EventKind) semel.Option {
	return semel.WithOnEvent(func(_ context.Context, event semel.Event) {
		l.mu.Lock()
		defer l.mu.Unlock()
		if event.Kind == kind {
			l.lines = append(l.lines, event.Name+" "+event.Result)
		}
	})
}

func TestEventsAndTraceContext(t *testing.T) {
	const parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	var runs, calls eventLog
	wrap := func(next http.RoundTripper) http.RoundTripper {
		return test.RoundTripper(func(r *http.Request) (*http.Response, error) {
			test.Equal(t, r.Header.Get("Traceparent"), parent)
			return next.RoundTrip(r)
		})
	}
	client := test.Client(t, semel.Config{WrapTransport: wrap},
		semel.WithOnEvent(func(context.Context, semel.Event) { panic("bug") }), runs.of(semel.EventRun), calls.of(semel.EventCall),
		semel.WithTraceContext(func(context.Context) (string, string) { return parent, "malformed\n" }))
	for _, err := range []error{nil, errProvider, semel.NoEffect(errProvider)} {
		params := test.Params()
		run(client, params, 1, err)
		run(client, params, 1, nil)
	}
	test.Equal(t, runs.lines, []string{"run ran", "run replayed", "run failed", "run indeterminate", "run no_effect", "run ran"})
	test.Equal(t, calls.lines[:3], []string{"claim ok", "begin ok", "complete ok"})
}

func TestReasonNamesTheCausesAndQuotesNoData(t *testing.T) {
	client := test.Client(t, semel.Config{})
	post := func(cause error) error { return &url.Error{Op: "Post", URL: "https://bank.test/4242", Err: cause} }
	for want, err := range map[string]error{
		"*url.Error: context deadline exceeded":        fmt.Errorf("card 4242: %w", post(context.DeadlineExceeded)),
		"*url.Error: *net.OpError: connection refused": post(&net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}),
		"EOF: *url.Error": errors.Join(io.EOF, post(errors.New("card 4242"))),
		"an error whose text is not stored; see the application's log, or set WithFailureText": errors.New("card 4242"),
	} {
		params := test.Params()
		run(client, params, 1, err)
		test.Equal(t, test.Must(client.Get(t.Context(), params.ID())).Reason, "the handler failed: "+want)
	}
}

func TestReasonIsTheErrorsType(t *testing.T) {
	err := fmt.Errorf("card: %w", errOf(strconv.Atoi("4242 4242")))
	for withText, want := range map[bool]string{false: "*strconv.NumError", true: err.Error()} {
		client, params := test.Client(t, semel.Config{}, semel.WithFailureText(withText)), test.Params()
		run(client, params, 1, err)
		test.Equal(t, test.Must(client.Get(t.Context(), params.ID())).Reason, "the handler failed: "+want)
	}
}
