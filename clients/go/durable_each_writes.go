package semel

// Claims the items of Each, keeps their leases, and reports how they have ended.

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/semel-db/semel/clients/go/internal/attempt"
	"github.com/semel-db/semel/clients/go/internal/attempt/protocol"
	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/transport"
)

// carryTime is how long an item's report waits for a claim to travel with, and a claim for further items.
const carryTime = 20 * time.Millisecond

// A grantedItem is the [attempt.Owner] of an item's lease. Its report goes through [itemWrites], and not through the driver.
type grantedItem struct {
	owner  *owner
	driver *attempt.Driver
	labels labelSet
	// ctx is for Apply. It has the deadline of the step's context, and ends with the item's own lease.
	ctx     context.Context
	cancel  context.CancelCauseFunc
	release context.CancelFunc
	untrack func()
}

func newGrantedItem(ctx context.Context, own *owner, clock attempt.Clock) *grantedItem {
	item := &grantedItem{owner: own, untrack: own.track()}
	ctx, item.release = call.KeepDeadline(ctx)
	item.ctx, item.cancel = context.WithCancelCause(context.WithValue(ctx, labelledKey{}, item))
	item.driver = own.client.store.NewDriver(context.Background(), item, protocol.Grant{IsPlain: true}, clock)
	item.driver.Start()
	return item
}

func (*grantedItem) Act(protocol.Action)                    {}
func (*grantedItem) Report(protocol.Action) *attempt.Report { return nil }
func (i *grantedItem) Grant(string) *attempt.Grant          { return &i.owner.Grant }
func (i *grantedItem) Lapsed(_ string, cause error)         { i.cancel(leaseLapsed(storeError(cause))) }

// Label is for [Label].
func (i *grantedItem) Label(name, value string) { i.labels.add(i.owner, name, value) }

// close ends the item's context and its renewals.
func (i *grantedItem) close() {
	i.release()
	i.driver.Tell(func() { i.driver.Protocol.Report(protocol.Result) })
	i.driver.Tell(func() { i.driver.Protocol.Answered(protocol.Call, protocol.OK, 0) })
}

// An itemReport is a complete, a release or a suspend.
type itemReport struct {
	item    *grantedItem
	verb    string
	request ownerRequest
}

func (i *grantedItem) completion(outcome Outcome) itemReport {
	request := i.owner.withOutcome(i.owner.request(), &outcome)
	request.Labels = i.labels.all()
	return itemReport{i, "complete", request}
}

func (i *grantedItem) failure(verb, reason string, hasEnded bool) itemReport {
	return itemReport{i, verb, i.owner.failureRequest(verb, reason, hasEnded)}
}

func (r itemReport) forQueue() *attempt.Report {
	if r.verb == "complete" {
		return r.item.owner.completion(*r.request.Outcome, r.request)
	}
	return r.item.owner.report(r.verb, r.request)
}

// itemWrites lets no claim overtake a report, so the store never has more items open than run side by side.
type itemWrites struct {
	client *Client
	// ctx is never canceled, because an abandoned batch would leave its items held.
	ctx     context.Context
	sending sync.Mutex

	mu      sync.Mutex
	waiting []itemReport
	timer   *time.Timer
	err     error
}

// failure returns why a write has failed. Its reports are then in the background queue, and the pass must end.
func (w *itemWrites) failure() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.err
}

func (w *itemWrites) fail(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.err = cmp.Or(w.err, err)
}

// report sends a report with the next claim, or soon by itself, because the pass may be waiting for its source.
func (w *itemWrites) report(r itemReport) {
	r.item.close()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.waiting = append(w.waiting, r); len(w.waiting) == 1 {
		w.timer = time.AfterFunc(carryTime, w.flush)
	}
}

// flush returns when each report is recorded or in the background queue.
func (w *itemWrites) flush() { w.send(nil) }

// claim sends the waiting reports and these claims. It returns their answers, or none after a failure.
func (w *itemWrites) claim(claims []claimRequest) ([]transport.BatchResult[claimAnswer], attempt.Clock) {
	for _, claim := range claims {
		if err := w.client.admit(w.ctx, claim.Record); err != nil {
			w.fail(err)
			break
		}
	}
	results, clock := w.send(claims)
	for i, result := range results {
		if failure := details(storeError(result.Err)); failure.MayHaveApplied && failure.Code != CodeClusterChanged {
			w.client.withdraw(w.ctx, claims[i], false)
		}
	}
	return results, clock
}

func (w *itemWrites) send(claims []claimRequest) ([]transport.BatchResult[claimAnswer], attempt.Clock) {
	w.sending.Lock()
	defer w.sending.Unlock()
	w.mu.Lock()
	reports := w.waiting
	if w.waiting = nil; len(reports) > 0 {
		w.timer.Stop()
	}
	if w.err != nil {
		claims = nil
	}
	w.mu.Unlock()

	store, timeout := w.client.store, w.client.store.Timeout
	calls := make([]transport.BatchCall, 0, len(reports)+len(claims))
	for _, r := range reports {
		if calls = append(calls, transport.BatchCall{Verb: r.verb, Request: r.request}); r.verb == "complete" {
			timeout = w.client.recordTimeout
		}
	}
	for _, claim := range claims {
		calls = append(calls, transport.BatchCall{Verb: "claim", Request: claim})
	}
	clock := store.Clock()
	results := transport.Batch[claimAnswer](w.ctx, store.Transport, timeout, calls)
	for i, r := range reports {
		switch err := storeError(results[i].Err); {
		case err == nil:
		case r.verb == "complete": // After a restore, the queue sends it with its proof.
			w.fail(r.item.owner.unrecorded(err))
			store.Reports.Add(r.forQueue())
		case isTemporary(err):
			w.fail(err)
			store.Reports.Add(r.forQueue())
		default: // The lease ends instead.
			store.Reports.LogRefusal(r.forQueue(), err)
		}
		r.item.untrack()
	}
	return results[len(reports):], clock
}
