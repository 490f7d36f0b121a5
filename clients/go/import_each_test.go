package semel_test

import (
	"context"
	"encoding/json"
	"errors"
	"iter"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/test"
)

type eachScenario struct {
	Name, Items string
	WithinS     int `json:"within_s"`
	Faults      map[string][]string
	Script      []struct {
		Items, Call, Work, Ran, Held string
		Resolve                      []string
		Counts                       []int
		IsDue                        *bool `json:"is_due"`
	}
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

func TestEachFollowsTheSharedScenarios(t *testing.T) {
	var scenarios []eachScenario
	test.NoError(t, json.Unmarshal(test.Must(os.ReadFile("../../conformance/each.json")), &scenarios))
	test.Equal(t, len(scenarios) > 0, true)
	for _, scenario := range scenarios {
		t.Run(scenario.Name, func(t *testing.T) { t.Parallel(); scenario.run(t) })
	}
}

func (s eachScenario) run(t *testing.T) {
	test.Store(t).SetPolicy("mail", test.Object{"effect_ms_max": 1})
	var lock sync.Mutex
	var attempts tally
	var ran string
	var notBefore time.Time
	var handOver func()
	keys := map[string]string{}
	send := func(_ context.Context, item, key string) error {
		lock.Lock()
		defer lock.Unlock()
		if ran += item; time.Now().Before(notBefore) || keys[item] != "" && keys[item] != key {
			t.Errorf("the item %s came too early, or with another key", item)
		}
		keys[item] = key
		if len(s.Faults[item]) == 0 {
			return nil
		}
		fault, delay, _ := strings.Cut(s.Faults[item][0], " ")
		switch s.Faults[item] = s.Faults[item][1:]; fault {
		case "no_effect":
			ms, _ := strconv.Atoi(delay)
			notBefore = time.Now().Add(time.Duration(ms) * time.Millisecond)
			return semel.NoEffectRetryAfter(errProvider, time.Duration(ms)*time.Millisecond)
		case "declined":
			return semel.Declined("bounced")
		case "error":
			return errProvider
		case "stop":
			test.Call(t, "stop", test.Object{"record": annsCall, "reason": "wrong text"})
		case "hand_over":
			handOver()
		}
		return nil
	}
	mailing := func(ctx context.Context, _ int) (semel.Counts, error) {
		attempts.Add(1)
		handOver = func() { semel.HandOver(ctx) }
		return semel.Each(ctx, "mail", listed(strings.Split(s.Items, "")), semel.EachParams[string]{
			ID: strings.ToLower, Apply: send, Within: time.Duration(s.WithinS) * time.Second,
		})
	}
	f, client := deploy(t, mailing)
	for _, line := range s.Script {
		if ran = ""; line.Items != "" {
			s.Items = line.Items
		}
		if line.Resolve != nil {
			record := heldItems(t)[line.Resolve[0]]
			verdict := test.Object{"record": record["record"], "version": record["version"], "evidence": "the log", "verdict": "no_effect"}
			if line.Resolve[1] == "declined" {
				verdict["verdict"], verdict["outcome"] = "completed", test.Object{"status": 422, "headers": test.Object{"semel-declined": "true"}}
			}
			test.Call(t, "resolve", verdict)
		}
		if before := attempts.Load(); line.Call != "" {
			_, _ = f.Call(t.Context(), ann, 0)
		} else {
			test.Eventually(t, func() bool { test.Must(client.FinishDue(t.Context())); return attempts.Load() > before })
		}
		counts, err := f.Result(t.Context(), ann, 0)
		state := "done"
		if open := (*semel.Error)(nil); errors.As(err, &open) {
			state = strings.Replace(string(open.Activity()), "queued", "pending", 1)
		}
		test.Equal(t, []string{state, ran, strings.Join(slices.Sorted(maps.Keys(heldItems(t))), "")}, []string{line.Call + line.Work, line.Ran, line.Held})
		if line.Counts != nil {
			test.Equal(t, []int{counts.Done, counts.Declined}, line.Counts)
		}
		if before := attempts.Load(); line.IsDue != nil {
			test.Must(client.FinishDue(t.Context()))
			test.Equal(t, attempts.Load(), before)
		}
	}
	test.Equal(t, len(slices.Compact(slices.Sorted(maps.Values(keys)))), len(keys))
}

func TestEachKnowsAnIDBeyondItsBatch(t *testing.T) {
	t.Parallel()
	var items, sent []int
	for i := range 301 {
		items = append(items, i%300)
	}
	f := test.Must(semel.NewDurable(test.DirectClient(t), test.Params().Operation, func(ctx context.Context, _ int) (semel.Counts, error) {
		send := func(_ context.Context, item int, _ string) error { sent = append(sent, item); return nil }
		return semel.Each(ctx, "mail", listed(items), semel.EachParams[int]{ID: strconv.Itoa, Apply: send})
	}))
	test.Equal(t, []any{test.Must(f.Call(t.Context(), ann, 0)), sent}, []any{semel.Counts{Done: 300}, items[:300]})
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
