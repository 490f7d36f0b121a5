//! Bounds of what lies on a disk: the log, the store with its engines and its overlay, snapshots.

use super::{CHECKPOINT_BYTES_MAX, OUTCOME_BYTES_MAX, WAL_SEGMENT_BYTES_DEFAULT};

// Memory.

/// How long the allocator keeps what was freed before it goes back to the system, ms.
pub const FREED_KEPT_MS: std::ffi::c_long = 50;
/// Bytes of the stack that are overwritten after a keyed hash. Optimized for x86-64, a hash uses about 1,700 bytes, and leaves copies
/// of its key in the first 1,200.
pub const STACK_WIPED_BYTES: usize = if cfg!(debug_assertions) {
    16 << 10
} else if cfg!(target_arch = "x86_64") {
    2 << 10
} else {
    4 << 10
};

// Long work.

/// Bytes that long work gets through between two looks at the clock.
pub const GIVE_WAY_BYTES: usize = 8 << 10;
/// For how long it keeps its processor at least, before it offers that to other threads.
pub const GIVE_WAY_AFTER: std::time::Duration = std::time::Duration::from_micros(100);
/// Long work that has time rests after working for so long.
pub const LEISURE_STRETCH: std::time::Duration = std::time::Duration::from_millis(1);
/// It rests so many times as long as it has worked, while somebody writes.
pub const LEISURE_RESTS: u32 = 3;
/// But no longer at a time: a disk that hung once is not waited for again.
pub const LEISURE_REST_MAX: std::time::Duration = std::time::Duration::from_millis(20);
/// It has time only on a disk with so many times as much free as it writes and as comes meanwhile.
pub const LEISURE_ROOM: u64 = 2;

// Disk.

/// Bytes of a large file that are written at a time, also the zeros of one that is filled ahead of use. Linux caches the file in
/// pieces of this size, and goes through a whole one at every write and sync.
pub const DISK_PIECE_BYTES: usize = 64 << 10;
/// Bytes of a large file that are written before it is synced, at most: the log's syncs wait behind them.
pub const DISK_UNSYNCED_BYTES_MAX: u64 = 1 << 20;
/// The same, where there is time to spare. A sync of the log waits a quarter as long behind them.
pub const DISK_UNSYNCED_BYTES_MIN: u64 = 256 << 10;
/// A disk whose syncs would let such a file grow by fewer bytes a second has none to spare.
pub const DISK_PACED_BYTES_PER_S: u64 = 100 << 20;

// The log.

