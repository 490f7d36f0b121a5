//! Drives the client library's [`Protocol`] through one attempt, as an SDK does. Each action runs as a task.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
};

use semel_client::protocol::{
    self, Action, Ending, Event, Finish, Given, Place, Protocol, Return, Setup, Subject, Verb, Write,
};
use tokio::{
    sync::{Notify, oneshot},
    task::{spawn_local, yield_now},
};

use super::{
    attempt::{Attempt, Reply},
    interpreter::{self, Reach, Steps},
    step::Failure,
    writes::Writes,
};
use crate::{
    calls::{Check, Entry},
    handlers::{Kind, Outcome, Step},
    world::recovery::{number, pause},
};

/// How long a step's claim may wait, ms.
const PATIENCE_MS: u64 = 15_000;

struct Driver {
    attempt: Rc<Attempt>,
    protocol: RefCell<Protocol<Step>>,
    writes: Writes,
    /// The steps that the handler waits for.
    waiting: RefCell<BTreeMap<Step, oneshot::Sender<Given>>>,
    finish: Cell<Option<Finish>>,
    /// Wakes the timer after each event.
    moved: Notify,
}

pub async fn run(attempt: &Rc<Attempt>, sent_at: u64) -> Reply {
    let (grant, writes) = (&attempt.grant, Writes::new(Rc::clone(attempt)));
    let protocol = RefCell::new(Protocol::new(Setup {
        order: writes.listed("order"),
        earlier: writes.listed("begun_steps"),
        results: writes.listed("results"),
        open_reads: writes.listed("open_reads"),
        takes_reads: grant["takes_reads"] == true,
        takes_reached: grant["takes_reached"] == true,
        has_result: attempt.has_result(),
        settles: true,
        patience_ms: PATIENCE_MS,
        ..Setup::default()
    }));
    let (waiting, finish, moved) = Default::default();
    let driver = Rc::new(Driver { attempt: Rc::clone(attempt), protocol, writes, waiting, finish, moved });
    driver.tell(Event::Start { sent_at, lease_ms: grant["lease_ms"].as_u64().unwrap_or(0) });
    while driver.finish.get().is_none() && !attempt.is_dead.get() {
        let wake_at = driver.protocol.borrow().wake_at();
        let wait_ms = wake_at.unwrap_or(0).saturating_sub(attempt.functions.shop.now());
        tokio::select! {
            biased;
            () = driver.moved.notified() => {}
            () = pause(wait_ms), if wake_at.is_some() => driver.tell(Event::Tick),
        }
    }
    match driver.finish.get() {
        Some(Finish::Result) => Reply::Done(driver.writes.outcome.get()),
        Some(Finish::Pending) if driver.writes.is_waiting.get() => Reply::Waiting,
        Some(Finish::Freed) => Reply::Freed,
        Some(Finish::Pending | Finish::Unknown) | None => Reply::Pending,
    }
}

impl Steps for Rc<Driver> {
    async fn step(&self, reach: Reach) -> Outcome {
        let (id, (sender, given)) = (reach.step, oneshot::channel());
        let kind = match id.kind {
            Kind::Retry => protocol::Kind::Retry,
            Kind::Once => protocol::Kind::Once,
            Kind::Resend => protocol::Kind::Resend,
            Kind::Transaction => protocol::Kind::Transaction,
            Kind::Link => protocol::Kind::Link,
        };
        self.writes.reach(reach);
        self.waiting.borrow_mut().insert(id, sender);
        self.note(Entry::Reached(id));
        if self.attempt.is_unlucky(24) {
            self.tell(Event::HandOver);
        }
        let place = if reach.is_beside { Place::Beside } else { Place::Inline };
        self.tell(Event::Begin { id, kind, is_optional: id.is_optional, place });
        match given.await {
            Ok(Given::Result | Given::Refusal) => self.writes.step(id).outcome,
            _ => Outcome::Failed,
        }
    }

    fn abandon(&self, refusal: Outcome) {
        let waits = |id: &Step| id.is_read() && self.writes.step(*id).later_ms.is_some();
        let reads: Vec<_> = self.waiting.borrow().keys().copied().filter(waits).collect();
        for id in reads {
            let outcome = self.writes.step(id).book(&self.attempt, refusal);
            self.writes.step(id).outcome = outcome;
            self.tell(Event::Abandoned(id));
        }
    }
}

