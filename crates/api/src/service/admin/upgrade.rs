//! Finds the open requests with steps that earlier releases have stored outside a durable function. No worker takes
//! them, so `semel doctor` reports them.
//!
//! They have no index. The search reads a few rows at a time, and ends when its time is up.

use std::{collections::BTreeMap, time::Duration};

use semel_core::{
    id::{Operation, Tenant},
    limits,
    refusal::Refusal,
};
use semel_records::{
    data::{Role, SinceList, Standing, StateWord},
    rules::State,
};
use tokio::time::Instant;

use crate::{
    admission::work,
    service::replica::{Replica, log::Log},
};

/// The most groups of requests in one answer.
const LISTED_MAX: usize = 1000;

/// What the search has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UpgradeStatus {
    /// How many open requests have steps and are not calls of a durable function.
    pub requests_with_steps: Vec<RequestGroup>,
    /// Whether the search has stopped at a limit, so that there may be more.
    pub is_partial: bool,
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
    let mut search = Search { replica, until: Instant::now() + time_max, found: UpgradeStatus::default() };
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
