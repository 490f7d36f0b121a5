package semel

// Deletes old receipts in the background.

import (
	"context"
	"maps"
	"time"

	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/transport"
)

const (
	maxReceiptTables = 64
	cleanUpInterval  = time.Hour
	// minReceiptAge allows for operations whose evidence window is longer than their tenant's.
	minReceiptAge = 30 * 24 * time.Hour
)

func init() {
	call.NoteTable = func(client, pool any, runsSteps bool, cleanUp call.ReceiptCleaner) {
		c := client.(*Client)
		c.worker.noteTable(pool, cleanUp)
		if runsSteps { // A worker in another process may not know the table.
			c.startCleaning()
		}
	}
}

func (w *worker) noteTable(pool any, cleanUp call.ReceiptCleaner) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.tables) < maxReceiptTables {
		w.tables[pool] = cleanUp
	}
}

func (c *Client) startCleaning() {
	c.worker.cleaning.Do(func() {
		ctx, delay := c.worker.ctx, call.FirstCleanUpDelay
		go func() {
			for transport.Sleep(ctx, delay); ctx.Err() == nil; transport.Sleep(ctx, cleanUpInterval) {
				c.cleanUpReceipts(ctx)
			}
		}()
	})
}

func (c *Client) cleanUpReceipts(ctx context.Context) {
	c.worker.mu.Lock()
	tables := maps.Clone(c.worker.tables)
	c.worker.mu.Unlock()
	for _, cleanUp := range tables {
		var answer policyAnswer
		err := c.call(ctx, "policy/get", ListParams{Tenant: c.tenant}, &answer)
		if err == nil {
			err = cleanUp(ctx, max(minReceiptAge, time.Duration(answer.Policy.EvidenceS)*time.Second))
		}
		// Only a worker's token has to have the permission.
		if err != nil && ctx.Err() == nil && (ErrorCode(err) != "forbidden" || c.worker.isStarted.Load()) {
			c.logger.Warn("semel: could not delete old receipts", "error", err)
		}
	}
}
