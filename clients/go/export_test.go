package semel

// Hooks that make tests independent of timing.

import (
	"context"
	"time"

	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/transport"
)

// Attempt makes one attempt of a call.
func (c *Client) Attempt(ctx context.Context, timeout time.Duration, verb string, request, answer any) error {
	if err := c.store.Transport.Post(ctx, timeout, verb, request, answer); err != nil {
		return storeError(err)
	}
	return nil
}

// CleanUpNow runs the worker's hourly clean-up with one table.
func (c *Client) CleanUpNow(ctx context.Context, table call.ReceiptCleaner) {
	c.worker.noteTable("table", table)
	c.cleanUpReceipts(ctx)
}

// Transport has the hooks for shared requests.
func (c *Client) Transport() *transport.Transport { return c.store.Transport }

// Sleep moves the client's wall clock, as after the machine was suspended.
func (c *Client) Sleep(duration time.Duration) { c.store.WallShift.Add(int64(duration)) }

// HandOver tells the attempt of a durable function that its process is shutting down.
func HandOver(ctx context.Context) {
	driver := placeOf(ctx).attempt.driver
	driver.Tell(driver.Protocol.HandOver)
}
