package semel

// A call inside a call is a step of the outer one, called a link. See conformance/durable.md.

import (
	"context"

	"github.com/semel-db/semel/clients/go/internal/attempt/protocol"
	"github.com/semel-db/semel/clients/go/internal/call"
)

const linkOperation = "semel.call"

// beginLink returns nil if the call gets no link. The function and the request are those of the inner call. It is an event
// for the driver.
func (a *durableAttempt) beginLink(from place, f *function, request claimRequest) *lane {
	state, inner := a.driver.Protocol, request.Record
	ids := []string{"", inner.Tenant, inner.Principal, inner.Key, ""}
	if from.step != nil {
		ids[4] = from.step.id
	}
	if request.Start {
		ids = append(ids, "start")
	}
	var l *lane
	for _, ids[0] = range f.names { // A link of an earlier attempt may have one of the inner function's former names.
		if named := a.newLane(from, linkOperation, ids, protocol.Link); l == nil || state.HasLink(named.id) && !state.HasLink(l.id) {
			l = named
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
	if !state.TakesLink(l.id, ids[4]) || isUnplaced && !state.HasLink(l.id) {
		return nil
	}
	l.claim.OnFailure, l.claim.StepOf.Link, a.lanes[l.id] = OnFailureRetry, &link{}, l
	own, its := a.client.store.Transport.Cluster(), f.client.store.Transport.Cluster()
	if !request.Start && (inner.Tenant == a.client.tenant || inner.Tenant == a.call.owner.Record.Tenant) && (its == "" || its == own) {
		l.claim.StepOf.Link.Call = inner
	}
	if step := l.from.step; step != nil {
		l.claim.StepOf.Link.Inside, step.hasLinks = step.owner.id(), true
	}
	state.Begin(l.id, protocol.Link, false, l.from.inProtocol())
	return l
}

// invoke makes a call, as a step if the context is that of another durable function.
func (f *function) invoke(ctx context.Context, request claimRequest) (Outcome, error) {
	from, stop := placeOf(ctx), f.client.worker.callersStop()
	outer, isInTransaction := from.attempt, call.InTransaction(ctx)
	if outer != nil && outer.checkContext(ctx) == nil && (!isInTransaction || from.step != nil && from.step.kind == protocol.Transaction) {
		var l *lane
		if outer.driver.Tell(func() { l = outer.beginLink(from, f, request) }); l != nil {
			if l.from.step == nil { // A call inside a step is part of that step, which a worker finishes before it hands over.
				stop = outer.stop
			}
			l.work = func(ctx context.Context, _ *lane) (Outcome, error) { return f.await(ctx, stop, request) }
			return outer.run(ctx, l)
		}
	}
	if isInTransaction {
		return Outcome{}, misconfigured("a rollback would not undo a durable function; call it outside the transaction")
	}
	if outer != nil {
		ctx, release := outer.withoutRefusal(ctx)
		defer release()
		outcome, err := f.await(ctx, stop, request)
		outer.driver.Lock()
		defer outer.driver.Unlock()
		outer.hasBareCall = outer.hasBareCall || err == nil || ErrorCode(err) == CodePending
		outer.hasRefusal = outer.hasRefusal || outcome.isRefusal()
		return outcome, err
	}
	return f.await(ctx, stop, request)
}

// withoutRefusal treats the context of a call without a link as that of a step, while the function runs.
func (a *durableAttempt) withoutRefusal(ctx context.Context) (context.Context, context.CancelFunc) {
	a.driver.Lock()
	isClosed := a.driver.Protocol.IsClosed
	a.driver.Unlock()
	if isClosed || a.checkContext(ctx) != nil {
		return ctx, func() {}
	}
	return call.KeepDeadline(ctx)
}
