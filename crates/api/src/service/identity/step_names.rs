//! Checks the names of steps and of their requests, and says which of them a caller may see.

use semel_core::{
    id::{RecordId, hex},
    refusal::{Code, Refusal},
};
use semel_records::data::{ItemClaim, Name, StepClaim, StepOf};
use sha2::{Digest, Sha256};

use super::users::looks_hashed;
use crate::{
    auth::{Caller, Method},
    service::{
        replica::{Replica, Target, log::Log, names::Names},
        request::{ClaimRequest, ItemRequest, RequestOfStep, is_link},
    },
};

/// What people call the step with this operation and key. One in a loop also has the start of its id's hash.
pub fn step_name(operation: &str, key: &str) -> String {
    const HASH_DIGITS: usize = 8;
    match key.split_once('/') {
        Some((_, id)) if looks_hashed(id) => format!("{operation}/{}", &id[..HASH_DIGITS]),
        Some((_, id)) => format!("{operation}/{id}"),
        None => operation.to_owned(),
    }
}

/// The hash in the key of a step or an item with this id, as `tests/vectors/step-keys.json` describes it.
pub fn id_hash<'a>(parts: impl IntoIterator<Item = &'a str>) -> String {
    hex(&Sha256::digest(parts.into_iter().map(|part| format!("{}:{part}", part.len())).collect::<String>()))
}

/// The hashes of an id as a person writes it. A comma and a space may separate its parts.
pub fn id_hashes(id: &str) -> [String; 2] {
    [id_hash([id]), id_hash(id.split(", "))]
}

/// Whether this is the key of the step or the item with that id.
pub fn is_for_id(key: &str, id: &str) -> bool {
    key.rsplit_once('/').is_some_and(|(_, hash)| id_hashes(id).iter().any(|own| own == hash))
}

/// Says which step a credential does not cover.
pub(crate) fn naming_step(claim: &ClaimRequest, refusal: Refusal) -> Refusal {
    if claim.recovery.kind.step().is_some() { forbidden_step(claim, refusal) } else { refusal }
}

/// The same for a claim that is known to be a step's.
pub(crate) fn forbidden_step(claim: &ClaimRequest, refusal: Refusal) -> Refusal {
    if refusal.code != Code::Forbidden {
        return refusal;
    }
    let name = claim.record.operation.as_str();
    Refusal::new(Code::Forbidden, format!("the credential may not claim the step `{name}`; add it to its operations"))
}

/// Whether a step of this request may have this name. Every attempt must arrive at the same one, and no other request may.
pub(crate) fn is_step_name(names: &Names, request: &RecordId, step: &RecordId) -> bool {
    request.tenant == step.tenant
        && step.principal.as_str().is_empty()
        && step.key.as_str().starts_with(&names.downstream_key(request))
}

/// Whether a credential covers a step of this request.
pub(crate) fn may_see(caller: &Caller, request: &Target, step: &RecordId) -> bool {
    caller.allows(&step.operation) || (is_link(&step.operation) && caller.allows(&request.id.operation))
}

/// Checks that a step's name belongs to its request.
pub(crate) fn step_of(
    replica: &Replica<impl Log>,
    caller: &Caller,
    of: &RequestOfStep,
    target: &Target,
) -> Result<StepClaim, Refusal> {
    let request = replica.authorize(caller, Method::Claim, of.record.clone())?;
    if !is_step_name(&target.names, &request, &target.id) {
        return Err(Refusal::invalid(
            "a step's key must start with the downstream key of the record in step_of, and it takes no principal",
        ));
    }
    let request = Name::of(&Target::under(target.names.clone(), request).record);
    Ok(StepClaim { of: StepOf { request, fence: of.fence, is_optional: of.is_optional }, after: None })
}

/// Checks that an item's name belongs to its step. An item has its step's operation, so the same credentials cover both.
pub(crate) fn item_of(item: &ItemRequest, target: &Target) -> Result<ItemClaim, Refusal> {
    let step = item.step.clone().within(target.id.tenant.clone());
    if step.operation != target.id.operation || !is_step_name(&target.names, &step, &target.id) {
        return Err(Refusal::invalid(
            "an item has the operation of the step in item_of, a key that starts with its downstream key, and no principal",
        ));
    }
    let step = Name::of(&Target::under(target.names.clone(), step).record);
    Ok(ItemClaim { step, fence: item.fence, limit: item.limit })
}

/// The same for a step of a request, if the caller may see it.
pub(crate) fn known_step(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: &Target,
    step: Name,
) -> Option<RecordId> {
    replica.id_of(request, step).filter(|id| may_see(caller, request, id))
}

/// The request, once [`step_of`] has accepted the claim of this step.
pub(crate) fn request_target(of: &RequestOfStep, step: &Target) -> Target {
    Target::under(step.names.clone(), of.record.clone().within(step.id.tenant.clone()))
}
