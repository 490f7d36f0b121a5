package semel

// A call inside a call is a step of the outer one, called a link. See conformance/durable.md.

import (
	"context"
	"errors"
	"slices"

	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/protocol"
)

const (
	linkOperation = "semel.call"
	// maxLinks is where further inner calls run as if nobody had called them from a durable function.
	maxLinks = 256
)

// errNoLink means that the outer function has ended before the link could begin.
var errNoLink = errors.New("the call has no link")

// newLink returns nil if the call gets no link. The function and the request are those of the inner call.
func (a *attempt) newLink(from place, f *function, request claimRequest) *lane {
	a.mu.Lock()
	defer a.mu.Unlock()
	grant, inner := a.call.grant, request.Record
	// An optional step counts as an effect already, and may fail.
	if a.protocol.IsClosed || from.step != nil && (from.step.cancel == nil || from.step.isOptional) {
		return nil
	}
	ids := []string{"", inner.Tenant, inner.Principal, inner.Key, ""}
	if from.step != nil {
		ids[4] = from.step.id
	}
	if request.Start {
		ids = append(ids, "start")
	}
	known := map[string]bool{}
	for _, step := range slices.Concat(grant.Order, grant.EarlierSteps) {
		if step.Operation == linkOperation {
			known[stepID(step)] = true
		}
	}
	var l *lane
	for _, ids[0] = range f.names { // A link of an earlier attempt may have one of the inner function's former names.
		if named := a.newLane(from, linkOperation, ids, protocol.Link); l == nil || known[named.id] && !known[l.id] {
			l = named
		}
	}
	isNew := !known[l.id]
	for id, other := range a.lanes {
		if other.kind == protocol.Link {
			known[id] = true
		}
	}
	// Only the context tells a call beside a running step from one inside it, whose link no replay would reach. So it counts
	// as inside, which is safe for both. If there are several such steps, it gets no link.
	isUnplaced := false
	if running := from.branch.runningSteps(); from.step == nil && len(running) == 1 && !running[0].isOptional {
		l.from.step = running[0]
	} else {
		isUnplaced = from.step == nil && len(running) > 0
	}
	if a.lanes[l.id] != nil || isNew && (len(known) >= maxLinks || grant.Nested || isUnplaced) {
		return nil
	}
	l.claim.OnFailure, l.claim.StepOf.Link, a.lanes[l.id] = OnFailureRetry, &link{}, l
	own, its := a.client.transport.cluster.expectation(), f.client.transport.cluster.expectation()
	if !request.Start && inner.Tenant == a.client.tenant && (its == "" || its == own) {
		l.claim.StepOf.Link.Call = inner
	}
	if step := l.from.step; step != nil {
		l.claim.StepOf.Link.Inside, step.hasLinks = step.owner.grant.Record, true
	}
	return l
}

// invoke makes a call, as a step if the context is that of another durable function.
func (f *function) invoke(ctx context.Context, request claimRequest) (Outcome, error) {
	from, stop := placeOf(ctx), f.client.worker.callersStop()
	outer, isInTransaction := from.attempt, call.InTransaction(ctx)
	if outer != nil && outer.checkContext(ctx) == nil && (!isInTransaction || from.step != nil && from.step.kind == protocol.Transaction) {
		if l := outer.newLink(from, f, request); l != nil {
			if l.from.step == nil { // A call inside a step is part of that step, which a worker finishes before it hands over.
				stop = outer.stop
			}
			l.work = func(ctx context.Context, _ *lane) (Outcome, error) { return f.await(ctx, stop, request) }
			if outcome, err := outer.run(ctx, l); err != errNoLink {
				return outcome, err
			}
		}
	}
	if isInTransaction {
		return Outcome{}, misconfigured("a rollback would not undo a durable function; call it outside the transaction")
	}
	if outer != nil {
		ctx, release := outer.withoutRefusal(ctx)
		defer release()
		outcome, err := f.await(ctx, stop, request)
		outer.mu.Lock()
		defer outer.mu.Unlock()
		outer.hasBareCall = outer.hasBareCall || err == nil || ErrorCode(err) == CodePending
		outer.hasRefusal = outer.hasRefusal || outcome.isRefusal()
		return outcome, err
	}
	return f.await(ctx, stop, request)
}

// withoutRefusal treats the context of a call without a link as that of a step, while the function runs.
func (a *attempt) withoutRefusal(ctx context.Context) (context.Context, context.CancelFunc) {
	a.mu.Lock()
	isClosed := a.protocol.IsClosed
	a.mu.Unlock()
	if isClosed || a.checkContext(ctx) != nil {
		return ctx, func() {}
	}
	return call.KeepDeadline(ctx)
}
