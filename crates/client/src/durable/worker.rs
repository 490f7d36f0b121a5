//! Knows a client's durable functions, and finishes the calls that the store says are due.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, OnceLock, Weak},
    time::Duration,
};

use prost_types::Timestamp;
use semel_core::limits::OPERATION_BYTES_MAX;
use semel_proto::v1;
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    attempt::{Granted, Runner},
    calls::{self, Body},
    lock,
    slots::{ASIDE_AFTER, Call, SLOTS, Slots},
};
use crate::{
    CallError, Client, Done, Error,
    attempt::Clocks,
    stored::names,
    transport::{
        leader::Node,
        link::{Link, ms},
        retry::Kind,
        telemetry::EventKind,
    },
    values::results::{WAIT_MAX, with_causes},
    with_traceparent,
};

const NAMES_MAX: usize = 256;
/// How long a request waits at the store. Some proxies end a request after 15 s.
const WAIT: Duration = Duration::from_secs(12);
/// The same if the client knows several nodes. Only a missing answer shows that a node has frozen or is cut off.
const CLUSTER_WAIT: Duration = Duration::from_millis(1500);
/// If that answer is this late, the client leaves the node.
const CLUSTER_MARGIN: Duration = Duration::from_secs(1);
/// After a request that has started no call, the next one comes no sooner than this, unless a slot is freed.
const REST: Duration = Duration::from_millis(500);
/// A function at its share of slots gets this long to free one, before a request waits without it.
const SHARE_PAUSE: Duration = Duration::from_millis(50);
/// A pass ends after this many answers in a row of which it could claim nothing.
const FRUITLESS_MAX: u32 = 3;

#[derive(Default)]
pub(crate) struct Functions {
    /// By each name, with a number that the names of one function share.
    bodies: Mutex<BTreeMap<String, (usize, Body)>>,
    slots: Mutex<Slots>,
    /// Changes when a slot is freed, a function is added, or the client closes.
    changes: watch::Sender<()>,
    worker: OnceLock<JoinHandle<()>>,
    /// Set once the client closes: from when callers' attempts start no further step.
    callers_until: OnceLock<Instant>,
    #[cfg(feature = "postgres")]
    pub(crate) tables: super::tables::Tables,
}

impl Link {
    pub(crate) fn functions(&self) -> &Functions {
        let functions = self.functions.get_or_init(|| Box::<Functions>::default());
        functions.downcast_ref().expect("nothing else is put there")
    }
}

impl Functions {
    pub(super) fn add(&self, name: &str, body: &Body) -> Result<(), Error> {
        let mut bodies = lock(&self.bodies);
        let problem = if !names::is_printable(name, OPERATION_BYTES_MAX) {
            format!("name the function in 1 to {OPERATION_BYTES_MAX} ASCII characters, such as checkout")
        } else if bodies.contains_key(name) {
            format!("the client already has a durable function {name:?}; choose another name")
        } else if bodies.len() >= NAMES_MAX {
            format!("a client has at most {NAMES_MAX} function names; use a second client")
        } else {
            let known = bodies.values().find(|(_, known)| Arc::ptr_eq(known, body));
            let number = known.map_or(bodies.len(), |(number, _)| *number);
            bodies.insert(name.to_owned(), (number, Arc::clone(body)));
            self.note_change();
            return Ok(());
        };
        Err(Error::setting("durable", problem))
    }

    /// Callers' attempts go on for two thirds of the drain. The rest is for their last step.
    pub(crate) fn close(&self, drain: Duration) {
        self.callers_until.get_or_init(|| Instant::now() + drain.min(WAIT_MAX) * 2 / 3);
        // A function may hold a clone of its client, which would never be dropped otherwise.
        lock(&self.bodies).clear();
        #[cfg(feature = "postgres")]
        self.tables.close();
        self.note_change();
    }

    pub(super) fn must_hand_over(&self, runner: Runner, now: Instant) -> bool {
        match (runner, self.callers_until.get()) {
            (Runner::Caller, until) => until.is_some_and(|until| now >= *until),
            (Runner::Worker(deadline), closing) => {
                closing.is_some() || deadline.is_some_and(|deadline| now >= deadline)
            }
        }
    }

    fn note_change(&self) {
        self.changes.send_replace(());
    }

    fn room(&self) -> Room {
        let mut bodies = lock(&self.bodies).clone();
        let (names, slots) = (bodies.len(), lock(&self.slots));
        let functions = bodies.values().map(|(number, _)| number).collect::<BTreeSet<_>>().len();
        bodies.retain(|_, (number, _)| slots.is_open_to(*number, functions, Instant::now()));
        Room { is_for_all: bodies.len() == names, bodies, functions, free_slots: slots.free() }
    }

    /// Returns once there is room for other functions than these.
    async fn room_changed(&self, room: &Room) {
        let mut changes = self.changes.subscribe();
        while self.room().bodies.keys().eq(room.bodies.keys()) {
            changes.changed().await.expect("the sender outlives this call");
        }
    }
}

/// The functions whose calls could start now.
struct Room {
    bodies: BTreeMap<String, (usize, Body)>,
    /// How many functions the client has.
    functions: usize,
    is_for_all: bool,
    free_slots: usize,
}

