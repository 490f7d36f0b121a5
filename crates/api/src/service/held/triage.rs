//! Decides whether a record needs a person, and which actions will work. The console, the command line and the metrics
//! all show this decision, which `attention` remembers.
//!
//! A request needs a person if it or one of its steps does.

use std::{iter::successors, sync::Arc};

use semel_core::id::Time;
use semel_records::{
    data::{
        Function, Head, Held, LapseRule, NESTED_CALLS_MAX, Name, OnFailure, RecordRef, Role, Standing, Stored,
        WHILE_OPEN,
    },
    rules::{
        State,
        call::{attempts, correction, held, links, steps},
        key::{in_flight::owner_may_act_ms, read, repeat},
        restore::{lost_items, other_names},
    },
};

use super::known::Known;

/// A record that only a caller's retry can finish needs a person if none has come for this long, ms.
const RETRY_WAIT_MS: u64 = 15 * 60_000;

/// How often a call is judged if the calls inside it may change without notice, ms.
const INNER_CALLS_RECHECK_MS: u64 = 30_000;

/// Who must act before a record can finish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitsFor {
    /// A worker takes the call.
    Worker,
    /// Its caller's retry.
    Retry,
    /// An operator.
    Person {
        /// When it began to need one.
        since: Time,
    },
}

impl WaitsFor {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Worker => "worker",
            Self::Retry => "retry",
            Self::Person { .. } => "person",
        }
    }

    fn held_since(self) -> Option<Time> {
        if let Self::Person { since } = self { Some(since) } else { None }
    }
}

/// What a person can do. The words are described in `records.proto`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Record that it has happened.
    Completed,
    /// Record that it has not happened.
    NoEffect,
    /// Record a refusal.
    Declined,
    /// Replace the value that a verdict gave a step, once no attempt runs.
    Correct,
    /// Let the call go on.
    Continue,
    /// Let it go on without the steps that its code no longer reaches.
    SkipSteps,
    /// Let it go on, and run the items that a restore may have lost.
    RunItems,
    /// Let it go on, and hold each of those items.
    HoldItems,
    /// Hold the call.
    Stop,
}

impl Action {
    /// The word on the wire.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Completed => "completed",
            Self::NoEffect => "no_effect",
            Self::Declined => "declined",
            Self::Correct => "correct",
            Self::Continue => "continue",
            Self::SkipSteps => "skip_steps",
            Self::RunItems => "run_items",
            Self::HoldItems => "hold_items",
            Self::Stop => "stop",
        }
    }
}

/// The decision on one record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Triage {
    /// None once it has finished, and while it is running unless it is held too.
    pub waits_for: Option<WaitsFor>,
    /// What will work now.
    pub actions: Vec<Action>,
    /// When a person can say that it did not happen, if that only waits for a request that may be in flight.
    pub no_effect_at: Option<Time>,
    /// Whether it is a call that keeps failing after a verdict. Its steps that offer [`Action::Correct`] are the likely cause.
    pub fails_after_verdict: bool,
}

impl Triage {
    pub(crate) fn of(state: &impl State, known: &Known, record: &RecordRef, head: &Head, now: Time) -> Self {
        let subject = Subject { state, known, record, head, now };
        let mut triage = Self {
            waits_for: subject.waits_for(),
            fails_after_verdict: subject.fails_after_verdict(),
            ..Self::default()
        };
        if triage.waits_for.is_some() && subject.takes_verdict() {
            subject.add_verdicts(&mut triage);
        }
        if correction::is_possible(state, record, head, now) {
            triage.actions.push(Action::Correct);
        }
        subject.add_steering(&mut triage.actions);
        triage
    }

    /// Whether it waits for a person.
    pub fn needs_person(&self) -> bool {
        matches!(self.waits_for, Some(WaitsFor::Person { .. }))
    }

    /// Whether this action will work now.
    pub fn offers(&self, action: Action) -> bool {
        self.actions.contains(&action)
    }

    /// R79: whether it is a call that waits to be told what becomes of the items that a restore may have lost.
    pub fn has_unknown_items(&self) -> bool {
        self.offers(Action::HoldItems)
    }
}

/// The decision on a request and its steps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Judgement {
    /// Those of its records that need a person, each with the time since when.
    pub held: Vec<(Time, RecordRef)>,
    /// When that may change without a write.
    pub changes_at: Option<Time>,
    /// For an inner call that needs a person: the [`outermost`] call, as a part of which it counts.
    pub outer: Option<RecordRef>,
    /// For an item that needs a person: its step.
    pub step: Option<RecordRef>,
}

