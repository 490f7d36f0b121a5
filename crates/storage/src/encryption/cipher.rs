//! Authenticated encryption of fields and keys: XChaCha20-Poly1305 with random nonces. FORMAT.md has the associated
//! data.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use chacha20poly1305::{AeadInOut, KeyInit, XChaCha20Poly1305, XNonce, aead::inout::InOutBuf};
use semel_core::id::{self, Fence, KeyedHash, LineageId, Tenant};
use semel_records::data::{Blob, Sealed, Wrapped};
use semel_runtime::entropy;

use super::{EncryptionError, Field, bundle, key::Key};

pub(super) const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;
/// The fence in the associated data of a field that has none.
const NO_FENCE: u64 = u64::MAX;

/// What a field belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A record, by its keyed hash.
    Record(KeyedHash),
    /// A token, by its id.
    Token([u8; 10]),
    /// A row of an audit chain. Its sequence number isn't known until it is applied, so 0 is used. The chain's hashes
    /// bind the row to its place instead.
    Audit,
}

/// Encrypts and decrypts the fields of one tenant, or of the cluster. Its keys can be replaced while it is shared.
pub struct Cipher {
    lineage_id: LineageId,
    tenant: Option<Tenant>,
    keys: ArcSwap<DataKeys>,
    unreadable: Arc<AtomicU64>,
}

/// The data keys of a cipher.
struct DataKeys {
    /// The id of the key that encrypts; 0 for the null cipher.
    current: u32,
    keys: BTreeMap<u32, XChaCha20Poly1305>,
    /// Whether plaintext fields from before encryption was enabled are accepted. They are until all have been
    /// encrypted.
    takes_clear: bool,
}

impl DataKeys {
    fn of(current: u32, keys: impl IntoIterator<Item = (u32, Key)>, takes_clear: bool) -> Self {
        Self { current, keys: keys.into_iter().map(|(id, key)| (id, aead(&key))).collect(), takes_clear }
    }
}

impl Cipher {
    /// The null cipher, which passes plaintext through unchanged.
    pub fn null() -> Self {
        let (lineage_id, unreadable) = (LineageId::default(), Arc::default());
        Self { lineage_id, tenant: None, keys: ArcSwap::from_pointee(DataKeys::of(0, [], true)), unreadable }
    }

    /// A cipher with these data keys. Decryption failures are counted in `unreadable`.
    pub fn new(
        lineage_id: LineageId,
        tenant: Option<Tenant>,
        current: u32,
        keys: impl IntoIterator<Item = (u32, Key)>,
        unreadable: Arc<AtomicU64>,
    ) -> Self {
        Self { lineage_id, tenant, keys: ArcSwap::from_pointee(DataKeys::of(current, keys, false)), unreadable }
    }

    /// Replaces the keys, for everyone who shares this cipher.
    pub(super) fn replace(&self, current: u32, keys: impl IntoIterator<Item = (u32, Key)>, takes_clear: bool) {
        self.keys.store(Arc::new(DataKeys::of(current, keys, takes_clear)));
    }

    /// Drops the keys. From then on the cipher decrypts nothing, and nobody can decrypt what it encrypts.
    pub(super) fn destroy(&self) {
        self.replace(u32::MAX, [], false);
    }

    pub(super) fn tenant(&self) -> Option<&Tenant> {
        self.tenant.as_ref()
    }

    /// The id of the data key that encrypts, or 0 if there is none.
    pub fn current(&self) -> u32 {
        self.keys.load().current
    }

    /// Encrypts a field that has no fence.
    pub fn seal(&self, field: Field, subject: Subject, plaintext: impl Into<Bytes>) -> Sealed {
        self.seal_bound(field.tag(), subject, NO_FENCE, plaintext.into())
    }

    /// Encrypts a checkpoint or a part of an outcome, and binds it to its owner's fence, or to 0 if there is none.
    pub fn seal_fenced(&self, field: Field, subject: Subject, fence: Fence, plaintext: impl Into<Bytes>) -> Sealed {
        self.seal_bound(field.tag(), subject, fence.0, plaintext.into())
    }

    pub(super) fn seal_bundle(&self, subject: Subject, plaintext: Bytes) -> Sealed {
        self.seal_bound(bundle::TAG, subject, NO_FENCE, plaintext)
    }

