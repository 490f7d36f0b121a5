package semel

import (
	"context"
	"time"
)

// lapseMargin is added to a wait for another attempt's lease to run out.
const lapseMargin = 2 * time.Second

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

// An importBatch takes up to maxBatchSize rows through claim, begin, apply and complete. Its rows are staged
// until their turn, so a kill leaves only one in doubt.
type importBatch[T any] struct {
	*importer[T]
	busy      []*importRow[T] // to be claimed one by one, mostly because another attempt or a duplicate holds them
	applied   *importRow[T]   // not yet recorded
	unstarted []*importRow[T] // to be freed
}

func (b *importBatch[T]) run(ctx context.Context, rows []*importRow[T]) {
	if b.running.Err() != nil {
		return
	}
	rows = b.claim(ctx, b.admit(rows))
	for _, row := range rows {
		b.client.reports.track(row.claim)
		defer b.client.reports.untrack(row.claim)
	}
	for _, row := range rows {
		b.start(ctx, row)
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
		calls[i] = batchCall{verb: request(row)}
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

func (b *importBatch[T]) start(ctx context.Context, row *importRow[T]) {
	if b.running.Err() != nil {
		b.abandon(row)
		return
	}
	sentAt := time.Now()
	if err := b.completeAnd(ctx, batchCall{"begin": row.claim.beginRequest()})[0].err; err != nil {
		b.finish(row, false, row.claim.giveUp(err, func() { b.abandon(row) }))
		return
	}
	row.claim.extend(sentAt, row.claim.lease)
	if err := row.claim.Check(); err != nil {
		b.stop(err)
	}
	if b.running.Err() != nil {
		b.abandon(row)
	} else if err := row.claim.invoke(ctx, func(ctx context.Context) error { return b.apply(ctx, row.claim, row) }); err != nil {
		b.finish(row, false, err)
	} else {
		b.applied = row
	}
}

// completeAnd records the row that was applied last in the same request as the other calls, and returns their results.
func (b *importBatch[T]) completeAnd(ctx context.Context, others ...batchCall) []batchResult {
	row, ctx := b.applied, context.WithoutCancel(ctx)
	if b.applied = nil; row == nil {
		return b.client.transport.batch(ctx, b.client.timeout, others)
	}
	request := row.claim.grant
	request.Outcome, request.Labels = &nullOutcome, row.claim.outcomeLabels()
	results := b.client.transport.batch(ctx, b.client.recordTimeout, append([]batchCall{{"complete": request}}, others...))
	row.claim.end(nil)
	if err := results[0].err; row.claim.needsProof(err) || request.mayBeRefusedForLabels(err) {
		b.finish(row, false, row.claim.complete(nullOutcome, false))
	} else {
		b.client.reports.followUp(row.claim.completeReport(nullOutcome), err)
		b.finish(row, false, row.claim.unrecorded(err))
	}
	return results[1:]
}

// abandon is the batched form of Claim.abandon.
func (b *importBatch[T]) abandon(row *importRow[T]) {
	switch row.claim.end(nil); {
	case row.claim.releaseErasesCheckpoint():
	case row.claim.OnFailure == "" && row.claim.Attempt > 1:
		row.claim.abandon() // Checking for a retake needs a separate call.
	default:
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
