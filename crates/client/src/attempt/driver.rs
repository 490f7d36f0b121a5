//! Connects the protocol to the clocks, a timer and the store's renewals, for attempts with and without steps.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime},
};

use futures_util::FutureExt;
use semel_core::limits;
use semel_proto::v1::{self, item::Command};
use tokio::{
    runtime::Handle,
    sync::Notify,
    task::JoinHandle,
    time::{Instant, timeout_at},
};
use tracing::{Instrument, Span};

use super::protocol::{Action, Answer, Event, Ms, Protocol, Setup, Subject};
use crate::{
    Error,
    transport::{
        link::{Link, ms},
        retry::Kind,
    },
    with_traceparent,
};

/// However short a lease is, a renewal gets this long to cross a slow network.
const RENEWAL_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// The two clocks may move apart by this much before that counts.
const DRIFT_MAX: Duration = Duration::from_millis(100);

/// A step's number within its attempt.
pub(crate) type Id = usize;

/// A reading of both clocks. The monotonic one stands still while a machine sleeps, and the store counts on.
#[derive(Clone, Copy)]
pub(crate) struct Clocks {
    monotonic: Instant,
    wall: SystemTime,
}

impl Clocks {
    pub(crate) fn read(link: &Link) -> Self {
        Self { monotonic: Instant::now(), wall: link.options.wall.now() }
    }

    /// Returns what the wall clock has gained since this reading, and keeps the new one if the two have moved apart.
    fn slept(&mut self, now: Self) -> Option<Event<Id>> {
        let gain = now.wall.duration_since(self.wall + (now.monotonic - self.monotonic));
        if gain.clone().unwrap_or_else(|loss| loss.duration()) <= DRIFT_MAX {
            return None;
        }
        *self = now;
        gain.ok().map(|gain| Event::Slept(ms(gain).into()))
    }
}

/// The part of an attempt's state that the driver works on.
pub(crate) struct Machine {
    pub(crate) protocol: Protocol<Id>,
    clocks: Clocks,
    timer_at: Option<Ms>,
}

impl Machine {
    /// `sent_at` was read before the claim was sent.
    pub(crate) fn new(setup: Setup<Id>, sent_at: Clocks) -> Self {
        Self { protocol: Protocol::new(setup), clocks: sent_at, timer_at: None }
    }
}

/// An attempt's state `S` under its lock, and what its tasks run with. Nothing waits under the lock.
pub(crate) struct Driver<S> {
    state: Mutex<S>,
    /// The protocol's time 0.
    origin: Instant,
    timer: Notify,
    runtime: Handle,
    pub(crate) span: Span,
    traceparent: Option<String>,
}

impl<S> Driver<S> {
    pub(crate) fn new(link: &Link, state: S, sent_at: Clocks, span: Span) -> Self {
        let (traceparent, runtime) = (link.options.telemetry.traceparent(), Handle::current());
        Self { state: state.into(), origin: sent_at.monotonic, timer: Notify::new(), runtime, span, traceparent }
    }

    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.runtime.spawn(with_traceparent(self.traceparent.clone(), task.instrument(self.span.clone())))
    }

    fn ms_at(&self, time: Instant) -> Ms {
        time.saturating_duration_since(self.origin).as_millis().try_into().unwrap_or(Ms::MAX)
    }
}

