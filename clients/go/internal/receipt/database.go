// Package receipt is the receipt protocol of docs/reference/receipts.md. Packages semelsql and semelpgx adapt a driver to it.
package receipt

import (
	"context"
	"database/sql"
	"errors"
	"time"
)

// undoTimeout bounds a rollback, which goes on after the context ends.
const undoTimeout = 10 * time.Second

// A Row is the first row of a query. If there is none, Scan returns sql.ErrNoRows.
type Row interface{ Scan(into ...any) error }

// A Conn is a pool or a transaction.
type Conn interface {
	Exec(ctx context.Context, query string, args ...any) (rowsAffected int64, err error)
	QueryRow(ctx context.Context, query string, args ...any) Row
}

// Uncounted marks a [Conn] whose Exec cannot count rows.
type Uncounted interface{ CountsNoRows() }

// A Tx is a transaction. Rollback does nothing after the transaction has ended.
type Tx interface {
	Conn
	Commit(ctx context.Context) error
	Rollback(ctx context.Context)
	// Native is the driver's own transaction.
	Native() any
	// Watch returns a function that does not touch the transaction's connection, so any goroutine may call it.
	Watch(ctx context.Context) (hasEnded func(context.Context) (bool, error), err error)
}

// SQLTx is a transaction that the application has begun with database/sql.
type SQLTx struct{ *sql.Tx }

// IsOpen sends nothing: a foreign statement is always refused, but with sql.ErrTxDone once the transaction has ended.
func (t SQLTx) IsOpen() bool { return !errors.Is(t.Stmt(new(sql.Stmt)).Close(), sql.ErrTxDone) }

// A Purpose says what a transaction is for.
type Purpose int

const (
	// ForHandler has the user's isolation level. If the server rolls it back, later statements must not commit by themselves.
	ForHandler Purpose = iota
	// ForSettling is READ COMMITTED.
	ForSettling
)

// A Database is a pool of connections to the primary.
type Database interface {
	Conn
	// QueryColumn returns the only column of every row.
	QueryColumn(ctx context.Context, query string, args ...any) ([]string, error)
	// Dialect asks through conn if it has to ask, because the pool may have no second connection.
	Dialect(ctx context.Context, conn Conn) (*Dialect, error)
	Begin(ctx context.Context, purpose Purpose) (Tx, error)
	// Pool is the driver's own pool, which identifies the database.
	Pool() any
}

// UndoContext returns a context for cleaning up, also after the parent has ended.
func UndoContext(parent context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(parent), undoTimeout)
}

// Canceled returns a context with which a driver sends nothing. It makes a failed result where only the driver can make one.
func Canceled(parent context.Context) context.Context {
	ctx, cancel := context.WithCancel(parent)
	cancel()
	return ctx
}

func rollBack(ctx context.Context, tx Tx) {
	ctx, cancel := UndoContext(ctx)
	defer cancel()
	tx.Rollback(ctx)
}
