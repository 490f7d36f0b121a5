//! One attempt at a key, with or without steps, as a state machine without I/O, clocks or threads.
//!
//! A driver reports each event to [`Protocol::handle`], carries out the actions that it gets, and sends [`Event::Tick`] at
//! [`Protocol::wake_at`]. The traces in `conformance/traces` specify it, and `conformance/durable.md` explains them.

mod added;
mod messages;
mod plain;
mod step;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
};

pub use self::messages::*;
use self::step::{Lease, Sleep, State, Step};

const NEVER: Ms = Ms::MAX;
/// How long a step's result waits for a write that can carry it.
const HOLD_MS: Ms = 20;
const READS_MAX: usize = 16;
/// How long a thread gets to reach its next step.
const GRACE_MS: Ms = 10;
/// How long a replay waits for the next recorded step, which changed code may never reach.
const ORDER_WAIT_MS: Ms = 2_000;
const PARALLEL_ORDER_WAIT_MS: Ms = 10_000;
/// How long a refusal or an error waits for a running step, whose own function may be waiting for it.
const STALL_MS: Ms = 30_000;
const PAUSE_MS_MIN: Ms = 30;
/// Further inner calls run as if nobody had called them from a durable function.
const LINKS_MAX: usize = 256;
/// The store allows a call this many other steps.
pub const STEPS_MAX: usize = 256;
const RECEIPT_TRIES_MAX: u32 = 5;

/// Whether a receipt gets another transaction under its grant, after so many.
pub fn may_try_again(tries: u32) -> bool {
    tries < RECEIPT_TRIES_MAX
}

/// A result that the function has got, and that waits for the next write.
#[derive(Clone, Copy, Debug)]
struct Held<Id> {
    id: Id,
    /// When it goes alone.
    until: Ms,
    must_flush: bool,
}

/// Results are written one at a time, so the log has them in the order in which the function gets them.
#[derive(Debug)]
pub struct Protocol<Id> {
    setup: Setup<Id>,
    now: Ms,
    /// When a step or a write last made progress.
    moved_at: Ms,
    wake_at: Ms,
    sleep: Sleep,
    actions: Vec<Action<Id>>,
    /// The call's own.
    lease: Lease,
    /// The steps that have begun, until they are given to the function.
    steps: Vec<Step<Id>>,
    begun: BTreeSet<Id>,
    /// The steps that [`Event::Added`] has asked about, and the one that must begin next.
    asked: BTreeSet<Id>,
    expected: Option<Id>,
    /// The results that the function has yet to get.
    order: VecDeque<Id>,
    /// The writes in flight, and when each was sent. Only claims go side by side.
    writes: BTreeMap<Subject<Id>, (Write<Id>, Ms)>,
    held: Option<Held<Id>>,
    reads: Vec<Id>,
    /// The steps that were reached without a claim, until the store knows.
    reached: Vec<Id>,
    /// What the function has just been given, until its tasks have reacted.
    given: Option<Given>,
    end: Option<Return>,
    failure: Option<(Cause, Subject<Id>)>,
    flags: Flags,
}

#[derive(Debug, Default)]
struct Flags {
    /// The function has started, and the caller has no answer yet.
    is_running: bool,
    /// Steps have run side by side.
    is_parallel: bool,
    is_settling: bool,
    /// It is too late for a further step.
    is_closed: bool,
    is_stalled: bool,
    /// A refusal was given beside a waiting step. No step starts then, because it may be an undo.
    is_barred: bool,
    is_handing_over: bool,
    /// The store has found a write invalid, which no further attempt can change.
    is_invalid: bool,
    /// The function has ended before one of its steps.
    has_left_steps: bool,
    has_new_result: bool,
    /// The replay has given up waiting for a recorded step.
    has_skipped: bool,
    has_sent_begin: bool,
    /// Without steps: an effect may really have started.
    has_acted: bool,
}

impl<Id: Copy + Ord> Protocol<Id> {
    pub fn new(mut setup: Setup<Id>) -> Self {
        if !setup.takes_reached {
            (setup.results, setup.open_reads) = Default::default();
        }
        Self {
            order: setup.order.iter().copied().collect(),
            setup,
            now: 0,
            moved_at: 0,
            wake_at: NEVER,
            sleep: Sleep::default(),
            actions: Vec::new(),
            lease: Lease::NONE,
            steps: Vec::new(),
            begun: BTreeSet::new(),
            asked: BTreeSet::new(),
            expected: None,
            writes: BTreeMap::new(),
            held: None,
            reads: Vec::new(),
            reached: Vec::new(),
            given: None,
            end: None,
            failure: None,
            flags: Flags::default(),
        }
    }

