package receipt

import (
	"context"
	"fmt"
	"reflect"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/jsonvalue"
)

// A request is the value of [call.StepsKey]. It checks a step, and gives it the client and parameters of its claim.
type request interface {
	Transaction(context.Context, string, []semel.StepOption, func(context.Context, *semel.Client, semel.Params) (bool, error)) error
	NoteTable(pool any, cleanUp func(context.Context, *semel.Client, time.Duration) error)
}

// Step runs a transaction as a step of the request in ctx.
func Step[T any](
	ctx context.Context, receipts *Receipts, name string, options []semel.StepOption, handler Handler[T],
) (value T, err error) {
	steps, ok := call.Value(ctx, call.StepsKey{}).(request)
	if !ok {
		return value, call.Refuse(ctx, name, &semel.Error{Code: semel.CodeMisconfigured, Message: fmt.Sprintf(call.NoSteps, name)})
	}
	if err := jsonvalue.CheckStepResult(reflect.TypeFor[T]()); err != nil {
		return value, call.Refuse(ctx, name, &semel.Error{Code: semel.CodeInvalidArgument, Message: fmt.Sprintf(call.Unstorable, name, err)})
	}
	steps.NoteTable(receipts.Database.Pool(), func(ctx context.Context, client *semel.Client, age time.Duration) error {
		_, err := (&Receipts{Client: client, Database: receipts.Database}).CleanUp(ctx, age)
		return err
	})
	err = steps.Transaction(ctx, name, options, func(ctx context.Context, client *semel.Client, params semel.Params) (started bool, _ error) {
		if Running(ctx, receipts.Database.Pool()) != nil {
			return false, InsideTransaction(name)
		}
		own := *receipts
		own.Client = client
		start := func(ctx context.Context, guard *Guard) (T, error) {
			started = true
			return handler(ctx, guard)
		}
		result, err := run(WithStrict(ctx), params, attempt[T]{receipts: &own, handler: start, isStep: true})
		if value = result.Value; semel.ErrorCode(err) == semel.CodeNotStored && call.HoldsNothing[T]() {
			err = nil
		}
		return started, err
	})
	return value, err
}

// InsideTransaction refuses a step that could not commit before it returns.
func InsideTransaction(step string) error {
	const format = "the step %q must commit its own transaction; call it outside any other"
	return &semel.Error{Code: semel.CodeMisconfigured, Message: fmt.Sprintf(format, step)}
}
