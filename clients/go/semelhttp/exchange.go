package semelhttp

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/stored"
)

// An exchange takes one request from its key to its response.
type exchange struct {
	*engine
	w    http.ResponseWriter
	r    *http.Request
	next http.Handler

	head     *contract.Request
	body     []byte
	buffered bool
	key      string
	scope    contract.Scope
	extras   call.HTTP
	claimed  semel.RecordID // what the last claim asked for
	detach   func() bool    // keeps the client's leaving from canceling the context, unless it has left already
	route    string         // the pattern of the request that the handler got
}

func (x *exchange) serve() *problem {
	if p := x.findKey(); p != nil {
		return p
	}
	outer, isInner := x.r.Context().Value(protectionKey{}).(protection)
	switch {
	case x.key == "":
	// Claiming again would find the request's own key or content in progress.
	case isInner && (outer.key == x.key || outer.engine.settings.DuplicateWindow != nil && x.settings.DuplicateWindow != nil):
		operation := x.head.Operation(x.options.Operation)
		losesRename := outer.engine != x.engine && x.client.Formerly(operation) != nil
		if !outer.engine.standsInFor(x.engine) || losesRename {
			const advice = "nested idempotency middleware has settings of its own; wrap each route only once"
			x.logger.Error("semel: rejected a request", "operation", operation, "error", advice)
			return misconfigured(advice)
		}
	default:
		x.extras.Within = cmp.Or(x.head.Within(), outer.within)
		return x.serveOnce()
	}
	ctx := x.r.Context()
	if !isInner {
		ctx = call.WithWork(ctx, new(call.Work))
	}
	switch {
	case x.buffered:
		x.serveCopy(x.w, withBody(ctx, x.r, x.body))
	case isInner:
		x.next.ServeHTTP(x.w, x.r)
	default:
		x.serveKeyless(ctx)
	}
	return nil
}

func (x *exchange) buffer() *problem {
	var err error
	if !x.buffered {
		x.body, err = x.bodies.read(x.w, x.r)
		x.buffered = true
	}
	return bodyProblem(err)
}

func (x *exchange) findKey() *problem {
	find := func(body contract.Body) (p *problem) {
		x.key, p = x.settings.FindKey(x.head, body)
		return p
	}
	if !x.settings.KeyNeedsBody(x.head) {
		return find(contract.Body{})
	}
	if p := x.buffer(); p != nil {
		return p
	}
	return x.bodies.parse(x.head.Headers, x.body, find)
}

// ask gives an option's function a copy of the request, so that it can read the body without taking it from the handler.
func (x *exchange) ask(option func(*http.Request) string) string {
	if option == nil {
		return ""
	}
	r := withBody(x.r.Context(), x.r, x.body)
	defer removeUploads(r, r.MultipartForm)
	return option(r)
}

// prepare works out the claim of this identity.
func (x *exchange) prepare(head *contract.Request, id contract.Identity) (_ semel.Params, p *problem) {
	settings := x.settings
	x.extras.Formerly, x.extras.Compared, x.extras.InFull = id.Formerly, id.Bound, nil
	if slices.ContainsFunc(id.Formerly, contract.Former.IsDeferred) {
		x.extras.InFull = func() []contract.Former {
			defer awaitTurn(x.head.Headers, x.body)()
			return contract.InFull(id.Formerly)
		}
	}
	x.extras.IsHashed = settings.HashPrincipal && id.Principal != ""
	x.extras.KeptRequest, p = settings.KeptRequest(x.head, x.body, x.scope)
	return semel.Params{
		Tenant:         x.scope.Tenant,
		Operation:      id.Operation,
		Principal:      id.Principal,
		Key:            id.Key,
		Fingerprints:   append([]fingerprint.Fingerprint{id.Fingerprint}, id.Bound...),
		Labels:         head.Labels(),
		Wait:           settings.Wait(x.head),
		FirstSentAt:    x.head.FirstSentAt(),
		Lease:          x.options.Lease,
		ReplayWindow:   time.Duration(settings.ReplayS) * time.Second,
		EvidenceWindow: time.Duration(settings.EvidenceS) * time.Second,
	}, p
}

