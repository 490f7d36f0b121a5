package semel

// One attempt at a call of a durable function, by its caller or by a worker. See conformance/durable.md.

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
)

// pollInterval paces the waits for steps that are under way, and for a worker's free slot.
const pollInterval = 10 * time.Millisecond

// A function is a durable function without its types.
type function struct {
	client *Client
	names  []string // its own, and then the former ones
	body   func(ctx context.Context, claim *Claim, kept string) (Outcome, error)
}

func (f *function) claimRequest(id RecordID, fingerprints []fingerprint.Fingerprint) claimRequest {
	return claimRequest{
		Record: id, Fingerprints: fingerprints, known: fingerprints, AttemptID: newUUID(),
		Steps: true, Durable: true, Service: f.client.recovery.Service,
	}
}

func pending(id RecordID, reason string, cause error) error {
	e := &Error{Code: CodePending, Message: "the call is pending (" + reason + ")", Reason: reason, Err: cause, record: id}
	if found := details(cause); found.held != "" {
		e.held, e.step, e.RetryAfter = found.held, found.step, found.RetryAfter
	} else {
		e.Message += "; a worker goes on if the store has the call, and only a retry with the same key makes sure"
	}
	return e
}

type durableAttempt struct {
	claim      *Claim // If it is nested, the call has its result, and only optional steps are left.
	held       atomic.Pointer[heldCompletion]
	reads      waitingReads
	takesReads bool
	succeeded  atomic.Bool // the function has returned a value

	mu         sync.Mutex
	underWay   int
	ended      bool
	failure    error // the first of any step
	failedStep string
}

// attempt runs the function under a grant, and returns the recorded outcome.
func (f *function) attempt(
	ctx context.Context, request claimRequest, grant *claimAnswer, claimedAt time.Time, kept string,
) (outcome Outcome, err error) {
	claim := newClaim(ctx, f.client, request, grant)
	f.client.reports.track(claim)
	defer f.client.reports.untrack(claim)
	defer claim.end(nil)
	if !grant.Durable {
		claim.abandon()
		return outcome, misconfigured(noDurableFunctions)
	}
	a, steps := &durableAttempt{claim: claim, takesReads: grant.TakesReads}, newStepAttempt(claim, nil, nil)
	steps.durable = a
	if !claim.nested {
		if err := claim.begin(ctx, request, claimedAt); err != nil {
			if claim.lostToCancel(err) {
				return outcome, claim.cancelledError()
			}
			// A report would free the key. Without one, a worker takes over when the lease ends.
			return outcome, pending(claim.grant.Record, "it could not start", err)
		}
		ctx = claim.labelling(ctx)
	}
	// Losing the call's lease cancels nothing: a running step has its own, and the store refuses the next one.
	ctx, cancel := context.WithCancel(context.WithValue(ctx, call.StepsKey{}, steps))
	defer cancel()
	err = call.Contain(f.client.logger, func() (err error) {
		outcome, err = f.body(context.WithValue(ctx, call.FunctionKey{}, new(call.Function)), claim, kept)
		a.succeeded.Store(err == nil)
		return err
	})
	if IsDeclined(err) {
		outcome, err = refusalOutcome(details(err).data), nil
	}
	if err = cmp.Or(a.awaitSteps(), err); err != nil {
		return outcome, a.fail(err)
	}
	if claim.nested {
		return outcome, nil
	}
	return a.complete(outcome)
}

// step runs a step. Any error but a refusal ends the attempt, even if the function ignores it.
func (a *durableAttempt) step(name string, run func() error) (err error) {
	a.mu.Lock()
	if a.failure != nil || a.ended {
		defer a.mu.Unlock()
		if a.failure == nil {
			a.logUnawaited(name, "does not run")
		}
		return cmp.Or(a.failure, misconfigured("the step %q comes after its function has ended; wait for it there", name))
	}
	a.underWay++
	a.mu.Unlock()
	defer func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		if a.underWay--; a.failure == nil && err != nil && !IsDeclined(err) {
			a.failure, a.failedStep = err, name
		}
	}()
	defer call.Recover(a.claim.client.logger) // The step may run in another goroutine.
	err = call.ErrPanicked                    // unless run returns
	if err = run(); IsDeclined(err) && a.succeeded.Load() {
		a.logUnawaited(name, "was declined")
	}
	return err
}

// logUnawaited reports a step whose error probably reaches nobody.
func (a *durableAttempt) logUnawaited(step, fate string) {
	a.claim.client.logger.Error("semel: a step "+fate+" after its durable function has returned; wait for its goroutine there",
		"operation", a.claim.ID.Operation, "downstream_key", a.claim.DownstreamKey, "step", step)
}

// awaitSteps waits for the steps that are under way and for those that follow at once. It returns the first failure.
func (a *durableAttempt) awaitSteps() error {
	for wasBusy := false; ; time.Sleep(pollInterval) {
		a.mu.Lock()
		a.ended, wasBusy = a.underWay == 0 && !wasBusy, a.underWay > 0
		if a.mu.Unlock(); a.ended {
			return a.failure
		}
	}
}

