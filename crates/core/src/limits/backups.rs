//! Limits on backups, their upload and download, and dumps.

/// Size of each part of a backup except the last, bytes.
pub const BACKUP_PART_BYTES: u64 = 64 << 20;
/// Most parts of a backup, which makes 6.4 TB.
pub const BACKUP_PARTS_MAX: usize = 100_000;
/// Largest manifest of a backup, bytes.
pub const BACKUP_MANIFEST_BYTES_MAX: u64 = 32 << 20;
/// Largest key ring file, bytes.
pub const KEY_RING_BYTES_MAX: u64 = 64 << 20;
/// How long a node keeps a backup that nobody fetches, ms.
pub const BACKUP_KEPT_MS: u64 = 600_000;
/// How long a backup that nobody is downloading blocks a new one, ms.
pub const BACKUP_BUSY_MS: u64 = 30_000;
/// How long a request waits for a backup that is being written before it returns the progress, ms.
pub const BACKUP_WAIT_MS: u64 = 2000;
/// How often a node checks whether everything that a backup must include is durable locally, ms.
pub const BACKUP_LOOK_MS: u64 = 10;
/// Most pieces of a backup that are buffered for the connection.
pub const BACKUP_PIECES_MAX: usize = 2;
/// How long a restore call waits for a quorum to have the restored state, ms.
pub const RESTORE_SETTLED_MS: u64 = 4 * 3_600_000;
/// Largest header in front of a backup that is streamed into a node, bytes.
pub const RESTORE_HEAD_BYTES_MAX: usize = 64 << 10;

const _: () = assert!(BACKUP_PARTS_MAX <= 1_000_000, "the number of a part has six digits");
/// Estimated growth of a state for each replayed log entry, bytes. A dump uses it to choose between memory and disk.
pub const REPLAYED_ENTRY_BYTES: u64 = 1 << 10;
/// Size up to which a state that is dumped is built in memory, bytes.
pub const DUMP_MEMORY_BYTES: u64 = 64 << 20;
