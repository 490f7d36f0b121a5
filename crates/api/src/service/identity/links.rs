//! Names and authorizes the steps that stand for calls inside calls. The rules are in
//! [`semel_records::rules::call::links`].
//!
//! No credential lists the operation of links. One that covers the outer call covers its links.
//!
//! A call forgets its links when it ends. So that people can still follow them, a link's record names its inner call in a
//! label that no answer shows, and has a search term that leads back to it.

use semel_core::{
    id::{KeyedHash, RecordId, Tenant},
    refusal::Refusal,
};
use semel_records::{
    data::{Link, Name, RecordRef, SearchTerm},
    rules::State,
};

use super::step_names::{is_step_name, request_target};
use crate::{
    auth::{Caller, Method, caller::forbidden},
    service::{
        replica::{Replica, Target, at, log::Log, names::Names, no_record},
        request::{ClaimKind, ClaimRequest, Labels, LinkRequest, RecordName, RequestOfStep, is_link},
    },
};

/// The label of a link that has the two hashes of its inner call's record.
pub(crate) const CALL_LABEL: &str = "semel.call";

/// That label for this inner call.
pub(crate) fn label(inner: &RecordRef) -> Labels {
    Labels::stored(vec![(CALL_LABEL.to_owned(), format!("{} {}", inner.operation, inner.record))])
}

/// The inner call that a link's labels name.
pub(crate) fn labelled_call(tenant: &Tenant, labels: &Labels) -> Option<RecordRef> {
    let (operation, record) = labels.as_map().get(CALL_LABEL)?.split_once(' ')?;
    Some(RecordRef {
        tenant: tenant.clone(),
        operation: KeyedHash::parse(operation)?,
        record: KeyedHash::parse(record)?,
    })
}

/// The search term of the links to this call. No normalized text has a line break.
pub(crate) fn term(names: &Names, inner: &RecordRef) -> SearchTerm {
    names.term(&format!("call\n{}", inner.record))
}

/// Authorizes a claim's own name. `step_of` checks that a link's key belongs to the call that it names.
pub(crate) fn authorize_claim(caller: &Caller, claim: &ClaimRequest) -> Result<RecordId, Refusal> {
    let outer = if let ClaimKind::Link(of, _) = &claim.recovery.kind { Some(of) } else { None };
    let operation = outer.map_or(&claim.record.operation, |of| &of.record.operation);
    Ok(claim.record.clone().within(caller.authorize(Method::Claim, claim.record.tenant.as_ref(), operation)?))
}

/// Like [`Replica::authorize`], for a record that may be a link.
pub(crate) async fn authorize_record(
    replica: &Replica<impl Log>,
    caller: &Caller,
    method: Method,
    name: RecordName,
) -> Result<RecordId, Refusal> {
    if !is_link(&name.operation) || caller.allows(&name.operation) {
        return replica.authorize(caller, method, name);
    }
    // Boxed to keep the future of every other call small.
    Box::pin(authorize_link(replica, caller, method, name)).await
}

async fn authorize_link(
    replica: &Replica<impl Log>,
    caller: &Caller,
    method: Method,
    name: RecordName,
) -> Result<RecordId, Refusal> {
    caller.permit(method)?;
    let tenant = caller.tenant(name.tenant.as_ref())?;
    let link = replica.known_target(name.within(tenant)).await?;
    let outer = |link: &Target| {
        let request = replica.records.read().load(&link.record)?.terms.step_of?;
        replica.id_of(link, request)
    };
    let mut found = link.as_ref().and_then(outer);
    if found.is_none() {
        replica.log.barrier().await?;
        found = link.as_ref().and_then(outer);
    }
    match link.zip(found) {
        Some((link, outer)) if caller.allows(&outer.operation) => Ok(link.id),
        // The link was freed or lost. An SDK would keep a forbidden report until its token changes.
        _ if matches!(method, Method::Renew | Method::Complete | Method::Release | Method::Suspend) => {
            Err(at(replica.position(), no_record()))
        }
        _ => Err(forbidden()),
    }
}

/// The link that the claim of this step asks for.
pub(crate) fn link(
    replica: &Replica<impl Log>,
    caller: &Caller,
    of: &RequestOfStep,
    link: &LinkRequest,
    step: &Target,
) -> Result<Link, Refusal> {
    let inside = link.inside.clone().map(|name| name.within(step.id.tenant.clone()));
    if inside.as_ref().is_some_and(|id| *id == step.id || !is_step_name(&step.names, &request_target(of, step).id, id))
    {
        return Err(Refusal::invalid("step_of.link.inside must name another step of the same request"));
    }
    // Waiting for a call would tell the caller of it.
    let call = link.call.clone().and_then(|name| replica.authorize(caller, Method::Claim, name).ok());
    let name = |id| Name::of(&Target::under(step.names.clone(), id).record);
    Ok(Link { call: call.filter(|id| id.tenant == step.id.tenant).map(name), inside: inside.map(name) })
}
