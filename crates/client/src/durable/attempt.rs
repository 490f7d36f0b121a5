//! One attempt at a call, which carries out the protocol's actions.
//!
//! Any task may report an event, and nothing waits under the lock. Writes and the timer have tasks of their own, so a
//! step whose future is not polled delays no other step, and keeps its lease.

use std::{
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    mem,
    panic::AssertUnwindSafe,
    pin::pin,
    sync::{Arc, Weak},
    task::{Context, Poll, Waker},
};

use futures_util::{FutureExt, future::BoxFuture};
use semel_core::refusal::{Code, Refusal};
use semel_proto::v1;
use tokio::{sync::oneshot, time::Instant};
use tracing::{Instrument, Span};

use super::worker::Slot;
use crate::{
    CallError, Done, Error, Later, NoEffect, Outcome, StepError, StepFailure,
    attempt::{
        Clocks, Driver, Id, Machine, OutcomeLabels, Owner,
        protocol::{Action, Cause, Event, Finish, Given, Rejection, Return, Setup, Subject},
    },
    transport::{
        link::{Link, ms},
        status::explain_loss,
        telemetry::Measurement,
    },
    values::results::{
        call_error::{OpenCall, Panicked},
        watching_refusals,
    },
};

/// The name of the step that stands for an inner call.
pub(super) const LINK: &str = "semel.call";
/// The polls in which the code after a result reaches its next step. Each combinator between may take one or two.
const TURNS: u8 = 16;

tokio::task_local! {
    /// The attempt whose code is being polled, and the step whose function that is.
    pub(super) static CURRENT: (Arc<Attempt>, Option<Id>);
}

/// Who runs an attempt, which decides when it hands over.
#[derive(Clone, Copy)]
pub(super) enum Runner {
    Caller,
    /// With the deadline of a single pass.
    Worker(Option<Instant>),
}

/// A call's claim, and the answer that has granted it.
pub(super) struct Granted {
    pub(super) claim: v1::ClaimRequest,
    pub(super) grant: v1::ClaimAnswer,
    pub(super) sent_at: Clocks,
    /// The worker's slot that this call has, or the one that it is inside.
    pub(super) slot: Weak<Slot>,
}

pub(crate) struct Attempt {
    pub(crate) link: Arc<Link>,
    pub(super) runner: Runner,
    /// The call's record, as the grant has located it.
    pub(super) record: v1::RecordId,
    pub(super) call: Granted,
    pub(super) labels: OutcomeLabels,
    driver: Driver<State>,
}

pub(crate) struct State {
    pub(super) machine: Machine,
    /// Each step's place in `lanes`.
    pub(super) ids: BTreeMap<(String, String), Id>,
    /// Also of the steps that are recorded, and that this attempt has yet to reach.
    pub(super) lanes: Vec<Lane>,
    /// The outcomes that the grant has brought, until they are replayed.
    pub(super) results: BTreeMap<Id, v1::Outcome>,
    /// Its error is the first one that is no step's.
    pub(super) call: Lane,
    pub(super) sent_labels: BTreeMap<String, String>,
    /// How many replaced values of labels the store has.
    pub(super) sent_replaced: usize,
    /// The name of the last step that `added` was asked about, and the answer.
    pub(super) added: (String, bool),
    /// The answer to the call's report.
    pub(super) answer: v1::OwnerAnswer,
    /// A refusal which says that this attempt no longer owns a record.
    pub(super) loss: Option<Error>,
    /// The first step that was dropped without a poll.
    pub(super) unawaited: Option<String>,
    pub(super) has_refusal: bool,
    /// How to fix the code, if the error's type has no room for that.
    pub(super) advice: Option<String>,
    turns: u8,
}