/// What became of the calls in an answer.
#[derive(Default)]
struct Taken {
    has_started: bool,
    /// Whether one of them got no slot.
    has_left: bool,
}

/// A call's slot. A drain waits for it, also while the call's claim is under way.
pub(super) struct Slot {
    link: Arc<Link>,
    record: v1::RecordId,
    is_used: bool,
}

impl Slot {
    fn new(link: &Arc<Link>, call: Call) -> Self {
        link.reports.handler_started();
        Self { link: Arc::clone(link), record: call.record, is_used: false }
    }

    /// Its call has begun a step with items. If it still runs a moment later, another call may start beside it.
    pub(super) fn give_up_soon(slot: &Weak<Self>) {
        if slot.strong_count() == 0 {
            return;
        }
        let slot = Weak::clone(slot);
        tokio::spawn(async move {
            sleep(ASIDE_AFTER).await;
            if let Some(slot) = slot.upgrade() {
                lock(&slot.link.functions().slots).step_aside(&slot.record);
                slot.link.functions().note_change();
            }
        });
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        lock(&self.link.functions().slots).release(&self.record);
        self.link.reports.handler_ended();
        if self.is_used {
            self.link.functions().note_change();
        }
    }
}

impl Client {
    /// Starts a task that finishes interrupted calls of this client's [durable functions](Self::durable), 8 at a time.
    /// Up to 64 calls with a long [step with items](crate::Steps::each) don't count.
    ///
    /// After [`close`](Self::close), each of them stops after its current step, and another process goes on. A second
    /// call does nothing. The token needs the permission `finish`.
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    pub fn start_worker(&self) {
        let client = self.clone();
        self.link.functions().worker.get_or_init(|| tokio::spawn(async move { client.work().await }));
    }

    /// Tries each call that is due now once, and returns how many it has finished. It replaces the
    /// [worker](Self::start_worker) where no process stays alive.
    ///
    /// # Errors
    /// If the client has no durable function, or the store can't be asked.
    pub async fn finish_due(&self) -> Result<u64, Error> {
        self.pass(Runner::Worker(None)).await
    }

    /// Like [`finish_due`](Self::finish_due), but no step starts after this time. Leave room for your longest step.
    ///
    /// # Errors
    /// If the client has no durable function, or the store can't be asked.
    pub async fn finish_due_within(&self, time: Duration) -> Result<u64, Error> {
        self.pass(Runner::Worker(Instant::now().checked_add(time))).await
    }

    async fn pass(&self, runner: Runner) -> Result<u64, Error> {
        let functions = self.link.functions();
        self.link.open()?;
        if lock(&functions.bodies).is_empty() {
            return Err(Error::setting("finish_due", "the client has no durable function; register them first"));
        }
        let (finished, mut count) = watch::channel(0);
        let pass = async move {
            let (mut before, mut fruitless) = (None, 0);
            while fruitless < FRUITLESS_MAX && !functions.must_hand_over(runner, Instant::now()) {
                let (mut changes, was_idle) = (functions.changes.subscribe(), lock(&functions.slots).is_empty());
                let room = functions.room();
                let due = Box::pin(self.due(&room, before)).await?;
                before = before.or(due.time);
                if Box::pin(self.take(&due, &room, runner, &finished)).await?.has_started {
                    fruitless = 0;
                } else if !was_idle {
                    // Calls may be waiting for those slots.
                    let _ = timeout(REST, changes.changed()).await;
                } else {
                    fruitless += if due.records.is_empty() { FRUITLESS_MAX } else { 1 };
                }
            }
            Ok(())
        };
        let result: Result<(), Error> = pass.await;
        // Each attempt holds a sender.
        while count.changed().await.is_ok() {}
        result.map(|()| *count.borrow())
    }

    async fn work(&self) {
        let (functions, finished) = (self.link.functions(), watch::Sender::new(0));
        let (mut waits, mut was_failing) = (false, false);
        while self.link.open().is_ok() {
            let (mut changes, room) = (functions.changes.subscribe(), functions.room());
            let rest_until = Instant::now() + REST;
            if room.bodies.is_empty() {
                let _ = timeout_at(rest_until, changes.changed()).await;
                continue;
            }
            if waits && !room.is_for_all && timeout(SHARE_PAUSE, changes.changed()).await.is_ok() {
                continue;
            }
            let due = if waits {
                tokio::select! {
                    biased;
                    due = self.wait_for_due(&room) => due,
                    () = functions.room_changed(&room) => continue,
                }
            } else {
                self.due(&room, None).await
            };
            let taken = match due {
                Ok(due) => self.take(&due, &room, Runner::Worker(None), &finished).await,
                Err(error) => Err(error),
            };
            // A proxy may cut a wait, so only a request without one shows a failure.
            if let (Err(error), false, false) = (&taken, waits, was_failing) {
                tracing::error!(%error, "the worker can't get due calls, and keeps trying");
            }
            was_failing = taken.is_err() && !waits;
            let Taken { has_started, has_left } = taken.unwrap_or(Taken { has_started: false, has_left: true });
            if !has_started && (waits || has_left) {
                let _ = timeout_at(rest_until, changes.changed()).await;
            }
            waits = !has_left;
        }
    }

