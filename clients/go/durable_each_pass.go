package semel

// One attempt's way through the items of Each. The rules are in conformance/durable.md.

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync"
	"time"

	"github.com/semel-db/semel/clients/go/internal/attempt/protocol"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/rows"
	"github.com/semel-db/semel/clients/go/internal/transport"
)

const (
	// The longest Retry-After that a worker and a caller wait out. A longer one ends the attempt.
	maxWorkerPause, maxCallerPause = 5 * time.Minute, 5 * time.Second
	// pausePoll is how often a pause looks whether the attempt goes on, and maxSkips after how many skipped items the pass does.
	pausePoll, maxSkips = 100 * time.Millisecond, 256
	// minItemWait is the shortest wait of the step.
	minItemWait = time.Second
	// heldItemLease is for an item that is held after a failure. The store chooses the lease of one that is sent again.
	heldItemLease = 10 * time.Second
)

// An itemPass reads and claims the items on the function's own goroutine. With a limit of 1, it runs them there too.
type itemPass[T any] struct {
	EachParams[T]
	ctx      context.Context
	attempt  *durableAttempt
	step     *lane
	writes   itemWrites
	maxPause time.Duration

	// These belong to the function's goroutine.
	source  itemSource[T]
	read    []*itemRow[T] // the new items that wait for their claim
	claimBy time.Time     // when they stop waiting for further ones

	// The lock guards the rest, until the last item has ended.
	mu       sync.Mutex
	hasEnded sync.Cond // an item
	running  map[itemHash]*itemRow[T]
	ended    int
	again    []*itemRow[T] // the items to claim before any new one
	// hasStopped means that no further item starts. That is final, because the items that were read by then are dropped.
	hasStopped bool
	// isHeld means that it has met or left a held item. A verdict may free that before the pass ends, so the counts don't tell.
	isHeld bool
	// failure is the first error of an item that the next attempt runs again.
	failure error
	// pause is the provider's request for a pause that ends last.
	pause      error
	pauseUntil time.Time
	// lookAt is the first time at which an item that is neither finished nor held can go on.
	lookAt time.Time
}

func newItemPass[T any](ctx context.Context, a *durableAttempt, l *lane, params EachParams[T]) *itemPass[T] {
	p := &itemPass[T]{
		EachParams: params, ctx: ctx, attempt: a, step: l, maxPause: maxCallerPause, running: map[itemHash]*itemRow[T]{},
		writes: itemWrites{client: a.client, ctx: l.owner.Ctx},
		source: itemSource[T]{step: l, id: params.ID, reach: rows.Deep, known: map[itemHash]uint64{}},
	}
	if p.hasEnded.L = &p.mu; a.call.claim.Resumes {
		p.maxPause = maxWorkerPause
	}
	if p.Limit > 1 {
		p.source.reach = rows.Own
	}
	return p
}

func (p *itemPass[T]) through(items iter.Seq2[T, error]) (Outcome, error) {
	if err := p.skipFinished(); err != nil {
		return Outcome{}, err
	}
	p.runItems(items)
	return p.ending()
}

func (p *itemPass[T]) skipFinished() error {
	if counts := p.step.grant.Items; counts.Done+counts.Declined == 0 {
		return nil
	}
	for cursor := new(""); cursor != nil; {
		page, err := p.counts(cursor)
		if err != nil {
			return err
		}
		for _, key := range page.Finished {
			p.source.known[hashOfItem(key)] = unreadItem
		}
		cursor = page.Cursor
	}
	return nil
}

// runItems waits for the running items and sends their reports, also if the source panics.
func (p *itemPass[T]) runItems(items iter.Seq2[T, error]) {
	defer p.writes.flush()
	defer p.await(func() bool { return len(p.running) == 0 })
	if !p.startItems(false) {
		return
	}
	var ahead *itemRow[T] // With a limit above 1, an item waits for the next one, so that a change by that read shows.
	skipped := 0
	for value, err := range items {
		if err != nil {
			p.source.err = sourceError(p.step.name, err)
			break
		}
		row := p.source.unlessKnown(value, p.isRunning)
		if p.source.err != nil {
			break
		}
		if row != nil && p.Limit > 1 {
			row, ahead = ahead, row
		}
		if row != nil {
			p.read = append(p.read, row)
		} else if skipped++; skipped%maxSkips != 0 {
			continue
		}
		if !p.startItems(false) {
			return
		}
	}
	if ahead != nil {
		p.read = append(p.read, ahead)
	}
	p.startItems(true)
}

