package receipt

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/jsonvalue"
)

// An attempt is one claim of a key, and the transactions under it.
type attempt[T any] struct {
	receipts *Receipts
	joined   Tx         // the caller's transaction, or nil
	outer    *Guard     // of the handler whose transaction that is, or nil
	request  *call.Work // the HTTP request that depends on this receipt, or nil
	handler  Handler[T]
	isStep   bool // the store must have its result before the request can finish

	accepted []fingerprint.Fingerprint // those that this request's receipt may have
	digest   []byte                    // the one that this attempt writes

	value         T
	refusal       json.RawMessage // the data of a step's semel.Declined, or nil
	declined      bool            // the handler's writes are rolled back, and only its outcome is left to commit
	replayed      bool            // the table already had this request's receipt
	conflict      bool            // it had another request's
	receiptUnread bool            // an earlier attempt may have committed, and this one has not found out
	fenced        bool            // it had none, and no earlier attempt can commit any more

	receiptFence uint64 // of the attempt that wrote the receipt
}

func (a *attempt[T]) claim(ctx context.Context, params semel.Params) (semel.Result[semel.Outcome], error) {
	ctx = call.With(ctx, call.Options{
		Receipt: true, Durable: !a.isStep, Replayed: &a.replayed, Fenced: &a.fenced, ReceiptFence: &a.receiptFence,
	})
	if a.joined != nil {
		return a.join(ctx, params)
	}
	return a.receipts.Client.Do(ctx, params, func(ctx context.Context, claim *semel.Claim) (semel.Outcome, error) {
		a.receiptUnread = claim.Recovering
		for try := 1; ; try++ {
			outcome, err := a.transact(ctx, claim)
			switch {
			case !semel.IsNoEffect(err):
				return outcome, err
			case IsTransient(err) && try < maxTries:
				pause(ctx, try)
			case a.isStep && claim.Recovering && !a.receiptUnread:
				return a.fenceOff(ctx, claim, err)
			default:
				return outcome, err
			}
		}
	})
}

// fenceOff settles the earlier attempts of a step that has rolled back. Otherwise the step would stay open, and its
// request could never record a refusal.
func (a *attempt[T]) fenceOff(ctx context.Context, claim *semel.Claim, failure error) (none semel.Outcome, err error) {
	row, err := a.receipts.fenceOff(ctx, claim.DownstreamKey, claim.Fence+1)
	if err == nil && row.outcome != nil && row.matches(a.accepted) {
		a.replayed, a.receiptFence = true, row.fence
		return *row.outcome, nil
	}
	a.fenced = err == nil && row.outcome == nil
	return none, failure
}

func (a *attempt[T]) run(ctx context.Context, params semel.Params) (none semel.Result[T], err error) {
	raw, err := a.claim(ctx, params)
	switch {
	case a.conflict:
		return none, &semel.Error{Code: semel.CodeConflict, Message: call.Conflict}
	case a.receiptUnread:
		var failure semel.Error
		if cause := (*semel.Error)(nil); errors.As(err, &cause) {
			failure = *cause // for its record
		}
		failure.Message = "an earlier attempt may have committed, and its receipt could not be read"
		failure.Code, failure.MayRunAgain, failure.StillOpen, failure.Err = semel.CodeIndeterminate, true, false, err
		return none, &failure
	case err != nil && (a.isStep || semel.ErrorCode(err) != semel.CodeUnrecorded):
		return none, err
	}
	// From here on the receipt is written. If Semel missed the outcome, the next retry settles it from the table.
	if a.request != nil {
		a.request.NoteReceipt()
	}
	if a.isStep {
		raw.Value.Body = jsonvalue.Lenient(raw.Value.Body)
	}
	// The first run of a step returns what a replay would, unless its value was not stored and so has no content type.
	if raw.Replayed = raw.Replayed || a.replayed; raw.Replayed || a.isStep && raw.Value.ContentType != "" {
		return semel.Decode[T](raw)
	}
	return semel.Result[T]{Value: a.value}, nil
}

func (a *attempt[T]) isDurableStep(ctx context.Context) bool {
	return a.isStep && call.FunctionFrom(ctx) != nil
}

// transact runs one transaction, and a second one for a refusal that has no savepoint to roll back to.
func (a *attempt[T]) transact(ctx context.Context, claim *semel.Claim) (semel.Outcome, error) {
	tx, t, err := a.receipts.begin(ctx, ForHandler)
	if err != nil {
		return semel.Outcome{}, semel.NoEffect(err)
	}
	defer rollBack(ctx, tx)
	// The insert sets the limits only once it has the table's lock. A durable step accepts that to save a round trip.
	if t.dialect == Postgres && !a.isDurableStep(ctx) {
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

// chooseDigests reads the record if its fingerprints may differ from the claim's. It keeps those of its first attempt,
// and is settled only by a receipt with one of them.
func (a *attempt[T]) chooseDigests(ctx context.Context, claim *semel.Claim) error {
	own := claim.Fingerprints
	hasZeroFields := slices.ContainsFunc(own, func(f fingerprint.Fingerprint) bool {
		return f.Scheme == call.FilledScheme && f.Digest != own[0].Digest
	})
	if !claim.Recovering || !hasZeroFields {
		a.accepted, a.digest = own, storedDigest(own)
		return nil
	}
	record, err := a.receipts.Client.Get(ctx, claim.ID)
	if err != nil {
		return fmt.Errorf("reading the record: %w", err)
	}
	if record.Fence != claim.Fence { // It may be another request's by now.
		return errors.New("the key was taken over before this attempt reached the database")
	}
	a.accepted, a.digest = slices.Concat(own, record.Fingerprints), storedDigest(record.Fingerprints)
	return nil
}

func (a *attempt[T]) mutate(ctx context.Context, tx Tx, t table, claim *semel.Claim) (none semel.Outcome, err error) {
	if a.digest == nil {
		if err := a.chooseDigests(ctx, claim); err != nil {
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
		return none, errors.New("the key's receipt belongs to a different request")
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
	guard := &Guard{tx: tx, table: t, pool: a.receipts.Database.Pool(), strict: ctx.Value(strictKey{}) != nil || call.FunctionFrom(ctx) != nil}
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

func (a *attempt[T]) finish(ctx context.Context, t table, claim *semel.Claim, txID int64) (semel.Outcome, error) {
	outcome, err := a.encode(ctx, claim)
	if err != nil {
		return outcome, err
	}
	a.receiptFence = claim.Fence
	return outcome, t.finish(ctx, claim, txID, outcome)
}

func (a *attempt[T]) encode(ctx context.Context, claim *semel.Claim) (semel.Outcome, error) {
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
		if a.isDurableStep(ctx) { // The function could never go on.
			return outcome, fmt.Errorf("the result cannot be stored; return an id or plain data: %w", err)
		}
		const message = "semel: the value does not survive JSON, so retries will not get it"
		slog.Warn(message, "operation", claim.ID.Operation, "error", err)
		return semel.NotStored(), nil
	}
	return outcome, nil
}
