// Package semelpgx runs a pgx transaction exactly once for a key. It uses the table, the rules and the errors of package
// semelsql, and fits the code that sqlc generates for pgx/v5.
package semelpgx

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/receipt"
)

// Receipts ties a Semel client to the table semel_receipts, which semelsql.Schema creates. It is safe for concurrent use.
type Receipts struct {
	_ struct{} // Rules out unkeyed literals, so that fields can be added.

	// Client needs the permission claim. CleanUp, and settling keys that promised no receipt, also need reconcile.
	Client *semel.Client
	// Pool must lead to the primary, never to a replica.
	Pool *pgxpool.Pool
	// Isolation is the level of the transaction that [Run] begins. The default is the database's.
	Isolation pgx.TxIsoLevel
	// MaxValueBytes should equal the policy's outcome_bytes_max (default 1 MiB). A larger value is rolled back.
	MaxValueBytes int
}

// New returns the receipts of a database. The client's worker deletes the old ones, even in a process that runs no step.
func New(client *semel.Client, pool *pgxpool.Pool) *Receipts {
	receipts := &Receipts{Client: client, Pool: pool}
	if protocol, err := receipts.protocol(); err == nil { // Its first use reports the error.
		protocol.Register()
	}
	return receipts
}

func (r *Receipts) protocol() (*receipt.Receipts, error) {
	if r == nil || r.Client == nil || r.Pool == nil {
		return nil, &semel.Error{Code: semel.CodeMisconfigured, Message: "semelpgx.Receipts needs a Client and a Pool"}
	}
	db := database{conn{r.Pool}, r.Pool, r.Isolation}
	return &receipt.Receipts{Client: r.Client, Database: db, MaxValueBytes: r.MaxValueBytes}, nil
}

// Run calls the handler in a transaction that commits at most once for a key, and returns its value to every retry. It
// works like semelsql.Run, and semelsql.ErrDeclined has the same meaning.
//
// The handler must not commit or roll back its transaction. Begin on it makes a savepoint, as usual.
func Run[T any](
	ctx context.Context, receipts *Receipts, params semel.Params, handler func(context.Context, pgx.Tx) (T, error),
) (none semel.Result[T], err error) {
	protocol, err := receipts.protocol()
	if err != nil {
		return none, err
	}
	return receipt.Run(ctx, protocol, params, guarded(handler))
}

// Transaction is a step of the durable function in ctx; see [semel.NewDurable]. It works like [Run] under the function's
// client, and has committed when it returns. An error from the handler rolls back, and the step may then run again.
func Transaction[T any](
	ctx context.Context, receipts *Receipts, name string, handler func(context.Context, pgx.Tx) (T, error), options ...semel.StepOption,
) (none T, err error) {
	protocol, err := receipts.protocol()
	if err != nil {
		return none, call.Refuse(ctx, name, err)
	}
	return receipt.Step(ctx, protocol, name, options, guarded(handler))
}

// Join is like [Run] inside the caller's transaction, which is one of receipts.Pool or another handler's. It works like
// semelsql.Join: the result holds only if that transaction commits, and the key stays in progress until it ends.
func Join[T any](
	ctx context.Context, receipts *Receipts, tx pgx.Tx, params semel.Params, handler func(context.Context, pgx.Tx) (T, error),
) (none semel.Result[T], err error) {
	protocol, err := receipts.protocol()
	if err != nil {
		return none, err
	}
	switch tx := tx.(type) {
	case nil:
		return none, &semel.Error{Code: semel.CodeMisconfigured, Message: "Join needs an open pgx.Tx; use Run outside a transaction"}
	case *guard:
		return receipt.Join(ctx, protocol, tx.guard.Tx(), tx.guard, params, guarded(handler))
	default:
		return receipt.Join(ctx, protocol, transaction{conn{tx}, tx, receipts.Pool}, nil, params, guarded(handler))
	}
}

func guarded[T any](handler func(context.Context, pgx.Tx) (T, error)) receipt.Handler[T] {
	return func(ctx context.Context, g *receipt.Guard) (T, error) { return handler(ctx, newGuard(g)) }
}

// Resolver returns a resolver that answers from the table for the operations named here, like that of semelsql.
func (r *Receipts) Resolver(operation string, more ...string) semel.Resolver {
	return func(ctx context.Context, record *semel.Record) (semel.Resolution, error) {
		protocol, err := r.protocol()
		if err != nil {
			return semel.Resolution{}, err
		}
		return protocol.Resolver(operation, more...)(ctx, record)
	}
}

// CleanUp deletes receipts that are older than age, except those of open keys, and returns how many it deleted. The age
// must be at least the evidence window (30 days by default). If other clusters than the client's have receipts in the
// table, pass a client for each of them.
func (r *Receipts) CleanUp(ctx context.Context, age time.Duration, others ...*semel.Client) (int64, error) {
	protocol, err := r.protocol()
	if err != nil {
		return 0, err
	}
	return protocol.CleanUp(ctx, age, others...)
}