func sourceError(step string, err error) error {
	switch ErrorCode(err) {
	case CodeLater:
		return err
	case CodeNeedsPerson:
		return misconfigured("the source of the step %q yielded NeedsPerson; return it from Apply, or yield Later to pause", step)
	}
	return failedWithoutEffect(err)
}

// startItems claims the items that wait, until a further one should be read. It reports whether the pass goes on.
func (p *itemPass[T]) startItems(isLast bool) bool {
	for {
		var room, again int
		p.await(func() bool {
			room, again = p.Limit-len(p.running), len(p.again)
			return room > 0 && (!isLast || again+len(p.read) > 0 || len(p.running) == 0)
		})
		switch waiting := again + len(p.read); {
		case !p.goesOn():
			return false
		case waiting == 0:
			p.claimBy = time.Now().Add(carryTime)
			return true
		case !isLast && waiting < room && time.Now().Before(p.claimBy):
			return true
		}
		again = min(again, room)
		fresh := p.read[:min(len(p.read), room-again)]
		if p.Limit > 1 && !p.source.check(fresh) {
			return false
		}
		var batch []*itemRow[T]
		p.locked(func() { batch, p.again = slices.Concat(p.again[:again], fresh), slices.Delete(p.again, 0, again) })
		p.read = slices.Delete(p.read, 0, len(fresh))
		for p.pauseLeft() > 0 && p.goesOn() {
			transport.Sleep(p.ctx, min(p.pauseLeft(), pausePoll))
		}
		if p.goesOn() {
			p.claim(batch)
		}
	}
}

func (p *itemPass[T]) claim(batch []*itemRow[T]) {
	var endedBefore int
	p.locked(func() { endedBefore = p.ended })
	claims := make([]claimRequest, len(batch))
	for i, row := range batch {
		claims[i] = p.claimOf(row)
	}
	var paused []*itemRow[T] // by the store, which suspects an outage
	var pause time.Duration
	results, clock := p.writes.claim(claims)
	for i, result := range results {
		err := storeError(result.Err)
		switch refusal := details(err); {
		case err == nil && result.Claim.Answer == "new":
			p.start(batch[i], newGrantedItem(p.ctx, newOwner(p.writes.ctx, p.attempt.client, claims[i], result.Claim), clock))
		case err == nil && Code(result.Claim.Answer) == CodeInProgress:
			p.locked(func() { p.lookAgain(millis(result.Claim.RetryAfterMS)) })
		case err == nil:
			p.locked(func() { p.isHeld = p.isHeld || Code(result.Claim.Answer) == CodeIndeterminate })
		case refusal.Code == CodeInvalidArgument:
			p.source.err = misconfigured("an item of the step %q was refused: %s", p.step.name, refusal.Message)
			p.locked(func() { p.hasStopped = true })
		case refusal.Code != "wrong_state":
			p.writes.fail(err)
		case refusal.RetryAfter > 0:
			paused, pause = append(paused, batch[i]), cmp.Or(pause, refusal.RetryAfter)
		default:
			p.locked(func() { p.hasStopped = true })
		}
	}
	if paused == nil {
		return
	}
	p.await(func() bool { return p.ended != endedBefore || len(p.running) == 0 }) // An outcome ends the store's pause.
	p.locked(func() {
		if p.again = append(p.again, paused...); p.ended == endedBefore {
			p.hasStopped, p.lookAt = true, time.Now().Add(pause)
		}
	})
}

