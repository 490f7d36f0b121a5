package semel

import (
	"context"
	"slices"
	"time"

	"github.com/semel-db/semel/clients/go/internal/attempt"
	"github.com/semel-db/semel/clients/go/internal/attempt/protocol"
	"github.com/semel-db/semel/clients/go/internal/rows"
	"github.com/semel-db/semel/clients/go/internal/transport"
)

const (
	// lapseMargin is added to a wait for another attempt's lease to run out.
	lapseMargin = 2 * time.Second
	// beginAhead limits the rows that begin together to as many as run in this time.
	beginAhead = time.Second
)

type importRow[T any] struct {
	ctx     context.Context // for telemetry
	readAt  time.Time
	id      string
	value   T
	params  Params
	request claimRequest
	claim   *Claim
	digest  rows.Digest // when it was read
	// waitUntil is when to stop waiting for another attempt that holds the row.
	waitUntil time.Time
}

// mayBeginAhead reports whether a rerun repeats the row. A recovering one waits, because begin checks its resend window.
func (r *importRow[T]) mayBeginAhead() bool {
	return (r.claim.OnFailure == OnFailureResend || r.claim.OnFailure == OnFailureRetry) && !r.claim.Recovering
}

// An importBatch takes up to maxBatchSize rows through claim, begin, apply and complete. Rows that must not run
// again are staged until their turn, so a kill leaves only one of them in doubt.
type importBatch[T any] struct {
	*importer[T]
	busy      []*importRow[T] // to be claimed one by one, mostly because another attempt or a duplicate holds them
	applied   []*importRow[T] // not yet recorded
	unstarted []*importRow[T] // to be freed
	begun     []*importRow[T] // by the last call
	begunAt   time.Time
}

func (b *importBatch[T]) run(ctx context.Context, rows []*importRow[T]) {
	if b.running.Err() != nil {
		return
	}
	rows = b.claim(ctx, b.admit(rows))
	for _, row := range rows {
		defer row.claim.attempt.owner.track()()
	}
	for left := b.separateRepeats(rows); len(left) > 0; left = left[1:] {
		b.start(ctx, left)
	}
	b.completeAnd(ctx)
	b.release(ctx)
	for _, row := range b.busy {
		b.await(ctx, row)
	}
}

// send ignores cancellation: an abandoned batch call would leave all its rows held.
func (b *importBatch[T]) send(ctx context.Context, timeout time.Duration, calls []transport.BatchCall) []transport.BatchResult[claimAnswer] {
	return transport.Batch[claimAnswer](context.WithoutCancel(ctx), b.client.store.Transport, timeout, calls)
}

func callsFor[T any](verb string, rows []*importRow[T], request func(*importRow[T]) any) (calls []transport.BatchCall) {
	for _, row := range rows {
		calls = append(calls, transport.BatchCall{Verb: verb, Request: request(row)})
	}
	return calls
}

func (b *importBatch[T]) admit(rows []*importRow[T]) []*importRow[T] {
	for _, row := range rows {
		if err := b.client.admit(row.ctx, row.request.Record); err != nil {
			b.finish(row, false, err)
			b.stop(err)
			return nil
		}
	}
	return rows
}

func (b *importBatch[T]) claim(ctx context.Context, rows []*importRow[T]) (claimed []*importRow[T]) {
	clock, calls := b.client.store.Clock(), callsFor("claim", rows, func(row *importRow[T]) any { return row.request })
	for i, item := range b.send(ctx, b.client.store.Timeout, calls) {
		switch row := rows[i]; {
		case item.Err != nil:
			b.finish(row, false, storeError(item.Err))
		case item.Claim.Answer == "new":
			row.claim = newClaim(row.ctx, b.client, row.request, item.Claim, clock)
			claimed = append(claimed, row)
		case Code(item.Claim.Answer) == CodeInProgress, Code(item.Claim.Answer) == CodeConflict && row.request.addFormerRequest():
			row.waitUntil = time.Now().Add(max(row.params.Wait, millis(item.Claim.RetryAfterMS)+lapseMargin))
			b.busy = append(b.busy, row)
		default:
			result, err := item.Claim.result(row.request)
			b.finish(row, result.Replayed, err)
		}
	}
	return claimed
}

