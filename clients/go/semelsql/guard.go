package semelsql

import (
	"context"
	"database/sql"

	"github.com/semel-db/semel/clients/go/internal/receipt"
)

// A guard is the handler's view of the transaction. It refuses statements that would run outside the transaction, and has
// no Commit method for libraries to find.
type guard struct {
	guard *receipt.Guard
	tx    *sql.Tx
}

func newGuard(g *receipt.Guard) guard { return guard{g, g.Tx().Native().(*sql.Tx)} }

func (g guard) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	if err := g.guard.Check(ctx, query); err != nil {
		return nil, err
	}
	result, err := g.tx.ExecContext(ctx, query, args...)
	return result, g.guard.Note(err)
}

func (g guard) PrepareContext(ctx context.Context, query string) (*sql.Stmt, error) {
	if err := g.guard.CheckPrepare(ctx, query); err != nil {
		return nil, err
	}
	return g.tx.PrepareContext(ctx, query)
}

func (g guard) QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error) {
	if err := g.guard.Check(ctx, query); err != nil {
		return nil, err
	}
	rows, err := g.tx.QueryContext(ctx, query, args...)
	return rows, g.guard.NoteQuery(err)
}

func (g guard) QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row {
	if g.guard.Check(ctx, query) != nil {
		return g.tx.QueryRowContext(receipt.Canceled(ctx), query, args...)
	}
	row := g.tx.QueryRowContext(ctx, query, args...)
	_ = g.guard.NoteQuery(row.Err())
	return row
}
