//! Finds the calls that a wake names, and makes them due (R62).

use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use semel_core::{id::Tenant, refusal::Refusal};
use semel_records::{
    data::{Command, Head, RecordRef, Waits},
    rules::{
        State,
        call::{call_schedule, held},
        key::read,
    },
};

use crate::{
    auth::{Caller, Method},
    service::{
        cancel::key_status::{self, KeyRequest},
        read::search,
        replica::{Replica, log::Log},
    },
};

/// Names the calls to wake.
#[derive(Clone, PartialEq, Eq)]
pub enum WakeRequest {
    /// The call with this key.
    Key(KeyRequest),
    /// The tenant's calls that have a label with this name and this value.
    Label(Option<Tenant>, String, String),
}

/// How many open calls that are not held a wake has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WakeAnswer(pub u32);

pub(crate) async fn wake(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: WakeRequest,
) -> Result<WakeAnswer, Refusal> {
    let method = if caller.permit(Method::Claim).is_ok() { Method::Claim } else { Method::Resolve };
    let named = match &request {
        WakeRequest::Key(key) => key_status::records(replica, caller, key, method).await?,
        WakeRequest::Label(tenant, name, value) => {
            caller.permit(method)?;
            search::labelled_calls(replica, caller, caller.tenant(tenant.as_ref())?, name, value).await?
        }
    };
    let (count, asleep) = calls_to_wake(&*replica.records.read(), named);
    let wake = async |call| replica.propose_by(caller, Command::Wake(call).into()).await?.answer.map(drop);
    try_join_all(asleep.iter().map(wake)).await?;
    Ok(WakeAnswer(count))
}

/// How many of these records are calls that can go on, and which of them and of their inner calls have no wake yet.
fn calls_to_wake(state: &impl State, named: Vec<RecordRef>) -> (u32, BTreeSet<RecordRef>) {
    let now = state.globals().time;
    let (mut count, mut asleep) = (0, BTreeSet::new());
    for call in named {
        let Some(head) = read::head(state, &call, now).filter(|head| head.terms.progress().is_some()) else { continue };
        count += u32::from(held::reason(state, &call, &head, now).is_none());
        let all = call_schedule::inner_calls(state, &call).into_iter().chain([(call, head)]);
        // An earlier wake stands until the next attempt begins, which is after this one too.
        // R81: it hasn't ended a pause that began after it.
        let is_paused = |waits: &Waits| waits.delayed.iter().any(|one| !one.is_wait && one.until > now);
        let lacks_one =
            |head: &Head| head.terms.progress().is_some_and(|it| it.waits.woken_at.is_none() || is_paused(&it.waits));
        asleep.extend(all.filter(|(_, head)| lacks_one(head)).map(|(call, _)| call));
    }
    (count, asleep)
}
