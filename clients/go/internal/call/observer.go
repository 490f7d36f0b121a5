package call

import (
	"context"
	"sync"
)

// Findings are what a response does not show about its handler.
type Findings struct {
	// NoEffect is an error that proves that nothing happened. Raised is any other, except the framework's HTTP errors.
	NoEffect, Raised bool
	// Cut means that a successful response was begun before a failure.
	Cut bool
	// Unanswered means that the response will be written where the middleware cannot see it.
	Unanswered bool
	// Running means that the response was written without waiting for the handler.
	Running bool
	// Succeeding means that a response below 400 has begun.
	Succeeding bool
}

// An Observer collects the findings about one request, from any goroutine. A nil Observer ignores them.
type Observer struct {
	mu       sync.Mutex
	findings Findings
}

type observerKey struct{}

// WithObserver attaches an observer to a handler's context.
func WithObserver(ctx context.Context, o *Observer) context.Context {
	return context.WithValue(ctx, observerKey{}, o)
}

// ObserverFrom returns nil for a request without a claim.
func ObserverFrom(ctx context.Context) *Observer {
	o, _ := Value(ctx, observerKey{}).(*Observer)
	return o
}

// Note changes the findings.
func (o *Observer) Note(change func(*Findings)) {
	if o != nil {
		o.mu.Lock()
		defer o.mu.Unlock()
		change(&o.findings)
	}
}

// Failed notes an error or a panic. Once the handler has answered with a success, no error proves that nothing happened.
func (o *Observer) Failed(noEffect, deliberate bool) {
	o.Note(func(f *Findings) {
		f.Cut = f.Cut || f.Succeeding
		f.NoEffect = f.NoEffect || noEffect
		f.Raised = f.Raised || !noEffect && !deliberate
	})
}

// Findings returns a copy.
func (o *Observer) Findings() (findings Findings) {
	o.Note(func(f *Findings) { findings = *f })
	return findings
}

// FrameworkKey is the context key under which an adapter keeps its framework's own request context.
type FrameworkKey struct{}
