//! The last phase of some runs: keys are cancelled and calls are stopped, and then all disks are rolled back.
//!
//! The nodes start with a stand-in for their continuous backup, which has the lost log. Each node reaches it after a time
//! of its own, and one never does. Claims arrive from the first moment. None of the revoked keys may be granted (R70), and
//! no key at all if the tenant of one was lost too, until an operator resumes claims (R71).

use std::{rc::Rc, sync::Arc, time::Duration};

use futures_util::FutureExt;
use rand::{
    RngExt,
    rngs::SmallRng,
    seq::{IndexedRandom, SliceRandom},
};
use semel_core::{
    id::{Position, Time},
    refusal::Refusal,
};
use semel_node::BackupCheck;
use semel_raft::{Consensus, Wait};
use semel_records::{
    data::Revocation,
    rules::{State as _, restore::revocation},
};
use semel_storage::disk::fault::Crash;
use serde_json::{Value, json};

use super::{
    Broken, LIVENESS_MS, Run,
    disk::SimDisk,
    host::{ADMIN_PORT, CLIENT_PORT, Slot},
    restores::END_QUARANTINE,
    rollback::{SETTLE_MS, Scenario},
    trace,
};

const TENANT: &str = "revoking";
/// Its first use is among the lost writes.
const LOST_TENANT: &str = "revoking-later";
/// The longest time that a node needs to reach the backup, ms.
const UNREADABLE_MS_MAX: u64 = 8_000;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// What the backup has and the disks lack.
struct LostLog {
    revocations: Vec<Revocation>,
    kept_until: Time,
    last: Position,
}

impl LostLog {
    /// The steps of the backup's monitor, once it has found a rollback.
    async fn repair(&self, consensus: &Consensus) -> Result<(), Refusal> {
        let floor = || consensus.records().read().globals().fence_floor;
        consensus.read_barrier().await?;
        consensus.gate().begin_wait(Wait::Quarantine);
        consensus.quarantine(self.last, Some(self.kept_until)).await?;
        consensus.read_barrier().await?;
        consensus.gate().begin_wait(Wait::Repair(floor()));
        consensus.repeat_revocations(self.last, &self.revocations).await?;
        consensus.gate().account(floor());
        Ok(())
    }

    fn readable_after(self: &Arc<Self>, delay: Duration) -> BackupCheck {
        let log = Arc::clone(self);
        Arc::new(move |consensus| {
            let log = Arc::clone(&log);
            let check = async move {
                tokio::time::sleep(delay).await;
                while log.repair(&consensus).await.is_err() {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            };
            check.boxed()
        })
    }
}

#[derive(Clone, Copy, Debug)]
struct Key {
    tenant: &'static str,
    number: u32,
    is_call: bool,
}

impl Key {
    fn record(self) -> Value {
        let operation = if self.is_call { "checkout" } else { "pay" };
        json!({"tenant": self.tenant, "operation": operation, "key": format!("key-{}", self.number)})
    }
}

struct Phase<'r, 'a> {
    scenario: Scenario<'r, 'a>,
    nodes: Vec<Rc<Slot>>,
    rng: SmallRng,
    attempts: u32,
}

pub(super) fn run(run: &mut Run<'_>) -> Result<(), Broken> {
    let mut rng = run.options.rng("revocations");
    if !rng.random_ratio(1, 3) || !run.faults.wounds.is_open() {
        return Ok(());
    }
    let (log, is_encrypted) = (run.log.clone(), run.shelf.is_encrypted);
    let mut nodes: Vec<_> = run.faults.members.ids().map(|id| run.faults.slot(id)).collect();
    nodes.shuffle(&mut rng);
    let loses_tenant = rng.random_ratio(1, 4);
    let mut phase = Phase { scenario: Scenario::new(run), nodes: nodes.clone(), rng, attempts: 0 };
    let key = |number| Key { tenant: TENANT, number, is_call: number % 2 == 1 };
    // The disks have the first two as open requests. Of the others, they have nothing.
    let (mut revoked, untouched) = ((0..6).map(key).collect::<Vec<_>>(), key(6));
    trace::tell(|| format!("all disks will be rolled back; the tenant is lost too: {loses_tenant}"));

    phase.scenario.pass(SETTLE_MS)?;
    phase.ask(ADMIN_PORT, END_QUARANTINE, &json!({}))?;
    revoked[..2].iter().try_for_each(|key| phase.claim(*key).map(drop))?;
    phase.scenario.pass(SETTLE_MS)?;
    let copies: Vec<_> = nodes.iter().map(|slot| slot.disk.borrow().inner().copy()).collect();
    let (kept_steps, kept_until) = (log.steps().len(), Time(log.time()));

    if is_encrypted {
        phase.ask(ADMIN_PORT, "POST /v1/admin/keys/rotate", &json!({"data": true, "tenant": TENANT}))?;
    }
    revoked.extend(loses_tenant.then_some(Key { tenant: LOST_TENANT, ..key(0) }));
    revoked.iter().try_for_each(|key| phase.revoke(*key))?;
    let steps = log.steps().split_off(kept_steps);
    let commands = steps.iter().flat_map(|step| step.commands.iter().map(|(command, _)| (command, Time(step.time))));
    let revocations = commands.flat_map(|(command, at)| revocation::of_command(command.command(), at)).collect();
    let last = Position(steps.last().map_or(0, |step| step.position));
    let lost = Arc::new(LostLog { revocations, kept_until, last });

    phase.scenario.kill(&nodes, Crash::LoseUnsynced);
    for (place, (slot, copy)) in nodes.iter().zip(copies).enumerate() {
        slot.engines.delete();
        slot.disk.replace(SimDisk::new(slot.id, copy));
        let delay_ms = if place == 1 { 10 * LIVENESS_MS } else { phase.rng.random_range(0..UNREADABLE_MS_MAX) };
        slot.backup_check.replace(Some(lost.readable_after(Duration::from_millis(delay_ms))));
    }
    phase.scenario.start(&nodes);
    if loses_tenant {
        let until = phase.scenario.now() + 2 * UNREADABLE_MS_MAX;
        while phase.scenario.now() < until {
            let answer = phase.try_claim(untouched)?;
            require(answer.is_none(), "R71", || format!("a cancellation is missing, and a claim got {answer:?}"))?;
        }
        phase.revoke(revoked[revoked.len() - 1])?;
        phase.ask(ADMIN_PORT, "POST /v1/admin/resume_claims", &json!({}))?;
    }
    revoked.shuffle(&mut phase.rng);
    for (place, key) in revoked.into_iter().enumerate() {
        let answer = phase.claim(key)?;
        require(answer != "new", "R70", || format!("{key:?} was revoked in lost writes, and is granted"))?;
        if place == 2 {
            // Neither the end of the quarantine nor a second repair changes anything.
            phase.ask(ADMIN_PORT, END_QUARANTINE, &json!({}))?;
            phase.scenario.kill(&nodes[..1], Crash::LoseUnsynced);
            phase.scenario.start(&nodes[..1]);
        }
    }
    let answer = phase.claim(untouched)?;
    require(answer == "new", "R70", || format!("a key that nobody has revoked is {answer}"))
}

impl Phase<'_, '_> {
    fn any_node(&mut self) -> Rc<Slot> {
        Rc::clone(self.nodes.choose(&mut self.rng).expect("a cluster has a node"))
    }

