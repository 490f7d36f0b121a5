//! Limits and tuning of storage: the log, the store's engines and overlay, and snapshots.

use super::{CHECKPOINT_BYTES_MAX, OUTCOME_BYTES_MAX, WAL_SEGMENT_BYTES_DEFAULT};

// Memory.

/// How long the allocator keeps freed memory before it returns it to the operating system, ms.
pub const FREED_KEPT_MS: std::ffi::c_long = 50;
/// Bytes of the stack that are wiped after a keyed hash. In an optimized x86-64 build, a hash uses about 1,700 bytes,
/// and leaves copies of its key in the first 1,200.
pub const STACK_WIPED_BYTES: usize = if cfg!(debug_assertions) {
    16 << 10
} else if cfg!(target_arch = "x86_64") {
    2 << 10
} else {
    4 << 10
};

// Pacing of background work, such as compactions, snapshots and backups.

/// Bytes that background work processes between two reads of the clock.
pub const GIVE_WAY_BYTES: usize = 8 << 10;
/// How long background work runs before it yields the CPU to other threads.
pub const GIVE_WAY_AFTER: std::time::Duration = std::time::Duration::from_micros(100);
/// Background work that is ahead of schedule sleeps after running for this long.
pub const LEISURE_STRETCH: std::time::Duration = std::time::Duration::from_millis(1);
/// While writes are arriving, background work sleeps this many times as long as it has run.
pub const LEISURE_RESTS: u32 = 3;
/// The longest sleep of background work. Without this limit, one disk stall would be followed by an even longer sleep.
pub const LEISURE_REST_MAX: std::time::Duration = std::time::Duration::from_millis(20);
/// Background work is slowed only if the disk's free space is this multiple of its output plus the writes meanwhile.
pub const LEISURE_ROOM: u64 = 2;

// Disk.

/// Size of each write to a large file, including the zeros of preallocation, bytes. Linux caches the file in units of
/// the write size, and processes a whole unit at every later write and sync.
pub const DISK_PIECE_BYTES: usize = 64 << 10;
/// Most bytes that are written to a large file between syncs. The log's syncs have to wait for them.
pub const DISK_UNSYNCED_BYTES_MAX: u64 = 1 << 20;
/// Bytes between syncs on a fast disk. The log's syncs then wait a quarter as long as with the maximum.
pub const DISK_UNSYNCED_BYTES_MIN: u64 = 256 << 10;
/// The rate at which a large file should be able to grow, bytes per second. Slower disks get more bytes between syncs.
pub const DISK_PACED_BYTES_PER_S: u64 = 100 << 20;

// The log.

