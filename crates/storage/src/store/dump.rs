//! The logical dump: a state as text that is identical on every replica, engine and machine (R10).
//!
//! The first line is `position P`, and the second is the format's version. Then comes a line for each key, in key
//! order: the key in hex, the value's length, its SHA-256, and a description ([`describe`]; see FORMAT.md). Callers'
//! data and secrets appear only as lengths, and the hash shows whether they are equal. Node-local data (the last
//! applied log entry and the membership) is left out.

use std::io;

use bytes::Bytes;
use semel_core::id::{Position, hex};
use semel_records::codec::{
    describe::{TEXT_VERSION, describe},
    keys::StoreKey,
};
use sha2::{Digest, Sha256};

use super::{
    StoreError,
    engine::{EngineError, Row},
    records::META_MARK,
};

/// Why a state can't be dumped.
#[derive(Debug, thiserror::Error)]
pub enum DumpError {
    /// The state can't be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The text can't be written.
    #[error("the dump can't be written")]
    Output(#[from] io::Error),
}

impl From<EngineError> for DumpError {
    fn from(error: EngineError) -> Self {
        Self::Store(error.into())
    }
}

/// Writes the dump of the state at `position`. The rows must come in key order.
///
/// # Errors
/// An error from reading the rows or writing to `out`.
pub fn write(
    position: Position,
    rows: impl Iterator<Item = Result<Row, EngineError>>,
    out: &mut dyn io::Write,
) -> Result<(), DumpError> {
    writeln!(out, "position {position}\ntext {TEXT_VERSION}")?;
    for row in rows {
        let (key, value) = row?;
        if !is_local(&key) {
            writeln!(out, "{}", line(&key, &value))?;
        }
    }
    Ok(())
}

/// Whether a key holds node-local data and not replicated state.
pub fn is_local(key: &[u8]) -> bool {
    matches!(StoreKey::decode(key), Ok(StoreKey::Meta(name)) if name == META_MARK)
}

fn line(key: &Bytes, value: &Bytes) -> String {
    format!("{} {} {} {}", hex(key), value.len(), hex(&Sha256::digest(value)), describe(key, value))
}

#[cfg(test)]
mod tests {
    use semel_records::{
        codec::{self, keys::META_GLOBALS},
        data::Globals,
    };

    use super::*;
    use crate::store::records::Mark;

    #[test]
    fn a_dump_begins_with_the_position_and_omits_node_local_keys() {
        let rows = [
            (StoreKey::Meta(META_GLOBALS.into()).encode(), codec::encode(&Globals::default())),
            (StoreKey::Meta(META_MARK.into()).encode(), Mark::default().encode()),
        ];
        let rows = rows.map(|(key, value)| Ok((Bytes::from(key), value)));
        let mut text = Vec::new();
        write(Position(7), rows.into_iter(), &mut text).unwrap();
        let text = String::from_utf8(text).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!((lines.len(), lines[0], lines[1]), (3, "position 7", "text 1"));
        assert!(lines[2].starts_with("0a676c6f62616c73 ") && lines[2].contains(" meta globals position=0 "), "{text}");
    }

    /// The worked example of FORMAT.md.
    #[test]
    fn the_example_in_format_md_is_a_golden_line() {
        let format = include_str!("FORMAT.md");
        let example = format.split("```dump\n").nth(1).and_then(|rest| rest.split("```").next()).expect("an example");
        let text = include_str!("../../../../tests/golden/dump-v1.txt");
        let line = example.lines().collect::<Vec<_>>().join(" ");
        assert!(text.lines().any(|known| known == line), "{line}");
    }
}
