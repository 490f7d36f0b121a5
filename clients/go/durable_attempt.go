package semel

// Drives the protocol through one attempt at a call, by its caller or by a worker. See conformance/durable.md.

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/semel-db/semel/clients/go/internal/attempt"
	"github.com/semel-db/semel/clients/go/internal/attempt/protocol"
	"github.com/semel-db/semel/clients/go/internal/call"
)

// A durableAttempt is the [attempt.Owner] of a call and its steps.
type durableAttempt struct {
	client *Client
	driver *attempt.Driver
	// stop ends when the call should be left to another process.
	stop     context.Context
	call     *lane
	function call.Function
	labels   labelSet
	results  map[string]*Outcome // from the grant, by step

	// The driver's lock guards the rest.
	lanes map[string]*lane

	// ownFailure is the first error, if the protocol knows only that there is one.
	ownFailure    error
	ownFailedStep string
	hasSucceeded  bool // the function has returned a value
	hasRefusal    bool // a step has given it a refusal
	hasBareCall   bool // it has made a call that has no link, and may have taken effect
}

// A lane is what the attempt keeps of one step, or of the call itself. The driver's lock guards what changes.
type lane struct {
	id, name   string
	kind       protocol.Kind
	isOptional bool
	from       place
	claim      claimRequest
	actions    chan protocol.Action // for its goroutine, which has at most one to take

	// work calls the step's function. Only a transaction has settle, which looks for the receipt of a step that is held.
	work   func(context.Context, *lane) (Outcome, error)
	settle func(context.Context, RecordID) error
	check  *check

	grant   *claimAnswer // the last answer to its claim
	owner   *owner
	outcome Outcome
	err     error
	later   *Error                  // why it waits
	cancel  context.CancelCauseFunc // set while its function runs
	event   string                  // the result of its EventRun

	isFenced, hasFoundReceipt bool // what a transaction has found
	hasLinks                  bool // its function has called a durable function
	mayStillRun               bool // its function has failed, and may have left goroutines at work
}

// attempt runs the function under a grant, and returns the recorded outcome. Close has waited for the claim until untrack.
func (f *function) attempt(
	ctx, stop context.Context, untrack func(), request claimRequest, grant *claimAnswer, clock attempt.Clock,
) (Outcome, error) {
	client, own := f.client, newOwner(ctx, f.client, request, grant)
	defer own.track()()
	untrack()

	terms := protocol.Grant{
		Order: stepIDs(grant.Order), Earlier: stepIDs(grant.BegunSteps), OpenReads: stepIDs(grant.OpenReads), MayLackSteps: grant.MayLackSteps,
		TakesReads: grant.TakesReads, TakesReached: grant.TakesReached, HasResult: grant.Nested, Patience: client.store.Timeout.Milliseconds(),
	}
	results := make(map[string]*Outcome, len(grant.Results))
	for _, step := range grant.Results {
		id := stepID(step.Record)
		terms.Results, results[id] = append(terms.Results, id), step.Outcome
	}
	for _, step := range slices.Concat(grant.Order, grant.EarlierSteps) {
		if step.Operation == linkOperation {
			terms.Links = append(terms.Links, stepID(step))
		}
	}
	l := &lane{id: protocol.Call, claim: request, grant: grant, owner: own, actions: make(chan protocol.Action, 1)}
	a := &durableAttempt{client: client, stop: stop, call: l, results: results, lanes: map[string]*lane{l.id: l}}
	a.driver = client.store.NewDriver(stop, a, terms, clock)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	a.driver.Start()
	action := <-l.actions
	if action.Do == protocol.Run {
		a.runFunction(ctx, f)
		action = <-l.actions
	}
	if protocol.Ending(action.What) == protocol.Result {
		return l.outcome, nil
	}
	return Outcome{}, a.callerError(protocol.Ending(action.What))
}

func (a *durableAttempt) runFunction(ctx context.Context, f *function) {
	var outcome Outcome
	err := call.Contain(a.client.logger, func() (err error) {
		if ctx, err = a.client.settings.callContext.around(ctx, cmp.Or(a.call.grant.Context, a.call.claim.Context)); err != nil {
			return err
		}
		// Losing the call's lease cancels nothing: a running step has its own, and the store refuses the next one.
		ctx = context.WithValue(context.WithValue(ctx, call.StepsKey{}, a), labelledKey{}, a)
		ctx = context.WithValue(context.WithValue(ctx, call.FunctionKey{}, &a.function), placeKey{}, place{a, nil, new(branch)})
		outcome, err = f.body(ctx, a.call)
		return err
	})
	if name := map[Code]string{CodeLater: "Later", CodeNeedsPerson: "NeedsPerson"}[ErrorCode(err)]; name != "" {
		err = misconfigured("%s was returned outside a step; return it from the function of a Retry step", name)
	}
	a.driver.Tell(func() {
		if a.hasSucceeded = err == nil; IsDeclined(err) {
			outcome, err = refusalOutcome(details(err).data), nil
		}
		if a.call.outcome, a.call.err = outcome, err; a.driver.Protocol.Failure != "" {
			_, err = a.failure()
		}
		switch {
		case err == nil:
			a.driver.Protocol.Returned(protocol.Result)
		case isMistake(err):
			a.driver.Protocol.Returned(protocol.Code)
		default:
			a.driver.Protocol.Returned(protocol.Error)
		}
	})
}

