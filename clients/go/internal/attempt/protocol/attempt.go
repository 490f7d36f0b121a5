package protocol

import "slices"

const (
	// maxReads bounds the results that travel with one write.
	maxReads = 16
	// maxLinks is where further inner calls run as if nobody had called them from a durable function.
	maxLinks = 256
	// MaxSteps is how many other steps the store allows a call.
	MaxSteps = 256
)

const (
	// holdTime is how long a step's result waits for a write that can carry it.
	holdTime Millis = 20
	// graceTime is how long a goroutine gets to reach its next step.
	graceTime Millis = 10
	// orderWait is how long a replay waits for the next recorded step, which changed code may never reach.
	orderWait, parallelOrderWait Millis = 2_000, 10_000
	// stallTime is how long a refusal or an error waits for a running step, whose own function may be waiting for it.
	stallTime Millis = 30_000
	minPause  Millis = 30
)

// An Attempt writes results one at a time, so the log has them in the order in which the function gets them.
type Attempt struct {
	WakeAt Millis
	// Failure is empty while further steps can start. FailedStep may be [Call].
	Failure    Cause
	FailedStep string
	// IsClosed means that it is too late for a further step.
	IsClosed bool

	grant                  Grant
	now, movedAt           Millis
	sleptAt, slept         Millis // when the machine was last found to have slept, and for how long in all
	call                   *step
	steps                  []*step // those that have begun, until they are given to the function
	order                  []string
	begun, recorded, links map[string]bool
	writes                 map[string]sentWrite // Only claims go side by side.
	actions                []Action

	held      string // the step whose result waits for the next write
	heldUntil Millis
	mustFlush bool
	reads     []string
	reached   []string

	given Ending // what the function has just been given, until its tasks have reacted
	end   Ending // how the function has ended
	// isBarred means that a refusal was given beside a waiting step. No step starts then, because it may be an undo.
	isBarred bool
	// isInvalid means that the store has found a write invalid, which no further attempt can change.
	isInvalid bool

	asked    map[string]bool // the steps that Added has been asked about
	expected string          // the step that must begin next, because Added has said yes to it

	isParallel, isSettling, isStalled, isHandingOver bool
	hasLeftSteps, hasNewResult, hasSkipped           bool

	// Without steps: the store may count an effect as started, and one really may have.
	mayBeBegun, hasActed bool
}

type sentWrite struct {
	Action
	at Millis
}

// New returns an attempt that waits for [Attempt.Start].
func New(grant Grant) *Attempt {
	if !grant.TakesReached {
		grant.Results, grant.OpenReads = nil, nil
	}
	a := &Attempt{
		WakeAt: Never, grant: grant, call: newStep(Call, Retry, false, false), order: slices.Clone(grant.Order), heldUntil: Never,
		begun: map[string]bool{}, recorded: map[string]bool{}, links: map[string]bool{}, writes: map[string]sentWrite{},
		asked: map[string]bool{}, mayBeBegun: !grant.IsStaged,
	}
	for _, id := range grant.Order {
		a.recorded[id] = true
	}
	for _, id := range grant.Links {
		a.links[id] = true
	}
	return a
}

// Handle runs a function that reports an event through one of the methods below, and returns what follows from it.
func (a *Attempt) Handle(now Millis, event func()) []Action {
	a.now, a.actions, a.WakeAt = now, nil, Never
	event()
	for !a.mustWait() && (len(a.steps) > 0 && a.giveNext() || a.writeNext()) {
		a.WakeAt = Never
	}
	if a.WakeAt = min(a.WakeAt, a.call.renewAt); !a.mustWait() {
		a.WakeAt = min(a.WakeAt, a.heldUntil)
	}
	for _, s := range a.steps {
		a.WakeAt = min(a.WakeAt, s.renewAt)
	}
	return a.actions
}

// IsGiven reports whether the function already has a step's result. It is no event.
func (a *Attempt) IsGiven(id string) bool { return a.find(id) == nil }

// HasLink reports whether this attempt or an earlier one has begun a link. It is no event.
func (a *Attempt) HasLink(id string) bool { return a.links[id] }

