//! Finds a key whose operation is not known.
//!
//! Records are ordered by the hash of their operation. A skip scan reads one record of each operation to learn its
//! name, then checks for the key there, so the cost depends on the number of operations and not of records.

use std::sync::Arc;

use semel_core::{
    id::{Key, KeyedHash, Operation, Principal, RecordId, Tenant},
    refusal::Refusal,
};
use semel_records::{
    data::{RecordRef, Standing},
    rules::State,
};

use crate::{
    admission::work,
    auth::{Caller, Method},
    service::{
        identity::resolution::reserved_for,
        replica::{Replica, Target, log::Log, names::Names},
    },
};

/// Seeks of one skip scan: one for each operation, and more where many records were deleted. There is no time limit, so
/// a busy node gives the same answer as an idle one.
const SEEKS_MAX: usize = 1000;
/// Heads read to find one that names its operation. Reservations don't, and can be more than half of them.
const HEADS_PER_SEEK: usize = 32;

/// A key to look for.
#[derive(Clone, Debug)]
pub struct KeyQuery {
    /// The tenant, if the caller names one.
    pub tenant: Option<Tenant>,
    /// The principal.
    pub principal: Principal,
    /// The operation; `None` tries each.
    pub operation: Option<Operation>,
    /// The exact key.
    pub key: Key,
}

pub(crate) async fn find_key(
    replica: &Replica<impl Log>,
    caller: &Caller,
    query: KeyQuery,
) -> Result<Vec<RecordId>, Refusal> {
    let KeyQuery { tenant, principal, operation, key } = query;
    caller.permit(Method::List)?;
    let tenant = caller.tenant(tenant.as_ref())?;
    replica.log.barrier().await?;
    replica.judge(caller, Some(&tenant))?;
    let Some(names) = replica.names_of(&tenant)? else { return Ok(Vec::new()) };
    let operations = match operation {
        Some(operation) => vec![operation],
        None => operations(replica, &tenant, &names).await?,
    };
    let ids = operations.into_iter().map(|operation| RecordId {
        tenant: tenant.clone(),
        principal: principal.clone(),
        operation,
        key: key.clone(),
    });
    used(replica, caller, &names, ids.collect()).await
}

/// Records to look for by their hashes.
#[derive(Clone, Debug)]
pub struct HashQuery {
    /// Their tenant.
    pub tenant: Tenant,
    /// At most a page of them.
    pub hashes: Vec<KeyedHash>,
}

pub(crate) async fn find_hashes(
    replica: &Replica<impl Log>,
    caller: &Caller,
    HashQuery { tenant, mut hashes }: HashQuery,
) -> Result<Vec<(KeyedHash, RecordId)>, Refusal> {
    caller.permit(Method::List)?;
    let (tenant, mut found) = (caller.tenant(Some(&tenant))?, Vec::new());
    replica.judge(caller, Some(&tenant))?;
    let Some(names) = replica.names_of(&tenant)?.filter(|_| !hashes.is_empty()) else { return Ok(found) };
    for operation in operations(replica, &tenant, &names).await?.iter().filter(|one| caller.allows(one)) {
        let _turn = work::exclusive().await;
        hashes.retain(|hash| {
            let record = RecordRef { tenant: tenant.clone(), operation: names.operation(operation), record: *hash };
            let head = replica.records.read().load(&record);
            let id = head.and_then(|head| names.opened_id(&record, &head.id).ok());
            id.map(|id| found.push((*hash, id))).is_none()
        });
    }
    Ok(found)
}

/// The records that these names have or lead to, as far as the caller may see them.
pub(crate) async fn used(
    replica: &Replica<impl Log>,
    caller: &Caller,
    names: &Arc<Names>,
    ids: Vec<RecordId>,
) -> Result<Vec<RecordId>, Refusal> {
    let mut found = Vec::new();
    for id in ids {
        let _turn = work::exclusive().await;
        if !caller.allows(&id.operation) {
            continue;
        }
        let named = Target::under(names.clone(), id);
        let Target { id, record, .. } = reserved_for(replica, caller, &named)?.unwrap_or(named);
        if has_history(replica, &record) && !found.contains(&id) {
            found.push(id);
        }
    }
    found.sort_by(|a, b| a.operation.as_str().cmp(b.operation.as_str()));
    Ok(found)
}

/// The first page of a tenant's operations.
pub(crate) async fn operations(
    replica: &Replica<impl Log>,
    tenant: &Tenant,
    names: &Names,
) -> Result<Vec<Operation>, Refusal> {
    Ok(operations_after(replica, tenant, names, None).await?.0)
}

/// A page of a tenant's operations, and where the next one starts.
pub(crate) async fn operations_after(
    replica: &Replica<impl Log>,
    tenant: &Tenant,
    names: &Names,
    mut after: Option<RecordRef>,
) -> Result<(Vec<Operation>, Option<RecordRef>), Refusal> {
    let mut operations = Vec::new();
    for _ in 0..SEEKS_MAX {
        let _turn = work::exclusive().await;
        let seek = |heads| replica.records.read().scan_heads(tenant, None, after.as_ref(), heads);
        // The first head usually names its operation, and each further one would be decoded in vain.
        let next = Some(seek(1)).filter(|next| next.found.iter().any(|(_, head)| head.holders().is_none()));
        let next = next.unwrap_or_else(|| seek(HEADS_PER_SEEK));
        after = match next.found.first() {
            Some((first, _)) => {
                let mut heads = next.found.iter().take_while(|(record, _)| record.operation == first.operation);
                if let Some((record, head)) = heads.find(|(_, head)| head.holders().is_none()) {
                    operations.push(names.opened_id(record, &head.id)?.operation);
                }
                Some(RecordRef { record: KeyedHash([u8::MAX; 16]), ..first.clone() })
            }
            None if next.reached.is_some() => next.reached,
            None => return Ok((operations, None)),
        };
    }
    Ok((operations, after))
}

fn has_history(replica: &Replica<impl Log>, record: &RecordRef) -> bool {
    let state = replica.records.read();
    let (head, globals) = (state.load(record).filter(|head| head.rows > 0 || head.grant().is_some()), state.globals());
    !matches!(Standing::of(head.as_deref(), globals.time, globals), Standing::Absent { trace: None })
}