    /// When the next tick is due. Every event can change it.
    pub fn wake_at(&self) -> Option<Ms> {
        (self.wake_at != NEVER).then_some(self.wake_at)
    }

    /// The first reason why no further step can start.
    pub fn failure(&self) -> Option<(Cause, Subject<Id>)> {
        self.failure
    }

    /// For how much longer an effect may start or commit. It is live unless that is 0.
    pub fn time_left(&self, now: Ms, subject: Subject<Id>) -> Ms {
        let lease = match subject {
            Subject::Call if self.setup.has_result => return NEVER,
            Subject::Call => Some(&self.lease),
            Subject::Step(id) => self.steps.iter().find(|step| step.id == id).map(|step| &step.lease),
        };
        lease.map_or(0, |lease| lease.last_start_at.saturating_sub(now))
    }

    /// Whether an inner call becomes the step `id`. `inside` is the step whose function makes the call.
    pub fn takes_link(&self, id: Id, inside: Option<Id>) -> bool {
        // An optional step counts as an effect already, and may fail. A replay skips finished items and their calls.
        let has_links = |outer| {
            self.steps
                .iter()
                .any(|it| it.id == outer && it.state == State::Running && !it.is_optional && it.kind != Kind::Each)
        };
        let has_room =
            self.setup.links.contains(&id) || !(self.setup.has_result || self.setup.links.len() >= LINKS_MAX);
        inside.is_none_or(has_links) && !self.flags.is_closed && !self.begun.contains(&id) && has_room
    }

    /// Whether a step with items may go on to its next one, if its lease is live.
    pub fn takes_items(&self) -> bool {
        self.failure.is_none() && !self.flags.is_handing_over
    }

    /// Whether the call can have so many further steps.
    pub fn has_room(&self, steps: usize) -> bool {
        self.begun.iter().filter(|id| !self.setup.links.contains(id)).count() + steps <= STEPS_MAX
    }

    /// Returns the actions that follow from an event, in their order.
    ///
    /// # Panics
    /// If the event answers a write that is not in flight, or ends a step that is not under way.
    #[must_use]
    pub fn handle(&mut self, now: Ms, event: Event<Id>) -> Vec<Action<Id>> {
        (self.now, self.wake_at) = (now, NEVER);
        match event {
            Event::Start { sent_at, lease_ms } => self.start(sent_at, lease_ms),
            Event::Begin { id, kind, is_optional, place } => self.begin(id, kind, is_optional, place),
            Event::Added { id, is_in_map } => self.added(id, is_in_map),
            Event::Ended { id, ending, can_wait } => self.ended(id, ending, can_wait),
            Event::Checked { id, finding, is_settled, may_send } => self.checked(id, finding, is_settled, may_send),
            Event::Abandoned(id) => self.abandoned(id),
            Event::Answered(subject, answer) => self.answered(subject, answer),
            Event::Renewed { subject, answer, sent_at } => self.renewed(subject, answer, sent_at),
            Event::Cancelled(id) => self.cancelled(id),
            Event::Failed if self.flags.is_closed => {}
            Event::Failed => self.fail(Cause::Error, Subject::Call),
            Event::Returned(end) => self.returned(end),
            Event::Settled => (self.flags.is_settling, self.given) = (false, None),
            Event::HandOver => self.flags.is_handing_over = true,
            Event::Slept(ms) => self.slept(ms),
            Event::Enter { must_begin } => self.enter(must_begin),
            Event::Acted => self.flags.has_acted = true,
            Event::Report(word) => self.report(word),
            Event::Tick => self.tick(),
        }
        while !self.must_wait() && (self.give_next() || self.write_next()) {
            self.wake_at = NEVER;
        }
        let flush_at = self.held.filter(|_| !self.must_wait()).map_or(NEVER, |held| held.until);
        self.wake_at = self.wake_at.min(flush_at).min(self.next_renewal().1.renew_at);
        mem::take(&mut self.actions)
    }

    // Events

    fn start(&mut self, sent_at: Ms, lease_ms: Ms) {
        if !self.setup.has_result {
            self.lease.extend(sent_at, lease_ms, self.now, self.sleep);
        }
        if self.setup.is_plain {
            self.flags.is_running = true;
        } else if self.time_left(self.now, Subject::Call) > 0 {
            self.run(Subject::Call);
        } else {
            self.lease.renew_at = NEVER;
            self.send(Write::alone(Subject::Call, Verb::Renew));
        }
    }

