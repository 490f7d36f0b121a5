package semel

import (
	"context"
	"reflect"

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
	if wasCancelled(err) {
		return Result[T]{}, err
	}
	if err != nil || !raw.Replayed && !raw.Value.isRefusal() {
		return result, err
	}
	return Decode[T](raw)
}

func outcomeOf[T any](claim *Claim, value *T) Outcome {
	outcome, err := JSONOutcome(value)
	if err == nil {
		err = jsonvalue.CheckStored(value, outcome.Body, outcome.Headers, claim.client.stepOf != nil)
	}
	if err != nil {
		claim.warn("the value does not survive JSON, so retries will not get it", "error", err)
		return NotStored()
	}
	return outcome
}

// Decode reads the JSON body of a result of [Client.Do]. A stored refusal is an error, as from [Declined].
func Decode[T any](raw Result[Outcome]) (Result[T], error) {
	result := Result[T]{Replayed: raw.Replayed, CompletedAt: raw.CompletedAt, Stale: raw.Stale}
	if raw.Value.isRefusal() {
		return result, declined(raw.Value.Body)
	}
	if raw.Value.Headers[notStoredHeader] != "" {
		return Result[T]{}, &Error{Code: CodeNotStored, Message: notStoredMessage}
	}
	if err := jsonvalue.Decode(raw.Value.Body, raw.Value.Headers, &result.Value); err != nil {
		const message = "the operation has completed, but its stored value does not fit the result type"
		return Result[T]{}, &Error{Code: CodeNotStored, Message: message, Err: err}
	}
	return result, nil
}