/// The outermost call that waits for this one between attempts. Of several outer calls, the one that has waited longest
/// counts. None if no call does, or if they wait for each other.
pub(crate) fn outermost(state: &impl State, call: &RecordRef) -> Option<RecordRef> {
    let outer_of = |inner: &RecordRef| {
        let is_waiting = |outer: &RecordRef| {
            state.load(outer).is_some_and(|head| {
                let mut links = head.terms.links().iter().filter(|(_, link)| link.call == Some(Name::of(inner)));
                let is_skipped = links.any(|(step, _)| head.terms.path.waived.contains(step));
                head.terms.is_call() && !matches!(head.stored, Stored::Completed(..)) && !is_skipped
            })
        };
        let head = state.load(inner).filter(|head| !matches!(head.stored, Stored::Completed(..)))?;
        head.terms.progress()?.waiters.iter().map(|outer| outer.within(&inner.tenant)).find(is_waiting)
    };
    let mut chain: Vec<_> = successors(outer_of(call), outer_of).take(NESTED_CALLS_MAX).collect();
    (chain.len() < NESTED_CALLS_MAX).then(|| chain.pop())?
}

/// The request that a record is or belongs to.
pub(crate) fn request_of(state: &impl State, record: &RecordRef, now: Time) -> RecordRef {
    let known = &Known::default();
    let request =
        read::head(state, record, now).and_then(|head| Subject { state, known, record, head: &head, now }.request());
    request.map_or_else(|| record.clone(), |(request, _)| request)
}

/// When the decision on a record or one of its open steps may next change without a write.
pub(crate) fn next_change(state: &impl State, record: &RecordRef) -> Option<Time> {
    let now = state.globals().time;
    let head = read::head(state, record, now)?;
    let subject = Subject { state, known: &Known::default(), record, head: &head, now };
    let steps = head.terms.started().iter().filter_map(|step| subject.load(step.name));
    let changes = |one: &Subject<'_, _>| one.deadlines().into_iter().chain([one.in_flight_until()]);
    let times = steps.flat_map(|step| changes(&subject.other(&step))).chain(changes(&subject));
    times.flatten().filter(|at| *at > now).min()
}

/// The end of a lease that an earlier release has granted with `on_lapse = retake`. No event tells of its lapse.
pub(crate) fn retake_lease_end(head: &Head) -> Option<Time> {
    let Stored::InProgress(grant) = &head.stored else { return None };
    (grant.on_lapse == LapseRule::Retake).then_some(grant.deadline)
}

pub(crate) fn judge(state: &impl State, record: &RecordRef, now: Time) -> Judgement {
    let Some(head) = read::head(state, record, now) else { return Judgement::default() };
    let request = Subject { state, known: &Known::default(), record, head: &head, now };
    let exists = request.standing().present().is_some();
    let steps = head.terms.all_steps().filter(|_| exists).filter_map(|step| request.load(step));
    let steps: Vec<_> = steps.filter(|(_, step)| step.terms.step_of == Some(Name::of(record))).collect();
    let members = || steps.iter().map(|step| request.other(step)).chain([Subject { ..request }]);
    let held = members().filter_map(|one| Some((one.waits_for()?.held_since()?, one.record.clone())));
    let held: Vec<_> = held.collect();
    let is_subscribed = |(_, inner): &(RecordRef, Arc<Head>)| {
        held.is_empty() && inner.terms.progress().is_some_and(|it| it.waiters.contains(&Name::of(record)))
    };
    let may_miss_change = !links::awaited(state, &record.tenant, &head.terms, now).iter().all(is_subscribed);
    let times = members().flat_map(|one| one.deadlines()).flatten();
    let changes_at = times.chain(may_miss_change.then(|| now.plus_ms(INNER_CALLS_RECHECK_MS)));
    let outer = (!held.is_empty()).then(|| outermost(state, record)).flatten();
    let step = head.terms.item().filter(|_| !held.is_empty()).map(|item| item.step.within(&record.tenant));
    Judgement { changes_at: changes_at.filter(|at| *at > now).min(), held, outer, step }
}

struct Subject<'a, S> {
    state: &'a S,
    known: &'a Known,
    record: &'a RecordRef,
    head: &'a Head,
    now: Time,
}