    fn begin(&mut self, id: Id, kind: Kind, is_optional: bool, place: Place) {
        if self.flags.is_closed {
            return self.reject(id, Rejection::Closed);
        }
        let mut step = Step::new(id, kind, is_optional, place == Place::Enclosed);
        let is_inside = step.is_enclosed && kind != Kind::Link;
        if is_inside || self.begun.contains(&id) {
            return self.reject(id, if is_inside { Rejection::Inside } else { Rejection::Repeated });
        }
        if self.expected.is_some_and(|expected| expected != id) {
            return self.reject(id, Rejection::Unexpected);
        }
        self.expected = None;
        self.begun.insert(id);
        if kind == Kind::Link && !self.setup.links.contains(&id) {
            self.setup.links.push(id);
        }
        self.flags.is_parallel |= place == Place::Beside || (place == Place::Inline && !self.steps.is_empty());
        self.flags.has_left_steps |= self.end.is_some();
        self.moved_at = self.now;
        let needs_no_claim = step.is_read() && self.needs_no_claim(id);
        if has_lost_race(&self.setup, &step) {
            step.state = State::Blocked { until: self.now + PARALLEL_ORDER_WAIT_MS };
        }
        for other in self.steps.iter_mut().filter(|other| other.state == State::Waiting && !other.lease.is_granted) {
            // It is no longer the attempt's last step.
            other.state = State::Queued;
        }
        self.steps.push(step);
        if needs_no_claim && self.lease.allows_start(self.now) && self.failure.is_none() && !self.flags.is_handing_over
        {
            self.reached.extend(self.setup.open_reads.contains(&id).then_some(id));
            self.run(Subject::Step(id));
        }
    }

    /// Whether a read may run at once. A new one is claimed while the store would find it off the path.
    fn needs_no_claim(&self, id: Id) -> bool {
        let is_next = || is_new(&self.setup, id) && self.setup.earlier.iter().all(|step| self.begun.contains(step));
        self.setup.takes_reads && self.reads.len() < READS_MAX && (self.setup.open_reads.contains(&id) || is_next())
    }

    fn reject(&mut self, id: Id, why: Rejection) {
        if why != Rejection::Closed {
            self.fail(Cause::Misuse, Subject::Step(id));
        }
        self.actions.push(Action::Reject(Subject::Step(id), why));
    }

    fn ended(&mut self, id: Id, ending: Ending, can_wait: bool) {
        self.moved_at = self.now;
        let can_wait = can_wait && ending != Ending::NeedsPerson;
        let carries = (self.setup.takes_reads || self.setup.takes_reached) && !self.setup.has_result;
        let can_wait = can_wait && carries && self.steps.len() == 1 && self.failure.is_none();
        let step = under_way(&mut self.steps, id);
        step.ending = Some(ending);
        step.state = if step.lease.is_granted { State::Ended } else { State::Queued };
        if matches!(ending, Ending::NoEffect | Ending::Error) {
            if !step.is_optional {
                self.fail(Cause::Error, Subject::Step(id));
            }
        } else if ending == Ending::Later {
            self.postpone(id);
        } else if ending == Ending::Paused {
            self.fail(if self.flags.is_handing_over { Cause::HandOver } else { Cause::Lease }, Subject::Step(id));
        } else if can_wait && !step.lease.is_granted && self.reads.len() < READS_MAX {
            self.reads.push(id);
            self.make_ready(id);
        } else if can_wait && step.lease.allows_start(self.now) {
            self.held = Some(Held { id, until: self.now + HOLD_MS, must_flush: false });
            self.make_ready(id);
        }
    }

    fn postpone(&mut self, id: Id) {
        let is_alone = self.steps.len() == 1 && self.failure.is_none();
        let can_travel = self.setup.takes_reached && is_alone && self.reads.len() < READS_MAX;
        let step = under_way(&mut self.steps, id);
        if step.is_enclosed {
            // The enclosing step can't end before it has this error.
            self.fail(Cause::Later, Subject::Step(id));
        } else if step.is_abandoned {
            self.abandoned(id);
        } else if step.lease.is_granted && !step.is_optional {
            step.state = State::Waiting;
        } else if step.is_read() && can_travel {
            // Its wait travels with the call's, unless another step begins.
            step.state = State::Waiting;
            self.settle();
        }
    }