/// Smallest segment, bytes.
pub const WAL_SEGMENT_BYTES_MIN: u64 = 1 << 20;
/// Largest payload of a frame, bytes. A larger length means corruption. A segment is extended if a frame doesn't fit.
pub const WAL_PAYLOAD_BYTES_MAX: usize = 32 << 20;
/// Largest payload of the frames that every segment repeats (vote, purge and peer marks), bytes.
pub const WAL_REPEATED_BYTES_MAX: usize = 1 << 10;
/// Most peers whose marks are kept.
pub const WAL_PEER_MARKS_MAX: usize = 64;
/// Most calls that wait for the writer; a call beyond them is refused.
pub const WAL_QUEUE_CALLS_MAX: usize = 1 << 16;
/// Queued bytes at which further calls are refused.
pub const WAL_QUEUE_BYTES_MAX: u64 = 32 << 20;
/// Most bytes in one write and sync. A larger frame is written alone.
pub const WAL_BATCH_BYTES_MAX: usize = 4 << 20;
/// A batch below this size also takes the calls that arrive while it is being encoded, bytes.
pub const WAL_GATHERED_BYTES_MAX: usize = 256 << 10;
/// How many times the writer spins for the next call before it sleeps. That takes about 20 µs on an idle processor.
pub const WAL_SPINS_BEFORE_SLEEP: u32 = 50;
/// The writer spins only if the previous call arrived within this time. A call that must cross a network never does.
pub const WAL_CALL_SOON: std::time::Duration = std::time::Duration::from_micros(100);
/// Idle time after which the writer appends a seal frame. With its sync, the last batch is proven durable in about 10
/// ms.
pub const WAL_SEAL_AFTER: std::time::Duration = std::time::Duration::from_millis(5);
/// Distance between the points of the log's sparse index, bytes. A read skips at most this much.
pub const WAL_POINT_BYTES: u64 = 64 << 10;
/// Bytes that a scrub reads between two pauses.
pub const SCRUB_STEP_BYTES: u64 = 1 << 20;
/// Approximate rate of a scrub, bytes per second. It is a small load for a disk, and covers 100 GiB in under an hour.
pub const SCRUB_BYTES_PER_S: u64 = 32 << 20;
/// Bytes that are read from a segment at a time. They are few enough to stay in the CPU cache until they are decoded.
pub const WAL_READ_CHUNK_BYTES: usize = 128 << 10;
/// Bytes that recovery searches for a frame at a time. It is small because a chunk's trailing zeros are rescanned for
/// each frame.
pub const WAL_SEARCHED_BYTES: usize = 8 << 10;
/// Retry interval for allocating the next segment while the disk is full.
pub const WAL_ROOM_AGAIN: std::time::Duration = std::time::Duration::from_millis(250);
/// While the disk has no space for the next segment, one part in this many of a segment is reserved for votes and
/// membership changes.
pub const WAL_ROOM_KEPT: u64 = 16;
/// Most retired segments that are kept for recycling. Others are deleted.
pub const WAL_RETIRED_MAX: usize = 2;
/// Copies of torn tails that are kept; older ones are removed.
pub const WAL_TORN_COPIES_MAX: usize = 8;

const _: () = assert!(WAL_SEGMENT_BYTES_MIN <= WAL_SEGMENT_BYTES_DEFAULT);
const _: () = assert!(WAL_REPEATED_BYTES_MAX * 2 * (WAL_PEER_MARKS_MAX + 2) <= WAL_SEGMENT_BYTES_MIN as usize);
const _: () = assert!(WAL_PAYLOAD_BYTES_MAX < u32::MAX as usize / 2);

// ---- The store's engines ----

/// Most rows in one page of a scan, for an engine without native snapshots. A page is read under a lock.
pub const STORE_SCAN_PAGE_ROWS: usize = 256;

/// Size at which a page of a scan ends before it has `STORE_SCAN_PAGE_ROWS` rows, bytes.
pub const STORE_SCAN_PAGE_BYTES: usize = 1 << 20;
/// fjall: size of the block cache, bytes. Bloom filters take about 2 more bytes for each record.
pub const FJALL_CACHE_BYTES: u64 = 32 << 20;
/// fjall: size at which the overlay's active layer is flushed, bytes.
pub const FJALL_FLUSH_BYTES: usize = 16 << 20;
/// fjall: the flush interval grows by a millisecond for this many bytes in the store.
pub const FJALL_BYTES_PER_FLUSH_MS: u64 = 4 << 10;
/// fjall: the longest flush interval, ms.
pub const FJALL_FLUSH_MS_MAX: u64 = 15_000;
/// fjall: uncompacted batches at which writes stall, because every read must check the filter of each.
pub const FJALL_RUNS_MAX: usize = 24;
/// sled: size of the page cache, bytes.
pub const SLED_CACHE_BYTES: u64 = 32 << 20;
/// sled: most bytes of pre-images for one read view. Beyond that, writers wait for the reader.
pub const SLED_VIEW_BYTES: usize = 16 << 20;
/// sled: bytes of one batch of a bulk load.
pub const SLED_LOAD_BATCH_BYTES: usize = 256 << 10;
/// sled: one garbage collection round runs for this many changes in a batch. A round frees up to 512 pages.
pub const SLED_CHANGES_PER_COLLECTION: usize = 128;
/// sled: the fewest collection rounds after a batch. A page is freed in the third round after it was replaced.
pub const SLED_COLLECTIONS_MIN: usize = 3;
/// sled: attempts to take its lock before the files are assumed to be in use by another process.
pub const SLED_LOCK_TRIES: u32 = 200;
/// sled: free bytes required for each byte of a batch, because it rewrites whole pages.
pub const SLED_ROOM_FACTOR: u64 = 4;
/// sled: further free bytes required, for its segments and for what the log writes meanwhile.
pub const SLED_ROOM_BYTES: u64 = 4 << 20;
/// sled: the pause between two attempts to take its lock.
pub const SLED_LOCK_PAUSE: std::time::Duration = std::time::Duration::from_millis(5);

