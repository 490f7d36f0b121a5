//! Finds the name under which a record is stored. The proxy and the middleware fold a route's path and hash its user's id.

use semel_api::service::identity::users::looks_hashed;
use semel_core::{id::hex, json::Json, routes};
use sha2::{Digest, Sha256};

use super::{
    args::{Connection, Members, RecordName},
    call::Node,
    failure::Failure,
    show,
};

/// The name of the record that `given` stands for. It stays as it is if it has a record, or if no other spelling has one.
pub(crate) fn find(connection: &Connection, given: RecordName) -> Result<RecordName, Failure> {
    Ok(first(connection, &given, "/v1/get", |_| true)?.unwrap_or(given))
}

/// Like [`find`], and also finds a key that was freed, which has a history but no record.
pub(crate) fn find_history(connection: &Connection, given: RecordName) -> Result<RecordName, Failure> {
    if let Some(found) = first(connection, &given, "/v1/get", |_| true)? {
        return Ok(found);
    }
    let has_events = |answer: &Json| matches!(answer.member("events"), Some(Json::Array(events)) if !events.is_empty());
    Ok(first(connection, &given, "/v1/history", has_events)?.unwrap_or(given))
}

/// Makes a claim of `given` also cover the names that a route or a durable function derives from it. The record keeps
/// the given name, which is the one that an SDK's `run` uses. So an imported key is found, whatever code serves its retry.
pub(crate) fn reserve_other_spellings(given: &RecordName, claim: &mut Members) {
    // Listing the hash of a hash would declare that it is a user's readable id, and so hide the record from its user.
    let is_hashed = given.principal.as_deref().is_some_and(looks_hashed);
    let others = spellings(given).into_iter().skip(1).filter(|name| !is_hashed || name.principal == given.principal);
    let former = |name: RecordName| {
        let mut former = Members::default();
        former.text("operation", &name.operation);
        former.opt_text("principal", name.principal.as_deref());
        former.text("key", &name.key);
        former.flag("optional", true);
        former.json()
    };
    let formerly: Vec<_> = others.map(former).collect();
    if !formerly.is_empty() {
        claim.value("formerly", Json::Array(formerly));
    }
}

/// The first spelling for which the call at `path` finds something. A name with one spelling needs no call.
fn first(
    connection: &Connection,
    given: &RecordName,
    path: &str,
    is_found: impl Fn(&Json) -> bool,
) -> Result<Option<RecordName>, Failure> {
    let names = spellings(given);
    if names.len() == 1 {
        return Ok(None);
    }
    let node = Node::of(connection)?;
    for (place, name) in names.into_iter().enumerate() {
        match node.post(path, &Members::of(&name).json(), 0) {
            Ok(answer) if is_found(&answer.json) => return Ok(Some(answering(&answer.json).unwrap_or(name))),
            Ok(_) => {}
            Err(Failure::Refused { problem, .. }) => {
                // If the token may not look, the given name could still have a record.
                if place == 0 && show::member(&problem, "code") == "forbidden" {
                    return Ok(None);
                }
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok(None)
}

/// The record that an answer is about. The name that was asked for may only point to it.
fn answering(answer: &Json) -> Option<RecordName> {
    let text = |name| Some(answer.member("record")?.member(name)?.as_str()?.to_owned());
    let (operation, key) = (text("operation")?, text("key")?);
    Some(RecordName { operation, key, tenant: text("tenant"), principal: text("principal") })
}

/// The given name, and then those that a route derives from it.
fn spellings(given: &RecordName) -> Vec<RecordName> {
    let route = given.operation.split_once(' ').filter(|(_, path)| path.starts_with('/'));
    let folded = route.map(|(method, path)| routes::canonical_operation(method, path));
    let operations = [Some(given.operation.clone()), folded.filter(|folded| *folded != given.operation)];
    let id = given.principal.as_deref().filter(|id| !id.is_empty());
    let principals = std::iter::once(given.principal.clone()).chain(id.map(|id| Some(hex(&Sha256::digest(id)))));
    let with_principal = |principal: Option<String>| {
        let named = move |operation| RecordName { operation, principal: principal.clone(), ..given.clone() };
        operations.iter().flatten().cloned().map(named)
    };
    principals.flat_map(with_principal).collect()
}
