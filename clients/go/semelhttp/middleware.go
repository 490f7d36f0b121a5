// Package semelhttp is net/http middleware for the Idempotency-Key header. It answers as semel proxy does.
package semelhttp

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/call"
)

// Options configures [Middleware]. The zero value is safe.
type Options struct {
	// RequireKey rejects a request without a key. Otherwise it passes through unprotected.
	RequireKey bool
	// Methods are the protected methods (default POST and PATCH).
	Methods []string
	// KeyHeader is the header that carries the key (default Idempotency-Key).
	KeyHeader string
	// Operation names the records. The default is the method and path.
	Operation string

	// Principal returns the id of the authenticated user, who gets keys of their own. If it is nil or returns "", a
	// response is replayed only to a caller with the same credentials, and any other caller gets 422.
	Principal func(*http.Request) string
	// Shared replays a response to any caller who sends the same key and request.
	Shared bool

	// FingerprintHeaders are request headers that must be the same in a retry.
	FingerprintHeaders []string
	// Ignore lists JSON pointers to parts of a JSON body that may differ in a retry.
	Ignore []string
	// RecordHeaders are response headers to replay besides the standard ones. Set-Cookie cannot be one.
	RecordHeaders []string
	// ReleaseStatuses mean that nothing happened, and free the key, besides 307, 308, 401, 403, 407, 421, 425 and 429.
	ReleaseStatuses []int

	// Wait is how long a retry waits for a request in progress, unless it sends "Prefer: wait=N". MaxWait caps N
	// (default 30 s).
	Wait, MaxWait time.Duration
	// Lease, ReplayWindow and EvidenceWindow are as in [semel.Params].
	Lease, ReplayWindow, EvidenceWindow time.Duration

	// MaxBodyBytes bounds the body of a request with a key (default 16 MiB). A larger one gets 413.
	MaxBodyBytes int64
	// MaxBufferedBytes bounds all such bodies together (default 64 MiB). Beyond it a request gets 503.
	MaxBufferedBytes int64
	// MaxResponseBytes bounds a recorded body (default 1 MiB). A larger one is sent, and its retries get 409.
	MaxResponseBytes int

	// Logger receives store failures and indeterminate keys (default [slog.Default]).
	Logger *slog.Logger
}

func (o Options) withDefaults() Options {
	if len(o.Methods) == 0 {
		o.Methods = []string{http.MethodPost, http.MethodPatch}
	}
	o.KeyHeader = cmp.Or(o.KeyHeader, "Idempotency-Key")
	o.MaxWait = cmp.Or(o.MaxWait, 30*time.Second)
	o.MaxBodyBytes = cmp.Or(o.MaxBodyBytes, 16<<20)
	o.MaxBufferedBytes = cmp.Or(o.MaxBufferedBytes, max(64<<20, o.MaxBodyBytes))
	o.MaxResponseBytes = cmp.Or(o.MaxResponseBytes, 1<<20)
	o.Logger = cmp.Or(o.Logger, slog.Default())
	return o
}

func (o Options) check() error {
	if o.Shared && o.Principal != nil {
		return errors.New("set either Shared or Principal")
	}
	if o.MaxBodyBytes < 0 || o.MaxResponseBytes < 0 || o.MaxBufferedBytes < o.MaxBodyBytes {
		return errors.New("size limits must be positive, and MaxBufferedBytes at least MaxBodyBytes")
	}
	for _, name := range o.RecordHeaders {
		if !replayable(strings.ToLower(name)) {
			return fmt.Errorf("%s is never replayed; remove it from RecordHeaders", name)
		}
	}
	for _, status := range o.ReleaseStatuses {
		if status < 300 || status > 599 {
			return fmt.Errorf("ReleaseStatuses must be 300 to 599, not %d", status)
		}
	}
	_, err := fingerprint.JSON([]byte("null"), o.Ignore...)
	return err
}

