//! Encodes and decodes values: a version byte, and then bincode 2 with variable-length, little-endian integers.

use bincode::{
    Decode, Encode, config,
    enc::write::{SizeWriter, Writer},
    error::{DecodeError, EncodeError},
};
use bytes::Bytes;

use crate::data::Globals;

/// The version that [`encode`] writes.
pub const FORMAT_VERSION: u8 = 1;
/// The same encoding under a number that release 0.2.0 refuses to read.
const EXTENDED_VERSION: u8 = 2;
/// The same for release 0.3.0.
const LEVEL_6_VERSION: u8 = 3;
/// The same for release 0.4.0.
const LEVEL_7_VERSION: u8 = 4;
/// The same for release 0.5.0.
const LEVEL_8_VERSION: u8 = 5;
/// The same for release 0.6.0.
const LEVEL_9_VERSION: u8 = 6;
/// The same for release 0.7.0.
const LATEST_VERSION: u8 = 7;

/// Room that is made for an encoding whose length nobody guesses, bytes.
const ENCODED_BYTES_USUAL: usize = 64;
/// Largest value that is decoded, bytes: above the largest proposal.
const DECODED_BYTES_MAX: usize = 64 << 20;
/// Encoded values up to this length are small, bytes.
const SMALL_BYTES: usize = 64 << 10;
/// What a small value takes decoded at most, bytes: no field takes 16 times its encoding.
const SMALL_DECODED_BYTES_MAX: usize = 16 * SMALL_BYTES;

type Config<const MAX: usize> = config::Configuration<config::LittleEndian, config::Varint, config::Limit<MAX>>;
const CONFIG: Config<DECODED_BYTES_MAX> = config::standard().with_limit();
const SMALL_CONFIG: Config<SMALL_DECODED_BYTES_MAX> = config::standard().with_limit();

/// Why bytes are not a value of this format.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// Another format version: written by a newer release, or damaged.
    #[error("unsupported format version {found}; this release reads up to version {LATEST_VERSION}")]
    Version {
        /// The version byte found.
        found: u8,
    },
    /// Nothing there.
    #[error("expected a versioned value, found no bytes")]
    Empty,
    /// The bytes are not what the version promises.
    #[error("malformed value")]
    Malformed(#[from] DecodeError),
    /// Bytes are left over.
    #[error("{bytes} trailing bytes after the value")]
    Trailing {
        /// How many.
        bytes: usize,
    },
    /// A key of the store has no known shape.
    #[error("malformed store key")]
    Key,
}

impl CodecError {
    /// Whether a newer release wrote it, as far as can be told: another version, or a tag that is not known.
    pub fn is_of_newer_release(&self) -> bool {
        match self {
            CodecError::Version { .. } => true,
            CodecError::Malformed(error) => matches!(error, DecodeError::UnexpectedVariant { .. }),
            CodecError::Empty | CodecError::Trailing { .. } | CodecError::Key => false,
        }
    }
}

/// A version byte and the value.
pub fn encode<T: Encode>(value: &T) -> Bytes {
    let mut bytes = Vec::with_capacity(ENCODED_BYTES_USUAL);
    encode_onto(value, &mut bytes);
    bytes.into()
}

/// The same, behind what `bytes` holds.
pub fn encode_onto<T: Encode>(value: &T, bytes: &mut Vec<u8>) {
    bytes.push(FORMAT_VERSION);
    bincode::encode_into_writer(value, Growing(bytes), CONFIG).expect("replicated values encode into memory");
}

/// Bytes that an encoding is written to.
struct Growing<'a>(&'a mut Vec<u8>);

impl Writer for Growing<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// The value behind its version byte.
///
/// # Errors
/// [`CodecError`] for another version, malformed or left-over bytes.
pub fn decode<T: Decode<()>>(bytes: &[u8]) -> Result<T, CodecError> {
    let (&version, rest) = bytes.split_first().ok_or(CodecError::Empty)?;
    if !matches!(version, FORMAT_VERSION..=LATEST_VERSION) {
        return Err(CodecError::Version { found: version });
    }
    // Room for a list is made at the length that it claims: of a few bytes that lie, little is believed.
    let (value, used) = if rest.len() <= SMALL_BYTES {
        bincode::decode_from_slice(rest, SMALL_CONFIG)?
    } else {
        bincode::decode_from_slice(rest, CONFIG)?
    };
    if used != rest.len() {
        return Err(CodecError::Trailing { bytes: rest.len() - used });
    }
    Ok(value)
}

/// The length of what [`encode`] returns.
pub(super) fn encoded_len<T: Encode>(value: &T) -> usize {
    let mut size = SizeWriter::default();
    bincode::encode_into_writer(value, &mut size, CONFIG).expect("counting bytes cannot fail");
    1 + size.bytes_written
}

/// The globals as stored. From level 5, each level has a version that older releases refuse to open: they would apply
/// commands to the state by their own rules until they noticed the feature level.
pub fn encode_globals(globals: &Globals) -> Bytes {
    let mut bytes = Vec::new();
    encode_onto(globals, &mut bytes);
    bytes[0] = match globals.formed.as_ref().map_or(0, |formed| formed.feature_level) {
        ..5 => FORMAT_VERSION,
        5 => EXTENDED_VERSION,
        6 => LEVEL_6_VERSION,
        7 => LEVEL_7_VERSION,
        8 => LEVEL_8_VERSION,
        9 => LEVEL_9_VERSION,
        10.. => LATEST_VERSION,
    };
    bytes.into()
}
