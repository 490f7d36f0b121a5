package receipt

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/call"
)

const defaultMaxValueBytes = 1 << 20

// Receipts ties a Semel client to the table semel_receipts.
type Receipts struct {
	Client        *semel.Client
	Database      Database
	MaxValueBytes int
}

// Resolver returns a resolver that answers from the table, for these operations and their former names.
func (r *Receipts) Resolver(operation string, more ...string) semel.Resolver {
	return func(ctx context.Context, record *semel.Record) (semel.Resolution, error) {
		covers := func(name string) bool {
			return name == record.ID.Operation || slices.Contains(r.Client.Formerly(name), record.ID.Operation)
		}
		if !covers(operation) && !slices.ContainsFunc(more, covers) {
			return semel.Resolution{}, nil
		}
		return r.resolve(ctx, record)
	}
}

// basis returns why a missing receipt proves that a record had no effect, or "" if it does not.
func (r *Receipts) basis(declared semel.OnFailure) call.Basis {
	switch {
	case declared == semel.OnFailureReceipt:
		return call.BasisReceipt
	case declared == "" && r.Client.Recovery().Adopt:
		return call.BasisAdoptedReceipt
	default:
		return ""
	}
}

// lookUp answers completed or unknown. It writes nothing, so it stops no owner.
func (r *Receipts) lookUp(ctx context.Context, record *semel.Record) (unknown semel.Resolution, err error) {
	t, err := r.table(ctx, r.Database)
	if err != nil {
		return unknown, err
	}
	switch row, err := t.read(ctx, readSQL, record.DownstreamKey); {
	case errors.Is(err, sql.ErrNoRows):
		return unknown, nil
	case err != nil || row.outcome == nil || !row.matches(record.Fingerprints):
		return unknown, err
	default:
		return row.completed(ctx, record), nil
	}
}

func (r *Receipts) resolve(ctx context.Context, record *semel.Record) (unknown semel.Resolution, err error) {
	if len(record.Fingerprints) == 0 {
		return unknown, errors.New("the record has no fingerprint to compare with its receipt")
	}
	question := semel.QuestionFromContext(ctx)
	basis := r.basis(question.OnFailure)
	if basis == "" || question.DownstreamKey != record.DownstreamKey {
		return r.lookUp(ctx, record)
	}
	// The version is above every earlier fence and below every later one, even after Semel was restored.
	row, err := r.fenceOff(ctx, record.DownstreamKey, record.Version)
	if err != nil {
		return unknown, err
	}
	if row.outcome == nil || !row.matches(record.Fingerprints) {
		call.Cite(ctx, call.Citation{Basis: basis})
		return semel.Resolution{Verdict: semel.VerdictNoEffect, Evidence: "no receipt of this request can commit"}, nil
	}
	return row.completed(ctx, record), nil
}

// fenceOff returns a key's row. If that has no outcome, no attempt below the fence can commit any more.
func (r *Receipts) fenceOff(ctx context.Context, id string, fence uint64) (row receipt, err error) {
	tx, t, err := r.begin(ctx, ForSettling)
	if err != nil {
		return row, err
	}
	defer rollBack(ctx, tx)
	if row, err = t.lock(ctx, id); err == nil && row.outcome == nil {
		err = t.exec(ctx, fenceSQL, int64(max(fence, row.fence)), id)
	}
	if err != nil {
		return row, err
	}
	return row, tx.Commit(ctx)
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
				pause(ctx, waits)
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
	case <-time.After(rand.N(basePause << min(try, maxPauseDoublings))):
	case <-ctx.Done():
	}
}
