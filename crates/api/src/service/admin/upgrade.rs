//! Finds what earlier releases have stored that needs an operator: policies with `on_lapse = retake`, and open requests
//! whose steps no current SDK can run. `semel doctor` reports both.
//!
//! Neither has an index. Each search reads a few rows at a time, and ends when its time is up.

use std::{collections::BTreeMap, time::Duration};

use semel_core::{
    id::{KeyedHash, Operation, Tenant},
    limits,
    refusal::Refusal,
};
use semel_records::{
    data::{AuditKind, LapseRule, Role, Sealed, SinceList, Standing, StateWord},
    rules::State,
};
use semel_storage::seal::{Field, Subject};
use tokio::time::Instant;

use crate::{
    admission::work,
    service::replica::{Replica, log::Log, names::Names},
};

/// The most policies, and the most groups of requests, in one answer.
const LISTED_MAX: usize = 1000;

/// What the searches have found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UpgradeStatus {
    /// The policies that set `on_lapse = retake`.
    pub retake_policies: Vec<(Tenant, PolicyOf)>,
    /// How many open requests have steps and are not calls of a durable function.
    pub requests_with_steps: Vec<RequestGroup>,
    /// Whether a search has stopped at a limit, so that there may be more.
    pub is_partial: bool,
}

/// What a policy applies to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PolicyOf {
    /// The whole tenant.
    Tenant,
    /// This operation.
    Operation(Operation),
    /// An operation whose name was not found. A policy stores only its hash.
    UnknownOperation,
}

/// The requests of one operation that are in one state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestGroup {
    /// Their tenant.
    pub tenant: Tenant,
    /// Their operation.
    pub operation: Operation,
    /// In progress, or indeterminate.
    pub state: StateWord,
    /// How many there are.
    pub count: u32,
}

pub(crate) async fn status(replica: &Replica<impl Log>, time_max: Duration) -> Result<UpgradeStatus, Refusal> {
    replica.log.barrier().await?;
    let tenants: Vec<_> = replica.records.read().tenants().map(|(tenant, _)| tenant.clone()).collect();
    let mut search = Search { replica, until: Instant::now() + time_max / 2, found: UpgradeStatus::default() };
    for tenant in &tenants {
        search.policies(tenant).await?;
    }
    search.until = Instant::now() + time_max / 2;
    for tenant in &tenants {
        search.requests(tenant, SinceList::Indeterminate).await?;
        search.requests(tenant, SinceList::InProgress).await?;
    }
    Ok(search.found)
}

struct Search<'a, L> {
    replica: &'a Replica<L>,
    until: Instant,
    found: UpgradeStatus,
}

impl<L: Log> Search<'_, L> {
    /// Waits for the turn to read some more rows. None once the time is up.
    async fn turn(&mut self) -> Option<work::Exclusive> {
        if Instant::now() >= self.until {
            self.found.is_partial = true;
            return None;
        }
        Some(work::exclusive().await)
    }

    async fn policies(&mut self, tenant: &Tenant) -> Result<(), Refusal> {
        let mut levels = {
            let state = self.replica.records.read();
            let rule = |level| state.policy(tenant, level)?.overrides.on_lapse;
            let mut levels = state.policies_of(tenant, usize::MAX);
            levels.retain(|level| rule(*level) == Some(LapseRule::Retake));
            levels
        };
        let room = LISTED_MAX - self.found.retake_policies.len();
        self.found.is_partial |= levels.len() > room;
        levels.truncate(room);
        for level in levels {
            let of = match level {
                None => PolicyOf::Tenant,
                Some(hash) => self.name_of(tenant, hash).await?.map_or(PolicyOf::UnknownOperation, PolicyOf::Operation),
            };
            self.found.retake_policies.push((tenant.clone(), of));
        }
        Ok(())
    }

    /// An operation's name, from one of its records, or else from the audit row of a change to its policy.
    async fn name_of(&mut self, tenant: &Tenant, hash: KeyedHash) -> Result<Option<Operation>, Refusal> {
        let Some(names) = self.replica.names_of(tenant)? else { return Ok(None) };
        let Some(turn) = self.turn().await else { return Ok(None) };
        let (heads, chain) = {
            let state = self.replica.records.read();
            let heads = state.scan_heads(tenant, Some(hash), None, limits::PAGE_STEP_RECORDS).found;
            (heads, state.tenant(tenant).map(|opened| opened.audit))
        };
        if let Some((record, head)) = heads.iter().find(|(_, head)| head.grant().is_some()) {
            return Ok(Some(names.opened_id(record, &head.id)?.operation));
        }
        drop(turn);
        let Some(chain) = chain else { return Ok(None) };
        for first in (chain.first_kept..=chain.sequence).step_by(limits::PAGE_STEP_RECORDS) {
            let Some(_turn) = self.turn().await else { break };
            let row = {
                let state = self.replica.records.read();
                let sequences = (first..=chain.sequence).take(limits::PAGE_STEP_RECORDS);
                let mut rows = sequences.filter_map(|sequence| state.audit_row(Some(tenant), sequence));
                rows.find(|row| row.kind == AuditKind::PolicySet && row.record == Some(hash))
            };
            if let Some(name) = row.and_then(|row| audited_operation(&names, row.detail.as_ref()?)) {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    /// Counts the requests with steps in one of a tenant's lists of open records.
    async fn requests(&mut self, tenant: &Tenant, list: SinceList) -> Result<(), Refusal> {
        let Some(names) = self.replica.names_of(tenant)? else { return Ok(()) };
        let (mut groups, mut after) = (BTreeMap::new(), None);
        while let Some(_turn) = self.turn().await {
            let mut requests = Vec::new();
            {
                let state = self.replica.records.read();
                let (globals, page) =
                    (state.globals(), state.since(tenant, list, after.as_ref(), limits::PAGE_STEP_RECORDS));
                for ((_, record), _) in page.found {
                    let Some(head) = state.load(&record) else { continue };
                    let standing = Standing::of(Some(&head), globals.time, globals);
                    // R40: an inferred request may be a call.
                    if matches!(head.terms.role(), Role::Request(_)) && !head.terms.is_inferred && is_taken(standing) {
                        requests.push((record, head.id.clone(), standing.word()));
                    }
                }
                // R61: the calls that wait are listed under a later time, and there may be millions.
                after = page.reached.filter(|(at, _)| *at <= globals.time);
            }
            for (record, id, state) in requests {
                let operation = names.opened_id(&record, &id)?.operation;
                let group = RequestGroup { tenant: tenant.clone(), operation, state, count: 0 };
                groups.entry((record.operation, state.as_str())).or_insert(group).count += 1;
            }
            if after.is_none() {
                break;
            }
        }
        let room = LISTED_MAX - self.found.requests_with_steps.len();
        self.found.is_partial |= groups.len() > room;
        self.found.requests_with_steps.extend(groups.into_values().take(room));
        Ok(())
    }
}

/// Whether a request is open and keeps its key. One whose lease expired before its first step leaves it to any claim.
fn is_taken(standing: Standing<'_>) -> bool {
    match standing {
        Standing::InProgress { grant, lapsed, .. } => !lapsed || grant.ever_begun(),
        other => other.is_open(),
    }
}

/// The operation in the detail of a policy's audit row, which is `OPERATION: CHANGES`.
fn audited_operation(names: &Names, detail: &Sealed) -> Option<Operation> {
    let detail = names.cipher().open(Field::AuditDetail, Subject::Audit, detail).ok()?;
    Operation::parse(str::from_utf8(&detail).ok()?.rsplit_once(": ")?.0).ok()
}