    fn checked(&mut self, id: Id, finding: Finding, is_settled: bool, may_send: bool) {
        let step = under_way(&mut self.steps, id);
        let (report, ending) = match finding {
            Finding::Found => (Verb::CompleteChecked, Ending::Result),
            Finding::Refused if is_settled => (Verb::CompleteChecked, Ending::Refusal),
            Finding::NotFound if is_settled && !may_send => {
                (step.checked, step.state, self.moved_at) = (Some(Verb::ReleaseChecked), State::Ended, self.now);
                return;
            }
            Finding::NotFound | Finding::Undecided if may_send && step.lease.allows_start(self.now) => {
                return self.run(Subject::Step(id));
            }
            Finding::NotFound | Finding::Refused | Finding::Later => (Verb::Release, Ending::Later),
            Finding::NeedsPerson => (Verb::Suspend(Some(CallEnding::NeedsPerson)), Ending::NeedsPerson),
            Finding::Undecided => (Verb::Release, Ending::NoEffect),
        };
        step.checked = Some(report);
        self.ended(id, ending, false);
    }

    fn abandoned(&mut self, id: Id) {
        let Some(step) = find(&mut self.steps, id) else { return };
        if step.is_read() && step.ending == Some(Ending::Later) && self.failure.is_none() {
            (step.ending, self.moved_at) = (Some(Ending::Refusal), self.now);
            if step.state == State::Waiting {
                step.state = if step.lease.is_granted { State::Ended } else { State::Queued };
            }
        }
    }

    fn answered(&mut self, subject: Subject<Id>, answer: Answer) {
        let (write, sent_at) = self.writes.remove(&subject).expect("only a write in flight is answered");
        self.flags.is_invalid |= answer == Answer::Invalid && write.after.is_none();
        let answer = if answer == Answer::Invalid { Answer::Refused } else { answer };
        if !matches!(answer, Answer::InProgress(_)) {
            self.moved_at = self.now;
        }
        match (write.verb, subject) {
            (Verb::Replay, Subject::Step(id)) => self.reached.push(id),
            _ if matches!(answer, Answer::Lost | Answer::Refused) => {}
            _ => drop(self.reached.drain(..write.reached.len())),
        }
        if let Some(held) = self.held.as_mut().filter(|_| write.after.is_some() && answer == Answer::Refused) {
            // Either part may be at fault, so each goes alone.
            held.must_flush = true;
            if let Subject::Step(id) = subject {
                under_way(&mut self.steps, id).state = State::Queued;
            }
            return;
        }
        if let Some(held) = self.held.take_if(|held| write.after.is_some() || subject == Subject::Step(held.id)) {
            if answer == Answer::Lost {
                self.actions.push(Action::Queue(Write::alone(Subject::Step(held.id), Verb::Complete)));
            }
            if write.after.is_none() {
                if answer != Answer::Recorded {
                    self.fail(Cause::Store, subject);
                }
                return;
            }
        }
        match (subject, write.verb, answer) {
            (Subject::Call, ..) if self.setup.is_plain => self.plain_answered(write, answer, sent_at),
            (Subject::Call, ..) => self.call_answered(write, answer, sent_at),
            (Subject::Step(id), Verb::Claim, Answer::InProgress(wait_ms)) => self.block(id, wait_ms),
            (Subject::Step(id), Verb::Claim | Verb::Renew | Verb::Replay, _) => {
                self.claim_answered(id, &write, answer, sent_at)
            }
            (Subject::Step(id), ..) => self.report_answered(id, write, answer),
        }
    }

    fn renewed(&mut self, subject: Subject<Id>, answer: Answer, sent_at: Ms) {
        let lease = match subject {
            Subject::Call => self.flags.is_running.then_some(&mut self.lease),
            Subject::Step(id) => find(&mut self.steps, id)
                .filter(|step| matches!(step.state, State::Running | State::Waiting | State::Ended))
                .map(|step| &mut step.lease),
        };
        let Some(lease) = lease else { return };
        match answer {
            Answer::Leased(lease_ms) => lease.extend(sent_at, lease_ms, self.now, self.sleep),
            Answer::Lost => lease.renew_at = self.now + PAUSE_MS_MIN,
            _ => lease.last_start_at = 0,
        }
    }

    fn cancelled(&mut self, id: Id) {
        let Some(step) = find(&mut self.steps, id) else { return self.fail(Cause::Cancelled, Subject::Step(id)) };
        // Every attempt reacts to a result in the same way. It may not do so to a timer.
        let reacts_to = if mem::replace(&mut step.is_abandoned, true) { None } else { self.given };
        match (reacts_to, step.state) {
            (Some(_), state) if step.is_read() => match state {
                // The store wants a result for each step that it has granted.
                State::Running if step.lease.is_granted => self.run(Subject::Step(id)),
                State::Running | State::Queued if self.setup.takes_reads && is_new(&self.setup, id) => {
                    self.remove(id, Given::Nothing)
                }
                // An earlier attempt has been granted it.
                State::Running => step.state = State::Queued,
                State::Blocked { .. } if has_lost_race(&self.setup, step) => self.remove(id, Given::Nothing),
                _ => self.abandoned(id),
            },
            (Some(Given::Refusal), State::Queued | State::Blocked { .. } | State::Declined) => {
                self.remove(id, Given::Nothing);
            }
            (_, state) => {
                self.fail(Cause::Cancelled, Subject::Step(id));
                if state == State::Running {
                    self.ended(id, Ending::Error, false);
                }
            }
        }
    }

