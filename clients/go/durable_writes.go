package semel

// Turns the protocol's writes into requests to the store, and the store's answers into the protocol's.

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/protocol"
)

const (
	minRenewalTimeout = time.Second
	// maxSettleTries bounds how often a transaction that is held is claimed again after a look at its receipt.
	maxSettleTries = 6
)

// stored is [claimAnswer.result], except that a completed record without a value is no error.
func (a *claimAnswer) stored(request claimRequest) (Outcome, error) {
	result, err := a.result(request)
	if ErrorCode(err) == CodeNotStored {
		return NotStored(), nil
	}
	return result.Value, err
}

func answerTo(err error) protocol.Answer {
	switch {
	case err == nil:
		return protocol.OK
	case isTemporary(err):
		return protocol.Lost
	}
	return protocol.Refused
}

// prepare builds a write under the lock, and returns the function that sends it and reports its answer.
func (a *attempt) prepare(l *lane, write protocol.Action) (send func()) {
	own, grant, timeout := l.owner, l.grant, a.client.timeout
	switch write.What {
	case "claim":
		request, stepOf := l.claim, *l.claim.StepOf
		request.StepOf, stepOf.Labels = &stepOf, a.labels.unsent()
		request.After, request.Reads = a.carried(write)
		return func() { a.claim(own.ctx, l, request) }
	case "renew":
		return func() {
			lease, err := a.renew(own, grant)
			a.tell(func() {
				l.err = cmp.Or(err, l.err)
				a.protocol.Answered(l.id, answerTo(err), lease)
			})
		}
	}
	r, answer := a.report(l, write), ownerAnswer{}
	if write.What == "complete" && l != a.call && !a.protocol.IsGiven(l.id) {
		timeout = a.client.recordTimeout
	}
	return func() {
		err := r.send(func(verb string, request, _ any) error {
			return a.client.transport.call(own.ctx, timeout, verb, request, &answer)
		})
		result := answerTo(err)
		isBlamed := result == protocol.Refused && write.After == "" // Otherwise each part is sent again alone.
		if isBlamed {
			a.client.reports.followUp(r, err)
		}
		a.tell(func() {
			switch {
			case write.What != "complete" && l == a.call:
				if a.suspension = answer; answer.State == "absent" {
					result = protocol.KeyFreed
				}
			case write.What != "complete":
			case own.dropped.Load():
				l.outcome = l.outcome.withoutValue()
			case l != a.call && err != nil:
				l.err = own.unrecorded(err)
			case isBlamed || result == protocol.Lost:
				l.err = err
			}
			a.protocol.Answered(l.id, result, 0)
		})
	}
}

func (a *attempt) carried(write protocol.Action) (after *ownerRequest, reads []*stepRead) {
	if l := a.lanes[write.After]; l != nil {
		outcome := l.outcome
		request := l.owner.withOutcome(l.owner.grant, &outcome)
		after = &request
	}
	for _, id := range write.Reads {
		l := a.lanes[id]
		outcome := l.outcome
		reads = append(reads, &stepRead{l.claim.Record, l.claim.Fingerprints, &outcome})
	}
	return after, reads
}

// report builds a complete, a release or a suspend. It needs the lock.
func (a *attempt) report(l *lane, write protocol.Action) *report {
	request := l.owner.grant
	request.Checked = write.Ending == "checked"
	if write.What == "complete" {
		if request.After, request.Reads = a.carried(write); l == a.call {
			request.Labels = a.labels.all()
		}
		return l.owner.completion(l.outcome, request)
	}
	why := "the step was never started"
	if l.err != nil {
		why = a.explain("the handler", l.err)
	}
	switch {
	case l == a.call:
		request.Reason, request.InFlight, request.Ended = statement(a.reason()), true, true
		request.Ending, request.Labels = write.Ending, a.labels.unsent()
		if write.Ending == "" && a.hasBareCall {
			request.Ending = "keep"
		} else if write.Ending == "wait" {
			request.WaitData = a.waitData()
		}
	case request.Checked:
		request.Evidence, l.claim.AttemptID = "the step's check has found no effect", newUUID() // It is claimed anew.
	case write.What == "release":
		request.Evidence, request.Fenced = statement(why), l.isFenced
	default:
		request.Reason, request.InFlight, request.Ended = statement(why), true, !l.mayStillRun
	}
	if hint := (noEffect{}); l == a.call {
	} else if l.later != nil {
		delay := delayMillis(l.later.RetryAfter)
		request.LaterMS = &delay
	} else if errors.As(l.err, &hint) {
		request.RetryAfterMS = delayMillis(hint.retryAfter)
	}
	return &report{owner: l.owner, verb: write.What, bytes: len(why) + len(request.WaitData), send: func(call caller) error {
		return call(write.What, request, nil)
	}}
}

