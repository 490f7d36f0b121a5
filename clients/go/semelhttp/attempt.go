package semelhttp

import (
	"context"
	"fmt"
	"net/http"
	"slices"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/introspect"
)

// An attempt is the handler's run under a claim.
type attempt struct {
	*exchange
	claim   *semel.Claim
	out     *recorder
	work    call.Work
	verdict contract.Verdict
	advice  string // for the reason of a failure
	cut     bool   // the response is not whole, so the client must not get it as if it were
}

// run calls the handler, and returns the outcome or error that its response stands for.
func (a *attempt) run(ctx context.Context) (none semel.Outcome, err error) {
	a.out.onStream = a.decide
	handlerCtx := context.WithValue(ctx, protectionKey{}, protection{a.claim, a.engine, a.key, a.extras.Within})
	a.callHandler(call.WithObserver(call.WithWork(handlerCtx, &a.work), &a.out.observer))
	switch found := a.out.observer.Findings(); {
	case found.Cut, a.out.status != 0 && (found.Unanswered || a.out.isShort()):
		a.cut = true
		return none, failed("its response was cut short", found)
	case a.out.status != 0:
	case found.Unanswered, found.Raised, found.NoEffect:
		return none, a.leaveUnanswered(found)
	case ctx.Err() != nil:
		// The handler gave up without a response, which net/http would turn into an empty 200.
		a.cut = true
		return none, ctx.Err()
	case introspect.InsideFramework():
		a.logger.Error("semel: the framework answers where the middleware cannot record it; use semelecho or semelgin")
		found.Unanswered = true
		return none, a.leaveUnanswered(found)
	}
	if a.out.WriteHeader(http.StatusOK); !a.out.streaming {
		a.decide()
	} else if ctx.Err() != nil && !a.out.overflowed {
		// A streaming handler returns early when its context ends.
		a.cut = true
		return none, ctx.Err()
	}
	if a.out.status < http.StatusBadRequest {
		if err := a.work.ConfirmCommits(); err != nil {
			a.cut = true
			return none, err
		}
		// If the response is lost, a retry runs the route again, and gets its result from the receipt.
		a.extras.Durable = a.claim.OnFailure.MayRunAgain() && a.work.HasReceipt()
	}
	switch failure := call.Reason(fmt.Sprint("it answered HTTP ", a.out.status, a.advice)); a.verdict {
	case contract.Completed:
		stored := contract.NotStored(a.out.status)
		if !a.out.overflowed {
			stored = a.settings.Record(a.head, a.out.status, a.out.ownHeaders(), a.out.body)
		}
		return semel.Outcome{Status: stored.Status, Headers: stored.Headers, ContentType: stored.ContentType, Body: stored.Body}, nil
	case contract.Released:
		return none, semel.NoEffect(failure)
	case contract.Failed:
		return none, failure
	default:
		return none, fmt.Errorf("%w, and %w", failure, call.ErrMayStillRun)
	}
}

func failed(reason call.Reason, found call.Findings) error {
	if found.Running {
		return fmt.Errorf("%w, and %w", reason, call.ErrMayStillRun)
	}
	return reason
}

func hadNoEffect(found call.Findings) bool { return found.NoEffect && !found.Raised && !found.Running }

// leaveUnanswered ends an attempt that failed without a response.
func (a *attempt) leaveUnanswered(found call.Findings) error {
	err, mark := failed("it ended without a response", found), a.markUnknown
	if hadNoEffect(found) {
		err, mark = semel.NoEffect(err), a.markNoEffect
	}
	a.out.detach()
	mark(a.w.Header())
	if !found.Unanswered { // Nobody else will answer.
		a.w.WriteHeader(http.StatusInternalServerError)
	}
	return err
}

func (a *attempt) callHandler(ctx context.Context) {
	r := withBody(ctx, a.r, a.body)
	r.Header.Del(contract.HeaderClaim)
	// The handler must not choose a content coding that a replay could not decode, such as Brotli.
	if a.head.Accepts("gzip") {
		r.Header.Set("Accept-Encoding", "gzip")
	} else if r.Header.Get("Accept-Encoding") != "" {
		r.Header.Set("Accept-Encoding", "identity")
	}
	returned := false
	defer func() {
		if !returned {
			if a.out.streaming {
				a.out.breakOff()
			}
			a.out.detach()
			a.markUnknown(a.w.Header()) // for the response of outer recovery middleware
		}
	}()
	a.serveCopy(a.out, r)
	returned = true
}

