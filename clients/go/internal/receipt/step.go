package receipt

// A transaction step of a durable function. It talks to the database, and leaves claims and reports to the function's attempt.

import (
	"context"
	"fmt"
	"reflect"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/jsonvalue"
	"github.com/semel-db/semel/clients/go/internal/stored"
)

// A durableFunction is one attempt of a durable function.
type durableFunction interface {
	Client() *semel.Client
	// Commit runs a step, and decodes its outcome into the result, which is a pointer.
	Commit(
		ctx context.Context, name string, options []semel.StepOption,
		commit func(context.Context, *call.Grant) (semel.Outcome, error), settle func(context.Context, semel.RecordID) error,
		result any,
	) error
}

// Step runs a transaction as a step of the durable function in ctx.
func Step[T any](ctx context.Context, given *Receipts, name string, options []semel.StepOption, handler Handler[T]) (value T, err error) {
	function, ok := call.Value(ctx, call.StepsKey{}).(durableFunction)
	if !ok {
		return value, call.Refuse(ctx, name, &semel.Error{Code: semel.CodeMisconfigured, Message: fmt.Sprintf(call.NoSteps, name)})
	}
	if err := jsonvalue.CheckStepResult(reflect.TypeFor[T]()); err != nil {
		return value, call.Refuse(ctx, name, &semel.Error{Code: semel.CodeInvalidArgument, Message: fmt.Sprintf(call.Unstorable, name, err)})
	}
	receipts := *given
	receipts.Client = function.Client()
	call.NoteTable(receipts.Client, receipts.Database.Pool(), true, receipts.cleanUp)
	commit := func(ctx context.Context, grant *call.Grant) (semel.Outcome, error) {
		a := attempt[T]{receipts: &receipts, isStep: true, accepted: grant.Fingerprints, digest: stored.ReceiptDigest(grant.Fingerprints)}
		a.handler = func(ctx context.Context, guard *Guard) (none T, err error) {
			if err := grant.MayRepeat(); err != nil {
				return none, err
			}
			own, transactions := onGoroutine{guard}, &call.FunctionFrom(ctx).Transactions
			transactions.Store(own, ctx)
			defer transactions.Delete(own)
			return handler(ctx, guard)
		}
		outcome, err := a.commit(ctx, grant)
		grant.Fenced, grant.ReceiptFence = a.fenced, a.receiptFence
		return outcome, err
	}
	settle := func(ctx context.Context, id semel.RecordID) error {
		return receipts.settle(call.With(ctx, call.Options{Receipt: true}), id, 0)
	}
	if Running(ctx, receipts.Database.Pool()) != nil && !call.InStep(ctx) && call.FunctionFrom(ctx).Enclosing() == nil {
		return value, call.Refuse(ctx, name, InsideTransaction(name))
	}
	err = function.Commit(ctx, name, options, commit, settle, &value)
	return value, err
}

// onGoroutine is a step's transaction, as seen by code that lacks the step's context.
type onGoroutine struct{ guard *Guard }

func (t onGoroutine) IsOpen() bool { return Running(context.Background(), t.guard.pool) == t.guard }

// InsideTransaction refuses a step that could not commit before it returns.
func InsideTransaction(step string) error {
	const format = "the step %q must commit its own transaction; call it outside any other"
	return &semel.Error{Code: semel.CodeMisconfigured, Message: fmt.Sprintf(format, step)}
}
