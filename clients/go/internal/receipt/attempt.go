package receipt

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/attempt/protocol"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/jsonvalue"
)

const (
	// A pause before another try doubles up to maxPauseDoublings times.
	maxPauseDoublings = 6
	basePause         = 10 * time.Millisecond
	// minSettleWait is how long to wait for someone else to settle the key, unless Params.Wait is longer.
	minSettleWait = 2 * time.Second
)

// ErrDeclined undoes a handler's writes but records its value.
var ErrDeclined = errors.New("semelsql: declined")

// A Handler does its writes through a driver's view of the guard.
type Handler[T any] func(context.Context, *Guard) (T, error)

// An attempt is one claim of a key, and the transactions under it.
type attempt[T any] struct {
	receipts *Receipts
	joined   Tx         // the caller's transaction, or nil
	outer    *Guard     // of the handler whose transaction that is, or nil
	request  *call.Work // the HTTP request that depends on this receipt, or nil
	handler  Handler[T]
	isStep   bool // it is a step of a durable function

	accepted []fingerprint.Fingerprint   // those that this request's receipt may have
	digest   []byte                      // the one that this attempt writes
	prepare  func(context.Context) error // sets both, unless they are set

	confirm func() error // the Check of a claim without steps

	value         T
	refusal       json.RawMessage // the data of a step's semel.Declined, or nil
	declined      bool            // the handler's writes are rolled back, and only its outcome is left to commit
	replayed      bool            // the table already had this request's receipt
	conflict      bool            // it had another request's
	receiptUnread bool            // an earlier attempt may have committed, and this one has not found out
	fenced        bool            // it had none, and no earlier attempt can commit any more

	receiptFence uint64 // of the attempt that wrote the receipt
}

// commit is the one routine of [Run] and [Step]. It repeats a transaction that the database has rolled back for a passing
// reason. It also repeats one whose COMMIT has no answer, because the receipt then shows what became of that.
func (a *attempt[T]) commit(ctx context.Context, claim *call.Grant) (semel.Outcome, error) {
	var doubt error
	a.receiptUnread = claim.Recovering
	for tries := 1; ; tries++ {
		outcome, err := a.transact(ctx, claim)
		isInDoubt := err != nil && !semel.IsNoEffect(err)
		switch {
		case err == nil, errors.Is(err, errTransactionLost):
			return outcome, err
		case isInDoubt:
			doubt, a.receiptUnread, a.declined, a.refusal = err, true, false, nil
		}
		switch {
		case protocol.MayTryAgain(tries) && (isInDoubt || IsTransient(err)):
			pause(ctx, tries)
		case doubt != nil && a.receiptUnread:
			return outcome, doubt
		case a.isStep && (claim.Recovering || doubt != nil) && !a.receiptUnread:
			return a.fenceOff(ctx, claim, err)
		default:
			return outcome, err
		}
	}
}

// fenceOff settles the earlier attempts of a step that has rolled back. Otherwise the step would stay open, and its
// call could never record a refusal.
func (a *attempt[T]) fenceOff(ctx context.Context, claim *call.Grant, failure error) (none semel.Outcome, err error) {
	row, err := a.receipts.fenceOff(ctx, claim.DownstreamKey, claim.Fence+1)
	if err == nil && row.outcome != nil && row.matches(a.accepted) {
		a.replayed, a.receiptFence = true, row.fence
		return *row.outcome, nil
	}
	a.fenced = err == nil && row.outcome == nil
	return none, failure
}

// transact runs one transaction, and a second one for a refusal that has no savepoint to roll back to.
func (a *attempt[T]) transact(ctx context.Context, claim *call.Grant) (semel.Outcome, error) {
	tx, t, err := a.receipts.begin(ctx, ForHandler)
	if err != nil {
		return semel.Outcome{}, semel.NoEffect(err)
	}
	defer rollBack(ctx, tx)
	// The insert sets the limits only once it has the table's lock. A durable step accepts that to save a round trip.
	if t.dialect == Postgres && !a.isStep {
		if err := t.exec(ctx, limitsOnPostgres); err != nil {
			return semel.Outcome{}, semel.NoEffect(err)
		}
	}
	outcome, err := a.mutate(ctx, tx, t, claim)
	if err == errUndoWrites {
		rollBack(ctx, tx)
		a.declined = true
		return a.transact(ctx, claim)
	}
	if errors.Is(err, errTransactionLost) {
		err = errors.Join(err, a.commitProvisional(ctx, tx, claim))
	}
	if err != nil {
		return outcome, rolledBack(err)
	}
	if err = tx.Commit(ctx); IsRollback(err) {
		return outcome, semel.NoEffect(err)
	}
	return outcome, err
}