func (p *itemPass[T]) claimOf(row *itemRow[T]) claimRequest {
	step := p.step.owner
	request := claimRequest{
		NeedsLevel: itemsLevel, Record: step.id(), Fingerprints: p.step.claim.Fingerprints, AttemptID: newUUID(), Service: p.step.claim.Service,
		ItemOf: &itemOf{Record: step.id(), Fence: step.Fence, Limit: p.Limit}, OnFailure: OnFailureHold,
		LeaseMS: inUnits(heldItemLease, time.Millisecond), TTLMS: inUnits(transport.AttemptTimeout, time.Millisecond),
	}
	request.Record.Key = step.DownstreamKey + row.suffix
	if label := cut(row.id, contract.LimitLabelBytes); label != "" {
		request.Labels = map[string]string{"id": label}
	}
	if p.Within > 0 {
		request.OnFailure, request.ResendForS, request.LeaseMS = OnFailureResend, inUnits(p.Within.Truncate(time.Second), time.Second), 0
	}
	return request
}

func (p *itemPass[T]) start(row *itemRow[T], item *grantedItem) {
	p.locked(func() { p.running[row.hash] = row })
	if p.Limit == 1 {
		p.runItem(row, item)
	} else {
		go p.runItem(row, item)
	}
}

// runItem reports how an item has ended, also after a panic or runtime.Goexit.
func (p *itemPass[T]) runItem(row *itemRow[T], item *grantedItem) {
	if !p.goesOn() || p.pauseLeft() > 0 || !item.driver.IsLive(protocol.Call) {
		p.end(row, item.failure("release", "the item was never started", true), true)
		return
	}
	client, startedAt, event := p.attempt.client, time.Now(), "failed"
	var report itemReport
	var isPutBack bool
	defer func() {
		if report.item == nil {
			report, _ = p.reportOf(row, item, call.ErrPanicked)
		}
		client.telemetry.emit(item.owner.Ctx, EventRun, "run", event, startedAt)
		p.end(row, report, isPutBack)
	}()
	defer call.Recover(client.logger) // The methods of an error may panic too.
	err := p.Apply(item.ctx, row.value, item.owner.DownstreamKey)
	if report, isPutBack = p.reportOf(row, item, err); report.verb == "complete" {
		err = nil
	}
	event = runResult(false, err)
}

// end frees an item's lane after its report is in line, so that the next claim carries that.
func (p *itemPass[T]) end(row *itemRow[T], report itemReport, isPutBack bool) {
	p.writes.report(report)
	p.locked(func() {
		if isPutBack {
			p.again = append(p.again, row)
		}
		delete(p.running, row.hash)
		p.ended++
		p.hasEnded.Signal()
	})
}

// reportOf takes note of what Apply has returned, and says whether this pass tries the item again.
func (p *itemPass[T]) reportOf(row *itemRow[T], item *grantedItem, err error) (_ itemReport, isPutBack bool) {
	switch {
	case err == nil:
		return item.completion(jsonOutcome([]byte("null"))), false
	case IsDeclined(err):
		return item.completion(refusalOutcome(details(err).data)), false
	}
	why := describe(err, p.attempt.client.settings.failureText)
	if IsNoEffect(err) {
		return item.failure("release", "the item failed: "+why, true), p.noteNoEffect(row, err, why)
	}
	// An item whose context has ended may have stopped waiting for goroutines that are still at work.
	hasEnded := item.ctx.Err() == nil && !errors.Is(err, call.ErrMayStillRun)
	report, e := item.failure("suspend", "the item failed: "+why, hasEnded), details(err)
	waits, delay := e.Code == CodeLater, e.RetryAfter
	if e.Code == CodePending && !e.waiting.Until.IsZero() {
		waits, delay = true, innerWait
	}
	switch {
	case waits && delay < p.Within.Truncate(time.Second):
		p.locked(func() { p.lookAgain(delay) })
		report.request.LaterMS = new(delayMillis(delay))
		return report, false
	case waits:
		report = item.failure("suspend", "the item waits, but cannot be sent again by then; give the step a longer Within, or use Map", false)
		report.request.NeedsPerson = true
	case e.Code == CodeNeedsPerson:
		report = item.failure("suspend", e.Reason, false)
		report.request.NeedsPerson = true
	case p.Within > 0:
		p.locked(func() { p.failure = cmp.Or(p.failure, error(item.owner.indeterminate(err))) })
		p.step.owner.warn("an item has an unknown outcome, and is sent again", "id", row.id, "error", err)
		return report, false
	}
	p.locked(func() { p.isHeld = true })
	p.step.owner.warn("an item is held", "id", row.id, "reason", report.request.Reason, "error", err)
	return report, false
}

