package semel

// A step with any number of items. The store fences, keeps and counts them. See conformance/durable.md.

import (
	"cmp"
	"context"
	"iter"
	"time"

	"github.com/semel-db/semel/clients/go/internal/attempt/protocol"
	"github.com/semel-db/semel/clients/go/internal/call"
)

const (
	// itemsLevel is the feature level whose items run side by side.
	itemsLevel = 10
	// maxItemLimit is also the store's limit.
	maxItemLimit = 128
)

// EachParams describes the items of [Each]. ID and Apply are required.
type EachParams[T any] struct {
	// ID names an item in every attempt. Take it from the item, and never from its position.
	ID func(item T) string
	// Apply performs an item's effect. The key is for a provider that takes one.
	Apply func(ctx context.Context, item T, key string) error
	// Within is the time for which the provider remembers keys. With it, an item is sent again as in [Resend].
	Within time.Duration
	// Limit is how many items run at once (default 1, maximum 128). A deploy may change it.
	//
	// With 1, an item ends before the next is read. With more, Apply runs on other goroutines while further items are read, so
	// the source must not reuse a pointer or a slice, and Apply must not write to the fields of another item.
	Limit int
}

// Counts are the outcomes of the items of [Each], in all attempts together.
type Counts struct {
	Done     int `json:"done"`
	Declined int `json:"declined"`
}

// Each is one step that applies any number of items, and counts them.
//
// Every attempt reads the items anew, and skips those that have an outcome. An item is like a step of [Once], or with Within
// like one of [Resend], but the others go on if it fails. A panic is logged, and counts as an error. The step ends when every
// item has an outcome. If the source yields the error of [Later], the step pauses.
//
// Equal items with one id run once. Of different ones only the first runs, and the call is then held. Items that cannot be
// compared in full count as different: very large ones, and those with a function, a lock, an atomic value or an unexported map.
// With a Limit above 1, so do those with a pointer, a slice or a map inside, to which a running item may be writing.
func Each[T any](ctx context.Context, name string, items iter.Seq2[T, error], params EachParams[T]) (counts Counts, err error) {
	a, ok := call.Value(ctx, call.StepsKey{}).(*durableAttempt)
	switch params.Limit = cmp.Or(params.Limit, 1); {
	case !ok:
		return counts, call.Refuse(ctx, name, misconfigured(call.NoSteps, name))
	case items == nil || params.ID == nil || params.Apply == nil:
		return counts, a.Refuse(name, misconfigured("the step %q needs items, ID and Apply", name))
	case params.Within != 0 && params.Within < time.Second:
		return counts, a.Refuse(name, misconfigured("Within of the step %q must be a second or more, such as 23*time.Hour", name))
	case params.Limit < 1 || params.Limit > maxItemLimit:
		return counts, a.Refuse(name, misconfigured("Limit of the step %q must be 1 to %d, not %d", name, maxItemLimit, params.Limit))
	}
	l, err := a.newStep(ctx, step{name: name, method: Recovery{OnFailure: OnFailureRetry}})
	if err != nil {
		return counts, err
	}
	l.kind, l.claim.StepOf.Each, l.claim.NeedsLevel = protocol.Each, true, itemsLevel
	l.work = func(ctx context.Context, l *lane) (Outcome, error) {
		if a.call.claim.Resumes {
			a.client.worker.stepAside(a.call.claim.Record)
		}
		return newItemPass(ctx, a, l, params).through(items)
	}
	err = a.runInto(ctx, l, &counts)
	return counts, err
}

// PendingCounts returns the progress of an open call, from the error of [Durable.Result]. It has the counts of each step of
// [Each] that has begun, by the step's name. Steps that share a name are added up. For any other error it is empty.
func PendingCounts(err error) map[string]Counts {
	counts := map[string]Counts{}
	if e := details(err); e.Code == CodePending && e.stepItems != nil {
		for _, step := range *e.stepItems {
			counts[step.Step] = Counts{step.Done, step.Declined}
		}
	}
	return counts
}
