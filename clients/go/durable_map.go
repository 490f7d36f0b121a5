package semel

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/semel-db/semel/clients/go/internal/attempt/protocol"
	"github.com/semel-db/semel/clients/go/internal/call"
)

// Map runs steps side by side. It calls a function for each item, up to limit at a time, and waits for all of them. Give
// the steps the context that the function gets, and a [StepID].
//
// It returns the results in the order of the items, or else the first error in that order. Any other error goes before a
// [Declined], and a refusal stops no other item. So an undo after Map overtakes no effect, and every attempt does the same.
// A panic is logged, and counts as an error. For more than 256 items, use [Each].
func Map[Item, R any](ctx context.Context, items []Item, limit int, each func(context.Context, Item) (R, error)) ([]R, error) {
	if limit < 1 {
		return nil, call.Refuse(ctx, "Map", misconfigured("the limit of Map must be at least 1, not %d", limit))
	}
	from, logger := placeOf(ctx), slog.Default()
	if from.attempt != nil {
		logger = from.attempt.client.logger
		if !from.attempt.driver.HasRoom(len(items)) {
			const format = "Map has %d items, but a call has %d steps at most; use Each, and finish by hand any call that has already run some of these items"
			return nil, from.attempt.Refuse("", misconfigured(format, len(items), protocol.MaxSteps))
		}
	}
	results, failures, all := make([]R, len(items)), make([]error, len(items)), &branch{parent: from.branch}
	var next atomic.Int64
	var workers sync.WaitGroup
	for range min(limit, len(items), protocol.MaxSteps) {
		workers.Go(func() {
			own := context.WithValue(ctx, placeKey{}, place{from.attempt, from.step, &branch{parent: all}})
			for i := int(next.Add(1) - 1); i < len(items); i = int(next.Add(1) - 1) {
				failures[i] = call.Contain(logger, func() (err error) {
					results[i], err = each(own, items[i])
					return err
				})
				if from.attempt != nil {
					from.attempt.itemEnded(all, failures[i])
				}
			}
		})
	}
	workers.Wait()
	if err := cmp.Or(cmp.Or(slices.DeleteFunc(slices.Clone(failures), IsDeclined)...), cmp.Or(failures...)); err != nil {
		return nil, err
	}
	return results, nil
}

// A branch is a function, a [Map] in it, or one of the goroutines of that. The driver's lock guards it.
type branch struct {
	parent  *branch
	refused *Outcome // the first refusal that an item of this Map has returned
	running []*lane  // the steps whose functions are running
}

// runningSteps returns those in which code with this branch's context may be, if it ignores the step's own context.
func (b *branch) runningSteps() []*lane {
	if b == nil {
		return nil
	}
	return slices.Concat(b.running, b.parent.runningSteps())
}

func (b *branch) refusal() *Outcome {
	if b == nil {
		return nil
	}
	return cmp.Or(b.refused, b.parent.refusal())
}

// itemEnded gives an item's refusal to the reads that wait beside it.
func (a *durableAttempt) itemEnded(all *branch, err error) {
	if err == call.ErrPanicked {
		_ = a.Refuse("", err)
	}
	if !IsDeclined(err) {
		return
	}
	refusal := refusalOutcome(details(err).data)
	a.driver.Tell(func() {
		all.refused = cmp.Or(all.refused, &refusal)
		for _, l := range a.lanes {
			if refusal := l.from.branch.refusal(); refusal != nil && l.later != nil && a.driver.Protocol.Abandoned(l.id) {
				l.outcome, l.later, l.err = *refusal, nil, nil
			}
		}
	})
}