/// Fewest bytes of a segment.
pub const WAL_SEGMENT_BYTES_MIN: u64 = 1 << 20;
/// Largest payload of a frame, bytes: no length above it is believed. A segment grows for one that doesn't fit.
pub const WAL_PAYLOAD_BYTES_MAX: usize = 32 << 20;
/// Largest payload of what every segment repeats at its head (vote, purge, each peer mark), bytes.
pub const WAL_REPEATED_BYTES_MAX: usize = 1 << 10;
/// Most peers whose marks are kept.
pub const WAL_PEER_MARKS_MAX: usize = 64;
/// Most calls that wait for the writer; a call beyond them is refused.
pub const WAL_QUEUE_CALLS_MAX: usize = 1 << 16;
/// Bytes of payload that wait for the writer before further calls are refused.
pub const WAL_QUEUE_BYTES_MAX: u64 = 32 << 20;
/// Bytes that one write takes before it's synced; one larger frame is written alone.
pub const WAL_BATCH_BYTES_MAX: usize = 4 << 20;
/// A batch below so many bytes takes along what comes while it is encoded.
pub const WAL_GATHERED_BYTES_MAX: usize = 256 << 10;
/// Looks of the log's writer for the next call after a batch, before it falls asleep: about 20 µs on an idle processor.
pub const WAL_LOOKS_BEFORE_SLEEP: u32 = 50;
/// It looks only where the last call came within this time: one that has to cross a network first never does.
pub const WAL_CALL_SOON: std::time::Duration = std::time::Duration::from_micros(100);
/// Time without new calls after which the writer seals what it acknowledged last. Half of what the format promises:
/// the sync needs the rest.
pub const WAL_SEAL_AFTER: std::time::Duration = std::time::Duration::from_millis(5);
/// Bytes of frames from one remembered place to the next: what a read passes over at most.
pub const WAL_POINT_BYTES: u64 = 64 << 10;
/// Bytes that the scrub reads between two rests.
pub const SCRUB_STEP_BYTES: u64 = 1 << 20;
/// Bytes that the scrub reads a second, about: little beside what a disk can do, and 100 GiB in under an hour.
pub const SCRUB_BYTES_PER_S: u64 = 32 << 20;
/// Bytes read from a segment at a time: they are still in the processor's cache when they are looked at.
pub const WAL_READ_CHUNK_BYTES: usize = 128 << 10;
/// Bytes of it that are searched for a frame at a time: the zeros at their end are passed over again for each frame in front.
pub const WAL_SEARCHED_BYTES: usize = 8 << 10;
/// Between two looks for room for the next segment, while there is none.
pub const WAL_ROOM_AGAIN: std::time::Duration = std::time::Duration::from_millis(250);
/// This part of a segment is kept for votes and memberships while there is no room for the next one.
pub const WAL_ROOM_KEPT: u64 = 16;
/// Segments without entries that wait to be used again; others are removed.
pub const WAL_RETIRED_MAX: usize = 2;
/// Copies of torn tails that are kept; older ones are removed.
pub const WAL_TORN_COPIES_MAX: usize = 8;

const _: () = assert!(WAL_SEGMENT_BYTES_MIN <= WAL_SEGMENT_BYTES_DEFAULT);
const _: () = assert!(WAL_REPEATED_BYTES_MAX * 2 * (WAL_PEER_MARKS_MAX + 2) <= WAL_SEGMENT_BYTES_MIN as usize);
const _: () = assert!(WAL_PAYLOAD_BYTES_MAX < u32::MAX as usize / 2);

// ---- The store's engines ----

/// Rows an engine without read views of its own hands over under one lock.
pub const STORE_SCAN_PAGE_ROWS: usize = 256;

/// Bytes after which such a page ends, however few its rows.
pub const STORE_SCAN_PAGE_BYTES: usize = 1 << 20;
/// fjall: blocks kept in memory. Filters come on top, about 2 bytes for a record.
pub const FJALL_CACHE_BYTES: u64 = 32 << 20;
/// fjall: size of the overlay's active layer at which it becomes a table, bytes.
pub const FJALL_FLUSH_BYTES: usize = 16 << 20;
/// fjall: for so many bytes of tables, changes may wait another millisecond to be flushed.
pub const FJALL_BYTES_PER_FLUSH_MS: u64 = 4 << 10;
/// fjall: how long at most, ms.
pub const FJALL_FLUSH_MS_MAX: u64 = 15_000;
/// fjall: batches that are not merged yet, at which the next one waits: a read looks into the filter of each.
pub const FJALL_RUNS_MAX: usize = 24;
/// sled: pages kept in memory.
pub const SLED_CACHE_BYTES: u64 = 32 << 20;
/// sled: overwritten values remembered for one read view; beyond it, writers wait for the reader.
pub const SLED_VIEW_BYTES: usize = 16 << 20;
/// sled: bytes of one batch of a bulk load.
pub const SLED_LOAD_BATCH_BYTES: usize = 256 << 10;
/// sled: changes for each round in which replaced pages are freed after a batch. A round frees up to 512 pages.
pub const SLED_CHANGES_PER_COLLECTION: usize = 128;
/// sled: such rounds after any batch; a page is freed in the third round after it was replaced.
pub const SLED_COLLECTIONS_MIN: usize = 3;
/// sled: how often its lock is asked for before the files count as another process's.
pub const SLED_LOCK_TRIES: u32 = 200;
/// sled: free bytes for each byte of a batch, without which it is not written: whole pages are.
pub const SLED_ROOM_FACTOR: u64 = 4;
/// sled: free bytes beside them, of its segments and of what is logged meanwhile.
pub const SLED_ROOM_BYTES: u64 = 4 << 20;
/// sled: the pause between two such tries.
pub const SLED_LOCK_PAUSE: std::time::Duration = std::time::Duration::from_millis(5);