    fn returned(&mut self, end: Return) {
        (self.end, self.flags.has_left_steps) = (Some(end), !self.steps.is_empty());
        if end == Return::Interrupted {
            self.fail(Cause::Cancelled, Subject::Call);
        } else {
            // A task that was only created starts now.
            self.settle();
        }
    }

    fn slept(&mut self, ms: Ms) {
        self.sleep = Sleep { found_at: self.now, total_ms: self.sleep.total_ms + ms };
        let leases = self.steps.iter_mut().map(|step| &mut step.lease);
        leases.chain([&mut self.lease]).for_each(|lease| lease.shorten(self.now, ms));
    }

    fn tick(&mut self) {
        let now = self.now;
        if let Some(held) = self.held.filter(|held| now >= held.until && !self.must_wait()) {
            return self.send(Write::alone(Subject::Step(held.id), Verb::Complete));
        }
        let (subject, lease) = self.next_renewal();
        if lease.renew_at <= now {
            lease.renew_at = NEVER;
            self.actions.push(Action::Renew(subject));
        }
    }

    // Answers

    fn block(&mut self, id: Id, wait_ms: Ms) {
        let step = under_way(&mut self.steps, id);
        step.give_up_at = step.give_up_at.min(self.now.saturating_add(self.setup.patience_ms));
        step.state = match step.state {
            State::Claiming { is_overtaken: true } => State::Queued,
            _ => State::Blocked { until: self.now.saturating_add(wait_ms.max(PAUSE_MS_MIN)).min(step.give_up_at) },
        };
        if self.now >= step.give_up_at {
            self.fail(Cause::Store, Subject::Step(id));
        }
    }

    fn claim_answered(&mut self, id: Id, write: &Write<Id>, answer: Answer, sent_at: Ms) {
        // The others may have waited for this step.
        for other in &mut self.steps {
            let may_start = !has_lost_race(&self.setup, other);
            match &mut other.state {
                State::Claiming { is_overtaken } => *is_overtaken = true,
                State::Blocked { .. } if may_start => other.state = State::Queued,
                _ => {}
            }
        }
        // If somebody else has recorded it during this attempt, only the next one knows its place.
        let is_unplaced = !self.is_recorded(id) && !self.setup.has_result;
        let is_out_of_order = is_unplaced && self.flags.is_parallel && self.flags.has_new_result;
        let step = under_way(&mut self.steps, id);
        step.state = State::Queued;
        if let Answer::Leased(lease_ms) = answer {
            step.lease.extend(sent_at, lease_ms, self.now, self.sleep);
            self.reads.retain(|read| !write.reads.contains(read));
        }
        match answer {
            Answer::Leased(_) if step.ending == Some(Ending::Later) => step.state = State::Waiting,
            Answer::Leased(_) if step.ending.is_some() => step.state = State::Ended,
            Answer::Leased(_) if step.lease.allows_start(self.now) => self.run(write.subject),
            _ if write.verb == Verb::Renew => {
                (step.state, step.ending) = (State::Ended, Some(Ending::NoEffect));
                self.fail(Cause::Lease, write.subject);
            }
            Answer::Leased(_) => {
                step.rest(State::Late);
                self.send(Write::alone(write.subject, Verb::Renew));
            }
            Answer::Result | Answer::Refusal if is_out_of_order && !step.is_enclosed => {
                self.fail(Cause::Order, write.subject);
            }
            Answer::Result | Answer::Refusal => {
                step.ending = Some(if answer == Answer::Result { Ending::Result } else { Ending::Refusal });
                self.make_ready(id);
            }
            Answer::Held if step.is_optional => self.make_ready(id),
            _ => self.fail(Cause::Store, write.subject),
        }
    }

