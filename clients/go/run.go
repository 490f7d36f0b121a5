package semel

import (
	"cmp"
	"context"
	"reflect"
	"time"

	"github.com/semel-db/semel/clients/go/internal/attempt"
	"github.com/semel-db/semel/clients/go/internal/attempt/protocol"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/jsonvalue"
)

// Run calls the handler at most once for a key, stores its value as JSON, and returns that value to every retry.
//
// If the handler returns an error or panics, it may have taken effect, so the key becomes indeterminate. By default it
// does not run again until it is resolved; [Client.WithRecovery] lets a retry run. Wrap an error in [NoEffect] to free
// the key instead. To replay a failure, such as a declined card, return it as a value.
//
// The handler's context ends with ctx, or when the lease cannot be renewed. A value that the handler returns is recorded
// even then. A type that JSON cannot carry is rejected before the handler runs. A value that turns out too large, or
// would come back changed, is returned and completes the key, and retries get [CodeNotStored].
//
// Every error is an [*Error].
func Run[T any](
	ctx context.Context, client *Client, params Params, handler func(context.Context, *Claim) (T, error),
) (result Result[T], err error) {
	if err := jsonvalue.CheckResult(reflect.TypeFor[T]()); err != nil {
		return result, invalid("cannot store the handler's result type: %v", err)
	}
	raw, err := client.Do(ctx, params, func(ctx context.Context, claim *Claim) (Outcome, error) {
		value, err := handler(ctx, claim)
		if err != nil {
			return Outcome{}, err
		}
		result.Value = value
		return outcomeOf(claim, &value), nil
	})
	if err != nil || !raw.Replayed && !raw.Value.isRefusal() {
		return result, err
	}
	return Decode[T](raw)
}

func outcomeOf[T any](claim *Claim, value *T) Outcome {
	return claim.attempt.owner.orNotStored(encode(value, false))
}

// Consume handles a message at most once, as [Run] does, and says what to tell the broker. The key must be the same in
// every delivery, so use an id that the producer set. It goes through [MessageKey].
func Consume(ctx context.Context, client *Client, params Params, handler func(context.Context, *Claim) error) Decision {
	params.Key = MessageKey(params.Key)
	_, err := client.Do(ctx, params, func(ctx context.Context, claim *Claim) (Outcome, error) {
		return nullOutcome, handler(ctx, claim)
	})
	return Decide(err)
}

// nullOutcome is stored for a handler that returns no value.
var nullOutcome = jsonOutcome([]byte("null"))

// Do is like [Run], but stores and replays a raw [Outcome].
func (c *Client) Do(
	ctx context.Context, params Params, handler func(context.Context, *Claim) (Outcome, error),
) (result Result[Outcome], err error) {
	ctx, options := call.Take(ctx)
	ctx = withOperation(ctx, cmp.Or(options.EventOperation, params.Operation))
	startedAt, ending := time.Now(), "failed" // if the handler panics
	defer func() { c.telemetry.emit(ctx, EventRun, "run", ending, startedAt) }()
	result, err = c.do(ctx, params, options, handler)
	ending = runResult(result.Replayed || options.Replayed != nil && *options.Replayed, err)
	return result, err
}

func (c *Client) do(
	ctx context.Context, params Params, options call.Options, handler func(context.Context, *Claim) (Outcome, error),
) (result Result[Outcome], err error) {
	request, err := c.claimRequest(params, options)
	if err != nil {
		return result, err
	}
	if work := call.WorkFrom(ctx); work != nil {
		work.NoteCall(params.Operation, params.Key, nil)
		if step, ok := work.Keyless.Load(RecordID{Operation: params.Operation, Key: params.Key}); ok {
			return c.doKeyless(ctx, request, step.(*call.KeylessStep), handler)
		}
	}
	clock, wasStaged := c.store.Clock(), request.Staged
	answer, err := c.claim(ctx, &request, params.Wait)
	// This comes second, so that a new key does not pay for the records of earlier releases.
	if err == nil && request.addFormerFingerprints(Code(answer.Answer), options.HTTP) {
		answer, err = c.claim(ctx, &request, params.Wait)
	}
	if err != nil {
		if failure := details(err); failure.MayHaveApplied && failure.Code != CodeClusterChanged {
			c.withdraw(ctx, request, wasStaged)
		}
		return result, err
	}
	if answer.Answer != "new" {
		return answer.result(request)
	}
	claim := newClaim(ctx, c, request, answer, clock)
	p := claim.attempt
	defer p.owner.track()()
	if options.HTTP != nil {
		options.HTTP.Nested = answer.Nested
	}
	if options.Confirm != nil {
		*options.Confirm = func() error { return confirmLease(p.driver, protocol.Call) }
	}
	if err := p.enter(ctx, p.begin); err != nil {
		p.abandon(inBackground)
		return result, err
	}
	err = p.invoke(ctx, func(ctx context.Context) (err error) {
		result.Value, err = handler(ctx, claim)
		return err
	})
	if err != nil {
		return Result[Outcome]{}, err
	}
	send := c.store.Reports.Send
	if options.Durable || options.HTTP != nil && options.HTTP.Durable {
		send = c.store.Reports.SendOnce
	}
	err = p.complete(result.Value, func(r *attempt.Report) error { return send(r, c.recordTimeout) })
	if options.HTTP != nil {
		options.HTTP.Queued = isTemporary(details(err).Err)
	}
	return result, err
}

// claimRequest returns the claim of a new attempt.
func (c *Client) claimRequest(p Params, options call.Options) (claimRequest, error) {
	if p.Operation == "" || p.Key == "" {
		return claimRequest{}, invalid("Operation and Key are required")
	}
	if err := checkDurations(p.Lease, p.ReplayWindow, p.EvidenceWindow); err != nil {
		return claimRequest{}, err
	}
	recovery := *c.recovery
	if options.Receipt {
		if recovery.OnFailure != "" || recovery.ResendFor != 0 {
			return claimRequest{}, misconfigured("receipts recover by themselves; use a client without OnFailure and ResendFor")
		}
		recovery.OnFailure = OnFailureReceipt
	}
	p.Tenant = cmp.Or(p.Tenant, c.tenant)
	fingerprints, kept, err := p.identify(recovery.KeepRequest && options.HTTP == nil)
	request := claimRequest{
		Record:       p.ID(),
		Fingerprints: fingerprints,
		known:        fingerprints,
		AttemptID:    newUUID(),
		Staged:       true,
		LeaseMS:      inUnits(p.Lease, time.Millisecond),
		Labels:       p.Labels,
		FirstSentAt:  p.FirstSentAt.UTC().Truncate(time.Millisecond),
		CreatedAt:    c.createdAt,
		ReplayS:      inUnits(p.ReplayWindow, time.Second),
		EvidenceS:    inUnits(p.EvidenceWindow, time.Second),
		OnFailure:    recovery.OnFailure,
		ResendForS:   inUnits(recovery.ResendFor.Truncate(time.Second), time.Second), // A longer window is unsafe.
		Service:      recovery.Service,
		KeptRequest:  kept,
		Formerly:     c.formerIdentities(p),
	}
	if h := options.HTTP; h != nil {
		request.Formerly, request.Within, request.KeptRequest = h.Formerly, h.Within, h.KeptRequest
		request.NeverRetake, request.Staged, request.IsHashed = true, false, h.IsHashed
		if h.Compared != nil {
			request.Fingerprints = h.Compared
		}
	}
	return request, err
}
