package semel_test

import (
	"context"
	"encoding/csv"
	"encoding/json"
	"io"
	"iter"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
)

func rowsOf(rows ...int) iter.Seq2[int, error] {
	return func(yield func(int, error) bool) {
		for _, row := range rows {
			if !yield(row, nil) {
				return
			}
		}
	}
}

func firstRows(count int) iter.Seq2[int, error] {
	return func(yield func(int, error) bool) {
		for row := 0; row < count && yield(row, nil); row++ {
		}
	}
}

// newImport returns an import that fails the test if a row takes effect twice.
func newImport(t testing.TB, apply func(row int) error) semel.ImportParams[int] {
	operation := test.Params().Operation
	var applied sync.Map
	return semel.ImportParams[int]{
		Params: func(row int) semel.Params {
			return semel.Params{Operation: operation, Key: strconv.Itoa(row), Request: row}
		},
		Apply: func(_ context.Context, _ *semel.Claim, row int) error {
			if _, twice := applied.LoadOrStore(row, true); twice {
				t.Errorf("row %d was applied twice", row)
			}
			return apply(row)
		},
	}
}

func succeed(int) error { return nil }

func TestImportResumesAfterCancellation(t *testing.T) {
	client := test.DirectClient(t)
	ctx, cancel := context.WithCancel(t.Context())
	params := newImport(t, func(row int) error {
		if row == 299 {
			cancel()
		}
		return nil
	})
	stats, err := semel.Import(ctx, client, firstRows(600), params)
	test.Equal(t, err, context.Canceled)
	test.Equal(t, stats, semel.ImportStats{Applied: 300})

	var shown semel.ImportStats
	params.Concurrency, params.OnRow = 3, func(_ int, _ error, progress semel.ImportStats) { shown = progress }
	stats, err = semel.Import(t.Context(), client, firstRows(600), params)
	test.NoError(t, err)
	test.Equal(t, stats, semel.ImportStats{Applied: 300, Skipped: 300})
	test.Equal(t, shown, stats)

	listed := 0
	for _, err := range client.List(t.Context(), semel.ListParams{Operation: params.Params(0).Operation}) {
		test.NoError(t, err)
		listed++
	}
	test.Equal(t, listed, 600)
}

func TestImportSortsOutRowsThatItCannotApply(t *testing.T) {
	const duplicate, killedStaged, killedBegun, changed, rejected = 1, 2, 3, 4, 5
	params := newImport(t, func(row int) error { return map[int]error{rejected: semel.NoEffect(errProvider)}[row] })
	for row, request := range map[int]int{killedStaged: killedStaged, killedBegun: killedBegun, changed: -1} {
		id := params.Params(row).ID()
		test.Call(t, "claim", test.Object{"record": id, "request": request, "lease_ms": 500, "staged": row == killedStaged})
	}
	codes := map[int]semel.Code{}
	params.OnRow = func(row int, err error, _ semel.ImportStats) { codes[row] = semel.ErrorCode(err) }
	rows := rowsOf(duplicate, duplicate, changed, rejected, killedBegun, killedStaged)
	stats, err := semel.Import(t.Context(), test.Client(t, semel.Config{}), rows, params)
	test.HasCode(t, err, semel.CodeConflict)
	test.Equal(t, stats, semel.ImportStats{Applied: 2, Skipped: 1, Indeterminate: 1, Failed: 2})
	test.Equal(t, codes, map[int]semel.Code{
		duplicate: "", killedStaged: "",
		killedBegun: semel.CodeIndeterminate, changed: semel.CodeConflict, rejected: semel.CodeNoEffect,
	})
}

func TestImportStopsAtAnAmbiguousFailure(t *testing.T) {
	client := test.Client(t, semel.Config{})
	params := newImport(t, func(row int) error {
		if row == 2 {
			panic("bug")
		}
		return nil
	})
	stats, err := semel.Import(t.Context(), client, firstRows(10), params)
	test.HasCode(t, err, semel.CodeIndeterminate)
	test.Equal(t, stats, semel.ImportStats{Applied: 2, Indeterminate: 1})
	test.HasCode(t, errOf(client.Get(t.Context(), params.Params(3).ID())), semel.CodeNotFound)
}

func TestImportReportsAReadErrorAfterTheRowsBeforeIt(t *testing.T) {
	rows := func(yield func(int, error) bool) { _ = yield(1, nil) && yield(0, io.ErrUnexpectedEOF) && yield(2, nil) }
	stats, err := semel.Import(t.Context(), test.Client(t, semel.Config{}), rows, newImport(t, succeed))
	test.Equal(t, err, io.ErrUnexpectedEOF)
	test.Equal(t, stats, semel.ImportStats{Applied: 1})
}

