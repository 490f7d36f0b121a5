//! Encryption at rest: callers' data is encrypted field by field before it is proposed to Raft or stored.
//!
//! This is envelope encryption, with keys of 32 random bytes. An external **key-encryption key** (the *outer* key in
//! type names) wraps the **root key** of each tenant and of the cluster. A root key wraps **data keys**, which encrypt
//! fields, and the **index key**, which hashes names. Wrapped keys are replicated state. Unwrapped keys exist only in
//! memory.
//!
//! As in AEAD libraries, to *seal* is to encrypt and authenticate, and to *open* is to verify and decrypt. This has
//! nothing to do with the write-ahead log's seal frames. FORMAT.md gives the exact bytes of the associated data.
//!
//! - [`key`] holds key material, which is never printed and is wiped when dropped.
//! - [`cipher`] seals and opens fields, and wraps and unwraps keys.
//! - [`bundle`] encrypts three fields of a claim as one.
//! - [`key_file`] reads key-encryption keys. [`required_keys`] records in the data directory which ones the cluster
//!   needs.
//! - [`keychain`] unwraps and caches tenants' keys from the replicated state.
//! - [`reencryption`] re-encrypts fields after a data key has been rotated.
//!
//! A cluster without encryption uses the null cipher, with key id 0, whose output is the plaintext itself.
//!
//! # Invariants
//!
//! - S1. A field decrypts only with the same key, tenant, subject, field type and fence that it was encrypted with.
//! - S2. A key is not used to encrypt or hash anything until the log entry that creates it has been applied.
//! - S3. In an encrypted cluster, plaintext is never accepted in place of an encrypted field.
//! - S4. A field that fails to decrypt is counted and causes an error. It is never treated as absent.
//! - S5. A data key is removed only when no stored field is encrypted with it.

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

/// The type of an encrypted field. It is part of the associated data, so that fields can't be swapped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    /// The record's identity, as length-prefixed parts.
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
    /// The actor of an audit row that belongs to no record.
    AuditActor,
    /// Detail of such a row.
    AuditDetail,
    /// What a token may do.
    TokenScope,
}

impl Field {
    /// The field's number and schema in the associated data. An outcome's two parts share a number and differ in
    /// schema.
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
            // The field is from another position of the log than this node's keys (S5), as in the answer to a command
            // that a follower has forwarded during a rotation. That command may have been applied.
            EncryptionError::KeyMissing { .. } => {
                Refusal::new(Code::ResultUnknown, "the encryption keys have just changed; send the same request again")
            }
            EncryptionError::NotAuthentic => {
                Refusal::new(Code::Internal, "this node could not decrypt a stored field; see its log")
            }
            error => {
                tracing::error!(%error, "a tenant's encryption keys are unavailable");
                Refusal::new(Code::Unavailable, "the encryption keys for this request are unavailable on this node")
            }
        }
    }
}

/// Why a field can't be decrypted, or a key can't be unwrapped.
#[derive(Debug, thiserror::Error)]
pub enum EncryptionError {
    /// It is encrypted with a data key that this node does not have.
    #[error("it is encrypted with data key {key_id}, which is unavailable")]
    KeyMissing {
        /// The key's id.
        key_id: u32,
    },
    /// Authentication failed: the ciphertext was changed, or belongs somewhere else.
    #[error("authentication failed: the data was changed or moved")]
    NotAuthentic,
    /// This node lacks the key-encryption key.
    #[error("encryption key {id} is unavailable")]
    OuterMissing {
        /// Its id.
        id: u32,
    },
    /// This node has a different key-encryption key under the same id.
    #[error("encryption key {id} is not the key this cluster was encrypted with")]
    OuterDiffers {
        /// Its id.
        id: u32,
    },
    /// A wrapped key is missing in the state.
    #[error("its {0} key is missing from the state")]
    Absent(&'static str),
    /// The list of required keys can't be written to the data directory.
    #[error("could not record which encryption keys the cluster needs")]
    Note(#[from] required_keys::RequiredKeysError),
}
