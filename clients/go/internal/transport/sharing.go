package transport

// Concurrent calls share one request to /v1/calls. See "Shared requests" in conformance/clients/README.md.

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"
)

const (
	maxSharedCalls        = 64
	maxSharedRequestBytes = 64 << 10
	maxSharedBodyBytes    = 16 << 10
	// Calls are held while busyRequests or more are in flight, for at most maxHold.
	busyRequests = 2
	maxHold      = time.Millisecond
	// sharingPause is how long nothing is shared with an endpoint that mishandled a shared request.
	sharingPause = time.Minute
	// maxSharedFailures failed shared requests in a row, with successful single calls between them, start a pause.
	maxSharedFailures = 3
	// maxKnownEndpoints is needed because leaders may keep appearing at new addresses.
	maxKnownEndpoints = 2 * maxEndpoints
)

var (
	sharedVerbs = []string{"claim", "begin", "renew", "checkpoint", "complete", "release", "suspend", "get"}

	errMalformedReplies = errors.New("the response to a shared request is malformed")
)

// sharing makes single attempts, alone or in groups. Retries and failover are the caller's.
type sharing struct {
	http    http.RoundTripper
	enabled bool
	hold    time.Duration

	mu        sync.Mutex
	endpoints map[string]*endpointSupport
	open      map[target]*group
	inFlight  int // Long polls and other requests that cannot be shared don't count.
}

type endpointSupport struct {
	maxCalls    int
	pausedUntil time.Time
	failures    int
	// failing means that nothing has succeeded since the last failure, so further ones may be the same outage.
	failing bool
}

// keepsFailing counts a shared request, and reports whether it is the failure that starts a pause.
func (e *endpointSupport) keepsFailing(whole reply) bool {
	if whole.status == http.StatusOK || whole.isRefusal() {
		e.failures = 0
		return false
	}
	if e.failing {
		return false
	}
	e.failures, e.failing = e.failures+1, true
	return e.failures >= maxSharedFailures
}

// A group is the calls of one shared request. It changes only under sharing.mu.
type group struct {
	calls   []*heldCall
	bytes   int
	timer   *time.Timer
	waiting int
	abort   context.CancelFunc
}

type heldCall struct {
	*outgoing
	ctx    context.Context
	prefix string      // the call's line up to its body
	result chan *reply // nil tells the caller to send the call alone
	sentIn *group      // guarded by sharing.mu
}

// expired says why the caller no longer waits, or returns nil.
func (c *heldCall) expired() error {
	if c.ctx.Err() != nil {
		return context.Cause(c.ctx)
	}
	if time.Until(c.deadline) <= 0 {
		return errNoAnswer
	}
	return nil
}

func newSharing(roundTripper http.RoundTripper, enabled bool) *sharing {
	return &sharing{
		http: roundTripper, enabled: enabled, hold: maxHold,
		endpoints: map[string]*endpointSupport{}, open: map[target]*group{},
	}
}

func (s *sharing) send(ctx context.Context, call *outgoing) reply {
	// json.Marshal writes no line breaks.
	if s.enabled && slices.Contains(sharedVerbs, call.verb) && len(call.body) <= maxSharedBodyBytes && !call.isLongPoll() {
		if held := s.holdOrStart(ctx, call); held != nil {
			if result := s.await(held); result != nil {
				return *result
			}
			if err := cmp.Or(held.expired(), call.updateTTL()); err != nil {
				return reply{err: err, unsent: true, held: true}
			}
			s.start()
		}
		defer s.finish()
	}
	result := call.sendAlone(ctx, s.http)
	s.observe(call.endpoint, result)
	return result
}

// holdOrStart adds a call to a group, or counts it as a request of its own and returns nil.
func (s *sharing) holdOrStart(ctx context.Context, call *outgoing) *heldCall {
	s.mu.Lock()
	defer s.mu.Unlock()
	maxCalls := s.maxCalls(call.endpoint)
	if s.inFlight < busyRequests || maxCalls < 2 {
		s.inFlight++
		return nil
	}
	held := &heldCall{outgoing: call, ctx: ctx, result: make(chan *reply, 1)}
	held.prefix = call.verb + " " + cmp.Or(call.traceparent, "-") + " "
	size := len(held.prefix) + len(call.body) + 1
	g := s.groupFor(call.target)
	if g.bytes+size > maxSharedRequestBytes {
		s.flush(call.target)
		g = s.groupFor(call.target)
	}
	if g.calls, g.bytes = append(g.calls, held), g.bytes+size; len(g.calls) >= maxCalls {
		s.flush(call.target)
	}
	return held
}

// groupFor returns the target's open group, or opens one. The caller holds s.mu.
func (s *sharing) groupFor(to target) *group {
	if g := s.open[to]; g != nil {
		return g
	}
	g := &group{}
	g.timer = time.AfterFunc(s.hold, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.open[to] == g {
			s.flush(to)
		}
	})
	s.open[to] = g
	return g
}

