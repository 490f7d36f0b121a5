package semel_test

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"iter"
	"maps"
	"net/http"
	"net/url"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/devnode"
	"github.com/semel-db/semel/clients/go/internal/stored"
	"github.com/semel-db/semel/clients/go/internal/test"
)

// eachSettings may change in each line of a script.
type eachSettings struct {
	Items      string
	Limit      int
	SideBySide int `json:"side_by_side"`
}

type eachScenario struct {
	eachSettings
	Name    string
	WithinS int `json:"within_s"`
	Faults  map[string][]string
	Script  []eachLine
}

type eachLine struct {
	eachSettings
	SleepMS               int `json:"sleep_ms"`
	Call, Work, Ran, Held string
	Resolve               []string
	Continue, Wake        bool
	Counts, Progress      []int
	IsDue                 *bool `json:"is_due"`
}

func listed[T any](items []T) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for _, item := range items {
			if !yield(item, nil) {
				return
			}
		}
	}
}

func heldItems(t *testing.T) map[string]test.Object {
	held := map[string]test.Object{}
	records, _ := test.Call(t, "list", test.Object{"needs_person": true})["records"].([]any)
	for _, record := range records {
		labels, _ := record.(test.Object)["labels"].(test.Object)
		if id, ok := labels["id"].(string); ok {
			held[id] = record.(test.Object)
		}
	}
	return held
}

// letters pauses at a bar.
func letters(text string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for _, letter := range text {
			var err error
			if letter == '|' {
				err = semel.Later(time.Hour, nil)
			}
			if !yield(string(letter), err) {
				return
			}
		}
	}
}

func heldIDs(t *testing.T) string { return strings.Join(slices.Sorted(maps.Keys(heldItems(t))), "") }

// itemRecord returns an item of the only step of Ann's call.
func itemRecord(t *testing.T, id string) test.Object {
	entry := test.Call(t, "get", test.Object{"record": annsCall})["steps"].([]any)[0].(test.Object)
	step := test.Call(t, "get", test.Object{"record": entry["record"]})
	record := step["record"].(test.Object)
	record["key"] = step["downstream_key"].(string) + stored.StepSuffix([]string{id})
	return test.Call(t, "get", test.Object{"record": record})
}

// mailingOf returns a function with one step of Each. Its input is the limit.
func mailingOf[T any](
	items iter.Seq2[T, error], id func(T) string, apply func(context.Context, T, string) error,
) func(context.Context, int) (semel.Counts, error) {
	return func(ctx context.Context, limit int) (semel.Counts, error) {
		return semel.Each(ctx, "mail", items, semel.EachParams[T]{ID: id, Apply: apply, Limit: limit})
	}
}

// An outbox keeps what was sent.
type outbox[T cmp.Ordered] struct {
	sync.Mutex
	items []T
}

func (o *outbox[T]) send(_ context.Context, item T, _ string) error {
	o.Lock()
	defer o.Unlock()
	o.items = append(o.items, item)
	return nil
}

func (o *outbox[T]) sorted() []T {
	o.Lock()
	defer o.Unlock()
	return slices.Sorted(slices.Values(o.items))
}

// stateOf returns "done", or the activity of a pending call.
func stateOf(err error) string {
	if open, ok := errors.AsType[*semel.Error](err); ok {
		return string(open.Activity())
	}
	return "done"
}

func withLimits(t *testing.T, run func(t *testing.T, limit int)) {
	t.Parallel()
	for _, limit := range []int{1, 16} {
		t.Run(strconv.Itoa(limit), func(t *testing.T) { t.Parallel(); run(t, limit) })
	}
}

func TestEachFollowsTheSharedScenarios(t *testing.T) {
	var scenarios []eachScenario
	decoder := json.NewDecoder(bytes.NewReader(test.Must(os.ReadFile("../../conformance/each.json"))))
	decoder.DisallowUnknownFields()
	test.NoError(t, decoder.Decode(&scenarios))
	test.Equal(t, len(scenarios) > 0, true)
	for _, scenario := range scenarios {
		t.Run(scenario.Name, func(t *testing.T) { t.Parallel(); scenario.run(t) })
	}
}

// An itemProvider plays a scenario's faults, and checks each try.
type itemProvider struct {
	t *testing.T
	sync.Mutex
	eachSettings
	faults    map[string][]string
	keys      map[string]string
	ran       []string
	running   int
	notBefore time.Time
}

