package semel

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/semel-db/semel/clients/go/internal/contract"
)

const neverStarted = "the handler was never started"

// An owner is the store's side of a granted claim. It builds the reports that end it.
type owner struct {
	client        *Client
	ctx           context.Context // the caller's values, for the telemetry of renewals and reports
	requested     RecordID        // the current name, also where a former one answered
	grant         ownerRequest    // the record and fence
	downstreamKey string
	proof         *grantProof
	hasSteps      bool // it begins only with its first step
	// releaseErasesCheckpoint means that an earlier attempt's checkpoint would be lost. Under OnFailure it stays.
	releaseErasesCheckpoint bool

	receiptFence *uint64 // of the attempt that wrote a step's receipt; nil unless the store wants it

	freed     atomic.Bool
	cancelled atomic.Bool // the store has said so
	dropped   atomic.Bool // the store has taken the outcome without its body
}

func newOwner(ctx context.Context, client *Client, request claimRequest, answer *claimAnswer) *owner {
	return &owner{
		client: client, ctx: context.WithoutCancel(ctx), requested: request.Record,
		grant: ownerRequest{Record: answer.record(request), Fence: answer.Fence}, downstreamKey: answer.DownstreamKey,
		proof: answer.proof(request), hasSteps: answer.Steps,

		releaseErasesCheckpoint: answer.OnFailure == "" && answer.Checkpoint != nil,
	}
}

func (o *owner) withOutcome(request ownerRequest, outcome *Outcome) ownerRequest {
	if request.Outcome = outcome; o.receiptFence != nil {
		request.ReceiptFence = *o.receiptFence
	}
	return request
}

// completion takes the grant, with any other members of the complete. If that carries a step's result, it has no fallback
// for the outcome, because either may be at fault.
func (o *owner) completion(outcome Outcome, whole ownerRequest) *report {
	// The caller gets the outcome too, and may change it while the report is queued. One byte too many marks an excess.
	bodyBytes := len(outcome.Body)
	outcome.Body, outcome.Headers = slices.Clone(outcome.Body[:min(bodyBytes, maxOutcomeBytes+1)]), maps.Clone(outcome.Headers)
	bytes := outcome.size()
	for _, read := range whole.Reads {
		bytes += read.Outcome.size()
	}
	return &report{owner: o, verb: "complete", status: outcome.Status, bytes: bytes, send: func(call caller) error {
		if whole.After != nil {
			return call("complete", o.withOutcome(whole, &outcome), nil)
		}
		dropped, err := storeOutcome(outcome, func(outcome *Outcome) error {
			request := o.withOutcome(whole, outcome)
			err := call("complete", request, nil)
			if !o.needsProof(err) {
				return err
			}
			request.grantProof = o.proof
			return call("complete", request, nil)
		})
		if dropped && err == nil {
			o.dropped.Store(true)
			o.warn("the outcome is too large or malformed, so retries will not get it", "bytes", bodyBytes)
		}
		return err
	}}
}

// needsProof reports whether a complete that failed like this may succeed with the grant's proof.
func (o *owner) needsProof(err error) bool {
	return err != nil && o.proof != nil && details(err).Code == "stale_fence"
}

func (o *owner) unrecorded(err error) error {
	if err == nil {
		return nil
	}
	const message = "the handler succeeded, but its outcome could not be recorded"
	return &Error{
		Code: CodeUnrecorded, Message: message, MayHaveApplied: details(err).MayHaveApplied, Err: err, record: o.grant.Record,
	}
}

// orNotStored takes the result of encode.
func (o *owner) orNotStored(outcome Outcome, err error) Outcome {
	if err != nil {
		o.warn("the value does not survive JSON, so retries will not get it", "error", err)
		return NotStored()
	}
	return outcome
}

func (o *owner) releaseReport(evidence string) *report {
	request := o.grant
	request.Evidence = statement(evidence)
	return &report{owner: o, verb: "release", bytes: len(evidence), send: func(call caller) error {
		var answer ownerAnswer
		err := call("release", request, &answer)
		o.freed.Store(err == nil && answer.State != StateIndeterminate)
		return err
	}}
}

// lostToCancel reports whether the store refused a call of this attempt because its key was cancelled. The refusal alone
// does not say, so it asks. It is for attempts that have not begun, since no other can be cancelled.
func (o *owner) lostToCancel(refusal error) bool {
	if slices.Contains([]Code{"stale_fence", "wrong_state", CodeNotFound}, ErrorCode(refusal)) {
		var answer keyAnswer
		request := keyRequest{Record: keyName{o.grant.Record, &o.grant.Record.Principal}}
		if o.client.transport.post(o.ctx, attemptTimeout, "key-status", request, &answer) == nil && answer.State == KeyCancelled {
			o.cancelled.Store(true)
		}
	}
	return o.cancelled.Load()
}

func (o *owner) cancelledError() error {
	return &Error{Code: CodeExpired, Reason: reasonCancelled, Message: contract.ProblemCancelled.Detail, record: o.grant.Record}
}

// warn logs the downstream key and not the caller's key, which can be a secret.
func (o *owner) warn(message string, args ...any) {
	o.client.logger.With("operation", o.grant.Record.Operation, "downstream_key", o.downstreamKey).Warn("semel: "+message, args...)
}
