//! Re-encryption of fields after a data key has been rotated. Each field keeps its plaintext, subject and fence.

use semel_core::id::{Fence, RecordId, Tenant};
use semel_records::{
    codec::bundle::reference,
    data::{
        Feature, Head, KEPT_REQUEST, KEPT_REQUEST_FENCE, ORIGIN, ORIGIN_FENCE, Place, RecordRef, Replacement,
        ResealedRecord, ResealedToken, Row, RowKind, Sealed, Token, WAIT_DATA, WAIT_DATA_FENCE,
    },
    rules::{State, admin::reseal},
};

use super::{Cipher, EncryptionError, Field, Subject, bundle};

/// Decrypts a field, and encrypts it with the current key.
fn renewed(
    cipher: &Cipher,
    (field, subject, fence): (Field, Subject, Option<Fence>),
    old: &Sealed,
) -> Result<Sealed, EncryptionError> {
    match fence {
        Some(fence) => Ok(cipher.seal_fenced(field, subject, fence, cipher.open_fenced(field, subject, fence, old)?)),
        None => Ok(cipher.seal(field, subject, cipher.open(field, subject, old)?)),
    }
}

/// The field type and fence with which the value at `place` is encrypted.
fn sealed_as(place: &Place, head: &Head, row: impl Fn(u8) -> Option<std::sync::Arc<Row>>) -> (Field, Option<Fence>) {
    let outcome = || head.outcome().map(|outcome| outcome.fence);
    let point = || head.grant().and_then(|grant| grant.checkpoint.as_ref()).map(|point| point.fence);
    match place {
        Place::Id(()) => (Field::Id, None),
        Place::Fingerprints(()) => (Field::Fingerprints, None),
        Place::Labels(()) => (Field::Labels, None),
        Place::Claimer(()) | Place::Investigator(()) | Place::RowActor(_) => (Field::Actor, None),
        Place::Checkpoint(()) => (Field::Checkpoint, point()),
        Place::Reason(()) => (Field::Reason, None),
        Place::OutcomeMeta(()) => (Field::OutcomeMeta, outcome()),
        Place::OutcomeBody(()) => (Field::OutcomeBody, outcome()),
        &KEPT_REQUEST => (Field::OutcomeBody, Some(KEPT_REQUEST_FENCE)),
        &ORIGIN => (Field::OutcomeBody, Some(ORIGIN_FENCE)),
        &WAIT_DATA => (Field::OutcomeBody, Some(WAIT_DATA_FENCE)),
        Place::RowDetail(slot) => match row(*slot).map(|row| row.kind) {
            Some(RowKind::Suspended | RowKind::Forgotten) => (Field::Reason, None),
            _ => (Field::Evidence, None),
        },
    }
}

/// Replaces the identity, the fingerprints and the claimer by one bundle, if any of them is under an older key.
fn bundled(cipher: &Cipher, record: &RecordRef, head: &Head) -> Result<Vec<Replacement>, EncryptionError> {
    let Some(grant) = head.grant() else { return Ok(Vec::new()) };
    let (fingerprints, actor) = (&grant.fingerprints.sealed, &grant.actor);
    if [&head.id, fingerprints, actor].iter().all(|old| old.key_id == cipher.current()) {
        return Ok(Vec::new());
    }
    let subject = Subject::Record(record.record);
    let open = |field, old| cipher.open(field, subject, old);
    let Some(id) = RecordId::from_joined(&open(Field::Id, &head.id)?) else { return Ok(Vec::new()) };
    let new =
        bundle::seal(cipher, subject, &id, &open(Field::Fingerprints, fingerprints)?, &open(Field::Actor, actor)?);
    let Some(new) = new else { return Ok(Vec::new()) };
    Ok(vec![
        Replacement::of(Place::Fingerprints(()), fingerprints, reference(&new)),
        Replacement::of(Place::Claimer(()), actor, reference(&new)),
        Replacement::of(Place::Id(()), &head.id, new),
    ])
}

/// Re-encrypts the fields of a record that aren't under the current key. Returns `None` if all are.
///
/// # Errors
/// [`EncryptionError`] if a field can't be decrypted.
pub fn record(
    state: &impl State,
    cipher: &Cipher,
    record: &RecordRef,
    head: &Head,
) -> Result<Option<ResealedRecord>, EncryptionError> {
    let current = cipher.current();
    let mut fields = if Feature::Bundles.is_on(state.globals()) { bundled(cipher, record, head)? } else { Vec::new() };
    for (place, old) in reseal::fields(state, record, head) {
        if old.key_id != current && fields.iter().all(|done| done.place != place) {
            let (field, fence) = sealed_as(&place, head, |slot| state.row(record, slot));
            let new = renewed(cipher, (field, Subject::Record(record.record), fence), &old)?;
            fields.push(Replacement::of(place, &old, new));
        }
    }
    let resealed = ResealedRecord { record: record.clone(), version: head.version, fields };
    Ok((!resealed.fields.is_empty()).then_some(resealed))
}

/// Re-encrypts a token's scope. Returns `None` if it is already under the current key.
///
/// # Errors
/// [`EncryptionError`] if it can't be decrypted.
pub fn token(cipher: &Cipher, token: &Token) -> Result<Option<ResealedToken>, EncryptionError> {
    if token.scope.key_id == cipher.current() {
        return Ok(None);
    }
    let new = renewed(cipher, (Field::TokenScope, Subject::Token(token.id), None), &token.scope)?;
    let scope = Replacement::of(Place::Id(()), &token.scope, new);
    let of: Option<Tenant> = token.tenant.clone();
    Ok(Some(ResealedToken { id: token.id, of, scope }))
}