func (p *itemProvider) enter(item, key string) (fault string) {
	p.Lock()
	defer p.Unlock()
	p.ran, p.running = append(p.ran, item), p.running+1
	if time.Now().Before(p.notBefore) || cmp.Or(p.keys[item], key) != key || p.running > max(p.Limit, 1) {
		p.t.Errorf("the item %s came too early, or with another key", item)
	}
	if p.keys[item] = key; len(p.faults[item]) > 0 {
		fault, p.faults[item] = p.faults[item][0], p.faults[item][1:]
	}
	return fault
}

func (p *itemProvider) send(ctx context.Context, item, key string) error {
	fault, ms, _ := strings.Cut(p.enter(item, key), " ")
	defer func() { p.Lock(); p.running--; p.Unlock() }()
	isAlone := func() bool { p.Lock(); defer p.Unlock(); return len(p.ran) < p.SideBySide }
	for giveUp := time.Now().Add(10 * time.Second); isAlone(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(giveUp) {
			p.t.Errorf("too few items ran beside %s", item)
			break
		}
	}
	switch delay, _ := time.ParseDuration(ms + "ms"); fault {
	case "no_effect":
		p.Lock()
		defer p.Unlock()
		p.notBefore = time.Now().Add(delay)
		return semel.NoEffectRetryAfter(errProvider, delay)
	case "later":
		return semel.Later(delay, nil)
	case "declined":
		return semel.Declined("bounced")
	case "needs_person":
		return semel.NeedsPerson("?")
	case "error":
		return errProvider
	case "slow":
		time.Sleep(200 * time.Millisecond)
	case "stop":
		test.Call(p.t, "stop", test.Object{"record": annsCall, "reason": "wrong text"})
	case "frees_a":
		eachLine{SleepMS: 50, Resolve: []string{"a", "no_effect"}}.steer(p.t)
	case "hand_over":
		semel.HandOver(ctx)
	case "":
	default:
		p.t.Errorf("unknown fault %q", fault)
	}
	return nil
}

func (line eachLine) steer(t *testing.T) {
	time.Sleep(time.Duration(line.SleepMS) * time.Millisecond)
	if line.Resolve != nil {
		record := itemRecord(t, line.Resolve[0])
		verdict := test.Object{"record": record["record"], "version": record["version"], "evidence": "the log", "verdict": "no_effect"}
		if line.Resolve[1] == "declined" {
			verdict["verdict"], verdict["outcome"] = "completed", test.Object{"status": 422, "headers": test.Object{"semel-declined": "true"}}
		}
		test.Call(t, "resolve", verdict)
	}
	if line.Continue {
		test.Call(t, "continue", test.Object{"record": annsCall, "reason": "one is enough"})
	}
	if line.Wake {
		test.Call(t, "wake", test.Object{"record": annsCall})
	}
}

func (s eachScenario) run(t *testing.T) {
	test.Store(t).SetPolicy("mail", test.Object{"effect_ms_max": 1})
	var attempts tally
	p := &itemProvider{t: t, eachSettings: s.eachSettings, faults: s.Faults, keys: map[string]string{}}
	f, client := deploy(t, func(ctx context.Context, _ int) (semel.Counts, error) {
		attempts.Add(1)
		return semel.Each(ctx, "mail", letters(p.Items), semel.EachParams[string]{
			ID: strings.ToLower, Apply: p.send, Within: time.Duration(s.WithinS) * time.Second, Limit: p.Limit,
		})
	})
	for _, line := range s.Script {
		p.ran, p.Items, p.Limit, p.SideBySide = nil, cmp.Or(line.Items, p.Items), cmp.Or(line.Limit, p.Limit), cmp.Or(line.SideBySide, p.SideBySide)
		line.steer(t)
		if before := attempts.Load(); line.Call != "" {
			_, _ = f.Call(t.Context(), ann, 0)
		} else {
			test.Eventually(t, func() bool { test.Must(client.FinishDue(t.Context())); return attempts.Load() > before })
		}
		counts, err := f.Result(t.Context(), ann, 0)
		if p.Limit > 1 {
			slices.Sort(p.ran)
		}
		state := strings.Replace(stateOf(err), "queued", "pending", 1)
		test.Equal(t, []string{state, strings.Join(p.ran, ""), heldIDs(t)}, []string{line.Call + line.Work, line.Ran, line.Held})
		if line.Counts != nil {
			test.Equal(t, []int{counts.Done, counts.Declined}, line.Counts)
		}
		if line.Progress != nil {
			test.Equal(t, semel.PendingCounts(err), map[string]semel.Counts{"mail": {Done: line.Progress[0], Declined: line.Progress[1]}})
		}
		if before := attempts.Load(); line.IsDue != nil {
			test.Must(client.FinishDue(t.Context()))
			test.Equal(t, attempts.Load(), before)
		}
	}
	test.Equal(t, len(slices.Compact(slices.Sorted(maps.Values(p.keys)))), len(p.keys))
}

