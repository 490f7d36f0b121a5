//! Limits on incoming requests, and the parameters of load shedding and throttling.

use std::ops::RangeInclusive;

/// Default idle timeout while a request's body is received, ms.
pub const BODY_IDLE_MS: u64 = 30_000;
/// Allowed range of the body idle timeout, ms.
pub const BODY_IDLE_MS_RANGE: RangeInclusive<u64> = 100..=3_600_000;
/// Default timeout for receiving a request's headers, from their first byte, ms.
pub const HEAD_TIMEOUT_MS: u64 = 10_000;
/// Allowed range of the header timeout, ms.
pub const HEAD_TIMEOUT_MS_RANGE: RangeInclusive<u64> = 100..=600_000;
/// Default limit on a request's header fields.
pub const HEAD_FIELDS_MAX: usize = 100;
/// Allowed range of the limit on header fields: from what common clients and proxies send, to what is still quick to
/// scan.
pub const HEAD_FIELDS_MAX_RANGE: RangeInclusive<u64> = 16..=1000;
/// Default limit on the size of a request's headers, bytes.
pub const HEAD_BYTES_MAX: usize = 16 << 10;
/// Allowed range of the limit on the headers' size, bytes. The HTTP/1 library needs at least 8 KiB.
pub const HEAD_BYTES_MAX_RANGE: RangeInclusive<u64> = (8 << 10)..=(1 << 20);
/// Default limit on the concurrent streams of an HTTP/2 connection.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 256;
/// Allowed range of the limit on concurrent streams.
pub const STREAMS_PER_CONNECTION_MAX_RANGE: RangeInclusive<u64> = 1..=65_536;
/// Allowed range of the rate limit for one token or tenant, in requests per second.
pub const REQUESTS_PER_S: RangeInclusive<u64> = 1..=1 << 24;
/// Most callers that the rate limiter tracks. The most recent are kept.
pub const RATED_CALLERS_KEPT_MAX: usize = 65_536;

/// Memory budget for all connections of a port, bytes. It covers unanswered requests, and responses that clients
/// haven't read yet. A hundred of the largest requests at once are well below it.
pub const CONNECTIONS_KEPT_BYTES_MAX: usize = 512 << 20;
/// The minimum that a request in progress, or an item of a session, is charged to the memory budget, bytes.
pub const REQUEST_KEPT_BYTES: usize = 4 << 10;
/// Response chunks of at least this size are charged to the memory budget individually, bytes.
pub const PIECE_KEPT_BYTES: usize = 1 << 10;
/// A response whose outcomes are up to this size is serialized to JSON at once, bytes. Larger ones are serialized one
/// at a time, because each blocks a thread.
pub const WRITTEN_FREELY_BYTES_MAX: usize = 64 << 10;
/// Records that a list call examines in one step. A step blocks the state machine and all other list calls.
pub const PAGE_STEP_RECORDS: usize = 64;
/// How long a node searches for records that need an operator's attention before an upgrade, ms.
pub const UPGRADE_SEARCH_MS: u32 = 10_000;
/// Items of a batch that are parsed, evaluated or serialized in one step.
pub const BATCH_STEP_ITEMS: usize = 16;
/// Once an item has failed because the cluster is unavailable, a batch that is older than this starts no further item,
/// ms.
pub const BATCH_UNDECIDED_MS: u64 = 1000;
/// While it is parsed, a batch of the shortest items takes about this multiple of its text's size in memory.
pub const BATCH_READ_TIMES: usize = 40;
/// How often heavy work that waits for its turn on a thread checks again, in case its wake-up was lost, ms.
pub const TURN_LOOK_MS: u64 = 50;
/// From this many concurrent requests on an HTTP/2 connection, their responses are coalesced before they are sent.
pub const ANSWERS_GATHERED_FROM: usize = 8;
/// Initial buffer capacity for a gRPC message, bytes. It is small because every call has its own, even while it waits.
pub const MESSAGE_BYTES_USUAL: usize = 512;
/// Messages of a stream that are ready at the same time are sent together, up to about this many bytes.
pub const MESSAGES_JOINED_BYTES: usize = 32 << 10;
/// A request body below this size is copied, so that it doesn't keep its connection's whole buffer alive, bytes.
pub const BODY_COPIED_BYTES: usize = 2 << 10;
/// Initial buffer capacity for a JSON response, bytes.
pub const JSON_BYTES_USUAL: usize = 512;

