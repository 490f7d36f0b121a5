package call

import (
	"context"
	"log/slog"
)

// NoSteps is the format of the error for a step whose context has no [StepsKey].
const NoSteps = "the step %q is outside a durable function; only durable functions have steps, so use NewDurable, and give the step " +
	"that function's context"

type (
	// StepsKey is the context key of a durable function's attempt.
	StepsKey struct{}
	// InStepKey is the context key of the step whose function is running.
	InStepKey struct{}
)

// InStep reports whether the context is that of a step's function.
func InStep(ctx context.Context) bool { return ctx.Value(InStepKey{}) != nil }

// Refuse fails a step that cannot start, which ends a durable function's attempt. Outside one it logs the error.
func Refuse(ctx context.Context, step string, err error) error {
	if steps, ok := Value(ctx, StepsKey{}).(interface{ Refuse(string, error) error }); ok {
		return steps.Refuse(step, err)
	}
	slog.Error("semel: a step does not run", "step", step, "error", err)
	return err
}

// Unstorable is the format of the error for a step's result type.
const Unstorable = "the step %q returns a type that cannot be stored; return an id or plain data: %v"
