package receipt

import (
	"context"
	"errors"
	"sync"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
)

// Join is like [Run] inside the caller's transaction. If that is another handler's, outer is its guard, and otherwise nil.
func Join[T any](
	ctx context.Context, receipts *Receipts, tx Tx, outer *Guard, params semel.Params, handler Handler[T],
) (semel.Result[T], error) {
	template := attempt[T]{receipts: receipts, joined: tx, outer: outer, handler: handler}
	if outer == nil { // Otherwise the outer handler's receipt stands for this one.
		template.request = call.WorkFrom(ctx)
	}
	params.Wait = max(params.Wait, minSettleWait) // The last transaction's end may be on its way to the store.
	return run(ctx, params, template)
}

// join calls the handler on the caller's goroutine, while another holds the claim until the transaction ends.
func (a *attempt[T]) join(ctx context.Context, params semel.Params) (semel.Result[semel.Outcome], error) {
	var (
		claim      *semel.Claim
		handlerCtx context.Context
		failure    error = call.Reason("it panicked")
		raw        semel.Result[semel.Outcome]
		err        error
	)
	commit := newPendingCommit(a.receipts)
	resume := call.UntilPaused(func(pause func()) {
		raw, err = a.receipts.Client.Do(ctx, params, func(ctx context.Context, granted *semel.Claim) (semel.Outcome, error) {
			handlerCtx, claim = ctx, granted
			if pause(); failure != nil {
				return semel.Outcome{}, failure
			}
			return commit.await(ctx, claim, a.accepted)
		})
	})
	if claim == nil {
		return raw, err
	}
	a.receiptUnread = claim.Recovering
	var outcome semel.Outcome
	func() {
		defer func() {
			if failure != nil {
				resume()
			}
		}()
		outcome, failure = a.mutateJoined(handlerCtx, claim, commit)
		if errors.Is(failure, errTransactionLost) {
			failure = errors.Join(failure, a.commitProvisional(handlerCtx, a.joined, a.granted(claim)))
		}
		failure = rolledBack(failure)
	}()
	if failure != nil {
		return raw, err
	}
	if a.request != nil {
		confirm := sync.OnceValue(commit.confirm)
		a.request.ExpectCommit(claim.DownstreamKey, confirm)
		a.request.NoteCall(params.Operation, params.Key, func() bool { return !claim.Recovering && confirm() == errRolledBack })
	}
	go resume()
	return semel.Result[semel.Outcome]{Value: outcome}, nil
}

// mutateJoined leaves nothing in the transaction unless it succeeds, because the caller may commit after an error.
func (a *attempt[T]) mutateJoined(
	ctx context.Context, claim *semel.Claim, commit *pendingCommit,
) (outcome semel.Outcome, err error) {
	t, err := a.receipts.table(ctx, a.joined)
	if err != nil {
		return outcome, err
	}
	if commit.hasEnded, err = a.joined.Watch(ctx); err != nil {
		return outcome, err
	}
	savepoint, err := t.savepoint(ctx)
	if err != nil {
		return outcome, err
	}
	kept := false
	defer func() {
		ctx, cancel := UndoContext(ctx)
		defer cancel()
		if !kept && t.exec(ctx, "ROLLBACK TO "+savepoint) != nil {
			a.joined.Rollback(ctx)
		}
	}()
	if outcome, err = a.mutate(ctx, a.joined, t, a.granted(claim)); err == nil {
		err = t.exec(ctx, "RELEASE "+savepoint)
	}
	kept = err == nil
	return outcome, err
}