    fn ask(&mut self, port: u16, request: &'static str, body: &Value) -> Result<(), Broken> {
        let node = self.any_node();
        self.scenario.ask(&node, port, request, body.to_string()).map(drop)
    }

    /// A quarantine alone lets both kinds of claim run.
    fn claim_of(&mut self, key: Key) -> Value {
        self.attempts += 1;
        let attempt_id = format!("00000000-0000-4000-8000-{:012}", self.attempts);
        let mut claim = json!({"record": key.record(), "request": {}, "attempt_id": attempt_id, "lease_ms": 60_000});
        let options = match key.is_call {
            true => json!({"steps": true, "durable": true, "kept_request": "[]"}),
            false => json!({"on_failure": "resend", "resend_for_s": 86_400, "staged": true}),
        };
        options.as_object().into_iter().flatten().for_each(|(name, value)| claim[name] = value.clone());
        claim
    }

    /// The answer to one try, unless that is refused.
    fn try_claim(&mut self, key: Key) -> Result<Option<String>, Broken> {
        let (node, claim) = (self.any_node(), self.claim_of(key));
        let answer = self.scenario.ask_once(&node, CLIENT_PORT, "POST /v1/claim", claim.to_string())?;
        Ok(answer.map(|answer| super::rollback::text(&answer, "answer")))
    }

    fn claim(&mut self, key: Key) -> Result<String, Broken> {
        let (node, claim) = (self.any_node(), self.claim_of(key));
        Ok(super::rollback::text(
            &self.scenario.ask(&node, CLIENT_PORT, "POST /v1/claim", claim.to_string())?,
            "answer",
        ))
    }

    fn revoke(&mut self, key: Key) -> Result<(), Broken> {
        if !key.is_call {
            return self.ask(CLIENT_PORT, "POST /v1/cancel", &json!({"record": key.record()}));
        }
        self.claim(key)?;
        let request_id = format!("00000000-0000-4000-9000-{:012}", key.number);
        self.ask(
            CLIENT_PORT,
            "POST /v1/stop",
            &json!({"record": key.record(), "reason": "fraud", "request_id": request_id}),
        )
    }
}

fn require(holds: bool, invariant: &'static str, otherwise: impl FnOnce() -> String) -> Result<(), Broken> {
    if holds { Ok(()) } else { Err((invariant, otherwise())) }
}
