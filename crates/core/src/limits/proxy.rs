//! Limits and timeouts of the proxy and the tower layer.

use super::{HTTP2_STREAM_WINDOW_BYTES, KEY_BYTES_MAX, OPERATION_BYTES_MAX, OUTCOME_BYTES_MAX};

/// Longest method that a route can name, bytes.
pub const PROXY_METHOD_BYTES_MAX: usize = 32;
/// How many bytes of a path an operation name keeps if the whole path doesn't fit.
pub const PROXY_OPERATION_PATH_BYTES: usize = 60;
/// Most parts of a multipart body that is fingerprinted by its parts.
pub const PROXY_PARTS_MAX: usize = 1000;
/// Longest boundary of a multipart body, bytes.
pub const PROXY_BOUNDARY_BYTES_MAX: usize = 70;
/// Most routes of a proxy.
pub const PROXY_ROUTES_MAX: usize = 1000;
/// Largest answer whose body is recorded by default, bytes.
pub const PROXY_OUTCOME_BYTES_MAX_DEFAULT: usize = 1 << 20;
/// How long the upstream may take by default, s.
pub const PROXY_UPSTREAM_TIMEOUT_S_DEFAULT: u64 = 60;
/// Largest allowed value of any duration in the proxy's settings, s.
pub const PROXY_TIME_S_LIMIT: u64 = 24 * 3600;
/// How much longer the default drain is than the longest upstream time-out, s.
pub const PROXY_DRAIN_S_DEFAULT: u64 = 30;
/// How long a connection to the upstream may take to open, ms.
pub const PROXY_CONNECT_MS: u64 = 5_000;
/// Idle timeout of a connection to the upstream, ms. It is shorter than servers' own, so that the proxy closes first.
pub const PROXY_IDLE_MS: u64 = 1_000;
/// Most idle connections to the upstream.
pub const PROXY_IDLE_MAX: usize = 128;
/// Most concurrent requests on one HTTP/2 connection to the upstream, if it allows that many.
pub const PROXY_STREAMS_MAX: usize = 128;
/// Flow-control window of an HTTP/2 connection to the upstream, bytes. It covers all streams, so that one slow reader
/// stalls no other.
pub const PROXY_HTTP2_CONNECTION_WINDOW_BYTES: u32 = 128 * HTTP2_STREAM_WINDOW_BYTES;
/// How often the proxy polls for the upstream's first HTTP/2 SETTINGS frame, ms.
pub const PROXY_SETTINGS_LOOK_MS: u64 = 1;
/// Largest header section of an upstream's HTTP/2 response, bytes.
pub const PROXY_ANSWER_HEAD_BYTES_MAX: u32 = 64 << 10;
/// How long a call to the store may take in all, ms.
pub const PROXY_STORE_MS: u64 = 5_000;
/// How long one attempt of a call to the store may take, ms.
pub const PROXY_STORE_ATTEMPT_MS: u64 = 2_000;
/// How long the proxy waits for the store to record an outcome, before it queues that report to be sent later, ms.
pub const PROXY_REPORT_MS: u64 = 600_000;
/// How long a response that isn't recorded as an outcome is held back until the store has the attempt's report, ms.
pub const PROXY_SETTLE_MS: u64 = 5_000;
/// Most concurrent requests with a key.
pub const PROXY_WORKS_MAX: usize = 2048;
/// Most chunks of a streamed response that are buffered for its caller.
pub const PROXY_PIECES_MAX: usize = 8;
/// Most open tunnels, which are connections that were upgraded to another protocol.
pub const PROXY_TUNNELS_MAX: usize = 1024;
/// Most connections to a proxy's metrics port.
pub const PROXY_METRICS_CONNECTIONS_MAX: usize = 64;
/// Largest configuration of a proxy, bytes.
pub const PROXY_CONFIG_BYTES_MAX: u64 = 1 << 20;
/// Buffer size of an in-process connection in each direction, bytes.
pub const INSIDE_PIPE_BYTES: usize = 256 << 10;
/// Most in-process connections that wait to be accepted.
pub const INSIDE_BACKLOG: usize = 64;

const _: () = assert!(PROXY_METHOD_BYTES_MAX + 1 + PROXY_OPERATION_PATH_BYTES + 1 + 32 <= OPERATION_BYTES_MAX);
const _: () = assert!(PROXY_OUTCOME_BYTES_MAX_DEFAULT <= OUTCOME_BYTES_MAX as usize && KEY_BYTES_MAX == 255);
const _: () = assert!(PROXY_STORE_ATTEMPT_MS < PROXY_STORE_MS && PROXY_STORE_MS < PROXY_REPORT_MS);
const _: () =
    assert!(PROXY_STREAMS_MAX * HTTP2_STREAM_WINDOW_BYTES as usize <= PROXY_HTTP2_CONNECTION_WINDOW_BYTES as usize);
