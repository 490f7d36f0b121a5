package attempt

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/semel-db/semel/clients/go/internal/transport"
)

const (
	maxReportBackoff = time.Second
	// reportConcurrency is the number of reports in flight once the store takes them.
	reportConcurrency = 32
	// singleTryTimeout bounds the wait of a caller whose outcome is safe in a receipt.
	singleTryTimeout  = time.Second
	drainPollInterval = 5 * time.Millisecond
	// secondLookDelay is how long a node that answers again gets to apply the claims that were waiting in its sockets.
	secondLookDelay = time.Second
)

// ErrNoRecordYet means that a withdrawal has found no record, but that its read may have overtaken its claim.
var ErrNoRecordYet = errors.New("an earlier claim of this key may still arrive")

// A Caller makes a call to the store, with or without retries.
type Caller func(verb string, request, answer any) error

// A Report tells the store how an attempt ended.
type Report struct {
	Grant *Grant
	// Verb is "complete", "release" or "suspend".
	Verb          string
	Status, Bytes int
	// Send can be repeated, also concurrently. It returns its caller's errors as they are.
	Send func(Caller) error

	queuedAt time.Time
}

// QueueConfig has the client's settings for its queue.
type QueueConfig struct {
	// At either limit new claims fail.
	MaxCount, MaxBytes int
	Logger             *slog.Logger
	// Observe is told when a report is "queued", and then "recorded", "refused" or "dropped".
	Observe func(ctx context.Context, verb, result string, since time.Time)
}

// A Queue keeps reports until the store accepts or finally refuses them, and knows what a shutdown has to wait for.
type Queue struct {
	transport *transport.Transport
	config    QueueConfig

	mu      sync.Mutex
	queued  []*Report
	bytes   int
	working bool
	owners  map[*Grant]*Report // running attempts, with the report that each is sending itself
	// noRecordAt is when the latest wait for a second look began.
	noRecordAt time.Time
}

// NewQueue returns an empty queue.
func NewQueue(transport *transport.Transport, config QueueConfig) *Queue {
	return &Queue{transport: transport, config: config, owners: map[*Grant]*Report{}}
}

func (q *Queue) log(r *Report, message string, args ...any) {
	id := r.Grant.Record
	q.config.Logger.With(
		"operation", id.Operation, "key_hash", fmt.Sprintf("%.8x", sha256.Sum256([]byte(id.Key))),
		"downstream_key", r.Grant.DownstreamKey, "fence", r.Grant.Fence, "report", r.Verb, "status", r.Status,
	).Error("semel: "+message, args...)
}

// LogRefusal is for a report that the store will never take.
func (q *Queue) LogRefusal(r *Report, err error) {
	q.log(r, "the store refused a report", "error", err)
}

// Track makes [Queue.Drain] wait for an attempt, until untrack is called.
func (q *Queue) Track(grant *Grant) (untrack func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.owners[grant] = &Report{Grant: grant, Verb: "none"}
	return func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		delete(q.owners, grant)
	}
}

// Send sends an attempt's report with retries. The protocol decides whether to queue it after that.
func (q *Queue) Send(r *Report, timeout time.Duration) error {
	return q.sendBy(r, func(verb string, request, answer any) error {
		return q.transport.Call(r.Grant.Ctx, timeout, verb, request, answer)
	})
}

// SendOnce is like Send, but leaves all retries to the queue.
func (q *Queue) SendOnce(r *Report, timeout time.Duration) error {
	return q.sendBy(r, q.once(r.Grant.Ctx, min(timeout, singleTryTimeout)))
}

func (q *Queue) sendBy(r *Report, call Caller) error {
	q.mu.Lock()
	if q.owners[r.Grant] != nil {
		q.owners[r.Grant] = r
	}
	q.mu.Unlock()
	return r.Send(call)
}

// once returns a caller that makes one attempt.
func (q *Queue) once(ctx context.Context, timeout time.Duration) Caller {
	return func(verb string, request, answer any) error {
		if err := q.transport.Post(ctx, timeout, verb, request, answer); err != nil {
			return err
		}
		return nil
	}
}

// Add ignores the limits, which stop new claims instead.
func (q *Queue) Add(r *Report) {
	r.queuedAt = time.Now()
	q.emit(r, "queued")
	q.mu.Lock()
	defer q.mu.Unlock()
	q.queued, q.bytes = append(q.queued, r), q.bytes+r.Bytes
	if !q.working {
		q.working = true
		go q.work()
	}
}

// remove reports whether the report was still queued.
func (q *Queue) remove(r *Report) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	i := slices.Index(q.queued, r)
	if i >= 0 {
		q.queued, q.bytes = slices.Delete(q.queued, i, i+1), q.bytes-r.Bytes
	}
	return i >= 0
}