// mayRead reports whether a step can run without this claim.
func (a *durableAttempt) mayRead(step claimRequest) bool {
	return a.takesReads && step.OnFailure == OnFailureRetry && !step.StepOf.Optional &&
		len(a.reads.list()) < maxWaitingReads && a.claim.Check() == nil
}

// runUnclaimed calls the function of a retry step. The store does not know of the step, so an error is not reported.
func runUnclaimed(ctx context.Context, step *Claim, read func(context.Context, *Claim) (Outcome, error)) (Outcome, error) {
	step.client.stepOf.Labels = nil // They wait for a later write, and must not count as sent.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	switch outcome, err := read(ctx, step); {
	case err == nil:
		return outcome, nil
	case IsDeclined(err):
		return refusalOutcome(details(err).data), nil
	default:
		return outcome, failedWithoutEffect(err)
	}
}

// claimStep repeats a claim while the store makes it wait for the steps beside it.
func (a *durableAttempt) claimStep(ctx context.Context, request *claimRequest, _ time.Duration) (answer *claimAnswer, err error) {
	client := a.claim.client
	for deadline := time.Now().Add(client.timeout); err == nil; {
		reads := a.reads.list()
		err = a.held.Load().sendWith(func(after *ownerRequest) (err error) {
			request.After, request.Reads = after, reads
			answer, err = client.claim(ctx, request, 0)
			request.After, request.Reads = nil, nil
			return err
		})
		if err == nil && answer.Answer == "new" {
			a.reads.remove(reads)
		}
		if err != nil || Code(answer.Answer) != CodeInProgress || time.Now().After(deadline) {
			break
		}
		sleep(ctx, min(max(pollInterval, millis(answer.RetryAfterMS)), time.Until(deadline)))
		a.mu.Lock()
		err = a.failure
		a.mu.Unlock()
	}
	return answer, err
}

// completeStep records a step's outcome, or holds it back for the next write. It returns what a replay would.
func (a *durableAttempt) completeStep(step *Claim, outcome Outcome, foundReceipt bool) (Outcome, error) {
	outcome = withinLimit(outcome)
	a.mu.Lock()
	holds := a.underWay == 1 && !a.claim.nested && !foundReceipt && len(outcome.Body) <= maxHeldBytes && step.Check() == nil
	if holds {
		a.held.Store(holdBack(step, outcome))
	}
	if a.mu.Unlock(); !holds {
		if err := step.complete(outcome, false); err != nil {
			return outcome, err
		}
	}
	return asStored(step, outcome)
}

func withinLimit(outcome Outcome) Outcome {
	if len(outcome.Body) > contract.DefaultOutcomeBytesMax {
		return NotStored()
	}
	return outcome
}

func asStored(claim *Claim, outcome Outcome) (Outcome, error) {
	switch {
	case !claim.dropped.Load() && outcome.Headers[notStoredHeader] == "":
		return outcome, nil
	case outcome.isRefusal():
		return refusalOutcome("null"), nil
	}
	return outcome, &Error{Code: CodeNotStored, Message: notStoredMessage + "; return an id, or plain data of up to 1 MiB"}
}

func (a *durableAttempt) complete(outcome Outcome) (Outcome, error) {
	outcome = withinLimit(outcome)
	claim, client, reads := a.claim, a.claim.client, a.reads.list()
	err := a.held.Load().sendWith(func(after *ownerRequest) error {
		if after == nil {
			return client.reports.deliver(claim.completeReport(outcome, reads...), client.timeout)
		}
		request := claim.grant
		request.Outcome, request.Labels, request.After, request.Reads = &outcome, claim.outcomeLabels(), after, reads
		return client.call(claim.ctx, "complete", request, nil)
	})
	if isTemporary(err) {
		return outcome, pending(claim.grant.Record, "its result is not recorded yet", err)
	} else if err != nil {
		return outcome, a.fail(err)
	}
	return asStored(claim, outcome)
}

// fail suspends the call. Its caller gets the error itself only if the store has freed the key.
func (a *durableAttempt) fail(err error) error {
	reason := a.reason(err)
	if a.claim.warn("an attempt at a durable function failed", "reason", reason, "error", err); !a.claim.nested {
		_ = a.held.Load().sendAlone() // It is queued or logged if it fails.
		a.claim.suspend(reason, true)
	}
	switch code := ErrorCode(err); {
	case a.claim.cancelled.Load():
		return a.claim.cancelledError()
	case !a.claim.freed.Load():
		return pending(a.claim.grant.Record, reason, err)
	// Unwrapped, these would free an outer key, or say that this call has ended.
	case IsNoEffect(err), code == CodeDeclined, code == CodeNotStored, code == CodeExpired:
		return &Error{Code: CodeNoEffect, Message: "the function failed without effect", Err: err}
	}
	return err
}

func (a *durableAttempt) reason(err error) string {
	where := "the function"
	if a.failure != nil {
		where = fmt.Sprintf("the step `%s`", a.failedStep)
	}
	for e, ok := err.(*Error); ok; e, ok = err.(*Error) {
		if err = e.Err; err == nil {
			return cmp.Or(e.Reason, where+" failed: "+e.Message)
		}
	}
	return where + " failed: " + describe(err, a.claim.client.settings.failureText)
}
