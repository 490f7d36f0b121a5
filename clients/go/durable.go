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
)

// secondCallerWait is how long a second caller, as after a double click, waits for the first one's result.
const secondCallerWait = 5 * time.Second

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

// NewDurable registers a durable function at start-up. It needs every node at 0.5.0 or later.
//
// Every attempt runs the body from the top, so put each effect, and each read that a later step uses, in a step: [Retry],
// [Resend], [Once], or the Transaction of semelsql, semelpgx or semelgorm. Any error of a step but [Declined] ends the
// attempt, even if the body ignores it. A panic is logged, and counts as an error.
//
// The body's context has neither the caller's values nor its deadline, because a worker would not have them. Pass what
// the body needs in its input, and give each call to a provider a timeout.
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
	f.body = func(ctx context.Context, claim *Claim, kept string) (Outcome, error) {
		input, digest, err := restoreInput[In]([]byte(kept))
		if err != nil || !slices.Contains(claim.Fingerprints, digest) {
			return Outcome{}, misconfigured("the stored input does not fit %T; keep its fields while calls are open", input)
		}
		value, err := body(ctx, input)
		if err != nil {
			return Outcome{}, err
		}
		return outcomeOf(claim, &value), nil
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
// the error of the body or of a step only if nothing has taken effect, and the key is then free.
func (d *Durable[In, Out]) Call(ctx context.Context, caller Caller, input In) (none Out, err error) {
	defer func() {
		if err != nil && problemOf(err).Status != http.StatusInternalServerError {
			err = call.Answerable{Err: err}
		}
	}()
	request, err := d.claimRequest(caller, input)
	switch {
	case err != nil:
		return none, err
	case call.InTransaction(ctx):
		return none, misconfigured("a rollback would not undo a durable function; call it outside the transaction")
	case ctx.Err() != nil:
		return none, canceled(ctx)
	}
	telemetry, ended := d.function.client.transport.telemetry, make(chan error, 1)
	detached := withOperation(call.WithTrace(context.Background(), telemetry.trace(ctx)), request.Record.Operation)
	var raw Result[Outcome]
	go func(startedAt time.Time) {
		var err error
		raw, err = d.function.call(detached, request)
		telemetry.emit(detached, EventRun, "run", runResult(raw.Replayed, err), startedAt)
		ended <- err
	}(time.Now())
	select {
	case <-ctx.Done():
		return none, pending(request.Record, "its caller has stopped waiting", ctx.Err())
	case err = <-ended:
	}
	if err != nil {
		return none, err
	}
	raw.Value.Body = jsonvalue.Lenient(raw.Value.Body)
	result, err := Decode[Out](raw)
	return result.Value, err
}

func (d *Durable[In, Out]) claimRequest(caller Caller, input In) (none claimRequest, err error) {
	name, formerly, problem := contract.IdentifyCall(d.function.names, caller.Key, caller.Principal)
	if problem != nil {
		message := "set Caller.Key to a valid key, such as the Idempotency-Key header or the message's id"
		if problem.ProblemText == contract.ProblemPrincipalMissing {
			message = `the call has no principal; set Caller.Principal to the user's id, or to "anonymous" without users`
		}
		return none, &Error{Code: CodeInvalidArgument, Message: message, problem: problem}
	}
	kept, digest, err := keepInput(input)
	id := RecordID{Tenant: d.function.client.tenant, Principal: name.Principal, Operation: name.Operation, Key: name.Key}
	request := d.function.claimRequest(id, []fingerprint.Fingerprint{digest})
	request.Formerly, request.KeptRequest = formerly, kept
	return request, err
}

// call claims a caller's key, and makes an attempt if that is granted.
func (f *function) call(ctx context.Context, request claimRequest) (result Result[Outcome], err error) {
	claimedAt := time.Now()
	answer, err := f.client.claim(ctx, &request, 0)
	isOpen := err == nil && Code(answer.Answer) == CodeInProgress
	if isOpen {
		answer, err = f.client.claim(ctx, &request, secondCallerWait)
	}
	switch {
	case err != nil && (isOpen || details(err).MayHaveApplied):
		return result, pending(request.Record, "the store has not answered, and may not have the call", err)
	case err != nil:
		return result, err
	case answer.Answer == "new":
		result.Value, err = f.attempt(ctx, request, answer, claimedAt, request.KeptRequest)
		return result, err
	}
	if result, err = answer.result(request); ErrorCode(err) == CodeInProgress || ErrorCode(err) == CodeIndeterminate {
		err = pending(answer.record(request), cmp.Or(answer.Reason, "another attempt is running, or has just failed"), err)
	}
	return result, err
}
