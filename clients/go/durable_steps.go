package semel

// What each kind of step does in a durable function.

import (
	"cmp"
	"context"
	"errors"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/semel-db/semel/clients/go/internal/attempt/protocol"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/jsonvalue"
	"github.com/semel-db/semel/clients/go/internal/stored"
)

const (
	// maxCarriedBytes is the largest result that travels with a later write.
	maxCarriedBytes = 16 << 10
	// innerWait is for an inner call in another tenant or cluster. Otherwise the store makes a call due when its inner one ends.
	innerWait = time.Minute
	// siblingPause lets a goroutine that has just been started reach its step, before a wait ends the attempt.
	siblingPause = time.Millisecond
)

// errPaused ends a step with items between two of them.
var errPaused = errors.New("the attempt can start no further item")

var stepKinds = map[OnFailure]protocol.Kind{
	OnFailureRetry: protocol.Retry, OnFailureHold: protocol.Once, OnFailureResend: protocol.Resend, "": protocol.Transaction,
}

// A place is where in a durable function a context belongs. It is zero outside one.
type place struct {
	attempt *durableAttempt
	step    *lane // the one whose function has the context, or nil
	branch  *branch
}

func (p place) inProtocol() protocol.Place {
	return protocol.Place{IsBeside: p.branch.parent != nil, IsEnclosed: p.step != nil}
}

type placeKey struct{}

func placeOf(ctx context.Context) place {
	if step := call.FunctionFrom(ctx).Enclosing(); step != nil {
		ctx = step
	}
	found, _ := call.Value(ctx, placeKey{}).(place)
	return found
}

func stepID(id RecordID) string { return id.Operation + " " + id.Key }

func stepIDs(records []RecordID) (ids []string) {
	for _, record := range records {
		ids = append(ids, stepID(record))
	}
	return ids
}

// Client and Commit are for package receipt.
func (a *durableAttempt) Client() *Client { return a.client }

func (a *durableAttempt) Commit(
	ctx context.Context, name string, options []StepOption,
	commit func(context.Context, *call.Grant) (Outcome, error), settle func(context.Context, RecordID) error, result any,
) error {
	l, err := a.newStep(ctx, step{name: name, options: options})
	if err != nil {
		return err
	}
	l.settle, l.work = settle, func(ctx context.Context, l *lane) (Outcome, error) {
		grant := call.Grant{
			Operation: name, DownstreamKey: l.grant.DownstreamKey, Fence: l.grant.Fence, Recovering: l.grant.Recovering,
			Fingerprints: l.claim.Fingerprints, Check: func() error { return confirmLease(a.driver, l.id) }, MayRepeat: func() error { return a.mayRepeat(l) },
		}
		outcome, err := commit(ctx, &grant)
		a.driver.Lock()
		defer a.driver.Unlock()
		if l.isFenced, l.hasFoundReceipt = grant.Fenced, grant.ReceiptFence != grant.Fence; l.grant.WantsReceiptFence {
			l.owner.receiptFence = &grant.ReceiptFence
		}
		return outcome, err
	}
	return a.runInto(ctx, l, result)
}

// mayRepeat leaves it to a new attempt, in which the store checks that an inner call has the same key.
func (a *durableAttempt) mayRepeat(l *lane) error {
	a.driver.Lock()
	defer a.driver.Unlock()
	if l.hasLinks {
		return call.Reason("it was rolled back after it had called a durable function")
	}
	return nil
}

func (a *durableAttempt) runStep(ctx context.Context, s step) (hasValue bool, err error) {
	l, err := a.newStep(ctx, s)
	if err != nil {
		return false, err
	}
	l.work = func(ctx context.Context, l *lane) (Outcome, error) {
		if err := s.effect(ctx, l.grant.DownstreamKey); err != nil {
			return Outcome{}, err
		}
		return l.owner.storable(s.result), nil
	}
	err = a.runInto(ctx, l, s.result.pointer())
	return err == nil && !l.isOptional, err
}

