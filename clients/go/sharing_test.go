package semel_test

// How goroutines and a wrapped transport share requests. The suite in conformance/clients has the rules for all clients.

import (
	"context"
	"io"
	"net"
	"net/http"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
)

type callerKey struct{}

// A scripted client needs no node. It sends each line of a shared request alone, and finds every key taken.
type scripted struct {
	*semel.Client
	t *testing.T
	// before sees each request, and may fail it.
	before   func(verb string, r *http.Request) error
	requests chan string // "VERB BODY"
}

func newScripted(t *testing.T, options ...semel.Option) *scripted {
	s := &scripted{t: t, requests: make(chan string, 100), before: func(string, *http.Request) error { return nil }}
	s.Client = test.Client(t, semel.Config{WrapTransport: func(http.RoundTripper) http.RoundTripper { return s }}, options...)
	test.NoError(t, s.get())
	s.verbs()
	return s
}

func (s *scripted) RoundTrip(r *http.Request) (*http.Response, error) {
	verb, body := path.Base(r.URL.Path), string(test.Must(io.ReadAll(r.Body)))
	s.requests <- verb + " " + body
	if err := s.before(verb, r); err != nil {
		return nil, err
	}
	answer := `{"state":"in_progress","answer":"in_progress"}`
	if verb == "calls" {
		answer = strings.Repeat("alone\n", strings.Count(body, "\n"))
	}
	response, err := respond(200, answer)
	response.Header = http.Header{"Semel-Calls": {"64"}}
	return response, err
}

// verbs sorts and forgets the requests so far.
func (s *scripted) verbs() string {
	var verbs []string
	for len(s.requests) > 0 {
		verbs = append(verbs, strings.Fields(<-s.requests)[0])
	}
	slices.Sort(verbs)
	return strings.Join(verbs, " ")
}

func (s *scripted) get() error {
	return s.Attempt(context.WithValue(s.t.Context(), callerKey{}, true), time.Minute, "get", test.Object{}, nil)
}

// together starts calls while the client is busy, and returns their errors.
func (s *scripted) together(calls ...func() error) []error {
	s.Transport().HoldForever()
	finish, errs, done := s.Transport().Busy(), make([]error, len(calls)), make([]chan struct{}, len(calls))
	for i, call := range calls {
		held := s.Transport().Held()
		done[i] = make(chan struct{})
		go func() { defer close(done[i]); errs[i] = call() }()
		untilHeld(s.Client, held, done[i])
	}
	finish()
	for _, ended := range done {
		<-ended
	}
	return errs
}

func TestWrappedTransportSharesOnlyIfAskedAndOutsideTheCallersContext(t *testing.T) {
	for variable, want := range map[string]string{"": "get get", "yes": "calls get get"} {
		t.Setenv("SEMEL_SHARE_REQUESTS", variable)
		s := newScripted(t)
		s.before = func(verb string, r *http.Request) error {
			test.Equal(t, r.Context().Value(callerKey{}) == nil, verb == "calls")
			return nil
		}
		s.together(s.get, s.get)
		test.Equal(t, s.verbs(), want)
	}
}

func TestClaimThatGoesAloneIsOneAttemptWithTheTimeThatIsLeft(t *testing.T) {
	var events eventLog
	s := newScripted(t, semel.WithShareRequests(true), events.of(semel.EventCall))
	s.before = func(string, *http.Request) error { time.Sleep(2 * time.Millisecond); return nil }
	s.together(s.get, func() error { return errOf(run(s.Client, test.Params(), 1, nil)) })
	test.Equal(t, len(s.requests), 3)
	for len(s.requests) > 0 {
		request := <-s.requests
		test.Equal(t, strings.Contains(request, `"ttl_ms":5000`), strings.HasPrefix(request, "calls"))
	}
	slices.Sort(events.lines)
	test.Equal(t, events.lines, []string{"claim ok", "get ok", "get ok"})
}

func TestSharingDoesNotHoldALoneCallBehindWaitingClaims(t *testing.T) {
	s := newScripted(t, semel.WithShareRequests(true))
	s.Transport().HoldForever()
	s.before = func(verb string, r *http.Request) error {
		if deadline, _ := r.Context().Deadline(); verb == "claim" && time.Until(deadline) > 5*time.Second {
			<-t.Context().Done()
		}
		return t.Context().Err()
	}
	for i := range 4 {
		params := semel.Params{Operation: "waiting", Key: strconv.Itoa(i), Wait: time.Minute}
		go semel.Run[int](t.Context(), s.Client, params, nil)
		test.Eventually(t, func() bool { return len(s.requests) > 0 && strings.Contains(<-s.requests, "wait_ms") })
	}
	test.NoError(t, s.get())
}

func TestSharingDoesNotWaitForSilentRequests(t *testing.T) {
	s := newScripted(t, semel.WithShareRequests(true))
	defer s.Transport().Busy()()
	test.NoError(t, s.get())
}

func TestSharingStopsWhileConnectionsFail(t *testing.T) {
	s := newScripted(t, semel.WithShareRequests(true))
	s.before = func(verb string, _ *http.Request) error {
		if verb == "calls" {
			return &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}
		}
		return nil
	}
	for range 2 {
		for _, err := range s.together(s.get, s.get) {
			test.HasCode(t, err, semel.CodeUnavailable)
			test.Equal(t, err.(*semel.Error).MayHaveApplied, false)
		}
		s.together(s.get, s.get)
		test.Equal(t, s.verbs(), "calls get get")
	}
}
