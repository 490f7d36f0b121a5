package semel

// Knows a client's durable functions, and finishes the calls that the store says are due.

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/slots"
	"github.com/semel-db/semel/clients/go/internal/transport"
)

const (
	maxFunctionNames = 256
	// workerWait is how long a request waits at the store. Some proxies end a request after 15 s.
	workerWait = 12 * time.Second
	// clusterWait replaces it if the client knows several nodes. Only a missing answer shows that a node has frozen or is
	// cut off. If that answer is late by clusterMargin, the client leaves the node.
	clusterWait, clusterMargin = 1500 * time.Millisecond, time.Second
	// After a request that has started no call, the next one comes no sooner than workerRest, unless a slot is freed.
	workerRest = 500 * time.Millisecond
	// A function at its share of slots gets sharePause to free one, before a request waits without it.
	sharePause = 50 * time.Millisecond
	// maxFruitlessAnswers ends a pass that can claim nothing of what is due.
	maxFruitlessAnswers = 3
)

// A worker is shared by a client and those derived from it.
type worker struct {
	ctx       context.Context // ends when the client is closed
	cancel    context.CancelFunc
	cleaning  sync.Once
	isStarted atomic.Bool

	mu        sync.Mutex
	functions map[string]*function // also by former names, which open calls keep
	count     int                  // of functions
	slots     slots.Slots
	changed   chan struct{}               // closed when a slot is free or a function is added
	tables    map[any]call.ReceiptCleaner // by pool
	// callers ends near the end of a drain, and is replaced after it.
	callers     context.Context
	stopCallers context.CancelFunc
}

func newWorker() *worker {
	w := &worker{functions: map[string]*function{}, tables: map[any]call.ReceiptCleaner{}, changed: make(chan struct{})}
	w.ctx, w.cancel = context.WithCancel(context.Background())
	w.callers, w.stopCallers = context.WithCancel(context.Background())
	return w
}

func (w *worker) register(f *function) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for i, name := range f.names {
		switch {
		case !contract.IsOperation(name):
			return misconfigured("a function's name must be 1 to %d printable ASCII characters, not %q", contract.NameOperationBytesMax, name)
		case i > contract.LimitFormerOperations:
			return misconfigured("list at most %d former names", contract.LimitFormerOperations)
		case i > 0 && contract.IsTemplate(name):
			return misconfigured("the keys of %q are stored under each request's own path, so a function can't find them; "+
				"first give the route's middleware an Operation, and this path in WithFormerly; once the old keys have "+
				"expired, list that operation here, and take the middleware off the route", name)
		case w.functions[name] != nil:
			return misconfigured("the client already has a durable function %q; register it once, or choose another name", name)
		case len(w.functions)+i >= maxFunctionNames:
			return misconfigured("a client has at most %d function names; use a second client", maxFunctionNames)
		}
	}
	for _, name := range f.names {
		w.functions[name] = f
	}
	w.count++
	w.noteChange()
	return nil
}

// namesOf returns all names of the function that has this one, if there is such a function.
func (w *worker) namesOf(name string) []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	if f := w.functions[name]; f != nil {
		return f.names
	}
	return nil
}

// shutDown hands over the worker's calls now, and those of callers when only the time for their last step is left.
func (w *worker) shutDown(timeout time.Duration) (drained func()) {
	w.cancel()
	w.mu.Lock()
	defer w.mu.Unlock()
	stop := w.stopCallers
	timer := time.AfterFunc(timeout/3*2, stop)
	return func() {
		timer.Stop()
		w.mu.Lock()
		defer w.mu.Unlock()
		if stop(); w.callers.Err() != nil {
			w.callers, w.stopCallers = context.WithCancel(context.Background())
		}
	}
}

func (w *worker) callersStop() context.Context {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.callers
}

// noteChange needs the lock.
func (w *worker) noteChange() {
	close(w.changed)
	w.changed = make(chan struct{})
}

// A room has the functions whose calls could start at one time.
type room struct {
	functions map[string]*function // by each name
	isForAll  bool
	isIdle    bool
	freeSlots int
	at        time.Time
	changed   <-chan struct{}
}

func (w *worker) room() room {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	r := room{functions: maps.Clone(w.functions), isIdle: w.slots.IsIdle(), freeSlots: w.slots.Free(now), at: now, changed: w.changed}
	maps.DeleteFunc(r.functions, func(_ string, f *function) bool { return !w.slots.IsOpenTo(f, w.count == 1, r.at) })
	r.isForAll = len(r.functions) == len(w.functions)
	return r
}

