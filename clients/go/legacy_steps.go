package semel

// Requests with steps that are no durable functions. The store decides what may run; see conformance/steps.md.

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/introspect"
)

// RunSteps is like [Run] for a handler that has each of its effects in a step: [Once], [Resend], [Retry], or the Transaction of
// semelsql, semelpgx or semelgorm. A retry runs the handler from the top, and a step that has finished returns its stored
// result. Code outside steps may run again.
//
// Steps take the handler's context. They may run side by side, but not inside each other or after the handler has
// returned. The handler's value is recorded only if every required step has a result, so return a step's error.
func RunSteps[T any](
	ctx context.Context, client *Client, params Params, handler func(context.Context) (T, error),
) (Result[T], error) {
	ctx = call.With(ctx, call.Options{Steps: true})
	return Run(ctx, client, params, func(ctx context.Context, _ *Claim) (T, error) { return handler(ctx) })
}

// ConsumeSteps is like [Consume] for a handler with steps. See [RunSteps].
func ConsumeSteps(ctx context.Context, client *Client, params Params, handler func(context.Context) error) Decision {
	ctx = call.With(ctx, call.Options{Steps: true})
	return Consume(ctx, client, params, func(ctx context.Context, _ *Claim) error { return handler(ctx) })
}

type stepName struct{ name, key string }

// A stepCall runs a step with the client and the parameters of its claim. It reports whether the step's function started.
type stepCall = func(context.Context, *Client, Params) (started bool, err error)

// runningStep is the value of [call.InStepKey].
type runningStep struct {
	attempt *stepAttempt
	name    string
}

type stepAttempt struct {
	client        *Client
	request       ownerRequest
	params        Params // those that all steps share
	downstreamKey string
	claim         *Claim
	route         *call.HTTP   // nil for a call
	hasActed      *atomic.Bool // a step of this attempt or an earlier one may have taken effect

	mu        sync.Mutex
	ended     bool
	unreached []stepName // the required steps of earlier attempts
	taken     map[stepName]bool
	failed    map[stepName]bool // whether its function started; if not, the store may not know
	running   map[uint64]string // the step on each goroutine

	unrecorded error // of a step that found a receipt, which the store must know of before any later step
	// unreported has the failures that the store may not know. A fallback must wait, or a retry would run both steps.
	unreported map[stepName]error
}

func newStepAttempt(claim *Claim, earlier []RecordID, route *call.HTTP) *stepAttempt {
	a := &stepAttempt{
		client: claim.client, request: claim.grant, downstreamKey: claim.DownstreamKey, claim: claim, route: route,
		params: Params{Tenant: claim.ID.Tenant, Fingerprints: slices.Clone(claim.Fingerprints)},
		taken:  map[stepName]bool{}, failed: map[stepName]bool{}, running: map[uint64]string{},
		unreported: map[stepName]error{}, hasActed: new(atomic.Bool),
	}
	if route != nil {
		a.hasActed = &route.HasActed
	}
	a.noteEffect(claim.Recovering)
	for _, id := range earlier {
		a.unreached = append(a.unreached, stepName{id.Operation, id.Key})
	}
	return a
}

func (a *stepAttempt) noteEffect(mayHaveActed bool) { a.hasActed.CompareAndSwap(false, mayHaveActed) }

// Refuse fails a step that cannot start.
func (a *stepAttempt) Refuse(_ string, err error) error { return err }

// NoteTable does nothing, because only the worker of durable functions deletes receipts.
func (a *stepAttempt) NoteTable(any, receiptCleaner) {}

func (a *stepAttempt) runStep(ctx context.Context, s step) (hasValue bool, err error) {
	err = a.run(ctx, s.name, s.options, s.method, func(ctx context.Context, client *Client, params Params) (started bool, _ error) {
		raw, err := client.Do(ctx, params, func(ctx context.Context, claim *Claim) (_ Outcome, err error) {
			started = true
			defer func() { a.noteEffect(s.method.OnFailure != OnFailureRetry && !IsNoEffect(err)) }()
			if err = s.effect(ctx, claim.DownstreamKey); err != nil {
				return Outcome{}, err
			}
			return claim.orNotStored(s.result.encode(true)), nil
		})
		// The step returns what a replay would, or its first value if that could not be stored.
		if err == nil && (raw.Replayed || raw.Value.Headers[notStoredHeader] == "") {
			err = decodeStep(raw.Value, s.result.pointer())
		}
		switch hasValue = err == nil; {
		case err == nil, ErrorCode(err) == CodeNotStored && holdsNothing(s.result.pointer()):
		case client.stepOf.Optional && mayGoOnWithout(details(err), started):
			client.logger.Warn("semel: the request goes on without an optional step", "step", s.name, "error", err)
		default:
			return started, err
		}
		return started, nil
	})
	return hasValue, err
}

// mayGoOnWithout reports whether an optional step has ended or is in the store's queue. Otherwise it would be lost.
func mayGoOnWithout(failure Error, started bool) bool {
	switch failure.Code {
	case CodeDeclined, CodeNotStored, CodeInProgress, CodeUnrecorded:
		return true
	case CodeIndeterminate:
		return failure.held != "diverged" && failure.held != "stopped"
	}
	return started
}

// Transaction is how package receipt runs a step.
func (a *stepAttempt) Transaction(ctx context.Context, name string, options []StepOption, do stepCall) error {
	err := a.run(ctx, name, options, Recovery{}, do)
	if a.route != nil && a.claim.OnFailure == OnFailureResend && !a.route.IsNew.Load() && a.claim.isNewAfterAll(ctx) {
		a.route.IsNew.Store(true)
	}
	return err
}