// isMistake reports whether an error comes back until the code changes. That includes a final answer about another key.
func isMistake(err error) bool {
	e := details(err)
	if e.Code == CodeNoEffect || e.Code == CodeIndeterminate {
		e = details(e.Err)
	} else if e.Code == CodeInvalidArgument {
		return true
	}
	return slices.Contains([]Code{CodeMisconfigured, CodeConflict, CodeExpired, CodeNotStored}, e.Code) ||
		e.Code == codeOtherKey && isMistake(e.Err)
}

// isAboutOtherKey reports whether an attempt's error is an answer that its caller would take for that of its own key.
func isAboutOtherKey(err error) bool {
	e := details(err)
	if e.Code == CodeNoEffect {
		e = details(e.Err)
	}
	return slices.Contains([]Code{CodeConflict, CodeExpired, CodeNotStored, CodeInProgress, CodeIndeterminate, CodePending}, e.Code)
}

// Act, Grant and Lapsed are for the driver.
func (a *durableAttempt) Act(action protocol.Action) {
	if l := a.lanes[action.Step]; action.Do == protocol.Send {
		go a.prepare(l, action)()
	} else {
		a.refuseUnawaited(l, action)
		l.actions <- action
	}
}

// refuseUnawaited holds a call whose function has succeeded before it could see a step's refusal. It needs the lock, under
// which the protocol has not yet completed the call: that waits a moment after the last step.
func (a *durableAttempt) refuseUnawaited(l *lane, action protocol.Action) {
	isRefusal := action.Do == protocol.Give && protocol.Ending(action.What) == protocol.Refusal
	if isRefusal && a.hasSucceeded && a.driver.Protocol.Failure == "" && !a.call.grant.Nested {
		a.ownFailure = misconfigured("the function has returned before the refusal of the step %q; wait for its goroutine", l.name)
		a.driver.Protocol.Failed()
		a.driver.Protocol.Returned(protocol.Code)
	}
}

func (a *durableAttempt) Grant(step string) *attempt.Grant { return &a.lanes[step].owner.Grant }

func (a *durableAttempt) Lapsed(step string, cause error) {
	if l := a.lanes[step]; l.cancel != nil {
		l.cancel(leaseLapsed(storeError(cause)))
	}
}

// Label is for [Label].
func (a *durableAttempt) Label(name, value string) {
	if !a.call.grant.Nested {
		a.labels.add(a.call.owner, name, value)
	}
}

// Refuse ends the attempt with a step's error, even if the function ignores it. It returns the attempt's first error.
func (a *durableAttempt) Refuse(step string, err error) error {
	isLate := false
	a.driver.Tell(func() {
		if a.driver.Protocol.Failure != "" {
			_, err = a.failure()
		} else if isLate = a.driver.Protocol.IsClosed; !isLate {
			a.ownFailure, a.ownFailedStep = err, step
			a.driver.Protocol.Failed()
		}
	})
	if isLate { // Its error probably reaches nobody.
		a.client.logger.Error("semel: a step does not run after its durable function has returned; wait for its goroutine there",
			"operation", a.call.owner.Record.Operation, "downstream_key", a.call.grant.DownstreamKey, "step", step)
	}
	return err
}

var interruptions = map[protocol.Cause]string{
	protocol.CauseHandOver: "this process is shutting down",
	protocol.CauseOrder:    "a step's result arrived from an earlier attempt",
	protocol.CauseStalled:  "a refusal has waited too long for a step beside it",
}

// failure returns why the attempt has failed, and the name of the step that did. It needs the lock.
func (a *durableAttempt) failure() (step string, err error) {
	l := cmp.Or(a.lanes[a.driver.Protocol.FailedStep], a.call)
	switch reason := interruptions[a.driver.Protocol.Failure]; {
	case a.ownFailure != nil:
		return a.ownFailedStep, a.ownFailure
	case a.driver.Protocol.Failure == protocol.CauseSkipped:
		id := a.driver.Protocol.FailedStep
		name := id[:strings.LastIndex(id, " ")]
		return name, misconfigured("Added(%q) was true, but the function has ended without that step; ask only if it comes next", name)
	case reason != "":
		return l.name, &Error{Code: CodeUnavailable, Message: reason, Reason: reason, retryable: true}
	case l.err == nil:
		return l.name, leaseLapsed(nil)
	}
	return l.name, l.err
}

