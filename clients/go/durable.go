package semel

import (
	"cmp"
	"context"
	"net/http"
	"reflect"
	"slices"
	"time"

	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/jsonvalue"
	"github.com/semel-db/semel/clients/go/internal/transport"
)

const (
	// secondCallerWait is how long a second caller, as after a double click, waits for the first one's result.
	secondCallerWait = 5 * time.Second
	// resultPause is the least time between two questions for a result, if the node does not wait.
	resultPause = 200 * time.Millisecond
)

// A Durable is a function whose input, steps and result are stored, so that a retry or a worker finishes an interrupted
// call. It is safe for concurrent use.
type Durable[In, Out any] struct{ function *function }

// A Caller identifies a call of a durable function. Both fields are required.
type Caller struct {
	_ struct{} // Rules out unkeyed literals, so that fields can be added.

	// Key is the same in every retry, such as the Idempotency-Key header or a message's id.
	Key string
	// Principal is the authenticated user's stable id, or "anonymous" if there are no users. Each has its own keys.
	Principal string
}

// NewDurable registers a durable function at start-up.
//
// Every attempt runs the body from the top, so put each effect, and each read that a later step uses, in a step: [Retry],
// [Resend], [Once], or the Transaction of semelsql, semelpgx or semelgorm. Any error of a step but [Declined] ends the
// attempt, even if the body ignores it. A panic is logged, and counts as an error.
//
// The body's context has neither the caller's values nor its deadline, because a worker would not have them. Pass what
// the body needs in its input or through [WithCallContext], and give each call to a provider a timeout.
//
// Formerly lists the routes or operations that the function replaces, such as "POST /checkout". Their keys do not run again.
func NewDurable[In, Out any](
	client *Client, name string, body func(context.Context, In) (Out, error), formerly ...string,
) (*Durable[In, Out], error) {
	if client == nil || body == nil {
		return nil, invalid("the durable function %q needs a client and a body", name)
	}
	if err := cmp.Or(jsonvalue.CheckStepResult(reflect.TypeFor[In]()), jsonvalue.CheckStepResult(reflect.TypeFor[Out]())); err != nil {
		return nil, invalid("cannot store the input or result type of %q; use ids and plain data: %v", name, err)
	}
	f := &function{client: client.withMethod(Recovery{}), names: slices.Concat([]string{name}, formerly, client.Formerly(name))}
	f.body = func(ctx context.Context, l *lane) (none Outcome, err error) {
		input, err := inputOf[In](l)
		if err != nil {
			return none, err
		}
		var result typed[Out]
		if result.value, err = body(ctx, input); err != nil {
			return none, err
		}
		return l.owner.storable(&result), nil
	}
	if err := client.worker.register(f); err != nil {
		return nil, err
	}
	return &Durable[In, Out]{f}, nil
}

// Call runs the function once for a caller's key, and returns its result or its [Declined] to every retry.
//
// An error with [CodePending] means that the call may have taken effect and has not finished: a worker goes on if the
// store has the call, and only a retry with the same key makes sure.
// That is also the error if ctx ends, which stops the wait and not the function. The caller gets
// the error of the body or of a step only if nothing has taken effect, and the key is then free. An error of the store, as for
// an expired token, says nothing about earlier attempts, so keep the key.
//
// With the context of another durable function, the call is a step of that one.
func (d *Durable[In, Out]) Call(ctx context.Context, caller Caller, input In) (Out, error) {
	return valueOf[Out](d.invoke(ctx, caller, input, false))
}

// Start records a call for a worker, and returns without running it, as for a 202 response. After a nil error the call
// finishes or is held, or it has finished already.
func (d *Durable[In, Out]) Start(ctx context.Context, caller Caller, input In) error {
	_, err := d.invoke(ctx, caller, input, true)
	return answerable(err)
}

// Result returns what [Durable.Call] would, and runs nothing. It waits for an open call for up to wait, and then returns
// [CodePending]. A key that this principal has not used is [CodeNotFound].
func (d *Durable[In, Out]) Result(ctx context.Context, caller Caller, wait time.Duration) (Out, error) {
	return valueOf[Out](d.function.result(ctx, caller, time.Now().Add(wait)))
}

func (d *Durable[In, Out]) invoke(ctx context.Context, caller Caller, input In, isStart bool) (none Outcome, err error) {
	id, formerly, err := d.function.identify(caller)
	if err != nil {
		return none, err
	}
	kept, digest, err := keepInput(input)
	request := d.function.claimRequest(id, []fingerprint.Fingerprint{digest})
	request.Formerly, request.KeptRequest, request.Start, request.IsHashed = formerly, kept, isStart, true
	if hook := d.function.client.settings.callContext; hook != nil && err == nil {
		request.Context, err = hook.capture(ctx)
	}
	if err != nil {
		return none, err
	}
	return d.function.invoke(ctx, request)
}

func valueOf[Out any](outcome Outcome, err error) (value Out, _ error) {
	if err == nil {
		outcome.Body = jsonvalue.Lenient(outcome.Body)
		err = outcome.decode(&value)
	}
	return value, answerable(err)
}

// answerable lets the adapters answer an error. A programming error is left to the framework.
func answerable(err error) error {
	if err != nil && answerOf(err).Status != http.StatusInternalServerError {
		return call.Answerable{Err: err}
	}
	return err
}

// A function is a durable function without its types.
type function struct {
	client *Client
	names  []string // its own, and then the former ones
	body   func(context.Context, *lane) (Outcome, error)
}