// storable never fails, because an effect may have happened.
func (o *owner) storable(result stepResult) Outcome {
	outcome := o.orNotStored(result.encode())
	if len(outcome.Body) > contract.DefaultOutcomeBytesMax {
		return NotStored()
	}
	if outcome.Headers[notStoredHeader] == "" {
		jsonvalue.Describe(result.pointer(), outcome.Body, outcome.Headers)
	}
	return outcome
}

func (a *durableAttempt) newStep(ctx context.Context, s step) (*lane, error) {
	settings, err := s.settings()
	if err == nil && settings.check != nil {
		err = settings.check.fits(s)
	}
	from := placeOf(ctx)
	if from.attempt != a { // The context has been made from another one's values.
		from = place{a, nil, new(branch)}
	}
	if err == nil && from.step == nil && a.function.Encloses(ctx) {
		err = misconfigured("a rollback would not undo the step %q; make the transaction around it a step of its own", s.name)
	}
	if err = cmp.Or(err, a.checkContext(ctx)); err != nil {
		return nil, a.Refuse(s.name, err)
	}
	l := a.newLane(from, s.name, settings.ids, stepKinds[s.method.OnFailure])
	l.isOptional, l.claim.StepOf.Optional, l.check = settings.optional, settings.optional, settings.check
	l.claim.OnFailure = cmp.Or(s.method.OnFailure, OnFailureReceipt)
	l.claim.ResendForS = inUnits(s.method.ResendFor.Truncate(time.Second), time.Second) // A longer window is unsafe.
	if id := cut(strings.Join(settings.ids, ", "), contract.LimitLabelBytes); id != "" && (l.kind == protocol.Once || l.kind == protocol.Resend) {
		l.claim.Labels = map[string]string{"id": id} // The key has only a digest, which tells a person nothing.
	}
	if l.check != nil {
		l.claim.SettlesAfterMS = delayMillis(l.check.settlesAfter)
	}
	return l, nil
}

// checkContext refuses a context that has ended, unless that may be the work of a refusal, as in an errgroup. Which steps
// had started by then differs between attempts, so all of them run.
func (a *durableAttempt) checkContext(ctx context.Context) error {
	a.driver.Lock()
	defer a.driver.Unlock()
	if err := ctx.Err(); err == nil || a.driver.Protocol.IsClosed || err == context.Canceled && (a.hasRefusal || IsDeclined(context.Cause(ctx))) {
		return nil
	}
	return canceled(ctx)
}

func (a *durableAttempt) stepRecord(name string, ids []string) RecordID {
	return RecordID{Tenant: a.call.owner.Record.Tenant, Operation: name, Key: a.call.grant.DownstreamKey + stored.StepSuffix(ids)}
}

func (a *durableAttempt) newLane(from place, name string, ids []string, kind protocol.Kind) *lane {
	request, id := a.call.owner.request(), a.stepRecord(name, ids)
	l := &lane{id: stepID(id), name: name, kind: kind, from: from, grant: &claimAnswer{}, actions: make(chan protocol.Action, 1)}
	l.claim = claimRequest{
		Record: id, Fingerprints: a.call.claim.Fingerprints, AttemptID: newUUID(), Service: a.client.recovery.Service,
		StepOf: &stepOf{Record: request.Record, Fence: request.Fence},
	}
	l.owner = newOwner(withOperation(a.call.owner.Ctx, name), a.client, l.claim, l.grant)
	return l
}

