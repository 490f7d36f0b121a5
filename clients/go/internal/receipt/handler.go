package receipt

// Calls the handler, and finds out whether its transaction has ended meanwhile.

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"errors"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
)

var errUndoWrites = errors.New("the handler has declined, so its transaction must roll back")

// callHandler returns the handler's error, and whether that is a refusal to record.
func (a *attempt[T]) callHandler(ctx context.Context, guard *Guard, claim *call.Grant) (declines bool, err error) {
	hasReturned := false
	defer func() {
		if !hasReturned && !guard.missedNothing() {
			ctx, cancel := UndoContext(ctx)
			defer cancel()
			// Its own transaction would see the provisional receipt.
			if row, err := guard.table.read(ctx, readSQL, claim.DownstreamKey); row.outcome == nil && (err == nil || errors.Is(err, sql.ErrNoRows)) {
				_ = a.commitProvisional(ctx, guard.tx, claim) // The panic is what gets reported.
			}
		}
	}()
	inside, leave := enter(ctx, guard)
	defer leave()
	a.value, err = a.handler(inside, guard)
	hasReturned = true
	if err = cmp.Or(guard.Refuse(nil), err); a.isStep {
		a.refusal, _ = semel.DeclinedData[json.RawMessage](err)
	}
	return errors.Is(err, ErrDeclined) || a.refusal != nil, err
}

// commitProvisional leaves the receipt that an early COMMIT would have left, for a transaction that has ended inside
// its handler. The writes after a rollback may have committed, so the handler must not run again.
func (a *attempt[T]) commitProvisional(ctx context.Context, lost Tx, claim *call.Grant) error {
	rollBack(ctx, lost) // The pool may have no second connection.
	ctx, cancel := UndoContext(ctx)
	defer cancel()
	tx, t, err := a.receipts.begin(ctx, ForSettling)
	if err != nil {
		return err
	}
	defer tx.Rollback(ctx)
	row, err := t.lock(ctx, claim.DownstreamKey)
	if err != nil || row.outcome != nil {
		return err
	}
	if err := t.takeOver(ctx, claim, a.digest); err != nil {
		return err
	}
	return tx.Commit(ctx)
}

// runWithoutSavepoint saves two round trips in PostgreSQL, where an id proves that the transaction is still the same.
func (a *attempt[T]) runWithoutSavepoint(ctx context.Context, guard *Guard, claim *call.Grant, txID int64) (outcome semel.Outcome, err error) {
	declines, err := a.callHandler(ctx, guard, claim)
	if err == nil {
		if outcome, err = a.finish(ctx, guard.table, claim, txID); err == nil || err == errTransactionLost {
			return outcome, err
		}
	}
	switch hasEnded, checkErr := a.receipts.endedEarly(ctx, guard.tx, txID); {
	case hasEnded, checkErr != nil && a.wasCommitted(ctx, guard, claim):
		err = errors.Join(errTransactionLost, err)
	case declines:
		err = cmp.Or(checkErr, errUndoWrites)
	case sqlState(err) == failedTransaction:
		err = guard.withCause(err)
	}
	return outcome, err
}

// endedEarly reports whether a handler that failed had ended its PostgreSQL transaction. It may roll back.
func (r *Receipts) endedEarly(ctx context.Context, tx Tx, txID int64) (hasEnded bool, err error) {
	ctx, cancel := UndoContext(ctx)
	defer cancel()
	err = tx.QueryRow(ctx, "SELECT txid_current() <> $1", txID).Scan(&hasEnded)
	if sqlState(err) == failedTransaction { // The one that has failed may be a later one, as after COMMIT AND CHAIN.
		rollBack(ctx, tx)
		err = r.Database.QueryRow(ctx, "SELECT txid_status($1) = 'committed'", txID).Scan(&hasEnded)
	}
	return hasEnded, err
}

// runInSavepoint runs the handler in a savepoint, whose survival proves that the transaction is still the same.
func (a *attempt[T]) runInSavepoint(ctx context.Context, guard *Guard, claim *call.Grant) error {
	savepoint, err := guard.table.savepoint(ctx)
	if err != nil {
		return err
	}
	declines, err := a.callHandler(ctx, guard, claim)
	end := "RELEASE "
	if err != nil {
		var cancel context.CancelFunc
		ctx, cancel = UndoContext(ctx)
		defer cancel()
		end = "ROLLBACK TO "
	}
	endErr := guard.table.exec(ctx, end+savepoint)
	if isSavepointGone(endErr) && !rolledBackByMySQL(err) {
		return explainLoss(ctx, guard, claim, err)
	}
	if endErr != nil && sqlState(endErr) != failedTransaction && a.wasCommitted(ctx, guard, claim) {
		return errors.Join(errTransactionLost, err, endErr)
	}
	if err == nil || declines {
		err = endErr
	}
	if sqlState(err) == failedTransaction {
		return guard.withCause(err)
	}
	return err
}

// wasCommitted looks for the provisional receipt of a transaction that answers no more, as after its library's own Commit.
func (a *attempt[T]) wasCommitted(ctx context.Context, guard *Guard, claim *call.Grant) bool {
	if a.joined != nil {
		return false
	}
	rollBack(ctx, guard.tx)
	ctx, cancel := UndoContext(ctx)
	defer cancel()
	row, err := table{a.receipts.Database, guard.table.dialect}.read(ctx, readSQL, claim.DownstreamKey)
	return err == nil && row.outcome != nil && row.fence == claim.Fence
}

// explainLoss finds out how a transaction ended inside its handler. Only a commit has kept the provisional receipt.
func explainLoss(ctx context.Context, guard *Guard, claim *call.Grant, handlerErr error) error {
	t := guard.table
	if t.dialect == Postgres {
		return errors.Join(errTransactionLost, handlerErr)
	}
	if errors.Is(handlerErr, errServerRollback) {
		handlerErr = nil // The guard cannot tell a rollback from a commit.
	}
	row, err := t.read(ctx, t.dialect.lock, claim.DownstreamKey)
	switch committed := row.outcome != nil && row.fence == claim.Fence; {
	case err != nil && !errors.Is(err, sql.ErrNoRows):
		return errors.Join(errTransactionLost, handlerErr, err)
	case !committed && guard.missedNothing() && t.dialect == SQLite: // Repeating would not help, as after ON CONFLICT ROLLBACK.
		return errors.Join(guard.withCause(errors.New("SQLite rolled back the transaction")), handlerErr)
	case !committed && (guard.missedNothing() || isLockTimeout(handlerErr)):
		return errors.Join(guard.withCause(errServerRollback), handlerErr)
	case committed && handlerErr == nil && guard.Refuse(nil) == nil:
		// The key will never run again, so keep what the handler wrote after its DDL.
		return errors.Join(errTransactionLost, t.exec(ctx, "COMMIT"))
	default:
		return errors.Join(errTransactionLost, handlerErr)
	}
}