impl<S: State> Subject<'_, S> {
    fn standing(&self) -> Standing<'_> {
        Standing::of(Some(self.head), self.now, self.state.globals())
    }

    fn held(&self) -> Option<Held> {
        held::shown(self.state, self.record, self.head, self.now)
    }

    /// The same for the call of a step.
    fn held_as_known(&self) -> Option<Held> {
        self.known.held.of(self.record, || self.held())
    }

    /// R57: whether it is a call that seems to kill its process. Workers still try it.
    fn keeps_lapsing(&self) -> bool {
        attempts::lapses(self.state, &self.record.tenant, self.head, self.now) >= attempts::LAPSES_LISTED
    }

    /// R90: whether it is a call that seems to fail on the value of a verdict. Workers still try it.
    fn fails_after_verdict(&self) -> bool {
        correction::is_called_for(self.state, self.record, self.head, self.now)
    }

    fn load(&self, name: Name) -> Option<(RecordRef, Arc<Head>)> {
        let record = name.within(&self.record.tenant);
        read::head(self.state, &record, self.now).map(|head| (record, head))
    }

    fn other<'b>(&'b self, (record, head): &'b (RecordRef, Arc<Head>)) -> Subject<'b, S> {
        Subject { state: self.state, known: self.known, record, head, now: self.now }
    }

    /// The request of a step. One that doesn't list the step is a later one with the same key.
    fn request(&self) -> Option<(RecordRef, Arc<Head>)> {
        let request = self.load(self.head.terms.step_of?)?;
        let lists_it = request.1.terms.all_steps().any(|step| step == Name::of(self.record));
        (lists_it && self.other(&request).standing().present().is_some()).then_some(request)
    }

    /// The times at which a record may come to need a person without a write. What awaits a retry always has one.
    fn deadlines(&self) -> [Option<Time>; 4] {
        let Self { state, record, head, now, .. } = *self;
        let is_failed = matches!(self.standing(), Standing::Indeterminate { .. });
        let awaits_retry = is_failed && self.own_wait() == Some(WaitsFor::Retry);
        let retry_at = |since: Time| Some(since.plus_ms(RETRY_WAIT_MS + 1)).filter(|at| *at > now);
        [
            self.standing().since().filter(|_| awaits_retry).map(|since| retry_at(since).unwrap_or(WHILE_OPEN)),
            is_failed.then(|| repeat::outlook(state, record, head, now)?.resend_until).flatten(),
            head.terms.function.as_ref().and_then(Function::overdue_at),
            retake_lease_end(head),
        ]
    }

    /// When a failed attempt can no longer take effect, so that more verdicts are possible.
    fn in_flight_until(&self) -> Option<Time> {
        matches!(self.standing(), Standing::Indeterminate { .. })
            .then(|| self.now.plus_ms(owner_may_act_ms(self.state, self.record, self.head, self.now)))
    }

    fn waits_for(&self) -> Option<WaitsFor> {
        // A request that has its result has no required step open.
        let is_open = self.standing().is_open();
        let steps = self.head.terms.started().iter().filter(|step| is_open || step.is_optional);
        let of_steps = steps.filter_map(|step| self.other(&self.load(step.name)?).own_wait());
        let own = self.own_wait();
        let since = of_steps.chain(own).filter_map(WaitsFor::held_since).min();
        since.map(|since| WaitsFor::Person { since }).or(own)
    }

    /// Leaves out the steps that the record can go on without.
    fn own_wait(&self) -> Option<WaitsFor> {
        let (standing, terms) = (self.standing(), &self.head.terms);
        let since = standing.since()?;
        if let Standing::InProgress { grant, .. } = standing
            && self.held().is_none()
            && !self.keeps_lapsing()
            && !self.fails_after_verdict()
        {
            return standing.is_abandoned(self.state.globals()).then_some(WaitsFor::Person { since: grant.deadline });
        }
        match (self.held(), terms.role()) {
            // Workers keep trying these, and every attempt resets the record's own time.
            (Some(Held::Diverged | Held::Restored | Held::Code), Role::Call(call)) => {
                return Some(WaitsFor::Person { since: call.since });
            }
            (Some(_), _) => return Some(WaitsFor::Person { since }),
            (None, Role::Call(call)) if self.keeps_lapsing() || self.fails_after_verdict() => {
                return Some(WaitsFor::Person { since: call.since });
            }
            (None, Role::Call(_)) => return Some(WaitsFor::Worker),
            (None, _) if !standing.is_open() => return None,
            (None, _) => {}
        }
        let runs_at = repeat::outlook(self.state, self.record, self.head, self.now).and_then(|next| next.runs_at);
        let request = self.request();
        Some(match request.as_ref().map(|request| self.other(request)) {
            _ if runs_at.is_none() => WaitsFor::Person { since },
            Some(call) if call.head.terms.is_call() => {
                // A call that has its result is listed only through its open steps.
                let keeps_lapsing = || self.known.keeps_lapsing.of(call.record, || call.keeps_lapsing());
                let is_held = !call.standing().is_open() && (call.held_as_known().is_some() || keeps_lapsing());
                if is_held { WaitsFor::Person { since } } else { WaitsFor::Worker }
            }
            Some(request) if matches!(request.standing(), Standing::InProgress { .. }) => WaitsFor::Retry,
            _ if steps::is_passed_over(self.state, self.record, terms, self.now) => WaitsFor::Person { since },
            None if self.now.since_ms(since) > RETRY_WAIT_MS => WaitsFor::Person { since },
            _ => WaitsFor::Retry,
        })
    }

    /// A verdict on what a worker is about to run would race with it, so such a call must be stopped first.
    fn takes_verdict(&self) -> bool {
        let is_open = |name| self.load(name).is_some_and(|step| self.other(&step).standing().is_open());
        let is_left_alone = match self.own_wait() {
            Some(WaitsFor::Worker) => self.request().is_some_and(|call| {
                self.other(&call).held_as_known().is_some_and(|held| match held {
                    Held::Step(step) => step == Name::of(self.record),
                    held => held != Held::InnerCall,
                })
            }),
            wait => wait.is_some(),
        };
        let standing = self.standing();
        is_left_alone
            && (matches!(standing, Standing::Indeterminate { .. }) || standing.is_abandoned(self.state.globals()))
            && !self.head.terms.started().iter().any(|step| !step.is_optional && is_open(step.name))
            && self.head.terms.items().is_none_or(|items| items.open == 0)
            && !other_names::holds_an_open_step(self.state, self.record, self.head, self.now)
            && !links::awaits_inner_call(self.state, self.record, &self.head.terms, self.now)
    }

    fn add_verdicts(&self, triage: &mut Triage) {
        let terms = &self.head.terms;
        triage.actions.push(Action::Completed);
        if terms.started().is_empty()
            && !terms.has_waited()
            && terms.items().is_none_or(|items| items.finished() == 0)
            && !links::has_inner_call(self.state, self.record, terms, self.now)
        {
            match owner_may_act_ms(self.state, self.record, self.head, self.now) {
                0 if steps::is_passed_over(self.state, self.record, terms, self.now) => {}
                0 => triage.actions.push(Action::NoEffect),
                wait_ms => triage.no_effect_at = Some(self.now.plus_ms(wait_ms)),
            }
        }
        // Any other request may be run by code that doesn't know refusals.
        if terms.is_call()
            || terms.item().is_some()
            || self.request().is_some_and(|(_, request)| request.terms.is_call())
        {
            triage.actions.push(Action::Declined);
        }
    }

    /// R80: whether a step has asked for a person, and `continue` would let it or its check run again.
    fn could_run_again(&self, step: Name) -> bool {
        self.load(step).filter(|(_, head)| head.terms.needs_person && self.head.terms.is_call()).is_some_and(
            |(_, head)| {
                head.terms.check.is_some() || head.terms.recovery.is_some_and(|it| it.on_failure != OnFailure::Hold)
            },
        )
    }

    fn add_steering(&self, actions: &mut Vec<Action>) {
        let terms = &self.head.terms;
        if !terms.has_steps() {
            return;
        }
        let (held, is_stopped) = (self.held(), terms.function.as_ref().map(|call| call.is_stopped));
        let skips = held == Some(Held::Diverged) || !terms.path.diverged.is_empty();
        if !skips && lost_items::awaits_decision(self.state, self.head) {
            actions.extend([Action::RunItems, Action::HoldItems]);
        } else if is_stopped == Some(true)
            || terms.all_steps().any(|step| self.could_run_again(step))
            || held::awaits_optional_steps(self.state, self.record, self.head, self.now)
            || matches!(held, Some(Held::Diverged | Held::Overdue | Held::Restored | Held::Code))
            || (held.is_none() && self.keeps_lapsing())
        {
            actions.push(if skips { Action::SkipSteps } else { Action::Continue });
        }
        if is_stopped == Some(false) {
            actions.push(Action::Stop);
        }
    }
}