func (f *function) identify(caller Caller) (RecordID, []contract.Former, error) {
	name, formerly, answer := contract.IdentifyCall(f.names, caller.Key, caller.Principal)
	if answer != "" {
		message := "set Caller.Key to a valid key, such as the Idempotency-Key header or the message's id"
		if answer == "principal_missing" {
			message = `the call has no principal; set Caller.Principal to the user's id, or to "anonymous" without users`
		}
		return RecordID{}, nil, &Error{Code: CodeInvalidArgument, Message: message, answer: answer}
	}
	return RecordID{Tenant: f.client.tenant, Principal: name.Principal, Operation: name.Operation, Key: name.Key}, formerly, nil
}

func (f *function) claimRequest(id RecordID, fingerprints []fingerprint.Fingerprint) claimRequest {
	return claimRequest{
		Record: id, Fingerprints: fingerprints, AttemptID: newUUID(), Steps: true, Durable: true, Service: f.client.recovery.Service,
	}
}

func (f *function) claim(ctx context.Context, request *claimRequest, wait time.Duration) (*claimAnswer, error) {
	request.Supports = f.client.supports()
	return f.client.claim(ctx, request, wait)
}

// await makes a call on a goroutine of its own, so that a caller whose context ends only stops waiting.
func (f *function) await(ctx, stop context.Context, request claimRequest) (Outcome, error) {
	if ctx.Err() != nil {
		return Outcome{}, canceled(ctx)
	}
	telemetry, ended := f.client.telemetry, make(chan error, 1)
	traceparent, tracestate := telemetry.trace(ctx)
	detached := withOperation(call.WithTrace(context.Background(), call.Trace{Parent: traceparent, State: tracestate}), request.Record.Operation)
	untrack := newOwner(detached, f.client, request, &claimAnswer{}).track()
	var outcome Outcome
	go func(startedAt time.Time) {
		var isReplay bool
		var err error
		outcome, isReplay, err = f.claimAndRun(detached, stop, untrack, request)
		event := runResult(isReplay, err)
		if err == nil && outcome.Headers[notStoredHeader] != "" {
			event = string(CodeNotStored)
		}
		telemetry.emit(detached, EventRun, "run", event, startedAt)
		untrack()
		ended <- err
	}(time.Now())
	select {
	case <-ctx.Done():
		return Outcome{}, pending(request.Record, "its caller has stopped waiting", ctx.Err())
	case err := <-ended:
		return outcome, err
	}
}

func (f *function) claimAndRun(
	ctx, stop context.Context, untrack func(), request claimRequest,
) (outcome Outcome, isReplay bool, err error) {
	var answer *claimAnswer
	for try, wait := range []time.Duration{0, secondCallerWait, 0} {
		// The last claim asks the store to keep the call, because this caller is about to be told that it is pending.
		request.Keep = try == 2
		clock := f.client.store.Clock()
		switch answer, err = f.claim(ctx, &request, wait); {
		case err != nil && (try > 0 || details(err).MayHaveApplied):
			return outcome, false, pending(request.Record, "the store has not answered, and may not have the call", err)
		case err != nil:
			return outcome, false, err
		case answer.Answer == "new":
			outcome, err = f.attempt(ctx, stop, untrack, request, answer, clock)
			return outcome, false, err
		}
		if Code(answer.Answer) != CodeInProgress || request.Start || answer.isResting() {
			break
		}
	}
	if request.Start && (answer.Answer == "completed" || answer.FeatureLevel > 0) {
		return jsonOutcome([]byte("null")), answer.Answer == "completed", nil
	}
	outcome, err = answer.outcomeOfCall(request)
	return outcome, true, err
}

func (f *function) result(ctx context.Context, caller Caller, until time.Time) (Outcome, error) {
	id, _, err := f.identify(caller)
	for err == nil { // The node must answer within the time limit of one try.
		askedAt, wait := time.Now(), min(time.Until(until), min(transport.AttemptTimeout, f.client.store.Timeout)/2)
		var answer claimAnswer
		query := map[string]any{"record": id, "formerly": f.names[1:], "wait_ms": inUnits(wait, time.Millisecond)}
		if err = f.client.call(ctx, "result", query, &answer); ErrorCode(err) == CodeNotFound {
			err = errNoCall()
		} else if ErrorCode(err) == CodeCanceled {
			err = pending(id, "its caller has stopped waiting", ctx.Err())
		} else if err == nil && (Code(answer.Answer) != CodeInProgress || answer.Held != "" || wait <= 0) {
			return answer.outcomeOfCall(claimRequest{Record: id})
		} else if err == nil {
			transport.Sleep(ctx, min(wait, resultPause)-time.Since(askedAt))
		}
	}
	return Outcome{}, err
}

func errNoCall() error {
	return &Error{Code: CodeNotFound, Message: "this principal has made no call with this key", answer: "not_found"}
}

// outcomeOfCall returns [CodePending] for a call that is open.
func (a *claimAnswer) outcomeOfCall(request claimRequest) (Outcome, error) {
	outcome, err := a.stored(request)
	if code := ErrorCode(err); code == CodeInProgress || code == CodeIndeterminate {
		reason := cmp.Or(a.Reason, activityReasons[a.Activity], "it is open")
		if !a.Waiting.Until.IsZero() {
			reason = "a step waits for its outcome"
		}
		err = pending(a.record(request), reason, err).answered(code == CodeInProgress && a.FeatureLevel > 0, a.openCall)
	}
	return outcome, err
}

// isResting reports whether the store keeps a call whose next attempt is too far off to wait for.
func (c openCall) isResting() bool {
	return !c.Waiting.Until.IsZero() || c.Accepted && c.Activity == ActivityQueued && millis(c.RetryAfterMS) > secondCallerWait
}
