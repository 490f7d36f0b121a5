package call

import (
	"context"
	"sync"
	"time"

	"github.com/semel-db/semel/clients/go/fingerprint"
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

// NoteTable has a *semel.Client delete the old receipts of a pool every hour: once its worker is started, or in any case if
// this process runs steps there. Package semel sets it.
var NoteTable func(client, pool any, runsSteps bool, cleanUp ReceiptCleaner)

// A ReceiptCleaner deletes the receipts of one table that are older than age.
type ReceiptCleaner func(ctx context.Context, age time.Duration) error

// FirstCleanUpDelay keeps a short-lived process from deleting receipts. Only tests change it.
var FirstCleanUpDelay = time.Minute

// TransactionKey is the context key of the transaction whose handler is running.
type TransactionKey struct{}

// A Transaction is a database transaction that may have ended.
type Transaction interface{ IsOpen() bool }

// InTransaction reports whether the context is that of a running transaction's handler.
func InTransaction(ctx context.Context) bool {
	transaction, ok := ctx.Value(TransactionKey{}).(Transaction)
	return ok && transaction.IsOpen()
}

// A Grant is what a transaction with a receipt needs of its claim, and what it has to tell the store.
type Grant struct {
	Operation, DownstreamKey string
	Fence                    uint64
	Fingerprints             []fingerprint.Fingerprint
	Recovering               bool
	// Check returns an error if the lease is spent and cannot be renewed, and MayRepeat if a step's function must not be called again.
	Check, MayRepeat func() error

	// Fenced is set by a step that found no receipt, and has committed a fence row.
	Fenced bool
	// ReceiptFence is set to the fence of the attempt that committed the step's receipt.
	ReceiptFence uint64
}

// A Function is one attempt of a durable function. It maps the [Transaction] of a running step to that step's context, and
// one that has written outside a step to nil.
type Function struct{ Transactions sync.Map }

// FunctionKey is the context key of a *Function.
type FunctionKey struct{}

// FunctionFrom returns nil outside a durable function.
func FunctionFrom(ctx context.Context) *Function {
	f, _ := ctx.Value(FunctionKey{}).(*Function)
	return f
}

// Encloses reports whether a step with this context would run inside a transaction of the function.
func (f *Function) Encloses(ctx context.Context) bool {
	for transaction := range f.Transactions.Range {
		if transaction.(Transaction).IsOpen() {
			return true
		}
	}
	return InTransaction(ctx)
}

// Enclosing returns the context of the step whose transaction the caller is in, or nil.
func (f *Function) Enclosing() context.Context {
	if f != nil {
		for transaction, step := range f.Transactions.Range {
			if step != nil && transaction.(Transaction).IsOpen() {
				return step.(context.Context)
			}
		}
	}
	return nil
}
