package semelpgx

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/semel-db/semel/clients/go/internal/receipt"
)

// A guard is the handler's view of the transaction. It refuses the statements and calls that would end it.
type guard struct {
	pgx.Tx
	guard       *receipt.Guard
	isSavepoint bool // the handler made it with Begin, and may end it
}

func newGuard(g *receipt.Guard) *guard { return &guard{Tx: g.Tx().Native().(pgx.Tx), guard: g} }

func (g *guard) Begin(ctx context.Context) (pgx.Tx, error) {
	savepoint, err := g.Tx.Begin(ctx)
	if err != nil {
		return nil, err
	}
	return &guard{Tx: savepoint, guard: g.guard, isSavepoint: true}, nil
}

func (g *guard) Commit(ctx context.Context) error {
	if g.isSavepoint {
		return g.Tx.Commit(ctx)
	}
	return g.guard.Check(ctx, "COMMIT")
}

func (g *guard) Rollback(ctx context.Context) error {
	if g.isSavepoint {
		return g.Tx.Rollback(ctx)
	}
	return g.guard.Check(ctx, "ROLLBACK")
}

func (g *guard) Exec(ctx context.Context, query string, args ...any) (pgconn.CommandTag, error) {
	if err := g.guard.Check(ctx, query); err != nil {
		return pgconn.CommandTag{}, err
	}
	tag, err := g.Tx.Exec(ctx, query, args...)
	return tag, g.guard.Note(err)
}

func (g *guard) Prepare(ctx context.Context, name, query string) (*pgconn.StatementDescription, error) {
	if err := g.guard.Check(ctx, query); err != nil {
		return nil, err
	}
	return g.Tx.Prepare(ctx, name, query)
}

func (g *guard) Query(ctx context.Context, query string, args ...any) (pgx.Rows, error) {
	if err := g.guard.Check(ctx, query); err != nil {
		rows, _ := g.Tx.Query(receipt.Canceled(ctx), query, args...) // A caller may ignore the error and use the rows.
		return rows, err
	}
	rows, err := g.Tx.Query(ctx, query, args...)
	return notedRows{rows, g.guard}, g.guard.Note(err)
}

func (g *guard) QueryRow(ctx context.Context, query string, args ...any) pgx.Row {
	if err := g.guard.Check(ctx, query); err != nil {
		return scanFunc(func(...any) error { return err })
	}
	row := g.Tx.QueryRow(ctx, query, args...)
	return scanFunc(func(into ...any) error {
		err := row.Scan(into...)
		if !errors.Is(err, pgx.ErrNoRows) {
			_ = g.guard.Note(err)
		}
		return err
	})
}

func (g *guard) SendBatch(ctx context.Context, batch *pgx.Batch) pgx.BatchResults {
	for _, queued := range batch.QueuedQueries {
		if g.guard.Check(ctx, queued.SQL) != nil {
			return g.Tx.SendBatch(receipt.Canceled(ctx), batch)
		}
	}
	return g.Tx.SendBatch(ctx, batch)
}

type notedRows struct {
	pgx.Rows
	guard *receipt.Guard
}

func (r notedRows) Err() error { return r.guard.Note(r.Rows.Err()) }
