package semel

// Turns the protocol's writes into requests to the store, and the store's answers into the protocol's.

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/semel-db/semel/clients/go/internal/attempt"
	"github.com/semel-db/semel/clients/go/internal/attempt/protocol"
	"github.com/semel-db/semel/clients/go/internal/call"
)

// stored is [claimAnswer.result], except that a completed record without a value is no error.
func (a *claimAnswer) stored(request claimRequest) (Outcome, error) {
	result, err := a.result(request)
	if ErrorCode(err) == CodeNotStored {
		return NotStored(), nil
	}
	return result.Value, err
}

// answerToCall is [answerTo] for the writes of a call and its steps.
func answerToCall(err error) protocol.Answer {
	if ErrorCode(err) == CodeInvalidArgument && !isTemporary(err) {
		return protocol.Invalid
	}
	return answerTo(err)
}

// prepare builds a write under the lock, and returns the function that sends it and reports its answer.
func (a *durableAttempt) prepare(l *lane, write protocol.Action) (send func()) {
	own, timeout := l.owner, a.client.store.Timeout
	switch write.What {
	case "replay":
		return func() { a.replay(l) }
	case "claim":
		request, stepOf := l.claim, *l.claim.StepOf
		request.StepOf, stepOf.Labels, stepOf.ReplacedLabels = &stepOf, a.labels.unsent(), a.labels.unsentReplaced()
		request.carried = a.carried(write)
		return func() { a.claim(own.Ctx, l, request) }
	case "renew":
		return func() {
			lease, err := a.driver.Renew(&own.Grant)
			err = storeError(err)
			a.driver.Tell(func() {
				l.err = cmp.Or(err, l.err)
				a.driver.Protocol.Answered(l.id, answerTo(err), lease)
			})
		}
	}
	r := a.Report(write)
	if write.What == "complete" && l != a.call && !a.driver.Protocol.IsGiven(l.id) {
		timeout = a.client.recordTimeout
	}
	return func() {
		err := storeError(a.client.store.Reports.Send(r, timeout))
		result := answerToCall(err)
		isBlamed := err != nil && result != protocol.Lost && write.After == "" // Otherwise each part is sent again alone.
		if isBlamed && !(l == a.call && own.lostToCancel(err)) {
			a.client.store.Reports.LogRefusal(r, err)
		}
		a.driver.Tell(func() {
			switch {
			case write.What != "complete" && l == a.call:
				if err == nil && own.ended.Load().State == "absent" {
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
			a.driver.Protocol.Answered(l.id, result, 0)
		})
	}
}

func (a *durableAttempt) carried(write protocol.Action) (c carried) {
	if l := a.lanes[write.After]; l != nil {
		outcome := l.outcome
		request := l.owner.withOutcome(l.owner.request(), &outcome)
		c.After = &request
	}
	for _, id := range write.Reads {
		l := a.lanes[id]
		read := &stepRead{Record: l.claim.Record, Fingerprints: l.claim.Fingerprints}
		if l.later != nil {
			read.LaterMS = new(delayMillis(l.later.RetryAfter))
		} else {
			read.Outcome = new(l.outcome)
		}
		c.Reads = append(c.Reads, read)
	}
	for _, id := range write.Reached {
		c.Reached = append(c.Reached, a.lanes[id].claim.Record)
	}
	return c
}

// Report builds a complete, a release or a suspend. It needs the lock.
func (a *durableAttempt) Report(write protocol.Action) *attempt.Report {
	l := a.lanes[write.Step]
	isChecked, needsPerson := write.Ending == "checked", write.Ending == string(protocol.NeedsPerson)
	if write.What == "complete" {
		request := l.owner.request()
		request.Checked = isChecked
		if request.carried = a.carried(write); l == a.call {
			request.Labels, request.ReplacedLabels = a.labels.all(), a.labels.unsentReplaced()
		}
		return l.owner.completion(l.outcome, request)
	}
	why := "the step was never started"
	if l == a.call {
		why = a.reason()
	} else if isChecked {
		why, l.claim.AttemptID = "the step's check has found no effect", newUUID() // It is claimed anew.
	} else if needsPerson {
		why = details(l.err).Reason
	} else if l.err != nil {
		why = a.explain("the handler", l.err)
	}
	request := l.owner.failureRequest(write.What, why, !l.mayStillRun)
	request.Checked, request.NeedsPerson, request.Fenced = isChecked, needsPerson, l.isFenced && write.What == "release"
	if hint := (noEffect{}); l == a.call {
		request.Ending, request.Labels, request.ReplacedLabels = write.Ending, a.labels.unsent(), a.labels.unsentReplaced()
		if request.carried = a.carried(write); write.Ending == "" && a.hasBareCall {
			request.Ending = "keep"
		} else if write.Ending == "wait" {
			request.WaitData = a.waitData()
		}
		if request.Ending == "" || request.Ending == "keep" {
			request.RetryAfterMS = a.unreportedPause()
		}
	} else if l.later != nil {
		request.LaterMS = new(delayMillis(l.later.RetryAfter))
	} else if errors.As(l.err, &hint) {
		request.RetryAfterMS = delayMillis(hint.retryAfter)
	}
	return l.owner.report(write.What, request)
}

// unreportedPause returns the longest pause that a read has asked for. Without a claim, it has no report of its own.
func (a *durableAttempt) unreportedPause() (ms int64) {
	for _, l := range a.lanes {
		if hint, ok := errors.AsType[noEffect](l.err); ok && l.grant.Fence == 0 {
			ms = max(ms, delayMillis(hint.retryAfter))
		}
	}
	return ms
}

// waitData returns the data of a step that waits. Every attempt chooses the same one among the same steps.
func (a *durableAttempt) waitData() (data string) {
	for _, id := range append([]string{a.driver.Protocol.FailedStep}, slices.Sorted(maps.Keys(a.lanes))...) {
		if l := a.lanes[id]; l.later != nil {
			data = cmp.Or(data, l.later.data)
		}
	}
	return data
}

// replay answers for the store, with the result that the grant has brought.
func (a *durableAttempt) replay(l *lane) {
	outcome, _ := (&claimAnswer{Answer: "completed", Outcome: a.results[l.id]}).stored(claimRequest{}) // This answer is no error.
	a.driver.Tell(func() {
		l.noteStored(outcome)
		a.driver.Protocol.Answered(l.id, storedAnswer(outcome), 0)
	})
}

func storedAnswer(outcome Outcome) protocol.Answer {
	if outcome.isRefusal() {
		return protocol.StoredRefusal
	}
	return protocol.StoredResult
}

// noteStored needs the lock.
func (l *lane) noteStored(outcome Outcome) {
	l.outcome, l.err, l.later, l.event = outcome, nil, nil, cmp.Or(l.event, "replayed")
}

func (a *durableAttempt) claim(ctx context.Context, l *lane, request claimRequest) {
	var outcome Outcome
	var answer *claimAnswer
	var err error
	for try := 0; ; try++ { // A transaction that is held is claimed again after a look at its receipt.
		if answer, err = a.client.claim(ctx, &request, 0); err != nil || l.settle == nil || !protocol.MayTryAgain(try) {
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
	request.carried = carried{}
	result, duration := answerToCall(err), uint32(0)
	switch failure := details(err); {
	case failure.MayHaveApplied && failure.Code != CodeClusterChanged && isAtFault:
		a.client.withdraw(ctx, request, false)
	case err != nil:
	case answer.Answer == "new":
		duration = answer.LeaseMS
		a.labels.noteSent(request.StepOf)
	default:
		switch outcome, err = answer.stored(request); {
		case ErrorCode(err) == CodeInProgress:
			result, duration = protocol.InProgress, answer.RetryAfterMS
		case ErrorCode(err) == CodeIndeterminate && answer.Held != "diverged" && answer.Held != "stopped":
			result = protocol.Held
		case err != nil:
			result = protocol.Refused
		default:
			result = storedAnswer(outcome)
		}
		isAtFault = true
	}
	a.driver.Tell(func() {
		switch {
		case result == protocol.OK:
			if l.grant, l.owner = answer, newOwner(ctx, a.client, request, answer); l.later == nil && ErrorCode(l.err) != CodeNeedsPerson {
				l.err = nil
			}
		case err == nil:
			l.noteStored(outcome)
		case isAtFault:
			l.err = err
		}
		a.driver.Protocol.Answered(l.id, result, int64(duration))
	})
}