// Load shedding.

/// Most individual claims, outside sessions and batches, that are processed at once. Further ones are queued.
pub const ADMITTED_MAX: usize = 1024;
/// Longest wait in the admission queue, ms. It is long enough to outlast a burst or a change of leader.
pub const LINE_WAIT_MS_MAX: u64 = 3000;
/// If the admission queue hasn't been empty for this long, the node is overloaded and not just in a burst, ms.
pub const LINE_STANDING_MS: u64 = 2000;
/// Longest wait in the admission queue under overload, ms.
pub const LINE_STANDING_WAIT_MS_MAX: u64 = 250;
/// Range of the retry delay for a shed claim, ms. It is wide enough to spread out one retry for every connection.
pub const SHED_RETRY_AFTER_MS: RangeInclusive<u64> = 1000..=30_000;
/// Each shed claim is told to retry this much later than the previous one, so that they don't all return together, ms.
/// The delay stays within `SHED_RETRY_AFTER_MS`.
pub const SHED_APART_MS: u64 = 3;
/// If a tenant has more claims than this on a node when one is shed, it gets an adaptive concurrency limit.
pub const CROWD_CLAIMS: usize = 2 * ADMITTED_MAX;
/// The lowest value of the adaptive concurrency limit.
pub const CROWD_PLACES_MIN: usize = 64;
/// The adaptive concurrency limit shrinks while the runtime's worker threads are busy for at least this share of the
/// time, and grows otherwise.
pub const CROWD_BUSY_SHARE: f64 = 0.9;
/// How often the adaptive limit is adjusted, ms.
pub const CROWD_LOOK_MS: u64 = 100;
/// Longest time for which a tenant keeps its adaptive concurrency limit, ms. Its claims then wait in the admission
/// queue again, in case the overload has passed.
pub const CROWD_THINNED_MS_MAX: u64 = 60_000;
/// Interval between the rejections of claims over the adaptive concurrency limit, µs. Delaying them slows down clients
/// that ignore `Retry-After` and retry at once. None is delayed by more than `LINE_WAIT_MS_MAX`.
pub const CROWD_REFUSED_APART_US: u64 = 500;
/// How many connections beyond `connections_max` are closed without delay, in one burst.
pub const TURNED_AWAY_AT_ONCE: u32 = 1024;
/// Interval at which connections beyond `connections_max` are closed once `TURNED_AWAY_AT_ONCE` is used up, ms.
pub const TURNED_AWAY_APART_MS: u64 = 5;

// The tenant throttle, which slows down a tenant that floods a node while another tenant is active.

/// Default rate to which a flooding tenant is throttled, in calls per second and processor.
pub const FLOOD_PER_S_PER_PROCESSOR: u32 = 1000;
/// This many bytes of an outcome or checkpoint count as one more call. It is about what a claim writes to disk.
pub const FLOOD_CALL_BYTES: usize = 512;
/// A throttled tenant may send a burst of as many calls as its rate allows in this time, ms.
pub const FLOOD_BURST_MS: u64 = 250;
/// How long the throttle stays active after a quiet tenant's last call, ms.
pub const FLOOD_SLOWED_MS: u64 = 250;
/// Longest delay of a throttled call, ms. A call that would have to wait longer is refused.
pub const FLOOD_WAIT_MS_MAX: u64 = 3000;
/// Longest delay of an owner's command, ms. It is never refused, and must not wait long because its lease is running.
pub const FLOOD_OWNER_WAIT_MS_MAX: u64 = 50;
/// How many items of a throttled batch are released together.
pub const FLOOD_BATCH_ITEMS: usize = 8;
