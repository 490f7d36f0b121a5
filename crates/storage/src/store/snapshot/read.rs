//! Snapshot file readers: one that verifies and yields the rows, and one that yields raw pieces for sending to a peer.

use std::{path::Path, sync::Arc};

use bytes::{Bytes, BytesMut};
use semel_core::limits::{DISK_PIECE_BYTES, SNAPSHOT_PIECE_BYTES};
use semel_runtime::blocking_pool;

use super::{
    SnapshotError, SnapshotMeta,
    compression::{self, Encoding},
    format::{self, Damage, FRAME_HEAD_BYTES, FrameHead, FrameKind, PREAMBLE_BYTES, Totals},
};
use crate::{
    disk::{Disk, File, Mode},
    progress::{self, Step},
    store::engine::Row,
};

/// An iterator over a file's rows in key order. If it ends without an error, the file is intact: the footer matched and
/// nothing followed it. The file is evicted from the page cache before and after reading, so the disk's copy is
/// checked.
pub struct SnapshotRows {
    file: Arc<dyn File>,
    bytes: u64,
    offset: u64,
    meta: SnapshotMeta,
    pub(super) encoding: Encoding,
    /// The unread rest of the current chunk, and that chunk's offset in the file.
    chunk: Bytes,
    chunk_offset: u64,
    /// The read buffer. Its memory is reused once no row of the previous frame is held.
    room: BytesMut,
    counted: Totals,
    crc: crc32fast::Hasher,
    /// The previous key. It is a copy, so that it doesn't keep the read buffer from being reused.
    last_key: Option<Vec<u8>>,
    ended: bool,
    /// The step under which progress is reported.
    purpose: Step,
}

impl SnapshotRows {
    /// Opens the file at `path` and reads its header.
    ///
    /// # Errors
    /// A disk error, [`SnapshotError::Damaged`] or [`SnapshotError::UnknownVersion`].
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<Self, SnapshotError> {
        Self::of(disk.open(path, Mode::Read)?)
    }

    /// Reads the header of a file that is open.
    ///
    /// # Errors
    /// Those of [`SnapshotRows::open`].
    pub fn of(file: Arc<dyn File>) -> Result<Self, SnapshotError> {
        let path = file.path().to_owned();
        let bytes = file.len()?;
        file.uncache(bytes);
        if bytes < PREAMBLE_BYTES as u64 {
            return Err(SnapshotError::damaged(&path, 0, Damage::Short));
        }
        let mut preamble = [0; PREAMBLE_BYTES];
        file.read_exact_at(&mut preamble, 0)?;
        let version = format::parse_preamble(&preamble).map_err(|damage| SnapshotError::damaged(&path, 0, damage))?;
        let encoding = Encoding::from_version(version).ok_or(SnapshotError::UnknownVersion { path, version })?;
        let mut crc = crc32fast::Hasher::new();
        crc.update(&preamble);
        let placeholder = SnapshotMeta {
            lineage: [0; 16],
            cluster: [0; 16],
            index: 0,
            term: 0,
            position: 0,
            cluster_time_ms: 0,
            log_id: Bytes::new(),
            membership: Bytes::new(),
        };
        let mut rows = Self {
            file,
            bytes,
            offset: PREAMBLE_BYTES as u64,
            meta: placeholder,
            encoding,
            chunk: Bytes::new(),
            chunk_offset: 0,
            room: BytesMut::new(),
            counted: Totals::default(),
            crc,
            last_key: None,
            ended: false,
            purpose: Step::Loading,
        };
        let (head, kind, body) = rows.frame()?;
        if kind != FrameKind::Header {
            return Err(rows.damaged(Damage::Kind(kind as u8)));
        }
        rows.meta = format::parse_meta(body.slice(1..)).map_err(|damage| rows.damaged(damage))?;
        rows.add(head, &body);
        Ok(rows)
    }

    /// Reports its progress as verification.
    pub(crate) fn verifying(self) -> Self {
        Self { purpose: Step::Verifying, ..self }
    }

    /// The file's header.
    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// The length of the file in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Approximate size of the rows, from the footer, which is not verified yet.
    pub fn uncompressed_bytes(&self) -> u64 {
        let mut footer = vec![0; format::TOTALS_BYTES];
        let read = self.file.read_exact_at(&mut footer, self.bytes.saturating_sub(format::TOTALS_BYTES as u64));
        let totals = read.ok().and_then(|()| format::parse_totals(footer.into()).ok());
        totals.map_or(self.bytes, |totals| totals.row_bytes.max(self.bytes))
    }

    /// The offset of the frame that was read last.
    pub fn chunk_offset(&self) -> u64 {
        self.chunk_offset
    }

    /// The number of bytes read so far.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// The counts of what has been read so far. After the last row, they equal the footer's.
    pub fn totals(&self) -> Totals {
        self.counted
    }

    fn damaged(&self, damage: Damage) -> SnapshotError {
        SnapshotError::damaged(self.file.path(), self.chunk_offset, damage)
    }

