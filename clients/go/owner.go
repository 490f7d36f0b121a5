package semel

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/semel-db/semel/clients/go/internal/attempt"
	"github.com/semel-db/semel/clients/go/internal/attempt/protocol"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/transport"
)

const neverStarted = "the handler was never started"

// An owner is the store's side of a granted claim. It builds the reports that end it.
type owner struct {
	attempt.Grant
	client       *Client
	onFailure    OnFailure
	proof        *grantProof
	receiptFence *uint64 // of the attempt that wrote a step's receipt; nil unless the store wants it

	ended     atomic.Pointer[ownerAnswer] // the answer to a release or a suspend
	cancelled atomic.Bool                 // the store has said so
	dropped   atomic.Bool                 // the store has taken the outcome without its body
}

func newOwner(ctx context.Context, client *Client, request claimRequest, answer *claimAnswer) *owner {
	return &owner{client: client, onFailure: answer.OnFailure, proof: answer.proof(request), Grant: attempt.Grant{
		Record: attempt.Name(answer.record(request)), Fence: answer.Fence, Requested: attempt.Name(request.Record),
		DownstreamKey: answer.DownstreamKey, Lease: millis(answer.LeaseMS), Ctx: context.WithoutCancel(ctx),
	}}
}

func (o *owner) id() RecordID { return RecordID(o.Record) }

func (o *owner) request() ownerRequest { return ownerRequest{Record: o.id(), Fence: o.Fence} }

// track makes Close wait for the attempt.
func (o *owner) track() (untrack func()) { return o.client.store.Reports.Track(&o.Grant) }

// answerTo tells the protocol what came of a write.
func answerTo(err error) protocol.Answer {
	switch {
	case err == nil:
		return protocol.OK
	case isTemporary(err):
		return protocol.Lost
	}
	return protocol.Refused
}

func (o *owner) withOutcome(request ownerRequest, outcome *Outcome) ownerRequest {
	if request.Outcome = outcome; o.receiptFence != nil {
		request.ReceiptFence = *o.receiptFence
	}
	return request
}

// completion takes the grant, with any other members of the complete. If that carries a step's result, it has no fallback
// for the outcome, because either may be at fault.
func (o *owner) completion(outcome Outcome, whole ownerRequest) *attempt.Report {
	// The caller gets the outcome too, and may change it while the report is queued. One byte too many marks an excess.
	bodyBytes := len(outcome.Body)
	outcome.Body, outcome.Headers = slices.Clone(outcome.Body[:min(bodyBytes, maxOutcomeBytes+1)]), maps.Clone(outcome.Headers)
	bytes := outcome.size()
	for _, read := range whole.Reads {
		bytes += read.Outcome.size()
	}
	return &attempt.Report{Grant: &o.Grant, Verb: "complete", Status: outcome.Status, Bytes: bytes, Send: func(call attempt.Caller) error {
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
	return o.proof != nil && transport.CodeOf(err) == "stale_fence"
}

func (o *owner) unrecorded(err error) error {
	if err == nil {
		return nil
	}
	const message = "the handler succeeded, but its outcome could not be recorded"
	return &Error{
		Code: CodeUnrecorded, Message: message, MayHaveApplied: details(err).MayHaveApplied, Err: err, record: o.id(),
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

// failureRequest is a release or a suspend. Without in_flight, a resolver could free the key while a request is still on
// its way.
func (o *owner) failureRequest(verb, reason string, hasEnded bool) ownerRequest {
	request := o.request()
	if verb == "release" {
		request.Evidence = statement(reason)
	} else {
		request.Reason, request.InFlight, request.Ended = statement(reason), true, hasEnded
	}
	return request
}

func (o *owner) failure(verb, reason string, hasEnded bool) *attempt.Report {
	return o.report(verb, o.failureRequest(verb, reason, hasEnded))
}

// report sends a release or a suspend.
func (o *owner) report(verb string, request ownerRequest) *attempt.Report {
	bytes := len(request.Evidence) + len(request.Reason) + len(request.WaitData)
	return &attempt.Report{Grant: &o.Grant, Verb: verb, Bytes: bytes, Send: func(call attempt.Caller) error {
		var answer ownerAnswer
		err := call(verb, request, &answer)
		if err == nil {
			o.ended.Store(&answer)
		}
		return err
	}}
}

// isStillOpen reports whether the store has taken a release, but keeps the key for an earlier attempt.
func (o *owner) isStillOpen() bool {
	answer := o.ended.Load()
	return answer != nil && State(answer.State) == StateIndeterminate
}

func (o *owner) indeterminate(cause error) *Error {
	const message = "the handler failed and may have taken effect"
	return &Error{Code: CodeIndeterminate, Message: message, Err: cause, MayRunAgain: o.onFailure.MayRunAgain(), record: o.id()}
}

// lostToCancel reports whether the store refused a call of this attempt because its key was cancelled. The refusal alone
// does not say, so it asks. It is for attempts that have not begun, since no other can be cancelled.
func (o *owner) lostToCancel(refusal error) bool {
	if slices.Contains([]Code{"stale_fence", "wrong_state", CodeNotFound}, ErrorCode(refusal)) {
		var answer keyAnswer
		request := keyRequest{Record: keyName{o.id(), &o.Record.Principal}, IsStored: true}
		if o.client.store.Transport.Post(o.Ctx, transport.AttemptTimeout, "key-status", request, &answer) == nil && answer.State == KeyCancelled {
			o.cancelled.Store(true)
		}
	}
	return o.cancelled.Load()
}

func (o *owner) cancelledError() error {
	return &Error{Code: CodeExpired, Reason: reasonCancelled, Message: contract.ProblemCancelled.Detail, record: o.id()}
}

// warn logs the downstream key and not the caller's key, which can be a secret.
func (o *owner) warn(message string, args ...any) {
	o.client.logger.With("operation", o.Record.Operation, "downstream_key", o.DownstreamKey).Warn("semel: "+message, args...)
}

// confirmLease is the [call.Grant.Check] of a transaction with a receipt.
func confirmLease(driver *attempt.Driver, step string) error {
	if !driver.Confirm(step) {
		return leaseLapsed(nil)
	}
	return nil
}
