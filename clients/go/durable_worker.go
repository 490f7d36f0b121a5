package semel

import (
	"cmp"
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/semel-db/semel/clients/go/internal/contract"
)

const (
	maxFunctionNames = 256
	workerSlots      = 8
	workerIdleTime   = time.Second
	// maxFruitlessAnswers ends a pass that can claim nothing of what is due.
	maxFruitlessAnswers = 3
	maxReceiptTables    = 64
	firstCleanUpDelay   = time.Minute
	cleanUpInterval     = time.Hour
	// minReceiptAge allows for operations whose evidence window is longer than their tenant's.
	minReceiptAge = 30 * 24 * time.Hour
)

// A receiptCleaner deletes the old receipts of one table.
type receiptCleaner = func(ctx context.Context, client *Client, age time.Duration) error

// A worker knows the durable functions of a client and of those derived from it, and runs the calls that are due.
type worker struct {
	ctx     context.Context // ends when the client is closed
	cancel  context.CancelFunc
	started sync.Once

	mu        sync.Mutex
	functions map[string]*function // also by former names, which open calls keep
	running   map[RecordID]bool
	tables    map[any]receiptCleaner // by pool
}

func newWorker() *worker {
	w := &worker{functions: map[string]*function{}, running: map[RecordID]bool{}, tables: map[any]receiptCleaner{}}
	w.ctx, w.cancel = context.WithCancel(context.Background())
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
			return misconfigured("the keys of %q are stored under each request's own path; give the route a fixed "+
				"Options.Operation first, and list that once the older keys have expired", name)
		case w.functions[name] != nil:
			return misconfigured("the client already has a durable function %q; register it once, or choose another name", name)
		case len(w.functions)+i >= maxFunctionNames:
			return misconfigured("a client has at most %d function names; use a second client", maxFunctionNames)
		}
	}
	for _, name := range f.names {
		w.functions[name] = f
	}
	return nil
}

// StartWorker finishes interrupted calls of the client's durable functions in the background, 8 at a time, until
// [Client.Close]. It also deletes old receipts. Start it in any number of processes. The token needs the permission finish.
func (c *Client) StartWorker() {
	c.worker.started.Do(func() {
		ctx := c.worker.ctx
		go c.work(ctx)
		go func() {
			for sleep(ctx, firstCleanUpDelay); ctx.Err() == nil; sleep(ctx, cleanUpInterval) {
				c.cleanUpReceipts(ctx)
			}
		}()
	})
}

// FinishDue is a worker's single pass, for a scheduled job or a test. It tries each call that is due once, and returns how
// many it has finished. If ctx ends, it takes no more, and waits for those that it has taken.
func (c *Client) FinishDue(ctx context.Context) (finished int, err error) {
	var p pass
	queries := c.dueQueries()
	if len(queries) == 0 {
		return 0, misconfigured("the client has no durable function; call NewDurable first")
	}
	for _, query := range queries {
		for fruitless, isEmpty := 0, false; err == nil && !isEmpty && fruitless < maxFruitlessAnswers; {
			before := p.taken
			if isEmpty, err = c.takeDue(ctx, query, &p); p.taken == before {
				fruitless++
			} else {
				fruitless = 0
			}
		}
	}
	p.attempts.Wait()
	return int(p.finished.Load()), err
}

// A pass counts the attempts that it has started.
type pass struct {
	taken    int
	finished atomic.Int64
	attempts sync.WaitGroup
}

func (c *Client) work(ctx context.Context) {
	for wasFailing := false; ctx.Err() == nil; {
		var p pass
		var failure error
		for _, query := range c.dueQueries() {
			_, err := c.takeDue(ctx, query, &p)
			failure = cmp.Or(failure, err)
		}
		if failure != nil && !wasFailing && ctx.Err() == nil {
			c.logger.Error("semel: the worker cannot get due calls, and keeps trying", "error", failure)
		}
		if wasFailing = failure != nil; p.taken == 0 {
			sleep(ctx, workerIdleTime)
		}
	}
}

