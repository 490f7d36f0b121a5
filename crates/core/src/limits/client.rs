//! Limits and timeouts of the Rust client library.

use super::{REQUEST_BYTES_MAX, SESSION_FRAME_BYTES_MAX};

/// Most commands of a client that are queued for its session.
pub const CLIENT_QUEUE_MAX: usize = 4096;
/// Most unanswered commands of a session.
pub const CLIENT_IN_FLIGHT_MAX: usize = 4096;
/// Most commands in one frame of a session.
pub const CLIENT_FRAME_ITEMS_MAX: usize = 64;
/// No further command is added to a frame beyond this size, which keeps it far below `REQUEST_BYTES_MAX`, bytes.
pub const CLIENT_FRAME_BYTES_MAX: usize = 512 << 10;
/// Largest command of a session, bytes: with its frame around it, it still fits `REQUEST_BYTES_MAX`.
pub const CLIENT_ITEM_BYTES_MAX: usize = REQUEST_BYTES_MAX - 256;
/// Most frames of a session that are buffered for the connection.
pub const CLIENT_FRAMES_MAX: usize = 8;
/// Largest message that a client accepts from a server, bytes. It fits a frame of several replayed outcomes.
pub const CLIENT_ANSWER_BYTES_MAX: usize = 32 << 20;
/// How long the oldest command of a session may be unanswered before the connection is given up, ms.
pub const CLIENT_STALL_MS: u64 = 10_000;
/// How long a client tries to connect to one endpoint, ms.
pub const CLIENT_CONNECT_MS: u64 = 3_000;
/// Default deadline of a call, including its retries, ms.
pub const CLIENT_DEADLINE_MS: u64 = 15_000;
/// How long one attempt of a call may take before it is repeated, ms.
pub const CLIENT_ATTEMPT_MS: u64 = 5_000;
/// How long an owner waits for the store to accept its report (complete, release, suspend), before the report is queued
/// to be sent later, ms.
pub const CLIENT_REPORT_MS: u64 = 60_000;
/// Interval of keep-alive pings on an idle connection, ms.
pub const CLIENT_KEEP_ALIVE_MS: u64 = 10_000;
/// Most endpoints of a client, including those learnt from redirects to a leader.
pub const CLIENT_ENDPOINTS_MAX: usize = 32;
/// Most claims of a client that wait for another owner at once. A server limits the streams on one connection.
pub const CLIENT_WAITS_MAX: usize = 200;
/// Most queued reports that are sent concurrently.
pub const CLIENT_ABANDONED_AT_ONCE_MAX: usize = 64;
/// Size of a client's retry budget, which successful calls refill. It covers the calls in flight during an election.
pub const CLIENT_RETRIES_MAX: u32 = 1000;
/// The part of the retry budget that is reserved for owners' reports.
pub const CLIENT_RETRIES_RESERVED: u32 = 250;
/// Successful calls that earn one more retry.
pub const CLIENT_CALLS_PER_RETRY: u32 = 5;
/// Initial backoff before a retry, ms. It doubles each time, with full jitter.
pub const CLIENT_BACKOFF_MS: u64 = 20;
/// Longest backoff before a retry if the server suggests no delay, ms.
pub const CLIENT_BACKOFF_MS_MAX: u64 = 2_000;
/// Most consecutive redirects to a leader before a client uses any node.
pub const CLIENT_REDIRECTS_MAX: u32 = 4;
/// How long a client uses any node, instead of looking for the leader, after none was known, ms.
pub const CLIENT_LEADER_AGAIN_MS: u64 = 2_000;
/// How long a client uses any node after it could not reach the leader, ms.
pub const CLIENT_LEADER_UNREACHABLE_MS: u64 = 300_000;
/// An owner starts an effect only within this first percentage of its lease.
pub const CLIENT_LEASE_PERCENT: u32 = 95;
/// How often a lease is renewed within its duration.
pub const CLIENT_RENEWALS_PER_LEASE: u32 = 3;
/// Most records that a reconciler remembers a backoff for. Others are merely asked about sooner.
pub const RECONCILER_DEFERRED_MAX: usize = 100_000;
/// Default number of records that a reconciler checks concurrently.
pub const RECONCILER_AT_ONCE: usize = 8;
/// Default interval at which a reconciler goes through the list, ms.
pub const RECONCILER_EVERY_MS: u64 = 10_000;
/// Default time for which a reconciler reserves a record, ms.
pub const RECONCILER_LEASE_MS: u32 = 60_000;

const _: () = assert!(SESSION_FRAME_BYTES_MAX + REQUEST_BYTES_MAX <= CLIENT_ANSWER_BYTES_MAX);
const _: () = assert!(CLIENT_FRAME_BYTES_MAX < REQUEST_BYTES_MAX && CLIENT_RETRIES_RESERVED < CLIENT_RETRIES_MAX);
const _: () = assert!(CLIENT_ATTEMPT_MS < CLIENT_STALL_MS && CLIENT_ATTEMPT_MS < CLIENT_DEADLINE_MS);
const _: () = assert!(CLIENT_LEASE_PERCENT <= 95 && CLIENT_RENEWALS_PER_LEASE >= 2);
/// No further attempt of a call is started if less than this is left until its deadline, ms.
pub const CLIENT_ATTEMPT_MS_MIN: u64 = 20;
