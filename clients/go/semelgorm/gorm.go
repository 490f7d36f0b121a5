// Package semelgorm runs GORM writes exactly once for a key, with the receipts of package semelsql.
package semelgorm

import (
	"context"
	"database/sql"
	"errors"
	"regexp"
	"sync/atomic"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/receipt"
	"github.com/semel-db/semel/clients/go/semelsql"
	"gorm.io/gorm"
)

const callbackName = "semel:refuse_outside"

var errOutside = errors.New("semelgorm: this write is outside the receipt's transaction; use the handler's *gorm.DB")

// isWrite matches the raw queries that change rows, after any comments. A locking read does not count.
var isWrite = regexp.MustCompile(`(?is)^(\s|/\*.*?\*/|--[^\n]*\n)*((insert|update|delete|merge|replace|call)\b|` +
	`with\b.*\b(insert\s+into|delete\s+from|merge\s+into|update\s.+\sset)\b)`)

// New returns the receipts of a database. Call it at start-up: it registers callbacks that refuse a write which has a
// running handler's context, or that of its HTTP request, but not its transaction.
func New(client *semel.Client, db *gorm.DB) (*semelsql.Receipts, error) {
	pool, err := db.DB()
	if on := db.Callback(); err == nil && on.Create().Get(callbackName) == nil {
		err = errors.Join(
			on.Create().Before("*").Register(callbackName, refuseOutside),
			on.Update().Before("*").Register(callbackName, refuseOutside),
			on.Delete().Before("*").Register(callbackName, refuseOutside),
			on.Raw().Before("*").Register(callbackName, refuseOutside),
			on.Query().Before("*").Register(callbackName, refuseWritingQuery),
			on.Row().Before("*").Register(callbackName, refuseWritingQuery),
		)
	}
	if err != nil {
		return nil, err
	}
	return &semelsql.Receipts{Client: client, DB: pool}, nil
}

// Run is [semelsql.Join] if db is in a transaction, and otherwise [semelsql.Run]. The handler must write through the
// *gorm.DB that it gets, on which Transaction makes a savepoint. A write outside that transaction is refused if it has
// the context of the handler or of its protected request, and is unprotected otherwise.
func Run[T any](
	ctx context.Context, receipts *semelsql.Receipts, db *gorm.DB, params semel.Params,
	handler func(context.Context, *gorm.DB) (T, error),
) (none semel.Result[T], err error) {
	if err := checkDatabase(receipts, db); err != nil {
		return none, err
	}
	switch pool := unprepared(db.Statement.ConnPool); tx := pool.(type) {
	case *transaction:
		return semelsql.Join(ctx, receipts, tx.Tx, params, inSession(receipts, db, handler))
	case gorm.TxCommitter:
		return semelsql.Join(ctx, receipts, pool, params, inSession(receipts, db, handler))
	default:
		return semelsql.Run(ctx, receipts, params, inSession(receipts, db, handler))
	}
}

// Transaction is [semelsql.Transaction], a step of the request in ctx. It commits by itself, so db must not be in a
// transaction. The handler must write through the *gorm.DB that it gets: a write through another one fails the step.
func Transaction[T any](
	ctx context.Context, receipts *semelsql.Receipts, db *gorm.DB, name string,
	handler func(context.Context, *gorm.DB) (T, error), options ...semel.StepOption,
) (none T, err error) {
	if err := checkDatabase(receipts, db); err != nil {
		return none, err
	}
	if _, isOpen := db.Statement.ConnPool.(gorm.TxCommitter); isOpen {
		return none, receipt.InsideTransaction(name)
	}
	return semelsql.Transaction(ctx, receipts, name, inSession(receipts, db, handler), options...)
}

func checkDatabase(receipts *semelsql.Receipts, db *gorm.DB) error {
	if db.Error != nil {
		return db.Error
	}
	if pool, err := db.DB(); err != nil || pool != receipts.DB || db.DryRun {
		const message = "the *gorm.DB must write to the database that semelgorm.New was given"
		return &semel.Error{Code: semel.CodeMisconfigured, Message: message, Err: err}
	}
	return nil
}

// inSession gives a handler a session of db on the receipt's transaction.
func inSession[T any](
	receipts *semelsql.Receipts, db *gorm.DB, handler func(context.Context, *gorm.DB) (T, error),
) func(context.Context, semelsql.Tx) (T, error) {
	return func(ctx context.Context, tx semelsql.Tx) (T, error) {
		own := &transaction{Tx: tx, pool: receipts.DB}
		own.joined, _ = unprepared(db.Statement.ConnPool).(*sql.Tx)
		defer own.ended.Store(true)
		if request := call.WorkFrom(ctx); request != nil {
			defer request.Enter(own)()
		}
		ctx = context.WithValue(ctx, transactionKey{}, own)
		session := db.Session(&gorm.Session{Context: ctx})
		session.ConnPool, session.Statement.ConnPool = own, own
		return handler(ctx, session)
	}
}

func unprepared(pool gorm.ConnPool) gorm.ConnPool {
	if prepared, ok := pool.(*gorm.PreparedStmtTX); ok {
		return unprepared(prepared.Tx)
	}
	return pool
}

type transactionKey struct{}

// A transaction tells GORM that one is open. Its Tx refuses the statements that would end it.
type transaction struct {
	semelsql.Tx
	pool   *sql.DB
	joined *sql.Tx // the caller's transaction, or nil
	ended  atomic.Bool
}

func (t *transaction) Commit() error               { return t.exec("COMMIT") }
func (t *transaction) Rollback() error             { return t.exec("ROLLBACK") }
func (t *transaction) GetDBConn() (*sql.DB, error) { return t.pool, nil }

func (t *transaction) exec(statement string) error {
	_, err := t.ExecContext(context.Background(), statement)
	return err
}

func refuseOutside(db *gorm.DB) {
	if !refuseStrictly(db) && isOutside(db.Statement.Context, unprepared(db.Statement.ConnPool)) {
		_ = db.AddError(errOutside)
	}
}

func refuseWritingQuery(db *gorm.DB) {
	if isWrite.MatchString(db.Statement.SQL.String()) {
		refuseStrictly(db)
	}
}

// refuseStrictly refuses a write beside a strict handler's transaction even if it has no context, and fails the attempt.
func refuseStrictly(db *gorm.DB) (refused bool) {
	tx := unprepared(db.Statement.ConnPool)
	if _, inside := tx.(*transaction); inside || db.DryRun {
		return false
	}
	pool, err := db.DB()
	if err != nil {
		return false
	}
	guard := receipt.Running(db.Statement.Context, pool)
	if guard == nil || !guard.IsStrict() || guard.Tx().Native() == tx {
		return false
	}
	_ = db.AddError(guard.Refuse(errOutside))
	return true
}

// isOutside reports whether the context belongs to running handlers, and the pool is the transaction of none of them.
func isOutside(ctx context.Context, pool gorm.ConnPool) (outside bool) {
	if _, inside := pool.(*transaction); inside {
		return false
	}
	if own, ok := ctx.Value(transactionKey{}).(*transaction); ok && !own.ended.Load() {
		return pool != own.joined
	}
	// A step that runs beside a transaction has writes of its own.
	if request := call.WorkFrom(ctx); request != nil && !call.InStep(ctx) {
		for own := range request.Entered {
			if outside = pool != own.(*transaction).joined; !outside {
				break
			}
		}
	}
	return outside
}
