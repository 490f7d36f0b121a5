//! Limits and timeouts of the command line, including `semel dev`.

/// Default timeout of a cluster change, ms.
pub const CLUSTER_CHANGE_MS: u32 = 30_000;
/// Default timeout of a cluster change for which a node must catch up first, ms.
pub const CLUSTER_CATCH_UP_MS: u32 = 60_000;
/// Default timeout for taking a snapshot, ms. A busy node takes about a minute for a million records.
pub const CLUSTER_SNAPSHOT_MS: u32 = 3_600_000;

/// Most nodes of `semel dev`.
pub const DEV_NODES_MAX: u64 = 9;
/// Size of a log segment if `semel dev` runs several nodes, bytes.
pub const DEV_WAL_SEGMENT_BYTES: u64 = 4 << 20;
/// Distance between the first ports of two consecutive nodes.
pub const DEV_PORTS_PER_NODE: u64 = 10;
/// Initial delay before a node that died is restarted, ms. It doubles each time.
pub const DEV_RESPAWN_MS: u64 = 500;
/// Longest delay before a node is restarted, ms.
pub const DEV_RESPAWN_MS_MAX: u64 = 10_000;
/// How long nodes may take to shut down gracefully, ms.
pub const DEV_STOP_MS: u64 = 8500;
/// How long nodes may take to exit after they are killed, ms.
pub const DEV_KILL_MS: u64 = 1000;
/// How often the nodes' status is polled, ms.
pub const DEV_LOOK_MS: u64 = 250;
/// Timeout of one status poll, ms.
pub const DEV_ANSWER_MS: u64 = 2000;
/// Most status events that wait to be printed.
pub const DEV_EVENTS_MAX: usize = 64;
/// A line of a node's output is truncated at this many bytes.
pub const DEV_LINE_BYTES_MAX: u64 = 16 << 10;
/// Most concurrent callers of `semel bench`.
pub const BENCH_CALLERS_MAX: u32 = 10_000;
/// Default delay until a record with an `unknown` verdict is checked again, ms.
pub const CHECK_AGAIN_MS: u64 = 3_600_000;

const _: () = assert!(DEV_STOP_MS + DEV_KILL_MS < 10_000, "all of them end within 10 s");
/// Attempts to lock a data directory that another process holds. They span 3 s, in case that process was killed and is
/// still finishing a disk call.
pub const DIRECTORY_LOCK_TRIES: u32 = 61;
/// Pause between two attempts to lock a data directory, ms.
pub const DIRECTORY_LOCK_PAUSE_MS: u64 = 50;