// TakesLink reports whether an inner call becomes the step id. Inside is the step whose function makes the call, or "". It
// is no event.
func (a *Attempt) TakesLink(id, inside string) bool {
	// An optional step counts as an effect already, and may fail. A replay skips finished items and their calls.
	if s := a.find(inside); inside != "" && (s == nil || s.state != running || s.isOptional || s.kind == Each) {
		return false
	}
	return !a.IsClosed && !a.begun[id] && (a.links[id] || !a.grant.HasResult && len(a.links) < maxLinks)
}

// TakesItem reports whether a step with items may go on to its next one. It is no event.
func (a *Attempt) TakesItem(id string, now Millis) bool {
	return a.Failure == "" && !a.isHandingOver && a.IsLive(id, now)
}

// HasRoom reports whether the call can have so many further steps. It is no event.
func (a *Attempt) HasRoom(steps int) bool {
	for id := range a.begun {
		if !a.links[id] {
			steps++
		}
	}
	return steps <= MaxSteps
}

// Start reports the call's grant.
func (a *Attempt) Start(sentAt, lease Millis) {
	if !a.grant.HasResult {
		a.extend(a.call, sentAt, lease)
	}
	if a.grant.IsPlain {
		a.call.state = running
	} else if a.IsLive(Call, a.now) {
		a.run(a.call)
	} else {
		a.renewLate(a.call)
	}
}

// Begin reports that the function has reached a step. It returns why that is rejected, or "".
func (a *Attempt) Begin(id string, kind Kind, isOptional bool, from Place) (why string) {
	switch {
	case a.IsClosed:
		return a.reject(id, "closed")
	case from.IsEnclosed && kind != Link:
		return a.reject(id, "inside")
	case a.begun[id]:
		return a.reject(id, "repeated")
	case a.expected != "" && a.expected != id:
		return a.reject(id, "unexpected")
	}
	a.expected = ""
	a.isParallel = a.isParallel || !from.IsEnclosed && (from.IsBeside || len(a.steps) > 0)
	a.hasLeftSteps = a.hasLeftSteps || a.end != ""
	for _, other := range a.steps {
		if other.state == waiting && other.length == 0 {
			other.state = queued // It is no longer the attempt's last step.
		}
	}
	s := newStep(id, kind, isOptional, from.IsEnclosed)
	a.begun[id], a.steps, a.movedAt = true, append(a.steps, s), a.now
	if kind == Link {
		a.links[id] = true
	}
	if a.hasLostRace(s) {
		s.state, s.retryAt = blocked, a.now+parallelOrderWait
	} else if s.isRead && a.needsNoClaim(id) && a.now < a.call.lastStartAt && a.Failure == "" && !a.isHandingOver {
		if slices.Contains(a.grant.OpenReads, id) {
			a.reached = append(a.reached, id)
		}
		a.run(s)
	}
	return ""
}

// needsNoClaim reports whether a read may run at once. A new one is claimed while the store would find it off the path.
func (a *Attempt) needsNoClaim(id string) bool {
	return a.grant.TakesReads && len(a.reads) < maxReads && (slices.Contains(a.grant.OpenReads, id) || a.isNew(id) && a.hasCaughtUp())
}

func (a *Attempt) isNew(id string) bool {
	return !a.recorded[id] && !slices.Contains(a.grant.Earlier, id)
}

// hasCaughtUp reports whether this attempt has begun every step that an earlier one has.
func (a *Attempt) hasCaughtUp() bool {
	return !slices.ContainsFunc(a.grant.Earlier, func(id string) bool { return !a.begun[id] })
}

// carriesResults reports whether a step's result may wait for the next write.
func (a *Attempt) carriesResults() bool {
	return (a.grant.TakesReads || a.grant.TakesReached) && !a.grant.HasResult
}

