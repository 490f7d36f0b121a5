//! The list of required key-encryption keys, `seal.json` in the data directory. It lets a node that lacks one fail at
//! startup, before it changes anything.

use std::{path::Path, sync::Arc};

use semel_core::{
    id::{LineageId, hex},
    json::{Fields, Json, Number},
    limits,
};
use semel_records::data::{OuterKey, Sealing};

use super::key_file::KeyFile;
use crate::disk::{Disk, DiskError, Mode};

const NAME: &str = "seal.json";
const TEMPORARY: &str = "seal.json.tmp";
const VERSION: u32 = 1;

/// The keys that a cluster requires, as a node has recorded them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequiredKeys {
    /// The cluster's lineage.
    pub lineage_id: LineageId,
    /// The key that wraps root keys.
    pub current: u32,
    /// All keys that something may be wrapped with.
    pub keys: Vec<OuterKey>,
}

/// The required keys, and the other keys of the node's key file, to which the cluster may rotate at any time.
pub(super) type WithSpare = (RequiredKeys, Vec<OuterKey>);

/// Why a node can't start with the keys that it has.
#[derive(Debug, thiserror::Error)]
pub enum RequiredKeysError {
    /// A required key is missing.
    #[error("encryption key {id} is missing (found: {found}); nothing was changed")]
    Missing {
        /// Its id.
        id: u32,
        /// The ids that the key file has.
        found: String,
    },
    /// The key file has a different key under a required id.
    #[error("encryption key {id} is not the key this cluster was encrypted with; nothing was changed")]
    Differs {
        /// Its id.
        id: u32,
    },
    /// The file can't be read.
    #[error("{NAME} in the data directory is damaged; move it away, and the node will recreate it")]
    Damaged,
    /// A newer release wrote the file.
    #[error("{NAME} in the data directory has version {0}; use a newer release of Semel")]
    Version(u32),
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

fn number(value: u32) -> Json {
    Json::Number(Number::parse(&value.to_string()).expect("an integer is a JSON number"))
}

impl RequiredKeys {
    /// The keys that a cluster's replicated state requires.
    pub fn of(lineage_id: LineageId, sealing: &Sealing) -> Self {
        Self { lineage_id, current: sealing.current, keys: sealing.keys.clone() }
    }

    /// The text of the file.
    pub fn encode(&self) -> String {
        self.encode_with(&[])
    }

    fn encode_with(&self, spare: &[OuterKey]) -> String {
        let key = |key: &OuterKey| Json::object([("id", number(key.id)), ("check", Json::String(hex(&key.check)))]);
        let list = |keys: &[OuterKey]| Json::Array(keys.iter().map(key).collect());
        let members = [
            ("version", number(VERSION)),
            ("lineage_id", Json::String(self.lineage_id.to_string())),
            ("current", number(self.current)),
            ("keys", list(&self.keys)),
        ];
        let spare = (!spare.is_empty()).then(|| ("spare", list(spare)));
        Json::object(members.into_iter().chain(spare)).to_text() + "\n"
    }

    /// Parses the text of the file.
    ///
    /// # Errors
    /// [`RequiredKeysError::Damaged`] or [`RequiredKeysError::Version`].
    pub fn decode(text: &[u8]) -> Result<Self, RequiredKeysError> {
        Self::decode_with_spare(text).map(|(noted, _)| noted)
    }

    fn decode_with_spare(text: &[u8]) -> Result<WithSpare, RequiredKeysError> {
        let damaged = |_| RequiredKeysError::Damaged;
        let mut fields = Fields::new(Json::parse(text).map_err(|_| RequiredKeysError::Damaged)?).map_err(damaged)?;
        let version = fields.u32("version").map_err(damaged)?;
        if version != VERSION {
            return Err(RequiredKeysError::Version(version));
        }
        let lineage_id =
            LineageId::parse(&fields.string("lineage_id").map_err(damaged)?).ok_or(RequiredKeysError::Damaged)?;
        let current = fields.u32("current").map_err(damaged)?;
        let mut list = |name| {
            let mut keys = Vec::new();
            for mut key in fields.opt_objects(name).map_err(damaged)?.unwrap_or_default() {
                let id = key.u32("id").map_err(damaged)?;
                let check = parse_check(&key.string("check").map_err(damaged)?).ok_or(RequiredKeysError::Damaged)?;
                keys.push(OuterKey { id, check });
            }
            Ok::<_, RequiredKeysError>(keys)
        };
        let (keys, spare) = (list("keys")?, list("spare")?);
        if !keys.iter().any(|key| key.id == current) {
            return Err(RequiredKeysError::Damaged);
        }
        Ok((Self { lineage_id, current, keys }, spare))
    }

    /// Reads the file, or returns `None` if there is none. Changes nothing.
    ///
    /// # Errors
    /// [`RequiredKeysError`].
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, RequiredKeysError> {
        Ok(Self::read_with_spare(disk, dir)?.map(|(noted, _)| noted))
    }

    pub(super) fn read_with_spare(disk: &dyn Disk, dir: &Path) -> Result<Option<WithSpare>, RequiredKeysError> {
        let file: Arc<dyn crate::disk::File> = match disk.open(&dir.join(NAME), Mode::Read) {
            Err(error) if error.is_not_found() => return Ok(None),
            file => file?,
        };
        let length = usize::try_from(file.len()?).unwrap_or(usize::MAX);
        if length > limits::SEAL_NOTE_BYTES_MAX {
            return Err(RequiredKeysError::Damaged);
        }
        let mut text = vec![0; length];
        file.read_exact_at(&mut text, 0)?;
        Self::decode_with_spare(&text).map(Some)
    }

    /// Replaces the file atomically and durably.
    ///
    /// # Errors
    /// A disk error. The previous file is then still there.
    pub fn write(&self, disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
        self.write_with(&[], disk, dir)
    }

    pub(super) fn write_with(&self, spare: &[OuterKey], disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
        let (temporary, path) = (dir.join(TEMPORARY), dir.join(NAME));
        match disk.remove(&temporary) {
            Err(error) if !error.is_not_found() => return Err(error),
            _ => {}
        }
        let file = disk.open(&temporary, Mode::CreateNew)?;
        file.write_at(self.encode_with(spare).as_bytes(), 0)?;
        file.sync_data()?;
        disk.rename(&temporary, &path)?;
        disk.sync_dir(dir)
    }

    /// Checks that `keys` has every required key, with the right check value.
    ///
    /// # Errors
    /// [`RequiredKeysError::Missing`] or [`RequiredKeysError::Differs`], for the first key that fails.
    pub fn check(&self, keys: &KeyFile) -> Result<(), RequiredKeysError> {
        for OuterKey { id, check } in &self.keys {
            match keys.key(*id) {
                None => {
                    let found: Vec<String> = keys.ids().map(|id| id.to_string()).collect();
                    let found = if found.is_empty() { "none".to_owned() } else { found.join(", ") };
                    return Err(RequiredKeysError::Missing { id: *id, found });
                }
                Some(key) if key.check() != *check => return Err(RequiredKeysError::Differs { id: *id }),
                Some(_) => {}
            }
        }
        Ok(())
    }
}

fn parse_check(text: &str) -> Option<[u8; 8]> {
    let mut check = [0; 8];
    if text.len() != 16 || !text.bytes().all(|digit| digit.is_ascii_digit() || (b'a'..=b'f').contains(&digit)) {
        return None;
    }
    for (at, byte) in check.iter_mut().enumerate() {
        *byte = u8::from_str_radix(text.get(2 * at..2 * at + 2)?, 16).ok()?;
    }
    Some(check)
}
