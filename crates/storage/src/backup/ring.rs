//! The key ring file: the wrapped root keys, which a backup leaves out. Without it, encrypted fields can't be read.
//!
//! The ring of a cluster without encryption has no keys.

use semel_core::{
    id::{LineageId, Position, Tenant, Time},
    limits,
};
use semel_records::{
    codec::KeyTable,
    data::{Blob, RingEntry as StoredEntry, RingState, Wrapped},
};
use sha2::{Digest, Sha256};

const MAGIC: [u8; 8] = *b"semelrng";
const VERSION: u8 = 1;
/// The length that marks an absent value.
const ABSENT: u32 = u32::MAX;

/// The root key of one tenant, or of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RingEntry {
    /// The tenant; none for the cluster.
    pub tenant: Option<Tenant>,
    /// Whether the tenant is open or shredded.
    pub state: RingState,
    /// When it entered that state, in milliseconds since 1970.
    pub at_ms: i64,
    /// Its root key: u32 wrapping id, nonce, ciphertext and tag.
    pub wrapped_root: Option<Vec<u8>>,
}

/// A key ring as it is exported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ring {
    /// The lineage of its cluster.
    pub lineage_id: LineageId,
    /// The position at which it was exported.
    pub position: Position,
    /// Its tenants, in order.
    pub entries: Vec<RingEntry>,
}

/// Why bytes are not a valid key ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RingError {
    /// It exceeds the size limit.
    #[error("too large to be a key ring")]
    TooLarge,
    /// It doesn't start with the magic bytes.
    #[error("not a key ring")]
    Magic,
    /// A newer release wrote it.
    #[error("it has version {0}; use a newer release of Semel to read it")]
    Version(u8),
    /// It is truncated, or has trailing bytes.
    #[error("its length does not match its header")]
    Length,
    /// A field has an invalid value.
    #[error("its contents are invalid")]
    Value,
    /// The checksum doesn't match.
    #[error("checksum mismatch")]
    Checksum,
}

impl RingEntry {
    /// Converts the entry to the form that the replicated state holds.
    ///
    /// # Errors
    /// [`RingError::Value`] if its root key or time is malformed.
    pub fn stored(&self) -> Result<StoredEntry, RingError> {
        let root = self.wrapped_root.as_ref().map(|bytes| {
            let (id, rest) = bytes.split_first_chunk::<4>().ok_or(RingError::Value)?;
            Ok(Wrapped { wrapping_id: u32::from_be_bytes(*id), bytes: Blob(rest.to_vec().into()) })
        });
        let at = Time(u64::try_from(self.at_ms).map_err(|_| RingError::Value)?);
        Ok(StoredEntry { state: self.state, at, root: root.transpose()? })
    }
}

impl Ring {
    /// The ring of a state.
    pub fn of(lineage_id: LineageId, position: Position, table: &KeyTable) -> Self {
        let entry = |(tenant, entry): (&Option<Tenant>, &std::sync::Arc<StoredEntry>)| RingEntry {
            tenant: tenant.clone(),
            state: entry.state,
            at_ms: i64::try_from(entry.at.0).unwrap_or(i64::MAX),
            wrapped_root: entry.root.as_ref().map(|root| [&root.wrapping_id.to_be_bytes()[..], &root.bytes.0].concat()),
        };
        Self { lineage_id, position, entries: table.ring.iter().map(entry).collect() }
    }

    /// The bytes of the file.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.push(VERSION);
        bytes.extend_from_slice(&self.lineage_id.0);
        bytes.extend_from_slice(&self.position.0.to_be_bytes());
        bytes.extend_from_slice(&length(self.entries.len()));
        for entry in &self.entries {
            part(&mut bytes, entry.tenant.as_ref().map(|tenant| tenant.as_str().as_bytes()));
            bytes.push(if entry.state == RingState::Open { 1 } else { 2 });
            bytes.extend_from_slice(&entry.at_ms.to_be_bytes());
            part(&mut bytes, entry.wrapped_root.as_deref());
        }
        let digest = Sha256::digest(&bytes);
        bytes.extend_from_slice(&digest);
        bytes
    }

    /// Parses a key ring file.
    ///
    /// # Errors
    /// [`RingError`].
    pub fn decode(bytes: &[u8]) -> Result<Self, RingError> {
        if bytes.len() as u64 > limits::KEY_RING_BYTES_MAX {
            return Err(RingError::TooLarge);
        }
        let mut left = Left(bytes);
        if left.array::<8>()? != MAGIC {
            return Err(RingError::Magic);
        }
        let version = left.array::<1>()?[0];
        if version != VERSION {
            return Err(RingError::Version(version));
        }
        let (content, digest) = bytes.split_last_chunk::<32>().ok_or(RingError::Length)?;
        if Sha256::digest(content)[..] != digest[..] {
            return Err(RingError::Checksum);
        }
        let mut left = Left(content.get(9..).ok_or(RingError::Length)?);
        let lineage_id = LineageId(left.array()?);
        let position = Position(u64::from_be_bytes(left.array()?));
        let count = u32::from_be_bytes(left.array()?);
        let mut entries = Vec::new();
        for _ in 0..count {
            entries.push(left.entry()?);
        }
        if !left.0.is_empty() {
            return Err(RingError::Length);
        }
        Ok(Self { lineage_id, position, entries })
    }
}

fn part(bytes: &mut Vec<u8>, part: Option<&[u8]>) {
    match part {
        Some(part) => {
            bytes.extend_from_slice(&length(part.len()));
            bytes.extend_from_slice(part);
        }
        None => bytes.extend_from_slice(&ABSENT.to_be_bytes()),
    }
}

fn length(bytes: usize) -> [u8; 4] {
    u32::try_from(bytes).expect("a ring is bounded far below 4 GiB").to_be_bytes()
}

/// The unread rest of the input.
struct Left<'a>(&'a [u8]);

impl Left<'_> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], RingError> {
        let (array, rest) = self.0.split_first_chunk::<N>().ok_or(RingError::Length)?;
        self.0 = rest;
        Ok(*array)
    }

    fn part(&mut self) -> Result<Option<Vec<u8>>, RingError> {
        let length = u32::from_be_bytes(self.array()?);
        if length == ABSENT {
            return Ok(None);
        }
        let (part, rest) = self.0.split_at_checked(length as usize).ok_or(RingError::Length)?;
        self.0 = rest;
        Ok(Some(part.to_vec()))
    }

    fn entry(&mut self) -> Result<RingEntry, RingError> {
        let tenant = self.part()?.map(|bytes| {
            let text = String::from_utf8(bytes).map_err(|_| RingError::Value)?;
            Tenant::parse(&text).map_err(|_| RingError::Value)
        });
        let tenant = tenant.transpose()?;
        let state = match self.array::<1>()?[0] {
            1 => RingState::Open,
            2 => RingState::Shredded,
            _ => return Err(RingError::Value),
        };
        let at_ms = i64::from_be_bytes(self.array()?);
        Ok(RingEntry { tenant, state, at_ms, wrapped_root: self.part()? })
    }
}