func TestImportRefusesReusedRowsUnlessItTakesOneAtATime(t *testing.T) {
	for _, part := range []string{"row", "later row", "buffer"} {
		for _, concurrency := range []int{1, 4} {
			var applied outbox[int]
			client, operation := test.DirectClient(t), test.Params().Operation
			params := semel.ImportParams[*numbered]{
				Params: func(row *numbered) semel.Params { return semel.Params{Operation: operation, Key: row.name()} },
				Apply: func(ctx context.Context, _ *semel.Claim, row *numbered) error {
					return applied.send(ctx, row.content(), "")
				},
				Concurrency: concurrency,
			}
			test.Mentions(t, errOf(semel.Import(t.Context(), client, reusing(part), params)), "set BatchSize to 1")
			test.Equal(t, applied.items, nil)
			params.BatchSize = 1
			test.NoError(t, errOf(semel.Import(t.Context(), client, reusing(part), params)))
			test.Equal(t, applied.sorted(), tenNumbers)
		}
	}
}

func TestImportRefusesTheReusedRecordsOfACSVFile(t *testing.T) {
	reader := csv.NewReader(strings.NewReader("1,ann\n2,bob\n"))
	reader.ReuseRecord = true
	records := func(yield func([]string, error) bool) {
		for record, err := reader.Read(); err != io.EOF && yield(record, err); record, err = reader.Read() {
		}
	}
	stats, err := semel.Import(t.Context(), test.Client(t, semel.Config{}), records, semel.ImportParams[[]string]{
		Params: func(row []string) semel.Params { return semel.Params{Operation: "user", Key: row[0], Request: row} },
		Apply:  func(context.Context, *semel.Claim, []string) error { return nil },
	})
	test.HasCode(t, err, semel.CodeMisconfigured)
	test.Equal(t, stats, semel.ImportStats{})
}

func TestImportRunsNewRowsSideBySideInBatchesOfOne(t *testing.T) {
	var running tally
	var rows []*int
	for number := range 6 {
		rows = append(rows, &number)
	}
	stats, err := semel.Import(t.Context(), test.Client(t, semel.Config{}), listed(rows), semel.ImportParams[*int]{
		Params: func(row *int) semel.Params { return semel.Params{Operation: "row", Key: strconv.Itoa(*row)} },
		Apply: func(_ context.Context, _ *semel.Claim, row *int) error {
			if *row >= 2 {
				running.Add(1)
				test.Eventually(t, func() bool { return running.Load() == 4 })
			}
			*row = -1 // This is no sign of a reused row.
			return nil
		},
		BatchSize: 1, Concurrency: 4,
	})
	test.Equal(t, []any{stats.Applied, err}, []any{6, nil})
}

func TestImportRepeatsLostBatchesAndItems(t *testing.T) {
	calls := 0
	wrap := test.Intercept("batch", func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		response, err := next.RoundTrip(r)
		if calls++; err != nil || calls%3 == 0 {
			return response, err
		}
		defer response.Body.Close()
		var answer struct{ Items []any }
		if json.NewDecoder(response.Body).Decode(&answer) != nil || calls%3 == 1 {
			return nil, io.ErrUnexpectedEOF
		}
		answer.Items[len(answer.Items)/2] = json.RawMessage(`{"refused":{"code":"result_unknown","retryable":true}}`)
		return respond(200, string(test.Must(json.Marshal(answer))))
	})
	client, params := test.Client(t, semel.Config{WrapTransport: wrap}), newImport(t, succeed)
	for _, want := range []semel.ImportStats{{Applied: 10}, {Skipped: 10}} {
		stats, err := semel.Import(t.Context(), client, firstRows(10), params)
		test.NoError(t, err)
		test.Equal(t, stats, want)
	}
}

func TestKilledImportLeavesOneRowInDoubt(t *testing.T) {
	var killed atomic.Bool
	dies := func(next http.RoundTripper) http.RoundTripper {
		return test.RoundTripper(func(r *http.Request) (*http.Response, error) {
			if killed.Load() {
				return nil, io.EOF
			}
			return next.RoundTrip(r)
		})
	}
	ctx, kill := context.WithCancel(t.Context())
	params := newImport(t, func(row int) error {
		if row == 10 {
			killed.Store(true)
			kill()
		}
		return nil
	})
	named := params.Params
	params.Params = func(row int) semel.Params { p := named(row); p.Lease = 2 * time.Second; return p }
	semel.Import(ctx, test.Client(t, semel.Config{WrapTransport: dies, Timeout: 3 * time.Second, RecordTimeout: 3 * time.Second}), firstRows(30), params)
	stats, err := semel.Import(t.Context(), test.Client(t, semel.Config{}), firstRows(30), params)
	test.HasCode(t, err, semel.CodeIndeterminate)
	test.Equal(t, stats, semel.ImportStats{Skipped: 10, Indeterminate: 1, Applied: 19})
}

func TestImportKeepsRowsThatWaitLongerThanALease(t *testing.T) {
	const lease = 2 * time.Second
	params := newImport(t, func(row int) error { time.Sleep(lease * 3 / 2 * time.Duration(1-row)); return nil })
	named := params.Params
	params.Params = func(row int) semel.Params { p := named(row); p.Lease = lease; return p }
	test.Equal(t, test.Must(semel.Import(t.Context(), test.Client(t, semel.Config{}), firstRows(2), params)).Applied, 2)
}
