package protocol

// Chooses the next write to the store, and handles the store's answers.

import "slices"

var callEndings = map[Cause]string{CauseHandOver: "hand_over", CauseStalled: "keep", CauseOrder: "keep", CauseLater: "wait"}

// writeNext sends reports first, then replays, and then new steps. It reports whether anything has changed.
func (a *Attempt) writeNext() bool {
	if a.mustFlush && a.held != "" {
		a.send(Action{Step: a.held, What: "complete"})
		return true
	}
	var next []*step
	for _, s := range a.steps {
		if s.state == ended {
			a.send(s.report())
			return true
		}
		if s.state == blocked && a.hasCome(s.retryAt) {
			s.state = queued
		}
		if s.state == queued && !a.isBarred {
			if a.isHandingOver && !s.isEnclosed && s.ending == "" {
				a.fail(CauseHandOver, s.id)
				return true
			}
			next = append(next, s)
		}
	}
	if next == nil {
		return a.end != "" && a.call.state == running && a.close()
	}
	if a.replay(next) {
		return true
	}
	if a.held != "" || len(a.reads) > 0 || len(a.reached) > 0 {
		next = next[:1]
	}
	hasRecorded := slices.ContainsFunc(next, func(s *step) bool { return a.recorded[s.id] })
	for _, s := range next {
		if a.recorded[s.id] == hasRecorded {
			s.state, s.isOvertaken = claiming, false
			a.send(a.carrying(s.id, "claim"))
		}
	}
	return true
}

// replay asks the driver for the results that the grant has of these steps, and reports whether it has any.
func (a *Attempt) replay(steps []*step) (hasAny bool) {
	for _, s := range steps {
		if slices.Contains(a.grant.Results, s.id) {
			s.state, hasAny = claiming, true
			a.send(Action{Step: s.id, What: "replay"})
		}
	}
	return hasAny
}

// carrying returns a write with all that the store has yet to learn of the steps before it.
func (a *Attempt) carrying(id, verb string) Action {
	return Action{Step: id, What: verb, After: a.held, Reads: a.reads, Reached: a.reached}
}

func (a *Attempt) suspend(ending string) {
	write := a.carrying(Call, "suspend")
	if write.Ending = ending; ending != "wait" || !a.grant.TakesReached {
		write.Reads = nil
	}
	a.send(write)
}

func (a *Attempt) close() bool {
	if a.end != Interrupted && !a.IsClosed && (len(a.steps) > 0 || a.hasLeftSteps && !a.hasWaited(graceTime)) {
		return false
	}
	if a.IsClosed = true; a.end != Result {
		a.fail(CauseError, Call)
	} else if a.expected != "" {
		a.fail(CauseSkipped, a.expected)
	}
	switch {
	case a.grant.HasResult && a.Failure != "":
		a.finish(Pending)
	case a.grant.HasResult:
		a.finish(Result)
	case a.Failure == "":
		a.send(a.carrying(Call, "complete"))
	case a.held != "" && !a.grant.TakesReached:
		a.mustFlush = true
	case callEndings[a.Failure] == "" && a.end == Code, a.isInvalid, a.Failure == CauseSkipped:
		a.suspend("hold")
	default:
		a.suspend(callEndings[a.Failure])
	}
	return true
}

func (a *Attempt) finish(what Ending) {
	a.IsClosed, a.call.state, a.call.renewAt = true, ready, Never
	a.act(Action{Do: Give, Step: Call, What: string(what)})
}

func (a *Attempt) mustWait() bool { return a.isSettling || len(a.writes) > 0 }

func (a *Attempt) send(write Action) {
	write.Do = Send
	a.writes[write.Step] = sentWrite{write, a.now}
	a.act(write)
}

func (a *Attempt) queue(write Action) {
	write.Do = Queue
	a.act(write)
}

func (a *Attempt) renewLate(s *step) {
	s.state, s.renewAt = late, Never
	a.send(Action{Step: s.id, What: "renew"})
}

func (a *Attempt) claimAnswered(s *step, write Action, answer Answer, duration Millis) {
	if answer == InProgress {
		s.giveUpAt = min(s.giveUpAt, a.now+a.grant.Patience)
		if s.state, s.retryAt = blocked, min(a.now+max(duration, minPause), s.giveUpAt); s.isOvertaken {
			s.state = queued
		}
		if a.now >= s.giveUpAt {
			a.fail(CauseStore, s.id)
		}
		return
	}
	for _, other := range a.steps {
		if other.isOvertaken = true; other.state == blocked && !a.hasLostRace(other) {
			other.state = queued
		}
	}
	if answer == OK {
		a.reads = a.reads[min(len(write.Reads), len(a.reads)):]
	}
	switch {
	case answer == OK && s.ending == Later:
		s.state = waiting
	case answer == OK && s.ending != "":
		s.state = ended
	case answer == OK && a.now < s.lastStartAt:
		a.run(s)
	case s.state == late:
		s.state, s.ending = ended, NoEffect
		a.fail(CauseLease, s.id)
	case answer == OK:
		a.renewLate(s)
	case answer == StoredResult, answer == StoredRefusal:
		// Somebody else has recorded it during this attempt, so only the next one knows its place.
		isUnplaced := !a.recorded[s.id] && !s.isEnclosed && !a.grant.HasResult
		if isUnplaced && a.isParallel && a.hasNewResult {
			a.fail(CauseOrder, s.id)
			return
		}
		if s.ending = Result; answer == StoredRefusal {
			s.ending = Refusal
		}
		a.makeReady(s)
	case answer == Held && s.isOptional:
		a.makeReady(s)
	default:
		a.fail(CauseStore, s.id)
	}
}

func (a *Attempt) reportAnswered(s *step, write Action, answer Answer) {
	if answer == Lost {
		a.queue(write)
	}
	switch isComplete := write.What == "complete"; {
	case answer == OK && s.ending == absent:
		again := newStep(s.id, s.kind, s.isOptional, false)
		again.isAbandoned = s.isAbandoned
		*s = *again
	case isComplete && answer == OK, !isComplete && s.isOptional && answer != Lost:
		a.makeReady(s)
	default:
		if s.state, s.renewAt = failed, Never; answer != OK {
			a.fail(CauseStore, s.id)
		} else if s.ending == NeedsPerson { // Not before, because a read had yet to be claimed.
			a.fail(CauseError, s.id)
		}
	}
}

func (a *Attempt) callAnswered(write Action, answer Answer) {
	switch {
	case write.What == "renew" && a.now < a.call.lastStartAt:
		a.run(a.call)
	case write.What == "renew":
		a.fail(CauseLease, Call)
		a.finish(Unknown) // A worker takes over when the lease ends.
	case write.What == "suspend" && answer == OK:
		a.finish(Pending)
	case write.What == "suspend" && answer == KeyFreed:
		a.finish(Freed)
	case write.What == "suspend":
		if answer == Lost { // The caller is told that it is pending, so this must not free the key.
			a.queue(Action{Step: Call, What: "suspend", Ending: "keep"})
		}
		a.finish(Unknown)
	case answer == OK:
		a.finish(Result)
	default:
		if a.fail(CauseStore, Call); answer == Lost {
			a.queue(write)
			a.finish(Unknown)
		}
	}
}
