package semel

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/call"
)

const (
	renewalsPerLease = 3
	// usableLeasePercent leaves a margin for clock drift between this machine and the cluster.
	usableLeasePercent = 95
)

// A Claim is a handler's hold on a key. It is valid until the handler returns.
type Claim struct {
	// ID names the record. After a rename it can be a former name.
	ID RecordID
	// DownstreamKey is the idempotency key to pass to a provider. It is the same in every attempt.
	DownstreamKey string
	// Fence is a fencing token: it is larger than that of every earlier attempt.
	Fence uint64
	// Attempt counts from 1.
	Attempt int
	// OnFailure is what the client or the policy declared, if either did.
	OnFailure OnFailure
	// Recovering reports that an earlier attempt may have taken effect. It is known only if OnFailure is set.
	Recovering bool
	// Fingerprints are those of the request.
	Fingerprints []fingerprint.Fingerprint
	// Checkpoint is the last recovery point of an earlier attempt, or nil.
	Checkpoint *Checkpoint

	*owner
	labels  labelSet
	nested  bool // a proxy in front owns the key, renews its lease and reports the outcome
	keyless bool // the store has no record; see doKeyless

	mu            sync.Mutex
	lease         time.Duration
	usableUntil   time.Time
	renewal       *time.Timer
	ended         bool
	cancelHandler context.CancelCauseFunc
}

func newClaim(ctx context.Context, client *Client, request claimRequest, answer *claimAnswer) *Claim {
	return &Claim{
		ID:            answer.record(request),
		DownstreamKey: answer.DownstreamKey,
		Fence:         answer.Fence,
		Attempt:       answer.Attempt,
		OnFailure:     answer.OnFailure,
		Recovering:    answer.Recovering,
		Fingerprints:  request.known,
		Checkpoint:    answer.Checkpoint,
		nested:        answer.Nested,
		owner:         newOwner(ctx, client, request, answer),
		lease:         millis(answer.LeaseMS),
	}
}

// DownstreamUUID returns the downstream key as a UUID, for providers that limit a key's length. A handler that makes
// several calls names a step for each; otherwise step is "".
func (c *Claim) DownstreamUUID(step string) string { return downstreamUUID(c.DownstreamKey, step) }

// Check returns an error with [CodeLeaseLapsed] if it is too late to start an effect. The handler's context is then
// canceled too, but Check also notices at once that the process was paused or the machine suspended.
//
// Behind semel proxy, which holds the lease, Check asks the store, and the context is not canceled.
func (c *Claim) Check() error {
	if c.nested {
		return c.checkOwner()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ended || !c.keyless && untilByEitherClock(c.usableUntil) <= 0 {
		return leaseLapsed(nil)
	}
	return nil
}

func (c *Claim) checkOwner() error {
	record, err := c.client.Get(c.ctx, c.grant.Record)
	if err != nil || record.State != StateInProgress || record.Fence != c.grant.Fence {
		return leaseLapsed(err)
	}
	return nil
}

// SaveCheckpoint stores a recovery point for resolvers and later attempts.
func (c *Claim) SaveCheckpoint(ctx context.Context, name string, data []byte) error {
	if c.keyless {
		return nil
	}
	request := struct {
		Record RecordID `json:"record"`
		Fence  uint64   `json:"fence,string"`
		Checkpoint
	}{c.grant.Record, c.grant.Fence, Checkpoint{Name: name, Data: data}}
	return c.client.call(ctx, "checkpoint", request, nil)
}

func (c *Claim) timeLeft() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ended {
		return 0
	}
	return time.Until(c.usableUntil)
}

// beginRequest also restarts the lease, most of which may have passed while the claim was waiting.
func (c *Claim) beginRequest() ownerRequest {
	request := c.grant
	request.LeaseMS = inUnits(c.lease, time.Millisecond)
	return request
}

// begin starts the lease. A claim that was not staged needs no call for that, unless its answer came late.
func (c *Claim) begin(ctx context.Context, claimed claimRequest, claimedAt time.Time) error {
	if !claimed.Staged && ctx.Err() == nil && untilByEitherClock(claimedAt.Add(c.lease/renewalsPerLease)) > 0 {
		c.extend(claimedAt, c.lease)
		return nil
	}
	var answer ownerAnswer
	sentAt := time.Now()
	if err := c.client.call(ctx, "begin", c.beginRequest(), &answer); err != nil {
		return err
	}
	c.extend(sentAt, millis(answer.LeaseMS))
	if ctx.Err() != nil {
		return canceled(ctx)
	}
	return c.Check()
}

// extend notes a granted lease and schedules its renewal. It counts from before the request was sent, so that the lease
// ends here before it ends in the cluster.
func (c *Claim) extend(sentAt time.Time, lease time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.renewal != nil {
		c.renewal.Stop()
	}
	if !c.ended {
		c.usableUntil = sentAt.Add(lease / 100 * usableLeasePercent)
		c.renewal = time.AfterFunc(time.Until(sentAt.Add(lease/renewalsPerLease)), c.renew)
	}
}