// A numbered row has its number twice, and a source may reuse the part that holds either.
type numbered struct {
	id     int
	buffer []int
	group  iter.Seq[int]
}

func (n *numbered) name() string { return strconv.Itoa(n.id) }

func (n *numbered) content() int {
	if n.group != nil {
		return slices.Collect(n.group)[0]
	}
	return n.buffer[0]
}

var tenNumbers = []int{0, 1, 2, 3, 4, 5, 6, 7, 8, 9}

// reusing yields ten rows that the next read changes.
func reusing(part string) iter.Seq2[*numbered, error] {
	return func(yield func(*numbered, error) bool) {
		buffer, reused := []int{0}, new(numbered)
		for _, number := range tenNumbers {
			buffer[0] = number
			row := &numbered{id: number, buffer: buffer}
			if part == "row" || part == "later row" && number > 0 {
				row, *reused = reused, numbered{id: number, buffer: []int{number}}
			} else if part == "later row" {
				row.buffer = []int{number}
			} else if part == "iterator" {
				row.buffer, row.group = nil, slices.Values(buffer)
			}
			if !yield(row, nil) {
				return
			}
		}
	}
}

func TestEachGivesAReusedItemItsOwnValuesOrRefusesIt(t *testing.T) {
	withLimits(t, func(t *testing.T, limit int) {
		for _, part := range []string{"row", "later row", "buffer", "iterator"} {
			t.Run(part, func(t *testing.T) {
				var mails outbox[int]
				f, _ := deploy(t, mailingOf(reusing(part), (*numbered).name, func(ctx context.Context, row *numbered, key string) error {
					return mails.send(ctx, row.content(), key)
				}))
				if _, err := f.Call(t.Context(), ann, limit); limit == 1 {
					test.Equal(t, []any{err, mails.items}, []any{nil, tenNumbers})
				} else {
					test.Mentions(t, err, "set Limit to 1")
					test.Equal(t, len(mails.items) == 0 || part == "later row" && slices.Equal(mails.items, []int{0}), true)
				}
			})
		}
	})
}

// Only the race detector sees most of what this is about.
func TestEachComparesItemsWithoutReadingWhatRunningOnesWrite(t *testing.T) {
	t.Parallel()
	type payout struct {
		ID, Tries int
		Totals    map[int]int
		Count     *int
	}
	var lock sync.Mutex
	totals, count, hasRepeated := map[int]int{}, new(0), make(chan struct{})
	first := new(payout)
	items := func(yield func(*payout, error) bool) {
		yield(first, nil)
		for id := 1; id < 100; id++ {
			if yield(&payout{ID: id, Totals: totals, Count: count}, nil); id == 50 {
				yield(first, nil)
				close(hasRepeated)
			}
		}
	}
	f, _ := deploy(t, mailingOf(items, func(p *payout) string { return strconv.Itoa(p.ID) }, func(_ context.Context, p *payout, _ string) error {
		if p.Tries++; p == first {
			<-hasRepeated
			return nil
		}
		lock.Lock()
		defer lock.Unlock()
		p.Totals[p.ID]++
		*p.Count++
		return nil
	}))
	test.Equal(t, []int{test.Must(f.Call(t.Context(), ann, 8)).Done, *count}, []int{100, 99})
}

func TestEachCountsItemsThatItCannotCompareAsDifferent(t *testing.T) {
	withLimits(t, func(t *testing.T, limit int) {
		type payout struct{ Amount *int }
		for name, amount := range map[string]int{"equal": 1, "different": 2} {
			t.Run(name, func(t *testing.T) {
				id, pay := func(payout) string { return "a" }, func(context.Context, payout, string) error { return nil }
				f, _ := deploy(t, mailingOf(listed([]payout{{new(1)}, {new(amount)}}), id, pay))
				test.Equal(t, stateOf(errOf(f.Call(t.Context(), ann, limit))) == "held", limit > 1 || name == "different")
			})
		}
	})
}

