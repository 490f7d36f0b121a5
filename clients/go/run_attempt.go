package semel

// Drives the protocol through an attempt without steps, on the goroutine of its caller. See conformance/durable.md.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/semel-db/semel/clients/go/internal/attempt"
	"github.com/semel-db/semel/clients/go/internal/attempt/protocol"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/transport"
)

// A plainAttempt is the [attempt.Owner] behind a [Claim].
type plainAttempt struct {
	owner  *owner
	driver *attempt.Driver
	labels labelSet
	// isNested means that a proxy in front owns the key, renews its lease and reports the outcome.
	isNested bool
	// isKeyless means that the store has no record; see doKeyless.
	isKeyless bool

	cancel    context.CancelCauseFunc // of the running handler, under the driver's lock
	hasLapsed atomic.Bool             // the handler has been told so
	next      protocol.Action         // It follows only from the caller's own events.
	report    *attempt.Report
}

func (p *plainAttempt) Act(action protocol.Action)             { p.next = action }
func (p *plainAttempt) Report(protocol.Action) *attempt.Report { return p.report }
func (p *plainAttempt) Grant(string) *attempt.Grant            { return &p.owner.Grant }

func (p *plainAttempt) Lapsed(_ string, cause error) {
	if p.cancel != nil {
		p.hasLapsed.Store(true)
		p.cancel(leaseLapsed(storeError(cause)))
	}
}

// drive reports an event, and sends each write that follows from it. It returns the action after them, if any, and the
// error of the last one.
func (p *plainAttempt) drive(event func(), send func(verb string) (lease protocol.Millis, err error)) (_ protocol.Action, err error) {
	for p.next = (protocol.Action{}); ; {
		if p.driver.Tell(event); p.next.Do != protocol.Send {
			return p.next, err
		}
		var lease protocol.Millis
		lease, err = send(p.next.What)
		p.next, err = protocol.Action{}, storeError(err)
		event = func() { p.driver.Protocol.Answered(protocol.Call, answerTo(err), lease) }
	}
}

// enter returns nil once the handler may start. A staged claim first calls begin. After an error, call abandon.
func (p *plainAttempt) enter(ctx context.Context, begin func(context.Context) error) error {
	if ctx.Err() != nil {
		return canceled(ctx)
	}
	action, err := p.drive(func() { p.driver.Protocol.Enter(false) }, func(verb string) (lease protocol.Millis, err error) {
		if verb == "begin" {
			err = begin(ctx)
		} else {
			lease, err = p.driver.Renew(&p.owner.Grant)
		}
		if err == nil && ctx.Err() != nil {
			err = canceled(ctx)
		}
		return lease, err
	})
	switch {
	case action.Do == protocol.Run:
		return nil
	case p.owner.lostToCancel(err):
		return p.owner.cancelledError()
	}
	return cmp.Or(err, leaseLapsed(nil))
}

// beginRequest also restarts the lease, most of which may have passed while the claim was waiting.
func (p *plainAttempt) beginRequest() ownerRequest {
	request := p.owner.request()
	request.LeaseMS = inUnits(p.owner.Lease, time.Millisecond)
	return request
}

func (p *plainAttempt) begin(ctx context.Context) error {
	var answer ownerAnswer
	renewed := p.driver.Renewing(protocol.Call)
	err := p.owner.client.call(ctx, "begin", p.beginRequest(), &answer)
	if err == nil {
		renewed(answer.LeaseMS)
	}
	return err
}

// invoke calls the handler. If that fails or panics, it ends the attempt.
func (p *plainAttempt) invoke(ctx context.Context, handler func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(context.WithValue(ctx, labelledKey{}, p))
	p.driver.Lock()
	p.cancel = cancel
	p.driver.Unlock()

	// A handler whose context has ended may have stopped waiting for goroutines that are still at work.
	stop := func() (hasEnded bool) { defer cancel(nil); return ctx.Err() == nil }
	returned := false
	defer func() {
		if !returned {
			_ = p.fail(protocol.Error, "the handler panicked", stop())
		}
	}()
	err := handler(ctx)
	returned = true
	hasEnded := stop() && !errors.Is(err, call.ErrMayStillRun)
	if err == nil {
		return nil
	}
	own := p.owner
	reason := "the handler failed: " + describe(err, own.client.settings.failureText)
	if !IsNoEffect(err) {
		_ = p.fail(protocol.Error, reason, hasEnded)
		failure := own.indeterminate(err)
		if failure.MayRunAgain {
			failure.Message += " (retry with the same key)"
		}
		return failure
	}
	if releaseErr := p.fail(protocol.NoEffect, reason, hasEnded); releaseErr != nil {
		failure := details(releaseErr)
		failure.record = own.id()
		failure.Message = "the handler had no effect, but the key could not be freed"
		failure.Err = fmt.Errorf("%w; %w", err, releaseErr)
		return &failure
	}
	if own.isStillOpen() {
		const message = "the handler failed without effect, but an earlier attempt may have had one (retry with the same key)"
		return &Error{Code: CodeNoEffect, Message: message, StillOpen: true, Err: err, record: own.id()}
	}
	return failedWithoutEffect(err)
}

// end sends the report that the protocol asks for. If the store misses it, the protocol leaves it to the queue.
func (p *plainAttempt) end(ending protocol.Ending, build func(verb string) *attempt.Report, send func(*attempt.Report) error) error {
	_, err := p.drive(func() { p.driver.Protocol.Report(ending) }, func(verb string) (protocol.Millis, error) {
		p.report = build(verb)
		err := send(p.report)
		if err != nil && !transport.IsTemporary(err) {
			p.owner.client.store.Reports.LogRefusal(p.report, err)
		}
		return 0, err
	})
	return err
}

// complete is tried even if the lease seems lost, because the server accepts an owner's late outcome.
func (p *plainAttempt) complete(outcome Outcome, send func(*attempt.Report) error) error {
	return p.owner.unrecorded(p.end(protocol.Result, func(string) *attempt.Report {
		return p.owner.completion(outcome, p.completeRequest())
	}, send))
}

func (p *plainAttempt) completeRequest() ownerRequest {
	request := p.owner.request()
	request.Labels = p.labels.all()
	return request
}

func (p *plainAttempt) fail(ending protocol.Ending, reason string, hasEnded bool) error {
	store := p.owner.client.store
	return p.end(ending, func(verb string) *attempt.Report { return p.owner.failure(verb, reason, hasEnded) }, func(r *attempt.Report) error {
		return store.Reports.Send(r, store.Timeout)
	})
}

// abandon ends an attempt whose handler never started. There is nothing to send if its key has been cancelled.
func (p *plainAttempt) abandon(send func(*attempt.Report) error) {
	if p.owner.cancelled.Load() {
		send = func(*attempt.Report) error { return nil }
	}
	_ = p.end(protocol.Unstarted, func(verb string) *attempt.Report { return p.owner.failure(verb, neverStarted, true) }, send)
}

// inBackground sends nothing, so that the protocol leaves a report to the queue.
func inBackground(*attempt.Report) error { return transport.Unavailable(nil) }

// Label is for [Label].
func (p *plainAttempt) Label(name, value string) {
	if p.isNested {
		p.owner.warn("a label was left out, because the proxy in front records the outcome; put the id in the response's Location header instead",
			"label", cut(name, maxLabelNameBytes))
		return
	}
	p.labels.add(p.owner, name, value)
}
