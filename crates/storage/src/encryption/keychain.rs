//! A node's keychain: holds the key-encryption keys, and unwraps and caches tenants' keys with them.

use std::{
    collections::HashMap,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use semel_core::{
    id::{ClusterId, LineageId, Tenant},
    limits,
};
use semel_records::{
    codec::Logged,
    data::{
        Command, DataKey, DataKeys, Globals, Init, OuterKey, Rewrapped, RingEntry, SealedInit, SealedTenantOpened,
        SealingEnabled, TenantOpened, Wrapped,
    },
    rules::State,
};

use super::{
    EncryptionError, Field,
    cipher::{Cipher, Holder, Kind, Subject},
    key::Key,
    key_file::{KeyFile, KeyFileError, KeySource},
    required_keys::{RequiredKeys, RequiredKeysError, WithSpare},
};
use crate::disk::Disk;

/// Why a node can't start with the keys it was given.
#[derive(Debug, thiserror::Error)]
pub enum KeychainError {
    /// The keys can't be read.
    #[error(transparent)]
    Keys(#[from] KeyFileError),
    /// They are not the keys that the node's cluster requires.
    #[error(transparent)]
    RequiredKeys(#[from] RequiredKeysError),
}

/// The location of `seal.json`, and its current contents.
struct Notes {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    written: Mutex<Option<WithSpare>>,
}

impl Notes {
    /// Updates `seal.json` if it differs. `written` is the content of the mutex.
    fn save(
        &self,
        written: &mut Option<WithSpare>,
        required: RequiredKeys,
        keys: &KeyFile,
    ) -> Result<(), RequiredKeysError> {
        let mut spare = fingerprints(keys);
        spare.retain(|key| !required.keys.contains(key));
        let new = (required, spare);
        if written.as_ref() != Some(&new) {
            new.0.write_with(&new.1, &*self.disk, &self.dir)?;
            *written = Some(new);
        }
        Ok(())
    }
}

fn fingerprints(keys: &KeyFile) -> Vec<OuterKey> {
    keys.ids().filter_map(|id| Some(OuterKey { id, check: keys.key(id)?.check() })).collect()
}

/// A cipher and the wrapped keys that it was made from. Comparing only their ids isn't enough: after lost writes, an id
/// can be reused for another key.
type Cached = (Arc<Cipher>, Arc<DataKeys>);

/// The keys of a node.
pub struct Keychain {
    source: Option<KeySource>,
    outer: ArcSwap<KeyFile>,
    notes: Option<Notes>,
    lacked_key_at_start: bool,
    null: Arc<Cipher>,
    ciphers: Mutex<HashMap<Option<Tenant>, Cached>>,
    downstream: Mutex<Option<Arc<Key>>>,
    unreadable: Arc<AtomicU64>,
}

impl Default for Keychain {
    /// A keychain without keys, which can neither encrypt nor decrypt.
    fn default() -> Self {
        Self::of(KeyFile::default())
    }
}

impl Keychain {
    /// A keychain with these keys that doesn't maintain `seal.json`.
    pub fn of(keys: KeyFile) -> Self {
        Self {
            source: None,
            outer: ArcSwap::from_pointee(keys),
            notes: None,
            lacked_key_at_start: false,
            null: Arc::new(Cipher::null()),
            ciphers: Mutex::default(),
            downstream: Mutex::default(),
            unreadable: Arc::default(),
        }
    }

    /// Reads a starting node's keys, and checks them against `seal.json`. Changes nothing.
    ///
    /// # Errors
    /// [`KeychainError`] if the keys can't be read, or a required one is missing or different.
    pub fn read(source: Option<KeySource>, disk: Arc<dyn Disk>, dir: PathBuf) -> Result<Self, KeychainError> {
        let keys = source.as_ref().map(KeyFile::read).transpose()?.unwrap_or_default();
        let written = RequiredKeys::read_with_spare(&*disk, &dir)?;
        let mut lacked_key_at_start = false;
        if let Some((noted, spare)) = &written {
            let is_known = |key: &OuterKey| noted.keys.contains(key) || spare.contains(key);
            match noted.check(&keys) {
                // The cluster may have rotated to a key that this node has since `seal.json` was written. Only the log
                // can tell.
                Err(RequiredKeysError::Missing { .. }) if fingerprints(&keys).iter().any(is_known) => {
                    lacked_key_at_start = true
                }
                judged => judged?,
            }
        }
        let notes = Notes { disk, dir, written: Mutex::new(written) };
        Ok(Self { source, notes: Some(notes), lacked_key_at_start, ..Self::of(keys) })
    }

    /// A keychain with the same keys that doesn't maintain `seal.json`.
    pub fn without_notes(&self) -> Self {
        Self::of((**self.outer.load()).clone())
    }

    /// Reloads the keys. For a command, this blocks until it ends. If it fails, the current keys stay in use.
    pub fn read_again(&self) {
        let Some(source) = &self.source else { return };
        if let Err(error) = KeyFile::read(source).map_err(Into::into).and_then(|keys| self.install(Arc::new(keys))) {
            tracing::error!(%error, "could not reload the encryption keys; keeping the current ones");
        }
    }

    /// Lists the keys in `seal.json` before other nodes hear of them, and so before the cluster can rotate to one.
    fn install(&self, keys: Arc<KeyFile>) -> Result<(), KeychainError> {
        let mut locked = self.notes.as_ref().map(|notes| (notes, notes.written.lock()));
        if let Some((notes, written)) = &mut locked
            && let Some((required, _)) = written.clone()
            // The keys of a wrong key file must not be recorded as spare ones, which a later start would accept.
            && (required.check(&keys).is_ok() || self.shares_key_with(&keys))
        {
            notes.save(written, required, &keys)?;
        }
        self.outer.store(keys);
        Ok(())
    }

    fn shares_key_with(&self, keys: &KeyFile) -> bool {
        let held = self.held();
        fingerprints(keys).iter().any(|key| held.contains(key))
    }

    /// Lists the keys that were read at the start in `seal.json`. Call it once the data directory is locked.
    ///
    /// # Errors
    /// If the file can't be written.
    pub fn record_spare_keys(&self) -> Result<(), KeychainError> {
        self.install(self.outer.load_full())
    }

    /// Whether the node started without a key that `seal.json` listed, and which may have been retired since.
    pub fn lacked_key_at_start(&self) -> bool {
        self.lacked_key_at_start
    }

    /// Whether the node has any key-encryption key.
    pub fn has_keys(&self) -> bool {
        self.outer.load().highest().is_some()
    }

    /// The number of fields that have failed to decrypt since startup.
    pub fn unreadable(&self) -> u64 {
        self.unreadable.load(Ordering::Relaxed)
    }

    /// Checks that this node has the keys that the cluster requires, and records them in `seal.json` before they are
    /// used.
    ///
    /// # Errors
    /// [`EncryptionError`] if a key is missing or different, or the file can't be written.
    pub fn unlock(&self, globals: &Globals, sealing: &semel_records::data::Sealing) -> Result<(), EncryptionError> {
        let Some(formed) = &globals.formed else { return Ok(()) };
        self.judged(&RequiredKeys::of(formed.lineage_id, sealing))
    }

    fn judged(&self, wanted: &RequiredKeys) -> Result<(), EncryptionError> {
        match wanted.check(&self.outer.load()) {
            Ok(()) => {}
            Err(RequiredKeysError::Missing { id, .. }) => return Err(EncryptionError::OuterMissing { id }),
            Err(RequiredKeysError::Differs { id }) => return Err(EncryptionError::OuterDiffers { id }),
            Err(error) => return Err(error.into()),
        }
        let Some(notes) = &self.notes else { return Ok(()) };
        let mut written = notes.written.lock();
        if written.as_ref().is_none_or(|(noted, _)| noted != wanted) {
            notes.save(&mut written, wanted.clone(), &self.outer.load())?;
        }
        Ok(())
    }

    /// The cipher of a tenant, or of the cluster for `None`. In a cluster without encryption, it is the null cipher.
    ///
    /// # Errors
    /// [`EncryptionError`] if a key is unavailable.
    pub fn cipher(&self, state: &impl State, tenant: Option<&Tenant>) -> Result<Arc<Cipher>, EncryptionError> {
        let table = state.key_table();
        if table.sealing.is_none() {
            return Ok(Arc::clone(&self.null));
        }
        let tenant = tenant.cloned();
        // A missing key is an error. Falling back to the null cipher would store plaintext in an encrypted cluster.
        let keys = table.data.get(&tenant).ok_or(EncryptionError::Absent("data"))?;
        if let Some((known, _)) = self.ciphers.lock().get(&tenant).filter(|(_, wrapped)| wrapped == keys) {
            return Ok(Arc::clone(known));
        }
        let (holder, root) = self.root(state, tenant.as_ref())?;
        let mut opened = Vec::with_capacity(keys.keys.len());
        for data in keys.keys.iter().filter(|data| data.id != 0) {
            opened.push((data.id, holder.unwrap(Kind::Data(data.id), &data.key, &root)?));
        }
        let takes_clear = keys.keys.iter().any(|data| data.id == 0);
        let mut ciphers = self.ciphers.lock();
        if let Some((known, wrapped)) = ciphers.get_mut(&tenant) {
            // Update the cipher in place, so that everyone who holds it uses the current keys.
            known.replace(keys.current, opened, takes_clear);
            *wrapped = Arc::clone(keys);
            return Ok(Arc::clone(known));
        }
        let unreadable = Arc::clone(&self.unreadable);
        let cipher = Arc::new(Cipher::new(holder.lineage_id, tenant.clone(), keys.current, [], unreadable));
        cipher.replace(keys.current, opened, takes_clear);
        if ciphers.len() >= limits::CIPHERS_KEPT_MAX {
            // The evicted keys are wiped once the last call that uses them ends.
            ciphers.clear();
        }
        ciphers.insert(tenant, (Arc::clone(&cipher), Arc::clone(keys)));
        Ok(cipher)
    }

    /// Unwraps a tenant's index key. Returns `None` if it is stored unwrapped.
    ///
    /// # Errors
    /// [`EncryptionError`] if a key is unavailable.
    pub fn index_key(
        &self,
        state: &impl State,
        tenant: &Tenant,
        wrapped: &Wrapped,
    ) -> Result<Option<Key>, EncryptionError> {
        if wrapped.wrapping_id == 0 {
            return Ok(None);
        }
        let (holder, root) = self.root(state, Some(tenant))?;
        holder.unwrap(Kind::Index, wrapped, &root).map(Some)
    }

    /// Unwraps the secret from which downstream keys are derived. Returns `None` if it is stored unwrapped.
    ///
    /// # Errors
    /// [`EncryptionError`] if a key is unavailable.
    pub fn downstream(&self, state: &impl State, wrapped: &Wrapped) -> Result<Option<Arc<Key>>, EncryptionError> {
        if wrapped.wrapping_id == 0 {
            return Ok(None);
        }
        if let Some(known) = &*self.downstream.lock() {
            return Ok(Some(Arc::clone(known)));
        }
        let (holder, root) = self.root(state, None)?;
        let secret = Arc::new(holder.unwrap(Kind::Downstream, wrapped, &root)?);
        *self.downstream.lock() = Some(Arc::clone(&secret));
        Ok(Some(secret))
    }

    fn root<'a>(&self, state: &impl State, tenant: Option<&'a Tenant>) -> Result<(Holder<'a>, Key), EncryptionError> {
        let table = state.key_table();
        let sealing = table.sealing.as_ref().ok_or(EncryptionError::Absent("key-encryption"))?;
        self.unlock(state.globals(), sealing)?;
        let lineage_id = state.globals().formed.as_ref().map(|formed| formed.lineage_id).unwrap_or_default();
        let entry = table.ring.get(&tenant.cloned()).and_then(|entry| entry.root.as_ref());
        let wrapped = entry.ok_or(EncryptionError::Absent("root"))?;
        let keys = self.outer.load();
        let outer = keys.key(wrapped.wrapping_id).ok_or(EncryptionError::OuterMissing { id: wrapped.wrapping_id })?;
        let holder = Holder { lineage_id, tenant };
        Ok((holder, holder.unwrap(Kind::Root, wrapped, outer)?))
    }

    /// Drops a tenant's keys. Anyone who still holds its cipher can decrypt nothing more with it.
    pub fn forget(&self, tenant: &Tenant) {
        if let Some((cipher, _)) = self.ciphers.lock().remove(&Some(tenant.clone())) {
            cipher.destroy();
        }
    }

    /// The ids and check values of this node's key-encryption keys.
    pub fn held(&self) -> Vec<OuterKey> {
        fingerprints(&self.outer.load())
    }

    /// Rewraps up to `max` root keys with the current key-encryption key, if an older one wraps them.
    ///
    /// # Errors
    /// [`EncryptionError`] if a key is unavailable.
    pub fn rewrapped(&self, state: &impl State, max: usize) -> Result<Vec<Rewrapped>, EncryptionError> {
        let table = state.key_table();
        let Some(sealing) = table.sealing.clone() else { return Ok(Vec::new()) };
        let is_older = |entry: &RingEntry| entry.root.as_ref().is_some_and(|root| root.wrapping_id != sealing.current);
        let older = table.ring.iter().filter(|(_, entry)| is_older(entry)).take(max);
        let keys = self.outer.load();
        let outer = keys.key(sealing.current).ok_or(EncryptionError::OuterMissing { id: sealing.current })?;
        let mut rewrapped = Vec::new();
        for (of, _) in older {
            let (holder, root) = self.root(state, of.as_ref())?;
            let root = holder.wrap(Kind::Root, &root, outer, sealing.current);
            rewrapped.push(Rewrapped { of: of.clone(), root });
        }
        Ok(rewrapped)
    }

    /// Generates the next data key of a tenant, or of the cluster for `None`, wrapped by its root key.
    ///
    /// # Errors
    /// [`EncryptionError`] if a key is unavailable.
    pub fn next_data_key(&self, state: &impl State, of: Option<&Tenant>) -> Result<DataKey, EncryptionError> {
        let known = state.key_table().data.get(&of.cloned()).ok_or(EncryptionError::Absent("data"))?;
        let id = known.keys.iter().map(|key| key.id).max().unwrap_or(0) + 1;
        let (holder, root) = self.root(state, of)?;
        Ok(DataKey { id, key: holder.wrap(Kind::Data(id), &Key::generate(), &root, 1) })
    }

    /// Builds the command that opens a tenant on its first use. It carries new keys, wrapped if the cluster is
    /// encrypted.
    ///
    /// # Errors
    /// [`EncryptionError`] if a key is unavailable.
    pub fn opening(&self, state: &impl State, tenant: &Tenant) -> Result<Logged, EncryptionError> {
        // A tenant from before encryption was enabled keeps its index key, because its records' names are hashed with
        // it.
        let index = match state.tenant(tenant).filter(|opened| opened.index_key.wrapping_id == 0) {
            Some(opened) => Key::of(&opened.index_key.bytes.0).ok_or(EncryptionError::NotAuthentic)?,
            None => Key::generate(),
        };
        let Some(sealing) = state.key_table().sealing.clone() else {
            let index_key =
                Wrapped { wrapping_id: 0, bytes: semel_records::data::Blob(index.reveal().to_vec().into()) };
            return Ok(Command::TenantOpened(&TenantOpened { tenant: tenant.clone(), index_key }).into());
        };
        self.unlock(state.globals(), &sealing)?;
        let lineage_id = state.globals().formed.as_ref().map(|formed| formed.lineage_id).unwrap_or_default();
        let holder = Holder { lineage_id, tenant: Some(tenant) };
        let fresh = self.fresh(holder, sealing.current)?;
        let index_key = holder.wrap(Kind::Index, &index, &fresh.root_key, 1);
        Ok(Command::SealedTenantOpened(&SealedTenantOpened {
            opened: TenantOpened { tenant: tenant.clone(), index_key },
            root: fresh.root,
            data_key: fresh.data_key,
        })
        .into())
    }

    /// Builds the command that enables encryption with the key `outer` in an existing cluster. The downstream secret is
    /// wrapped, but doesn't change.
    ///
    /// # Errors
    /// [`EncryptionError`] if a key is unavailable, or `seal.json` can't be written.
    pub fn enabling(
        &self,
        state: &impl State,
        outer: OuterKey,
        actor: &str,
    ) -> Result<SealingEnabled, EncryptionError> {
        let formed = state.globals().formed.as_ref().ok_or(EncryptionError::Absent("downstream"))?;
        let lineage_id = formed.lineage_id;
        self.judged(&RequiredKeys { lineage_id, current: outer.id, keys: vec![outer] })?;
        let holder = Holder { lineage_id, tenant: None };
        let fresh = self.fresh(holder, outer.id)?;
        let secret = Key::of(&formed.downstream_secret.bytes.0).ok_or(EncryptionError::NotAuthentic)?;
        let detail = format!("{{\"key\":{}}}", outer.id);
        let seal = |field, text: &str| fresh.cipher.seal(field, Subject::Audit, text.as_bytes().to_vec());
        Ok(SealingEnabled {
            outer,
            downstream_secret: holder.wrap(Kind::Downstream, &secret, &fresh.root_key, 1),
            actor: seal(Field::AuditActor, actor),
            detail: seal(Field::AuditDetail, &detail),
            root: fresh.root,
            data_key: fresh.data_key,
        })
    }

    fn fresh(&self, holder: Holder<'_>, outer_id: u32) -> Result<Fresh, EncryptionError> {
        let keys = self.outer.load();
        let outer = keys.key(outer_id).ok_or(EncryptionError::OuterMissing { id: outer_id })?;
        let (root_key, data) = (Key::generate(), Key::generate());
        let root = holder.wrap(Kind::Root, &root_key, outer, outer_id);
        let data_key = holder.wrap(Kind::Data(1), &data, &root_key, 1);
        let unreadable = Arc::clone(&self.unreadable);
        let cipher = Cipher::new(holder.lineage_id, holder.tenant.cloned(), 1, [(1, data)], unreadable);
        Ok(Fresh { root_key, root, data_key, cipher })
    }

    /// Builds a cluster's first command. If this node has keys, the cluster is encrypted, and this wraps the downstream
    /// `secret` and encrypts the scope of `init.first_token`, which must be given in plaintext.
    ///
    /// # Errors
    /// [`EncryptionError`] if `seal.json` can't be written.
    pub fn founding(
        &self,
        (lineage_id, cluster_id): (LineageId, ClusterId),
        init: Init,
        secret: &Key,
    ) -> Result<Logged, EncryptionError> {
        let init = Init { lineage_id, cluster_id, ..init };
        let outer = self.outer.load().highest().map(|(id, key)| OuterKey { id, check: key.check() });
        let Some(outer) = outer else { return Ok(Command::Init(&init).into()) };
        self.judged(&RequiredKeys { lineage_id, current: outer.id, keys: vec![outer] })?;
        let holder = Holder { lineage_id, tenant: None };
        let fresh = self.fresh(holder, outer.id)?;
        let downstream_secret = holder.wrap(Kind::Downstream, secret, &fresh.root_key, 1);
        let first_token = init.first_token.clone().map(|mut token| {
            let scope = fresh.cipher.seal(Field::TokenScope, Subject::Token(token.id), token.scope.bytes.0);
            token.scope = scope;
            token
        });
        let init = Init { downstream_secret, first_token, ..init };
        let (root, data_key) = (fresh.root, fresh.data_key);
        Ok(Command::SealedInit(&SealedInit { init, outer, root, data_key }).into())
    }
}

/// A newly generated root key and first data key.
struct Fresh {
    root_key: Key,
    root: Wrapped,
    data_key: Wrapped,
    cipher: Cipher,
}
