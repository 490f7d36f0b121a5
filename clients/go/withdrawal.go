package semel

import (
	"context"
	"time"
)

const (
	// inFlightWindow is how long an unanswered claim is assumed to be on its way into the store's log.
	inFlightWindow = 5 * time.Second
	// repeatLeaseMS is short, so that a repeated claim frees its key even if the release is lost.
	repeatLeaseMS = 100
)

// withdraw queues the release of whatever an unanswered claim was granted. See "Unanswered claims" in
// conformance/clients/README.md.
func (c *Client) withdraw(ctx context.Context, request claimRequest, wasStaged bool) {
	failedAt := time.Now()
	send := func(call caller) error {
		isRecent := time.Since(failedAt) < inFlightWindow
		if wasStaged && !isRecent {
			return nil // Its lease frees the key.
		}
		grant, err := findGrant(call, request, isRecent)
		if grant == nil {
			return err
		}
		if o := newOwner(ctx, c, request, grant); !o.releaseErasesCheckpoint {
			return o.releaseReport(neverStarted).send(call)
		}
		return nil
	}
	unanswered := newOwner(ctx, c, request, &claimAnswer{})
	c.reports.add(&report{owner: unanswered, verb: "release", bytes: len(request.KeptRequest), send: send})
}

// findGrant returns nil if the claim has none. It reads first, because a repeat could take over from another attempt.
func findGrant(call caller, request claimRequest, isRecent bool) (*claimAnswer, error) {
	var record recordAnswer
	err := call("get", getRequest{Record: request.Record}, &record)
	if err == nil {
		isOpen := record.State == StateInProgress || record.State == StateIndeterminate
		// Attempt 0 was never granted: it records a claim that a restore left in doubt.
		if !isOpen || record.AttemptID != request.AttemptID || record.Attempt == 0 {
			return nil, nil
		}
		return &claimAnswer{
			Record: record.ID, Fence: record.Fence, Attempt: record.Attempt,
			OnFailure: record.OnFailure, Checkpoint: record.Checkpoint,
		}, nil
	}
	if code := ErrorCode(err); code != "not_found" && code != "forbidden" {
		return nil, err
	}
	if !isRecent {
		return nil, errNoRecordYet
	}
	if request.StepOf != nil { // A step cannot be staged.
		return nil, nil
	}
	var answer claimAnswer
	request.Staged, request.LeaseMS = true, repeatLeaseMS
	request.WaitMS, request.TTLMS = 0, inUnits(inFlightWindow, time.Millisecond)
	if err := call("claim", request, &answer); err != nil || answer.Answer != "new" || answer.Nested {
		return nil, err
	}
	return &answer, nil
}
