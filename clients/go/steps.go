package semel

import (
	"context"
	"fmt"
	"reflect"
	"time"

	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/jsonvalue"
	"github.com/semel-db/semel/clients/go/internal/stored"
)

// Once is a step for any effect. It calls the function at most once. After an error other than [NoEffect], or a crash,
// the step holds its call until it is resolved. So return a definite refusal as [Declined].
//
// The name must differ from that of the function's other steps, unless their [StepID] does.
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
func KeyUUID(key string) string { return stored.DownstreamUUID(key, "") }

// Retry is a step for a read, an id, a time, or a call that is harmless to repeat. It may call the function in any number
// of attempts, and the first result that is stored counts. A call's first attempt stores it with its next write.
func Retry[T any](ctx context.Context, name string, read func(context.Context) (T, error), options ...StepOption) (T, error) {
	return runStep(ctx, name, options, Recovery{OnFailure: OnFailureRetry}, func(ctx context.Context, _ string) (T, error) {
		value, err := read(ctx)
		return value, NoEffect(err)
	})
}

// A StepOption is a setting of one step.
type StepOption func(*stepSettings)

type stepSettings struct {
	ids      []string
	optional bool
	check    *check
}

// StepID tells the steps of a loop apart. The ids must be the same in every attempt. Write integers in decimal and UUIDs
// in lower case.
func StepID(id string, more ...string) StepOption {
	return func(s *stepSettings) { s.ids = append(append(s.ids, id), more...) }
}

// Optional lets the call finish without a step of [Once] or [Resend]. It always returns the zero value and no error.
//
// Put optional steps last. A worker runs a failed one again only if that is safe for its kind, the call has its result,
// only optional steps began after it, and nothing was declined. Otherwise it waits for a person, because a later step may
// have been its undo.
func Optional() StepOption { return func(s *stepSettings) { s.optional = true } }

// A step is what [Once], [Resend] and [Retry] ask of their attempt, without the type of the result.
type step struct {
	name    string
	options []StepOption
	method  Recovery // A transaction has none.
	result  stepResult
	// effect calls the step's function, and leaves its value in the result.
	effect func(ctx context.Context, key string) error
}

// A stepResult is a [typed] of any type.
type stepResult interface {
	encode() (Outcome, error)
	pointer() any
}

type typed[T any] struct{ value T }

func (r *typed[T]) encode() (Outcome, error) { return encode(&r.value, true) }
func (r *typed[T]) pointer() any             { return &r.value }

// decodeStep overwrites what a pointer points to. A type such as struct{} needs no stored value.
func decodeStep(outcome Outcome, pointer any) error {
	outcome.Body = jsonvalue.Lenient(outcome.Body)
	if err := outcome.decode(pointer); ErrorCode(err) != CodeNotStored || !holdsNothing(pointer) {
		return err
	}
	return nil
}

func holdsNothing(pointer any) bool { return reflect.TypeOf(pointer).Elem().Size() == 0 }

func runStep[T any](
	ctx context.Context, name string, options []StepOption, method Recovery, effect func(context.Context, string) (T, error),
) (none T, err error) {
	steps, ok := call.Value(ctx, call.StepsKey{}).(*durableAttempt)
	if !ok {
		return none, call.Refuse(ctx, name, misconfigured(call.NoSteps, name))
	}
	if err := jsonvalue.CheckStepResult(reflect.TypeFor[T]()); err != nil {
		return none, call.Refuse(ctx, name, invalid(call.Unstorable, name, err))
	}
	var result typed[T]
	hasValue, err := steps.runStep(ctx, step{name, options, method, &result, func(ctx context.Context, key string) (err error) {
		result.value, err = effect(ctx, key)
		return err
	}})
	if !hasValue {
		return none, err
	}
	return result.value, err
}

// settings checks a step before it has any effect.
func (s step) settings() (settings stepSettings, err error) {
	for _, option := range s.options {
		if option == nil {
			return settings, invalid("an option of the step %q is nil; remove it", s.name)
		}
		option(&settings)
	}
	switch {
	case !contract.IsOperation(s.name):
		err = invalid("a step's name must be 1 to %d printable ASCII characters, not %q", contract.NameOperationBytesMax, s.name)
	case s.method.OnFailure == OnFailureResend && s.method.ResendFor < time.Second:
		err = misconfigured("the step %q needs the time for which its provider remembers a key, such as 23*time.Hour", s.name)
	case settings.optional && s.method.OnFailure == "":
		err = misconfigured("the step %q is a transaction, which cannot be optional; remove Optional", s.name)
	}
	return settings, err
}

// notStoredStep rewords an error with [CodeNotStored] for a step.
func notStoredStep(name string, err error) error {
	const format = "the result of the step %q is not stored or does not fit its type; correct that, or use struct{} to go on without it"
	return &Error{Code: CodeNotStored, Message: details(err).Message, Err: call.Reason(fmt.Sprintf(format, name))}
}
