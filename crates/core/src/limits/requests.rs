//! Bounds of requests as they arrive.

use std::ops::RangeInclusive;

/// Pause within a body after which it is given up by default, ms.
pub const BODY_IDLE_MS: u64 = 30_000;
/// What can be chosen for it, ms.
pub const BODY_IDLE_MS_RANGE: RangeInclusive<u64> = 100..=3_600_000;
/// Time from the first byte of a request's head to its last by default, ms.
pub const HEAD_TIMEOUT_MS: u64 = 10_000;
/// What can be chosen for it, ms.
pub const HEAD_TIMEOUT_MS_RANGE: RangeInclusive<u64> = 100..=600_000;
/// Fields of a head by default.
pub const HEAD_FIELDS_MAX: usize = 100;
/// What can be chosen for it: what common clients and proxies send, up to what is still looked through at once.
pub const HEAD_FIELDS_MAX_RANGE: RangeInclusive<u64> = 16..=1000;
/// Largest head by default, bytes.
pub const HEAD_BYTES_MAX: usize = 16 << 10;
/// What can be chosen for it, bytes: the library that reads HTTP/1 wants 8 KiB at least.
pub const HEAD_BYTES_MAX_RANGE: RangeInclusive<u64> = (8 << 10)..=(1 << 20);
/// Streams of an HTTP/2 connection by default.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 256;
/// What can be chosen for it.
pub const STREAMS_PER_CONNECTION_MAX_RANGE: RangeInclusive<u64> = 1..=65_536;
/// What can be chosen for the requests of one token, or of one tenant, a second.
pub const REQUESTS_PER_S: RangeInclusive<u64> = 1..=1 << 24;
/// Callers whose requests are counted; of more, those that called last.
pub const RATED_CALLERS_KEPT_MAX: usize = 65_536;

/// What all connections of a port make the process keep, bytes: answers that their clients have not taken, requests that are
/// not answered. A hundred of the largest requests at once are well below it.
pub const CONNECTIONS_KEPT_BYTES_MAX: usize = 512 << 20;
/// What a request that is answered, or an item of a session, takes at least, bytes.
pub const REQUEST_KEPT_BYTES: usize = 4 << 10;
/// Pieces of answers from this size on count by themselves, bytes.
pub const PIECE_KEPT_BYTES: usize = 1 << 10;
/// An answer with outcomes up to this size is written as JSON at once, bytes. Larger ones are written one at a time.
pub const WRITTEN_FREELY_BYTES_MAX: usize = 64 << 10;
/// Records of a list that are examined in one step: nothing is applied and nobody else's list goes on meanwhile.
pub const PAGE_STEP_RECORDS: usize = 64;
/// How long a node searches for what an upgrade leaves to the operator, ms.
pub const UPGRADE_SEARCH_MS: u32 = 10_000;
/// Items of a batch that are read, judged or written in one step.
pub const BATCH_STEP_ITEMS: usize = 16;
/// Once an item has found nobody to decide it, a batch that has lasted so long begins no further one, ms.
pub const BATCH_UNDECIDED_MS: u64 = 1000;
/// While it is read, a batch of the shortest items takes about so many times its text in memory.
pub const BATCH_READ_TIMES: usize = 40;
/// Long work that waits for its turn looks whether that is free after so long, even where nobody has said so, ms.
pub const TURN_LOOK_MS: u64 = 50;
/// From so many requests at once on a connection of HTTP/2, their answers are gathered before they are sent.
pub const ANSWERS_GATHERED_FROM: usize = 8;
/// Room in which a message of gRPC is read or written to begin with, bytes: every call has its own, also one that waits.
pub const MESSAGE_BYTES_USUAL: usize = 512;
/// Messages of a stream that are ready together are sent together, up to about so many bytes.
pub const MESSAGES_JOINED_BYTES: usize = 32 << 10;
/// The body of a request below so many bytes is copied out of its connection's buffer.
pub const BODY_COPIED_BYTES: usize = 2 << 10;
/// Room in which an answer is written as JSON to begin with, bytes.
pub const JSON_BYTES_USUAL: usize = 512;

// Overload.

/// Claims that came as calls of their own and are worked on at once; further ones wait in line.
pub const ADMITTED_MAX: usize = 1024;
/// Longest wait in that line, ms: a burst, or a change of leader, is sat out.
pub const LINE_WAIT_MS_MAX: u64 = 3000;
/// A line that was never empty for so long is no burst, but overload, ms.
pub const LINE_STANDING_MS: u64 = 2000;
/// Longest wait in it then, ms.
pub const LINE_STANDING_WAIT_MS_MAX: u64 = 250;
/// When a claim that was shed should come back, ms: long enough to call back a claim of each connection one by one.
pub const SHED_RETRY_AFTER_MS: RangeInclusive<u64> = 1000..=30_000;
/// Within that, so long after the one that was shed before it, ms.
pub const SHED_APART_MS: u64 = 3;
/// A tenant that has more claims than this at a node when one of them is shed is a crowd, and thinned.
pub const CROWD_CLAIMS: usize = 2 * ADMITTED_MAX;
/// It keeps at least so many places.
pub const CROWD_PLACES_MIN: usize = 64;
/// It gets fewer while the node's workers are busy for this share of the time, and else more.
pub const CROWD_BUSY_SHARE: f64 = 0.9;
/// Between two looks at that, ms.
pub const CROWD_LOOK_MS: u64 = 100;
/// How long it is thinned before the line is tried again, ms.
pub const CROWD_THINNED_MS_MAX: u64 = 60_000;
/// Between two of its refusals, µs; none waits longer than `LINE_WAIT_MS_MAX`.
pub const CROWD_REFUSED_APART_US: u64 = 500;
/// Connections beyond `connections_max` that are ended as fast as they come.
pub const TURNED_AWAY_AT_ONCE: u32 = 1024;
/// Further ones are ended so far apart, ms.
pub const TURNED_AWAY_APART_MS: u64 = 5;

// Floods.

/// Calls a second, for each processor, that a tenant's flood is slowed to by default while another tenant calls.
pub const FLOOD_PER_S_PER_PROCESSOR: u32 = 1000;
/// So many bytes of an outcome or a checkpoint count as one call more: about what a claim gives the disk to write.
pub const FLOOD_CALL_BYTES: usize = 512;
/// What that rate allows in so long may come at once, and is no flood, ms.
pub const FLOOD_BURST_MS: u64 = 250;
/// How long after a modest tenant's last call floods are slowed for it, ms.
pub const FLOOD_SLOWED_MS: u64 = 250;
/// Longest wait of a call in a flood, ms; one that would have to wait longer is refused.
pub const FLOOD_WAIT_MS_MAX: u64 = 3000;
/// Longest wait of an owner's command, which is never refused, ms: its lease runs meanwhile.
pub const FLOOD_OWNER_WAIT_MS_MAX: u64 = 50;
/// Items of a batch that go on together in a flood.
pub const FLOOD_BATCH_ITEMS: usize = 8;
