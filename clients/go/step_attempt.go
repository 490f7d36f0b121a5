package semel

// What one attempt of a request knows about its steps. The store decides what may run; see conformance/steps.md.

import (
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
)

// A StepOption is a setting of one step.
type StepOption func(*stepSettings)

type stepSettings struct {
	ids      []string
	optional bool
}

// StepID tells the steps of a loop apart. The ids must be the same in every attempt. Write integers in decimal and UUIDs
// in lower case.
func StepID(id string, more ...string) StepOption {
	return func(s *stepSettings) { s.ids = append(append(s.ids, id), more...) }
}

// Optional lets the request finish without a step of [Once] or [Resend]. If the step fails, it returns the zero value and
// no error, and waits to be resolved.
func Optional() StepOption { return func(s *stepSettings) { s.optional = true } }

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
	route         *call.HTTP // nil for a call

	mu        sync.Mutex
	ended     bool
	unreached []stepName // the required steps of earlier attempts
	taken     map[stepName]bool
	failed    map[stepName]bool // whether its function started; if not, the store may not know
	running   map[string]string // the step on each goroutine

	unrecorded error // of a step that found a receipt, which the store must know of before any later step
}

func newStepAttempt(claim *Claim, earlier []RecordID, route *call.HTTP) *stepAttempt {
	a := &stepAttempt{
		client: claim.client, request: claim.grant, downstreamKey: claim.DownstreamKey, claim: claim, route: route,
		params: Params{Tenant: claim.ID.Tenant, Fingerprints: slices.Clone(claim.Fingerprints)},
		taken:  map[stepName]bool{}, failed: map[stepName]bool{}, running: map[string]string{},
	}
	for _, id := range earlier {
		a.unreached = append(a.unreached, stepName{id.Operation, id.Key})
	}
	return a
}

// Transaction is how package receipt runs a step.
func (a *stepAttempt) Transaction(ctx context.Context, name string, options []StepOption, do stepCall) error {
	err := a.run(ctx, name, options, Recovery{}, do)
	if a.route != nil && a.claim.OnFailure == OnFailureResend && !a.route.IsNew.Load() && a.claim.isNewAfterAll(ctx) {
		a.route.IsNew.Store(true)
	}
	return err
}

// run checks a step before it has any effect. A step that fails may be called again. A transaction has no method.
func (a *stepAttempt) run(ctx context.Context, name string, options []StepOption, method Recovery, do stepCall) (err error) {
	var settings stepSettings
	for _, option := range options {
		if option == nil {
			return invalid("an option of the step %q is nil; remove it", name)
		}
		option(&settings)
	}
	switch {
	case !contract.IsOperation(name):
		return invalid("a step's name must be 1 to %d printable ASCII characters, not %q", contract.NameOperationBytesMax, name)
	case settings.optional && method.OnFailure == "":
		return misconfigured("the step %q is a transaction, which cannot be optional; remove Optional", name)
	}
	step, goroutine := stepName{name, a.downstreamKey + call.StepSuffix(settings.ids)}, call.GoroutineID()
	if err := a.take(ctx, step, goroutine); err != nil {
		return err
	}
	succeeded, started := false, true
	defer func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		delete(a.running, goroutine)
		a.taken[step] = succeeded
		if delete(a.failed, step); !succeeded {
			a.failed[step] = started
		}
		if !started && ErrorCode(err) == CodeUnrecorded {
			a.unrecorded = err
		}
	}()

	client, params := a.client.withMethod(method), a.params
	client.stepOf = &stepOf{Record: a.request.Record, Fence: a.request.Fence, Optional: settings.optional}
	params.Operation, params.Key = step.name, step.key
	started, err = do(context.WithValue(ctx, call.InStepKey{}, runningStep{a, name}), client, params)
	succeeded = err == nil
	if a.route != nil && !started && ErrorCode(err) == CodeIndeterminate && details(err).Reason == "restored" {
		a.route.HeldStep.Store(&name)
	}
	return err
}

func (a *stepAttempt) take(ctx context.Context, step stepName, goroutine string) error {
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
func (a *stepAttempt) complete(claim *Claim, outcome Outcome) error {
	reason := contract.StepOpen
	a.mu.Lock()
	isOpen, unreached := false, a.unreached
	for _, started := range a.failed {
		isOpen = isOpen || !started || outcome.Status < 400
	}
	a.mu.Unlock()
	switch {
	case isOpen:
	case len(unreached) > 0:
		reason = strings.ReplaceAll(contract.StepSkipped, "{value}", unreached[0].name)
	default:
		if err := claim.complete(outcome, false); ErrorCode(details(err).Err) != "wrong_state" || claim.cancelled.Load() {
			return err
		}
	}
	claim.suspend(reason, true)
	return &Error{
		Code: CodeIndeterminate, Message: "the request is unfinished (retry with the same key): " + reason, Reason: reason,
		MayRunAgain: true, RetryAfter: millis(contract.DefaultRetryAfterMs), Err: call.ErrUnfinished, record: a.request.Record,
	}
}