    fn report_answered(&mut self, id: Id, write: Write<Id>, answer: Answer) {
        let step = under_way(&mut self.steps, id);
        let goes_on = match write.verb {
            Verb::ReleaseChecked if answer == Answer::Recorded => {
                *step = Step { is_abandoned: step.is_abandoned, ..Step::new(id, step.kind, step.is_optional, false) };
                return;
            }
            Verb::Complete | Verb::CompleteChecked => answer == Answer::Recorded,
            _ => step.is_optional && answer != Answer::Lost,
        };
        if goes_on {
            return self.make_ready(id);
        }
        step.rest(State::Failed);
        if answer != Answer::Recorded {
            self.fail(Cause::Store, write.subject);
        } else if step.ending == Some(Ending::NeedsPerson) {
            // Not before, because a read had yet to be claimed.
            self.fail(Cause::Error, write.subject);
        }
        if answer == Answer::Lost {
            self.actions.push(Action::Queue(write));
        }
    }

    fn call_answered(&mut self, write: Write<Id>, answer: Answer, sent_at: Ms) {
        if let Answer::Leased(lease_ms) = answer {
            self.lease.extend(sent_at, lease_ms, self.now, self.sleep);
        }
        match (write.verb, answer) {
            (Verb::Renew, _) if self.lease.allows_start(self.now) => self.run(Subject::Call),
            (Verb::Renew, _) => {
                // A worker takes over when the lease ends.
                self.fail(Cause::Lease, Subject::Call);
                self.finish(Finish::Unknown);
            }
            (Verb::Suspend(_), Answer::Recorded) => self.finish(Finish::Pending),
            (Verb::Suspend(_), Answer::Freed) => self.finish(Finish::Freed),
            (Verb::Suspend(_), _) => {
                if answer == Answer::Lost {
                    // The caller gets `Pending`, so this must not free the key.
                    self.actions
                        .push(Action::Queue(Write::alone(Subject::Call, Verb::Suspend(Some(CallEnding::Keep)))));
                }
                self.finish(Finish::Unknown);
            }
            (_, Answer::Recorded) => self.finish(Finish::Result),
            _ => {
                self.fail(Cause::Store, Subject::Call);
                if answer == Answer::Lost {
                    self.actions.push(Action::Queue(write));
                    self.finish(Finish::Unknown);
                }
            }
        }
    }

    // What the function gets next

    /// Returns whether anything has changed.
    fn give_next(&mut self) -> bool {
        let has_failed = self.failure.is_some();
        for step in &mut self.steps {
            step.state = match step.state {
                State::Queued | State::Blocked { .. } if has_failed => State::Failed,
                State::Waiting if has_failed && step.lease.is_granted => State::Ended,
                State::Waiting if has_failed => {
                    self.reads.push(step.id);
                    State::Failed
                }
                state => state,
            };
            if State::DONE.contains(&step.state) && (step.is_enclosed || (has_failed && step.is_abandoned)) {
                let (id, is_error) = (step.id, step.state == State::Failed);
                self.give(id, is_error);
                return true;
            }
        }
        let (done, waits) = (self.first_in(&State::DONE), self.first_in(&[State::Waiting]).is_some());
        self.flags.is_barred &= waits;
        if done.is_none() && !waits {
            return false;
        }
        if self.flags.has_skipped
            && let Some(reached) = self.order.iter().position(|id| self.steps.iter().any(|step| step.id == *id))
        {
            // The others keep their order, and may still be reached.
            self.order.make_contiguous()[..=reached].rotate_right(1);
        }
        let first = self.steps.iter().position(|step| Some(&step.id) == self.order.front());
        if let Some(first) = first.filter(|at| self.steps[*at].state == State::Ready) {
            self.take_turn(first);
            return true;
        }
        let last = self.first_in(&[State::Declined]).or(done.filter(|_| has_failed));
        if last.is_some() || (waits && (first.is_some() || done.is_none())) {
            return self.give_last(last, first.is_some_and(|at| matches!(self.steps[at].state, State::Blocked { .. })));
        }
        let wait_ms = if self.flags.is_parallel { PARALLEL_ORDER_WAIT_MS } else { ORDER_WAIT_MS };
        if first.is_some() || self.flags.has_skipped || !self.has_waited(wait_ms) {
            return false;
        }
        // The store decides whether the call has diverged.
        self.flags.has_skipped = true;
        true
    }

