package transport

import "time"

// Hooks that make the tests of shared requests, and the conformance driver, independent of timing.

// HoldForever turns off the timer that sends held calls.
func (t *Transport) HoldForever() { t.sharing.hold = time.Hour }

// Busy makes the transport act as if requests were in flight, until the function is called.
func (t *Transport) Busy() (finish func()) {
	s := t.sharing
	for range busyRequests {
		s.start()
	}
	return func() {
		for range busyRequests {
			s.finish()
		}
	}
}

// Held counts the calls in open groups.
func (t *Transport) Held() (count int) {
	s := t.sharing
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, g := range s.open {
		count += len(g.calls)
	}
	return count
}

// ReloadToken reads the token file now.
func (t *Transport) ReloadToken() { t.token.get(0) }