/// What the driver keeps of a step, or of the call itself.
#[derive(Default)]
pub(super) struct Lane {
    /// Set once the function has reached the step.
    pub(super) claim: Option<v1::ClaimRequest>,
    pub(super) grant: v1::ClaimAnswer,
    pub(super) outcome: Option<Outcome>,
    pub(super) error: Option<StepError>,
    pub(super) no_effect: Option<NoEffect>,
    /// The reason of its `NeedsPerson`.
    pub(super) needs_person: Option<String>,
    /// Why it waits. If it is abandoned, its `outcome` is recorded instead.
    pub(super) later: Option<Later>,
    /// The wait of a call that its function has made.
    pub(super) inner_wait: Option<Later>,
    /// It has got the refusal of a step beside it.
    pub(super) is_abandoned: bool,
    pub(super) is_dropped: bool,
    /// Its function is known to have stopped, although it was dropped.
    pub(super) has_panicked: bool,
    /// The result of its `run` event.
    pub(super) result: Option<&'static str>,
    pub(super) receipt_fence: Option<u64>,
    pub(super) is_fenced: bool,
    /// Its future answers [`Turn::Unknown`].
    pub(super) reads_receipts: bool,
    pub(super) turns: VecDeque<Turn>,
    waker: Option<Waker>,
}

/// What a lane's future does next.
pub(super) enum Turn {
    Run,
    /// The step is held, and its receipt may settle that. Dropping the sender says that this was tried.
    #[cfg_attr(not(feature = "postgres"), allow(dead_code, reason = "only a transaction has a receipt"))]
    Unknown(v1::RecordId, oneshot::Sender<()>),
    Give(Given),
    Finish(Finish),
}

impl Lane {
    pub(super) fn name(&self) -> &str {
        self.claim.as_ref().and_then(|claim| claim.record.as_ref()).map_or("", |record| &record.operation)
    }

    pub(super) fn is_read(&self) -> bool {
        let is_required = |of: &v1::StepOf| !of.optional() && of.link.is_none() && !of.each();
        self.claim
            .iter()
            .any(|it| it.on_failure() == v1::OnFailure::Retry && it.step_of.as_deref().is_some_and(is_required))
    }

    pub(super) fn push(&mut self, turn: Turn) {
        self.turns.push_back(turn);
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    pub(super) fn poll_turn(&mut self, cx: &Context<'_>) -> Poll<Turn> {
        self.waker = Some(cx.waker().clone());
        self.turns.pop_front().map_or(Poll::Pending, Poll::Ready)
    }
}

impl State {
    pub(super) fn id_of(&mut self, record: &v1::RecordId) -> Id {
        *self.ids.entry((record.operation.clone(), record.key.clone())).or_insert_with(|| {
            self.lanes.push(Lane::default());
            self.lanes.len() - 1
        })
    }