// Added replies whether the call takes a step that a deploy has added. It returns why the question is rejected, or "".
//
// The reply depends on the steps that have begun so far. The guards make that the same point in every attempt.
func (a *Attempt) Added(id string, isInMap bool) (why string) {
	switch {
	case a.IsClosed:
		return a.reject(id, "closed")
	case isInMap || slices.ContainsFunc(a.steps, func(s *step) bool { return !s.isAbandoned }):
		return a.reject(id, "beside")
	case a.asked[id] || a.begun[id]:
		return a.reject(id, "asked")
	case a.expected != "":
		return a.reject(id, "unexpected")
	}
	reply := "yes"
	switch a.asked[id] = true; {
	case slices.Contains(a.grant.Earlier, id):
		a.expected = id
	case a.grant.MayLackSteps && !a.grant.HasResult:
		return a.reject(id, "restored")
	case a.grant.HasResult, !a.hasCaughtUp():
		reply = "no"
	default:
		a.expected = id
	}
	a.act(Action{Do: Reply, Step: id, What: reply})
	return ""
}

func (a *Attempt) reject(id, why string) string {
	if !a.IsClosed {
		a.fail(CauseMisuse, id)
	}
	a.act(Action{Do: Reject, Step: id, What: why})
	return why
}

// Ended reports the end of a step's function. With canWait, its result is small enough to travel with the next write, and
// proves nothing about a restore.
func (a *Attempt) Ended(id string, ending Ending, canWait bool) {
	s := a.find(id)
	s.ending, a.movedAt = ending, a.now
	s.awaitReport()
	switch {
	case ending == NoEffect, ending == Error:
		if !s.isOptional {
			a.fail(CauseError, id)
		}
	case ending == Later:
		a.postpone(s)
	case ending == Paused && a.isHandingOver:
		a.fail(CauseHandOver, id)
	case ending == Paused:
		a.fail(CauseLease, id)
	case ending == NeedsPerson, !canWait || !a.carriesResults() || len(a.steps) > 1 || a.Failure != "":
	case s.length == 0 && len(a.reads) < maxReads:
		a.reads = append(slices.Clip(a.reads), id)
		a.makeReady(s)
	case a.now < s.lastStartAt:
		a.held, a.heldUntil = id, a.now+holdTime
		a.makeReady(s)
	}
}

// Checked reports that a step's check has run in place of its function. The grant says whether a "no" counts by now.
func (a *Attempt) Checked(id string, finding Finding, isSettled, maySend bool) {
	s, ending := a.find(id), Later
	switch {
	case finding == Found:
		ending = Result
	case finding == AskPerson:
		ending = NeedsPerson
	case isSettled && finding == FoundRefusal:
		ending = Refusal
	case isSettled && finding == NotFound && !maySend:
		ending = absent
	case maySend && (finding == NotFound || finding == Undecided) && a.now < s.lastStartAt:
		a.run(s)
		return
	case finding == Undecided:
		ending = NoEffect
	}
	s.isChecked = true
	a.Ended(id, ending, false)
}

// Abandoned reports that a refusal has made a read pointless. If it waits, it is recorded as declined, so that no replay
// resumes it. The result says whether that is so.
func (a *Attempt) Abandoned(id string) bool {
	s := a.find(id)
	if s == nil || !s.isRead || s.ending != Later || a.Failure != "" {
		return false
	}
	if s.ending, a.movedAt = Refusal, a.now; s.state == waiting {
		s.awaitReport()
	}
	return true
}

// Answered reports the end of a write. The duration is that of a lease, or how long the store says to wait.
func (a *Attempt) Answered(id string, answer Answer, duration Millis) {
	write, s := a.writes[id], a.find(id)
	delete(a.writes, id)
	if answer == Invalid {
		answer, a.isInvalid = Refused, a.isInvalid || write.After == ""
	}
	isClaim := write.What == "claim" || write.What == "renew"
	if s != nil && s.state == claiming {
		s.state = queued
	}
	if s != nil && answer == OK && isClaim {
		a.extend(s, write.at, duration)
	}
	if answer != InProgress {
		a.movedAt = a.now
	}
	if write.What == "replay" {
		a.reached = append(a.reached, id)
	} else if answer != Lost && answer != Refused {
		a.reached = a.reached[min(len(write.Reached), len(a.reached)):]
	}
	if write.After != "" && answer == Refused {
		a.mustFlush = true // Either part may be at fault, so each goes alone.
		return
	}
	held := a.held
	if held != "" && (write.After != "" || id == held) {
		a.held, a.heldUntil, a.mustFlush = "", Never, false
		if answer == Lost {
			a.act(Action{Do: Queue, Step: held, What: "complete"})
		}
	}
	switch {
	case id == held || s == nil:
		if answer != OK {
			a.fail(CauseStore, id)
		}
	case a.grant.IsPlain:
		a.plainAnswered(write.Action, answer)
	case id == Call:
		a.callAnswered(write.Action, answer)
	case isClaim, write.What == "replay":
		a.claimAnswered(s, write.Action, answer, duration)
	default:
		a.reportAnswered(s, write.Action, answer)
	}
}

