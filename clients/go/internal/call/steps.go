package call

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"runtime"
)

// goroutineHeaderBytes holds "goroutine N [" for any N.
const goroutineHeaderBytes = 32

// NoSteps is the format of the error for a step whose context has no [StepsKey].
const NoSteps = "the step %q is outside a request with steps or a durable function; give it the context of that handler or function, " +
	"and use NewDurable, RunSteps, ConsumeSteps, or a route with WithSteps and a method in Options.Methods"

type (
	// StepsKey is the context key of the request whose steps a handler runs.
	StepsKey struct{}
	// InStepKey is the context key of the step whose function is running.
	InStepKey struct{}
)

// StepSuffix follows the request's downstream key in a step's key. It is stored, so it must never change.
func StepSuffix(ids []string) string {
	if len(ids) == 0 {
		return ""
	}
	digest := sha256.New()
	for _, id := range ids {
		fmt.Fprintf(digest, "%d:%s", len(id), id)
	}
	return fmt.Sprintf("/%x", digest.Sum(nil))
}

// InStep reports whether the context is that of a step's function.
func InStep(ctx context.Context) bool { return ctx.Value(InStepKey{}) != nil }

// GoroutineID catches the usual mistakes, which are to use an outer context or none at all.
func GoroutineID() string {
	var header [goroutineHeaderBytes]byte
	id, _, _ := bytes.Cut(header[:runtime.Stack(header[:], false)], []byte("["))
	return string(id)
}

// Unstorable is the format of the error for a step's result type.
const Unstorable = "the step %q returns a type that cannot be stored; return an id or plain data: %v"