func (a *stepAttempt) run(ctx context.Context, name string, options []StepOption, method Recovery, do stepCall) error {
	err := a.runChecked(ctx, name, options, method, do)
	if failure, ok := err.(*Error); ok && !IsDeclined(err) {
		marked := *failure
		marked.isOfStep = true
		return &marked
	}
	return err
}

// runChecked checks a step before it has any effect. A step that fails may be called again. A transaction has no method.
func (a *stepAttempt) runChecked(ctx context.Context, name string, options []StepOption, method Recovery, do stepCall) (err error) {
	settings, err := step{name: name, options: options, method: method}.settings()
	if err == nil && settings.check != nil {
		err = misconfigured("the step %q has a Check, which only a durable function calls; use NewDurable, or a resolver", name)
	}
	if err != nil {
		return err
	}
	step, goroutine := stepName{name, a.downstreamKey + call.StepSuffix(settings.ids)}, introspect.GoroutineID()
	if err := a.take(ctx, step, goroutine); err != nil {
		return err
	}
	succeeded, started, isPassed, isQueued := false, true, false, false
	defer func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		delete(a.running, goroutine)
		a.taken[step] = succeeded
		if delete(a.failed, step); !succeeded && !isPassed {
			if a.failed[step] = started; !started || isQueued {
				a.unreported[step] = err
			}
		}
		if !started && ErrorCode(err) == CodeUnrecorded {
			a.unrecorded = err
		}
	}()

	client, params := a.client.withMethod(method), a.params
	client.stepOf = &stepOf{Record: a.request.Record, Fence: a.request.Fence, Optional: settings.optional, Labels: a.claim.earlyLabels()}
	params.Operation, params.Key = step.name, step.key
	started, err = do(context.WithValue(ctx, call.InStepKey{}, runningStep{a, name}), client, params)
	if succeeded = err == nil || IsDeclined(err); started {
		a.claim.labels.noteSent(client.stepOf.Labels)
		a.noteEffect(method.OnFailure == "" && ErrorCode(err) != CodeNoEffect)
	}
	isQueued = !succeeded && a.client.reports.find(params.ID()) != nil
	if isPassed = !started && details(err).held == "passed"; isPassed {
		message := fmt.Sprintf("the step %q has failed before, and the handler went on without it", name)
		return &Error{Code: CodeNoEffect, Message: message, StillOpen: true}
	}
	if ErrorCode(err) == CodeNotStored {
		return notStoredStep(name, err)
	}
	if a.route != nil && !started && ErrorCode(err) == CodeIndeterminate && details(err).Reason == "restored" {
		a.route.HeldStep.Store(&name)
	}
	return err
}

func (a *stepAttempt) take(ctx context.Context, step stepName, goroutine uint64) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	outer := a.running[goroutine]
	if running, _ := ctx.Value(call.InStepKey{}).(runningStep); running.attempt == a {
		outer = running.name
	}
	switch {
	case a.ended:
		return misconfigured("the step %q comes after its request has ended; wait for it before the handler returns", step.name)
	case a.unrecorded != nil:
		return a.unrecorded
	case outer != "":
		return misconfigured("the step %q is inside the step %q; call one after the other", step.name, outer)
	case a.taken[step]:
		return misconfigured("the request has two steps %q; in a loop, give each item its own semel.StepID", step.name)
	}
	if a.unreported[step] == nil {
		for _, failure := range a.unreported {
			return failure
		}
	}
	delete(a.unreported, step)
	a.taken[step], a.running[goroutine] = true, step.name
	a.unreached = slices.DeleteFunc(a.unreached, func(other stepName) bool { return other == step })
	return nil
}

// around returns a handler that can run steps until it returns.
func (a *stepAttempt) around(handler func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		defer func() {
			a.mu.Lock()
			defer a.mu.Unlock()
			a.ended = true
		}()
		err := handler(context.WithValue(ctx, call.StepsKey{}, a))
		if ErrorCode(err) == CodeNoEffect {
			return NoEffect(err) // The store keeps the key if another step may have acted.
		}
		return err
	}
}

// complete records the request's outcome after [stepAttempt.around], unless a required step was skipped or is open.
func (a *stepAttempt) complete(claim *Claim, outcome Outcome) (isPartial bool, err error) {
	reason, failed := contract.StepOpen, ""
	a.mu.Lock()
	isOpen, unreached := false, a.unreached
	for step, started := range a.failed {
		failed = step.name
		isOpen = isOpen || !started || outcome.Status < 400
	}
	a.mu.Unlock()
	switch {
	case isOpen:
	case len(unreached) > 0:
		reason = strings.ReplaceAll(contract.StepSkipped, "{value}", unreached[0].name)
	default:
		if isPartial = failed != "" && a.hasActed.Load(); isPartial {
			claim.Label("failed_step", failed)
		}
		if err = claim.complete(outcome, false); isPartial && err == nil {
			a.client.logger.Error("semel: a request is partly done: one step has failed, and another may have taken effect",
				"operation", claim.ID.Operation, "downstream_key", claim.DownstreamKey, "step", failed)
			return true, nil
		}
		if ErrorCode(details(err).Err) != "wrong_state" || claim.cancelled.Load() {
			return false, err
		}
	}
	claim.suspend(reason, true)
	return false, &Error{
		Code: CodeIndeterminate, Message: "the request is unfinished (retry with the same key): " + reason, Reason: reason,
		MayRunAgain: true, RetryAfter: millis(contract.DefaultRetryAfterMs), Err: call.ErrUnfinished, record: a.request.Record,
	}
}
