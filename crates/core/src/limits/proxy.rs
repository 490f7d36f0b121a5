//! The proxy and the tower layer.

use super::{HTTP2_STREAM_WINDOW_BYTES, KEY_BYTES_MAX, OPERATION_BYTES_MAX, OUTCOME_BYTES_MAX};

/// Longest method that a route can name, bytes.
pub const PROXY_METHOD_BYTES_MAX: usize = 32;
/// Bytes of a path that an operation shows where it can't show all.
pub const PROXY_OPERATION_PATH_BYTES: usize = 60;
/// Parts of a multipart body that is hashed by its parts.
pub const PROXY_PARTS_MAX: usize = 1000;
/// Longest boundary of a multipart body, bytes.
pub const PROXY_BOUNDARY_BYTES_MAX: usize = 70;
/// Routes of a proxy.
pub const PROXY_ROUTES_MAX: usize = 1000;
/// Largest answer whose body is recorded by default, bytes.
pub const PROXY_OUTCOME_BYTES_MAX_DEFAULT: usize = 1 << 20;
/// How long the upstream may take by default, s.
pub const PROXY_UPSTREAM_TIMEOUT_S_DEFAULT: u64 = 60;
/// The longest that can be chosen for a time of the proxy, s.
pub const PROXY_TIME_S_LIMIT: u64 = 24 * 3600;
/// How much longer the default drain is than the longest upstream time-out, s.
pub const PROXY_DRAIN_S_DEFAULT: u64 = 30;
/// How long a connection to the upstream may take to open, ms.
pub const PROXY_CONNECT_MS: u64 = 5_000;
/// How long a connection to the upstream is kept without a request, ms: less than servers keep theirs.
pub const PROXY_IDLE_MS: u64 = 1_000;
/// Connections to the upstream that are kept without a request.
pub const PROXY_IDLE_MAX: usize = 128;
/// Requests that share one connection of HTTP/2 to the upstream, where it allows as many.
pub const PROXY_STREAMS_MAX: usize = 128;
/// Unacknowledged bytes of such a connection: so many that one who doesn't read an answer holds up nobody else's.
pub const PROXY_HTTP2_CONNECTION_WINDOW_BYTES: u32 = 128 * HTTP2_STREAM_WINDOW_BYTES;
/// How often it is looked whether the upstream's first frame of HTTP/2 has come, ms.
pub const PROXY_SETTINGS_LOOK_MS: u64 = 1;
/// Largest head of an upstream's answer over HTTP/2, bytes.
pub const PROXY_ANSWER_HEAD_BYTES_MAX: u32 = 64 << 10;
/// How long a call to the store may take in all, ms.
pub const PROXY_STORE_MS: u64 = 5_000;
/// How long one attempt of a call to the store may take, ms.
pub const PROXY_STORE_ATTEMPT_MS: u64 = 2_000;
/// Longest wait for an outcome to be recorded before it is queued, ms.
pub const PROXY_REPORT_MS: u64 = 600_000;
/// How long a caller whose answer is no recorded outcome is held until the record says so, ms.
pub const PROXY_SETTLE_MS: u64 = 5_000;
/// Requests with a key at once.
pub const PROXY_WORKS_MAX: usize = 2048;
/// Pieces of a streamed answer that wait for its caller.
pub const PROXY_PIECES_MAX: usize = 8;
/// Open tunnels: connections that were upgraded to another protocol.
pub const PROXY_TUNNELS_MAX: usize = 1024;
/// Connections to the port of a proxy's metrics.
pub const PROXY_METRICS_CONNECTIONS_MAX: usize = 64;
/// Largest configuration of a proxy, bytes.
pub const PROXY_CONFIG_BYTES_MAX: u64 = 1 << 20;
/// Bytes that a connection inside this process holds each way.
pub const INSIDE_PIPE_BYTES: usize = 256 << 10;
/// Connections inside this process that wait to be accepted.
pub const INSIDE_BACKLOG: usize = 64;

const _: () = assert!(PROXY_METHOD_BYTES_MAX + 1 + PROXY_OPERATION_PATH_BYTES + 1 + 32 <= OPERATION_BYTES_MAX);
const _: () = assert!(PROXY_OUTCOME_BYTES_MAX_DEFAULT <= OUTCOME_BYTES_MAX as usize && KEY_BYTES_MAX == 255);
const _: () = assert!(PROXY_STORE_ATTEMPT_MS < PROXY_STORE_MS && PROXY_STORE_MS < PROXY_REPORT_MS);
const _: () =
    assert!(PROXY_STREAMS_MAX * HTTP2_STREAM_WINDOW_BYTES as usize <= PROXY_HTTP2_CONNECTION_WINDOW_BYTES as usize);
