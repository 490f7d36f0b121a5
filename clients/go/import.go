package semel

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"runtime/debug"
	"sync"
	"time"

	"github.com/semel-db/semel/clients/go/internal/call"
	"github.com/semel-db/semel/clients/go/internal/rows"
)

const (
	maxBatchSize         = 256
	maxImportConcurrency = 64
	// maxBatchKeptBytes ends a batch early, so that its claims fit into one call.
	maxBatchKeptBytes = 1 << 20
)

// ImportParams describes an import of rows of type T. Params and Apply are required.
type ImportParams[T any] struct {
	// Params names a row. Take the key from the row's content, because line numbers change when a file is edited.
	// It goes through [MessageKey].
	Params func(row T) Params
	// Apply performs a row's effect. An error marked with [NoEffect] fails that row alone. Any other error or a panic
	// makes the row indeterminate and stops the import, so that an outage does not do the same to every row.
	Apply func(ctx context.Context, claim *Claim, row T) error
	// OnRow is called when a row is finished, one call at a time. The error is nil for applied and skipped rows.
	OnRow func(row T, err error, progress ImportStats)
	// BatchSize is the number of rows that are claimed together (default and maximum 256). They are read before the first is
	// applied, so a source that reuses a pointer or a slice, as a csv.Reader with ReuseRecord does, needs 1. Otherwise the import
	// is refused before the batch has any effect.
	BatchSize int
	// Concurrency is the number of batches at once (default 1, maximum 64). A batch's rows are applied one by one.
	Concurrency int
}

// ImportStats counts the rows of an import.
type ImportStats struct {
	// Applied rows took effect in this run, and Skipped rows earlier.
	Applied, Skipped int
	// Indeterminate rows are blocked until they are resolved, unless [OnFailure] lets the next run repeat them.
	Indeterminate int
	// Failed rows did not take effect in this run, for example because of a conflict, or an invalid or cancelled key.
	Failed int
}

// Import applies each row at most once. To resume, run it again on the same rows. It returns nil only if every row is
// applied or skipped. Each row needs a call to the store, except under [OnFailureResend] and [OnFailureRetry]: there,
// about a second's worth of rows share one, and the next run repeats them after a kill.
//
// Canceling ctx frees the rows that have not started. Under other methods, killing the process leaves up to
// Concurrency rows indeterminate: resolve them with semel reconcile before the next run. A row that
// another attempt holds, such as a killed run, is put off to the end of its batch and awaited for one lease, or for
// [Params.Wait] if that is longer.
func Import[T any](
	ctx context.Context, client *Client, rows iter.Seq2[T, error], params ImportParams[T],
) (ImportStats, error) {
	params.BatchSize, params.Concurrency = cmp.Or(params.BatchSize, maxBatchSize), cmp.Or(params.Concurrency, 1)
	switch {
	case params.Params == nil || params.Apply == nil:
		return ImportStats{}, invalid("an import needs Params and Apply")
	case params.BatchSize < 1 || params.BatchSize > maxBatchSize:
		return ImportStats{}, invalid("BatchSize must be 1 to %d", maxBatchSize)
	case params.Concurrency < 1 || params.Concurrency > maxImportConcurrency:
		return ImportStats{}, invalid("Concurrency must be 1 to %d", maxImportConcurrency)
	}
	im := &importer[T]{ImportParams: params, client: client}
	im.running, im.stop = context.WithCancelCause(ctx)
	defer im.stop(nil)

	readErr := im.dispatch(ctx, rows)
	err := cmp.Or(context.Cause(im.running), readErr)
	if err == nil && im.firstRowErr != nil {
		const format = "%d rows failed and %d have an unknown outcome; the first: %w"
		err = fmt.Errorf(format, im.stats.Failed, im.stats.Indeterminate, im.firstRowErr)
	}
	return im.stats, err
}

type importer[T any] struct {
	ImportParams[T]
	client *Client
	// running ends when no more rows may start. Rows that have started keep the caller's context.
	running context.Context
	stop    context.CancelCauseFunc

	mu          sync.Mutex
	stats       ImportStats
	firstRowErr error
}

// dispatch cuts the rows into batches and runs them. It returns the error of reading, after the rows before it.
func (im *importer[T]) dispatch(ctx context.Context, source iter.Seq2[T, error]) (readErr error) {
	var workers sync.WaitGroup
	defer workers.Wait()
	slots, reuse := make(chan struct{}, im.Concurrency), reuseCheck[T]{reach: rows.Deep}
	start := func(batch []*importRow[T]) error {
		if err := reuse.check(batch); err != nil {
			return err
		}
		slots <- struct{}{}
		workers.Go(func() {
			defer func() { <-slots }()
			(&importBatch[T]{importer: im}).run(ctx, batch)
		})
		reuse.started(batch, im.Concurrency, workers.Wait)
		return nil
	}
	var batch []*importRow[T]
	keptBytes := 0
	for value, err := range source {
		if readErr = err; err != nil || im.running.Err() != nil {
			break
		}
		row := &importRow[T]{value: value, params: im.Params(value), readAt: time.Now()}
		row.ctx, row.id = withOperation(ctx, row.params.Operation), row.params.Key
		row.params.Key = MessageKey(row.id)
		if row.request, err = im.client.claimRequest(row.params, call.Options{}); err != nil {
			im.finish(row, false, err)
			continue
		}
		reuse.read(row)
		batch, keptBytes = append(batch, row), keptBytes+len(row.request.KeptRequest)
		if len(batch) == im.BatchSize || keptBytes >= maxBatchKeptBytes {
			if err := start(batch); err != nil {
				return err
			}
			batch, keptBytes = nil, 0
		}
	}
	return cmp.Or(start(batch), readErr)
}

// apply turns a panic into an error. A crash would leave the running row of every other batch indeterminate.
func (im *importer[T]) apply(ctx context.Context, claim *Claim, row *importRow[T]) (err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("panic: %v\n%s", cause, debug.Stack())
		}
	}()
	return im.Apply(ctx, claim, row.value)
}

func (im *importer[T]) finish(row *importRow[T], replayed bool, err error) {
	im.client.telemetry.emit(row.ctx, EventRun, "run", runResult(replayed, err), row.readAt)
	im.count(row, replayed, err)
}

// count counts a row, and stops the import if the row's error is likely to hit the next rows too.
func (im *importer[T]) count(row *importRow[T], replayed bool, err error) {
	im.mu.Lock()
	defer im.mu.Unlock()
	fatal := false
	switch e := details(err); {
	case e.Code == CodeCanceled:
		return
	case replayed || completedEarlier(err):
		im.stats.Skipped++
		err = nil
	case err == nil:
		im.stats.Applied++
	case e.Code == CodeIndeterminate || e.Code == CodeUnrecorded:
		im.stats.Indeterminate++
		fatal = e.Err != nil // Without a cause it is an earlier run's.
	default:
		im.stats.Failed++
		fatal = e.Code != CodeNoEffect && e.Code != CodeInProgress && Decide(err).Action == ActionRetry
	}
	if err != nil {
		named := fmt.Errorf("row %q: %w", row.id, err)
		if im.firstRowErr = cmp.Or(im.firstRowErr, named); fatal {
			im.stop(named)
		}
	}
	if im.OnRow != nil {
		im.OnRow(row.value, err, im.stats)
	}
}
