package semel

import (
	"context"
	"os"
	"slices"
	"strings"
	"time"
)

const (
	defaultDrainTimeout   = 30 * time.Second
	defaultReportsMax     = 10_000
	defaultReportBytesMax = 64 << 20
)

// An Option is a setting of [New] beyond [Config].
type Option func(*settings)

type settings struct {
	getenv                     func(string) string
	followRestores             toggle
	shareRequests              toggle
	failureText                bool
	drainTimeout               time.Duration
	reportsMax, reportBytesMax int
	hooks                      []func(context.Context, Event)
	traceContext               func(context.Context) (traceparent, tracestate string)
	callContext                *contextHook
}

// A contextHook is what [WithCallContext] has set. A call without a context has the empty text.
type contextHook struct {
	capture func(context.Context) (text string, err error)
	restore func(ctx context.Context, text string) (context.Context, error)
}

func newSettings(options []Option) (*settings, error) {
	s := &settings{drainTimeout: defaultDrainTimeout, reportsMax: defaultReportsMax, reportBytesMax: defaultReportBytesMax}
	s.getenv = os.Getenv
	for _, option := range options {
		if option == nil {
			return nil, invalid("an Option is nil; remove it")
		}
		option(s)
	}
	if err := s.followRestores.read(s.getenv, "SEMEL_FOLLOW_RESTORES"); err != nil {
		return nil, err
	}
	if err := s.shareRequests.read(s.getenv, "SEMEL_SHARE_REQUESTS"); err != nil {
		return nil, err
	}
	if s.callContext != nil && s.callContext.capture == nil {
		return nil, invalid("WithCallContext needs both functions, and a type that JSON can carry, such as an id as a string")
	}
	if s.reportsMax < 1 || s.reportBytesMax < 1 {
		return nil, invalid("both limits of WithReportsMax must be at least 1")
	}
	return s, checkDurations(s.drainTimeout)
}

// A toggle is a boolean setting that may be unset.
type toggle struct{ on, isSet bool }

// read takes the value from an environment variable, unless an option has set it.
func (t *toggle) read(getenv func(string) string, name string) error {
	switch text := strings.ToLower(strings.TrimSpace(getenv(name))); {
	case t.isSet, text == "":
	case slices.Contains([]string{"0", "false", "no", "off"}, text):
		*t = toggle{isSet: true}
	case slices.Contains([]string{"1", "true", "yes", "on"}, text):
		*t = toggle{on: true, isSet: true}
	default:
		return invalid("%s must be true or false, not %q", name, text)
	}
	return nil
}

func (t toggle) or(fallback bool) bool { return t.on || !t.isSet && fallback }

// WithShareRequests says whether concurrent calls may share an HTTP request. The default is SEMEL_SHARE_REQUESTS, and then
// true, except with [Config.WrapTransport]: a shared request has no caller's context, so it carries no tracestate and runs
// no httptrace hooks. Each call keeps its own deadline, cancellation, retries, errors and traceparent.
//
// While two requests are in flight, a call waits up to 1 ms for others to join it. Waiting claims and bodies above 16 KiB
// go alone. If a gateway refuses POST /v1/calls, all calls go alone, and the client tries again after 60 s.
func WithShareRequests(share bool) Option {
	return func(s *settings) { s.shareRequests = toggle{on: share, isSet: true} }
}

// WithFollowRestores lets the client move to a cluster that was restored from its cluster's backup. It never moves back.
// The default is SEMEL_FOLLOW_RESTORES, and then false: such a cluster's answers are [CodeClusterChanged].
func WithFollowRestores(follow bool) Option {
	return func(s *settings) { s.followRestores = toggle{on: follow, isSet: true} }
}

// WithoutEnvironment makes the client ignore the SEMEL_ variables.
func WithoutEnvironment() Option {
	return func(s *settings) { s.getenv = func(string) string { return "" } }
}

// WithDrainTimeout bounds the wait of [Client.Close] (default 30 s).
func WithDrainTimeout(timeout time.Duration) Option {
	return func(s *settings) { s.drainTimeout = timeout }
}

// WithReportsMax bounds the outcomes that wait in memory for the store (default 10,000 and 64 MiB). At either limit new
// claims fail with [CodeUnavailable]. The outcomes of handlers that are already running are always kept.
func WithReportsMax(count, bytes int) Option {
	return func(s *settings) { s.reportsMax, s.reportBytesMax = count, bytes }
}

// WithFailureText stores the text of a handler's error as the record's reason, unencrypted. The text may quote the
// request, so by default only the types of the error and its causes are stored, and fixed texts such as "connection refused".
func WithFailureText(store bool) Option { return func(s *settings) { s.failureText = store } }

// WithOnEvent adds a hook for metrics and traces. It is called from many goroutines and must not block. A panic in it is
// logged and ignored.
func WithOnEvent(hook func(context.Context, Event)) Option {
	return func(s *settings) { s.hooks = append(s.hooks, hook) }
}

// WithTraceContext gives each call to the store its W3C trace context. If there is none, the middleware passes on that of
// the incoming request.
func WithTraceContext(read func(context.Context) (traceparent, tracestate string)) Option {
	return func(s *settings) { s.traceContext = read }
}