// rest waits until the room is so old, and reports whether it has ended early.
func (r room) rest(ctx context.Context, age time.Duration) bool {
	select {
	case <-time.After(time.Until(r.at.Add(age))):
		return false
	case <-r.changed:
	case <-ctx.Done():
	}
	return true
}

// StartWorker finishes interrupted calls of the client's durable functions in the background, 8 at a time, until
// [Client.Close]. It also deletes old receipts. Start it in any number of processes. The token needs the permission finish.
//
// A call stops counting toward the 8 one second after it has begun a step of [Each]. That holds for up to 64 calls.
func (c *Client) StartWorker() {
	if !c.worker.isStarted.Swap(true) {
		go c.work(c.worker.ctx)
		c.startCleaning()
	}
}

func (c *Client) work(ctx context.Context) {
	for waits, wasFailing := false, false; ctx.Err() == nil; {
		r := c.worker.room()
		if len(r.functions) == 0 {
			r.rest(ctx, workerRest)
			continue
		}
		var due []recordAnswer
		var err error
		if !waits {
			due, err = c.due(ctx, r, new(pass))
		} else if due, err = c.waitForDue(ctx, r); errors.Is(err, errAbandoned) {
			continue
		}
		hasStarted, hasLeft, claimErr := c.take(ctx, r, due, new(pass))
		// A proxy may cut a wait, so only a request without one shows a failure.
		if err = cmp.Or(err, claimErr); err != nil && !waits && !wasFailing && ctx.Err() == nil {
			c.logger.Error("semel: the worker cannot get due calls, and keeps trying", "error", err)
		}
		if hasLeft = hasLeft || err != nil; !hasStarted && (waits || hasLeft) {
			r.rest(ctx, workerRest)
		}
		waits, wasFailing = !hasLeft, err != nil && !waits
	}
}