    pub(super) fn lane(&mut self, subject: Subject<Id>) -> &mut Lane {
        match subject {
            Subject::Call => &mut self.call,
            Subject::Step(id) => &mut self.lanes[id],
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.machine.protocol.failure().is_some()
    }

    /// Takes back a success that came before this step's refusal. Returns whether there was one.
    fn refuse_unseen(&mut self, id: Id) -> bool {
        let is_open = !self.lanes[id].is_dropped && !self.has_failed();
        let has_succeeded = self.call.outcome.take_if(|outcome| is_open && !outcome.is_declined()).is_some();
        if has_succeeded {
            let problem = "it was declined after its function had returned; await its task, or use steps.map";
            self.call.error = Some(StepError::misuse(self.lanes[id].name(), problem));
        }
        has_succeeded
    }

    /// The error that has ended the attempt.
    pub(super) fn failure(&self) -> Option<StepError> {
        let (cause, subject) = self.machine.protocol.failure()?;
        let lane = match subject {
            Subject::Step(id) if cause != Cause::Misuse => &self.lanes[id],
            _ => &self.call,
        };
        let interrupted = |why| StepError::semel(lane.name(), Refusal::new(Code::Unavailable, why).into());
        Some(match (cause, &lane.error) {
            (Cause::Skipped, _) => StepError::misuse(
                &self.added.0,
                "steps.added was true, but the function has ended without this step; ask only if it comes next",
            ),
            (Cause::HandOver, _) => interrupted("this process is shutting down"),
            (Cause::Order, _) => interrupted("a step's result arrived from an earlier attempt"),
            (Cause::Stalled, _) => interrupted("a refusal has waited too long for a step beside it"),
            (Cause::Cancelled, _) => interrupted(
                "a step panicked or was dropped; use steps.map for select!, and put time-outs inside the step",
            ),
            (Cause::Lease, _) | (_, None) => StepError::semel(lane.name(), Error::LeaseSpent),
            (_, Some(error)) => error.copy(),
        })
    }
}

impl Attempt {
    pub(super) fn new(link: &Arc<Link>, runner: Runner, call: Granted, span: Span) -> Arc<Self> {
        let record =
            crate::values::done::answering_record(&call.grant).or(call.claim.record.clone()).unwrap_or_default();
        let (grant, options) = (&call.grant, &link.options);
        let (mut ids, mut links) = (BTreeMap::new(), Vec::new());
        for step in grant.order.iter().chain(grant.earlier_steps.iter().filter(|step| step.operation == LINK)) {
            let id = ids.len();
            if *ids.entry((step.operation.clone(), step.key.clone())).or_insert(id) == id && step.operation == LINK {
                links.push(id);
            }
        }
        let mut earlier = Vec::new();
        for step in &grant.begun_steps {
            let id = ids.len();
            earlier.push(*ids.entry((step.operation.clone(), step.key.clone())).or_insert(id));
        }
        let id_of = |step: &v1::RecordId| ids.get(&(step.operation.clone(), step.key.clone())).copied();
        let result = |step: &v1::StepReplay| Some((id_of(step.record.as_ref()?)?, step.outcome.clone()?));
        let results: BTreeMap<_, _> = grant.results.iter().filter_map(result).collect();
        let setup = Setup {
            earlier,
            results: results.keys().copied().collect(),
            open_reads: grant.open_reads.iter().filter_map(id_of).collect(),
            may_lack_steps: grant.may_lack_steps(),
            order: (0..grant.order.len()).collect(),
            // The test kit's faults apply to claims, and to reports that are sent alone.
            takes_reads: grant.takes_reads() && !options.is_test_kit(),
            takes_reached: grant.takes_reached() && !options.is_test_kit(),
            has_result: grant.nested(),
            settles: true,
            patience_ms: ms(options.deadline).into(),
            links,
            ..Setup::default()
        };
        let state = State {
            machine: Machine::new(setup, call.sent_at),
            lanes: ids.keys().map(|_| Lane::default()).collect(),
            ids,
            results,
            call: Lane {
                claim: Some(v1::ClaimRequest { record: Some(record.clone()), ..Default::default() }),
                grant: v1::ClaimAnswer { fence: grant.fence, lease_ms: grant.lease_ms, ..Default::default() },
                ..Lane::default()
            },
            sent_labels: BTreeMap::new(),
            sent_replaced: 0,
            added: Default::default(),
            answer: v1::OwnerAnswer::default(),
            loss: None,
            unawaited: None,
            has_refusal: false,
            advice: None,
            turns: 0,
        };
        let driver = Driver::new(link, state, call.sent_at, span);
        Arc::new(Self { link: Arc::clone(link), runner, record, call, labels: OutcomeLabels::default(), driver })
    }

    pub(crate) fn downstream_key(&self) -> &str {
        self.call.grant.downstream_key()
    }

    pub(crate) fn label(&self, name: String, value: String) {
        if !self.call.grant.nested() {
            self.labels.add(name, value);
        }
    }