// runInto runs or replays a step, and decodes what every attempt gets, the first one too.
func (a *durableAttempt) runInto(ctx context.Context, l *lane, result any) error {
	if err := a.begin(l); err != nil {
		return err
	}
	outcome, err := a.run(ctx, l)
	if err != nil || l.isOptional {
		return err
	}
	err = decodeStep(outcome, result)
	if l.kind == protocol.Transaction && err == nil && outcome.Headers[notStoredHeader] != "" {
		const format = "the function of the step %q has ended its transaction early, so some of its writes may be missing; " +
			"repair them, and replace the step with a Retry of the same name that returns struct{}"
		err = misconfigured(format, l.name)
	} else if ErrorCode(err) == CodeNotStored {
		err = notStoredStep(l.name, err)
	} else if err == nil && outcome.Headers[valueHeader] != "" { // Any other JSON may never have had the declared members.
		if renamed := jsonvalue.CheckMembers(result, outcome.Body, outcome.Headers); renamed != nil {
			err = misconfigured("the result of the step %q %v", l.name, renamed)
		}
	}
	if err != nil && !IsDeclined(err) {
		reflect.ValueOf(result).Elem().SetZero()
		return a.Refuse(l.name, err)
	}
	return err
}

// run carries out the actions of a lane that has begun, on the goroutine that waits for it.
func (a *durableAttempt) run(ctx context.Context, l *lane) (Outcome, error) {
	startedAt, action := time.Now(), <-l.actions
	for ; action.Do == protocol.Run; action = <-l.actions {
		a.perform(ctx, l)
	}
	a.driver.Lock()
	given, outcome, err, event, own := protocol.Ending(action.What), l.outcome, l.err, l.event, l.owner
	if given == protocol.Error && err == nil {
		_, err = a.failure()
	}
	a.hasRefusal = a.hasRefusal || given == protocol.Refusal
	a.driver.Unlock()

	if l.kind != protocol.Link {
		a.client.telemetry.emit(own.Ctx, EventRun, "run", cmp.Or(event, runResult(false, err)), startedAt)
	}
	switch {
	case given == protocol.Error:
		return Outcome{}, err
	case given == protocol.Nothing && (err != nil || outcome.isRefusal()):
		a.client.logger.Warn("semel: the request goes on without an optional step", "step", l.name, "error", cmp.Or(err, declined(outcome.Body)))
	}
	return outcome, nil
}

func (a *durableAttempt) begin(l *lane) error {
	isFirstFailure, err := false, error(nil)
	rejection := a.driver.Tell(func() {
		if a.lanes[l.id] == nil && !a.driver.Protocol.IsClosed {
			a.lanes[l.id] = l
		}
		isFirstFailure = a.driver.Protocol.Failure == ""
		why := a.driver.Protocol.Begin(l.id, l.kind, l.isOptional, l.from.inProtocol())
		if a.driver.Protocol.Failure != protocol.CauseMisuse || !isFirstFailure {
			return
		}
		if err = misconfigured("the request has two steps %q; in a loop, give each item its own semel.StepID", l.name); l.from.step != nil {
			err = misconfigured("the step %q is inside the step %q; call one after the other", l.name, l.from.step.name)
		} else if why == "unexpected" {
			err = misconfigured(addedRejections[why], l.name)
		}
		a.ownFailure, a.ownFailedStep = err, l.name
	})
	if rejection == "" || err != nil {
		return err
	}
	return a.Refuse(l.name, misconfigured("the step %q comes after its function has ended; wait for it there", l.name))
}

// perform calls a step's function or its check, and reports how that has ended, also after a panic or runtime.Goexit.
//
// The function keeps its context's deadline, and is not canceled with it. Otherwise the failure of a sibling in an errgroup
// would leave it in doubt.
func (a *durableAttempt) perform(ctx context.Context, l *lane) {
	ctx, release := call.KeepDeadline(ctx)
	defer release()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	ctx = context.WithValue(context.WithValue(ctx, call.InStepKey{}, l), placeKey{}, place{a, l, l.from.branch})

	a.driver.Lock()
	terms, isClaimed := l.grant.Check, l.grant.Fence != 0
	l.grant.Check, l.cancel, l.err, l.later = nil, cancel, nil, nil
	if l.kind != protocol.Link {
		l.from.branch.running = append(l.from.branch.running, l)
	}
	a.driver.Unlock()
	outcome, finding, err := Outcome{}, protocol.Undecided, error(call.ErrPanicked)
	defer a.driver.Tell(func() {
		l.cancel, l.outcome = nil, outcome
		l.from.branch.running = slices.DeleteFunc(l.from.branch.running, func(other *lane) bool { return other == l })
		if terms != nil {
			a.checked(l, *terms, finding, err)
		} else {
			l.mayStillRun = ctx.Err() != nil || errors.Is(err, call.ErrMayStillRun)
			a.ended(l, err)
		}
	})
	defer call.Recover(a.client.logger)
	switch {
	case ctx.Err() != nil:
		err = NoEffect(ctx.Err())
	case terms == nil:
		// The protocol can't see goroutines. If a step is claimed, they have the time of that write.
		if outcome, err = l.work(ctx, l); !isClaimed && ErrorCode(err) == CodeLater {
			time.Sleep(siblingPause)
		}
	case l.check == nil:
		err = misconfigured("the step %q has an unknown outcome, and this code has no check for it; restore that", l.name)
	default:
		outcome, finding, err = l.check.ask(ctx, l.owner)
	}
}

