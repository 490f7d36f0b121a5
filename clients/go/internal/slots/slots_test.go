package slots

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// Each call here ends within a second, so no suspect has a reason to stop waiting for the others.
func TestSuspectsRunApartAndEveryCallGetsItsTurn(t *testing.T) {
	for seed := range uint64(300) {
		random, now := rand.New(rand.NewPCG(seed, 0)), time.Unix(1e9, 0)
		var s Slots
		var due []Call
		for name := range 40 {
			due = append(due, Call{Name: name, Function: random.IntN(3), Lapses: max(0, random.IntN(12)-7)})
		}
		for round := 0; len(due) > 0; round++ {
			if round > 2000 {
				t.Fatalf("seed %d: %v never start", seed, due)
			}
			for _, taken := range s.Take(due[:min(len(due), Count)], false, now) {
				due = slices.DeleteFunc(due, func(c Call) bool { return c.Name == taken.Name })
			}
			now = now.Add(100 * time.Millisecond)
			running, byFunction := slices.Clone(s.running), map[any]int{}
			for _, c := range running {
				byFunction[c.Function]++
				if c.Lapses != running[0].Lapses || c.Lapses > 1 && len(running) > 1 || byFunction[c.Function] > Count-reserved || len(running) > Count {
					t.Fatalf("seed %d: %v run together", seed, running)
				}
				if random.IntN(4) == 0 || now.Sub(c.startedAt) >= time.Second {
					s.Release(c.Name)
				}
			}
		}
	}
}

func TestCallsWithItemsGiveUpTheirSlotsUpToALimit(t *testing.T) {
	var s Slots
	now, started := time.Unix(1e9, 0), 0
	for ; started < 200 && len(s.Take([]Call{{Name: started}}, true, now)) == 1; started++ {
		free := s.Free(now)
		if !s.StepAside(started, now) || s.StepAside(started, now.Add(time.Hour)) || s.Free(now.Add(AsideAfter-1)) != free {
			t.Fatalf("call %d must keep its slot for a moment, from its first step with items", started)
		}
		now = now.Add(AsideAfter)
	}
	if s.Release(0); started != maxAside+Count || s.Free(now) != 1 {
		t.Fatalf("%d calls have started, and the end of one has freed %d slots", started, s.Free(now))
	}
}
