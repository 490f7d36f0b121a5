package semel

import (
	"context"
	"reflect"
	"time"

	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/jsonvalue"
)

// RunSteps is like [Run] for a handler that has each of its effects in a step: [Once], [Resend], [Retry], or the Transaction of
// semelsql, semelpgx or semelgorm. A retry runs the handler from the top, and a step that has finished returns its stored
// result. Code outside steps may run again. It needs every node at 0.4.0 or later.
//
// Steps take the handler's context. They may run side by side, but not inside each other or after the handler has
// returned. The handler's value is recorded only if every required step has a result, so return a step's error.
func RunSteps[T any](
	ctx context.Context, client *Client, params Params, handler func(context.Context) (T, error),
) (Result[T], error) {
	ctx = call.With(ctx, call.Options{Steps: true})
	return Run(ctx, client, params, func(ctx context.Context, _ *Claim) (T, error) { return handler(ctx) })
}

// ConsumeSteps is like [Consume] for a handler with steps. See [RunSteps].
func ConsumeSteps(ctx context.Context, client *Client, params Params, handler func(context.Context) error) Decision {
	ctx = call.With(ctx, call.Options{Steps: true})
	return Consume(ctx, client, params, func(ctx context.Context, _ *Claim) error { return handler(ctx) })
}

// Once is a step for any effect. It calls the function at most once. After an error other than [NoEffect], or a crash,
// the step holds its request until it is resolved. So return a definite refusal as [Declined].
//
// The name must differ from that of the request's other steps, unless their [StepID] does.
func Once[T any](ctx context.Context, name string, effect func(context.Context) (T, error), options ...StepOption) (T, error) {
	return runStep(ctx, name, options, Recovery{OnFailure: OnFailureHold}, func(ctx context.Context, _ string) (T, error) {
		return effect(ctx)
	})
}

// Resend is a step for a call to a provider that takes an idempotency key. The function must send the key that it gets.
// After an error or a crash, a retry calls it again with the same key, within the time for which the provider remembers
// keys. Return a definite refusal, such as a declined card, as [Declined].
func Resend[T any](
	ctx context.Context, name string, within time.Duration, send func(ctx context.Context, key string) (T, error),
	options ...StepOption,
) (T, error) {
	return runStep(ctx, name, options, Recovery{OnFailure: OnFailureResend, ResendFor: within}, send)
}

// KeyUUID returns the key that the function of [Resend] gets as a UUID, for a provider that takes no other keys.
func KeyUUID(key string) string { return downstreamUUID(key, "") }

// Retry is a step for a read, an id, a time, or a call that is harmless to repeat. It may call the function in any number
// of attempts, and the first result that is stored counts. A durable function's first attempt stores it with its next write.
func Retry[T any](ctx context.Context, name string, read func(context.Context) (T, error), options ...StepOption) (T, error) {
	return runStep(ctx, name, options, Recovery{OnFailure: OnFailureRetry}, func(ctx context.Context, _ string) (T, error) {
		value, err := read(ctx)
		return value, NoEffect(err)
	})
}

func runStep[T any](
	ctx context.Context, name string, options []StepOption, method Recovery, effect func(context.Context, string) (T, error),
) (value T, err error) {
	steps, ok := call.Value(ctx, call.StepsKey{}).(*stepAttempt)
	if !ok {
		return value, call.Refuse(ctx, name, misconfigured(call.NoSteps, name))
	}
	if err := jsonvalue.CheckStepResult(reflect.TypeFor[T]()); err != nil {
		return value, steps.Refuse(name, invalid(call.Unstorable, name, err))
	}
	err = steps.run(ctx, name, options, method, func(ctx context.Context, client *Client, params Params) (started bool, _ error) {
		var first T
		raw, err := client.Do(ctx, params, func(ctx context.Context, claim *Claim) (_ Outcome, err error) {
			started = true
			defer func() { steps.noteEffect(method.OnFailure != OnFailureRetry && !IsNoEffect(err)) }()
			if first, err = effect(ctx, claim.DownstreamKey); err != nil {
				return Outcome{}, err
			}
			return outcomeOf(claim, &first), nil
		})
		isOptional, isDurable := client.stepOf.Optional, steps.durable != nil
		if err == nil && !(isOptional && isDurable) {
			value, err = stepValue(raw, first)
		}
		switch {
		case err == nil, ErrorCode(err) == CodeNotStored && call.HoldsNothing[T]():
		case isOptional && mayGoOnWithout(details(err), started, isDurable):
			client.logger.Warn("semel: the request goes on without an optional step", "step", name, "error", err)
		default:
			return started, err
		}
		return started, nil
	})
	return value, err
}

// mayGoOnWithout reports whether an optional step has ended or is in the store's queue. Otherwise it would be lost.
func mayGoOnWithout(failure Error, started, isDurable bool) bool {
	switch failure.Code {
	case CodeDeclined, CodeNotStored:
		return true
	case CodeIndeterminate:
		return failure.held != "diverged" && failure.held != "stopped"
	case CodeInProgress, CodeUnrecorded:
		return !isDurable
	}
	return started
}

// stepValue returns what a replay would, or the first value if that could not be stored.
func stepValue[T any](raw Result[Outcome], first T) (T, error) {
	if !raw.Replayed && raw.Value.Headers[notStoredHeader] != "" {
		return first, nil
	}
	raw.Value.Body = jsonvalue.Lenient(raw.Value.Body)
	result, err := Decode[T](raw)
	return result.Value, err
}
