package semelsql

// Adapts any database library to the receipt protocol.

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"sync/atomic"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/receipt"
)

// A Session is an open transaction of any database library. Return or wrap the driver's errors, whose codes show a deadlock.
type Session interface {
	// Query runs a statement, which may return no rows. Its placeholders are $1 in PostgreSQL, and ? in MySQL.
	Query(ctx context.Context, query string, args ...any) (Rows, error)
	Commit(ctx context.Context) error
	// Rollback is also called after Commit, and must then do nothing. Its error is ignored.
	Rollback(ctx context.Context) error
}

// Rows are read to their end, which must release them. A *sql.Rows and a pgx.Rows fit.
type Rows interface {
	Next() bool
	Scan(into ...any) error
	Err() error
}

// A Database serves transaction steps through a library that has no package here.
type Database[S Session] struct{ sessions *sessions }

// NewDatabase takes the function that begins a transaction on the primary. Call it once, at start-up. With MySQL, the
// connections must have autocommit turned off.
func NewDatabase[S Session](begin func(context.Context) (S, error)) *Database[S] {
	return &Database[S]{&sessions{begin: func(ctx context.Context) (Session, error) { return begin(ctx) }}}
}

// TransactionIn is [Transaction] for a [Database]. The handler must write through its session, and must not end it.
// If it does, or goes on after a deadlock in MySQL, the call is held, because its later writes may have committed.
func TransactionIn[S Session, T any](
	ctx context.Context, db *Database[S], name string, handler func(context.Context, S) (T, error), options ...semel.StepOption,
) (none T, err error) {
	if db == nil || db.sessions == nil {
		return none, call.Refuse(ctx, name, &semel.Error{Code: semel.CodeMisconfigured, Message: "TransactionIn needs the result of NewDatabase"})
	}
	return receipt.Step(ctx, &receipt.Receipts{Database: db.sessions}, name, options,
		func(ctx context.Context, guard *receipt.Guard) (T, error) {
			return handler(ctx, guard.Bypass().(S))
		})
}

const errAutocommit call.Reason = "set autocommit=0 on the connections to MySQL, or statements after a deadlock would commit by themselves"

// sessions is a pool that runs each statement in a transaction.
type sessions struct {
	begin   func(context.Context) (Session, error)
	dialect atomic.Pointer[receipt.Dialect]
}

func (s *sessions) Pool() any { return s }

func (s *sessions) Dialect(ctx context.Context, conn receipt.Conn) (dialect *receipt.Dialect, err error) {
	if dialect = s.dialect.Load(); dialect == nil {
		dialect, err = receipt.Detect(ctx, conn)
		s.dialect.Store(dialect)
	}
	return dialect, err
}

func (s *sessions) Begin(ctx context.Context, _ receipt.Purpose) (receipt.Tx, error) {
	open, err := s.begin(ctx)
	if err != nil {
		return nil, err
	}
	tx, autocommits := &ownSession{session: session{open}}, false
	dialect, err := s.Dialect(ctx, tx)
	if err == nil && dialect.IsMySQL() {
		err = tx.QueryRow(ctx, "SELECT @@autocommit").Scan(&autocommits)
	} else if dialect == receipt.SQLite { // No guard would stop the statements that follow a rollback.
		err = call.Reason("a Session cannot use SQLite; use semelsql.Transaction")
	}
	if err != nil || autocommits {
		tx.Rollback(ctx)
		return nil, cmp.Or[error](err, errAutocommit)
	}
	return tx, nil
}

func (s *sessions) alone(ctx context.Context, use func(session) error) error {
	open, err := s.begin(ctx)
	if err != nil {
		return err
	}
	defer open.Rollback(ctx)
	if err := use(session{open}); err != nil {
		return err
	}
	return open.Commit(ctx)
}

func (s *sessions) Exec(ctx context.Context, query string, args ...any) (int64, error) {
	_, err := s.QueryColumn(ctx, query, args...)
	return 0, err
}

func (s *sessions) QueryRow(ctx context.Context, query string, args ...any) receipt.Row {
	return scanFunc(func(into ...any) error {
		return s.alone(ctx, func(tx session) error { return tx.QueryRow(ctx, query, args...).Scan(into...) })
	})
}

func (s *sessions) QueryColumn(ctx context.Context, query string, args ...any) (values []string, err error) {
	err = s.alone(ctx, func(tx session) error {
		return tx.each(ctx, query, args, func(row Rows) error {
			values = append(values, "")
			return row.Scan(&values[len(values)-1])
		})
	})
	return values, err
}

type session struct{ Session }

func (s session) each(ctx context.Context, query string, args []any, read func(Rows) error) error {
	rows, err := s.Query(ctx, query, args...)
	if err != nil {
		return err
	}
	for rows.Next() {
		err = cmp.Or(err, read(rows))
	}
	return cmp.Or(rows.Err(), err)
}

var _ receipt.Uncounted = session{}

func (session) CountsNoRows() {}

func (s session) Exec(ctx context.Context, query string, args ...any) (int64, error) {
	return 0, s.each(ctx, query, args, func(Rows) error { return nil })
}

func (s session) QueryRow(ctx context.Context, query string, args ...any) receipt.Row {
	return scanFunc(func(into ...any) error {
		missing := sql.ErrNoRows
		err := s.each(ctx, query, args, func(row Rows) error { missing = nil; return row.Scan(into...) })
		return cmp.Or(err, missing)
	})
}

// An ownSession is the transaction of a receipt.
type ownSession struct {
	session
	rolledBack atomic.Bool
}

func (s *ownSession) Native() any { return s.Session }

// Rollback reaches the library only once, because its connection may then be another transaction's.
func (s *ownSession) Rollback(ctx context.Context) {
	if !s.rolledBack.Swap(true) {
		_ = s.Session.Rollback(ctx)
	}
}

// Watch is only for a transaction that the caller began.
func (*ownSession) Watch(context.Context) (func(context.Context) (bool, error), error) {
	return nil, errors.ErrUnsupported
}

type scanFunc func(into ...any) error

func (f scanFunc) Scan(into ...any) error { return f(into...) }