const _: () = assert!(2 * FJALL_FLUSH_BYTES < OVERLAY_BYTES_MAX);
const _: () = assert!(SLED_CACHE_BYTES + SLED_VIEW_BYTES as u64 <= 64 << 20);

// ---- The overlay over the engine ----

/// Default size at which the overlay's active layer is flushed, bytes. An engine can override it.
pub const OVERLAY_FLUSH_BYTES: usize = 2 << 20;
/// Default interval between flushes, ms. An engine can override it.
pub const OVERLAY_FLUSH_MS: u64 = 1000;
/// Size of the unflushed changes at which proposals wait, bytes.
pub const OVERLAY_BYTES_MAX: usize = 48 << 20;
/// Size of the chunks in which the overlay stores encoded heads, bytes.
pub const OVERLAY_CHUNK_BYTES: usize = 64 << 10;
/// Most tombstones that a scan skips before it releases the state's lock. That takes a few milliseconds.
pub const SCAN_TOMBSTONES_MAX: usize = 2048;
/// Entries of the deadline index that are read from the engine at a time.
pub const DEADLINES_READ_AHEAD: usize = 256;
/// Slots in the cache of record heads.
pub const HEAD_CACHE_SLOTS: usize = 4096;
/// Largest head that is cached, not counting a separately stored body, bytes.
pub const HEAD_CACHE_HEAD_BYTES_MAX: u64 = 2 << 10;
/// A request with more steps than this is cached whatever its size, because each step reads it.
pub const OVERLAY_WIDE_STEPS: usize = 8;
/// Most cached requests with more than `OVERLAY_WIDE_STEPS` steps.
pub const OVERLAY_WIDE_MAX: usize = 16;

// ---- Snapshot files ----

/// Rows are grouped into checksummed chunks of about this many bytes.
pub const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;
/// Longest key of a row, bytes. Its length is stored in two bytes.
pub const SNAPSHOT_KEY_BYTES_MAX: usize = u16::MAX as usize;
/// Largest row, bytes: lengths, key and value.
pub const SNAPSHOT_ROW_BYTES_MAX: usize = 16 << 20;
/// Largest content of a frame, bytes. A chunk can exceed its nominal size by one row.
pub const SNAPSHOT_FRAME_BYTES_MAX: usize = SNAPSHOT_CHUNK_BYTES + SNAPSHOT_ROW_BYTES_MAX;
/// Longest encoded log id, bytes.
pub const SNAPSHOT_LOG_ID_BYTES_MAX: usize = 256;
/// Largest encoded membership, bytes.
pub const SNAPSHOT_MEMBERSHIP_BYTES_MAX: usize = 64 << 10;
/// A file is sent to a peer in pieces of at most this many bytes.
pub const SNAPSHOT_PIECE_BYTES: usize = 1 << 20;
/// How many verified snapshot files are kept. The log is not purged until there are this many.
pub const SNAPSHOTS_KEPT: usize = 2;

const _: () = assert!(SNAPSHOT_ROW_BYTES_MAX > 2 * OUTCOME_BYTES_MAX as usize + CHECKPOINT_BYTES_MAX as usize);
const _: () = assert!(SNAPSHOT_LOG_ID_BYTES_MAX + SNAPSHOT_MEMBERSHIP_BYTES_MAX + 1024 < SNAPSHOT_FRAME_BYTES_MAX);