// FinishDue is a worker's single pass, for a scheduled job or a test. It tries each call that is due once, and returns how
// many it has finished. If ctx ends, those that it has taken stop after their current step, which it waits for. So give ctx
// a deadline that leaves time for one step before the job's own limit.
func (c *Client) FinishDue(ctx context.Context) (finished int, err error) {
	w, p := c.worker, new(pass)
	w.mu.Lock()
	count := w.count
	w.mu.Unlock()
	if count == 0 {
		return 0, misconfigured("the client has no durable function; call NewDurable first")
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if w.ctx.Err() == nil { // Close ends the pass too.
		defer context.AfterFunc(w.ctx, cancel)()
	}
	for fruitless := 0; err == nil && fruitless < maxFruitlessAnswers; {
		r := w.room()
		due, dueErr := c.due(ctx, r, p)
		hasStarted, _, claimErr := c.take(ctx, r, due, p)
		switch err = cmp.Or(dueErr, claimErr); {
		case ctx.Err() != nil:
			err = canceled(ctx)
		case r.isForAll && len(due) == 0:
			fruitless = maxFruitlessAnswers
		case hasStarted:
			fruitless = 0
		case !r.isIdle && err == nil: // Calls may be waiting for the running ones.
			r.rest(ctx, workerRest)
		default:
			fruitless++
		}
	}
	p.attempts.Wait()
	return int(p.finished.Load()), err
}

// A pass counts the attempts that it has started, and leaves out what becomes due after its first answer.
type pass struct {
	before   string
	finished atomic.Int64
	attempts sync.WaitGroup
}

// dueRequests returns one request for each service.
func (c *Client) dueRequests(r room, limit int) map[string]*dueRequest {
	requests := map[string]*dueRequest{}
	for name, f := range r.functions {
		service := f.client.recovery.Service
		requests[service] = cmp.Or(requests[service], &dueRequest{Tenant: c.tenant, Service: service, Limit: limit, Supports: c.supports()})
		requests[service].Operations = append(requests[service].Operations, name)
	}
	return requests
}

// due returns what it has got, even with an error.
func (c *Client) due(ctx context.Context, r room, p *pass) (due []recordAnswer, err error) {
	for _, request := range c.dueRequests(r, slots.Count) {
		var answer dueAnswer
		request.Before = p.before
		failure := c.call(ctx, "due", request, &answer)
		due, err, p.before = append(due, answer.Records...), cmp.Or(err, failure), cmp.Or(p.before, answer.Time)
	}
	return due, err
}

var errAbandoned = errors.New("the worker stops, or has room for other functions")

// waitForDue returns the first answer for any service, or errAbandoned.
func (c *Client) waitForDue(ctx context.Context, r room) ([]recordAnswer, error) {
	if !r.isForAll && r.rest(ctx, sharePause) {
		return nil, errAbandoned
	}
	ctx, abandon := context.WithCancel(ctx)
	defer abandon()
	wait, margin := workerWait, transport.AttemptTimeout
	if c.store.Transport.KnowsSeveralNodes() {
		wait, margin = clusterWait, clusterMargin
	}
	requests := c.dueRequests(r, r.freeSlots)
	answers, failures := make(chan dueAnswer, len(requests)), make(chan error, len(requests))
	for _, request := range requests {
		request.WaitMS = wait.Milliseconds()
		go func() {
			var answer dueAnswer
			if err := c.store.Transport.LongPoll(ctx, wait+margin, "due", request, &answer); err != nil {
				failures <- err
			} else {
				answers <- answer
			}
		}()
	}
	for now := r; maps.Equal(now.functions, r.functions); now = c.worker.room() {
		select {
		case answer := <-answers:
			return answer.Records, nil
		case err := <-failures:
			return nil, err
		case <-now.changed:
		}
	}
	return nil, errAbandoned
}

// take starts the calls that get a slot and a grant, and says whether one got no slot. They are handed over when ctx ends.
func (c *Client) take(ctx context.Context, r room, due []recordAnswer, p *pass) (hasStarted, hasLeft bool, err error) {
	if len(r.functions) == 0 {
		return false, false, nil
	}
	var calls []slots.Call
	w, records := c.worker, map[any]recordAnswer{}
	for _, record := range due {
		if f := r.functions[record.ID.Operation]; f != nil {
			calls, records[record.ID] = append(calls, slots.Call{Name: record.ID, Function: f, Lapses: record.Lapses}), record
		}
	}
	w.mu.Lock()
	calls = w.slots.Take(calls, w.count == 1, time.Now())
	w.mu.Unlock()

	for _, taken := range calls {
		isGranted := false
		if err == nil && ctx.Err() == nil {
			isGranted, err = taken.Function.(*function).resume(ctx, records[taken.Name], p)
		}
		if hasStarted = hasStarted || isGranted; !isGranted {
			w.release(taken.Name)
		}
	}
	return hasStarted, len(calls) < len(due), err
}

// resume claims a due call and starts its attempt. It returns an error only if no other call could be claimed either.
func (f *function) resume(stop context.Context, due recordAnswer, p *pass) (isGranted bool, _ error) {
	client, request, sentAt := f.client, f.claimRequest(due.ID, due.Fingerprints), time.Now()
	request.Resumes = true
	ctx := withOperation(context.Background(), due.ID.Operation)
	untrack, clock := newOwner(ctx, client, request, &claimAnswer{}).track(), client.store.Clock()
	limited, cancel := call.KeepDeadline(withOperation(stop, due.ID.Operation)) // A grant that nobody hears of would lapse.
	defer cancel()
	grant, err := f.claim(limited, &request, 0)
	if err != nil || grant.Answer != "new" {
		if untrack(); err == nil || isTemporary(err) || stop.Err() != nil {
			return false, err
		}
		client.logger.Warn("semel: could not take a call that is due", "operation", due.ID.Operation, "error", err)
		return false, nil
	}
	grant.KeptRequest = cmp.Or(grant.KeptRequest, due.KeptRequest)
	p.attempts.Go(func() {
		ctx := call.WithTrace(ctx, call.Trace{Parent: grant.Traceparent})
		_, err := f.attempt(ctx, stop, untrack, request, grant, clock)
		if client.telemetry.emit(ctx, EventRun, "run", runResult(false, err), sentAt); err == nil {
			p.finished.Add(1)
		}
		client.worker.mu.Lock()
		defer client.worker.mu.Unlock()
		client.worker.slots.Release(due.ID)
		client.worker.noteChange()
	})
	return true, nil
}

// stepAside frees the slot of a call that has begun a step with items, after a moment.
func (w *worker) stepAside(name RecordID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.slots.StepAside(name, time.Now()) {
		time.AfterFunc(slots.AsideAfter, func() {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.noteChange()
		})
	}
}

func (w *worker) release(name any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.slots.Release(name)
}

// supports lists what this client can do for a call, so that the store gives it none that needs more.
func (c *Client) supports() []string {
	if c.settings.callContext != nil {
		return []string{"calls", "later", "replays", "context"}
	}
	return []string{"calls", "later", "replays"}
}
