package call

import (
	"context"
	"sync"
	"sync/atomic"
)

// ContextName is the name under which an adapter keeps the handler's context among its framework's values.
const ContextName = "semel.context"

// Value is ctx.Value, but also sees through a *gin.Context, which by default hides the values of its request's context.
func Value(ctx context.Context, key any) any {
	if value := ctx.Value(key); value != nil {
		return value
	}
	if hidden, ok := ctx.Value(ContextName).(context.Context); ok {
		return hidden.Value(key)
	}
	return nil
}

// Work tracks the steps and transactions in one attempt of an HTTP request.
type Work struct {
	// Keyless has a *KeylessStep for the semel.RecordID of each step, if the request has no key.
	Keyless sync.Map

	steps   sync.Map // from an operation and a key to the function of NoteCall
	commits sync.Map // from a receipt's id to a func() error
	open    sync.Map // of the ORM's transactions

	hasReceipt, hasOtherCall atomic.Bool
}

// A KeylessStep stands in for the record of a step that no later request can ask for.
type KeylessStep struct {
	Taken   atomic.Bool
	Outcome atomic.Value
}

type workKey struct{}

// WithWork attaches a request's work to its handler's context.
func WithWork(ctx context.Context, w *Work) context.Context {
	return context.WithValue(ctx, workKey{}, w)
}

// WorkFrom returns nil unless the context is a handler's behind the middleware.
func WorkFrom(ctx context.Context) *Work {
	w, _ := Value(ctx, workKey{}).(*Work)
	return w
}

// AddStep reports whether the step is new in this attempt.
func (w *Work) AddStep(operation, key string) bool {
	_, seen := w.steps.LoadOrStore([2]string{operation, key}, nil)
	return !seen
}

// NoteCall notes a possible effect, and how to tell that it was rolled back, if that can be told. A nil Work ignores it.
func (w *Work) NoteCall(operation, key string, rolledBack func() bool) {
	if w == nil {
		return
	}
	if _, isStep := w.steps.Load([2]string{operation, key}); isStep {
		w.steps.Store([2]string{operation, key}, rolledBack)
	} else {
		w.hasOtherCall.Store(true)
	}
}

// RolledBack reports whether the attempt's only possible effects are steps, of which it has some, and all were rolled back.
func (w *Work) RolledBack() (all bool) {
	for _, value := range w.steps.Range {
		rolledBack, _ := value.(func() bool)
		if all = rolledBack != nil && rolledBack(); !all {
			break
		}
	}
	return all && !w.hasOtherCall.Load()
}

// NoteReceipt notes a receipt that has committed, or that ConfirmCommits will confirm.
func (w *Work) NoteReceipt() { w.hasReceipt.Store(true) }

// HasReceipt reports whether NoteReceipt was called.
func (w *Work) HasReceipt() bool { return w.hasReceipt.Load() }

// ExpectCommit makes the request's success depend on a receipt. A repeated transaction replaces the earlier one.
func (w *Work) ExpectCommit(receipt string, confirm func() error) { w.commits.Store(receipt, confirm) }

// ConfirmCommits returns an error unless every expected receipt is known to be committed.
func (w *Work) ConfirmCommits() error {
	for _, confirm := range w.commits.Range {
		if err := confirm.(func() error)(); err != nil {
			return err
		}
	}
	return nil
}

// Enter notes a transaction whose handler runs until leave is called.
func (w *Work) Enter(transaction any) (leave func()) {
	w.open.Store(transaction, nil)
	return func() { w.open.Delete(transaction) }
}

// Entered iterates over the transactions whose handlers are running.
func (w *Work) Entered(yield func(transaction any) bool) {
	w.open.Range(func(transaction, _ any) bool { return yield(transaction) })
}
