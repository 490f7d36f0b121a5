package receipt

// A transaction step of a durable function. It talks to the database, and leaves claims and reports to the function's attempt.

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/jsonvalue"
)

// A durableFunction is one attempt of a durable function.
type durableFunction interface {
	Client() *semel.Client
	// NoteTable has the worker delete the old receipts of a pool.
	NoteTable(pool any, cleanUp func(context.Context, *semel.Client, time.Duration) error)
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
	function.NoteTable(receipts.Database.Pool(), func(ctx context.Context, client *semel.Client, age time.Duration) error {
		_, err := (&Receipts{Client: client, Database: receipts.Database}).CleanUp(ctx, age)
		return err
	})
	guarded := func(ctx context.Context, guard *Guard) (T, error) {
		own, transactions := onGoroutine{guard}, &call.FunctionFrom(ctx).Transactions
		transactions.Store(own, ctx)
		defer transactions.Delete(own)
		return handler(ctx, guard)
	}
	commit := func(ctx context.Context, grant *call.Grant) (semel.Outcome, error) {
		template := attempt[T]{receipts: &receipts, isStep: true}
		template.accepted, template.digest = grant.Fingerprints, storedDigest(grant.Fingerprints)
		template.handler = func(ctx context.Context, guard *Guard) (none T, err error) {
			if err := grant.MayRepeat(); err != nil {
				return none, err
			}
			return guarded(ctx, guard)
		}
		a := template
		outcome, err := a.commit(ctx, grant)
		if isInDoubt := err != nil && !semel.IsNoEffect(err); isInDoubt && !errors.Is(err, errTransactionLost) {
			doubt, recovering := err, *grant // The receipt shows what became of the COMMIT.
			a, recovering.Recovering = template, true
			if outcome, err = a.commit(ctx, &recovering); a.receiptUnread {
				return outcome, doubt
			}
		}
		if a.conflict {
			err = semel.NoEffect(&semel.Error{Code: semel.CodeConflict, Message: call.Conflict})
		}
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