func TestEachHoldsAnItemThatPanics(t *testing.T) {
	withLimits(t, func(t *testing.T, limit int) {
		f, _ := deploy(t, mailingOf(letters("abcde"), strings.ToLower, func(_ context.Context, item, _ string) error {
			switch {
			case item == "a":
				panic("a bug")
			case item == "c":
				return (*url.Error)(nil) // Its Unwrap panics.
			case item == "e":
				runtime.Goexit()
			}
			return nil
		}))
		test.HasCode(t, errOf(f.Call(t.Context(), ann, limit)), semel.CodePending)
		test.Equal(t, heldIDs(t), "ace")
		test.Equal(t, semel.PendingCounts(errOf(f.Result(t.Context(), ann, 0)))["mail"].Done, 2)
	})
}

func TestEachRecordsItsRunningItemsIfTheSourcePanics(t *testing.T) {
	t.Parallel()
	var running tally
	items := func(yield func(int, error) bool) {
		_ = yield(1, nil) && yield(2, nil) && yield(3, nil)
		test.Eventually(t, func() bool { return running.Load() > 0 })
		panic("a bug")
	}
	f, _ := deploy(t, mailingOf(items, strconv.Itoa, func(_ context.Context, item int, _ string) error {
		running.Add(1)
		time.Sleep(time.Duration(item*item) * 100 * time.Millisecond)
		return nil
	}))
	test.HasCode(t, errOf(f.Call(t.Context(), ann, 2)), semel.CodePending)
	test.Equal(t, semel.PendingCounts(errOf(f.Result(t.Context(), ann, 0)))["mail"].Done, int(running.Load()))
}

func TestEachClaimsNoFinishedItem(t *testing.T) {
	t.Parallel()
	const count = 4200 // more than a page of keys
	var mails outbox[int]
	var claims tally
	isPaused := true
	items := func(yield func(int, error) bool) {
		if firstRows(count)(yield); isPaused {
			yield(0, semel.Later(time.Hour, nil))
		} else {
			yield(count, nil)
		}
	}
	wrap := test.Intercept("batch", func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		claims.Add(int64(bytes.Count(bodyOf(r), []byte(`"item_of"`))))
		return next.RoundTrip(r)
	})
	client := test.Client(t, semel.Config{Endpoint: test.Must(devnode.Shared()).URL, WrapTransport: wrap})
	f := test.Must(semel.NewDurable(client, test.Params().Operation, mailingOf(items, strconv.Itoa, mails.send)))
	test.Equal(t, stateOf(errOf(f.Call(t.Context(), ann, 128))), "waiting")
	claims.Store(0)
	isPaused = false
	test.Equal(t, []int{test.Must(f.Call(t.Context(), ann, 128)).Done, len(mails.items), int(claims.Load())}, []int{count + 1, count + 1, 1})
}

func bodyOf(r *http.Request) []byte {
	body := test.Must(io.ReadAll(r.Body))
	r.Body = io.NopCloser(bytes.NewReader(body))
	return body
}

func TestEachReportsAResultWhileItsSourceIsSlow(t *testing.T) {
	t.Parallel()
	items := func(yield func(int, error) bool) {
		yield(1, nil)
		test.Eventually(t, func() bool { return itemRecord(t, "1")["state"] == "completed" })
	}
	f, _ := deploy(t, mailingOf(items, strconv.Itoa, new(outbox[int]).send))
	test.NoError(t, errOf(f.Call(t.Context(), ann, 1)))
}

func TestEachRenewsTheLeasesOfRunningItemsAndKeepsTheirLabels(t *testing.T) {
	t.Parallel()
	f, _ := deploy(t, mailingOf(letters("ab"), strings.ToLower, func(ctx context.Context, item, _ string) error {
		first := itemRecord(t, item)["lease_deadline"]
		test.Eventually(t, func() bool { time.Sleep(200 * time.Millisecond); return itemRecord(t, item)["lease_deadline"] != first })
		semel.Label(ctx, "mail", item)
		test.Equal(t, itemRecord(t, item)["state"], "in_progress")
		return ctx.Err()
	}))
	test.Equal(t, test.Must(f.Call(t.Context(), ann, 2)).Done, 2)
	test.Equal(t, itemRecord(t, "b")["labels"].(test.Object), test.Object{"id": "b", "mail": "b"})
}

