//! Claim bundles: a claim's identity, fingerprints and actor in one AEAD message, with one nonce and one tag instead
//! of three. [`Cipher::open`] opens a bundle as any of the three fields. See FORMAT.md.

use bincode::{BorrowDecode, Encode, config};
use semel_core::id::{self, RecordId, Tenant, Uuid};
use semel_records::data::Sealed;

use super::{Cipher, Field, Subject};

/// The field number and schema in a bundle's associated data.
pub(super) const TAG: (u8, u16) = (1, 2);

/// The start of a bundle's plaintext. The fingerprints take the rest, and the tenant is in the associated data.
#[derive(Encode, BorrowDecode)]
struct Header<'a> {
    principal: &'a [u8],
    operation: &'a [u8],
    key: Key<'a>,
    actor: &'a [u8],
}

/// The order of the variants is part of the format.
#[derive(Encode, BorrowDecode)]
enum Key<'a> {
    Text(&'a [u8]),
    Uuid([u8; 16]),
}

impl<'a> Key<'a> {
    /// Packs a UUID into 16 bytes. Keys are case-sensitive, so only the lower-case form, which `hyphenated` restores,
    /// is packed.
    fn of(text: &'a str) -> Self {
        match Uuid::parse_hyphenated(text) {
            Some(uuid) if !text.bytes().any(|byte| byte.is_ascii_uppercase()) => Self::Uuid(uuid.0),
            _ => Self::Text(text.as_bytes()),
        }
    }
}

/// Encrypts the three fields together. Returns `None` unless `cipher` encrypts for the identity's tenant.
pub fn seal(cipher: &Cipher, subject: Subject, id: &RecordId, fingerprints: &[u8], actor: &[u8]) -> Option<Sealed> {
    let encrypts = cipher.current() != 0 && cipher.tenant() == Some(&id.tenant);
    encrypts.then(|| cipher.seal_bundle(subject, pack(id, fingerprints, actor).into()))
}

fn pack(id: &RecordId, fingerprints: &[u8], actor: &[u8]) -> Vec<u8> {
    let (principal, operation) = (id.principal.as_str().as_bytes(), id.operation.as_str().as_bytes());
    let header = Header { principal, operation, key: Key::of(id.key.as_str()), actor };
    let mut bytes = bincode::encode_to_vec(header, config::standard()).expect("encoding into memory cannot fail");
    bytes.extend_from_slice(fingerprints);
    bytes
}

pub(super) fn holds(field: Field) -> bool {
    matches!(field, Field::Id | Field::Fingerprints | Field::Actor)
}

/// The plaintext that `field` would have if it were encrypted alone.
pub(super) fn extract(field: Field, tenant: &Tenant, plaintext: &[u8]) -> Option<Vec<u8>> {
    let (Header { principal, operation, key, actor }, used) =
        bincode::borrow_decode_from_slice(plaintext, config::standard()).ok()?;
    match field {
        Field::Id => {
            let mut joined = Vec::with_capacity(plaintext.len());
            for part in [tenant.as_str().as_bytes(), principal, operation] {
                id::join(&mut joined, part);
            }
            match key {
                Key::Text(text) => id::join(&mut joined, text),
                Key::Uuid(bytes) => id::join(&mut joined, Uuid(bytes).hyphenated().as_bytes()),
            }
            Some(joined)
        }
        Field::Fingerprints => Some(plaintext[used..].to_vec()),
        Field::Actor => Some(actor.to_vec()),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
