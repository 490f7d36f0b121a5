package receipt

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/attempt/protocol"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/jsonvalue"
	"github.com/semel-db/semel/clients/go/internal/stored"
)

// Run calls the handler in a transaction that commits at most once for a key, and returns its value to every retry.
func Run[T any](ctx context.Context, receipts *Receipts, params semel.Params, handler Handler[T]) (semel.Result[T], error) {
	return run(ctx, params, attempt[T]{receipts: receipts, request: call.WorkFrom(ctx), handler: handler})
}

// run makes attempts, each a copy of the template, until the key is settled.
func run[T any](ctx context.Context, params semel.Params, template attempt[T]) (none semel.Result[T], err error) {
	if err := jsonvalue.CheckResult(reflect.TypeFor[T]()); err != nil {
		return none, &semel.Error{Code: semel.CodeInvalidArgument, Message: "cannot store the result type", Err: err}
	}
	ctx = call.With(ctx, call.Options{Receipt: true})
	for settled := 0; ; settled++ {
		a := template
		result, err := a.run(ctx, params)
		failure := new(semel.Error)
		if errors.As(err, &failure); failure.Code == semel.CodeNoEffect && !failure.StillOpen {
			a.request.NoteCall(params.Operation, params.Key, func() bool { return true })
		}
		// The table may settle a key that the store holds. This attempt's own failure lets a retry run.
		isHeld := failure.Code == semel.CodeIndeterminate && !failure.MayRunAgain && !errors.Is(err, errTransactionLost)
		if !isHeld || slices.Contains(call.PathHolds, failure.Held()) || !protocol.MayTryAgain(settled) {
			return result, err
		}
		if failure.Err = a.receipts.settle(ctx, failure.Record(), params.Wait); failure.Err != nil {
			return none, failure
		}
	}
}

func (a *attempt[T]) run(ctx context.Context, params semel.Params) (none semel.Result[T], err error) {
	raw, err := a.claim(ctx, params)
	switch {
	case a.conflict:
		return none, &semel.Error{Code: semel.CodeConflict, Message: call.Conflict}
	case a.receiptUnread:
		var failure semel.Error
		if cause, ok := errors.AsType[*semel.Error](err); ok {
			failure = *cause // for its record
		}
		failure.Message = "an earlier attempt may have committed, and its receipt could not be read"
		failure.Code, failure.MayRunAgain, failure.StillOpen, failure.Err = semel.CodeIndeterminate, true, false, err
		return none, &failure
	case err != nil && semel.ErrorCode(err) != semel.CodeUnrecorded:
		return none, err
	}
	// From here on the receipt is written. If Semel missed the outcome, the next retry settles it from the table.
	if a.request != nil {
		a.request.NoteReceipt()
	}
	if raw.Replayed = raw.Replayed || a.replayed; raw.Replayed {
		return semel.Decode[T](raw)
	}
	return semel.Result[T]{Value: a.value}, nil
}

func (a *attempt[T]) claim(ctx context.Context, params semel.Params) (semel.Result[semel.Outcome], error) {
	a.confirm = func() error { return nil } // for a request without a key, which has no lease
	ctx = call.With(ctx, call.Options{Receipt: true, Durable: true, Replayed: &a.replayed, Confirm: &a.confirm})
	if a.joined != nil {
		return a.join(ctx, params)
	}
	return a.receipts.Client.Do(ctx, params, func(ctx context.Context, claim *semel.Claim) (semel.Outcome, error) {
		return a.commit(ctx, a.granted(claim))
	})
}

func (a *attempt[T]) granted(claim *semel.Claim) *call.Grant {
	a.prepare = func(ctx context.Context) error { return a.chooseDigests(ctx, claim) }
	return &call.Grant{
		Operation: claim.ID.Operation, DownstreamKey: claim.DownstreamKey, Fence: claim.Fence, Recovering: claim.Recovering, Check: a.confirm,
	}
}

// chooseDigests reads the record if its fingerprints may differ from the claim's. It keeps those of its first attempt,
// and is settled only by a receipt with one of them.
func (a *attempt[T]) chooseDigests(ctx context.Context, claim *semel.Claim) error {
	own := claim.Fingerprints
	if !claim.Recovering || !stored.HasZeroFields(own) {
		a.accepted, a.digest = own, stored.ReceiptDigest(own)
		return nil
	}
	record, err := a.receipts.Client.Get(ctx, claim.ID)
	if err != nil {
		return fmt.Errorf("reading the record: %w", err)
	}
	if record.Fence != claim.Fence { // It may be another request's by now.
		return errors.New("the key was taken over before this attempt reached the database")
	}
	a.accepted, a.digest = slices.Concat(own, record.Fingerprints), stored.ReceiptDigest(record.Fingerprints)
	return nil
}
