package semelhttp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/introspect"
)

// New returns middleware that runs a handler at most once for each key and replays its response to retries. The client's
// [semel.Recovery] says what a retry does after a failure. It needs [Options.Principal], [WithCredentialHeaders],
// [Options.Shared] or [WithPreset], which say how to tell callers apart. Without a principal it also needs 401 in
// [Options.ReleaseStatuses] or [WithInFlightStatuses], and a preset always needs its own ReleaseStatuses.
//
// Put it inside authentication and CORS middleware, because a replay does not reach the handlers that it wraps. A client
// that disconnects does not cancel the handler, so its retry gets the response.
func New(client *semel.Client, options Options, more ...Option) (func(http.Handler) http.Handler, error) {
	e, err := newEngine(client, options, more)
	if err != nil {
		return nil, fmt.Errorf("semelhttp: %w", err)
	}
	return e.wrap, nil
}

// Middleware is like [New], but panics if the options are invalid.
func Middleware(client *semel.Client, options Options, more ...Option) func(http.Handler) http.Handler {
	protect, err := New(client, options, more...)
	if err != nil {
		panic(err.Error())
	}
	return protect
}

type protectionKey struct{}

// A protection is a request's claim, and what an inner instance of the middleware needs to know about it.
type protection struct {
	claim       *semel.Claim
	engine      *engine
	key, within string
}

// ClaimFromContext returns the claim of a request that the middleware protects. It reports false if there is no key.
func ClaimFromContext(ctx context.Context) (*semel.Claim, bool) {
	p, ok := call.Value(ctx, protectionKey{}).(protection)
	call.WorkFrom(ctx).NoteCall("", "", nil) // The handler may give the downstream key to a provider.
	return p.claim, ok
}

// ReportError tells the middleware of an error that the handler, or its error handler, is about to answer. One marked with
// [semel.NoEffect] frees the key whatever the status. Any other is treated like a panic.
func ReportError(ctx context.Context, err error) {
	if err != nil {
		call.ObserverFrom(ctx).Failed(semel.IsNoEffect(err), false)
	}
}

// An engine is one instance of the middleware.
type engine struct {
	client            *semel.Client
	options           Options
	settings          *contract.Settings
	operation, tenant func(*http.Request) string
	ownOptions        int // how many of its Option values an outer instance cannot be compared with
	bodies            *bodyBudget
	logger            *slog.Logger
}

var errNoCallers = errors.New("say how to tell callers apart, or one could get another's response. " +
	"Add Options{Principal: FUNCTION}, or an adapter's principal argument, which returns the id of the signed-in user; " +
	`or the last argument semelhttp.WithCredentialHeaders("Authorization"), with every header that identifies a caller; ` +
	"or Options{Shared: true} if all callers may get the same responses")

// answers has the lines that answer each question about the status lists.
var answers = map[string]string{
	contract.QuestionLogin: `Add one of these:
    Options{ReleaseStatuses: []int{401}}  // yes: a 401 frees the key, so the retry after a new login runs
    semelhttp.WithInFlightStatuses(401)   // no: a 401 holds the key until a person settles it
Or put your login outside the middleware, and name its user with Options.Principal or an adapter's principal argument.`,
	contract.QuestionWebhook: `Add them to the options:
    Options{ReleaseStatuses: []int{400, 404}}  // if a wrong signature gets 400, and an unknown path 404`,
}

func newEngine(client *semel.Client, options Options, more []Option) (*engine, error) {
	e := &engine{client: client, options: options, settings: options.settings(), ownOptions: len(more)}
	recovery := client.Recovery()
	e.settings.KeepRequest, e.settings.KeepHeaders = recovery.KeepRequest, recovery.KeepHeaders
	for _, option := range more {
		if option == nil {
			return nil, errors.New("an Option is nil; remove it")
		}
		option(e)
	}
	e.bodies, e.logger = &bodyBudget{}, cmp.Or(options.Logger, slog.Default())
	if err := cmp.Or(introspect.CheckHTTP(), options.check(), validate(e.settings)); err != nil {
		return nil, err
	}
	if !e.settings.NamesCallers() {
		return nil, errNoCallers
	}
	if question := e.settings.OpenQuestion(); question != "" {
		return nil, fmt.Errorf("ReleaseStatuses: %s %s", question, answers[question])
	}
	e.bodies.perRequest, e.bodies.total = e.settings.BodyBytesMax, e.settings.BufferBytesMax
	if e.settings.Preset != nil && recovery.OnFailure == "" {
		e.logger.Warn("semel: a failed webhook delivery gets 409 until it is resolved, " +
			"unless Recovery.OnFailure or the policy's on_failure is set")
	}
	return e, nil
}

func (e *engine) wrap(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !e.settings.Protects(r.Method) {
			next.ServeHTTP(w, r)
			return
		}
		x := &exchange{engine: e, w: w, r: r, next: next, head: requestHead(r)}
		defer func() { e.bodies.free(len(x.body)) }()
		defer x.showRoute()
		if p := x.serve(); p != nil {
			x.refuse(p)
		}
	})
}

// standsInFor reports whether an inner instance can leave a request to e without losing a setting.
func (e *engine) standsInFor(inner *engine) bool {
	a, b := e.client.Recovery(), inner.client.Recovery()
	isLost := func(header string) bool { return !slices.Contains(e.settings.CredentialHeaders, header) }
	isUnlisted := func(status int) bool { return !slices.Contains(e.settings.InFlightStatuses, status) }
	losesOption := inner.ownOptions > 0 || slices.ContainsFunc(inner.settings.CredentialHeaders, isLost) ||
		slices.ContainsFunc(inner.settings.InFlightStatuses, isUnlisted)
	return e == inner || !losesOption && a.OnFailure == b.OnFailure && a.ResendFor == b.ResendFor && a.Service == b.Service
}
