//! Repeats lost revocations on a running cluster, by proposing them again.

use std::{borrow::Cow, collections::BTreeSet, sync::Arc};

use anyhow::{Result, ensure};
use semel_core::id::{Position, Time, Uuid};
use semel_records::{
    codec::{self, packed::Command},
    data::{self, Forget, Reconciler, RecordRef, Resolve, Steering, TokenRevoked, Verdict},
    rules::{State, admin::closing, restore::quarantine::Gap},
};
use semel_storage::seal::{Field, Subject};

use super::{Revocation, incomplete, keys_missing, lacks, scan, snapshot_before, stops_missing};
use crate::{
    Catalog,
    continuous::{CONSENSUS_TIMEOUT, Shared},
};

const ROLLBACK_ACTOR: &[u8] = b"disk-rollback";

/// Proposes again what a rolled-back or superseded cluster revoked after log entry `index`.
pub(crate) fn repeat_lost(shared: &Shared, catalog: &Catalog, index: u64) -> Result<()> {
    let (mut lost_keys, mut lost_calls, mut is_waiting) = (0, BTreeSet::new(), false);
    let can_cancel = shared.consensus.has_served_level();
    let is_complete = scan(catalog, index, &mut |revocation, time| {
        match &revocation {
            Revocation::Call(_) => {}
            Revocation::Key(..) | Revocation::Stop(..) if !can_cancel => is_waiting = true,
            Revocation::Stop(call, _) if is_lost(shared, call) => drop(lost_calls.insert(call.clone())),
            Revocation::Key(..) => lost_keys += usize::from(!propose(shared, catalog, revocation, time)?),
            _ => drop(propose(shared, catalog, revocation, time)?),
        }
        Ok(())
    })?;
    // The error keeps claims refused until a later try succeeds. It follows the scan, because tokens and backups work
    // at every level, so revocations and erasures must not wait.
    ensure!(!is_waiting, "a lost cancellation or stop is repeated once the feature level has risen");
    if !lost_calls.is_empty() {
        repeat_calls(shared, &Catalog::read(&catalog.root, catalog.cluster_id)?, &lost_calls)?;
        lost_calls.retain(|call| is_lost(shared, call));
    }
    if !is_complete {
        tracing::warn!("continuous backup: {}", incomplete(catalog));
    }
    if lost_keys > 0 {
        tracing::warn!("continuous backup: {}", keys_missing(lost_keys));
    }
    if !lost_calls.is_empty() {
        tracing::warn!("continuous backup: {}", stops_missing(lost_calls.len()));
    }
    Ok(())
}

fn is_lost(shared: &Shared, call: &RecordRef) -> bool {
    lacks(&*shared.consensus.records().read(), call)
}

/// Repeats the claims of stopped calls that began in the gap, and then their stops. The quarantine treats such a claim
/// like a caller's retry, so it remembers that the call's steps may be lost.
fn repeat_calls(shared: &Shared, catalog: &Catalog, calls: &BTreeSet<RecordRef>) -> Result<()> {
    let gap_start = Gap::of(&*shared.consensus.records().read()).and_then(|gap| gap.start);
    let index = gap_start.map_or(0, |start| snapshot_before(catalog, start));
    scan(catalog, index, &mut |revocation, time| {
        let is_wanted = match &revocation {
            Revocation::Call(call) => calls.contains(&call.claim.record) && is_lost(shared, &call.claim.record),
            Revocation::Stop(call, _) => calls.contains(call),
            _ => false,
        };
        if is_wanted { propose(shared, catalog, revocation, time).map(drop) } else { Ok(()) }
    })
    .map(drop)
}

/// Returns false if the state has nothing that it applies to, or can't store it.
fn propose(shared: &Shared, catalog: &Catalog, revocation: Revocation, time: Time) -> Result<bool> {
    let Some(command) = command_for(shared, revocation, time)?.map(Arc::new) else { return Ok(false) };
    shared.consensus.gate().exempt(&command);
    let applied = catalog.store.wait(CONSENSUS_TIMEOUT, shared.consensus.propose(command))??;
    if let Err(refusal) = applied.answer {
        tracing::warn!(%refusal, "continuous backup: could not repeat a lost `token revoke`, `forget`, `cancel` or `stop`");
    }
    Ok(true)
}

fn command_for(shared: &Shared, revocation: Revocation, time: Time) -> Result<Option<Command>> {
    let records = shared.consensus.records();
    let state = &*records.read();
    let tenant = match &revocation {
        Revocation::Token(id, _) => state.token(id).and_then(|token| token.tenant.clone()),
        Revocation::Outcome(record) | Revocation::Stop(record, _) => Some(record.tenant.clone()),
        Revocation::Key(request, _) | Revocation::Call(request) => {
            let claim = &request.claim;
            // A tenant that was opened again after the loss hashes its names with another key.
            if state.tenant(&claim.record.tenant).is_none_or(|tenant| tenant.opened >= state.globals().fence_floor) {
                return Ok(None);
            }
            Some(claim.record.tenant.clone())
        }
    };
    if !revocation.applies_to(state, time) || tenant.as_ref().is_some_and(|tenant| closing::is_closed(state, tenant)) {
        return Ok(None);
    }
    let cipher = shared.consensus.keys().cipher(state, tenant.as_ref())?;
    let actor_in =
        |record: &RecordRef| cipher.seal(Field::Actor, Subject::Record(record.record), ROLLBACK_ACTOR.to_vec());
    Ok(Some(match revocation {
        Revocation::Token(id, _) => {
            let actor = cipher.seal(Field::AuditActor, Subject::Audit, ROLLBACK_ACTOR.to_vec());
            let reason = cipher.seal(Field::AuditDetail, Subject::Audit, b"revoked in a lost write".to_vec());
            Command::TokenRevoked(Box::new(TokenRevoked { id, tenant, actor, reason }))
        }
        Revocation::Outcome(record) => {
            Command::Forget(Box::new(Forget { actor: actor_in(&record), record, reason: None }))
        }
        Revocation::Key(request, by) => codec::pack(data::Command::Cancel(*request, by)),
        Revocation::Call(mut request) => {
            request.claim.to_mut().not_after = None;
            codec::pack(data::Command::Claim(*request))
        }
        Revocation::Stop(record, logged) => {
            let from_snapshot = || Resolve {
                version: Position(0),
                verdict: Verdict::Unknown(Time(0)),
                by: Reconciler { actor: actor_in(&record), digest: [0; 32] },
                evidence: cipher.seal(
                    Field::Evidence,
                    Subject::Record(record.record),
                    b"stopped: in a lost write".to_vec(),
                ),
                // The same at each restart, so that it doesn't undo a `continue`.
                request_id: Uuid(u128::from(time.0).to_be_bytes()),
                record: record.clone(),
            };
            let stop = logged.map_or_else(from_snapshot, |stop| *stop);
            codec::pack(data::Command::Steer(Cow::Owned(stop), Steering::Stop))
        }
    }))
}
