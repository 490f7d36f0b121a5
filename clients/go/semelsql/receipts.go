// Package semelsql runs a database/sql transaction exactly once for a key, on PostgreSQL, MySQL, MariaDB or SQLite.
//
// The transaction also writes a receipt, so after any crash the database knows whether it committed, and the next retry
// settles the key by itself. This holds only for effects inside the transaction: put anything else in an outbox row.
package semelsql

import (
	"context"
	"database/sql"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/receipt"
)

// Receipts ties a Semel client to the table semel_receipts. It is safe for concurrent use.
type Receipts struct {
	// Client needs the permission claim. CleanUp, and settling keys that promised no receipt, also need reconcile.
	Client *semel.Client
	// DB must be the primary, never a replica.
	DB *sql.DB
	// Isolation is the level of the transaction that [Run] begins. The default is the database's.
	Isolation sql.IsolationLevel
	// MaxValueBytes should equal the policy's outcome_bytes_max (default 1 MiB). A larger value is rolled back.
	MaxValueBytes int
}

// New returns the receipts of a database. The client's worker deletes the old ones, even in a process that runs no step.
func New(client *semel.Client, db *sql.DB) *Receipts {
	receipts := &Receipts{Client: client, DB: db}
	if db != nil {
		receipts.protocol().Register()
	}
	return receipts
}

func (r *Receipts) protocol() *receipt.Receipts {
	return &receipt.Receipts{Client: r.Client, Database: database{conn{r.DB}, r.DB, r.Isolation}, MaxValueBytes: r.MaxValueBytes}
}

// Resolver returns a resolver that answers from the table, for the operations named here. A missing receipt frees a key
// only if [Run] claimed it, or under [semel.Recovery.Adopt]; otherwise the answer is unknown. A resolver that wraps this
// one must pass on its context. It also answers for the former names in [semel.Client.WithRename].
func (r *Receipts) Resolver(operation string, more ...string) semel.Resolver {
	return func(ctx context.Context, record *semel.Record) (semel.Resolution, error) {
		return r.protocol().Resolver(operation, more...)(ctx, record)
	}
}

// CleanUp deletes receipts that are older than age, except those of keys that are in progress or indeterminate in any
// tenant, and returns how many it deleted. The age must be at least the evidence window (30 days by default). If other
// clusters than the client's have receipts in the table, pass a client for each of them.
func (r *Receipts) CleanUp(ctx context.Context, age time.Duration, others ...*semel.Client) (total int64, err error) {
	return r.protocol().CleanUp(ctx, age, others...)
}
