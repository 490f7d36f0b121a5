package semelhttp

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/stored"
)

// stepWait outlasts the default lease on a receipt, which after a crash can end later than the request's own.
const stepWait = 10 * time.Second

// Step returns the parameters for a part of a request's work, such as a transaction with a receipt. They are the same in
// every attempt of the request. In a loop, ids tell the items apart, and must be the same in every attempt too. For a
// request without a key, the step's key is random, and the store is not asked.
//
// Step panics if ctx is not a protected handler's, since a retry would then repeat the step. It also panics if the attempt
// has asked for this step before, since the second would be skipped as a replay. To retry a step, reuse its parameters.
//
// If every effect of the route has such a receipt, give the route a client with [semel.OnFailureResend] and a ResendFor of
// a day, and the receipts the plain client. If the receipt is in your own transaction, a status below 400 counts only once
// that has committed, and otherwise becomes a 502. To undo the writes and still succeed, return semelsql.ErrDeclined.
// If all its steps have rolled back, a failed request frees its key, unless the handler has called [ClaimFromContext].
func Step(ctx context.Context, operation string, ids ...string) semel.Params {
	work := call.WorkFrom(ctx)
	if work == nil {
		panic("semelhttp: Step needs the request's context in a handler behind the middleware or an adapter, " +
			"and a protected method")
	}
	params, key := semel.Params{Operation: operation, Key: rand.Text(), Wait: stepWait}, stored.StepSuffix(ids)
	if p, ok := call.Value(ctx, protectionKey{}).(protection); ok {
		key = p.claim.DownstreamKey + key
		params.Tenant, params.Key, params.Fingerprints = p.claim.ID.Tenant, key, p.claim.Fingerprints
	} else {
		work.Keyless.Store(params.ID(), new(call.KeylessStep))
	}
	if !work.AddStep(operation, key) {
		panic(fmt.Sprintf("semelhttp: the request has two steps %q; pass Step an id for each item, "+
			"or reuse the first step's parameters to retry it", operation))
	}
	return params
}

// afterRollback frees the key of a failed request that has left nothing to resolve. Under resend every effect has a key
// from [Step] or [ClaimFromContext], so the work knows them all. The caller is still told to retry with the same key.
func (a *attempt) afterRollback(ctx context.Context, err error) error {
	hasStopped := err != nil && ctx.Err() == nil && !errors.Is(err, call.ErrMayStillRun)
	if hasStopped && a.claim.OnFailure == semel.OnFailureResend && !a.claim.Recovering && a.work.RolledBack() {
		return semel.NoEffect(err)
	}
	return err
}