func (c *Claim) renew() {
	var err *Error
	for pause := minBackoff; c.timeLeft() > 0; pause = min(2*pause, maxBackoff) {
		// An attempt gets only part of the lease, which leaves time to try another node.
		timeout := min(attemptTimeout, c.lease/renewalsPerLease, c.timeLeft())
		var answer ownerAnswer
		sentAt := time.Now()
		if err = c.client.transport.post(c.ctx, timeout, "renew", c.grant, &answer); err == nil {
			c.extend(sentAt, millis(answer.LeaseMS))
			return
		}
		if err.Code == "stale_fence" || err.Code == "wrong_state" || err.Code == CodeLeaseLapsed {
			break
		}
		time.Sleep(min(pause, max(minBackoff, c.timeLeft()/4)))
	}
	if err == nil {
		c.end(leaseLapsed(nil))
	} else {
		c.end(leaseLapsed(err))
	}
}

// end stops renewing the lease and cancels the handler's context.
func (c *Claim) end(cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ended = true
	if c.renewal != nil {
		c.renewal.Stop()
	}
	if c.cancelHandler != nil {
		c.cancelHandler(cause)
	}
}

// invoke calls the handler. If that fails or panics, it releases or suspends the key.
func (c *Claim) invoke(ctx context.Context, handler func(context.Context) error) error {
	handlerCtx, cancel := context.WithCancelCause(context.WithValue(ctx, labelledKey{}, c))
	defer cancel(nil)
	c.mu.Lock()
	if c.cancelHandler = cancel; c.ended {
		cancel(leaseLapsed(nil))
	}
	c.mu.Unlock()

	// A handler whose context has ended may have stopped waiting for goroutines that are still at work.
	returned := false
	defer func() {
		if !returned {
			c.suspend("the handler panicked", handlerCtx.Err() == nil)
		}
	}()
	err := handler(handlerCtx)
	returned = true
	if err == nil {
		return nil
	}
	reason := "the handler failed: " + describe(err, c.client.settings.failureText)
	if !IsNoEffect(err) {
		c.suspend(reason, handlerCtx.Err() == nil && !errors.Is(err, call.ErrMayStillRun))
		failure := &Error{Code: CodeIndeterminate, Message: "the handler failed and may have taken effect", Err: err}
		failure.record = c.grant.Record
		if failure.MayRunAgain = c.OnFailure.MayRunAgain(); failure.MayRunAgain {
			failure.Message += " (retry with the same key)"
		}
		return failure
	}
	freed, releaseErr := c.release(reason)
	if releaseErr != nil {
		failure := details(releaseErr)
		failure.record = c.grant.Record
		failure.Message = "the handler had no effect, but the key could not be freed"
		failure.Err = fmt.Errorf("%w; %w", err, releaseErr)
		return &failure
	}
	if !freed {
		const message = "the handler failed without effect, but an earlier attempt may have had one (retry with the same key)"
		return &Error{Code: CodeNoEffect, Message: message, StillOpen: true, Err: err, record: c.grant.Record}
	}
	return failedWithoutEffect(err)
}

// complete is tried even if the lease seems lost, because the server accepts an owner's late outcome.
func (c *Claim) complete(outcome Outcome, isDurable bool) error {
	if isDurable {
		return c.unrecorded(c.client.reports.deliverOnce(c.completeReport(outcome), c.client.recordTimeout))
	}
	return c.unrecorded(c.client.reports.deliver(c.completeReport(outcome), c.client.recordTimeout))
}

func (c *Claim) completeReport(outcome Outcome) *report {
	request := c.grant
	request.Labels = c.labels.all()
	return c.completion(outcome, request)
}

// release ends an attempt that had no effect, and reports whether that freed the key.
func (c *Claim) release(evidence string) (freed bool, err error) {
	defer c.end(nil)
	err = c.client.reports.deliver(c.releaseReport(evidence), c.client.timeout)
	return c.freed.Load(), err
}

// giveUp ends an attempt that could not begin, and returns its error.
func (c *Claim) giveUp(err error, abandon func()) error {
	if c.lostToCancel(err) {
		c.end(nil)
		return c.cancelledError()
	}
	abandon()
	return err
}

// abandon releases a key whose handler never started, in the background.
func (c *Claim) abandon() {
	if c.end(nil); !c.nested && !c.releaseErasesCheckpoint {
		c.client.reports.add(c.releaseReport(neverStarted))
	}
}

// suspend makes the key indeterminate. Without in_flight, a resolver could free the key while a request is still on its way.
func (c *Claim) suspend(reason string, handlerEnded bool) {
	c.end(nil)
	request := c.grant
	request.Reason, request.InFlight = statement(reason), true
	request.Ended = handlerEnded
	send := func(call caller) error { return call("suspend", request, nil) }
	_ = c.client.reports.deliver(&report{owner: c.owner, verb: "suspend", bytes: len(reason), send: send}, c.client.timeout)
}

// Label adds a label to the outcome, such as an order's number, by which "semel find" finds the request.
//
// An effect may have happened by now, so it never fails. A name is cut to 64 bytes and a value to 256. A label is logged
// and left out if it is empty, if there are 16 already, if its name is method, path, request_id or alias_of, or if semel
// proxy records the outcome. A nil claim ignores labels.
func (c *Claim) Label(name, value string) {
	switch {
	case c == nil || c.owner == nil:
	case c.nested:
		c.warn("a label was left out, because the proxy in front records the outcome; put the id in the response's Location header instead",
			"label", cut(name, maxLabelNameBytes))
	default:
		c.labels.add(c.owner, name, value)
	}
}
