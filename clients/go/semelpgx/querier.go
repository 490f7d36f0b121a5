package semelpgx

import (
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/semel-db/semel/clients/go/internal/receipt"
)

// statements are the methods that a pool and a transaction share.
type statements interface {
	Begin(ctx context.Context) (pgx.Tx, error)
	Exec(ctx context.Context, query string, args ...any) (pgconn.CommandTag, error)
	Query(ctx context.Context, query string, args ...any) (pgx.Rows, error)
	QueryRow(ctx context.Context, query string, args ...any) pgx.Row
	SendBatch(ctx context.Context, batch *pgx.Batch) pgx.BatchResults
	CopyFrom(ctx context.Context, table pgx.Identifier, columns []string, rows pgx.CopyFromSource) (int64, error)
}

// A Querier is a stand-in for the pool, for repositories and sqlc's New. A statement joins the transaction of a running
// handler if it is sent from the handler's goroutine or with its context. Any other goes to the pool. A transaction takes
// one statement at a time, so a handler must not use it from several goroutines at once.
type Querier struct{ pool *pgxpool.Pool }

// Querier returns the stand-in for Pool.
func (r *Receipts) Querier() *Querier { return &Querier{r.Pool} }

func (q *Querier) target(ctx context.Context) statements {
	if g := receipt.Running(ctx, q.pool); g != nil {
		return newGuard(g)
	}
	return q.pool
}

// Begin starts a transaction, or a savepoint inside a handler.
func (q *Querier) Begin(ctx context.Context) (pgx.Tx, error) { return q.target(ctx).Begin(ctx) }

// Exec is like [pgxpool.Pool.Exec].
func (q *Querier) Exec(ctx context.Context, query string, args ...any) (pgconn.CommandTag, error) {
	return q.target(ctx).Exec(ctx, query, args...)
}

// Query is like [pgxpool.Pool.Query].
func (q *Querier) Query(ctx context.Context, query string, args ...any) (pgx.Rows, error) {
	return q.target(ctx).Query(ctx, query, args...)
}

// QueryRow is like [pgxpool.Pool.QueryRow].
func (q *Querier) QueryRow(ctx context.Context, query string, args ...any) pgx.Row {
	return q.target(ctx).QueryRow(ctx, query, args...)
}

// SendBatch is like [pgxpool.Pool.SendBatch].
func (q *Querier) SendBatch(ctx context.Context, batch *pgx.Batch) pgx.BatchResults {
	return q.target(ctx).SendBatch(ctx, batch)
}

// CopyFrom is like [pgxpool.Pool.CopyFrom].
func (q *Querier) CopyFrom(ctx context.Context, table pgx.Identifier, columns []string, rows pgx.CopyFromSource) (int64, error) {
	return q.target(ctx).CopyFrom(ctx, table, columns, rows)
}