// reason is what the store keeps of the failure. It needs the lock.
func (a *durableAttempt) reason() string {
	step, err := a.failure()
	switch {
	case a.driver.Protocol.Failure == protocol.CauseLater:
		return fmt.Sprintf("the step `%s` waits for its outcome", step)
	case ErrorCode(err) == CodeNeedsPerson:
		return fmt.Sprintf("the step `%s` is held: %s", step, details(err).Reason)
	case step != "":
		return a.explain(fmt.Sprintf("the step `%s`", step), err)
	}
	return a.explain("the function", err)
}

// explain describes the innermost cause of an error.
func (a *durableAttempt) explain(subject string, err error) string {
	for e, ok := err.(*Error); ok; e, ok = err.(*Error) {
		if err = e.Err; err == nil && e.Code == CodeExpired { // Its reason alone would not say that it is about a key.
			return subject + " failed: " + e.Message
		} else if err == nil {
			return cmp.Or(e.Reason, subject+" failed: "+e.Message)
		}
	}
	return subject + " failed: " + describe(err, a.client.settings.failureText)
}

// callerError gives the caller the error itself only if the store has freed the key.
func (a *durableAttempt) callerError(ending protocol.Ending) error {
	a.driver.Lock()
	_, err := a.failure()
	own, reason, answer, cause, step := a.call.owner, a.reason(), cmp.Or(a.call.owner.ended.Load(), &ownerAnswer{}), a.driver.Protocol.Failure, a.driver.Protocol.FailedStep
	a.driver.Unlock()
	if own.cancelled.Load() || cause == protocol.CauseLease && own.lostToCancel(err) {
		return own.cancelledError()
	}
	if cause == protocol.CauseStore && step == protocol.Call && isTemporary(err) {
		reason = "its result is not recorded yet"
	}
	if cause != protocol.CauseLater && cause != protocol.CauseHandOver {
		own.warn("an attempt at a durable function failed", "reason", reason, "error", err)
	}
	switch code := ErrorCode(err); {
	case ending != protocol.Freed:
		open := pending(own.id(), reason, err).answered(ending == protocol.Pending, answer.openCall)
		open.hidesCause = true
		return open
	case isAboutOtherKey(err):
		return &Error{Code: codeOtherKey, Message: "this call has had no effect, because of the answer about another key", Err: err}
	// Unwrapped, these would free an outer key, or say that this call has ended.
	case IsNoEffect(err), code == CodeDeclined, code == CodeLater:
		return &Error{Code: CodeNoEffect, Message: "the function failed without effect", Err: err}
	// Unwrapped, this would say that an effect may have come before it.
	case code == CodeLeaseLapsed:
		return &Error{Code: CodeUnavailable, Message: "this call has had no effect", Err: err, retryable: true}
	}
	return err
}

func pending(id RecordID, reason string, cause error) *Error {
	e := &Error{Code: CodePending, Reason: reason, Err: cause, record: id}
	if found := details(cause); found.held != "" {
		e.held, e.step = found.held, found.step
	}
	return e.answered(false, openCall{})
}

var activityReasons = map[Activity]string{
	ActivityQueued: "it is queued, and no attempt is running", ActivityRunning: "another attempt is running",
	ActivityWaiting: "a step waits for its outcome", ActivityHeld: "it waits for a person",
}

// answered adds to a pending call's error what the store has said, and words it accordingly.
func (e *Error) answered(isAccepted bool, call openCall) *Error {
	waits := call.Waiting
	e.held, e.waiting, e.stepItems = cmp.Or(call.Held, e.held), waits, call.StepItems
	e.isAccepted = isAccepted || call.Accepted || e.held != "" || !waits.Until.IsZero()
	switch {
	case e.held != "":
		e.activity = ActivityHeld
	case !waits.Until.IsZero():
		e.activity = ActivityWaiting
	case activityReasons[call.Activity] != "":
		e.activity = call.Activity
	}
	// While an attempt runs, the store's hint is the rest of its lease, and most attempts end far sooner.
	if e.activity == ActivityQueued || e.activity == ActivityWaiting {
		e.RetryAfter = millis(call.RetryAfterMS)
	}
	switch e.Message = "the call has not finished (" + e.Reason + "); "; {
	case e.held != "":
		e.Message += "it is held (" + e.held + "); " + findHeld
	case !waits.Until.IsZero():
		e.Message += "it waits until " + waits.Until.Format(time.RFC3339) + ", or for a wake"
	case e.isAccepted:
		e.Message += "a worker goes on"
	default:
		e.Message += "a worker goes on if the store has the call, and only a retry with the same key makes sure"
	}
	return e
}