impl Driver {
    fn tell(self: &Rc<Self>, event: Event<Step>) {
        self.moved.notify_one();
        if self.attempt.is_dead.get() {
            return self.waiting.borrow_mut().clear();
        }
        let actions = self.protocol.borrow_mut().handle(self.attempt.functions.shop.now(), event);
        for action in actions {
            spawn_local(Rc::clone(self).carry_out(action));
        }
    }

    async fn carry_out(self: Rc<Self>, action: Action<Step>) {
        let event = match action {
            Action::Send(write) => {
                self.attempt.risk_process(if write.subject == Subject::Call { 6 } else { 32 }).await;
                Event::Answered(write.subject, self.writes.send(&write).await)
            }
            Action::Renew(_) if self.attempt.has_stalled.get() => return,
            // Its release was answered before this task began.
            Action::Renew(Subject::Step(id)) if self.writes.step(id).grant.is_null() => return,
            Action::Renew(subject) => {
                let sent_at = self.attempt.functions.shop.now();
                Event::Renewed { subject, sent_at, answer: self.writes.send(&Write::alone(subject, Verb::Renew)).await }
            }
            Action::Run(Subject::Call) => Event::Returned(self.run_function().await),
            Action::Run(Subject::Step(id)) => self.run_step(id).await,
            Action::Settle => {
                // One turn takes every lane to its next step.
                yield_now().await;
                Event::Settled
            }
            Action::Queue(write) => return self.writes.queue(&write),
            Action::Give(id, given) => return self.give(id, given),
            Action::Answer(..) => unreachable!("no handler asks about an added step"),
            Action::Reject(id, why) => panic!("the protocol has rejected {id:?} of a valid handler: {why:?}"),
            Action::Finish(finish) => {
                self.finish.set(Some(finish));
                return self.moved.notify_one();
            }
        };
        self.tell(event);
    }

    async fn run_function(self: &Rc<Self>) -> Return {
        let outcome = interpreter::run(&self.attempt, self).await;
        self.attempt.case.call.borrow_mut().has_declined |= matches!(outcome, Outcome::Declined(_));
        self.writes.outcome.set(outcome);
        match outcome {
            _ if self.attempt.is_unlucky(16) => Return::Code,
            Outcome::Failed => Return::Error,
            _ => Return::Result,
        }
    }

    async fn run_step(&self, id: Step) -> Event<Step> {
        let mut step = self.writes.step(id).clone();
        if !step.grant.is_null() {
            self.note(Entry::Started(id));
        }
        // The step's function may run after its check, under the same grant.
        if let Some(terms) = step.grant.as_object_mut().and_then(|grant| grant.remove("check")) {
            let later = self.attempt.case.later.as_ref().expect("R60: only a step with a check is asked to run it");
            let settles_in_ms = number(&terms["settles_in_ms"]);
            let (fence, may_send) = (number(&step.grant["fence"]), terms["may_send"] == true);
            let finding =
                later.check(&self.attempt, &mut step, Check { step: id, fence, settles_in_ms, may_send }).await;
            *self.writes.step(id) = step;
            return Event::Checked { id, finding, is_settled: settles_in_ms == 0, may_send };
        }
        let result = step.work(&self.attempt).await;
        self.writes.step(id).outcome = result.unwrap_or(Outcome::Failed);
        self.writes.step(id).later_ms = if let Err(Failure::Later(ms)) = result { Some(ms) } else { None };
        let ending = match result {
            Ok(Outcome::Declined(_)) => Ending::Refusal,
            Ok(_) => Ending::Result,
            Err(Failure::NoEffect) => Ending::NoEffect,
            Err(Failure::Later(_)) => Ending::Later,
            Err(_) => Ending::Error,
        };
        let receipt = &step.completion(&self.attempt)["receipt_fence"];
        let is_own = receipt.is_null() || *receipt == step.grant["fence"];
        Event::Ended { id, ending, can_wait: is_own && !self.attempt.functions.shop.one_in(4) }
    }

    fn give(&self, id: Step, given: Given) {
        if given != Given::Error {
            self.writes.step(id).later_ms = None;
        }
        let has_failed = self.protocol.borrow().failure().is_some();
        self.note(Entry::Given { step: id, is_refusal: given == Given::Refusal, has_failed });
        if let Some(waiting) = self.waiting.borrow_mut().remove(&id) {
            waiting.send(given).expect("a handler waits for each of its steps");
        }
    }

    fn note(&self, entry: Entry) {
        self.attempt.journal().entries.push(entry);
    }
}