func (q *Queue) emit(r *Report, result string) {
	q.config.Observe(r.Grant.Ctx, r.Verb, result, r.queuedAt)
}

// work runs until the queue is empty. While the store is down, it probes with one report at a time.
func (q *Queue) work() {
	backoff, width := transport.MinBackoff, 1
	for round := q.next(width); len(round) > 0; round = q.next(width) {
		var senders sync.WaitGroup
		var progressed atomic.Bool
		for _, r := range round {
			senders.Go(func() {
				if q.try(r.Grant.Ctx, r, transport.AttemptTimeout) == nil {
					progressed.Store(true)
				}
			})
		}
		if senders.Wait(); progressed.Load() {
			backoff, width = transport.MinBackoff, reportConcurrency
			continue
		}
		time.Sleep(transport.MinBackoff) // Other calls may succeed all the time while this one cannot.
		select {
		case <-q.transport.Answered():
		case <-time.After(backoff - transport.MinBackoff):
		}
		backoff, width = min(2*backoff, maxReportBackoff), 1
	}
}

// next returns the first reports and moves them to the back, so that one that keeps failing does not block the others.
func (q *Queue) next(count int) []*Report {
	q.mu.Lock()
	defer q.mu.Unlock()
	round := slices.Clone(q.queued[:min(count, len(q.queued))])
	q.queued = append(slices.Delete(q.queued, 0, len(round)), round...)
	q.working = len(round) > 0
	return round
}

// try sends a queued report once. It returns an error if the report stays queued.
func (q *Queue) try(ctx context.Context, r *Report, timeout time.Duration) error {
	askedAt := time.Now()
	err := r.Send(q.once(ctx, timeout))
	if errors.Is(err, ErrNoRecordYet) {
		err = q.lookAgain(ctx, r, askedAt, timeout)
	}
	switch {
	case transport.IsTemporary(err):
		return err
	case !q.remove(r):
	case err != nil:
		q.LogRefusal(r, err)
		q.emit(r, "refused")
	default:
		q.emit(r, "recorded")
	}
	return nil
}

// lookAgain gives a withdrawal its second look. All that are queued when one starts to wait share that wait.
func (q *Queue) lookAgain(ctx context.Context, r *Report, askedAt time.Time, timeout time.Duration) error {
	q.mu.Lock()
	if q.noRecordAt.Before(r.queuedAt) {
		q.noRecordAt = time.Now()
	}
	due := q.noRecordAt.Add(secondLookDelay)
	q.mu.Unlock()
	if !askedAt.Before(due) {
		return nil
	}
	wait := time.Until(due)
	if transport.Sleep(ctx, min(wait, timeout)); wait > timeout || ctx.Err() != nil {
		return transport.Unavailable(ErrNoRecordYet)
	}
	if err := r.Send(q.once(ctx, timeout)); !errors.Is(err, ErrNoRecordYet) {
		return err
	}
	return nil
}

// Admit comes before a claim. It sends the key's queued reports, so that the claim sees them, and enforces the limits.
func (q *Queue) Admit(ctx context.Context, id Name, timeout time.Duration) *transport.Error {
	for r := q.find(id); r != nil; r = q.find(id) {
		if err := q.try(ctx, r, timeout); err != nil {
			failure := *err.(*transport.Error)
			failure.MayHaveApplied = false // The claim was not sent.
			return &failure
		}
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.queued) >= q.config.MaxCount || q.bytes >= q.config.MaxBytes {
		message := fmt.Sprintf("the store is unavailable: %d outcomes are waiting to be recorded", len(q.queued))
		return &transport.Error{Code: "unavailable", Message: message, RetryAfter: maxReportBackoff}
	}
	return nil
}

func (q *Queue) find(id Name) *Report {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, r := range q.queued {
		if r.Grant.Requested == id {
			return r
		}
	}
	return nil
}

func (q *Queue) idle() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return !q.working && len(q.owners) == 0
}

// Drain waits for running attempts and queued reports, and logs those that are left.
func (q *Queue) Drain(timeout time.Duration) {
	q.transport.Wake()
	for deadline := time.Now().Add(timeout); !q.idle() && time.Now().Before(deadline); {
		time.Sleep(drainPollInterval)
	}
	q.mu.Lock()
	dropped, running := q.queued, slices.Collect(maps.Values(q.owners))
	q.queued, q.bytes = nil, 0
	q.mu.Unlock()
	for _, r := range dropped {
		q.log(r, "closed before the store took a report; the key may need resolving")
		q.emit(r, "dropped")
	}
	for _, r := range running {
		q.log(r, "closed before an attempt was recorded; the key may need resolving")
	}
}
