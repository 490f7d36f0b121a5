//! Reads the console's queue. A page of the held requests comes from the index in memory, so it takes the same time
//! however many there are.

use std::{collections::BTreeSet, ops::Range};

use semel_core::{
    id::{KeyedHash, RecordId, Tenant},
    refusal::Refusal,
};
use semel_records::{
    data::{RecordRef, StateWord},
    rules::State,
};
use tokio::task::yield_now;

use super::list::{self, Reach};
use crate::{
    auth::Caller,
    service::{
        answer::Record,
        replica::{Replica, log::Log, names::Names},
        request::ListRequest,
    },
};

/// The open records that are examined to count the other requests, on a page that shows none of them.
const COUNTED_MAX: usize = 2000;
/// The same on a page that shows them. They may come after any number of held records.
const SEARCHED_MAX: usize = 2_000_000;
/// The held requests that are compared with an operation at once.
const STEP_REQUESTS: usize = 4096;
/// The most steps with held items whose calls are named.
const ITEM_STEPS_MAX: usize = 1000;

/// Asks for the queue.
#[derive(Clone, Debug)]
pub struct QueueQuery {
    /// Its operation selects the held requests. Its services, age and page size apply to the other records.
    pub filters: ListRequest,
    /// Which of the held requests to name, counted from the oldest. The index knows nothing of permissions, so this is
    /// ignored unless the caller may see every operation.
    pub page: Option<Range<usize>>,
}

/// The queue. A request, its steps and its inner calls count once.
#[derive(Clone, Debug, Default)]
pub struct QueueAnswer {
    /// How many requests are held, if a page was asked for.
    pub held: usize,
    /// That page.
    pub page: Vec<RecordId>,
    /// The calls that have held items, if a page was asked for.
    pub with_held_items: BTreeSet<RecordId>,
    /// The open records of the requests that are not held. Outside a quarantine, those that wait for an outcome come last.
    pub others: Vec<Record>,
    /// Whether those are all.
    pub has_all_others: bool,
    /// Whether the cluster is in quarantine.
    pub is_in_quarantine: bool,
}

pub(crate) async fn queue(
    replica: &Replica<impl Log>,
    caller: &Caller,
    QueueQuery { filters, page }: QueueQuery,
) -> Result<QueueAnswer, Refusal> {
    let tenant = list::admit(replica, caller, &filters).await?;
    let mut answer = QueueAnswer { has_all_others: true, ..QueueAnswer::default() };
    let Some(names) = replica.names_of(&tenant)? else { return Ok(answer) };
    list::sweep_what_is_due(replica).await?;
    replica.attention.catch_up(&replica.records, replica.applied_time()).await?;
    let mut examined_max = SEARCHED_MAX;
    if let Some(page) = page.filter(|_| caller.allows_every_operation()) {
        let (count, requests) = match &filters.operation {
            None => replica.attention.requests(&tenant, page.clone()),
            Some(operation) => of_operation(replica, &tenant, names.operation(operation), &page).await,
        };
        let steps = replica.attention.steps_with_held_items(&tenant, ITEM_STEPS_MAX);
        let calls =
            steps.iter().filter_map(|step| Some(replica.records.read().load(step)?.terms.step_of?.within(&tenant)));
        answer.with_held_items = ids(replica, &names, calls)?;
        (answer.held, answer.page) = (count, ids(replica, &names, requests)?);
        if page.end <= count {
            examined_max = COUNTED_MAX;
        }
    }
    // The store doesn't select a step by the operation or principal of its request.
    let open = ListRequest { state: Some(StateWord::Indeterminate), operation: None, principal: None, ..filters };
    let others = list::page(replica, caller, &open, &tenant, &names, Reach { examined_max, skips_held: true }).await?;
    let (has_all_others, is_in_quarantine) = (others.cursor.is_none(), others.is_in_quarantine);
    Ok(QueueAnswer { others: others.records, has_all_others, is_in_quarantine, ..answer })
}

/// How many held requests have this operation or a held record of it, and a page of them.
async fn of_operation(
    replica: &Replica<impl Log>,
    tenant: &Tenant,
    operation: KeyedHash,
    page: &Range<usize>,
) -> (usize, Vec<RecordRef>) {
    let (mut count, mut requests, mut after) = (0, Vec::new(), None);
    loop {
        after = replica.attention.visit_requests(tenant, operation, after.as_ref(), STEP_REQUESTS, |request| {
            requests.extend(page.contains(&count).then(|| request.clone()));
            count += 1;
        });
        if after.is_none() {
            return (count, requests);
        }
        yield_now().await;
    }
}

/// The identities of those of these records that still exist.
fn ids<Ids: FromIterator<RecordId>>(
    replica: &Replica<impl Log>,
    names: &Names,
    records: impl IntoIterator<Item = RecordRef>,
) -> Result<Ids, Refusal> {
    let id = |record: RecordRef| {
        let head = replica.records.read().load(&record).filter(|head| head.grant().is_some())?;
        Some(names.opened_id(&record, &head.id))
    };
    records.into_iter().filter_map(id).collect()
}
