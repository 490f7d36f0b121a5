package semel

import (
	"context"
	"slices"
	"time"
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
		b.client.reports.track(row.claim.owner)
		defer b.client.reports.untrack(row.claim.owner)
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
func (b *importBatch[T]) send(
	ctx context.Context, verb string, rows []*importRow[T], request func(*importRow[T]) any,
) []batchResult {
	calls := make([]batchCall, len(rows))
	for i, row := range rows {
		calls[i] = batchCall{verb, request(row)}
	}
	return b.client.transport.batch(context.WithoutCancel(ctx), b.client.timeout, calls)
}

func (b *importBatch[T]) admit(rows []*importRow[T]) []*importRow[T] {
	for _, row := range rows {
		err := retry(row.ctx, time.Now().Add(b.client.timeout), func() *Error {
			return b.client.reports.admit(row.ctx, row.request.Record, min(attemptTimeout, b.client.timeout))
		})
		if err != nil {
			b.finish(row, false, err)
			b.stop(err)
			return nil
		}
	}
	return rows
}

func (b *importBatch[T]) claim(ctx context.Context, rows []*importRow[T]) (claimed []*importRow[T]) {
	sentAt := time.Now()
	for i, item := range b.send(ctx, "claim", rows, func(row *importRow[T]) any { return row.request }) {
		switch row := rows[i]; {
		case item.err != nil:
			b.finish(row, false, item.err)
		case item.claim.Answer == "new":
			row.claim = newClaim(row.ctx, b.client, row.request, item.claim)
			row.claim.extend(sentAt, row.claim.lease)
			claimed = append(claimed, row)
		case Code(item.claim.Answer) == CodeInProgress, Code(item.claim.Answer) == CodeConflict && row.request.addFormerRequest():
			row.waitUntil = time.Now().Add(max(row.params.Wait, millis(item.claim.RetryAfterMS)+lapseMargin))
			b.busy = append(b.busy, row)
		default:
			result, err := item.claim.result(row.request)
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
		b.abandon(row)
	}
	b.busy = slices.Concat(rows, b.busy)
	return nil
}

// start applies the first of the rows that are left.
func (b *importBatch[T]) start(ctx context.Context, left []*importRow[T]) {
	row := left[0]
	if b.running.Err() != nil {
		b.abandon(row)
		return
	}
	if err := b.begin(ctx, left); err != nil {
		b.finish(row, false, row.claim.giveUp(err, func() { b.abandon(row) }))
		return
	}
	if err := row.claim.Check(); err != nil {
		b.stop(err)
	}
	if b.running.Err() != nil {
		b.abandon(row)
	} else if err := row.claim.invoke(ctx, func(ctx context.Context) error { return b.apply(ctx, row.claim, row) }); err != nil {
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
	size := int(time.Duration(len(b.applied)) * beginAhead / max(elapsed, time.Millisecond))
	calls := []batchCall{{"begin", left[0].claim.beginRequest()}}
	for len(calls) < min(size, len(left)) && left[0].mayBeginAhead() && left[len(calls)].mayBeginAhead() {
		calls = append(calls, batchCall{"begin", left[len(calls)].claim.beginRequest()})
	}
	sentAt := time.Now()
	results := b.completeAnd(ctx, calls...)
	b.begun, b.begunAt = nil, time.Now()
	for i, result := range results {
		if row := left[i]; result.err == nil {
			row.claim.extend(sentAt, row.claim.lease)
			b.begun = append(b.begun, row)
		}
	}
	return results[0].err
}

// completeAnd records the applied rows in the same request as the other calls, and returns the results of those.
func (b *importBatch[T]) completeAnd(ctx context.Context, others ...batchCall) []batchResult {
	rows, ctx := b.applied, context.WithoutCancel(ctx)
	if b.applied = nil; len(rows) == 0 {
		return b.client.transport.batch(ctx, b.client.timeout, others)
	}
	requests, calls := make([]ownerRequest, len(rows)), make([]batchCall, len(rows))
	for i, row := range rows {
		requests[i] = row.claim.grant
		requests[i].Outcome, requests[i].Labels = &nullOutcome, row.claim.labels.all()
		calls[i] = batchCall{"complete", requests[i]}
	}
	results := b.client.transport.batch(ctx, b.client.recordTimeout, append(calls, others...))
	for i, row := range rows {
		row.claim.end(nil)
		if err := results[i].err; row.claim.needsProof(err) {
			b.finish(row, false, row.claim.complete(nullOutcome, false))
		} else {
			b.client.reports.followUp(row.claim.completeReport(nullOutcome), err)
			b.finish(row, false, row.claim.unrecorded(err))
		}
	}
	return results[len(rows):]
}

// abandon is the batched form of Claim.abandon.
func (b *importBatch[T]) abandon(row *importRow[T]) {
	if row.claim.end(nil); !row.claim.releaseErasesCheckpoint {
		b.unstarted = append(b.unstarted, row)
	}
}

func (b *importBatch[T]) release(ctx context.Context) {
	results := b.send(ctx, "release", b.unstarted, func(row *importRow[T]) any {
		request := row.claim.grant
		request.Evidence = neverStarted
		return request
	})
	for i, row := range b.unstarted {
		b.client.reports.followUp(row.claim.releaseReport(neverStarted), results[i].err)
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
