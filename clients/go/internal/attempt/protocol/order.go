package protocol

// Decides in which order the steps' results, refusals and errors reach the function.

import (
	"cmp"
	"slices"
)

// giveNext reports whether anything has changed.
func (a *Attempt) giveNext() bool {
	var firstDone, firstDeclined, first *step
	var waits []*step
	for _, s := range a.steps {
		switch {
		case a.Failure == "":
		case s.state == waiting && s.length > 0:
			s.state = ended
		case s.state == waiting:
			s.state, a.reads = failed, append(slices.Clip(a.reads), s.id)
		case s.state == queued, s.state == blocked:
			s.state = failed
		}
		switch s.state {
		case waiting:
			waits = append(waits, s)
		case ready, declined, failed:
			if s.isEnclosed || a.Failure != "" && s.isAbandoned {
				return a.give(s, s.state == failed)
			}
			if firstDone = cmp.Or(firstDone, s); s.state == declined {
				firstDeclined = cmp.Or(firstDeclined, s)
			}
		}
	}
	if a.isBarred = a.isBarred && waits != nil; firstDone == nil && waits == nil {
		return false
	}
	if a.hasSkipped { // The others keep their order, and may still be reached.
		if i := slices.IndexFunc(a.order, func(id string) bool { return a.find(id) != nil }); i > 0 {
			a.order = slices.Concat(a.order[i:i+1], a.order[:i], a.order[i+1:])
		}
	}
	if len(a.order) > 0 {
		first = a.find(a.order[0])
	}
	switch {
	case first != nil && first.state == ready && (first.ending != Refusal || first.isOptional):
		return a.give(first, false)
	case first != nil && first.state == ready:
		a.remove(first)
		first.state, a.steps = declined, append(a.steps, first) // Refusals keep their order among themselves.
		a.settle()
		return true
	case firstDeclined != nil, a.Failure != "":
		return a.giveLast(cmp.Or(firstDeclined, firstDone), waits, first)
	case waits != nil && (first != nil || firstDone == nil):
		return a.giveLast(nil, waits, first)
	}
	wait := orderWait
	if a.isParallel {
		wait = parallelOrderWait
	}
	if first != nil || a.hasSkipped || !a.hasWaited(wait) {
		return false
	}
	a.hasSkipped = true // The store decides whether the call has diverged.
	return true
}

// giveLast waits until no other step can go on. Then it gives a step's refusal or error, or ends the attempt for the waits.
func (a *Attempt) giveLast(s *step, waits []*step, first *step) bool {
	isBusy := first != nil && first.state == blocked || slices.ContainsFunc(a.steps, func(s *step) bool {
		return s.state == claiming || s.state == running || s.state == ended || s.state == queued && !a.isBarred
	})
	var wait Millis
	if isBusy {
		wait = stallTime
	} else if a.isParallel {
		wait = graceTime
	}
	if !a.isStalled && !a.hasWaited(wait) {
		return false
	}
	a.isStalled = a.isStalled || isBusy
	if s == nil || slices.ContainsFunc(waits, func(s *step) bool { return isBusy || !s.isRead }) {
		a.fail(CauseLater, waits[0].id)
		return true
	}
	if isBusy {
		a.fail(CauseStalled, s.id) // No undo can start now.
	}
	a.isBarred = waits != nil
	return a.give(s, s.state != declined)
}

func (a *Attempt) postpone(s *step) {
	switch {
	case s.isEnclosed:
		a.fail(CauseLater, s.id) // The enclosing step can't end before it has this error.
	case s.isAbandoned:
		a.Abandoned(s.id)
	case s.length > 0 && !s.isOptional:
		s.state = waiting
	case s.isRead && a.grant.TakesReached && a.Failure == "" && len(a.steps) == 1 && len(a.reads) < maxReads:
		s.state = waiting // Its wait travels with the call's, unless another step begins.
		a.settle()
	}
}

func (a *Attempt) makeReady(s *step) {
	s.state, s.renewAt = ready, Never
	if !s.isEnclosed && !slices.Contains(a.order, s.id) {
		a.order, a.hasNewResult = append(a.order, s.id), a.hasNewResult || !a.recorded[s.id]
	}
}

func (a *Attempt) give(s *step, isError bool) bool {
	what := s.ending
	if isError {
		what = Error
	} else if s.isOptional {
		what = Nothing
	}
	if a.drop(s, what); a.isParallel && a.grant.Settles {
		a.given = what
		a.settle()
	}
	return true
}

func (a *Attempt) drop(s *step, what Ending) {
	a.remove(s)
	a.movedAt = a.now
	a.act(Action{Do: Give, Step: s.id, What: string(what)})
}

func (a *Attempt) remove(s *step) {
	a.steps = slices.DeleteFunc(a.steps, func(other *step) bool { return other == s })
	a.order = slices.DeleteFunc(a.order, func(id string) bool { return id == s.id })
}

// hasLostRace reports whether the call got its result without this read. The store would refuse its claim.
func (a *Attempt) hasLostRace(s *step) bool {
	return a.grant.HasResult && s.isRead && !a.recorded[s.id]
}