const _: () = assert!(2 * FJALL_FLUSH_BYTES < OVERLAY_BYTES_MAX);
const _: () = assert!(SLED_CACHE_BYTES + SLED_VIEW_BYTES as u64 <= 64 << 20);

// ---- The overlay over the engine ----

/// Size of the overlay's active layer at which it is flushed, bytes, unless the engine wants another.
pub const OVERLAY_FLUSH_BYTES: usize = 2 << 20;
/// Age of changes at which they are flushed, ms, likewise.
pub const OVERLAY_FLUSH_MS: u64 = 1000;
/// Size of what is not flushed yet at which proposals wait, bytes.
pub const OVERLAY_BYTES_MAX: usize = 48 << 20;
/// Heads that the overlay holds encoded lie in chunks of so many bytes.
pub const OVERLAY_CHUNK_BYTES: usize = 64 << 10;
/// Removed keys that a reader steps over before it lets entries be applied again: a few milliseconds.
pub const STRETCH_REMOVED_MAX: usize = 2048;
/// Entries of the deadline index that are read from the engine at a time.
pub const DEADLINES_READ_AHEAD: usize = 256;
/// Records of which the overlay remembers what a look found.
pub const OVERLAY_LOOKED_MAX: usize = 4096;
/// A head that counts for more, without a body that stands by itself, is not remembered, bytes.
pub const OVERLAY_LOOKED_BYTES_MAX: u64 = 2 << 10;
/// With more steps than this, a request is remembered whatever its size, because each of them reads it.
pub const OVERLAY_WIDE_STEPS: usize = 8;
/// How many such requests are remembered.
pub const OVERLAY_WIDE_MAX: usize = 16;

// ---- Snapshot files ----

/// Rows are gathered into chunks of about so many bytes, each with a checksum of its own.
pub const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;
/// Longest key of a row, bytes: its length has two bytes.
pub const SNAPSHOT_KEY_BYTES_MAX: usize = u16::MAX as usize;
/// Largest row, bytes: lengths, key and value.
pub const SNAPSHOT_ROW_BYTES_MAX: usize = 16 << 20;
/// Largest content of a frame, bytes: a chunk is ended by the row that reaches its size.
pub const SNAPSHOT_FRAME_BYTES_MAX: usize = SNAPSHOT_CHUNK_BYTES + SNAPSHOT_ROW_BYTES_MAX;
/// Longest encoded log id, bytes.
pub const SNAPSHOT_LOG_ID_BYTES_MAX: usize = 256;
/// Largest encoded membership, bytes.
pub const SNAPSHOT_MEMBERSHIP_BYTES_MAX: usize = 64 << 10;
/// A file travels to a peer in pieces of at most so many bytes.
pub const SNAPSHOT_PIECE_BYTES: usize = 1 << 20;
/// Good files kept, and how many there must be before the log forgets what the older one holds.
pub const SNAPSHOTS_KEPT: usize = 2;

const _: () = assert!(SNAPSHOT_ROW_BYTES_MAX > 2 * OUTCOME_BYTES_MAX as usize + CHECKPOINT_BYTES_MAX as usize);
const _: () = assert!(SNAPSHOT_LOG_ID_BYTES_MAX + SNAPSHOT_MEMBERSHIP_BYTES_MAX + 1024 < SNAPSHOT_FRAME_BYTES_MAX);
