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
	// AllowsOutside keeps Enter from noting anything, so that no write is refused for having the request's context.
	AllowsOutside bool

	steps   sync.Map // of [2]string: operation and key
	commits sync.Map // from a receipt's id to a func() error
	open    sync.Map // of the ORM's transactions

	hasReceipt atomic.Bool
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
	if !w.AllowsOutside {
		w.open.Store(transaction, nil)
	}
	return func() { w.open.Delete(transaction) }
}

// Entered iterates over the transactions whose handlers are running.
func (w *Work) Entered(yield func(transaction any) bool) {
	w.open.Range(func(transaction, _ any) bool { return yield(transaction) })
}
