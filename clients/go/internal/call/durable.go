package call

import (
	"context"
	"log/slog"
	"reflect"
	"sync"
)

// A stored refusal has this status and this header.
const (
	DeclinedStatus = 422
	DeclinedHeader = "semel-declined"
)

// DeclinedHeaders returns the headers of a stored refusal.
func DeclinedHeaders() map[string]string { return map[string]string{DeclinedHeader: "true"} }

// PathHolds are the values of "held" that concern a request's path, so that settling a step does not lift them.
var PathHolds = []string{"passed", "diverged", "stopped", "overdue"}

// Answerable marks an error of a durable function's call that an adapter turns into a response.
type Answerable struct{ Err error }

func (a Answerable) Error() string { return a.Err.Error() }
func (a Answerable) Unwrap() error { return a.Err }

// TransactionKey is the context key of the transaction whose handler is running.
type TransactionKey struct{}

// InTransaction reports whether the context is that of a running transaction's handler.
func InTransaction(ctx context.Context) bool {
	transaction, ok := ctx.Value(TransactionKey{}).(interface{ IsOpen() bool })
	return ok && transaction.IsOpen()
}

// HoldsNothing reports whether T is a type such as struct{}, which needs no stored result.
func HoldsNothing[T any]() bool { return reflect.TypeFor[T]().Size() == 0 }

// A refuser ends an attempt with a step's error.
type refuser = func(step string, err error) error

// functions has the refuser of each goroutine that runs the body of a durable function.
var functions sync.Map

// EnterFunction lets [RefuseStray] find the attempt that runs on this goroutine.
func EnterFunction(refuse refuser) (leave func()) {
	id := GoroutineID()
	functions.Store(id, refuse)
	return func() { functions.Delete(id) }
}

// RefuseStray fails a step whose context has no [StepsKey]. Its caller may ignore the error, so it ends the attempt on
// this goroutine, or else logs the error.
func RefuseStray(step string, err error) error {
	if refuse, ok := functions.Load(GoroutineID()); ok {
		return refuse.(refuser)(step, err)
	}
	slog.Error("semel: a step does not run", "step", step, "error", err)
	return err
}
