package semel

// A step that runs an import. The store fences, keeps and counts its items. See conformance/durable.md.

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"iter"
	"time"

	"github.com/semel-db/semel/clients/go/internal/attempt/protocol"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/stored"
	"github.com/semel-db/semel/clients/go/internal/transport"
)

const (
	itemsLevel = 9
	// maxItemSleep is the longest Retry-After that is slept through, because a further attempt reads all items again.
	maxItemSleep = 5 * time.Second
	// The step waits so long for items that another attempt still has, and for held ones. A verdict wakes it.
	busyItemWait, heldItemWait = time.Second, time.Hour
)

// EachParams describes the items of [Each]. ID and Apply are required.
type EachParams[T any] struct {
	// ID names an item in every attempt. Take it from the item, and never from its position.
	ID func(item T) string
	// Apply performs an item's effect. The key is for a provider that takes one.
	Apply func(ctx context.Context, item T, key string) error
	// Within is the time for which the provider remembers keys. With it, an item is sent again as in [Resend].
	Within time.Duration
}

// Counts are the outcomes of the items of [Each], in all attempts together.
type Counts struct {
	Done     int `json:"done"`
	Declined int `json:"declined"`
}

// Each is one step that applies any number of items, one after the other, and counts them.
//
// Every attempt reads the items anew, and skips those that have an outcome. An item that returns [Declined] is counted, and
// [NoEffect] ends the attempt. After any other error the item is held, and the others go on. The step ends when every item
// has an outcome.
func Each[T any](ctx context.Context, name string, items iter.Seq2[T, error], params EachParams[T]) (counts Counts, err error) {
	a, ok := call.Value(ctx, call.StepsKey{}).(*durableAttempt)
	switch {
	case !ok:
		return counts, call.Refuse(ctx, name, misconfigured(call.NoSteps, name))
	case items == nil || params.ID == nil || params.Apply == nil:
		return counts, a.Refuse(name, misconfigured("the step %q needs items, ID and Apply", name))
	case params.Within != 0 && params.Within < time.Second:
		return counts, a.Refuse(name, misconfigured("Within of the step %q must be a second or more, such as 23*time.Hour", name))
	}
	l, err := a.newStep(ctx, step{name: name, method: Recovery{OnFailure: OnFailureRetry}})
	if err != nil {
		return counts, err
	}
	l.kind, l.claim.StepOf.Each, l.claim.NeedsLevel = protocol.Each, true, itemsLevel
	l.work = func(ctx context.Context, l *lane) (Outcome, error) {
		return (&eachPass[T]{EachParams: params, attempt: a, lane: l}).through(ctx, items)
	}
	err = a.runInto(ctx, l, &counts)
	return counts, err
}

// An eachPass is one attempt's way through the items.
type eachPass[T any] struct {
	EachParams[T]
	attempt *durableAttempt
	lane    *lane

	isBusy, isHeld, isRefused bool
	maySleep                  bool // the last item has had an outcome
	sleep                     time.Duration
	// failure ends the pass. unsent is the first error of an item that the next attempt sends again.
	failure, unsent error
}

func (p *eachPass[T]) through(ctx context.Context, items iter.Seq2[T, error]) (none Outcome, err error) {
	var rows []*importRow[T]
	for item, err := range items {
		if err != nil {
			return none, failedWithoutEffect(err)
		}
		row := &importRow[T]{ctx: p.lane.owner.Ctx, id: p.ID(item), value: item, readAt: time.Now()}
		if row.id == "" {
			return none, misconfigured("an item of the step %q has an empty id; give each its own", p.lane.name)
		}
		if rows = append(rows, row); len(rows) == maxBatchSize {
			if p.runBatch(ctx, rows); !p.goesOn() {
				break
			}
			rows = nil
		}
	}
	switch p.runBatch(ctx, rows); {
	case p.failure != nil:
		return none, p.failure
	case !p.attempt.driver.TakesItem(p.lane.id):
		return none, errPaused
	case p.unsent != nil:
		return none, p.unsent
	}
	request := p.lane.claim
	switch answer, err := p.attempt.client.claim(ctx, &request, 0); { // Repeating the step's claim only reads.
	case err != nil:
		return none, err
	case answer.Fence != p.lane.grant.Fence:
		return none, leaseLapsed(nil)
	case p.isBusy || p.isRefused:
		return none, Later(max(millis(answer.Items.PauseMS), busyItemWait), nil)
	case p.isHeld || answer.Items.Open > 0:
		return none, Later(heldItemWait, nil)
	default:
		text, err := json.Marshal(Counts{answer.Items.Done, answer.Items.Declined})
		return jsonOutcome(text), err
	}
}

