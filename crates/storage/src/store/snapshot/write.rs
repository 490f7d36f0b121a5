//! Snapshot file writer: writes rows one chunk at a time.

use std::sync::Arc;

use bytes::Bytes;
use semel_core::{
    limits::{
        SNAPSHOT_CHUNK_BYTES, SNAPSHOT_FRAME_BYTES_MAX, SNAPSHOT_KEY_BYTES_MAX, SNAPSHOT_LOG_ID_BYTES_MAX,
        SNAPSHOT_MEMBERSHIP_BYTES_MAX, SNAPSHOT_ROW_BYTES_MAX,
    },
    planted,
};
use semel_runtime::blocking_pool::{self, BackgroundJob};

pub use super::compression::Encoding;
use super::{
    SnapshotError, SnapshotMeta, compression,
    format::{self, FRAME_HEAD_BYTES, FrameKind, ROW_HEAD_BYTES, Totals},
};
use crate::{
    disk::{Call, DiskError, File, Pace},
    store::{
        engine::{EngineError, Row},
        records::Records,
    },
};

/// Compressing a chunk can't be interrupted, so chunks are smaller than in a plain file. That also keeps the largest row
/// within a frame if it doesn't compress.
const COMPRESSED_CHUNK_BYTES: usize = 128 << 10;

/// Estimates the work of writing a snapshot and reading it back, for pacing. It counts four passes, because both
/// directions handle each byte once in a row and once in a piece of the file. The job should end before the log has
/// grown by the file's size.
pub fn work_for(records: &Records) -> BackgroundJob {
    let bytes = records.disk_bytes().unwrap_or(0);
    BackgroundJob { bytes, passes: 4, within: bytes }
}

/// Writes rows, which come in key order, as an uncompressed file, and syncs it. The caller verifies it.
///
/// # Errors
/// An error from `rows`, a disk error, which is fatal, or [`SnapshotError::TooLarge`].
pub fn write_rows(
    file: Arc<dyn File>,
    meta: &SnapshotMeta,
    rows: &mut dyn Iterator<Item = Result<Row, EngineError>>,
) -> Result<(), SnapshotError> {
    write_rows_as(file, meta, rows, Encoding::Plain)
}

/// [`write_rows`] in the given format version.
pub fn write_rows_as(
    file: Arc<dyn File>,
    meta: &SnapshotMeta,
    rows: &mut dyn Iterator<Item = Result<Row, EngineError>>,
    encoding: Encoding,
) -> Result<(), SnapshotError> {
    let chunk_bytes = if encoding == Encoding::Zstd { COMPRESSED_CHUNK_BYTES } else { SNAPSHOT_CHUNK_BYTES };
    let mut writer = RowsWriter::begin(file, meta, encoding, chunk_bytes)?;
    for row in rows {
        let (key, value) = row?;
        writer.row(&key, &value)?;
    }
    writer.end()
}

/// Writes rows that come in key order, and buffers at most one chunk of them.
pub(super) struct RowsWriter {
    file: Arc<dyn File>,
    encoding: Encoding,
    pace: Pace,
    offset: u64,
    chunk_bytes: usize,
    chunk: Vec<u8>,
    totals: Totals,
    crc: crc32fast::Hasher,
    last_key: Option<Bytes>,
}

impl RowsWriter {
    pub(super) fn begin(
        file: Arc<dyn File>,
        meta: &SnapshotMeta,
        encoding: Encoding,
        chunk_bytes: usize,
    ) -> Result<Self, SnapshotError> {
        bounded("log id", meta.log_id.len(), SNAPSHOT_LOG_ID_BYTES_MAX)?;
        bounded("membership", meta.membership.len(), SNAPSHOT_MEMBERSHIP_BYTES_MAX)?;
        let mut writer = Self {
            file,
            encoding,
            pace: Pace::default(),
            offset: 0,
            chunk_bytes,
            chunk: Vec::new(),
            totals: Totals::default(),
            crc: crc32fast::Hasher::new(),
            last_key: None,
        };
        writer.append(&format::preamble_of(encoding))?;
        let mut header = Vec::new();
        format::begin_frame(&mut header, FrameKind::Header);
        format::put_meta(&mut header, meta);
        format::end_frame(&mut header);
        writer.append(&header)?;
        Ok(writer)
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        self.crc.update(bytes);
        self.pace.write_at(&*self.file, bytes, self.offset)?;
        self.offset += bytes.len() as u64;
        Ok(())
    }

    pub(super) fn row(&mut self, key: &Bytes, value: &Bytes) -> Result<(), SnapshotError> {
        bounded("key", key.len(), SNAPSHOT_KEY_BYTES_MAX)?;
        bounded("row", ROW_HEAD_BYTES + key.len() + value.len(), SNAPSHOT_ROW_BYTES_MAX)?;
        if self.last_key.as_ref().is_some_and(|last| last >= key) {
            return Err(SnapshotError::OutOfOrder);
        }
        self.last_key = Some(key.clone());
        if self.chunk.is_empty() {
            format::begin_frame(&mut self.chunk, FrameKind::Rows);
        }
        format::put_row(&mut self.chunk, key, value);
        blocking_pool::give_way(key.len() + value.len());
        self.totals.rows += 1;
        self.totals.row_bytes += (key.len() + value.len()) as u64;
        if self.chunk.len() >= self.chunk_bytes {
            self.end_chunk()?;
        }
        Ok(())
    }

    fn end_chunk(&mut self) -> Result<(), SnapshotError> {
        let mut chunk = std::mem::take(&mut self.chunk);
        if self.encoding == Encoding::Zstd {
            let compressed = compression::compress(&chunk[FRAME_HEAD_BYTES + 1..]);
            chunk = compressed.map_err(|error| DiskError::new(Call::Write, self.file.path(), error))?;
        }
        bounded("frame", chunk.len() - FRAME_HEAD_BYTES, SNAPSHOT_FRAME_BYTES_MAX)?;
        format::end_frame(&mut chunk);
        self.append(&chunk)?;
        self.totals.chunks += 1;
        chunk.clear();
        self.chunk = chunk;
        Ok(())
    }

    /// Writes the footer and syncs the file.
    pub(super) fn end(mut self) -> Result<(), SnapshotError> {
        if !self.chunk.is_empty() {
            self.end_chunk()?;
        }
        self.totals.crc = self.crc.clone().finalize();
        let mut footer = Vec::new();
        format::begin_frame(&mut footer, FrameKind::Footer);
        format::put_totals(&mut footer, &self.totals);
        format::end_frame(&mut footer);
        self.append(&footer)?;
        if !planted!(SnapshotNotSynced) {
            self.file.sync_data()?;
        }
        Ok(())
    }
}

fn bounded(what: &'static str, bytes: usize, bytes_max: usize) -> Result<(), SnapshotError> {
    if bytes > bytes_max {
        return Err(SnapshotError::TooLarge { what, bytes: bytes as u64, bytes_max: bytes_max as u64 });
    }
    Ok(())
}