    fn seal_bound(&self, tag: (u8, u16), subject: Subject, fence: u64, plaintext: Bytes) -> Sealed {
        let keys = self.keys.load();
        let current = keys.current;
        let bound = |current| self.bound(tag, subject, fence, current);
        let bytes = match keys.keys.get(&current) {
            Some(key) => encrypted(key, &entropy::bytes(), &bound(current), &plaintext),
            None if current == 0 => return Sealed::plain(plaintext),
            // The keys were destroyed. Use a throwaway key, so that no plaintext leaks. The command is refused when
            // applied.
            None => encrypted(&aead(&Key::generate()), &entropy::bytes(), &bound(current), &plaintext),
        };
        Sealed { key_id: current, bytes: Blob(bytes.into()) }
    }

    /// Decrypts a field that has no fence.
    ///
    /// # Errors
    /// [`EncryptionError`] if its key is unavailable or authentication fails (S1).
    pub fn open(&self, field: Field, subject: Subject, sealed: &Sealed) -> Result<Bytes, EncryptionError> {
        self.open_bound(field, subject, NO_FENCE, sealed)
    }

    /// Decrypts a checkpoint or a part of an outcome.
    ///
    /// # Errors
    /// As [`Cipher::open`].
    pub fn open_fenced(
        &self,
        field: Field,
        subject: Subject,
        fence: Fence,
        sealed: &Sealed,
    ) -> Result<Bytes, EncryptionError> {
        self.open_bound(field, subject, fence.0, sealed)
    }

    fn open_bound(
        &self,
        field: Field,
        subject: Subject,
        fence: u64,
        sealed: &Sealed,
    ) -> Result<Bytes, EncryptionError> {
        let keys = self.keys.load();
        if sealed.key_id == 0 && keys.takes_clear {
            return Ok(sealed.bytes.0.clone());
        }
        let opened = match keys.keys.get(&sealed.key_id) {
            Some(key) => {
                // Only the associated data tells a bundle from a single field.
                let open_as = |tag| decrypted(key, &self.bound(tag, subject, fence, sealed.key_id), &sealed.bytes.0);
                let tenant = self.tenant().filter(|_| bundle::holds(field));
                let bundled = tenant.and_then(|tenant| bundle::extract(field, tenant, &open_as(bundle::TAG)?));
                bundled.or_else(|| open_as(field.tag())).ok_or(EncryptionError::NotAuthentic)
            }
            // Plaintext is unauthenticated, so reject it where everything must be encrypted (S3).
            None if sealed.key_id == 0 => Err(EncryptionError::NotAuthentic),
            None => Err(EncryptionError::KeyMissing { key_id: sealed.key_id }),
        };
        if let Err(error) = &opened {
            // S4. The logged subject identifies the record by its hash, and reveals none of its content.
            self.unreadable.fetch_add(1, Ordering::Relaxed);
            tracing::error!(?field, ?subject, %error, "could not decrypt a stored field");
        }
        opened.map(Bytes::from)
    }

    fn bound(&self, tag: (u8, u16), subject: Subject, fence: u64, key_id: u32) -> Vec<u8> {
        field_bound(self.lineage_id, self.tenant.as_ref(), tag, key_id, subject, fence)
    }
}

/// The associated data of a field.
pub(super) fn field_bound(
    lineage_id: LineageId,
    tenant: Option<&Tenant>,
    (field, schema): (u8, u16),
    key_id: u32,
    subject: Subject,
    fence: u64,
) -> Vec<u8> {
    let mut bound = Vec::with_capacity(128);
    bound.extend_from_slice(b"semel-seal");
    bound.push(1);
    bound.extend_from_slice(&lineage_id.0);
    join_tenant(&mut bound, tenant);
    bound.push(field);
    bound.extend_from_slice(&schema.to_be_bytes());
    bound.extend_from_slice(&key_id.to_be_bytes());
    match subject {
        Subject::Record(hash) => id::join(&mut bound, &hash.0),
        Subject::Token(token) => id::join(&mut bound, &token),
        Subject::Audit => id::join(&mut bound, &0_u64.to_be_bytes()),
    }
    bound.extend_from_slice(&fence.to_be_bytes());
    bound
}

fn join_tenant(bound: &mut Vec<u8>, tenant: Option<&Tenant>) {
    match tenant {
        Some(tenant) => id::join(bound, tenant.as_str().as_bytes()),
        None => id::join_absent(bound),
    }
}

