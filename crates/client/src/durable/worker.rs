//! Knows a client's durable functions, and finishes the calls that the store says are due.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use prost_types::Timestamp;
use semel_core::limits::OPERATION_BYTES_MAX;
use semel_proto::v1;
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::{
    attempt::{Granted, Runner},
    calls::{self, Body},
    lock,
    slots::{Call, SLOTS, Slots},
};
use crate::{
    CallError, Client, Done, Error,
    attempt::Clocks,
    stored::names,
    transport::{leader::Node, link::Link, retry::Kind, telemetry::EventKind},
    values::results::WAIT_MAX,
    with_traceparent,
};

const NAMES_MAX: usize = 256;
/// The pause between two questions for due calls, so that one from another process runs within a second.
const REST: Duration = Duration::from_millis(750);
/// A pass ends after this many answers in a row of which it could claim nothing.
const FRUITLESS_MAX: u32 = 3;

#[derive(Default)]
pub(crate) struct Functions {
    /// By each name, with a number that the names of one function share.
    bodies: Mutex<BTreeMap<String, (usize, Body)>>,
    slots: Mutex<Slots>,
    /// Changes when a slot is freed, or this client has made a call due.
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
        self.note_due();
    }

    pub(super) fn must_hand_over(&self, runner: Runner, now: Instant) -> bool {
        match (runner, self.callers_until.get()) {
            (Runner::Caller, until) => until.is_some_and(|until| now >= *until),
            (Runner::Worker(deadline), closing) => {
                closing.is_some() || deadline.is_some_and(|deadline| now >= deadline)
            }
        }
    }

    pub(super) fn note_due(&self) {
        self.changes.send_replace(());
    }
}

/// A call's slot. A drain waits for it, also while the call's claim is under way.
struct Slot {
    link: Arc<Link>,
    record: v1::RecordId,
    is_used: bool,
}

impl Slot {
    fn new(link: &Arc<Link>, call: Call) -> Self {
        link.reports.handler_started();
        Self { link: Arc::clone(link), record: call.record, is_used: false }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        lock(&self.link.functions().slots).release(&self.record);
        self.link.reports.handler_ended();
        if self.is_used {
            self.link.functions().note_due();
        }
    }
}

impl Client {
    /// Starts a task that finishes interrupted calls of this client's [durable functions](Self::durable), 8 at a time.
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
                match Box::pin(self.take_due(runner, &mut before, &finished)).await? {
                    Some(true) => fruitless = 0,
                    // Calls may be waiting for those slots.
                    _ if !was_idle => drop(timeout(REST, changes.changed()).await),
                    Some(false) => fruitless += 1,
                    None => break,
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
        let (finished, mut was_failing) = (watch::Sender::new(0), false);
        while self.link.open().is_ok() {
            let mut changes = self.link.functions().changes.subscribe();
            let taken = self.take_due(Runner::Worker(None), &mut None, &finished).await;
            match &taken {
                Ok(Some(true)) => {}
                Ok(_) => drop(timeout(REST, changes.changed()).await),
                Err(error) if !was_failing => {
                    tracing::error!(%error, "the worker can't get due calls, and keeps trying")
                }
                Err(_) => sleep(REST).await,
            }
            was_failing = taken.is_err();
        }
    }

    /// Fills the free slots. Returns whether it has started an attempt, or `None` if no call with room is due.
    async fn take_due(
        &self,
        runner: Runner,
        before: &mut Option<Timestamp>,
        finished: &watch::Sender<u64>,
    ) -> Result<Option<bool>, Error> {
        let (link, functions) = (&self.link, self.link.functions());
        let mut bodies = lock(&functions.bodies).clone();
        let count = bodies.values().map(|(number, _)| number).collect::<BTreeSet<_>>().len();
        bodies.retain(|_, (number, _)| lock(&functions.slots).is_open_to(*number, count, Instant::now()));
        if bodies.is_empty() {
            return Ok(None);
        }
        let (operations, service, supports) =
            (bodies.keys().cloned().collect(), link.options.service.clone(), calls::supports(link));
        let limit = u32::try_from(SLOTS).ok();
        let mut request = v1::DueRequest { tenant: None, operations, service, limit, before: *before, supports };
        link.options.name_tenant(&mut request.tenant);
        let ask = |node: Arc<Node>, request| async move { node.calls().due(request).await };
        let due = link.call("due", Kind::Ordinary, request, ask).await?;
        *before = before.or(due.time);
        let call_of = |due: &v1::Record| {
            let record = due.record.clone()?;
            Some(Call { function: bodies.get(&record.operation)?.0, lapses: due.lapses(), record })
        };
        let taken =
            lock(&functions.slots).take(due.records.iter().filter_map(call_of).collect(), count, Instant::now());
        let slots: Vec<_> = taken.into_iter().map(|call| Slot::new(link, call)).collect();
        let mut has_started = false;
        for slot in slots {
            let due = due.records.iter().find(|due| due.record.as_ref() == Some(&slot.record));
            if let Some(due) = due.filter(|_| !functions.must_hand_over(runner, Instant::now())) {
                let body = Arc::clone(&bodies[&slot.record.operation].1);
                has_started |= resume(slot, due, body, runner, finished.clone()).await?;
            }
        }
        Ok((!due.records.is_empty()).then_some(has_started))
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
    let attempt = async move {
        match with_traceparent(traceparent, calls::attempt(&link, body, Granted { claim, grant, sent_at }, runner, run))
            .await
        {
            Ok(_) => finished.send_modify(|count| *count += 1),
            Err(CallError::Pending(pending)) if pending.waits_until().is_some() => {}
            Err(error) => tracing::warn!(function = slot.record.operation, %error, "could not finish a call"),
        }
        drop(slot);
    };
    tokio::spawn(attempt);
    Ok(true)
}