func (p *eachPass[T]) goesOn() bool {
	return p.failure == nil && !p.isRefused && p.attempt.driver.TakesItem(p.lane.id)
}

// runBatch claims the rows again for as long as that gets some of them further. An id may occur twice, for example.
func (p *eachPass[T]) runBatch(ctx context.Context, rows []*importRow[T]) {
	for len(rows) > 0 && p.goesOn() {
		left := p.round(ctx, rows)
		if p.sleep > 0 {
			transport.Sleep(ctx, p.sleep)
		} else if len(left) == len(rows) {
			p.isBusy = true
			return
		}
		rows, p.sleep = left, 0
	}
}

// round claims the rows, applies those that it gets, and returns those that are still to do.
func (p *eachPass[T]) round(ctx context.Context, rows []*importRow[T]) (left []*importRow[T]) {
	var running *importRow[T]
	var hasStarted bool
	im := &importer[T]{client: p.attempt.client, running: ctx, stop: func(error) {}}
	im.Apply = func(ctx context.Context, claim *Claim, item T) error {
		hasStarted = true
		err := p.Apply(ctx, item, claim.DownstreamKey)
		if IsDeclined(err) {
			refusal := refusalOutcome(details(err).data)
			running.outcome, err = &refusal, nil
		}
		return err
	}
	var ended error
	im.OnRow = func(_ T, err error, _ ImportStats) {
		switch e := details(err); {
		case running != nil: // An applied row that is not recorded yet stays open in the store's counts.
			if e.Code != CodeUnrecorded {
				ended = cmp.Or(ended, err)
			}
		case e.Code == CodeIndeterminate:
			p.isHeld = true
		case e.Code != CodeExpired:
			p.failure = cmp.Or(p.failure, err)
		}
	}
	for _, row := range rows {
		row.request = p.claimOf(row.id)
	}
	b := &importBatch[T]{importer: im}
	claimed := b.claim(ctx, b.admit(rows))
	for i, row := range claimed {
		defer row.claim.attempt.owner.track()()
		if running, hasStarted, ended = row, false, nil; p.sleep > 0 || !p.goesOn() {
			b.unstarted, left = append(b.unstarted, row), append(left, row)
		} else if b.start(ctx, claimed[i:i+1]); !hasStarted {
			p.isRefused = true
		} else if p.itemEnded(ended); p.sleep > 0 {
			left = append(left, row)
		}
	}
	b.completeAnd(ctx)
	b.release(ctx)
	return append(left, b.busy...)
}

func (p *eachPass[T]) itemEnded(err error) {
	var hint noEffect
	switch {
	case err == nil:
	case ErrorCode(err) == CodeIndeterminate:
		p.lane.owner.warn("an item has an unknown outcome", "error", err)
		if p.isHeld = true; p.Within > 0 {
			p.unsent = cmp.Or(p.unsent, err)
		}
	case ErrorCode(err) == CodeNoEffect && errors.As(err, &hint) && p.maySleep && hint.retryAfter > 0 && hint.retryAfter <= maxItemSleep:
		p.sleep = hint.retryAfter
	default:
		p.failure = err
	}
	p.maySleep = err == nil
}

func (p *eachPass[T]) claimOf(id string) claimRequest {
	step := p.lane.owner
	request := claimRequest{
		Record: step.id(), Fingerprints: p.lane.claim.Fingerprints, AttemptID: newUUID(), Service: p.lane.claim.Service,
		ItemOf: &stepOf{Record: step.id(), Fence: step.Fence}, Staged: true, NeverRetake: true, OnFailure: OnFailureHold,
	}
	request.Record.Key = step.DownstreamKey + stored.StepSuffix([]string{id})
	if label := cut(id, contract.LimitLabelBytes); label != "" {
		request.Labels = map[string]string{"id": label}
	}
	if p.Within > 0 {
		request.OnFailure, request.ResendForS = OnFailureResend, inUnits(p.Within.Truncate(time.Second), time.Second)
	}
	return request
}