// Middleware returns middleware that runs a handler at most once for each key and replays its response to retries. It
// panics if the options are invalid. The client's [semel.Recovery] says what a retry does after a failure.
//
// Put it inside authentication and CORS middleware, because a replay does not reach the handlers that it wraps. A client
// that disconnects does not cancel the handler, so its retry gets the response.
func Middleware(client *semel.Client, options Options) func(http.Handler) http.Handler {
	options = options.withDefaults()
	recovery := client.Recovery()
	if err := cmp.Or(options.check(), checkKeepHeaders(recovery.KeepHeaders)); err != nil {
		panic("semelhttp: " + err.Error())
	}
	bodies := &bodyBudget{perRequest: options.MaxBodyBytes, total: options.MaxBufferedBytes}
	return func(next http.Handler) http.Handler { return &handler{options, client, recovery, bodies, next} }
}

type protectionKey struct{}

// A protection is a request's claim, and the settings that it was made with.
type protection struct {
	claim    *semel.Claim
	recovery *semel.Recovery
}

// ClaimFromContext returns the claim of a request that the middleware protects. It reports false if there is no key.
func ClaimFromContext(ctx context.Context) (*semel.Claim, bool) {
	p, ok := ctx.Value(protectionKey{}).(protection)
	return p.claim, ok
}

type handler struct {
	Options
	client   *semel.Client
	recovery semel.Recovery
	bodies   *bodyBudget
	next     http.Handler
}

func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	lines := r.Header.Values(h.KeyHeader)
	if !containsFold(h.Methods, r.Method) || len(lines) == 0 && !h.RequireKey {
		h.next.ServeHTTP(w, r)
		return
	}
	if len(lines) == 0 {
		keyMissing.write(w, "This request needs a unique key in the "+h.KeyHeader+" header.")
		return
	}
	key, err := parseKey(lines)
	if err != nil {
		keyInvalid.write(w, err.Error())
		return
	}
	// Under an outer instance of this middleware, claiming again would find the request's own key in progress.
	if outer, ok := r.Context().Value(protectionKey{}).(protection); ok && outer.claim.ID.Key == key {
		h.serveNested(w, r, outer)
		return
	}
	body, err := h.bodies.read(w, r)
	if err != nil {
		writeBodyError(w, err)
		return
	}
	defer h.bodies.free(len(body))
	params := h.params(r, key, body)
	if h.recovery.KeepRequest {
		var fits bool
		if params.Request, fits = keptRequest(r, body, h.recovery.KeepHeaders); !fits {
			const format = "This request is kept for recovery, so it can take at most %d bytes with its body in base64."
			bodyTooLarge.write(w, fmt.Sprintf(format, call.MaxKeptBytes))
			return
		}
	}
	h.serveOnce(w, r, params, body)
}

// serveNested runs under an outer instance's claim, unless that would recover differently than this instance declares.
func (h *handler) serveNested(w http.ResponseWriter, r *http.Request, outer protection) {
	own, theirs := h.recovery, outer.recovery
	if own.OnFailure != theirs.OnFailure || own.ResendFor != theirs.ResendFor || own.Service != theirs.Service {
		const advice = "Nested idempotency middleware has different recovery settings. Wrap each route only once."
		h.Logger.Error("semel: rejected a request", "operation", outer.claim.ID.Operation, "error", advice)
		misconfigured.write(w, advice)
		return
	}
	h.next.ServeHTTP(w, r)
}

func (h *handler) params(r *http.Request, key string, body []byte) semel.Params {
	var principal string
	if h.Principal != nil {
		// A copy of the request, so that the function can read the body without taking it from the handler.
		principal = fit(h.Principal(withBody(r.Context(), r, body)))
	}
	headers := namedHeaders(r.Header, h.FingerprintHeaders)
	if principal == "" && !h.Shared {
		headers = append(headers, credentials(r, h.KeyHeader)...)
	}
	target := originalURL(r)
	return semel.Params{
		Operation:      cmp.Or(h.Operation, operation(r.Method, target.Path)),
		Key:            key,
		Principal:      principal,
		Fingerprints:   []fingerprint.Fingerprint{requestFingerprint(r, target, headers, body, h.Ignore)},
		Labels:         map[string]string{"method": fit(r.Method), "path": fit(target.EscapedPath())},
		Wait:           h.Wait,
		Lease:          h.Lease,
		ReplayWindow:   h.ReplayWindow,
		EvidenceWindow: h.EvidenceWindow,
	}
}

