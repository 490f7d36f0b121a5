//! Resolves a name to the records that its user may see (R39).
//!
//! A name can be reserved for records under other names, and those can be other users'. Every call that follows a
//! reservation does so here, except for a claim: the state machine finds its record, because that takes fingerprints, and
//! the same [`User::is_other`] decides whose it is.

use semel_core::{id::RecordId, refusal::Refusal};
use semel_records::{
    data::{Head, NameOwner, Standing},
    rules::{State, key::read},
};

use super::users::{User, hash};
use crate::{
    auth::Caller,
    service::replica::{Replica, Target, log::Log},
};

/// Where a name leads, as far as this node knows.
#[derive(Default)]
pub(crate) struct Resolution {
    /// The user's records under other names.
    pub holders: Vec<Target>,
    /// Whether it has, or is reserved for, another user's request.
    pub has_others: bool,
}

/// Resolves a name for the user who gave `principal`. The name may have another form of that id, which `owner` tells.
pub(crate) fn resolve_name(
    replica: &Replica<impl Log>,
    principal: &str,
    named: &Target,
    owner: NameOwner,
) -> Result<Resolution, Refusal> {
    let state = replica.records.read();
    let (now, mut found) = (state.globals().time, Resolution::default());
    let Some(head) = state.load(&named.record) else { return Ok(found) };
    // This user's hashed id is somebody else's readable one.
    let is_lookalike = |id: &RecordId, head: &Head| {
        head.terms.owner == NameOwner::Readable && id.principal.as_str() == hash(principal)
    };
    found.has_others =
        is_lookalike(&named.id, &head) && Standing::of(Some(&head), now, state.globals()).present().is_some();
    let holders = read::holders_for(&*state, &named.record.tenant, &head, owner, now);
    drop(state);
    for (record, head) in holders {
        let id = named.names.opened_id(&record, &head.id)?;
        if is_lookalike(&id, &head) || User::named(named.id.principal.as_str()).is_other(id.principal.as_str()) {
            found.has_others |= !is_cancellation(&head);
        } else if found.holders.iter().all(|known| known.id != id) {
            found.holders.push(Target::under(named.names.clone(), id));
        }
    }
    Ok(found)
}

/// The one record that this name is reserved for, if the caller may use it.
pub(crate) fn reserved_for(
    replica: &Replica<impl Log>,
    caller: &Caller,
    named: &Target,
) -> Result<Option<Target>, Refusal> {
    let Resolution { mut holders, has_others } =
        resolve_name(replica, named.id.principal.as_str(), named, NameOwner::Named)?;
    Ok(holders.pop().filter(|only| holders.is_empty() && !has_others && caller.allows(&only.id.operation)))
}

/// Whether a cancellation has made this record. It blocks its names for every user.
pub(crate) fn is_cancellation(head: &Head) -> bool {
    head.terms.is_barred && head.grant().is_some_and(|grant| grant.attempt == 0)
}