/// The role of a wrapped key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A root key, wrapped by the key-encryption key whose id is stored with it.
    Root,
    /// An index key, wrapped by the root key.
    Index,
    /// The data key with this id, wrapped by the root key.
    Data(u32),
    /// The secret from which downstream keys are derived, wrapped by the cluster's root key.
    Downstream,
}

impl Kind {
    fn tag(self) -> (u8, u32) {
        match self {
            Kind::Root => (1, 1),
            Kind::Index => (2, 1),
            Kind::Data(id) => (3, id),
            Kind::Downstream => (4, 1),
        }
    }
}

/// The owner of a wrapped key.
#[derive(Clone, Copy, Debug)]
pub struct Holder<'a> {
    /// The lineage of the cluster.
    pub lineage_id: LineageId,
    /// The tenant; none for the cluster itself.
    pub tenant: Option<&'a Tenant>,
}

impl Holder<'_> {
    /// Wraps `key` with `outer`. `wrapping_id` is the key-encryption key's id for a root key, and otherwise 1.
    pub fn wrap(self, kind: Kind, key: &Key, outer: &Key, wrapping_id: u32) -> Wrapped {
        let bound = wrap_bound(self, kind, wrapping_id);
        let bytes = encrypted(&aead(outer), &entropy::bytes(), &bound, key.reveal());
        Wrapped { wrapping_id, bytes: Blob(bytes.into()) }
    }

    /// Unwraps a key; one that is not wrapped is returned as it is.
    ///
    /// # Errors
    /// [`EncryptionError::NotAuthentic`].
    pub fn unwrap(self, kind: Kind, wrapped: &Wrapped, outer: &Key) -> Result<Key, EncryptionError> {
        if wrapped.wrapping_id == 0 {
            return Key::of(&wrapped.bytes.0).ok_or(EncryptionError::NotAuthentic);
        }
        let bound = wrap_bound(self, kind, wrapped.wrapping_id);
        let bytes = decrypted(&aead(outer), &bound, &wrapped.bytes.0).map(zeroize::Zeroizing::new);
        bytes.and_then(|bytes| Key::of(&bytes)).ok_or(EncryptionError::NotAuthentic)
    }
}

/// The associated data of a wrapped key.
pub(super) fn wrap_bound(of: Holder<'_>, kind: Kind, wrapping_id: u32) -> Vec<u8> {
    let (tag, own_id) = kind.tag();
    let mut bound = Vec::with_capacity(112);
    bound.extend_from_slice(b"semel-wrap");
    bound.push(1);
    bound.extend_from_slice(&of.lineage_id.0);
    join_tenant(&mut bound, of.tenant);
    bound.push(tag);
    bound.extend_from_slice(&own_id.to_be_bytes());
    bound.extend_from_slice(&wrapping_id.to_be_bytes());
    bound
}

pub(super) fn aead(key: &Key) -> XChaCha20Poly1305 {
    XChaCha20Poly1305::new(key.reveal().into())
}

/// Nonce ‖ ciphertext ‖ tag.
pub(super) fn encrypted(key: &XChaCha20Poly1305, nonce: &[u8; NONCE_BYTES], bound: &[u8], plaintext: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(NONCE_BYTES + plaintext.len() + TAG_BYTES);
    bytes.extend_from_slice(nonce);
    bytes.extend_from_slice(plaintext);
    let content = InOutBuf::from(&mut bytes[NONCE_BYTES..]);
    let tag = key.encrypt_inout_detached(&XNonce::from(*nonce), bound, content);
    // The cipher's limit is 256 GiB, far above that of a request.
    bytes.extend_from_slice(&tag.expect("a field is far below the cipher's size limit"));
    bytes
}

fn decrypted(key: &XChaCha20Poly1305, bound: &[u8], bytes: &[u8]) -> Option<Vec<u8>> {
    let (nonce, rest) = bytes.split_first_chunk::<NONCE_BYTES>()?;
    let (content, tag) = rest.split_last_chunk::<TAG_BYTES>()?;
    let mut content = content.to_vec();
    let buffer = InOutBuf::from(&mut content[..]);
    key.decrypt_inout_detached(&XNonce::from(*nonce), bound, buffer, &(*tag).into()).ok()?;
    Some(content)
}