// decide takes the verdict from the response's head, before any of it is sent.
func (a *attempt) decide() {
	if _, isRelayed := lowerCase(a.out.sent)[contract.HeaderError]; isRelayed {
		// Another service's error says nothing about what this handler did.
		a.out.sent.Set(contract.HeaderEffect, "unknown")
	}
	found := a.out.observer.Findings()
	state := contract.Attempt{
		OnFailure: string(a.claim.OnFailure), Recovering: a.claim.Recovering, Raised: found.Raised,
		IsGuest: a.settings.IsGuest(a.scope), IsNested: a.extras.Nested,
	}
	if hadNoEffect(found) {
		a.verdict = contract.Released
		a.markNoEffect(a.out.sent)
		return
	}
	status, headers := a.out.status, lowerCase(a.out.sent)
	verdict, invitesRetry := a.settings.Decide(a.head, status, headers, state)
	if found.Running {
		verdict = contract.InFlight
	}
	a.verdict, a.advice = verdict, contract.Advice(status, headers, verdict)
	setHeaders(a.out.sent, a.head.Instructions(headers, verdict, invitesRetry))
	switch {
	case a.extras.Nested && (found.Running || found.Raised && (verdict == contract.Failed || verdict == contract.InFlight)):
		a.markUnknown(a.out.sent)
	case a.settings.NeedsMark(status, verdict, state):
		a.out.sent.Add(contract.HeaderError, contract.ProblemInterrupted.Code)
	}
}

// markUnknown keeps the caller, or the proxy in front, from judging a failure by its status alone.
func (a *attempt) markUnknown(header http.Header) {
	if a.extras.Nested {
		header.Set(contract.HeaderError, contract.ProblemInterrupted.Code)
		header.Set(contract.HeaderEffect, contract.ProblemInterrupted.Effect)
	} else {
		hasAdvice := slices.ContainsFunc(contract.HeaderShouldRetry, func(name string) bool { return header.Get(name) != "" })
		setHeaders(header, a.head.Instructions(nil, contract.Failed, a.claim.OnFailure.MayRunAgain() && !hasAdvice))
	}
}

// markNoEffect has the proxy in front, if there is one, free the key.
func (a *attempt) markNoEffect(header http.Header) {
	if a.extras.Nested {
		header.Set(contract.HeaderError, string(semel.CodeUnavailable))
		header.Set(contract.HeaderRefused, a.head.ProofOfRefusal())
		header.Del(contract.HeaderEffect)
	}
}

// finish ends the response. A client gets a whole response that is still to be recorded only if a receipt backs it.
func (a *attempt) finish(err error) {
	if err != nil && semel.ErrorCode(err) != semel.CodeNoEffect && !a.extras.Nested && !a.extras.Queued {
		logger := a.logger.With("operation", a.claim.ID.Operation, "downstream_key", a.claim.DownstreamKey, "error", err)
		if a.claim.OnFailure.MayRunAgain() {
			logger.Warn("semel: a request failed, and its retry may run again")
		} else {
			logger.Error("semel: a key is held, because its request has an unknown outcome; find it with `semel list --needs-person`")
		}
	}
	switch {
	case a.out.detached:
	case semel.ErrorCode(err) != semel.CodeUnrecorded && !a.cut, a.extras.Durable && a.extras.Queued:
		a.out.finish()
	case a.out.streaming:
		a.out.breakOff()
		panic(http.ErrAbortHandler)
	case a.cut:
		a.writeLost(contract.ProblemInterrupted)
	case a.extras.Queued:
		a.refuse(contract.ProblemNotRecordedYet.New())
	default:
		a.writeLost(contract.ProblemNotRecorded)
	}
}

// writeLost answers a request that reached the handler, but has no response to deliver.
func (a *attempt) writeLost(text contract.ProblemText) {
	reply := a.settings.Render(a.head, &problem{ProblemText: text, NeedsOperator: !a.claim.OnFailure.MayRunAgain()})
	if a.claim.OnFailure == semel.OnFailureResend {
		reply.Headers["retry-after"] = "0"
	}
	writeResponse(a.w, reply)
}