// dueQueries returns one query for each service.
func (c *Client) dueQueries() map[string]*dueRequest {
	c.worker.mu.Lock()
	defer c.worker.mu.Unlock()
	queries := map[string]*dueRequest{}
	for name, f := range c.worker.functions {
		service := f.client.recovery.Service
		queries[service] = cmp.Or(queries[service], &dueRequest{Tenant: c.tenant, Service: service})
		queries[service].Operations = append(queries[service].Operations, name)
	}
	return queries
}

// takeDue fills the free slots. Afterwards the query leaves out what becomes due later.
func (c *Client) takeDue(ctx context.Context, query *dueRequest, p *pass) (isEmpty bool, err error) {
	for query.Limit = c.worker.freeSlots(); query.Limit == 0 && ctx.Err() == nil; query.Limit = c.worker.freeSlots() {
		sleep(ctx, pollInterval)
	}
	var due dueAnswer
	if err = c.call(ctx, "due", query, &due); ErrorCode(err) == CodeNotFound {
		return true, misconfigured(noDurableFunctions)
	}
	query.Before = cmp.Or(query.Before, due.Time)
	for i := 0; i < len(due.Records) && err == nil; i++ {
		err = c.worker.take(ctx, due.Records[i], p)
	}
	return len(due.Records) == 0, err
}

// take returns an error only if no other call could be claimed either.
func (w *worker) take(ctx context.Context, due recordAnswer, p *pass) error {
	f := w.occupy(due.ID)
	if f == nil {
		return nil
	}
	ctx = withOperation(ctx, due.ID.Operation)
	request, claimedAt := f.claimRequest(due.ID, due.Fingerprints), time.Now()
	request.Resumes = true
	answer, err := f.client.claim(ctx, &request, 0)
	if err != nil || answer.Answer != "new" {
		if w.vacate(due.ID); err == nil || isTemporary(err) || ctx.Err() != nil {
			return err
		}
		f.client.logger.Warn("semel: could not take a call that is due", "operation", due.ID.Operation, "error", err)
		return nil
	}
	p.taken++
	p.attempts.Add(1)
	go func() {
		defer p.attempts.Done()
		defer w.vacate(due.ID)
		_, err := f.attempt(withOperation(context.Background(), due.ID.Operation), request, answer, claimedAt, due.KeptRequest)
		if f.client.transport.telemetry.emit(ctx, EventRun, "run", runResult(false, err), claimedAt); err == nil || ErrorCode(err) == CodeNotStored {
			p.finished.Add(1)
		}
	}()
	return nil
}

func (w *worker) freeSlots() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return workerSlots - len(w.running)
}

// occupy takes a slot for a call and returns its function. It returns nil if the call has a slot, or none is free.
func (w *worker) occupy(id RecordID) *function {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.running[id] || len(w.running) == workerSlots || w.functions[id.Operation] == nil {
		return nil
	}
	w.running[id] = true
	return w.functions[id.Operation]
}

func (w *worker) vacate(id RecordID) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.running, id)
}

func (w *worker) noteTable(pool any, cleanUp receiptCleaner) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.tables) < maxReceiptTables {
		w.tables[pool] = cleanUp
	}
}

func (c *Client) cleanUpReceipts(ctx context.Context) {
	c.worker.mu.Lock()
	tables := maps.Clone(c.worker.tables)
	c.worker.mu.Unlock()
	for _, cleanUp := range tables {
		var answer policyAnswer
		err := c.call(ctx, "policy/get", ListParams{Tenant: c.tenant}, &answer)
		if err == nil {
			err = cleanUp(ctx, c, max(minReceiptAge, time.Duration(answer.Policy.EvidenceS)*time.Second))
		}
		if err != nil && ctx.Err() == nil {
			c.logger.Warn("semel: could not delete old receipts", "error", err)
		}
	}
}
