package receipt

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/jsonvalue"
)

const (
	// maxTries bounds both the repeats of a transaction and the claims of one call.
	maxTries  = 6
	basePause = 10 * time.Millisecond
	// minSettleWait is how long to wait for someone else to settle the key, unless Params.Wait is longer.
	minSettleWait = 2 * time.Second
)

// ErrDeclined undoes a handler's writes but records its value.
var ErrDeclined = errors.New("semelsql: declined")

// A Handler does its writes through a driver's view of the guard.
type Handler[T any] func(context.Context, *Guard) (T, error)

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
	var ambiguousCommit error
	for try := 1; ; try++ {
		a := template
		result, err := a.run(ctx, params)
		var failure *semel.Error
		switch {
		case !errors.As(err, &failure) || failure.Code != semel.CodeIndeterminate || a.receiptUnread || try == maxTries:
			if err != nil && ambiguousCommit != nil {
				// A later error, such as "unavailable", must not hide that this call may have committed.
				return none, errors.Join(ambiguousCommit, err)
			}
			if failure != nil && failure.Code == semel.CodeNoEffect && !failure.StillOpen {
				a.request.NoteCall(params.Operation, params.Key, func() bool { return true })
			}
			return result, err
		case errors.Is(err, errTransactionLost), slices.Contains(call.PathHolds, failure.Held()):
			return none, err
		case failure.MayRunAgain && ambiguousCommit != nil: // Further claims would use up the key's attempts.
			return none, err
		case failure.MayRunAgain:
			ambiguousCommit = failure // The next claim reads the receipt.
		default:
			if failure.Err = a.receipts.settle(ctx, failure.Record(), params.Wait); failure.Err != nil {
				return none, failure
			}
		}
	}
}

// settle settles a key that the store holds, or waits for another retry or a reconciler that is doing so.
func (r *Receipts) settle(ctx context.Context, id semel.RecordID, wait time.Duration) error {
	waitUntil := time.Now().Add(max(wait, minSettleWait))
	for waits := 1; ; waits++ {
		err := r.trySettle(ctx, id)
		switch semel.ErrorCode(err) {
		case semel.CodeNotFound:
			return nil
		case "version_changed", "wrong_state":
			if time.Now().Before(waitUntil) {
				pause(ctx, min(waits, maxTries))
				continue
			}
		case "owner_may_act":
			return fmt.Errorf("an adopted key waits for the policy's effect_ms_max: %w", err)
		}
		return err
	}
}

// trySettle completes a key that has a receipt, or frees an adopted one that has none.
func (r *Receipts) trySettle(ctx context.Context, id semel.RecordID) error {
	record, err := r.Client.GetDetails(ctx, id)
	if err != nil || record.State != semel.StateIndeterminate {
		return err
	}
	if r.basis(record.OnFailure) != call.BasisAdoptedReceipt {
		// Read first, so that retries of a held key do not get in its resolver's way.
		switch resolution, err := r.lookUp(ctx, &record.Record); {
		case err != nil:
			return err
		case resolution.Outcome == nil && record.OnFailure == semel.OnFailureReceipt:
			return errors.New("it has no receipt, and the policy's attempts_max allows no further attempt")
		case resolution.Outcome == nil:
			return errors.New("it has no receipt, but its attempt did not promise one; see Recovery.Adopt")
		}
	}
	_, err = r.Client.Settle(ctx, id, r.resolve)
	return err
}

func pause(ctx context.Context, try int) {
	select {
	case <-time.After(rand.N(basePause << try)):
	case <-ctx.Done():
	}
}
