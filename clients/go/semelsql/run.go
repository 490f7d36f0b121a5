package semelsql

import (
	"context"
	"database/sql"
	"fmt"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/receipt"
)

// ErrDeclined, returned by a handler together with a value, undoes the handler's writes but records the value. Use it
// for a refusal that retries should get too, such as insufficient funds. [Run] then returns the value and no error.
var ErrDeclined = receipt.ErrDeclined

// Tx is a [sql.Tx] without Commit and Rollback, which would separate the effect from its receipt.
type Tx interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
	PrepareContext(ctx context.Context, query string) (*sql.Stmt, error)
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

// Run calls the handler in a transaction that commits at most once for a key, and returns its value to every retry. It
// declares [semel.OnFailureReceipt], so a retry after a crash takes the key over, and replays the receipt or runs.
//
// An error from the handler rolls back and has [semel.CodeNoEffect]. After a serialization failure, a deadlock or a lost
// COMMIT, the handler is called again in a new transaction, as it is after a lock timeout with innodb_rollback_on_timeout.
// That holds even if the handler ignored the error: in MySQL, autocommit is off until the transaction ends.
//
// A handler's COMMIT or ROLLBACK is refused. If it commits in another way, as DDL does in MySQL, retries get
// [semel.CodeNotStored].
func Run[T any](
	ctx context.Context, receipts *Receipts, params semel.Params, handler func(context.Context, Tx) (T, error),
) (semel.Result[T], error) {
	return receipt.Run(ctx, receipts.protocol(), params, guarded(handler))
}

// Transaction is a step of the durable function in ctx; see [semel.NewDurable]. It works like [Run] under the function's
// client, and has committed when it returns. An error from the handler rolls back, and the step may then run again.
func Transaction[T any](
	ctx context.Context, receipts *Receipts, name string, handler func(context.Context, Tx) (T, error), options ...semel.StepOption,
) (none T, err error) {
	if receipts == nil || receipts.DB == nil {
		return none, call.Refuse(ctx, name, &semel.Error{Code: semel.CodeMisconfigured, Message: "semelsql.Receipts needs a DB"})
	}
	return receipt.Step(ctx, receipts.protocol(), name, options, guarded(handler))
}

// Join is like [Run] inside the caller's transaction: a *sql.Tx of receipts.DB, or the Tx of another handler. The result
// holds only if that transaction commits. The key stays in progress until it ends, and is then completed or freed in the
// background, as the committed table says. With the context of a protected HTTP request, a status below 400 is recorded
// only if the transaction has committed by then.
//
// The handler is called at most once. Its error undoes its own writes, or else rolls back the whole transaction.
//
// The transaction may last 10 minutes, and the key is settled through another connection of the pool. If MySQL rolls the
// transaction back, the handler's later statements are refused. So in MySQL it cannot prepare statements, which
// would bypass that check.
func Join[T any](
	ctx context.Context, receipts *Receipts, tx Tx, params semel.Params, handler func(context.Context, Tx) (T, error),
) (none semel.Result[T], err error) {
	switch tx := tx.(type) {
	case guard:
		return receipt.Join(ctx, receipts.protocol(), tx.guard.Tx(), tx.guard, params, guarded(handler))
	case *sql.Tx:
		if tx != nil {
			return receipt.Join(ctx, receipts.protocol(), newTransaction(tx), nil, params, guarded(handler))
		}
	}
	message := fmt.Sprintf("Join needs an open *sql.Tx, not %T; use Run outside a transaction", tx)
	return none, &semel.Error{Code: semel.CodeMisconfigured, Message: message}
}

func guarded[T any](handler func(context.Context, Tx) (T, error)) receipt.Handler[T] {
	return func(ctx context.Context, g *receipt.Guard) (T, error) { return handler(ctx, newGuard(g)) }
}