func (x *exchange) identify(
	settings *contract.Settings, head *contract.Request, key string, body contract.Body,
) (contract.Identity, *problem) {
	// Release 0.2.0 followed no redirects.
	isAsSent := head == x.head && key == x.key
	under := func(settings *contract.Settings, scope contract.Scope) (contract.Identity, *problem) {
		return stored.Identify(settings, head, body, key, scope, func() []contract.Former {
			if !isAsSent {
				return nil
			}
			return x.options.stored().Names(x.r, x.body, key, scope, settings.Formerly)
		})
	}
	id, p := under(settings, x.scope)
	if p == nil {
		id = settings.Bind(head, x.scope, id)
	}
	if p != nil || x.scope.Principal == "" || settings.Upgrade == "done" || x.r.Context().Value(call.FrameworkKey{}) == nil {
		return id, p
	}
	// Before it had an adapter, the route may have been behind middleware that did not know the user.
	guest := contract.Scope{Operation: x.scope.Operation, Tenant: x.scope.Tenant}
	old, p := under(settings, guest)
	bound := settings.Bind(head, guest, old)
	fingerprints := append([]fingerprint.Fingerprint{old.Fingerprint}, bound.Bound...)
	id.Formerly[len(id.Formerly)-1].Fingerprints = fingerprints // Bind has put that middleware's name last.
	for _, former := range old.Formerly {
		if !former.HasOwnFingerprints() {
			former.Fingerprints = fingerprints
		}
		former.Shared, former.Optional = true, true
		if former.WindowS == 0 {
			id.Formerly = append(id.Formerly, former)
		}
	}
	return id, p
}

func (x *exchange) serveOnce() *problem {
	if p := x.buffer(); p != nil {
		return p
	}
	x.scope = contract.Scope{
		Operation: cmp.Or(x.ask(x.operation), x.options.Operation),
		Tenant:    x.ask(x.tenant),
		Principal: x.ask(x.options.Principal),
	}
	options := call.Options{HTTP: &x.extras}
	if x.scope.Operation == "" {
		options.EventOperation = x.r.Method
	}
	trace := call.Trace{Parent: x.r.Header.Get("Traceparent"), State: joined(x.r.Header, "Tracestate")}
	ctx, cancel := call.KeepDeadline(call.With(call.WithTrace(x.r.Context(), trace), options))
	defer cancel()
	// The client's leaving cancels the claim, but not a handler that has started.
	x.detach = context.AfterFunc(x.r.Context(), cancel)
	defer x.detach()
	answer, p := x.claimOrFollow(ctx)
	if answer != nil {
		writeResponse(x.w, x.settings.Respond(x.head, x.scope, *answer))
	}
	return p
}

// claimAt claims the request with this head and key. It returns nothing if the handler has run and answered.
func (x *exchange) claimAt(ctx context.Context, head *contract.Request, key string) (answer *contract.Answer, p *problem) {
	settings := x.settings.AlsoFormerly(x.client.Formerly(x.head.Operation(x.scope.Operation)))
	var ids []contract.Identity
	p = x.bodies.parse(x.head.Headers, x.body, func(body contract.Body) (p *problem) {
		ids, p = contract.WithoutTokens(head.Headers, body, func(counted contract.Body) (contract.Identity, *problem) {
			return x.identify(settings, head, key, counted)
		})
		return p
	})
	if p != nil {
		return nil, p
	}
	for _, id := range ids {
		if answer, p = x.claimAs(ctx, head, id); answer == nil || answer.Kind != string(semel.CodeConflict) {
			break
		}
	}
	return answer, p
}

func (x *exchange) claimAs(ctx context.Context, head *contract.Request, id contract.Identity) (*contract.Answer, *problem) {
	params, p := x.prepare(head, id)
	if p != nil {
		return nil, p
	}
	x.claimed = params.ID()
	var started *attempt
	result, err := x.client.Do(ctx, params, func(ctx context.Context, claim *semel.Claim) (semel.Outcome, error) {
		if !x.detach() {
			return semel.Outcome{}, semel.NoEffect(x.r.Context().Err())
		}
		started = &attempt{exchange: x, claim: claim, out: newRecorder(x.w, x.settings.OutcomeBytesMax)}
		outcome, err := started.run(ctx)
		return outcome, started.afterRollback(ctx, err)
	})
	if started != nil {
		started.finish(err)
		return nil, nil
	}
	return x.storeAnswer(result, err), nil
}
