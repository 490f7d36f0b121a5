//! Limits that are internal to the proxy. The public ones are in `semel_core::limits`.

use std::time::Duration;

/// The range of `buffer_bytes_max`.
pub(crate) const BUFFER_BYTES: std::ops::RangeInclusive<u64> = (1 << 20)..=(1 << 40);
/// Bodies up to this size have a budget of their own, so that uploads can't starve them.
pub(crate) const SMALL_BODY_BYTES_MAX: usize = 256 << 10;
/// Memory for all small buffered bodies together.
pub(crate) const SMALL_BUFFER_BYTES: usize = 32 << 20;
/// Large requests that may queue for memory.
pub(crate) const BUFFER_WAITERS_MAX: usize = 32;
/// How long a large request queues for memory.
pub(crate) const BUFFER_WAIT: Duration = Duration::from_secs(10);
/// The same for one that already holds some. Short, because two such requests can block each other.
pub(crate) const BUFFER_GROWTH_WAIT: Duration = Duration::from_secs(1);
/// An upload that sends less than this in a second gives up the memory reserved for the rest of its body.
pub(crate) const FAST_UPLOAD_BYTES_PER_S: usize = 1 << 20;

/// Uncompressed bodies up to this size are parsed on the async runtime.
pub(crate) const INLINE_BYTES_MAX: usize = 16 << 10;
/// Larger bodies than this are parsed one at a time.
pub(crate) const MEDIUM_BYTES_MAX: usize = 1 << 20;
/// Bodies between those two sizes that are parsed at the same time.
pub(crate) const MEDIUM_PARSERS_MAX: usize = 3;

/// How often a claim is sent: twice for each of two open alias records, and once more.
pub(crate) const CLAIM_ROUNDS_MAX: usize = 5;
/// A gRPC response that has no status this long after its first message is treated as a stream.
pub(crate) const GRPC_STREAM_AFTER: Duration = Duration::from_millis(100);
/// A stream older than this is abandoned if its client has gone.
pub(crate) const UNWATCHED_STREAM_MAX: Duration = Duration::from_secs(3600);
/// Remembered CORS decisions of the upstream.
pub(crate) const CORS_GRANTS_MAX: usize = 8192;
/// Longest JSON-RPC `id`.
pub(crate) const RPC_ID_BYTES_MAX: usize = 1024;
/// How long a round of an MCP call waits for the previous one, whose question is streamed before it is recorded.
pub(crate) const MCP_ROUND_WAIT: Duration = Duration::from_secs(5);
/// A call whose envelope, `params` or `extensions` has more members is fingerprinted as it was sent.
pub(crate) const CALL_MEMBERS_MAX: usize = 256;
/// Requests in a GraphQL batch.
pub(crate) const GRAPHQL_BATCH_MAX: usize = 256;
/// A GraphQL response with more errors is recorded unread.
pub(crate) const GRAPHQL_ERRORS_MAX: usize = 1024;
/// The range of the time for which a response is still awaited after `upstream_timeout_s`. Within it, it is that time again.
/// The open connection lets the handler go on, so this must stay well below the default `effect_ms_max`.
pub(crate) const LATE_RESPONSE_WAIT: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(30));
