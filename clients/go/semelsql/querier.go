package semelsql

import (
	"context"
	"database/sql"

	"github.com/semel-db/semel/clients/go/internal/receipt"
)

// Querier returns a stand-in for DB, for repositories and sqlc's New. A statement joins the transaction of a running
// handler if it is sent from the handler's goroutine or with its context. Any other goes to DB.
func (r *Receipts) Querier() Tx { return querier{r.DB} }

type querier struct{ db *sql.DB }

func (q querier) target(ctx context.Context) Tx {
	if g := receipt.Running(ctx, q.db); g != nil {
		return newGuard(g)
	}
	return q.db
}

func (q querier) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	return q.target(ctx).ExecContext(ctx, query, args...)
}

func (q querier) PrepareContext(ctx context.Context, query string) (*sql.Stmt, error) {
	return q.target(ctx).PrepareContext(ctx, query)
}

func (q querier) QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error) {
	return q.target(ctx).QueryContext(ctx, query, args...)
}

func (q querier) QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row {
	return q.target(ctx).QueryRowContext(ctx, query, args...)
}