    /// Reads the next frame. Returns its header, its kind, and its content including the kind byte.
    fn frame(&mut self) -> Result<([u8; FRAME_HEAD_BYTES], FrameKind, Bytes), SnapshotError> {
        self.chunk_offset = self.offset;
        let rest = self.bytes - self.offset;
        if rest < FRAME_HEAD_BYTES as u64 {
            return Err(self.damaged(Damage::Short));
        }
        let mut head = [0; FRAME_HEAD_BYTES];
        self.file.read_exact_at(&mut head, self.offset)?;
        let parsed = FrameHead::parse(head).map_err(|damage| self.damaged(damage))?;
        if rest - (FRAME_HEAD_BYTES as u64) < parsed.content_bytes() as u64 {
            return Err(self.damaged(Damage::Short));
        }
        self.chunk = Bytes::new();
        self.room.resize(parsed.content_bytes(), 0);
        let offsets = (self.offset + FRAME_HEAD_BYTES as u64..).step_by(DISK_PIECE_BYTES);
        for (piece, offset) in self.room.chunks_mut(DISK_PIECE_BYTES).zip(offsets) {
            self.file.read_exact_at(piece, offset)?;
            blocking_pool::give_way(piece.len());
        }
        let content = self.room.split().freeze();
        let (kind, _) = parsed.open(content.clone()).map_err(|damage| self.damaged(damage))?;
        self.offset += (FRAME_HEAD_BYTES + content.len()) as u64;
        self.file.uncache(self.offset);
        Ok((head, kind, content))
    }

    /// Adds a frame to the whole-file checksum.
    fn add(&mut self, head: [u8; FRAME_HEAD_BYTES], content: &[u8]) {
        self.crc.update(&head);
        self.crc.update(content);
    }

    fn step(&mut self) -> Result<Option<Row>, SnapshotError> {
        while self.chunk.is_empty() {
            let (head, kind, content) = self.frame()?;
            progress::report(self.purpose, self.offset, self.bytes);
            match kind {
                FrameKind::Header => return Err(self.damaged(Damage::Kind(kind as u8))),
                FrameKind::Rows => {
                    self.add(head, &content);
                    self.chunk = match self.encoding {
                        Encoding::Plain => content.slice(1..),
                        Encoding::Zstd => {
                            compression::decompress(&content[1..]).map_err(|damage| self.damaged(damage))?
                        }
                    };
                    self.counted.chunks += 1;
                    // The writer never produces an empty frame, and accepting one would allow unlimited padding.
                    if self.chunk.is_empty() {
                        return Err(self.damaged(Damage::Fields));
                    }
                }
                FrameKind::Footer => return self.end(content.slice(1..)).map(|()| None),
            }
        }
        let (key, value) = format::take_row(&mut self.chunk).map_err(|damage| self.damaged(damage))?;
        if self.last_key.as_ref().is_some_and(|last| last[..] >= key[..]) {
            return Err(self.damaged(Damage::Order));
        }
        key[..].clone_into(self.last_key.get_or_insert_default());
        blocking_pool::give_way(key.len() + value.len());
        self.counted.rows += 1;
        self.counted.row_bytes += (key.len() + value.len()) as u64;
        Ok(Some((key, value)))
    }

    fn end(&mut self, footer: Bytes) -> Result<(), SnapshotError> {
        let totals = format::parse_totals(footer).map_err(|damage| self.damaged(damage))?;
        if totals.crc != self.crc.clone().finalize() {
            return Err(self.damaged(Damage::Total));
        }
        self.counted.crc = totals.crc;
        if totals != self.counted {
            return Err(self.damaged(Damage::Count));
        }
        if self.offset != self.bytes {
            return Err(SnapshotError::damaged(self.file.path(), self.offset, Damage::Trailing));
        }
        Ok(())
    }
}

impl Iterator for SnapshotRows {
    type Item = Result<Row, SnapshotError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let step = self.step();
        self.ended = !matches!(step, Ok(Some(_)));
        step.transpose()
    }
}

/// Reads a whole file only to verify it. Returns its header and its length.
///
/// # Errors
/// As [`SnapshotRows::open`], for any byte of the file.
pub fn verify(disk: &dyn Disk, path: &Path) -> Result<(SnapshotMeta, u64), SnapshotError> {
    let mut rows = SnapshotRows::open(disk, path)?.verifying();
    for row in &mut rows {
        row?;
    }
    Ok((rows.meta, rows.bytes))
}

/// A file's raw bytes in message-sized pieces. The receiver verifies them.
pub struct SnapshotPieces {
    file: Arc<dyn File>,
    offset: u64,
    bytes: u64,
}

impl SnapshotPieces {
    /// Opens the file at `path`. It stays readable even if it is deleted meanwhile.
    ///
    /// # Errors
    /// A disk error.
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<Self, SnapshotError> {
        let file = disk.open(path, Mode::Read)?;
        let bytes = file.len()?;
        Ok(Self { file, offset: 0, bytes })
    }

    /// The length of the file in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn starting_at(self, offset: u64) -> Self {
        Self { offset: offset.min(self.bytes), ..self }
    }

    /// Where the next piece begins.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// The next piece; `None` at the end.
    ///
    /// # Errors
    /// A disk error.
    pub fn next_piece(&mut self) -> Result<Option<Bytes>, SnapshotError> {
        let len = (self.bytes - self.offset).min(SNAPSHOT_PIECE_BYTES as u64) as usize;
        if len == 0 {
            return Ok(None);
        }
        let mut piece = vec![0; len];
        self.file.read_exact_at(&mut piece, self.offset)?;
        self.offset += len as u64;
        Ok(Some(Bytes::from(piece)))
    }
}
