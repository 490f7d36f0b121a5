//! Finds which downstream keys may belong to an open record, so that a clean-up keeps their receipts.
//!
//! A downstream key doesn't show its tenant. To a tenant's credential, another tenant's open key must look like an
//! unknown one, and its receipt may be in the same table. So that credential is told that a key is not open only if no
//! other tenant's receipt can be in its table. Otherwise every key counts as open.
//!
//! Downstream keys have no index, so this scans the open records, in steps that let commands be applied in between.
//! Within a list, a record in progress only moves forward. Any other move is in the watchers' change log, which is read
//! last. So a record that is open throughout the call is never missed.

use std::{
    collections::{BTreeSet, HashSet},
    time::Duration,
};

use parking_lot::Mutex;
use semel_core::{
    id::{Position, Tenant},
    limits,
    refusal::{Code, Refusal},
};
use semel_records::{
    data::{RecordRef, SinceList, Standing, StateWord},
    rules::{State, admin::closing::is_closed, restore::quarantine},
};
use semel_storage::store::overlay::Overlay;
use tokio::time::{Instant, timeout};

use crate::{
    admission::work,
    auth::{Caller, Method, Scope},
    service::{
        answer::OpenKeysAnswer,
        replica::{Replica, events::Events, log::Log},
        request::OpenKeysRequest,
    },
};

const SCAN_TIME_MAX: Duration = Duration::from_secs(60);
/// A clean-up makes one call for each page of its table, and they need not all be logged.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// What the node's configuration says about receipt tables.
#[derive(Default)]
pub(crate) struct ReceiptTables {
    /// The tenants that share theirs with no other tenant.
    pub unshared: Mutex<BTreeSet<Tenant>>,
    warned_at: Mutex<Option<Instant>>,
}

impl ReceiptTables {
    /// The tenants whose receipts the caller may be cleaning up. None if the caller may not know about all of them.
    fn tenants_of(&self, caller: &Caller, state: &Overlay) -> Option<BTreeSet<Tenant>> {
        let mut all = state.tenants().map(|(tenant, _)| tenant).filter(|tenant| !is_closed(state, tenant));
        let Scope::Tenant(own) = caller.scope() else { return Some(all.cloned().collect()) };
        if self.unshared.lock().contains(own) || all.all(|tenant| tenant == own) {
            return Some(BTreeSet::from([own.clone()]));
        }
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            tracing::warn!(
                tenant = %own,
                "a receipt clean-up deletes nothing, because other tenants may share its table; if none does, add the \
                 tenant to receipts.tenants_with_own_table, and otherwise clean up with a `cluster` token"
            );
        }
        None
    }
}

pub(crate) async fn open_keys(
    replica: &Replica<impl Log>,
    events: &Events,
    tables: &ReceiptTables,
    caller: &Caller,
    OpenKeysRequest(keys): OpenKeysRequest,
) -> Result<OpenKeysAnswer, Refusal> {
    caller.permit(Method::OpenKeys)?;
    replica.log.barrier().await?;
    replica.judge(caller, if let Scope::Tenant(own) = caller.scope() { Some(own) } else { None })?;
    let (index, tenants) = {
        let state = replica.records.read();
        let index = state.globals().position;
        // Another incarnation of the cluster may have records that this one lacks.
        let may_lack_records = quarantine::is_recent(&*state, state.globals().time);
        if may_lack_records || state.ended().is_some() || state.globals().formed.is_none() {
            return Ok(OpenKeysAnswer { open: keys, index });
        }
        let Some(tenants) = tables.tenants_of(caller, &state) else { return Ok(OpenKeysAnswer { open: keys, index }) };
        (index, tenants)
    };
    let mut scan = Scan { replica, start: index, unseen: keys.iter().map(String::as_str).collect() };
    timeout(SCAN_TIME_MAX, scan.run(&tenants, events)).await.map_err(|_| incomplete())??;
    Ok(OpenKeysAnswer { open: keys.iter().filter(|key| !scan.unseen.contains(key.as_str())).cloned().collect(), index })
}

fn incomplete() -> Refusal {
    Refusal::new(Code::Unavailable, "the open records are too many or changed too fast to be scanned; retry later")
}

struct Scan<'a, L> {
    replica: &'a Replica<L>,
    start: Position,
    /// The requested keys for which no open record has been found so far.
    unseen: HashSet<&'a str>,
}

impl<L: Log> Scan<'_, L> {
    async fn run(&mut self, tenants: &BTreeSet<Tenant>, events: &Events) -> Result<(), Refusal> {
        for tenant in tenants {
            self.list(tenant, SinceList::InProgress).await?;
            self.list(tenant, SinceList::Indeterminate).await?;
        }
        if self.replica.position() == self.start {
            return Ok(());
        }
        let mut changes = events.after(self.start).ok_or_else(incomplete)?;
        changes.retain(|change| tenants.contains(&change.record.tenant));
        for changes in changes.chunks(limits::PAGE_STEP_RECORDS) {
            let _turn = work::exclusive().await;
            changes.iter().try_for_each(|change| self.examine(&change.record))?;
        }
        Ok(())
    }

    async fn list(&mut self, tenant: &Tenant, list: SinceList) -> Result<(), Refusal> {
        let mut after = None;
        while !self.unseen.is_empty() {
            let _turn = work::exclusive().await;
            let step = self.read(|state| state.since(tenant, list, after.as_ref(), limits::PAGE_STEP_RECORDS))?;
            step.found.iter().try_for_each(|((_, record), _)| self.examine(record))?;
            after = step.reached;
            if after.is_none() {
                break;
            }
        }
        Ok(())
    }

    fn examine(&mut self, record: &RecordRef) -> Result<(), Refusal> {
        let open = self.read(|state| {
            let head = state.load(record).filter(|_| !is_closed(state, &record.tenant))?;
            let word = Standing::of(Some(&head), state.globals().time, state.globals()).word();
            matches!(word, StateWord::InProgress | StateWord::Indeterminate).then_some(head)
        })?;
        if let Some(head) = open {
            let names = self.replica.names_of(&record.tenant)?.ok_or_else(incomplete)?;
            self.unseen.remove(names.downstream_key(&names.opened_id(record, &head.id)?).as_str());
        }
        Ok(())
    }

    /// Fails if the node has discarded its state and is catching up.
    fn read<T>(&self, read: impl FnOnce(&Overlay) -> T) -> Result<T, Refusal> {
        let state = self.replica.records.read();
        (state.globals().position >= self.start).then(|| read(&state)).ok_or_else(incomplete)
    }
}
