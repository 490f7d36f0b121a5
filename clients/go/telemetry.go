package semel

import (
	"context"
	"log/slog"
	"regexp"
	"time"

	"github.com/semel-db/semel/clients/go/internal/call"
)

// An EventKind says what an [Event] is about, and which results it can have.
type EventKind string

const (
	// EventCall is one attempt of a call to the store: "ok" or an error code.
	EventCall EventKind = "call"
	// EventRun is one run, request, message or row: "ran", "replayed", "no_effect", "failed", "unrecorded" or
	// an error code.
	EventRun EventKind = "run"
	// EventReport is an outcome in the background queue: "queued", and then "recorded", "refused" or "dropped".
	EventReport EventKind = "report"
)

// An Event is something that has just ended. It never holds a key, a principal, a body or an error's text.
type Event struct {
	_ struct{} // Rules out unkeyed literals, so that fields can be added.

	Kind EventKind
	// Name is the store call, such as "claim", or "run".
	Name string
	// Operation is the HTTP method alone if the operation comes from a path. It is empty for calls outside a run.
	Operation string
	Result    string
	Duration  time.Duration
}

var (
	validTraceparent = regexp.MustCompile(`^[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}$`)
	validTracestate  = regexp.MustCompile(`^[ -~]{1,512}$`)
)

type operationKey struct{}

func withOperation(ctx context.Context, operation string) context.Context {
	return context.WithValue(ctx, operationKey{}, operation)
}

// telemetry calls the user's hooks.
type telemetry struct {
	settings *settings
	logger   *slog.Logger
}

func (t telemetry) emit(ctx context.Context, kind EventKind, name, result string, since time.Time) {
	for _, hook := range t.settings.hooks {
		operation, _ := ctx.Value(operationKey{}).(string)
		event := Event{Kind: kind, Name: name, Operation: operation, Result: result, Duration: time.Since(since)}
		t.guard(func() { hook(ctx, event) })
	}
}

// of returns emit for one kind of event.
func (t telemetry) of(kind EventKind) func(ctx context.Context, name, result string, since time.Time) {
	return func(ctx context.Context, name, result string, since time.Time) {
		t.emit(ctx, kind, name, result, since)
	}
}

// trace leaves out malformed values, with which net/http could refuse the call, or which could break a shared request.
func (t telemetry) trace(ctx context.Context) (traceparent, tracestate string) {
	var trace call.Trace
	if read := t.settings.traceContext; read != nil {
		t.guard(func() { trace.Parent, trace.State = read(ctx) })
	}
	if trace.Parent == "" {
		trace = call.TraceFrom(ctx)
	}
	if !validTraceparent.MatchString(trace.Parent) {
		return "", ""
	}
	if !validTracestate.MatchString(trace.State) {
		trace.State = ""
	}
	return trace.Parent, trace.State
}

func (t telemetry) guard(hook func()) {
	defer func() {
		if cause := recover(); cause != nil {
			t.logger.Error("semel: a telemetry hook panicked", "panic", cause)
		}
	}()
	hook()
}

func runResult(replayed bool, err error) string {
	switch e := details(err); {
	case err == nil && replayed:
		return "replayed"
	case err == nil:
		return "ran"
	case IsNoEffect(err):
		return string(CodeNoEffect)
	case e.Code == "", e.Code == CodeIndeterminate && e.Err != nil: // Without a cause it is an earlier attempt's.
		return "failed"
	default:
		return string(e.Code)
	}
}
