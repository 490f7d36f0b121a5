package rows

import (
	"encoding/json"
	"math/big"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

func randomJSON(random *rand.Rand, depth int) any {
	list, object := []any{}, map[string]any{}
	for range random.IntN(3) * min(depth, 1) {
		list, object[string(rune('a'+random.IntN(3)))] = append(list, randomJSON(random, depth-1)), randomJSON(random, depth-1)
	}
	return []any{nil, random.IntN(2) == 0, random.IntN(3), "ab"[:random.IntN(3)], list, object}[random.IntN(6)]
}

func TestRowsAreToldApartByTheirValues(t *testing.T) {
	type payout struct{ Lines any }
	texts := map[uint64]string{}
	for seed := range uint64(5000) {
		row := func() *payout { return &payout{randomJSON(rand.New(rand.NewPCG(seed, 0)), 3)} }
		text, _ := json.Marshal(row())
		sum := Of(row(), Deep).Sum
		if other, isKnown := texts[sum]; sum != Of(row(), Deep).Sum || isKnown && other != string(text) {
			t.Fatalf("%s differs from its copy, or equals %s", text, other)
		}
		texts[sum] = string(text)
	}
}

func TestEachReachReadsOnlyWhatItMay(t *testing.T) {
	type node struct {
		Number     int
		Next, Back *node
	}
	type guarded struct {
		sync.Mutex
		Number int
	}
	for name, c := range map[string]struct {
		row       func(n int) any
		own, deep bool // whether that reach tells two apart
	}{
		"private field":  {func(n int) any { return &struct{ n int }{n} }, true, true},
		"bytes":          {func(n int) any { return append(make([]byte, 9999), byte(n)) }, true, true},
		"map":            {func(n int) any { return map[string]any{"n": n} }, true, true},
		"time":           {func(n int) any { return time.Unix(int64(n), 0) }, true, true},
		"cycle":          {func(n int) any { row := &node{Number: n}; row.Next, row.Back = row, row; return row }, true, true},
		"inner pointer":  {func(n int) any { return struct{ n *big.Int }{big.NewInt(int64(n))} }, false, true},
		"inner map":      {func(n int) any { return struct{ M map[int]int }{map[int]int{0: n}} }, false, true},
		"function":       {func(n int) any { return func() int { return n } }, false, false},
		"long list":      {func(n int) any { return append(make([]int, maxValues), n) }, false, false},
		"private map":    {func(n int) any { return struct{ m map[int]int }{map[int]int{0: n}} }, false, false},
		"behind a lock":  {func(n int) any { return []*guarded{{Number: n}} }, false, false},
		"atomic counter": {func(n int) any { row := new(atomic.Int64); row.Store(int64(n)); return row }, false, false},
	} {
		for reach, want := range map[Reach]bool{Own: c.own, Deep: c.deep} {
			one, twin, other := Of(c.row(1), reach), Of(c.row(1), reach), Of(c.row(2), reach)
			if one != twin || (one != other) != want || one.IsPartial != (!want || name == "cycle") {
				t.Errorf("%s, deep %v: want a difference %v", name, reach, want)
			}
		}
	}
}