    /// Returns the recorded outcome. It must run in a task of its own, so that it is never cancelled.
    pub(super) async fn run(
        self: Arc<Self>,
        function: BoxFuture<'static, Result<Outcome, StepFailure>>,
        mut run: Measurement,
    ) -> Result<Outcome, CallError> {
        let _running = self.link.reports.handler();
        let timer = self.start();
        let (mut function, mut own_error) = (Some(function), None);
        let finish = loop {
            match (self.settling(poll_fn(|cx| self.lock().call.poll_turn(cx))).await, function.take()) {
                (Turn::Finish(finish), _) => break finish,
                (_, function) => own_error = self.run_function(function.expect("the function runs once")).await,
            }
        };
        timer.abort();
        let (outcome, cause, answer, loss) = {
            let mut state = self.lock();
            (state.call.outcome.take(), state.failure(), mem::take(&mut state.answer), state.loss.take())
        };
        let (name, is_unrecorded) = (&self.record.operation, outcome.is_some() && finish == Finish::Unknown);
        if let (Finish::Result, Some(outcome)) = (finish, outcome) {
            run.end("ran");
            return Ok(outcome);
        }
        if let Some(loss) = loss
            && matches!(explain_loss(&self.link, Some(&self.record), loss).await, Error::Cancelled)
        {
            run.end("expired");
            return Err(CallError::Other(StepError::NoOutcome { name: name.clone(), done: Done::cancelled() }));
        }
        let cause = cause.expect("an attempt without a result has failed");
        // If the function has passed the error on, it has the original, whose source still has its type.
        let cause = own_error.filter(|own: &StepError| own.copy().to_string() == cause.to_string()).unwrap_or(cause);
        run.end(if is_unrecorded {
            "unrecorded"
        } else if answer.waiting.is_some() {
            "waiting"
        } else {
            "failed"
        });
        let is_accepted = finish == Finish::Pending || answer.accepted();
        let v1::OwnerAnswer { held, waiting, activity, retry_after_ms, .. } = answer;
        Err(match (finish, cause) {
            // The caller would take an answer about a step's key for that of its own.
            (Finish::Freed, other @ (StepError::NoOutcome { .. } | StepError::NoValue { .. })) => {
                CallError::Other(StepError::Failed { name: name.clone(), source: other.into() })
            }
            (Finish::Freed, cause) => CallError::Other(cause),
            (_, cause) => CallError::open(
                cause,
                OpenCall { is_accepted, held, waiting, activity, retry_after_ms, ..OpenCall::default() },
            ),
        })
    }

    /// Returns the function's error.
    async fn run_function(
        self: &Arc<Self>,
        function: BoxFuture<'static, Result<Outcome, StepFailure>>,
    ) -> Option<StepError> {
        let name = &self.record.operation;
        let function = AssertUnwindSafe(CURRENT.scope((Arc::clone(self), None), function)).catch_unwind();
        let (result, has_refusal) =
            watching_refusals(self.settling(function.instrument(self.driver.span.clone()))).await;
        let result = result.unwrap_or_else(|_| Err(Panicked.into()));
        let result = result.or_else(|failure| failure.refusal().map(|refusal| refusal.outcome()));
        let mut state = self.lock();
        let error = match result {
            Ok(outcome) => match state.unawaited.take().filter(|_| !state.has_refusal && !outcome.is_declined()) {
                Some(step) => Some(StepError::misuse(&step, "it was never awaited; put `.await` after it")),
                None => {
                    state.call.outcome = (!state.has_failed()).then_some(outcome);
                    None
                }
            },
            Err(failure) => Some(failure.or_hidden_refusal(name, has_refusal && !state.has_failed()).named(name)),
        };
        if !state.has_failed() {
            state.call.error = error.as_ref().map(StepError::copy);
        }
        let end = match state.failure().as_ref().or(error.as_ref()) {
            None => Return::Result,
            Some(error) if error.is_lasting() => Return::Code,
            Some(_) => Return::Error,
        };
        self.tell(&mut state, Event::Returned(end));
        error
    }