// Cancelled reports that the function has stopped waiting for a step. If that was running, it has been interrupted.
func (a *Attempt) Cancelled(id string) {
	s := a.find(id)
	if s == nil {
		a.fail(CauseCancelled, id)
		return
	}
	// Every attempt reacts to a result in the same way. It may not do so to a timer.
	reacts := !s.isAbandoned && a.given != ""
	switch s.isAbandoned = true; {
	case reacts && s.isRead:
		if s.state == running && s.length > 0 {
			a.run(s) // The store wants a result for each step that it has granted.
		} else if a.grant.TakesReads && a.isNew(id) && (s.state == running || s.state == queued) || s.state == blocked && a.hasLostRace(s) {
			a.drop(s, Nothing)
		} else if s.state == running {
			s.state = queued // An earlier attempt has been granted it.
		} else {
			a.Abandoned(id)
		}
	case reacts && a.given == Refusal && (s.state == queued || s.state == blocked || s.state == declined):
		a.drop(s, Nothing)
	default:
		if a.fail(CauseCancelled, id); s.state == running {
			a.Ended(id, Error, false)
		}
	}
}

// Failed reports an error that must end the attempt even if the function ignores it.
func (a *Attempt) Failed() {
	if !a.IsClosed {
		a.fail(CauseError, Call)
	}
}

// Returned reports the end of the function: [Result], which includes a refusal, [Error], [Code] or [Interrupted].
func (a *Attempt) Returned(end Ending) {
	if a.end, a.hasLeftSteps = end, len(a.steps) > 0; end == Interrupted {
		a.fail(CauseCancelled, Call)
	} else {
		a.settle()
	}
}

// Settled reports that the function's tasks have had their turns.
func (a *Attempt) Settled() { a.isSettling, a.given = false, "" }

// HandOver reports a shutdown. It leads to no action by itself.
func (a *Attempt) HandOver() { a.isHandingOver = true }

// Tick reports that the timer has fired.
func (a *Attempt) Tick() {
	if a.held != "" && a.now >= a.heldUntil && !a.mustWait() {
		a.send(Action{Step: a.held, What: "complete"})
		return
	}
	next := a.call
	for _, s := range a.steps {
		if s.renewAt < next.renewAt {
			next = s
		}
	}
	if next.renewAt <= a.now {
		next.renewAt = Never
		a.act(Action{Do: Renew, Step: next.id})
	}
}

func (a *Attempt) find(id string) *step {
	if id == Call {
		return a.call
	}
	if i := slices.IndexFunc(a.steps, func(s *step) bool { return s.id == id }); i >= 0 {
		return a.steps[i]
	}
	return nil
}

func (a *Attempt) act(action Action) { a.actions = append(a.actions, action) }

func (a *Attempt) run(s *step) {
	s.state = running
	a.act(Action{Do: Run, Step: s.id})
}

func (a *Attempt) settle() {
	if a.grant.Settles {
		a.isSettling = true
		a.act(Action{Do: Settle})
	}
}

// fail lets a step's failure replace a wait, because the call must then be tried again soon.
func (a *Attempt) fail(cause Cause, id string) {
	if a.Failure == "" || a.Failure == CauseLater && (cause == CauseError || cause == CauseStore) && id != Call {
		a.Failure, a.FailedStep = cause, id
	}
}

// hasWaited reports whether nothing has moved for so long.
func (a *Attempt) hasWaited(duration Millis) bool { return a.hasCome(a.movedAt + duration) }

func (a *Attempt) hasCome(time Millis) bool {
	if a.now < time {
		a.WakeAt = min(a.WakeAt, time)
	}
	return a.now >= time
}