// waitData returns the data of a step that waits. Every attempt chooses the same one among the same steps.
func (a *attempt) waitData() (data string) {
	for _, id := range append([]string{a.protocol.FailedStep}, slices.Sorted(maps.Keys(a.lanes))...) {
		if l := a.lanes[id]; l.later != nil {
			data = cmp.Or(data, l.later.data)
		}
	}
	return data
}

func (a *attempt) claim(ctx context.Context, l *lane, request claimRequest) {
	var outcome Outcome
	var answer *claimAnswer
	var err error
	for try := 0; ; try++ {
		if answer, err = a.client.claim(ctx, &request, 0); err != nil || l.settle == nil || try == maxSettleTries {
			break
		}
		if Code(answer.Answer) != CodeIndeterminate || slices.Contains(call.PathHolds, answer.Held) {
			break
		}
		if l.settle(ctx, answer.record(request)) != nil {
			break
		}
	}
	isAtFault := request.After == nil || isTemporary(err) // Otherwise each part is sent again alone.
	request.After, request.Reads = nil, nil
	result, duration := answerTo(err), uint32(0)
	switch failure := details(err); {
	case failure.MayHaveApplied && failure.Code != CodeClusterChanged && isAtFault:
		a.client.withdraw(ctx, request, false)
	case err != nil:
	case answer.Answer == "new":
		duration = answer.LeaseMS
		a.labels.noteSent(request.StepOf.Labels)
	default:
		switch outcome, err = answer.stored(request); {
		case ErrorCode(err) == CodeInProgress:
			result, duration = protocol.InProgress, answer.RetryAfterMS
		case ErrorCode(err) == CodeIndeterminate && answer.Held != "diverged" && answer.Held != "stopped":
			result = protocol.Held
		case err != nil:
			result = protocol.Refused
		case outcome.isRefusal():
			result = protocol.StoredRefusal
		default:
			result = protocol.StoredResult
		}
		isAtFault = true
	}
	a.tell(func() {
		switch {
		case result == protocol.OK:
			if l.grant, l.owner = answer, newOwner(ctx, a.client, request, answer); l.later == nil {
				l.err = nil
			}
		case err == nil:
			l.outcome, l.err, l.later, l.event = outcome, nil, nil, cmp.Or(l.event, "replayed")
		case isAtFault:
			l.err = err
		}
		a.protocol.Answered(l.id, result, int64(duration))
	})
}

// renew leaves time to try another node, if one does not answer.
func (a *attempt) renew(own *owner, grant *claimAnswer) (lease protocol.Millis, err error) {
	var answer ownerAnswer
	timeout := min(max(millis(grant.LeaseMS)/4, minRenewalTimeout), a.client.timeout)
	err = a.client.transport.call(own.ctx, timeout, "renew", own.grant, &answer)
	return int64(answer.LeaseMS), err
}

// keepLease renews a lease in time. A step that has lost its own is told through its context.
func (a *attempt) keepLease(l *lane, own *owner, grant *claimAnswer, sentAt protocol.Millis) {
	lease, err := a.renew(own, grant)
	result := protocol.OK
	if slices.Contains([]Code{"stale_fence", "wrong_state", CodeLeaseLapsed, CodeNotFound}, ErrorCode(err)) {
		result = protocol.Refused
	} else if err != nil {
		result = protocol.Lost
	}
	a.tell(func() {
		if l.owner != own { // The step has been claimed anew.
			return
		}
		if a.protocol.Renewed(l.id, result, sentAt, lease); l.cancel != nil && !a.protocol.IsLive(l.id, a.now()) {
			l.cancel(leaseLapsed(err))
		}
	})
}
