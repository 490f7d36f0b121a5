// Package slots is a bulkhead for the worker: it decides which due calls start, so that no function or call stops the others.
//
// A call whose last attempts have lapsed is a suspect, because it may have killed their processes. It runs alone. Any crash
// gives every running call one lapse, so those with only one start together, apart from the rest. While other calls are
// due too, suspects get about half of the time.
//
// A mailing may run for hours. So a call gives up its slot a moment after it has begun a step with items, and goes on.
package slots

import (
	"slices"
	"time"
)

// Count is the number of slots.
const Count = 8

// AsideAfter is how long a step with items keeps its slot, so that short ones stay within [Count].
const AsideAfter = time.Second

const (
	// maxAside calls may run without a slot. Further ones keep theirs.
	maxAside = 64
	// reserved slots are kept for functions that have none, if there are several functions.
	reserved = 2
	// A suspect and another call wait apart for each other, for each lapse after the first, in case one hangs.
	apart, maxApart, firstApart = 10 * time.Second, time.Minute, 2 * time.Second
)

// A Call is one that is due. Its name and its function must be comparable.
type Call struct {
	Name, Function any
	Lapses         int
	startedAt      time.Time
	asideAt        time.Time // when it gives up its slot, or zero
}

func (c Call) apart() time.Duration {
	if c.Lapses > 1 {
		return min(time.Duration(c.Lapses-1)*apart, maxApart)
	}
	return firstApart
}

// Slots is not safe for concurrent use. Its zero value is empty.
type Slots struct {
	running                    []Call
	waiting                    *Call // the suspect that waits for the running calls to end
	suspectsSince, othersUntil time.Time
}

// Free returns the number of free slots.
func (s *Slots) Free(now time.Time) int { return Count - len(s.inSlots(now)) }

// IsIdle reports whether no call runs, with or without a slot.
func (s *Slots) IsIdle() bool { return len(s.running) == 0 }

// StepAside notes that a running call has begun a step with items, and reports whether that is its first.
func (s *Slots) StepAside(name any, now time.Time) bool {
	i := slices.IndexFunc(s.running, func(c Call) bool { return c.Name == name && c.asideAt.IsZero() })
	if i >= 0 {
		s.running[i].asideAt = now.Add(AsideAfter)
	}
	return i >= 0
}

func (s *Slots) inSlots(now time.Time) (calls []Call) {
	aside := 0
	for _, c := range s.running {
		if aside < maxAside && !c.asideAt.IsZero() && !now.Before(c.asideAt) {
			aside++
		} else {
			calls = append(calls, c)
		}
	}
	return calls
}

// IsOpenTo reports whether a call of a function could start now.
func (s *Slots) IsOpenTo(function any, isOnlyFunction bool, now time.Time) bool {
	return s.isOpen(now) && s.hasRoom(function, isOnlyFunction, now)
}

// Take gives slots to the calls that may start.
func (s *Slots) Take(due []Call, isOnlyFunction bool, now time.Time) (taken []Call) {
	if !s.isOpen(now) {
		return nil
	}
	isRunning := func(c Call) bool {
		return slices.ContainsFunc(s.running, func(other Call) bool { return other.Name == c.Name })
	}
	for _, c := range s.choose(slices.DeleteFunc(slices.Clone(due), isRunning), now) {
		if c.startedAt = now; s.hasRoom(c.Function, isOnlyFunction, now) {
			s.running, taken = append(s.running, c), append(taken, c)
		}
	}
	return taken
}

// Release frees a call's slot.
func (s *Slots) Release(name any) {
	s.running = slices.DeleteFunc(s.running, func(c Call) bool { return c.Name == name })
}

func (s *Slots) choose(due []Call, now time.Time) []Call {
	var suspect *Call
	byLapses := map[int][]Call{}
	for _, c := range due {
		if byLapses[c.Lapses] = append(byLapses[c.Lapses], c); c.Lapses > 0 && (suspect == nil || c.Lapses < suspect.Lapses) {
			suspect = &c
		}
	}
	hasWaited, since := s.waiting != nil, s.suspectsSince
	isTheirTurn := hasWaited || now.Before(since.Add(apart)) || len(byLapses[0]) == 0
	switch s.waiting = nil; {
	case suspect != nil && isTheirTurn && s.isClearFor(*suspect, now):
		if since.IsZero() {
			s.suspectsSince = now
		}
		if suspect.Lapses == 1 {
			return byLapses[1]
		}
		return []Call{*suspect}
	case suspect != nil && hasWaited:
		s.waiting = suspect
		return nil
	case !since.IsZero():
		s.suspectsSince, s.othersUntil = time.Time{}, now.Add(min(now.Sub(since), maxApart))
	}
	if suspect != nil && !now.Before(s.othersUntil) {
		s.waiting, s.suspectsSince = suspect, now
	}
	return byLapses[0]
}

func (s *Slots) isOpen(now time.Time) bool {
	isAlone := func(c Call) bool { return c.Lapses > 0 && now.Sub(c.startedAt) < c.apart() }
	return !slices.ContainsFunc(s.running, isAlone) && (s.waiting == nil || s.isClearFor(*s.waiting, now))
}

func (s *Slots) isClearFor(suspect Call, now time.Time) bool {
	return !slices.ContainsFunc(s.running, func(c Call) bool { return now.Sub(c.startedAt) < suspect.apart() })
}

func (s *Slots) hasRoom(function any, isOnlyFunction bool, now time.Time) bool {
	calls := s.inSlots(now)
	mustShare := !isOnlyFunction && slices.ContainsFunc(calls, func(c Call) bool { return c.Function == function })
	return len(calls) < Count-reserved || len(calls) < Count && !mustShare
}
