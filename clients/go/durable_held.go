package semel

// Lets the results of steps travel with the next write. See "One write between two steps" and "No write for a `retry`
// step" in conformance/durable.md.

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	maxHeldBytes    = 16 << 10
	maxHeldTime     = 20 * time.Millisecond
	maxWaitingReads = 16
)

// A heldCompletion is harmless to send twice, so its timer and several steps may all send it. A nil one has nothing to send.
type heldCompletion struct {
	after    ownerRequest
	report   *report
	timer    *time.Timer
	recorded atomic.Bool
	queued   atomic.Bool
}

func holdBack(step *Claim, outcome Outcome) *heldCompletion {
	h := &heldCompletion{after: step.grant, report: step.completeReport(outcome)}
	if h.after.Outcome = &outcome; step.receiptFence != nil {
		h.after.ReceiptFence = *step.receiptFence
	}
	h.timer = time.AfterFunc(maxHeldTime, func() { _ = h.sendAlone() }) // If that fails, the next write carries it.
	return h
}

// sendWith makes a write that carries the completion, unless the store has that already.
func (h *heldCompletion) sendWith(write func(after *ownerRequest) error) error {
	if h != nil && !h.recorded.Load() {
		h.timer.Stop()
		if err := write(&h.after); !h.note(err) {
			return err
		}
		if err := h.sendAlone(); err != nil {
			return err
		}
	}
	return write(nil)
}

func (h *heldCompletion) sendAlone() error {
	if h == nil || h.recorded.Load() {
		return nil
	}
	step := h.report.claim
	err := h.report.send(func(verb string, request, answer any) error { return step.client.call(step.ctx, verb, request, answer) })
	if h.note(err) {
		h.report.log("the store refused a report", "error", err)
	}
	return err
}

// note takes the result of a call that carried the completion, and queues that if there was no answer.
func (h *heldCompletion) note(err error) (wasRefused bool) {
	switch {
	case err == nil:
		h.recorded.Store(true)
	case !isTemporary(err) && ErrorCode(err) != CodeCanceled:
		return true
	case !h.queued.Swap(true):
		h.report.claim.client.reports.add(h.report)
	}
	return false
}

// waitingReads are those that the store may not have yet. Steps that run side by side may all send them.
type waitingReads struct {
	mu      sync.Mutex
	waiting []*stepRead
}

// add reports false if the step must be claimed after all. Steps beside it may have taken the last place.
func (r *waitingReads) add(step claimRequest, outcome Outcome) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	fits := len(outcome.Body) <= maxHeldBytes && len(r.waiting) < maxWaitingReads
	if fits {
		r.waiting = append(r.waiting, &stepRead{step.Record, step.Fingerprints, &outcome})
	}
	return fits
}

func (r *waitingReads) list() []*stepRead {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.waiting)
}

func (r *waitingReads) remove(recorded []*stepRead) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.waiting = slices.DeleteFunc(r.waiting, func(read *stepRead) bool { return slices.Contains(recorded, read) })
}