func (h *handler) serveOnce(w http.ResponseWriter, r *http.Request, params semel.Params, body []byte) {
	wait, prefersWait := preferredWait(r.Header)
	if prefersWait {
		params.Wait = min(wait, h.MaxWait)
	}
	ctx, cancel := keepDeadline(call.With(r.Context(), call.Options{NoRetake: true}))
	defer cancel()
	// The client's leaving cancels the claim, but not a handler that has started.
	detach := context.AfterFunc(r.Context(), cancel)
	defer detach()

	var response *recorder
	var downstreamKey string
	result, err := h.client.Do(ctx, params, func(ctx context.Context, claim *semel.Claim) (semel.Outcome, error) {
		if !detach() {
			return semel.Outcome{}, semel.NoEffect(r.Context().Err())
		}
		response, downstreamKey = newRecorder(w, h.MaxResponseBytes, claim.OnFailure), claim.DownstreamKey
		ctx = context.WithValue(ctx, protectionKey{}, protection{claim, &h.recovery})
		return h.record(response, withBody(ctx, r, body))
	})
	if response != nil {
		if err != nil && semel.ErrorCode(err) != semel.CodeNoEffect {
			logger := h.Logger.With("operation", params.Operation, "downstream_key", downstreamKey, "error", err)
			if response.onFailure.MayRunAgain() {
				logger.Warn("semel: a request failed, and its retry may run again")
				response.inviteRetry()
			} else {
				logger.Error("semel: a key is blocked until semel reconcile or semel resolve settles it")
			}
		}
		response.finish(semel.ErrorCode(err) != semel.CodeUnrecorded)
		return
	}
	if prefersWait && params.Wait >= time.Second {
		w.Header().Set("Preference-Applied", fmt.Sprintf("wait=%d", params.Wait/time.Second))
	}
	if err == nil {
		replay(w, r, result)
		return
	}
	problem, detail := claimProblem(err, params.Principal == "" && !h.Shared)
	if problem.Status >= 500 && r.Context().Err() != context.Canceled {
		h.Logger.Error("semel: rejected a request because its key could not be claimed", "error", err)
	}
	problem.write(w, detail)
}

// record calls the wrapped handler, and decides from its status what becomes of the key.
func (h *handler) record(response *recorder, r *http.Request) (semel.Outcome, error) {
	limitEncodings(r.Header)
	defer func() {
		if r.MultipartForm != nil {
			_ = r.MultipartForm.RemoveAll() // net/http does this only for the original request.
		}
	}()
	h.next.ServeHTTP(response, r)
	if err := r.Context().Err(); err != nil && response.status == 0 {
		// The handler gave up without a response, which net/http would turn into an empty 200.
		writeOutcomeLost(response, response.onFailure, "The request was interrupted and may have taken effect.")
		return semel.Outcome{}, err
	}
	response.WriteHeader(http.StatusOK)
	if err := statusError(response, r.Header, h.ReleaseStatuses); err != nil {
		return semel.Outcome{}, err
	}
	return response.outcome(h.RecordHeaders, r.Header.Get("Origin")), nil
}

func withBody(ctx context.Context, r *http.Request, body []byte) *http.Request {
	r = r.Clone(ctx)
	r.Body = io.NopCloser(bytes.NewReader(body))
	return r
}

// keepDeadline returns a context with the parent's values and deadline, which the parent cannot cancel.
func keepDeadline(parent context.Context) (context.Context, context.CancelFunc) {
	if deadline, ok := parent.Deadline(); ok {
		return context.WithDeadline(context.WithoutCancel(parent), deadline)
	}
	return context.WithCancel(context.WithoutCancel(parent))
}

func containsFold(list []string, text string) bool {
	return slices.ContainsFunc(list, func(item string) bool { return strings.EqualFold(item, text) })
}