    /// Polls the future again and again after [`Action::Settle`], which also gives other tasks their turns.
    async fn settling<F: Future>(self: &Arc<Self>, future: F) -> F::Output {
        let mut future = pin!(future);
        poll_fn(|cx| {
            let polled = future.as_mut().poll(cx);
            let mut state = self.lock();
            state.call.waker = Some(cx.waker().clone());
            if polled.is_pending() && state.turns > 0 {
                state.turns -= 1;
                if state.turns == 0 {
                    self.tell(&mut state, Event::Settled);
                }
                cx.waker().wake_by_ref();
            }
            polled
        })
        .await
    }

    /// Whether a step with items may go on to its next one.
    pub(super) fn takes_item(self: &Arc<Self>, id: Id) -> bool {
        let (is_live, mut state) = (self.is_live(Subject::Step(id)), self.lock());
        if self.link.functions().must_hand_over(self.runner, Instant::now()) {
            self.tell(&mut state, Event::HandOver);
        }
        is_live && state.machine.protocol.takes_items()
    }

    /// Ends the attempt, even if the function catches the error.
    pub(super) fn fail(self: &Arc<Self>, error: StepError) -> StepError {
        let mut state = self.lock();
        if !state.has_failed() {
            state.call.error = Some(error.copy());
        }
        self.tell(&mut state, Event::Failed);
        error
    }

    /// Reports an event, and carries out the actions. Returns why a step that has just been reached can't begin.
    pub(super) fn tell(self: &Arc<Self>, state: &mut State, event: Event<Id>) -> Option<Rejection> {
        let must_hand_over = self.link.functions().must_hand_over(self.runner, Instant::now());
        let mut events: VecDeque<_> = must_hand_over.then_some(Event::HandOver).into_iter().chain([event]).collect();
        let mut rejection = None;
        while let Some(event) = events.pop_front() {
            for action in self.handle(state, event) {
                match action {
                    Action::Send(write) => drop(self.driver.spawn(Arc::clone(self).send(write).boxed())),
                    Action::Queue(write) => self.link.reports.push(&self.link, self.report(state, &write)),
                    Action::Renew(_) => unreachable!("the driver renews"),
                    Action::Run(Subject::Step(id)) if state.lanes[id].is_dropped => events.push_back(state.skip(id)),
                    Action::Run(subject) => state.lane(subject).push(Turn::Run),
                    Action::Give(id, given) => {
                        let lane = &mut state.lanes[id];
                        lane.later.take_if(|_| given != Given::Error);
                        lane.push(Turn::Give(given));
                        // The protocol waits a moment after its last step, so the call is still open.
                        if given == Given::Refusal && !self.call.grant.nested() && state.refuse_unseen(id) {
                            events.extend([Event::Failed, Event::Returned(Return::Code)]);
                        }
                    }
                    Action::Reject(_, why) => rejection = Some(why),
                    Action::Answer(_, is_taken) => state.added.1 = is_taken,
                    Action::Settle => {
                        state.turns = if matches!(event, Event::Returned(_)) { state.turns.max(2) } else { TURNS };
                        state.call.waker.iter().for_each(Waker::wake_by_ref);
                    }
                    Action::Finish(finish) => state.call.push(Turn::Finish(finish)),
                }
            }
        }
        rejection
    }
}

impl Owner for Attempt {
    type State = State;

    fn link(&self) -> &Arc<Link> {
        &self.link
    }

    fn driver(&self) -> &Driver<State> {
        &self.driver
    }

    fn machine(state: &mut State) -> &mut Machine {
        &mut state.machine
    }

    fn grant<'a>(&'a self, state: &'a State, subject: Subject<Id>) -> (Option<v1::RecordId>, &'a v1::ClaimAnswer) {
        let lane = if let Subject::Step(id) = subject { &state.lanes[id] } else { &state.call };
        (lane.record(), &lane.grant)
    }

    fn react(self: &Arc<Self>, state: &mut State, event: Event<Id>) {
        self.tell(state, event);
    }
}
