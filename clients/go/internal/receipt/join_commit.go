package receipt

import (
	"context"
	"errors"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/fingerprint"
	"github.com/semel-db/semel/clients/go/internal/call"
)

const (
	// maxTransactionWait bounds how long a lease is renewed for a transaction that does not end.
	maxTransactionWait = 10 * time.Minute
	maxEndPollInterval = 50 * time.Millisecond
	// maxConfirmWait bounds how long a response waits for the receipt of a transaction that has ended.
	maxConfirmWait = 30 * time.Second

	errRolledBack  call.Reason = "its transaction was rolled back"
	errUnconfirmed call.Reason = "its receipt could not be read after the transaction"
	errStillOpen   call.Reason = "its transaction was still open; commit inside the idempotency middleware, " +
		"or add Record before the middleware that commits"
)

// A pendingCommit finds out whether a receipt in the caller's transaction commits.
type pendingCommit struct {
	receipts *Receipts
	hasEnded func(context.Context) (bool, error)
	ended    chan struct{} // cuts the polling short
	result   chan error
}

func newPendingCommit(receipts *Receipts) *pendingCommit {
	return &pendingCommit{receipts: receipts, ended: make(chan struct{}), result: make(chan error, 1)}
}

// await returns the receipt that is committed once the transaction has ended. Its lock waits for a COMMIT in flight.
func (p *pendingCommit) await(
	ctx context.Context, claim *semel.Claim, accepted []fingerprint.Fingerprint,
) (none semel.Outcome, err error) {
	defer func() { p.result <- err }()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), maxTransactionWait)
	defer cancel()
	if err := p.awaitEnd(ctx); err != nil {
		return none, errors.Join(call.Reason("its transaction did not end"), call.ErrMayStillRun, err)
	}
	tx, t, err := p.receipts.begin(ctx, ForSettling)
	if err != nil {
		return none, err
	}
	defer rollBack(ctx, tx)
	switch row, err := t.lock(ctx, claim.DownstreamKey); {
	case err != nil:
		return none, err
	case row.outcome == nil || !row.matches(accepted):
		return none, semel.NoEffect(errRolledBack)
	default:
		return *row.outcome, nil
	}
}

func (p *pendingCommit) awaitEnd(ctx context.Context) error {
	for interval := time.Millisecond; ; interval = min(2*interval, maxEndPollInterval) {
		if ended, err := p.hasEnded(ctx); ended || err != nil {
			return err
		}
		select {
		case <-time.After(interval):
		case <-p.ended:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// confirm tells the request around the transaction, once, what await found. Its error is never NoEffect, because the
// request may have had other effects.
func (p *pendingCommit) confirm() error {
	ctx, cancel := context.WithTimeout(context.Background(), maxConfirmWait)
	defer cancel()
	if ended, err := p.hasEnded(ctx); err != nil {
		return errors.Join(errUnconfirmed, call.ErrMayStillRun)
	} else if !ended {
		return errors.Join(errStillOpen, call.ErrMayStillRun)
	}
	close(p.ended)
	select {
	case err := <-p.result:
		if err == nil {
			return nil
		}
		if errors.Is(err, errRolledBack) {
			return errRolledBack
		}
	case <-ctx.Done():
	}
	return errors.Join(errUnconfirmed, call.ErrMayStillRun)
}