// separateRepeats frees the rows, to be claimed one by one, if several of them have failed before. A kill uses up an
// attempt of each such row that is claimed, so a row that always kills the process would get the rows after it held.
func (b *importBatch[T]) separateRepeats(rows []*importRow[T]) (together []*importRow[T]) {
	repeats := 0
	for _, row := range rows {
		if row.claim.Recovering && row.claim.Attempt > 1 {
			repeats++
		}
	}
	if repeats <= 1 {
		return rows
	}
	for _, row := range rows {
		row.waitUntil = time.Now().Add(max(row.params.Wait, lapseMargin))
	}
	b.unstarted, b.busy = rows, slices.Concat(rows, b.busy)
	return nil
}

// start applies the first of the rows that are left.
func (b *importBatch[T]) start(ctx context.Context, left []*importRow[T]) {
	row, p := left[0], left[0].claim.attempt
	if err := p.enter(b.running, func(context.Context) error { return b.begin(ctx, left) }); err != nil {
		if ErrorCode(err) != CodeCanceled {
			b.finish(row, false, err)
		}
		b.unstarted = append(b.unstarted, row)
	} else if err := p.invoke(ctx, func(ctx context.Context) error { return b.apply(ctx, row.claim, row) }); err != nil {
		b.finish(row, false, err)
	} else {
		b.applied = append(b.applied, row)
	}
}

// begin makes sure that the first row has just begun. Its call also begins the rows that may follow without one.
func (b *importBatch[T]) begin(ctx context.Context, left []*importRow[T]) error {
	elapsed := time.Since(b.begunAt)
	if elapsed < beginAhead && slices.Contains(b.begun, left[0]) {
		return nil
	}
	count, size := 1, int(time.Duration(len(b.applied))*beginAhead/max(elapsed, time.Millisecond))
	for count < min(size, len(left)) && left[0].mayBeginAhead() && left[count].mayBeginAhead() {
		count++
	}
	var renewed []func(protocol.Millis)
	results := b.completeAnd(ctx, callsFor("begin", left[:count], func(row *importRow[T]) any {
		renewed = append(renewed, row.claim.attempt.driver.Renewing(protocol.Call))
		return row.claim.attempt.beginRequest()
	})...)
	b.begun, b.begunAt = nil, time.Now()
	for i, result := range results {
		if row := left[i]; result.Err == nil {
			renewed[i](row.claim.attempt.owner.Lease.Milliseconds())
			b.begun = append(b.begun, row)
		}
	}
	return results[0].Err
}

// completeAnd records the applied rows in the same request as the other calls, and returns the results of those.
func (b *importBatch[T]) completeAnd(ctx context.Context, others ...transport.BatchCall) []transport.BatchResult[claimAnswer] {
	rows := b.applied
	if b.applied = nil; len(rows) == 0 {
		return b.send(ctx, b.client.store.Timeout, others)
	}
	results := b.send(ctx, b.client.recordTimeout, append(callsFor("complete", rows, func(row *importRow[T]) any {
		return row.claim.attempt.owner.withOutcome(row.claim.attempt.completeRequest(), &nullOutcome)
	}), others...))
	for i, row := range rows {
		b.finish(row, false, row.claim.attempt.complete(nullOutcome, func(r *attempt.Report) error {
			if row.claim.attempt.owner.needsProof(results[i].Err) {
				return b.client.store.Reports.Send(r, b.client.recordTimeout)
			}
			return results[i].Err
		}))
	}
	return results[len(rows):]
}

// release frees the rows that have not started, in one request.
func (b *importBatch[T]) release(ctx context.Context) {
	results := b.send(ctx, b.client.store.Timeout, callsFor("release", b.unstarted, func(row *importRow[T]) any {
		return row.claim.attempt.owner.failureRequest("release", neverStarted, true)
	}))
	for i, row := range b.unstarted {
		row.claim.attempt.abandon(func(*attempt.Report) error { return results[i].Err })
	}
}

func (b *importBatch[T]) await(ctx context.Context, row *importRow[T]) {
	if b.running.Err() != nil {
		return
	}
	row.params.Wait = time.Until(row.waitUntil)
	result, err := b.client.Do(ctx, row.params, func(ctx context.Context, claim *Claim) (Outcome, error) {
		return nullOutcome, b.apply(ctx, claim, row)
	})
	b.count(row, result.Replayed, err)
}
