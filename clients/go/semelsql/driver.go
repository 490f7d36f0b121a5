package semelsql

// Adapts database/sql to the receipt protocol.

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"runtime"
	"sync"
	"weak"

	"github.com/semel-db/semel/clients/go/internal/receipt"
)

type conn struct{ to Tx }

func (c conn) Exec(ctx context.Context, query string, args ...any) (int64, error) {
	result, err := c.to.ExecContext(ctx, query, args...)
	if err != nil {
		return 0, err
	}
	rows, _ := result.RowsAffected() // Some drivers have no count for a statement such as SAVEPOINT.
	return rows, nil
}

func (c conn) QueryRow(ctx context.Context, query string, args ...any) receipt.Row {
	return c.to.QueryRowContext(ctx, query, args...)
}

type database struct {
	conn
	db        *sql.DB
	isolation sql.IsolationLevel
}

func (d database) Pool() any { return d.db }

func (d database) QueryColumn(ctx context.Context, query string, args ...any) (values []string, err error) {
	rows, err := d.db.QueryContext(ctx, query, args...)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	for rows.Next() {
		var value string
		if err := rows.Scan(&value); err != nil {
			return nil, err
		}
		values = append(values, value)
	}
	return values, rows.Err()
}

var dialects sync.Map // from weak.Pointer[sql.DB] to *receipt.Dialect

// Dialect asks once for each pool.
func (d database) Dialect(ctx context.Context, conn receipt.Conn) (*receipt.Dialect, error) {
	key := weak.Make(d.db)
	if known, ok := dialects.Load(key); ok {
		return known.(*receipt.Dialect), nil
	}
	dialect, err := receipt.Detect(ctx, conn)
	if err == nil {
		dialects.Store(key, dialect)
		runtime.AddCleanup(d.db, dialects.Delete, any(key))
	}
	return dialect, err
}

func (d database) Begin(ctx context.Context, purpose receipt.Purpose) (receipt.Tx, error) {
	options := &sql.TxOptions{Isolation: d.isolation}
	switch dialect, err := d.Dialect(ctx, d); {
	case err != nil:
		return nil, err
	case purpose == receipt.ForSettling && dialect != receipt.SQLite:
		options.Isolation = sql.LevelReadCommitted
	case dialect.IsMySQL():
		return d.beginWithoutAutocommit(ctx, options)
	}
	tx, err := d.db.BeginTx(ctx, options)
	return newTransaction(tx), err
}

// beginWithoutAutocommit keeps the statements that follow a rollback by the server from committing by themselves. The guard
// cannot do that alone, because it does not see the errors of prepared statements.
func (d database) beginWithoutAutocommit(ctx context.Context, options *sql.TxOptions) (receipt.Tx, error) {
	session, err := d.db.Conn(ctx)
	if err != nil {
		return nil, err
	}
	var autocommit bool
	// release returns the connection to the pool as it was, or else closes it. Turning autocommit on also commits, so that
	// needs a transaction that is known to have ended.
	release := func(ended bool) {
		ctx, cancel := receipt.UndoContext(ctx)
		defer cancel()
		if ended && autocommit {
			_, err := session.ExecContext(ctx, "SET autocommit = 1")
			ended = err == nil
		}
		if !ended {
			_ = session.Raw(func(any) error { return driver.ErrBadConn })
		}
		_ = session.Close()
	}
	if err = session.QueryRowContext(ctx, "SELECT @@autocommit").Scan(&autocommit); err == nil {
		_, err = session.ExecContext(ctx, "SET autocommit = 0")
	}
	var tx *sql.Tx
	if err == nil {
		tx, err = session.BeginTx(ctx, options)
	}
	if err != nil {
		release(false)
		return nil, err
	}
	t := newTransaction(tx)
	t.release = release
	return t, nil
}

type transaction struct {
	conn
	tx       *sql.Tx
	release  func(ended bool) // nil unless the transaction has a connection to give back
	released sync.Once
}

func newTransaction(tx *sql.Tx) *transaction { return &transaction{conn: conn{tx}, tx: tx} }

func (t *transaction) Native() any { return t.tx }

func (t *transaction) Commit(context.Context) error { return t.end(t.tx.Commit()) }

func (t *transaction) Rollback(context.Context) { _ = t.end(t.tx.Rollback()) }

func (t *transaction) end(err error) error {
	if t.release != nil {
		t.released.Do(func() { t.release(err == nil) })
	}
	return err
}

func (t *transaction) Watch(context.Context) (func(context.Context) (bool, error), error) {
	return func(context.Context) (bool, error) { return !receipt.SQLTx{Tx: t.tx}.IsOpen(), nil }, nil
}
