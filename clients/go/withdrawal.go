package semel

import (
	"context"
	"time"

	"github.com/semel-db/semel/clients/go/internal/attempt"
	"github.com/semel-db/semel/clients/go/internal/transport"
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
	send := func(call attempt.Caller) error {
		isRecent := time.Since(failedAt) < inFlightWindow
		if wasStaged && !isRecent {
			return nil // Its lease frees the key.
		}
		grant, err := findGrant(call, request, isRecent)
		if grant == nil {
			return err
		}
		return newOwner(ctx, c, request, grant).failure("release", neverStarted, true).Send(call)
	}
	unanswered := newOwner(ctx, c, request, &claimAnswer{})
	c.store.Reports.Add(&attempt.Report{Grant: &unanswered.Grant, Verb: "release", Bytes: len(request.KeptRequest), Send: send})
}

// findGrant returns nil if the claim has none. It reads first, because a repeat could take over from another attempt.
func findGrant(call attempt.Caller, request claimRequest, isRecent bool) (*claimAnswer, error) {
	var record recordAnswer
	err := call("get", getRequest{Record: request.Record}, &record)
	if err == nil {
		isOpen := record.State == StateInProgress || record.State == StateIndeterminate
		// Attempt 0 was never granted: it records a claim that a restore left in doubt.
		if !isOpen || record.AttemptID != request.AttemptID || record.Attempt == 0 {
			return nil, nil
		}
		return &claimAnswer{Record: record.ID, Fence: record.Fence}, nil
	}
	if code := transport.CodeOf(err); code != "not_found" && code != "forbidden" {
		return nil, err
	}
	if !isRecent {
		return nil, attempt.ErrNoRecordYet
	}
	if request.StepOf != nil || request.ItemOf != nil { // Neither a step nor an item can be staged.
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
