//! References to a claim bundle. See FORMAT.md.
//!
//! A bundle is one ciphertext that holds a claim's identity, fingerprints and actor. In memory each of the three fields
//! of a head holds all of it, so a rule may copy or replace any of them. Commands and encoded heads hold it once,
//! as the identity, and a reference in the other two fields.

use std::sync::Arc;

use crate::data::{Blob, Grant, Sealed};

/// A field that stands for the bundle in `id`.
pub fn reference(id: &Sealed) -> Sealed {
    Sealed { key_id: id.key_id, bytes: Blob::default() }
}

/// A ciphertext has a nonce and a tag, so it is never empty.
pub(super) fn is_reference(field: &Sealed) -> bool {
    field.key_id != 0 && field.is_empty()
}

fn is_copy(field: &Sealed, id: &Sealed) -> bool {
    id.key_id != 0 && field == id
}

/// A field as it is held in memory.
pub(crate) fn resolve<'a>(field: &'a Sealed, id: &'a Sealed) -> &'a Sealed {
    if is_reference(field) && field.key_id == id.key_id { id } else { field }
}

/// The bytes of a grant's fields that are stored as references.
pub(super) fn shared_bytes(grant: &Grant, id: &Sealed) -> usize {
    [&grant.fingerprints.sealed, &grant.actor].into_iter().filter(|field| is_copy(field, id)).count() * id.len()
}

/// Replaces a grant's copies of the bundle by references.
pub(super) fn refer(grant: &mut Arc<Grant>, id: &Sealed) {
    if shared_bytes(grant, id) > 0 {
        fields(Arc::make_mut(grant)).filter(|field| is_copy(field, id)).for_each(|field| *field = reference(id));
    }
}

/// Replaces a grant's references by copies of the bundle.
pub(crate) fn resolve_all(grant: &mut Grant, id: &Sealed) {
    fields(grant).filter(|field| is_reference(field)).for_each(|field| *field = resolve(field, id).clone());
}

fn fields(grant: &mut Grant) -> impl Iterator<Item = &mut Sealed> {
    [&mut grant.fingerprints.sealed, &mut grant.actor].into_iter()
}
