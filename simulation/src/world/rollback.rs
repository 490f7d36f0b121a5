//! The last phase of a run with `old_disk` or `rotten_crash`: disks are rolled back while every node that knows better is down.
//!
//! That forks the log, so the other checks take their evidence before. What holds instead, for a key that was completed after
//! the copy, once those witnesses are back:
//!
//! - The key is indeterminate, and new fences are above its fence. Every node reports the rollback, and the witnesses keep
//!   their logs.
//! - With `wait_for_all_members`, nothing is served before, and the key is replayed.
//! - So it is if the writes were lost to a damaged tail, which the node can see.
//!
//! In some runs the witnesses stay up instead, and the disk is rolled back just as the absent nodes have rejoined. Those would
//! vouch for it, so everything depends on the witnesses' answers. The node must be rebuilt, and the key replayed.

use std::{
    cell::RefCell,
    rc::Rc,
    slice,
    sync::{Arc, PoisonError},
    time::Duration,
};

use rand::{RngExt, seq::SliceRandom};
use semel_core::json::Json;
use semel_records::rules::State as _;
use semel_storage::disk::fault::{Crash, FaultDisk};
use tokio::sync::mpsc;

use super::{
    Broken, LIVENESS_MS, PANIC, Run,
    disk::SimDisk,
    host::{ADMIN_PORT, CLIENT_PORT, Slot, name},
    interpose,
    net::SimNet,
    operator,
    restores::END_QUARANTINE,
    revocations, trace, wounds,
};
use crate::fault::FaultKind;

/// Time for nodes to start, exchange their status and sync their commit history, ms.
pub(super) const SETTLE_MS: u64 = 3_000;
const RETRY_PAUSE: Duration = Duration::from_millis(150);
/// The number of the key that the rollback loses.
const LOST_KEY: u8 = 1;

type Nodes = [Rc<Slot>];