    fn due_request(&self, room: &Room, limit: usize) -> v1::DueRequest {
        let mut request = v1::DueRequest {
            operations: room.bodies.keys().cloned().collect(),
            service: self.link.options.service.clone(),
            limit: u32::try_from(limit).ok(),
            supports: calls::supports(&self.link),
            ..Default::default()
        };
        self.link.options.name_tenant(&mut request.tenant);
        request
    }

    async fn due(&self, room: &Room, before: Option<Timestamp>) -> Result<v1::DueAnswer, Error> {
        if room.bodies.is_empty() {
            return Ok(v1::DueAnswer::default());
        }
        let ask = |node: Arc<Node>, request| async move { node.calls().due(request).await };
        self.link.call("due", Kind::Ordinary, v1::DueRequest { before, ..self.due_request(room, SLOTS) }, ask).await
    }

    /// Makes one try, whose failure says nothing about the store.
    async fn wait_for_due(&self, room: &Room) -> Result<v1::DueAnswer, Error> {
        let (wait, margin) =
            if self.link.nodes.len() > 1 { (CLUSTER_WAIT, CLUSTER_MARGIN) } else { (WAIT, self.link.options.attempt) };
        let request = v1::DueRequest { wait_ms: Some(ms(wait)), ..self.due_request(room, room.free_slots) };
        let time = wait + margin;
        let ask = |node: Arc<Node>, request| async move { node.waits().due(request).await };
        self.link.once(&request, time, Instant::now() + time, ask).await
    }

    /// Starts the calls that get a slot and a grant.
    async fn take(
        &self,
        due: &v1::DueAnswer,
        room: &Room,
        runner: Runner,
        finished: &watch::Sender<u64>,
    ) -> Result<Taken, Error> {
        let (link, functions) = (&self.link, self.link.functions());
        if room.bodies.is_empty() {
            return Ok(Taken::default());
        }
        let call_of = |due: &v1::Record| {
            let record = due.record.clone()?;
            Some(Call { function: room.bodies.get(&record.operation)?.0, lapses: due.lapses(), record })
        };
        let calls = due.records.iter().filter_map(call_of).collect();
        let calls = lock(&functions.slots).take(calls, room.functions, Instant::now());
        let slots: Vec<_> = calls.into_iter().map(|call| Slot::new(link, call)).collect();
        let mut taken = Taken { has_started: false, has_left: slots.len() < due.records.len() };
        for slot in slots {
            let due = due.records.iter().find(|due| due.record.as_ref() == Some(&slot.record));
            if let Some(due) = due.filter(|_| !functions.must_hand_over(runner, Instant::now())) {
                let body = Arc::clone(&room.bodies[&slot.record.operation].1);
                taken.has_started |= resume(slot, due, body, runner, finished.clone()).await?;
            }
        }
        Ok(taken)
    }
}

/// Claims a due call, and starts its attempt if that is granted.
async fn resume(
    mut slot: Slot,
    due: &v1::Record,
    body: Body,
    runner: Runner,
    finished: watch::Sender<u64>,
) -> Result<bool, Error> {
    let (link, mut record) = (Arc::clone(&slot.link), slot.record.clone());
    record.principal.get_or_insert_default();
    let (record, fingerprints) = (Some(record), due.fingerprints.clone());
    let claim =
        calls::call_claim(&link, v1::ClaimRequest { record, fingerprints, resumes: Some(true), ..Default::default() });
    let (mut run, sent_at) =
        (link.options.telemetry.start(EventKind::Run, "run", &slot.record.operation), Clocks::read(&link));
    let answer = calls::claim(&link, &claim, Duration::ZERO).await;
    let mut grant = match answer
        .and_then(|mut answer| Ok((Done::unless_granted(&mut answer)?, answer)))
        .inspect_err(|error| run.end(error.label()))
    {
        Ok((None, grant)) => grant,
        Ok((Some(done), _)) => {
            run.end(done.label());
            return Ok(false);
        }
        Err(error) if error.retryable() => return Err(error),
        Err(error) => {
            tracing::warn!(function = slot.record.operation, %error, "could not take a call");
            return Ok(false);
        }
    };
    grant.kept_request = grant.kept_request.or_else(|| due.kept_request.clone());
    let traceparent = grant.traceparent.clone();
    slot.is_used = true;
    let slot = Arc::new(slot);
    let attempt = async move {
        let call = Granted { claim, grant, sent_at, slot: Arc::downgrade(&slot) };
        match with_traceparent(traceparent, calls::attempt(&link, body, call, runner, run)).await {
            Ok(_) => finished.send_modify(|count| *count += 1),
            Err(CallError::Pending(pending)) if pending.waits_until().is_some() => {}
            Err(error) => {
                tracing::warn!(function = slot.record.operation, error = %with_causes(&error), "could not finish a call")
            }
        }
        drop(slot);
    };
    tokio::spawn(attempt);
    Ok(true)
}