// await returns nil if the call has to go alone.
func (s *sharing) await(call *heldCall) *reply {
	timeout := time.NewTimer(time.Until(call.deadline))
	defer timeout.Stop()
	select {
	case result := <-call.result:
		return result
	case <-call.ctx.Done():
	case <-timeout.C:
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	g := call.sentIn
	if g != nil {
		if g.waiting--; g.waiting == 0 {
			g.abort()
		}
	}
	return &reply{err: call.expired(), unsent: g == nil, held: g == nil}
}

func (s *sharing) start() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inFlight++
}

func (s *sharing) finish() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.inFlight--; s.inFlight < busyRequests {
		for to := range s.open {
			s.flush(to)
		}
	}
}

// flush sends the target's open group. The caller holds s.mu.
func (s *sharing) flush(to target) {
	g := s.open[to]
	delete(s.open, to)
	g.timer.Stop()
	g.calls = slices.DeleteFunc(g.calls, func(call *heldCall) bool { return call.expired() != nil })
	if len(g.calls) < 2 || len(g.calls) > s.maxCalls(to.endpoint) {
		for _, call := range g.calls {
			call.result <- nil
		}
		return
	}
	// The request needs no deadline: each call has one, and the last to give up aborts it.
	ctx, abort := context.WithCancel(context.Background())
	g.abort, g.waiting = abort, len(g.calls)
	for _, call := range g.calls {
		call.sentIn = g
	}
	s.inFlight++
	go s.sendGroup(ctx, to, g)
}

func (s *sharing) sendGroup(ctx context.Context, to target, g *group) {
	defer g.abort()
	body := make([]byte, 0, g.bytes)
	for _, call := range g.calls {
		body = append(append(append(body, call.prefix...), call.body...), '\n')
	}
	whole := exchange(ctx, s.http, to.endpoint+"/v1/calls", to.header("application/vnd.semel.calls"), body)
	s.observe(to.endpoint, whole)
	replies, supported := splitReply(whole, len(g.calls))
	s.update(to.endpoint, func(e *endpointSupport) {
		if !supported || e.keepsFailing(whole) {
			e.pausedUntil = time.Now().Add(sharingPause)
		}
	})
	s.finish()
	for i, call := range g.calls {
		call.result <- replies[i]
	}
}

// observe notes what an endpoint supports. A failure to connect withdraws that, because only a call that is alone knows
// that it had no effect when it gives up while connecting.
func (s *sharing) observe(endpoint string, result reply) {
	if s.enabled && (result.status == http.StatusOK || result.unsent) {
		advertised, _ := strconv.Atoi(result.header.Get("Semel-Calls"))
		s.update(endpoint, func(e *endpointSupport) { e.maxCalls, e.failing = min(advertised, maxSharedCalls), result.unsent })
	}
}

func (s *sharing) update(endpoint string, change func(*endpointSupport)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.endpoints[endpoint] == nil {
		if len(s.endpoints) >= maxKnownEndpoints {
			clear(s.endpoints)
		}
		s.endpoints[endpoint] = &endpointSupport{}
	}
	change(s.endpoints[endpoint])
}

// maxCalls is how many calls may share a request now. The caller holds s.mu.
func (s *sharing) maxCalls(endpoint string) int {
	if e := s.endpoints[endpoint]; e != nil && time.Now().After(e.pausedUntil) {
		return e.maxCalls
	}
	return 0
}

// splitReply returns each call's reply, which is nil if it has to go alone, and whether to go on sharing.
func splitReply(whole reply, count int) (replies []*reply, supported bool) {
	switch status := whole.status; {
	case whole.err != nil, status == http.StatusUnauthorized && whole.isRefusal(), isTemporaryStatus(status):
		return slices.Repeat([]*reply{&whole}, count), true
	case status != http.StatusOK: // A gateway that does not know the route.
		return make([]*reply, count), false
	}
	if replies = parseReplies(whole, count); replies == nil {
		return slices.Repeat([]*reply{{err: errMalformedReplies}}, count), false
	}
	return replies, true
}

// parseReplies returns nil unless every line is well-formed: after a lost or split one, a call would get another's answer.
func parseReplies(whole reply, count int) []*reply {
	lines := bytes.SplitN(whole.body, []byte("\n"), count+1)
	if len(lines) != count+1 || len(lines[count]) > 0 {
		return nil
	}
	replies := make([]*reply, count)
	for i, line := range lines[:count] {
		if string(line) == "alone" {
			continue
		}
		digits, body, _ := bytes.Cut(line, []byte(" "))
		status, _ := strconv.Atoi(string(digits))
		if len(digits) != 3 || status < 100 || status > 599 || !json.Valid(body) || body[0] != '{' {
			return nil
		}
		replies[i] = &reply{status: status, header: whole.header, body: body}
	}
	return replies
}
