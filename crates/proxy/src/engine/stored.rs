//! Records of earlier releases that conflict with a retry of their own request. FORMAT.md describes both kinds.

use semel_client::{Client, Error, Found, OnFailure, Operation, Outcome};
use semel_core::{fingerprint::Fingerprint, refusal::Code};
use semel_proto::v1;

use crate::{
    engine::intent::Intent,
    protocol::{
        names::{Name, Names},
        stored::names::alias,
    },
};

/// The label of an alias record: the operation of the real record.
const ALIAS_OF: &str = "alias_of";

pub(super) enum Reread {
    ClaimAgain,
    /// It was freed meanwhile, or is another caller's, whose name the store does not reveal.
    NotFound,
    /// A 0.2.0 proxy is working on the key.
    Busy,
    Conflict,
}

/// Reads the record that a claim conflicted with, and adapts the claim's names if it is of such a kind.
pub(super) async fn reread(
    store: &Client,
    intent: &Intent<'_>,
    id: v1::RecordId,
    names: &mut Names,
) -> Result<Reread, Error> {
    let is_its = |name: &&Name| {
        (&name.operation, &name.key) == (&id.operation, &id.key)
            && (name.principal.is_none() || name.principal == id.principal)
    };
    let Some(name) = names.formerly.iter().map(|former| &former.name).chain([&names.own]).find(is_its).cloned() else {
        return Ok(Reread::Conflict);
    };
    // Nothing says whose a record without a principal is.
    if name.principal.as_deref() == Some("") && name.principal != names.own.principal {
        return Ok(Reread::Conflict);
    }
    let record = match store.get(v1::GetRequest { record: Some(id), with_outcome: None }).await {
        Err(error) if error.code() == Some(Code::NotFound) => return Ok(Reread::NotFound),
        Err(error) if error.code() == Some(Code::Forbidden) => return Ok(Reread::Conflict),
        result => result?,
    };
    let Some(stored) = only_fingerprint(&record) else { return Ok(Reread::Conflict) };

    if intent.keyed.rules.key_only && stored.scheme() == semel_core::fingerprint::SCHEME {
        names.accept(name, stored);
        return Ok(Reread::ClaimAgain);
    }

    let target = record.labels.get(ALIAS_OF).unwrap_or(&names.own.operation).clone();
    if stored != alias(&target) || (name == names.own && target == name.operation) {
        return Ok(Reread::Conflict);
    }
    if !matches!(record.state(), v1::State::Completed | v1::State::Expired) {
        return complete_alias(intent.operation(store, &name).fingerprint(stored).label(ALIAS_OF, target)).await;
    }
    // Every request that meets this alias competes for its target instead.
    let listed = names.formerly.iter_mut().filter(|former| former.name == name);
    listed.for_each(|former| former.name.operation.clone_from(&target));
    names.formerly.retain(|former| former.name != name);
    if names.own == name {
        names.own.operation = target;
    }
    Ok(Reread::ClaimAgain)
}

fn only_fingerprint(record: &v1::Record) -> Option<Fingerprint> {
    let [only] = &record.fingerprints[..] else { return None };
    Some(Fingerprint::new(only.scheme, only.digest.as_ref().try_into().ok()?))
}

/// An open alias can't be relied on: its owner may still release it, which would leave that name unreserved.
async fn complete_alias(alias: Operation) -> Result<Reread, Error> {
    match alias.on_failure(OnFailure::Hold).claim().await? {
        Found::New(claim) if claim.attempt() > 1 => claim.complete(Outcome::new(0)).await?,
        Found::New(claim) => claim.release("the alias was already released").await?,
        Found::InProgress(_) | Found::Indeterminate(_) => return Ok(Reread::Busy),
        Found::Completed(_) | Found::Expired(_) | Found::Conflict(_) => {}
    }
    Ok(Reread::ClaimAgain)
}