func TestEachLeavesItsSlotToOtherCalls(t *testing.T) {
	t.Parallel()
	var running tally
	f, client := deploy(t, mailingOf(letters("a"), strings.ToLower, func(context.Context, string, string) error {
		running.Add(1)
		<-t.Context().Done()
		return nil
	}))
	other := test.Must(semel.NewDurable(client, "other", func(context.Context, int) (int, error) { return 7, nil }))
	for number := range 9 {
		test.NoError(t, f.Start(t.Context(), semel.Caller{Key: strconv.Itoa(number), Principal: "ann"}, 1))
	}
	startedAt := time.Now()
	client.StartWorker()
	test.Eventually(t, func() bool { return running.Load() == 9 })
	test.Equal(t, time.Since(startedAt) < 10*time.Second, true) // A worker's request for other functions waits longer.
	test.NoError(t, other.Start(t.Context(), ann, 0))
	test.Equal(t, test.Must(other.Result(t.Context(), ann, 10*time.Second)), 7)
}

func TestEachSendsAnItemAgainWhoseInnerCallWaits(t *testing.T) {
	t.Parallel()
	var isPaid atomic.Bool
	var order *semel.Durable[int, int]
	f, client := deploy(t, func(ctx context.Context, _ int) (semel.Counts, error) {
		send := func(ctx context.Context, _, key string) error {
			return errOf(order.Call(ctx, semel.Caller{Key: key, Principal: "ann"}, 0))
		}
		return semel.Each(ctx, "mail", letters("abcde"), semel.EachParams[string]{ID: strings.ToLower, Apply: send, Within: time.Hour})
	})
	order = test.Must(semel.NewDurable(client, "order", func(ctx context.Context, _ int) (int, error) {
		return semel.Retry(ctx, "paid", func(context.Context) (int, error) {
			if !isPaid.Load() {
				return 0, semel.Later(time.Hour, nil)
			}
			return 0, nil
		})
	}))
	test.Equal(t, []string{stateOf(errOf(f.Call(t.Context(), ann, 0))), heldIDs(t)}, []string{"waiting", ""})
	isPaid.Store(true)
	test.Equal(t, test.Must(f.Call(t.Context(), ann, 0)).Done, 5)
}

func TestEachDoesNotDivergeAfterACallInsideAnItem(t *testing.T) {
	t.Parallel()
	var inner *semel.Durable[int, int]
	p := &itemProvider{t: t, faults: map[string][]string{"b": {"no_effect"}}, keys: map[string]string{}}
	f, client := deploy(t, mailingOf(letters("abc"), strings.ToLower, func(ctx context.Context, item, key string) error {
		test.Must(inner.Call(ctx, semel.Caller{Key: key, Principal: "ann"}, 0))
		return p.send(ctx, item, key)
	}))
	inner = test.Must(semel.NewDurable(client, "one", func(context.Context, int) (int, error) { return 0, nil }))
	test.Mentions(t, errOf(f.Call(t.Context(), ann, 1)), `the item "b" had no effect`)
	finishOneDue(t, client)
	test.Equal(t, []any{test.Must(f.Result(t.Context(), ann, 0)).Done, strings.Join(p.ran, "")}, []any{3, "abcb"})
}

func TestEachExplainsMistakesBeforeAnyEffect(t *testing.T) {
	t.Parallel()
	asksForAPerson := func(yield func(string, error) bool) { yield("", semel.NeedsPerson("?")) }
	for text, c := range map[string]struct {
		items iter.Seq2[string, error]
		limit int
	}{
		"needs items": {nil, 1}, "empty id": {listed([]string{""}), 1}, "yield Later to pause": {asksForAPerson, 1},
		"not 129": {letters("a"), 129}, "not -1": {letters("a"), -1},
	} {
		t.Run(text, func(t *testing.T) {
			var mails outbox[string]
			f, _ := deploy(t, mailingOf(c.items, strings.ToLower, mails.send))
			_, err := f.Call(t.Context(), ann, c.limit)
			test.Mentions(t, err, text)
			test.Equal(t, semel.ErrorCode(err) == semel.CodeMisconfigured || stateOf(err) == "held", true)
			test.Equal(t, mails.items, nil)
		})
	}
}

func TestEachStartsNoItemAfterItsDeadline(t *testing.T) {
	t.Parallel()
	var mails outbox[string]
	body := mailingOf(letters("abc"), strings.ToLower, func(ctx context.Context, item, key string) error {
		<-ctx.Done()
		return mails.send(ctx, item, key)
	})
	f, _ := deploy(t, func(ctx context.Context, limit int) (semel.Counts, error) {
		ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
		defer cancel()
		return body(ctx, limit)
	})
	test.HasCode(t, errOf(f.Call(t.Context(), ann, 1)), semel.CodePending)
	test.Equal(t, []any{mails.items, heldIDs(t)}, []any{[]string{"a"}, ""})
}