// ended tells the protocol how a step's function has ended. It needs the lock.
func (a *durableAttempt) ended(l *lane, err error) {
	if IsDeclined(err) {
		l.outcome, err = refusalOutcome(details(err).data), nil
	}
	if l.later, err = l.waitFor(err); l.later != nil && l.kind == protocol.Retry && !l.isOptional {
		if refusal := l.from.branch.refusal(); refusal != nil { // It would be abandoned at once.
			l.outcome, l.later, err = *refusal, nil, nil
		}
	}
	ending, event := protocol.Result, "ran"
	switch {
	case l.later != nil:
		ending, event, l.err = protocol.Later, "waiting", err
	case err == nil && l.outcome.isRefusal():
		ending = protocol.Refusal
	case err == nil:
	case l.kind == protocol.Link:
		if ending, l.err = protocol.NoEffect, err; ErrorCode(err) == CodePending {
			ending = protocol.Error
		}
	case err == errPaused:
		ending, event = protocol.Paused, "failed"
	case l.kind == protocol.Each && ErrorCode(err) != CodeNeedsPerson:
		ending, event, l.err = protocol.Error, "failed", err
	case ErrorCode(err) == CodeNeedsPerson:
		ending, event, l.err = protocol.NeedsPerson, "failed", NeedsPerson(details(err).Reason)
	case IsNoEffect(err), l.kind == protocol.Retry:
		ending, event, l.err = protocol.NoEffect, "no_effect", failedWithoutEffect(err)
	default:
		ending, event = protocol.Error, "failed"
		l.err = l.owner.indeterminate(err)
	}
	if l.event = event; l.isOptional && err == call.ErrPanicked && a.driver.Protocol.Failure == "" {
		a.ownFailure, a.ownFailedStep = err, l.name
		a.driver.Protocol.Failed()
	}
	a.driver.Protocol.Ended(l.id, ending, len(l.outcome.Body) <= maxCarriedBytes && !l.hasFoundReceipt)
}

// waitFor returns the wait that a step's error asks for, if any. It replaces the error if the step cannot wait.
func (l *lane) waitFor(err error) (*Error, error) {
	later := details(err)
	isInner := later.Code == CodePending && !later.waiting.Until.IsZero() && (l.hasLinks || l.kind == protocol.Link)
	if isInner {
		later = Error{RetryAfter: innerWait, data: later.waiting.Data}
	}
	switch isEffect := l.kind == protocol.Once || l.kind == protocol.Resend; {
	case !isInner && later.Code != CodeLater:
		return nil, err
	case !isInner && l.kind == protocol.Transaction && IsNoEffect(err):
		return nil, NoEffect(misconfigured("the transaction %q returned Later; wait in a Retry step", l.name))
	case isEffect && l.check == nil && later.RetryAfter >= time.Duration(l.claim.ResendForS)*time.Second:
		const format = "the step %q returned Later, but cannot be sent again by then; give it a Check, or return an id and wait in a Retry step"
		return nil, misconfigured(format, l.name)
	}
	return &later, err
}
