package transport

// A circuit breaker for claims. See "A store that is down" in conformance/clients/README.md.

import (
	"context"
	"errors"
	"sync"
	"time"
)

const (
	// downAfter is longer than an election with a split vote.
	downAfter = 4 * time.Second
	// forgetFailureAfter is the age at which a failure says nothing about the store.
	forgetFailureAfter = 10 * time.Second
	// probeWait is for how long after its start other claims wait for a probe.
	probeWait = 50 * time.Millisecond
)

var errDown = errors.New("no node has answered for several seconds")

// An outage holds the failures since the store last answered.
type outage struct {
	downAfter time.Duration
	nodeCount int

	mu            sync.Mutex
	first, latest time.Time
	probe         context.Context // of the one claim that is being sent, or nil; ends when others stop waiting for it
}

func newOutage(timeout time.Duration, nodeCount int) *outage {
	if timeout > DefaultTimeout { // Such a client has asked to wait.
		return &outage{downAfter: timeout, nodeCount: nodeCount}
	}
	return &outage{downAfter: downAfter, nodeCount: nodeCount}
}

// observe takes the result of one attempt of any call.
func (o *outage) observe(startedAt time.Time, err *Error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case err == nil, err.sign == storeUp:
		o.first, o.latest = time.Time{}, time.Time{}
	case err.sign == storeDown:
		now := time.Now()
		if startedAt.Sub(o.latest) >= forgetFailureAfter {
			o.first = now
		}
		o.latest = now
	}
}

func (o *outage) isDown() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.latest.Sub(o.first) >= o.downAfter && (o.probe != nil || time.Since(o.latest) < forgetFailureAfter)
}

// Claim retries a claim like [Retry], except while the store is down. Then one claim at a time tries each node once, and
// the others fail unsent.
func (t *Transport) Claim(ctx context.Context, deadline time.Time, attempt func() *Error) error {
	o, isProbe := t.outage, false
	if o.isDown() {
		probe, end := o.joinProbe()
		if isProbe = end != nil; isProbe {
			defer end()
		} else if <-probe.Done(); o.isDown() {
			failure := Unavailable(errDown)
			failure.MayHaveApplied = false
			return failure
		}
	}
	failures := 0
	return Retry(ctx, deadline, func() *Error {
		err := attempt()
		if err == nil || err.sign != storeDown {
			return err
		}
		if failures++; o.isDown() {
			err.Retryable = err.Retryable && failures < o.nodeCount
			err.skipsBackoff = isProbe
		}
		return err
	})
}

// joinProbe returns the running probe. If the caller has become the probe, it also returns the function that ends it.
func (o *outage) joinProbe() (probe context.Context, end func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.probe != nil {
		return o.probe, nil
	}
	probe, cancel := context.WithTimeout(context.Background(), probeWait)
	o.probe = probe
	return probe, func() {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.probe = nil
		cancel()
	}
}