/// A script that runs after the ordinary phases, one request at a time.
pub(super) struct Scenario<'r, 'a> {
    run: &'r mut Run<'a>,
    /// Address, request line, body, and whether the client repeats it until it succeeds.
    requests: mpsc::Sender<(String, &'static str, String, bool)>,
    response: Rc<RefCell<Option<Option<operator::Answer>>>>,
}

pub(super) fn run(run: &mut Run<'_>) -> Result<(), Broken> {
    let mut nodes: Vec<_> = run.faults.members.ids().map(|id| run.faults.slot(id)).collect();
    let (has_old, has_rot) = (run.options.has(FaultKind::OldDisk), run.options.has(FaultKind::RottenCrash));
    // Undiscovered damage would take one more node away.
    if !(has_old || has_rot) || nodes.len() < 3 || !run.faults.wounds.is_open() {
        return revocations::run(run);
    }
    let mut rng = run.options.rng("rollback");
    nodes.shuffle(&mut rng);
    // Two quorums that share only the rolled-back nodes.
    let quorum = nodes.len() / 2 + 1;
    let (before, absent) = nodes.split_at(quorum);
    let (witnesses, after) = nodes.split_at(absent.len());
    let rolled_back = &before[witnesses.len()..];
    // In a cluster of even size, the remaining nodes are no quorum that could rebuild them.
    let is_strict = rng.random_ratio(1, 3) && rolled_back.len() == 1;
    let (loses_power, reelects): (bool, bool) = (rng.random(), rng.random());
    let is_torn = has_rot && rolled_back.len() == 1 && (!has_old || rng.random());
    let is_strict = is_strict && !is_torn;
    let keeps_witnesses =
        !is_torn && !is_strict && rolled_back.len() == 1 && run.options.rng("rejoin").random_ratio(1, 3);
    trace::tell(|| {
        let id = after[0].id;
        format!("rollback of n{id}: strict {is_strict}, torn {is_torn}, power loss {loses_power}, election {reelects}")
    });

    let mut scenario = Scenario::new(run);
    scenario.pass(SETTLE_MS)?;
    scenario.ask(&nodes[0], ADMIN_PORT, END_QUARANTINE, "{}".to_owned())?;
    scenario.kill(absent, Crash::LoseUnsynced);
    let copies: Vec<_> = rolled_back.iter().map(|slot| slot.disk.borrow().inner().copy()).collect();
    if reelects {
        // The copies miss a term, which may then be won again.
        scenario.kill(before, Crash::KeepUnsynced);
        scenario.start(before);
    }
    let fence = text(&scenario.claim(&before[0], LOST_KEY, 1)?, "fence");
    let outcome = format!(r#"{{"record":{},"fence":"{fence}","outcome":{{"status":200}}}}"#, record(LOST_KEY));
    scenario.ask(&before[quorum - 1], CLIENT_PORT, "POST /v1/complete", outcome)?;
    if keeps_witnesses {
        return after_rejoin(scenario, absent, &rolled_back[0], copies[0].copy());
    }
    if loses_power {
        scenario.pass(SETTLE_MS)?;
    }
    let logs = || -> Vec<_> {
        witnesses.iter().map(|slot| slot.status().map(|status| (status.disk_id, status.last_log))).collect()
    };
    scenario.kill(before, if loses_power { Crash::LoseUnsynced } else { Crash::KeepUnsynced });
    for (slot, copy) in rolled_back.iter().zip(copies) {
        if is_torn {
            wounds::tear(&copy, slot);
        }
        slot.engines.delete();
        slot.disk.replace(SimDisk::new(slot.id, copy));
    }
    nodes.iter().for_each(|slot| slot.is_strict.set(is_strict));
    scenario.start(after);

    if is_torn {
        // The second start finds a clean log, and only the record of the cut.
        scenario.pass(SETTLE_MS)?;
        scenario.kill(rolled_back, Crash::LoseUnsynced);
        scenario.start(rolled_back);
        scenario.pass(SETTLE_MS)?;
        // The witnesses return just long enough to answer it.
        scenario.start(witnesses);
        scenario.pass(rng.random_range(0..SETTLE_MS / 3))?;
        scenario.kill(witnesses, Crash::LoseUnsynced);
        scenario.pass(SETTLE_MS)?;
        scenario.start(witnesses);
        let answer = text(&scenario.claim(&absent[0], LOST_KEY, 2)?, "answer");
        return require(answer == "completed", &format!("a completed key is {answer} after a damaged tail was cut"));
    }
    if is_strict {
        scenario.pass(SETTLE_MS)?;
        let waits = |slot: &Rc<Slot>| slot.status().is_none_or(|status| status.applied.is_none());
        require(after.iter().all(waits), "a strict node took part while a voter was down")?;
        scenario.start(witnesses);
        let answer = text(&scenario.claim(&absent[0], LOST_KEY, 2)?, "answer");
        return require(answer == "completed", &format!("a strict cluster answered {answer} for a completed key"));
    }
    // The new log may end before the witnesses' or after it.
    for key in 0..rng.random_range(1..=8) {
        scenario.claim(&after[0], LOST_KEY + 1 + key, 1)?;
    }
    scenario.start(witnesses);
    scenario.until("the witnesses to start", || logs().iter().all(Option::is_some))?;
    let kept = logs();
    scenario.until("a report of the rollback", || after[0].reports_rollback())?;
    let answer = text(&scenario.claim(&after[0], LOST_KEY, 2)?, "answer");
    require(answer == "indeterminate", &format!("the lost key is {answer} although the witnesses are back"))?;
    scenario.pass(SETTLE_MS)?;
    require(nodes.iter().all(|slot| slot.reports_rollback()), "a node does not report the rollback")?;
    require(logs() == kept, "the log of a witness was changed")?;
    let floor = after[0].records().map(|records| records.read().globals().fence_floor.0);
    require(floor > fence.parse().ok(), "new fences are not above the lost one")
}

/// Puts the copy back as soon as the absent nodes have rejoined, before they have noted what `node` has acknowledged.
fn after_rejoin(
    mut scenario: Scenario<'_, '_>,
    absent: &Nodes,
    node: &Rc<Slot>,
    copy: FaultDisk,
) -> Result<(), Broken> {
    let joined_disk = |slot: &Rc<Slot>| slot.status().filter(|status| status.applied.is_some())?.disk_id;
    // The witnesses learn the end of a leader's log only from its status.
    scenario.pass(SETTLE_MS)?;
    let old_disk = joined_disk(node);
    scenario.start(absent);
    scenario.until("the absent nodes to rejoin", || absent.iter().all(|slot| joined_disk(slot).is_some()))?;
    scenario.kill(slice::from_ref(node), Crash::LoseUnsynced);
    node.engines.delete();
    node.disk.replace(SimDisk::new(node.id, copy));
    scenario.start(slice::from_ref(node));
    let answer = text(&scenario.claim(&absent[0], LOST_KEY, 2)?, "answer");
    require(answer == "completed", &format!("a completed key is {answer} after a rollback that followed a rejoin"))?;
    scenario.until("the rolled-back node to take part", || joined_disk(node).is_some())?;
    require(joined_disk(node) != old_disk, "a rolled-back node took part without being rebuilt")
}

impl<'r, 'a> Scenario<'r, 'a> {
    pub(super) fn new(run: &'r mut Run<'a>) -> Self {
        let (requests, mut queued) = mpsc::channel::<(String, &'static str, String, bool)>(1);
        let response = Rc::new(RefCell::new(None));
        let (net, latest) = (SimNet { host: 300, links: Arc::clone(&run.slots[0].links) }, Rc::clone(&response));
        run.sim.client("rollback", async move {
            while let Some((address, request, body, repeats)) = queued.recv().await {
                loop {
                    let answer = operator::ask(&net, &address, request, &body).await;
                    trace::tell(|| format!("rollback: {request} at {address}: {answer:?}"));
                    let answer = answer.ok().filter(operator::Answer::is_ok);
                    if answer.is_none() {
                        tokio::time::sleep(RETRY_PAUSE).await;
                    }
                    if answer.is_some() || !repeats {
                        latest.replace(Some(answer));
                        break;
                    }
                }
            }
            Ok(())
        });
        Self { run, requests, response }
    }

    fn step(&mut self) -> Result<(), Broken> {
        interpose::set_now(self.run.sim.elapsed().as_nanos() as u64);
        self.run.sim.step().map_err(|error| ("host", error.to_string()))?;
        PANIC.lock().unwrap_or_else(PoisonError::into_inner).take().map_or(Ok(()), |panic| Err(("panic", panic)))
    }

    pub(super) fn pass(&mut self, ms: u64) -> Result<(), Broken> {
        let end = self.run.now() + ms;
        while self.run.now() < end {
            self.step()?;
        }
        Ok(())
    }

    fn until(&mut self, what: &str, is_done: impl Fn() -> bool) -> Result<(), Broken> {
        let deadline = self.run.now() + LIVENESS_MS;
        while !is_done() {
            if self.run.now() > deadline {
                return Err((
                    "liveness",
                    format!("the rollback phase timed out waiting for {what}: {}", self.run.standing()),
                ));
            }
            self.step()?;
        }
        Ok(())
    }

    pub(super) fn now(&self) -> u64 {
        self.run.now()
    }

    pub(super) fn ask(&mut self, node: &Slot, port: u16, request: &'static str, body: String) -> Result<Json, Broken> {
        Ok(self.send(node, port, request, body, true)?.expect("it was repeated until it succeeded"))
    }

    /// None if it is refused.
    pub(super) fn ask_once(
        &mut self,
        node: &Slot,
        port: u16,
        request: &'static str,
        body: String,
    ) -> Result<Option<Json>, Broken> {
        self.send(node, port, request, body, false)
    }

    fn send(
        &mut self,
        node: &Slot,
        port: u16,
        request: &'static str,
        body: String,
        repeats: bool,
    ) -> Result<Option<Json>, Broken> {
        let address = format!("{}:{port}", name(node.id));
        self.requests.try_send((address, request, body, repeats)).expect("one request at a time");
        let response = Rc::clone(&self.response);
        self.until(request, || response.borrow().is_some())?;
        Ok(response.take().flatten().map(|answer| Json::parse(answer.body.as_bytes()).expect("nodes answer in JSON")))
    }

    fn claim(&mut self, node: &Slot, key: u8, attempt: u8) -> Result<Json, Broken> {
        let (record, attempt) = (record(key), format!("00000000-0000-4000-8000-{key:06}{attempt:06}"));
        let body = format!(r#"{{"record":{record},"request":{{}},"attempt_id":"{attempt}","lease_ms":60000}}"#);
        self.ask(node, CLIENT_PORT, "POST /v1/claim", body)
    }

    /// They stay down until [`Self::start`], because no scheduled fault runs in this phase.
    pub(super) fn kill(&mut self, nodes: &Nodes, how: Crash) {
        let now = self.run.now();
        nodes.iter().for_each(|slot| self.run.faults.crash(&mut self.run.sim, now, slot.id, how));
    }

    pub(super) fn start(&mut self, nodes: &Nodes) {
        nodes.iter().for_each(|slot| self.run.faults.start(&mut self.run.sim, slot.id));
    }
}

fn require(holds: bool, otherwise: &str) -> Result<(), Broken> {
    if holds { Ok(()) } else { Err(("rollback", otherwise.to_owned())) }
}

fn record(key: u8) -> String {
    format!(r#"{{"tenant":"plain","operation":"rollback","key":"key-{key}"}}"#)
}

pub(super) fn text(json: &Json, field: &str) -> String {
    json.member(field).and_then(Json::as_str).unwrap_or_default().to_owned()
}
