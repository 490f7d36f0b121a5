package semel

// Knows a client's durable functions, and finishes the calls that the store says are due.

import (
	"cmp"
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/contract"
	"github.com/semel-db/semel/clients/go/internal/slots"
)

const (
	maxFunctionNames = 256
	// workerRest is the pause between two questions for due calls, so that one from another process runs within a second.
	workerRest = 750 * time.Millisecond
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
	changed   chan struct{}               // closed when a slot is free or a call is due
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
			return misconfigured("the keys of %q are stored under each request's own path; don't list it, and keep the "+
				"route's middleware in front of the function, with its operation unchanged", name)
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

// notify makes the worker look for due calls at once.
func (w *worker) notify() {
	w.mu.Lock()
	defer w.mu.Unlock()
	close(w.changed)
	w.changed = make(chan struct{})
}

// StartWorker finishes interrupted calls of the client's durable functions in the background, 8 at a time, until
// [Client.Close]. It also deletes old receipts. Start it in any number of processes. The token needs the permission finish.
func (c *Client) StartWorker() {
	if !c.worker.isStarted.Swap(true) {
		go c.work(c.worker.ctx)
		c.startCleaning()
	}
}

func (c *Client) work(ctx context.Context) {
	for wasFailing := false; ctx.Err() == nil; {
		r, err := c.takeDue(ctx, new(pass))
		if err != nil && !wasFailing && ctx.Err() == nil {
			c.logger.Error("semel: the worker cannot get due calls, and keeps trying", "error", err)
		}
		if wasFailing = err != nil; !r.hasTaken {
			r.rest(ctx)
		}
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
	var r round
	for fruitless := 0; err == nil && !r.isLast && fruitless < maxFruitlessAnswers; {
		switch r, err = c.takeDue(ctx, p); {
		case ctx.Err() != nil:
			err = canceled(ctx)
		case r.hasTaken:
			fruitless = 0
		case r.wasBusy && !r.isLast && err == nil: // Calls may be waiting for those slots.
			r.rest(ctx)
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

// A round is what came of one question for due calls.
type round struct {
	hasTaken, wasBusy bool
	isLast            bool // no function has a due call
	changed           <-chan struct{}
}

func (r round) rest(ctx context.Context) {
	select {
	case <-r.changed:
	case <-time.After(workerRest):
	case <-ctx.Done():
	}
}

// takeDue starts the calls that get a slot and a grant. They are handed over when ctx ends.
func (c *Client) takeDue(ctx context.Context, p *pass) (r round, err error) {
	w, queries := c.worker, map[string]*dueRequest{} // by service
	w.mu.Lock()
	functions := maps.Clone(w.functions)
	r = round{wasBusy: w.slots.IsBusy(), isLast: true, changed: w.changed}
	for name, f := range functions {
		if service := f.client.recovery.Service; w.slots.IsOpenTo(f, w.count == 1, time.Now()) {
			queries[service] = cmp.Or(queries[service], &dueRequest{Tenant: c.tenant, Service: service, Limit: slots.Count})
			queries[service].Operations = append(queries[service].Operations, name)
		} else {
			r.isLast = false
		}
	}
	w.mu.Unlock()

	var due []slots.Call
	records := map[any]recordAnswer{}
	for _, query := range queries {
		var answer dueAnswer
		query.Supports, query.Before = c.supports(), p.before
		failure := c.call(ctx, "due", query, &answer)
		err, p.before = cmp.Or(err, failure), cmp.Or(p.before, answer.Time)
		for _, record := range answer.Records {
			if f := functions[record.ID.Operation]; f != nil {
				due, records[record.ID], r.isLast = append(due, slots.Call{Name: record.ID, Function: f, Lapses: record.Lapses}), record, false
			}
		}
	}
	w.mu.Lock()
	if len(queries) > 0 {
		due = w.slots.Take(due, w.count == 1, time.Now())
	}
	w.mu.Unlock()

	var claimErr error
	for _, taken := range due {
		isGranted := false
		if claimErr == nil && ctx.Err() == nil {
			isGranted, claimErr = taken.Function.(*function).resume(ctx, records[taken.Name], p)
		}
		if r.hasTaken = r.hasTaken || isGranted; !isGranted {
			w.release(taken.Name)
		}
	}
	return r, cmp.Or(err, claimErr)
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
		client.worker.release(due.ID)
		client.worker.notify()
	})
	return true, nil
}

func (w *worker) release(name any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.slots.Release(name)
}

// supports lists what this client can do for a call, so that the store gives it none that needs more.
func (c *Client) supports() []string {
	if c.settings.callContext != nil {
		return []string{"calls", "later", "context"}
	}
	return []string{"calls", "later"}
}
