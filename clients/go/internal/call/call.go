// Package call carries what semelhttp and semelsql tell the client, and users must not.
package call

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/contract"
)

// MinDuration is the shortest lease, window or timeout. Anything less is a number that lacks its unit.
const MinDuration = 50 * time.Millisecond

// Conflict is the message of a conflict. Plain advice to use a new key could cause a second effect.
const Conflict = "the key was already used with a different request, which may have taken effect; to retry that, send it " +
	"unchanged, and use another key only for a request that should take effect as well"

// ErrMayStillRun marks the failure of a handler that was abandoned, as by a timeout, and is not known to have stopped.
var ErrMayStillRun = errors.New("the handler may still be running")

// A Reason is an error whose text holds no user data, so it can be stored.
type Reason string

func (r Reason) Error() string { return string(r) }

// A Trace is a W3C trace context.
type Trace struct{ Parent, State string }

type traceKey struct{}

// WithTrace attaches an incoming request's trace context.
func WithTrace(ctx context.Context, trace Trace) context.Context {
	return context.WithValue(ctx, traceKey{}, trace)
}

// TraceFrom returns what WithTrace attached, if anything.
func TraceFrom(ctx context.Context) Trace {
	trace, _ := ctx.Value(traceKey{}).(Trace)
	return trace
}

// Options modify one call of Client.Do or Client.Settle.
type Options struct {
	// Receipt promises that the effect commits together with a receipt.
	Receipt bool
	// Durable says that a retry can get the outcome without the store, so the caller does not wait out an outage.
	Durable bool
	// Replayed is set by the handler if it found a receipt and did not run.
	Replayed *bool
	// Confirm is set to the [Grant.Check] of a claim that has a lease, before the handler is called.
	Confirm *func() error
	// EventOperation replaces the operation in events, which must not show a path.
	EventOperation string
	// HTTP is set by the middleware.
	HTTP *HTTP
}

// HTTP is what the middleware adds to a claim. Such a claim begins at once unless it has to wait.
type HTTP struct {
	Formerly            []contract.Former
	Within, KeptRequest string
	// InFull is set if Formerly has deferred fingerprints, and returns it with them.
	InFull func() []contract.Former
	// IsHashed says that the principal is the hash of the user's id.
	IsHashed bool
	// Compared, if set, is sent in place of the fingerprints that the handler and its receipts get.
	Compared []fingerprint.Fingerprint
	// Nested is set before the handler is called, if the attempt in Within owns the key.
	Nested bool
	// Durable is like that of Options, and is set by the handler.
	Durable bool
	// Queued is set afterwards, if the outcome waits in the background queue.
	Queued bool
}

// KeepDeadline returns a context with the parent's values and deadline, which the parent cannot cancel.
func KeepDeadline(parent context.Context) (context.Context, context.CancelFunc) {
	if deadline, ok := parent.Deadline(); ok {
		return context.WithDeadline(context.WithoutCancel(parent), deadline)
	}
	return context.WithCancel(context.WithoutCancel(parent))
}

type optionsKey struct{}

// With attaches options to a context.
func With(ctx context.Context, options Options) context.Context {
	return context.WithValue(ctx, optionsKey{}, options)
}

// Take removes the options from a context, so that calls nested in a handler do not inherit them.
func Take(ctx context.Context) (context.Context, Options) {
	options, ok := ctx.Value(optionsKey{}).(Options)
	if ok {
		ctx = With(ctx, Options{})
	}
	return ctx, options
}

// A Basis tells the store that a no_effect verdict rests on a missing receipt.
type Basis string

// The record promised a receipt, or the user vouches that it wrote one.
const (
	BasisReceipt        Basis = "receipt"
	BasisAdoptedReceipt Basis = "adopted_receipt"
)

// A Citation is what a resolver has found in the receipts table.
type Citation struct {
	// Basis goes with a no_effect verdict.
	Basis Basis
	// ReceiptFence goes with a completed verdict.
	ReceiptFence uint64
}

type citationKey struct{}

// CollectCitation returns a context for a resolver, and a function that reads what it cited, if anything.
func CollectCitation(ctx context.Context) (context.Context, func() Citation) {
	var cited atomic.Value
	cited.Store(Citation{})
	return context.WithValue(ctx, citationKey{}, &cited), func() Citation { return cited.Load().(Citation) }
}

// Cite adds to the verdict that a resolver is about to return.
func Cite(ctx context.Context, citation Citation) {
	if cited, ok := ctx.Value(citationKey{}).(*atomic.Value); ok {
		cited.Store(citation)
	}
}