    /// Once no other step can go on, gives a step's refusal or error, or ends the attempt for those that wait.
    fn give_last(&mut self, last: Option<Id>, is_replay_blocked: bool) -> bool {
        let can_start = !self.flags.is_barred && self.first_in(&[State::Queued]).is_some();
        let is_busy = is_replay_blocked || can_start || self.steps.iter().any(Step::is_moving);
        let wait_ms = if is_busy { STALL_MS } else { GRACE_MS * Ms::from(self.flags.is_parallel) };
        if !self.flags.is_stalled && !self.has_waited(wait_ms) {
            return false;
        }
        self.flags.is_stalled |= is_busy;
        let waiting = self.first_in(&[State::Waiting]);
        let effect_waits = self.steps.iter().any(|step| step.state == State::Waiting && !step.is_read());
        if let Some(id) = waiting.filter(|_| last.is_none() || is_busy || effect_waits) {
            self.fail(Cause::Later, Subject::Step(id));
        } else if let Some(id) = last {
            if is_busy {
                // No undo can start now.
                self.fail(Cause::Stalled, Subject::Step(id));
            }
            self.flags.is_barred = waiting.is_some();
            let is_error = under_way(&mut self.steps, id).state != State::Declined;
            self.give(id, is_error);
        }
        true
    }

    fn first_in(&self, states: &[State]) -> Option<Id> {
        self.steps.iter().find(|step| states.contains(&step.state)).map(|step| step.id)
    }

    /// Gives the result that is next in the order. A refusal goes on waiting, behind the earlier refusals.
    fn take_turn(&mut self, at: usize) {
        let Step { id, ending, is_optional, .. } = self.steps[at];
        if ending != Some(Ending::Refusal) || is_optional {
            return self.give(id, false);
        }
        self.steps[at].state = State::Declined;
        self.steps[at..].rotate_left(1);
        self.order.pop_front();
        self.settle();
    }

    fn make_ready(&mut self, id: Id) {
        let step = under_way(&mut self.steps, id);
        step.rest(State::Ready);
        if !step.is_enclosed && !self.order.contains(&id) {
            self.order.push_back(id);
            self.flags.has_new_result |= !self.is_recorded(id);
        }
    }

    fn give(&mut self, id: Id, is_error: bool) {
        let given = match under_way(&mut self.steps, id) {
            _ if is_error => Given::Error,
            Step { is_optional: true, .. } => Given::Nothing,
            Step { ending: Some(Ending::Refusal), .. } => Given::Refusal,
            _ => Given::Result,
        };
        self.remove(id, given);
        if self.flags.is_parallel && self.setup.settles {
            self.given = Some(given);
            self.settle();
        }
    }

    fn remove(&mut self, id: Id, given: Given) {
        self.steps.retain(|step| step.id != id);
        self.order.retain(|other| *other != id);
        self.moved_at = self.now;
        self.actions.push(Action::Give(id, given));
    }

    // What the store gets next

    /// Reports come first, then replays, and then new steps. Returns whether anything has changed.
    fn write_next(&mut self) -> bool {
        if let Some(held) = self.held.filter(|held| held.must_flush) {
            self.send(Write::alone(Subject::Step(held.id), Verb::Complete));
            return true;
        }
        let mut queued = Vec::new();
        for at in 0..self.steps.len() {
            if let State::Blocked { until } = self.steps[at].state
                && self.has_come(until)
            {
                self.steps[at].state = State::Queued;
            }
            let step = &self.steps[at];
            match step.state {
                State::Ended => {
                    self.send(Write::alone(Subject::Step(step.id), step.report()));
                    return true;
                }
                State::Queued if self.flags.is_barred => {}
                State::Queued if self.flags.is_handing_over && !step.is_enclosed && step.ending.is_none() => {
                    self.fail(Cause::HandOver, Subject::Step(step.id));
                    return true;
                }
                State::Queued => queued.push(step.id),
                _ => {}
            }
        }
        if queued.is_empty() {
            return self.flags.is_running && self.end.is_some_and(|end| self.close(end));
        }
        let replays: Vec<_> = queued.iter().copied().filter(|id| self.setup.results.contains(id)).collect();
        for id in &replays {
            under_way(&mut self.steps, *id).state = State::Claiming { is_overtaken: false };
            self.send(Write::alone(Subject::Step(*id), Verb::Replay));
        }
        if !replays.is_empty() {
            return true;
        }
        if self.held.is_some() || !self.reads.is_empty() || !self.reached.is_empty() {
            queued.truncate(1);
        }
        if queued.iter().any(|id| self.is_recorded(*id)) {
            queued.retain(|id| self.is_recorded(*id));
        }
        for id in queued {
            under_way(&mut self.steps, id).state = State::Claiming { is_overtaken: false };
            self.send(self.carrying(Subject::Step(id), Verb::Claim));
        }
        true
    }

