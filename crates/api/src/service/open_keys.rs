//! Finds which downstream keys belong to an open record.
//!
//! A downstream key is a hash with no index, so this scans every tenant's open records, in steps that let commands be
//! applied in between. Within a list, a record in progress only moves forward. Any other move is in the watchers'
//! change log, which is read last. So a record that is open throughout the call is never missed.

use std::{collections::HashSet, time::Duration};

use semel_core::{
    id::{Position, Tenant},
    limits,
    records::{
        closing::is_closed,
        command::RecordRef,
        record::{Standing, StateWord},
        state::{SinceList, State},
    },
    refusal::{Code, Refusal},
};
use semel_storage::store::overlay::Overlay;
use tokio::time::timeout;

use super::{
    Log,
    events::Events,
    recovery::{OpenKeysAnswer, OpenKeysRequest},
    replica::Replica,
};
use crate::{
    admission::work,
    auth::{Caller, Method},
};

const SCAN_TIME_MAX: Duration = Duration::from_secs(60);

pub(super) async fn open_keys(
    replica: &Replica<impl Log>,
    events: &Events,
    caller: &Caller,
    OpenKeysRequest(keys): OpenKeysRequest,
) -> Result<OpenKeysAnswer, Refusal> {
    caller.permit(Method::OPEN_KEYS)?;
    replica.log.barrier().await?;
    replica.judge(caller, Some(&caller.tenant(None)?))?;
    let (index, tenants) = {
        let state = replica.records.read();
        let index = state.globals().position;
        // Another incarnation of the cluster may have records that this one lacks.
        if state.globals().doubt.is_some() || state.ended().is_some() || state.globals().formed.is_none() {
            return Ok(OpenKeysAnswer { open: keys, index });
        }
        (index, state.tenants().map(|(tenant, _)| tenant.clone()).collect())
    };
    let mut scan = Scan { replica, start: index, unseen: keys.iter().map(String::as_str).collect() };
    timeout(SCAN_TIME_MAX, scan.run(tenants, events)).await.map_err(|_| incomplete())??;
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
    async fn run(&mut self, tenants: Vec<Tenant>, events: &Events) -> Result<(), Refusal> {
        for tenant in &tenants {
            self.list(tenant, SinceList::InProgress).await?;
            self.list(tenant, SinceList::Indeterminate).await?;
        }
        if self.replica.position() == self.start {
            return Ok(());
        }
        for changes in events.after(self.start).ok_or_else(incomplete)?.chunks(limits::PAGE_STEP_RECORDS) {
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
            let head = state.head(record).filter(|_| !is_closed(state, &record.tenant))?;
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
