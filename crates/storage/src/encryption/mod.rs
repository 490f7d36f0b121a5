//! Sealing: what stands between a caller's secrets and the bytes that are proposed and stored.
//!
//! A chain of keys, all of them 32 random bytes: a key-encryption key from outside wraps the **root key** of a tenant
//! (or of the cluster), the root key wraps **data keys** and the **index key**, a data key seals fields. Wrapped keys are
//! replicated state; unwrapped ones are in memory alone. What a field is bound to, byte for byte, is drawn in FORMAT.md.
//!
//! - [`key`] is key material: shown nowhere, wiped when dropped.
//! - [`cipher`] seals and opens fields, wraps and unwraps keys.
//! - [`bundle`] encrypts three fields of a claim as one.
//! - [`key_file`] reads key-encryption keys; [`required_keys`] remembers in the data directory which ones a cluster wants.
//! - [`keychain`] finds the keys of a tenant in the replicated state, opened, for the rest of the node.
//! - [`reencryption`] seals fields anew, where another data key has taken the place of theirs.
//!
//! Without keys there is the null cipher, key id 0, under which the bytes are the plaintext itself.
//!
//! # Invariants
//!
//! - S1. A field opens with the key, the tenant, the place, the field and the fence it was sealed with, or not at all.
//! - S2. Nothing is sealed or hashed under a key whose entry isn't applied.
//! - S3. In a sealed cluster nothing is taken for a field that is in clear.
//! - S4. A field that doesn't open is counted and refused. It is never read as absent.

pub mod bundle;
pub mod cipher;
pub mod key;
pub mod key_file;
pub mod keychain;
pub mod reencryption;
pub mod required_keys;
#[cfg(test)]
mod tests;

pub use cipher::{Cipher, Subject};
pub use keychain::Keychain;
use semel_core::refusal::{Code, Refusal};

/// Which field is sealed: a part of what it is bound to, so that fields can't be swapped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    /// The joined identity.
    Id,
    /// The plain fingerprint digests.
    Fingerprints,
    /// Status, headers, content type and valid-until of an outcome.
    OutcomeMeta,
    /// The body of an outcome.
    OutcomeBody,
    /// Name and data of a checkpoint.
    Checkpoint,
    /// Labels.
    Labels,
    /// A reason.
    Reason,
    /// Evidence.
    Evidence,
    /// An actor.
    Actor,
    /// Who did what stands in an audit row of no record.
    AuditActor,
    /// Detail of such a row.
    AuditDetail,
    /// What a token may do.
    TokenScope,
}

impl Field {
    /// Its number and the version of what is inside. The parts of an outcome are one field and two schemas.
    fn tag(self) -> (u8, u16) {
        match self {
            Field::Id => (1, 1),
            Field::Fingerprints => (2, 1),
            Field::OutcomeMeta => (3, 1),
            Field::OutcomeBody => (3, 2),
            Field::Checkpoint => (4, 1),
            Field::Labels => (5, 1),
            Field::Reason => (6, 1),
            Field::Evidence => (7, 1),
            Field::Actor => (8, 1),
            Field::AuditActor => (10, 1),
            Field::AuditDetail => (11, 1),
            Field::TokenScope => (12, 1),
        }
    }
}

impl From<EncryptionError> for Refusal {
    fn from(error: EncryptionError) -> Self {
        match error {
            EncryptionError::KeyMissing { .. } | EncryptionError::NotAuthentic => {
                Refusal::new(Code::Internal, "this node could not decrypt a stored field; see its log")
            }
            error => {
                tracing::error!(%error, "a tenant's encryption keys are unavailable");
                Refusal::new(Code::Unavailable, "the encryption keys for this request are unavailable on this node")
            }
        }
    }
}

/// Why a field or a key does not open.
#[derive(Debug, thiserror::Error)]
pub enum EncryptionError {
    /// It is sealed under a key that this node does not have.
    #[error("it is encrypted with data key {key_id}, which is unavailable")]
    KeyMissing {
        /// The key.
        key_id: u32,
    },
    /// It is not what was sealed there.
    #[error("authentication failed: the data was changed or moved")]
    NotAuthentic,
    /// The key-encryption key is not at hand.
    #[error("encryption key {id} is unavailable")]
    OuterMissing {
        /// Its id.
        id: u32,
    },
    /// Another key-encryption key of the same id is at hand.
    #[error("encryption key {id} is not the key this cluster was encrypted with")]
    OuterDiffers {
        /// Its id.
        id: u32,
    },
    /// A wrapped key is missing in the state.
    #[error("its {0} key is missing from the state")]
    Absent(&'static str),
    /// Which keys the cluster wants can't be kept in the data directory.
    #[error("could not record which encryption keys the cluster needs")]
    Note(#[from] required_keys::RequiredKeysError),
}