func (p *itemPass[T]) noteNoEffect(row *itemRow[T], err error, why string) (isPutBack bool) {
	hint, _ := errors.AsType[noEffect](err)
	named := call.Reason(fmt.Sprintf("the item %q had no effect (%s)", row.id, why))
	if isPutBack = hint.retryAfter > 0 && !row.isRetried && !row.isLazy; !isPutBack {
		p.step.owner.warn("an item had no effect", "id", row.id, "error", err)
	}
	p.locked(func() {
		if until := time.Now().Add(hint.retryAfter); hint.retryAfter > 0 && until.After(p.pauseUntil) {
			p.pause, p.pauseUntil = named, until
		}
		if row.isRetried = true; !isPutBack {
			p.failure = cmp.Or(p.failure, failedWithoutEffect(named))
		}
	})
	return isPutBack
}

// lookAgain needs the lock.
func (p *itemPass[T]) lookAgain(delay time.Duration) {
	if at := time.Now().Add(delay); p.lookAt.IsZero() || at.Before(p.lookAt) {
		p.lookAt = at
	}
}

func (p *itemPass[T]) locked(task func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	task()
}

// await tests the condition under the lock, now and whenever an item ends. Only the function's goroutine may wait.
func (p *itemPass[T]) await(condition func() bool) {
	p.locked(func() {
		for !condition() {
			p.hasEnded.Wait()
		}
	})
}

func (p *itemPass[T]) isRunning(row *itemRow[T]) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	other := p.running[row.hash]
	return other != nil && rows.AreOne(row.value, other.value)
}

func (p *itemPass[T]) pauseLeft() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return max(0, time.Until(p.pauseUntil))
}

func (p *itemPass[T]) goesOn() bool {
	mustStop := p.ctx.Err() != nil || p.writes.failure() != nil || p.pauseLeft() > p.maxPause || !p.attempt.driver.TakesItem(p.step.id)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.hasStopped = p.hasStopped || mustStop
	return !p.hasStopped
}

// ending returns what ends the step, once no item runs.
func (p *itemPass[T]) ending() (none Outcome, _ error) {
	if left := p.pauseLeft(); left > 0 && (p.failure != nil || p.hasStopped) {
		return none, failedWithoutEffect(NoEffectRetryAfter(p.pause, left))
	}
	if !p.attempt.driver.TakesItem(p.step.id) {
		return none, errPaused
	}
	if err := cmp.Or(p.writes.failure(), p.source.err); err != nil {
		return none, err
	}
	switch counts, err := p.counts(nil); {
	case err != nil:
		return none, err
	case p.source.conflict != "" && !p.hasStopped && !counts.Accepted:
		const format = "different items have the id %q, and only the first has run; give the others ids of their own, or leave them " +
			"out, and then continue the call"
		return none, NeedsPerson(fmt.Sprintf(format, p.source.conflict))
	case ErrorCode(p.failure) == CodeNoEffect && p.hasStopped && time.Until(p.lookAt) > 0:
		// An earlier attempt would only be refused, and its wait would hide this failure.
		return none, failedWithoutEffect(NoEffectRetryAfter(errors.Unwrap(p.failure), time.Until(p.lookAt)))
	case p.failure != nil:
		return none, p.failure
	case p.hasStopped || !p.lookAt.IsZero():
		return none, Later(min(max(time.Until(p.lookAt), minItemWait), maxWait), nil)
	case p.isHeld || counts.Open > 0:
		return none, Later(maxWait, nil) // A verdict wakes it.
	default:
		text, err := json.Marshal(Counts{counts.Done, counts.Declined})
		return jsonOutcome(text), err
	}
}

// counts repeats the step's claim, which writes nothing. With a cursor, the answer lists finished items.
func (p *itemPass[T]) counts(cursor *string) (itemCounts, error) {
	request, of := p.step.claim, *p.step.claim.StepOf
	request.StepOf, of.FinishedAfter = &of, cursor
	answer, err := p.attempt.client.claim(p.ctx, &request, 0)
	if err == nil && answer.Fence != p.step.grant.Fence {
		err = leaseLapsed(nil)
	}
	return answer.Items, err
}