/// An attempt that the store has granted a key. It carries out the protocol's actions, and gets the rest from here.
pub(crate) trait Owner: Sized + Send + Sync + 'static {
    type State: Send;

    fn link(&self) -> &Arc<Link>;

    fn driver(&self) -> &Driver<Self::State>;

    fn machine(state: &mut Self::State) -> &mut Machine;

    /// The record and the grant of the call, or of one of its steps.
    fn grant<'a>(&'a self, state: &'a Self::State, subject: Subject<Id>)
    -> (Option<v1::RecordId>, &'a v1::ClaimAnswer);

    /// Passes an event of the driver's own to [`handle`](Self::handle), and carries out the actions.
    fn react(self: &Arc<Self>, state: &mut Self::State, event: Event<Id>);

    fn lock(&self) -> MutexGuard<'_, Self::State> {
        self.driver().state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the attempt, and returns its timer, which runs until it is aborted.
    fn start(self: &Arc<Self>) -> JoinHandle<()> {
        let mut state = self.lock();
        let lease_ms = self.grant(&state, Subject::Call).1.lease_ms().into();
        self.react(&mut state, Event::Start { sent_at: 0, lease_ms });
        self.driver().spawn(keep_time(Arc::clone(self)))
    }

    /// Reports an event, starts the renewals, and returns the other actions.
    fn handle(self: &Arc<Self>, state: &mut Self::State, event: Event<Id>) -> Vec<Action<Id>> {
        let (driver, machine, clocks) = (self.driver(), Self::machine(state), Clocks::read(self.link()));
        let now = driver.ms_at(clocks.monotonic);
        let mut actions = match machine.clocks.slept(clocks) {
            Some(slept) => [slept, event].map(|event| machine.protocol.handle(now, event)).concat(),
            None => machine.protocol.handle(now, event),
        };
        actions.retain(|action| {
            let Action::Renew(subject) = *action else { return true };
            let owner = Arc::clone(self);
            driver.spawn(async move { drop(owner.renew_beside(subject, Kind::Renewal).await) }.boxed());
            false
        });
        if machine.protocol.wake_at().is_some_and(|at| machine.timer_at.is_none_or(|set| at < set)) {
            machine.timer_at = machine.protocol.wake_at();
            driver.timer.notify_one();
        }
        actions
    }

    /// For how much longer an effect may start or commit, if no renewal comes in between.
    fn time_left(self: &Arc<Self>, subject: Subject<Id>) -> Duration {
        let (mut state, clocks) = (self.lock(), Clocks::read(self.link()));
        if let Some(slept) = Self::machine(&mut state).clocks.slept(clocks) {
            self.react(&mut state, slept);
        }
        let now = self.driver().ms_at(clocks.monotonic);
        Duration::from_millis(Self::machine(&mut state).protocol.time_left(now, subject))
    }

    fn is_live(self: &Arc<Self>, subject: Subject<Id>) -> bool {
        !self.time_left(subject).is_zero()
    }

    /// Sends a renewal. One in the background ends early enough for another node to be tried within the lease.
    fn renew(&self, subject: Subject<Id>, kind: Kind) -> impl Future<Output = Result<Answer, Error>> + Send {
        let (link, state) = (self.link(), self.lock());
        let (record, grant) = self.grant(&state, subject);
        let share = Duration::from_millis(grant.lease_ms().into()) / limits::CLIENT_RENEWALS_PER_LEASE;
        let limit = if kind == Kind::Renewal { share.max(RENEWAL_TIMEOUT_MIN) } else { link.options.deadline };
        let renew = Command::Renew(v1::RenewRequest { record, fence: grant.fence, lease_ms: None });
        drop(state);
        let answer = link.owner_as(kind, renew, Instant::now() + limit.min(link.options.deadline));
        answer.map(|answer| Ok(Answer::Leased(answer?.lease_ms().into())))
    }

    /// Renews a lease beside the protocol's writes, and reports what came of it.
    fn renew_beside(
        self: &Arc<Self>,
        subject: Subject<Id>,
        kind: Kind,
    ) -> impl Future<Output = Result<(), Error>> + Send {
        let sent_at = self.driver().ms_at(Instant::now());
        self.renew(subject, kind).map(move |result| {
            let answer = match &result {
                Ok(leased) => *leased,
                Err(error) if error.ends_ownership() => Answer::Refused,
                Err(_) => Answer::Lost,
            };
            self.react(&mut self.lock(), Event::Renewed { subject, answer, sent_at });
            result.map(drop)
        })
    }

    /// Before a receipt's transaction: renews the lease if it may have run out.
    #[cfg(feature = "postgres")]
    fn confirm(self: &Arc<Self>, subject: Subject<Id>) -> futures_util::future::BoxFuture<'_, Result<(), Error>> {
        async move { if self.is_live(subject) { Ok(()) } else { self.renew_beside(subject, Kind::Owner).await } }
            .boxed()
    }
}

/// What the protocol is told of a write that has failed.
pub(crate) fn answer_of(error: &Error) -> Answer {
    if error.is_final() { Answer::Refused } else { Answer::Lost }
}

async fn keep_time<O: Owner>(owner: Arc<O>) {
    let driver = owner.driver();
    loop {
        let wake_at = {
            let mut state = owner.lock();
            if O::machine(&mut state).protocol.wake_at().is_some_and(|at| at <= driver.ms_at(Instant::now())) {
                owner.react(&mut state, Event::Tick);
            }
            let machine = O::machine(&mut state);
            machine.timer_at = machine.protocol.wake_at();
            machine.timer_at
        };
        match wake_at {
            Some(at) => drop(timeout_at(driver.origin + Duration::from_millis(at), driver.timer.notified()).await),
            None => driver.timer.notified().await,
        }
    }
}
