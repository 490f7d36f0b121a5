package semel

// Hooks that make the tests of shared requests independent of timing.

import (
	"context"
	"time"
)

// Attempt makes one attempt of a call.
func (c *Client) Attempt(ctx context.Context, timeout time.Duration, verb string, request, answer any) error {
	if err := c.transport.post(ctx, timeout, verb, request, answer); err != nil {
		return err
	}
	return nil
}

// HoldForever turns off the timer that sends held calls.
func (c *Client) HoldForever() { c.transport.sharing.hold = time.Hour }

// Busy makes the client act as if requests were in flight, until the function is called.
func (c *Client) Busy() (finish func()) {
	s := c.transport.sharing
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
func (c *Client) Held() (count int) {
	s := c.transport.sharing
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, g := range s.open {
		count += len(g.calls)
	}
	return count
}

// ReloadToken reads the token file now.
func (c *Client) ReloadToken() { c.transport.token.get(0) }

// CleanUpNow runs the worker's hourly clean-up with one table.
func (c *Client) CleanUpNow(ctx context.Context, table receiptCleaner) {
	c.worker.noteTable("table", table)
	c.cleanUpReceipts(ctx)
}