    fn close(&mut self, end: Return) -> bool {
        let waits_for_steps = end != Return::Interrupted && !self.flags.is_closed;
        if waits_for_steps && (!self.steps.is_empty() || (self.flags.has_left_steps && !self.has_waited(GRACE_MS))) {
            return false;
        }
        self.flags.is_closed = true;
        if end != Return::Result {
            self.fail(Cause::Error, Subject::Call);
        } else if let Some(id) = self.expected {
            self.fail(Cause::Skipped, Subject::Step(id));
        }
        match (self.failure, &mut self.held) {
            (None, _) if self.setup.has_result => self.finish(Finish::Result),
            (Some(_), _) if self.setup.has_result => self.finish(Finish::Pending),
            (None, _) => self.send(self.carrying(Subject::Call, Verb::Complete)),
            (Some(_), Some(held)) if !self.setup.takes_reached => held.must_flush = true,
            (Some((cause, _)), _) => {
                let ending = match cause {
                    _ if self.flags.is_invalid || cause == Cause::Skipped => Some(CallEnding::Hold),
                    Cause::HandOver => Some(CallEnding::HandOver),
                    Cause::Later => Some(CallEnding::Wait),
                    Cause::Stalled | Cause::Order => Some(CallEnding::Keep),
                    _ => (end == Return::Code).then_some(CallEnding::Hold),
                };
                let mut write = self.carrying(Subject::Call, Verb::Suspend(ending));
                write.reads.retain(|_| ending == Some(CallEnding::Wait) && self.setup.takes_reached);
                self.send(write);
            }
        }
        true
    }

    fn finish(&mut self, finish: Finish) {
        (self.flags.is_closed, self.flags.is_running, self.lease.renew_at) = (true, false, NEVER);
        self.actions.push(Action::Finish(finish));
    }

    fn must_wait(&self) -> bool {
        self.flags.is_settling || !self.writes.is_empty()
    }

    fn carrying(&self, subject: Subject<Id>, verb: Verb) -> Write<Id> {
        Write {
            subject,
            verb,
            after: self.held.map(|held| held.id),
            reads: self.reads.clone(),
            reached: self.reached.clone(),
        }
    }

    fn send(&mut self, write: Write<Id>) {
        self.writes.insert(write.subject, (write.clone(), self.now));
        self.actions.push(Action::Send(write));
    }

    fn run(&mut self, subject: Subject<Id>) {
        match subject {
            Subject::Call => self.flags.is_running = true,
            Subject::Step(id) => under_way(&mut self.steps, id).state = State::Running,
        }
        self.actions.push(Action::Run(subject));
    }

    fn settle(&mut self) {
        if self.setup.settles {
            self.flags.is_settling = true;
            self.actions.push(Action::Settle);
        }
    }

    /// A step's failure replaces a wait, because the call must then be tried again soon.
    fn fail(&mut self, cause: Cause, subject: Subject<Id>) {
        let ends_wait = matches!((cause, subject), (Cause::Error | Cause::Store, Subject::Step(_)));
        if self.failure.is_none_or(|(first, _)| first == Cause::Later && ends_wait) {
            self.failure = Some((cause, subject));
        }
    }

    fn next_renewal(&mut self) -> (Subject<Id>, &mut Lease) {
        match self.steps.iter_mut().min_by_key(|step| step.lease.renew_at) {
            Some(step) if step.lease.renew_at < self.lease.renew_at => (Subject::Step(step.id), &mut step.lease),
            _ => (Subject::Call, &mut self.lease),
        }
    }

    fn is_recorded(&self, id: Id) -> bool {
        self.setup.order.contains(&id)
    }

    /// Whether nothing has moved for so long.
    fn has_waited(&mut self, ms: Ms) -> bool {
        self.has_come(self.moved_at + ms)
    }

    /// Asks for a tick at this time, unless it has come.
    fn has_come(&mut self, time: Ms) -> bool {
        if self.now < time {
            self.wake_at = self.wake_at.min(time);
        }
        self.now >= time
    }
}

/// Whether the call got its result without this read. The store would refuse its claim.
fn has_lost_race<Id: Copy + Ord>(setup: &Setup<Id>, step: &Step<Id>) -> bool {
    setup.has_result && step.is_read() && !setup.order.contains(&step.id)
}

fn is_new<Id: Eq>(setup: &Setup<Id>, id: Id) -> bool {
    !setup.earlier.contains(&id) && !setup.order.contains(&id)
}

fn find<Id: Eq>(steps: &mut [Step<Id>], id: Id) -> Option<&mut Step<Id>> {
    steps.iter_mut().find(|step| step.id == id)
}

fn under_way<Id: Eq>(steps: &mut [Step<Id>], id: Id) -> &mut Step<Id> {
    find(steps, id).expect("a step stays until it is given to the function")
}