// rolledBack marks an error from before COMMIT, which proves that a transaction had no effect if it was still open.
func rolledBack(err error) error {
	if errors.Is(err, errTransactionLost) {
		return err
	}
	return semel.NoEffect(err)
}

func (a *attempt[T]) mutate(ctx context.Context, tx Tx, t table, claim *call.Grant) (none semel.Outcome, err error) {
	if a.digest == nil {
		if err := a.prepare(ctx); err != nil {
			return none, err
		}
	}
	var row receipt
	isNew, txID, err := t.create(ctx, claim, a.digest, a.joined == nil)
	if err == nil && !isNew {
		row, err = t.lock(ctx, claim.DownstreamKey)
	}
	if err != nil {
		return none, err
	}
	a.receiptUnread = false
	switch {
	case row.outcome != nil && row.matches(a.accepted):
		a.replayed, a.receiptFence = true, row.fence
		return *row.outcome, nil
	case row.outcome != nil:
		a.conflict = true
		return none, &semel.Error{Code: semel.CodeConflict, Message: call.Conflict}
	case row.fence > claim.Fence:
		return none, errors.New("the key was settled before this attempt reached the database")
	}
	// During a long pause another attempt may have committed, and CleanUp may have deleted its receipt.
	if err := claim.Check(); err != nil {
		return none, err
	}
	if !isNew {
		if err := t.takeOver(ctx, claim, a.digest); err != nil {
			return none, err
		}
	}
	guard := &Guard{tx: tx, table: t, pool: a.receipts.Database.Pool()}
	guard.autocommits = t.dialect == SQLite || t.dialect.IsMySQL() && a.joined != nil && (a.outer == nil || a.outer.autocommits)
	switch {
	case a.declined:
	case txID != 0:
		return a.runWithoutSavepoint(ctx, guard, claim, txID)
	default:
		if err := a.runInSavepoint(ctx, guard, claim); err != nil {
			return none, err
		}
	}
	return a.finish(ctx, t, claim, txID)
}

func (a *attempt[T]) finish(ctx context.Context, t table, claim *call.Grant, txID int64) (semel.Outcome, error) {
	outcome, err := a.encode(claim)
	if err == nil {
		err = claim.Check()
	}
	if err != nil {
		return outcome, err
	}
	a.receiptFence = claim.Fence
	return outcome, t.finish(ctx, claim, txID, outcome)
}

func (a *attempt[T]) encode(claim *call.Grant) (semel.Outcome, error) {
	if a.refusal != nil {
		return semel.Outcome{Status: call.DeclinedStatus, Headers: call.DeclinedHeaders(), ContentType: "application/json", Body: a.refusal}, nil
	}
	outcome, err := semel.JSONOutcome(&a.value)
	if err != nil {
		return outcome, err
	}
	if limit := cmp.Or(a.receipts.MaxValueBytes, defaultMaxValueBytes); len(outcome.Body) > limit {
		return outcome, fmt.Errorf("the value has %d bytes, but MaxValueBytes is %d", len(outcome.Body), limit)
	}
	if err := jsonvalue.CheckStored(&a.value, outcome.Body, outcome.Headers, a.isStep); err != nil {
		if a.isStep { // The function could never go on.
			return outcome, fmt.Errorf("the result cannot be stored; return an id or plain data: %w", err)
		}
		const message = "semel: the value does not survive JSON, so retries will not get it"
		slog.Warn(message, "operation", claim.Operation, "error", err)
		return semel.NotStored(), nil
	}
	if a.isStep {
		jsonvalue.Describe(&a.value, outcome.Body, outcome.Headers)
	}
	return outcome, nil
}
