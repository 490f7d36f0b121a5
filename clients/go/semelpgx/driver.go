package semelpgx

// Adapts pgx to the receipt protocol.

import (
	"context"
	"database/sql"
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/semel-db/semel/clients/go/internal/receipt"
)

type conn struct{ to statements }

func (c conn) Exec(ctx context.Context, query string, args ...any) (int64, error) {
	tag, err := c.to.Exec(ctx, query, args...)
	return tag.RowsAffected(), err
}

func (c conn) QueryRow(ctx context.Context, query string, args ...any) receipt.Row {
	row := c.to.QueryRow(ctx, query, args...)
	return scanFunc(func(into ...any) error {
		if err := row.Scan(into...); !errors.Is(err, pgx.ErrNoRows) {
			return err
		}
		return sql.ErrNoRows
	})
}

type scanFunc func(into ...any) error

func (f scanFunc) Scan(into ...any) error { return f(into...) }

type database struct {
	conn
	pool      *pgxpool.Pool
	isolation pgx.TxIsoLevel
}

func (d database) Pool() any { return d.pool }

func (d database) QueryColumn(ctx context.Context, query string, args ...any) ([]string, error) {
	rows, err := d.pool.Query(ctx, query, args...)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowTo[string])
}

func (database) Dialect(context.Context, receipt.Conn) (*receipt.Dialect, error) {
	return receipt.Postgres, nil
}

func (d database) Begin(ctx context.Context, purpose receipt.Purpose) (receipt.Tx, error) {
	options := pgx.TxOptions{IsoLevel: pgx.ReadCommitted}
	if purpose == receipt.ForHandler {
		options.IsoLevel = d.isolation
	}
	tx, err := d.pool.BeginTx(ctx, options)
	return transaction{conn{tx}, tx, d.pool}, err
}

type transaction struct {
	conn
	tx   pgx.Tx
	pool *pgxpool.Pool
}

func (t transaction) Native() any { return t.tx }

func (t transaction) Commit(ctx context.Context) error { return t.tx.Commit(ctx) }

// Rollback needs no result: if it fails, pgx closes the connection.
func (t transaction) Rollback(ctx context.Context) { _ = t.tx.Rollback(ctx) }

// Watch asks the server through the pool, because no method of a pgx.Tx is safe for concurrent use.
func (t transaction) Watch(ctx context.Context) (func(context.Context) (bool, error), error) {
	var id int64
	err := t.tx.QueryRow(ctx, "SELECT txid_current()").Scan(&id)
	return func(ctx context.Context) (ended bool, err error) {
		err = t.pool.QueryRow(ctx, "SELECT txid_status($1) IS DISTINCT FROM 'in progress'", id).Scan(&ended)
		return ended, err
	}, err
}