func TestEachCrashesAtAReportThatTravelsWithAClaim(t *testing.T) {
	t.Parallel()
	var mails outbox[string]
	store := test.Store(t)
	store.SetPolicy("mail", test.Object{"effect_ms_max": 0})
	f, _ := deploy(t, mailingOf(letters("abcd"), strings.ToLower, func(ctx context.Context, item, key string) error {
		if item == "b" {
			store.CrashAfterEffect()
		}
		return mails.send(ctx, item, key)
	}))
	test.HasCode(t, errOf(f.Call(t.Context(), ann, 1)), semel.CodePending)
	test.Equal(t, []string{strings.Join(mails.sorted(), ""), heldIDs(t)}, []string{"ab", "b"})
	test.Eventually(t, func() bool { return stateOf(errOf(f.Call(t.Context(), ann, 1))) == "waiting" })
	test.Equal(t, []string{strings.Join(mails.sorted(), ""), heldIDs(t)}, []string{"abcd", "b"})
}

func TestEachWithdrawsAnUnansweredClaim(t *testing.T) {
	t.Parallel()
	var mails outbox[string]
	var isLosing atomic.Bool
	wrap := test.Intercept("batch", func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		hasClaim := bytes.Contains(bodyOf(r), []byte(`"item_of"`))
		response, err := next.RoundTrip(r)
		if err == nil && hasClaim && isLosing.Load() {
			response.Body.Close()
			return nil, io.ErrUnexpectedEOF
		}
		return response, err
	})
	client := test.Client(t, semel.Config{WrapTransport: wrap, Timeout: 3 * time.Second, RecordTimeout: 3 * time.Second})
	f := test.Must(semel.NewDurable(client, "checkout", mailingOf(letters("abc"), strings.ToLower, func(ctx context.Context, item, key string) error {
		isLosing.Store(item == "a")
		return mails.send(ctx, item, key)
	})))
	test.HasCode(t, errOf(f.Call(t.Context(), ann, 1)), semel.CodePending)
	isLosing.Store(false)
	test.Eventually(t, func() bool { return errOf(f.Call(t.Context(), ann, 1)) == nil || heldIDs(t) != "" })
	test.Equal(t, []string{strings.Join(mails.sorted(), ""), heldIDs(t)}, []string{"abc", ""})
}

// It does not run in parallel, because it measures the heap.
func TestEachKeepsNoItemThatIsDone(t *testing.T) {
	const count, itemBytes = 200, 256 << 10
	var before, after runtime.MemStats
	items := func(yield func([]byte, error) bool) {
		runtime.GC()
		runtime.ReadMemStats(&before)
		for number := 0; number < count && yield(append(make([]byte, 0, itemBytes), strconv.Itoa(number)...), nil); number++ {
		}
		runtime.GC()
		runtime.ReadMemStats(&after)
	}
	id, send := func(item []byte) string { return string(item) }, func(context.Context, []byte, string) error { return nil }
	f, _ := deploy(t, mailingOf(items, id, send))
	test.Equal(t, test.Must(f.Call(t.Context(), ann, 8)).Done, count)
	test.Equal(t, after.HeapAlloc < before.HeapAlloc+count*itemBytes/4, true)
}

func TestMapRefusesMoreItemsThanItCanFinish(t *testing.T) {
	var mails tally
	f, _ := deploy(t, func(ctx context.Context, count int) ([]int64, error) {
		return semel.Map(ctx, make([]int, count), 1, func(ctx context.Context, _ int) (int64, error) {
			return semel.Once(ctx, "mail", mails.act, semel.StepID(strconv.FormatInt(mails.Load(), 10)))
		})
	})
	_, err := f.Call(t.Context(), ann, 257)
	test.Mentions(t, err, "use Each")
	test.Equal(t, mails.Load(), 0)
}

func TestCallsNestOnlySoDeep(t *testing.T) {
	t.Parallel()
	var f *semel.Durable[int, int]
	var deepest tally
	f, _ = deploy(t, func(ctx context.Context, depth int) (int, error) {
		if deepest.Store(int64(depth)); depth > 40 {
			return 0, nil
		}
		return f.Call(ctx, semel.Caller{Key: "k" + strconv.Itoa(depth), Principal: "ann"}, depth+1)
	})
	_, err := f.Call(t.Context(), ann, 1)
	test.HasCode(t, err, semel.CodeInvalidArgument)
	test.Equal(t, deepest.Load(), 32)
}
