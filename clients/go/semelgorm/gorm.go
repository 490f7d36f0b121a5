// Package semelgorm runs GORM writes exactly once for a key, with the receipts of package semelsql.
package semelgorm

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"log/slog"
	"sync/atomic"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/receipt"
	"github.com/semel-db/semel/clients/go/semelsql"
	"gorm.io/gorm"
)

const (
	callbackName = "semel:refuse_outside"
	bypassed     = "transactions with a receipt would bypass the custom ConnPool of the *gorm.DB; open it on a *sql.DB, or use semelsql.TransactionIn"
)

var errOutside = errors.New("semelgorm: this write is outside the receipt's transaction; use the handler's *gorm.DB")

// New is [semelsql.New] for GORM. Call it at start-up: it registers callbacks that refuse a write which belongs
// to a running handler, but is outside its transaction.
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
	if unprepared(db.ConnPool) != pool {
		slog.Warn("semel: " + bypassed)
	}
	return semelsql.New(client, pool), nil
}

// Run is [semelsql.Join] if db is in a transaction, and otherwise [semelsql.Run]. The handler must write through the
// *gorm.DB that it gets, on which Transaction makes a savepoint. A write outside that transaction is refused if it comes
// from the handler's goroutine, or has the context of the handler or of its protected request. Any other is unprotected.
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

// Transaction is [semelsql.Transaction], a step of the durable function in ctx. It commits by itself, so db must not be in a
// transaction. The handler must write through the *gorm.DB that it gets: a write through another one fails the step.
func Transaction[T any](
	ctx context.Context, receipts *semelsql.Receipts, db *gorm.DB, name string,
	handler func(context.Context, *gorm.DB) (T, error), options ...semel.StepOption,
) (none T, err error) {
	if _, isOpen := db.Statement.ConnPool.(gorm.TxCommitter); isOpen {
		err = receipt.InsideTransaction(name)
	} else if unprepared(db.Statement.ConnPool) != receipts.DB {
		err = &semel.Error{Code: semel.CodeMisconfigured, Message: bypassed}
	}
	if err = cmp.Or(checkDatabase(receipts, db), err); err != nil {
		return none, call.Refuse(ctx, name, err)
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
		own := &transaction{Tx: tx, pool: receipts.DB, guard: receipt.Running(ctx, receipts.DB)}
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
	switch prepared := pool.(type) {
	case *gorm.PreparedStmtTX:
		return unprepared(prepared.Tx)
	case *gorm.PreparedStmtDB:
		return unprepared(prepared.ConnPool)
	}
	return pool
}

type transactionKey struct{}

// A transaction tells GORM that one is open. Its Tx refuses the statements that would end it.
type transaction struct {
	semelsql.Tx
	guard  *receipt.Guard
	pool   *sql.DB
	joined *sql.Tx // the caller's transaction, or nil
	ended  atomic.Bool
}

func (t *transaction) Commit() error               { return t.exec("COMMIT") }
func (t *transaction) Rollback() error             { return t.exec("ROLLBACK") }
func (t *transaction) GetDBConn() (*sql.DB, error) { return t.pool, nil }

// StmtContext keeps a session with PrepareStmt in the transaction, where GORM would use the pool's cached statements.
func (t *transaction) StmtContext(ctx context.Context, statement *sql.Stmt) *sql.Stmt {
	if t.guard.CheckPrepare(ctx, "") != nil {
		ctx = receipt.Canceled(ctx)
	}
	return t.guard.Tx().Native().(*sql.Tx).StmtContext(ctx, statement)
}

func (t *transaction) exec(statement string) error {
	_, err := t.ExecContext(context.Background(), statement)
	return err
}

// writes takes a statement that has no SQL yet for a write.
func writes(db *gorm.DB) bool {
	return db.Statement.SQL.Len() == 0 || receipt.Writes(db.Statement.SQL.String(), db.Name() == "mysql")
}

func refuseWritingQuery(db *gorm.DB) {
	if db.Statement.SQL.Len() > 0 {
		refuseBeside(db)
	}
}

func refuseOutside(db *gorm.DB) {
	if refuseBeside(db); db.Error == nil && isOutside(db.Statement.Context, unprepared(db.Statement.ConnPool)) && writes(db) {
		_ = db.AddError(errOutside)
	}
}

// refuseBeside refuses a write beside a handler's transaction, and fails the attempt. It also notes a durable
// function's own transaction, so that no step runs inside that.
func refuseBeside(db *gorm.DB) {
	ctx, tx := db.Statement.Context, unprepared(db.Statement.ConnPool)
	if _, inside := tx.(*transaction); inside || db.DryRun {
		return
	}
	if own, ok := tx.(*sql.Tx); ok && call.FunctionFrom(ctx) != nil && !call.InStep(ctx) && writes(db) {
		call.FunctionFrom(ctx).Transactions.Store(receipt.SQLTx{Tx: own}, nil)
	}
	pool, _ := db.DB()
	if guard := receipt.Running(ctx, pool); guard != nil && guard.Tx().Native() != tx && writes(db) {
		_ = db.AddError(guard.Refuse(errOutside))
	}
}

// isOutside reports whether the context belongs to running handlers, and the pool is the transaction of none of them.
func isOutside(ctx context.Context, pool gorm.ConnPool) (outside bool) {
	if _, inside := pool.(*transaction); inside {
		return false
	}
	if own, ok := ctx.Value(transactionKey{}).(*transaction); ok && !own.ended.Load() {
		return pool != own.joined
	}
	if request := call.WorkFrom(ctx); request != nil {
		for own := range request.Entered {
			if outside = pool != own.(*transaction).joined; !outside {
				break
			}
		}
	}
	return outside
}
