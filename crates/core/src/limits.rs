//! Limits, timeouts and defaults. A constant's name includes its unit.
//!
//! The state machine never reads this module. The limits that it uses are copied into the replicated state at init, so
//! that replicas of different releases agree on them.

mod access;
mod console;

pub use access::*;
pub use console::*;

mod backups;
mod client;
mod command_line;
mod encryption;
mod proxy;
mod requests;
mod storage;

use std::ops::RangeInclusive;

pub use backups::*;
pub use client::*;
pub use command_line::*;
pub use encryption::*;
pub use proxy::*;
pub use requests::*;
pub use storage::*;

// Identities, validated when a request is parsed.

/// Longest tenant, bytes.
pub const TENANT_BYTES_MAX: usize = 64;
/// Longest principal, bytes.
pub const PRINCIPAL_BYTES_MAX: usize = 128;
/// Longest operation, bytes.
pub const OPERATION_BYTES_MAX: usize = 128;
/// Longest key, bytes.
pub const KEY_BYTES_MAX: usize = 255;

// Requests, validated when they are parsed.

/// Largest HTTP body and gRPC message, bytes.
pub const REQUEST_BYTES_MAX: usize = 4 << 20;
/// Most items of a batch.
pub const BATCH_ITEMS_MAX: usize = 256;
/// Most fingerprints of a claim. Each must use a different scheme.
pub const FINGERPRINTS_MAX: usize = 4;
/// Most labels of a claim.
pub const LABELS_MAX: usize = 16;
/// Longest name of a label, bytes.
pub const LABEL_NAME_BYTES_MAX: usize = 64;
/// Longest value of a label, bytes.
pub const LABEL_VALUE_BYTES_MAX: usize = 256;
/// Longest name of a checkpoint, bytes.
pub const CHECKPOINT_NAME_BYTES_MAX: usize = 128;
/// Largest data of a checkpoint that any policy can allow, bytes.
pub const CHECKPOINT_BYTES_MAX: u32 = 16 << 10;
/// Longest service name, bytes.
pub const SERVICE_BYTES_MAX: usize = 128;
/// Most service patterns in one call.
pub const SERVICES_MAX: usize = 16;
/// Most former identities of one claim.
pub const FORMER_IDENTITIES_MAX: usize = 32;
/// Largest request payload that is stored with a record so that it can be sent again, bytes.
pub const KEPT_REQUEST_BYTES_MAX: usize = 64 << 10;
/// Largest decoded outcome body that any policy can allow, bytes. In base64, it must fit a request.
pub const OUTCOME_BYTES_MAX: u32 = 3 << 20;
/// Most headers of an outcome.
pub const OUTCOME_HEADERS_MAX: usize = 64;
/// Names and values of an outcome's headers together, bytes.
pub const OUTCOME_HEADER_BYTES_MAX: usize = 16 << 10;
/// Longest content type of an outcome, bytes.
pub const CONTENT_TYPE_BYTES_MAX: usize = 255;
/// Longest reason and longest evidence, bytes.
pub const STATEMENT_BYTES_MAX: usize = 1024;
/// Longest actor, bytes.
pub const ACTOR_BYTES_MAX: usize = 128;
/// Page size of a list when none is given.
pub const PAGE_SIZE_DEFAULT: u32 = 100;
/// Largest page of a list; larger ones are clamped.
pub const PAGE_SIZE_MAX: u32 = 1000;
/// Latest time in the API, s: the end of the year 9999, which is the last that RFC 3339 can express.
pub const TIME_S_MAX: u64 = 253_402_300_799;
/// Most records that one list call examines before it returns a short page with a cursor.
pub const PAGE_EXAMINED_MAX: usize = 10_000;

// JSON and fingerprints.

/// Deepest nesting of arrays and objects in a JSON value.
pub const JSON_DEPTH_MAX: usize = 64;
/// Extra levels that a request body may have around a caller's own value: body, items, item, command.
pub const JSON_ENVELOPE_DEPTH: usize = 4;
/// Most members of an object that is read field by field. No object of the API has half as many.
pub const JSON_FIELDS_MAX: usize = 64;
/// Longest name of an unknown field that an error shows and suggests a correction for, bytes.
pub const JSON_HINT_NAME_BYTES_MAX: usize = 40;
/// Most JSON pointers that one fingerprint can ignore.
pub const FINGERPRINT_IGNORE_MAX: usize = 16;
/// Most digits of an integer in canonical JSON.
pub const FINGERPRINT_INTEGER_DIGITS_MAX: usize = 1024;
/// Canonical text is hashed in pieces of about this many bytes, so that it needn't all be in memory.
pub const CANONICAL_PIECE_BYTES: usize = 16 << 10;
/// Most differences between two requests that are listed.
pub const FINGERPRINT_DIFFERENCES_MAX: usize = 1000;

const _: () = assert!(JSON_FIELDS_MAX <= u64::BITS as usize, "the fields taken are the bits of a u64");

// Policies.

/// Longest lease that a policy can allow, ms.
pub const LEASE_MS_LIMIT: u32 = 30 * 24 * 3600 * 1000;
/// Longest wait that a policy can allow, ms.
pub const WAIT_MS_LIMIT: u32 = 600_000;
/// Longest window that a policy can allow, s.
pub const WINDOW_S_LIMIT: u32 = 20 * 366 * 24 * 3600;
/// Lease when neither claim nor policy names one, ms.
pub const LEASE_MS_DEFAULT: u32 = 30_000;
/// Longest lease under the default policy, ms.
pub const LEASE_MS_MAX_DEFAULT: u32 = 24 * 3600 * 1000;
/// Longest wait under the default policy, ms.
pub const WAIT_MS_MAX_DEFAULT: u32 = 60_000;
/// Replay window under the default policy, s.
pub const REPLAY_S_DEFAULT: u32 = 24 * 3600;
/// Evidence window under the default policy, s.
pub const EVIDENCE_S_DEFAULT: u32 = 30 * 24 * 3600;
/// Longest replay window under the default policy, s.
pub const REPLAY_S_MAX_DEFAULT: u32 = 366 * 24 * 3600;
/// Longest evidence window under the default policy, s.
pub const EVIDENCE_S_MAX_DEFAULT: u32 = 10 * 366 * 24 * 3600;
/// Largest outcome body under the default policy, bytes.
pub const OUTCOME_BYTES_MAX_DEFAULT: u32 = 1 << 20;
/// Most indeterminate records of a tenant under the default policy.
pub const INDETERMINATE_MAX_DEFAULT: u64 = 1_000_000;
/// How long after its lease has ended an owner's effect may still happen, under the default policy, ms.
pub const EFFECT_MS_MAX_DEFAULT: u32 = 60_000;

// ---- Credentials ----

/// Most tokens in a token file.
pub const FILE_TOKENS_MAX: usize = 1000;
/// Shortest token of a token file, bytes.
pub const FILE_TOKEN_BYTES_MIN: usize = 16;
/// Longest token of a token file, bytes.
pub const FILE_TOKEN_BYTES_MAX: usize = 256;
/// Most operation patterns of a credential.
pub const OPERATION_PATTERNS_MAX: usize = 32;
/// Most tokens in the replicated state for each tenant, and for the cluster itself.
pub const TOKENS_PER_TENANT_MAX: u32 = 1000;
/// Most tokens in the replicated state in total.
pub const TOKENS_MAX: u32 = 10_000;
/// Default lifetime of a token, s.
pub const TOKEN_TTL_S_DEFAULT: u32 = 90 * 24 * 3600;
/// Longest lifetime of a token, s.
pub const TOKEN_TTL_S_MAX: u32 = 366 * 24 * 3600;
/// How long an expired or revoked token is kept, ms.
pub const TOKEN_KEPT_MS: u64 = 30 * 24 * 3600 * 1000;
/// How often the leader deletes tokens that are past `TOKEN_KEPT_MS`, s.
pub const TOKENS_LOOKED_S: u64 = 3600;
/// Most tokens that are deleted at once.
pub const TOKENS_DROPPED_MAX: usize = 1000;
/// A node that has had no contact with its leader for this long ends its open streams and waits, because it may have
/// missed a token's revocation, ms. Contact counts as lost after `HELLO_FRESH_MS`, and the sum stays below 5 s.
pub const CUT_OFF_MS: u64 = 1000;
/// Default interval at which certificates and the token file are checked for changes, s.
pub const RELOAD_S_DEFAULT: u64 = 10;
/// Allowed range of the reload interval, s.
pub const RELOAD_S: RangeInclusive<u64> = 1..=3600;
/// Default maximum age of a TLS connection, s.
pub const CONNECTION_AGE_S_DEFAULT: u64 = 3600;
/// Allowed range of a TLS connection's maximum age, s.
pub const CONNECTION_AGE_S: RangeInclusive<u64> = 1..=30 * 24 * 3600;
/// Grace period in which a connection past its maximum age takes no new requests before it is closed, s.
pub const CONNECTION_AGE_GRACE_S: u64 = 30;
/// Default timeout of a TLS handshake, ms.
pub const HANDSHAKE_TIMEOUT_MS_DEFAULT: u64 = 5000;
/// Allowed range of the handshake timeout, ms.
pub const HANDSHAKE_TIMEOUT_MS: RangeInclusive<u64> = 100..=60_000;
/// Default limit on concurrent TLS handshakes on one port.
pub const HANDSHAKES_DEFAULT: u64 = 1024;
/// Longest name of a cluster, bytes.
pub const CLUSTER_NAME_BYTES_MAX: usize = 63;
/// How often the token file is checked for changes, s.
pub const TOKEN_FILE_RELOAD_S: u64 = 10;

// ---- The configuration of a node ----

/// Default interval between a leader's heartbeats, ms.
pub const HEARTBEAT_MS_DEFAULT: u64 = 200;
/// Allowed range of the heartbeat interval, ms.
pub const HEARTBEAT_MS: RangeInclusive<u64> = 10..=10_000;
/// Default lower bound of the election timeout, ms.
pub const ELECTION_MS_MIN_DEFAULT: u64 = 800;
/// Default upper bound of the election timeout, ms.
pub const ELECTION_MS_MAX_DEFAULT: u64 = 1600;
/// Largest allowed value of the election timeout's lower bound, ms.
pub const ELECTION_MS_LIMIT: u64 = 60_000;
/// Default size of a log segment, bytes.
pub const WAL_SEGMENT_BYTES_DEFAULT: u64 = 64 << 20;
/// Allowed range of the segment size, bytes.
pub const WAL_SEGMENT_BYTES: RangeInclusive<u64> = (1 << 20)..=(1 << 30);
/// Default size of the log that triggers a snapshot, bytes.
pub const SNAPSHOT_LOG_BYTES_DEFAULT: u64 = 1 << 30;
/// Smallest allowed value of the log size that triggers a snapshot, bytes.
pub const SNAPSHOT_LOG_BYTES_MIN: u64 = 4 << 20;
/// Default timeout for a proposed command, ms.
pub const PROPOSE_TIMEOUT_MS_DEFAULT: u64 = 5000;
/// Allowed range of the proposal timeout, ms. Only a call that asks to wait may last longer than 10 s.
pub const PROPOSE_TIMEOUT_MS: RangeInclusive<u64> = 100..=10_000;
/// Default interval between the starts of two disk scrubs, hours.
pub const SCRUB_HOURS_DEFAULT: u64 = 24;
/// Longest allowed scrub interval, hours.
pub const SCRUB_HOURS_LIMIT: u64 = 366 * 24;
/// Default reserve of free disk space, in log segments.
pub const DISK_RESERVE_SEGMENTS: u64 = 4;
/// How often free disk space is measured, ms.
pub const SPACE_LOOK_MS: u64 = 200;
/// Retry interval on a full disk, for transferring leadership and for taking a snapshot, ms.
pub const SPACE_AGAIN_MS: u64 = 5000;
/// Default limit on client connections.
pub const CONNECTIONS_DEFAULT: u64 = 8192;
/// Default limit on connections from one address.
pub const CONNECTIONS_PER_ADDRESS_DEFAULT: u64 = 2048;
/// Default idle timeout of a connection, s.
pub const IDLE_TIMEOUT_S_DEFAULT: u64 = 300;
/// Allowed range of the idle timeout, s.
pub const IDLE_TIMEOUT_S: RangeInclusive<u64> = 1..=24 * 3600;
/// Connections that may wait to be accepted. The system may allow fewer.
pub const LISTEN_BACKLOG: u32 = 4096;
/// Largest allowed value of a setting that is a count.
pub const COUNT_LIMIT: u64 = 1 << 24;
/// Longest advertised address of a member, bytes.
pub const ADVERTISED_BYTES_MAX: usize = 256;
/// Longest unknown configuration key for which a correction is suggested, bytes.
pub const CONFIG_KEY_BYTES_MAX: usize = 64;

// Consensus.

/// How often cluster time is compared with the members' wall clocks, ms.
pub const TIME_COMPARE_MS: u64 = 1000;
/// If cluster time lags by more than this, it jumps forward instead of running faster, ms.
pub const TIME_JUMP_MS: u64 = 1000;
/// Most commands in one log entry.
pub const ENTRY_COMMANDS_MAX: usize = 4096;
/// Most bytes of commands in one log entry, unless a single command is larger. All entries in flight are synced
/// together, and the next caller waits for that. Larger entries gain little disk throughput.
pub const ENTRY_BYTES_MAX: usize = 256 << 10;
/// With fewer queued commands than this, the proposer yields once, so that runnable tasks can add theirs to the batch.
pub const ENTRY_COMMANDS_FEW: usize = 64;
/// A batch of this many bytes is proposed even while others are in flight, because waiting for more saves almost
/// nothing.
pub const ENTRY_BYTES_ENOUGH: usize = ENTRY_BYTES_MAX / 2;
/// Largest command, bytes. It must fit the log's largest payload.
pub const COMMAND_BYTES_MAX: usize = 16 << 20;
/// Initial capacity of the buffer that a command is encoded into, bytes.
pub const COMMAND_BYTES_USUAL: usize = 512;
/// Most log entries with commands that are proposed but not yet applied.
pub const PROPOSALS_IN_FLIGHT_MAX: usize = 4;
/// Most commands in the proposal queues of all tenants together.
pub const PROPOSE_QUEUE_MAX: usize = 65_536;
/// Most bytes of commands in the proposal queues.
pub const PROPOSE_QUEUE_BYTES_MAX: usize = 64 << 20;
/// Most calls that wait for the next entry only so that applied time advances.
pub const PROPOSE_TICKS_MAX: usize = 16_384;
/// A tenant's quantum in the fair proposal queue (deficit round robin), bytes. That is a few hundred claims.
pub const PROPOSE_TURN_BYTES: usize = 64 << 10;
/// Capacity to which a tenant's empty proposal queue is shrunk, in commands, so that a burst doesn't keep its memory.
pub const PROPOSE_LINE_KEPT: usize = 8192;
/// How long a command waits for a leader before it is refused, ms.
pub const LEADER_WAIT_MS: u64 = 2000;
/// How long a linearizable read waits for its barrier, ms.
pub const READ_BARRIER_MS: u64 = 5000;
/// The retry delay that is suggested when a command or read is refused as unavailable, ms.
pub const RETRY_AFTER_UNAVAILABLE_MS: u64 = 1000;
/// How often the ticker checks for due deadlines, ms.
pub const TICK_MS: u64 = 1000;
/// Size of the in-memory cache of the newest log entries, which spares applying and replication a disk read, bytes.
pub const LOG_TAIL_BYTES_MAX: usize = 4 << 20;
/// Size to which the cache of the newest log entries may grow with entries that are durable but not yet applied, bytes.
pub const LOG_TAIL_UNAPPLIED_BYTES_MAX: usize = 32 << 20;
/// Most entries that one read of the log returns.
pub const LOG_READ_ENTRIES_MAX: u64 = 4096;
/// Most bytes of entries that one read of the log returns, unless the first entry is larger.
pub const LOG_READ_BYTES_MAX: usize = 8 << 20;
/// How often the log's size is checked to see whether a snapshot is due, ms.
pub const SNAPSHOT_LOOK_MS: u64 = 1000;
/// This many entries below the last applied one are never purged. The Raft library has a race if an entry that it has
/// queued for applying is purged. The margin is far above what can be queued.
pub const PURGE_MARGIN_ENTRIES: u64 = 128;
/// Most entries whose purge is delayed while a snapshot is being sent to a member.
pub const PURGE_HELD_ENTRIES_MAX: u64 = 1_000_000;
/// How long the consensus layer waits for work in flight at shutdown, ms.
pub const CONSENSUS_STOP_MS: u64 = 3000;

// Between nodes.

/// Largest message between nodes, bytes: a batch of log entries, or a single large one.
pub const PEER_MESSAGE_BYTES_MAX: usize = 40 << 20;
/// How long a connection to a member may take to open, ms.
pub const PEER_CONNECT_MS: u64 = 1500;
/// Initial backoff after a failed connection to a member, ms. It doubles with each failure.
pub const PEER_PAUSE_MS: u64 = 50;
/// Maximum backoff between connection attempts, ms. A member that comes back is reached within this time.
pub const PEER_PAUSE_MS_MAX: u64 = 400;
/// Interval of keep-alive pings between nodes, also on idle connections, ms.
pub const PEER_PING_MS: u64 = 500;
/// Timeout of a keep-alive ping, ms. The connection is then closed, which fails all requests on it.
pub const PEER_PING_TIMEOUT_MS: u64 = 1500;
/// How long a member may take to answer an append that has had time to reach it, ms. Then the leader connects again.
pub const PEER_APPEND_ANSWER_MS: u64 = 10_000;
/// HTTP/2 flow-control window of one stream between nodes, bytes.
pub const PEER_STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// Most bytes of entries that a follower has read from an append stream and not yet acknowledged. Beyond that, flow
/// control slows the leader down.
pub const PEER_APPENDS_BYTES_MAX: usize = 16 << 20;
/// HTTP/2 flow-control window of one connection between nodes, bytes.
pub const PEER_CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// How long heartbeats reuse one stream, ms. A member checks the sender only when a stream is opened.
pub const HEARTBEAT_STREAM_MS: u64 = 1000;
/// How long the leader delays telling a follower of a commit, so that the next entry can carry the news and save a
/// message, ms. That is long enough for a short handler's completion to follow its claim.
pub const COMMIT_HELD_MS: u64 = 20;
/// After a follower has sent the leader a request, it is told of commits without delay for this long, because its
/// callers wait for it to apply them, ms.
pub const COMMITS_AWAITED_MS: u64 = 1000;
/// Largest HTTP/2 frame between nodes, bytes. Each frame costs a system call, so an entry should fit in one.
pub const PEER_FRAME_BYTES_MAX: u32 = 256 << 10;
/// Most concurrent connections from other nodes: a few for each member, plus those that are closing.
pub const PEER_CONNECTIONS_MAX: usize = 256;
/// Most streams on one connection between nodes.
pub const PEER_STREAMS_MAX: u32 = 4096;
/// How long a short request between nodes may take, ms. On a new TLS connection it needs three round trips.
pub const PEER_ANSWER_MS: u64 = 1500;
/// How long a node may take to promise itself to a new cluster during bootstrap, ms. It has to write and sync a file.
pub const PEER_PROMISE_MS: u64 = 5000;
/// How long a receiver waits for the next piece of a snapshot, ms.
pub const PEER_SNAPSHOT_IDLE_MS: u64 = 10_000;
/// Interval of the peer status poll, in which a node asks every member for its state, ms.
pub const HELLO_MS: u64 = 1000;
/// How long a member's status and clock reading count as current, ms.
pub const HELLO_FRESH_MS: u64 = 3000;
/// How long a key rotation waits for members to report that they have the new key, ms. A node that has just started
/// hears from the others within one or two status polls.
pub const KEYS_TOLD_PATIENCE_MS: u64 = 4 * HELLO_MS;
/// How often a key rotation checks whether the members have reported the new key, ms.
pub const KEYS_TOLD_POLL_MS: u64 = 50;
/// How often members' acknowledgements are recorded in the log as peer marks, ms. A mark lags by at most a second.
pub const PEER_MARKS_MS: u64 = 500;
/// Pause between two attempts to reach the leader, ms.
pub const FORWARD_PAUSE_MS: u64 = 20;
/// Slots in the window of messages that were forwarded to the leader and are not yet answered.
pub const FORWARDS_IN_FLIGHT_MAX: usize = 256;
/// A message that is forwarded to the leader takes one slot of `FORWARDS_IN_FLIGHT_MAX` for each this many bytes. Bytes
/// beyond `ENTRY_BYTES_MAX` don't count.
pub const FORWARD_PLACE_BYTES: usize = 16 << 10;
/// Longest time for which a follower collects commands while its earlier messages are unanswered, ms. It is short
/// because those may have gone to a leader that has died.
pub const FORWARD_GATHERED_MS: u64 = 5;
/// Most unanswered messages that a follower forwards for one tenant. If the leader fails, the results of all their
/// commands are unknown.
pub const FORWARDS_OF_TENANT_MAX: usize = 16;
/// Largest bootstrap promise file, bytes. It fits the most members with the longest addresses.
pub const PROMISE_BYTES_MAX: usize = 64 << 10;
/// Most members of a cluster.
pub const MEMBERS_MAX: usize = 32;
/// How long a leader that stops waits for another to take over, ms.
pub const RESIGN_MS: u64 = 2000;
/// Most entries by which a learner may lag and still be promoted.
pub const PROMOTE_LAG_MAX: u64 = 1000;
/// A member's disk that was seen within this time is not replaced unless an operator forces it, ms.
pub const REPLACE_SEEN_MS: u64 = 10_000;
/// Retry interval for asking a member to take over leadership, ms.
pub const TRANSFER_AGAIN_MS: u64 = 400;
/// Interval between rounds of the rejoin check, in which a restarted node asks its peers what they last saw of it, ms.
pub const VOUCH_MS: u64 = 200;
/// Most attempts to ask one member in a round of the rejoin check, if the connection breaks.
pub const VOUCH_TRIES_MAX: u32 = 4;
/// How often a node logs that its rejoin check hasn't passed, ms.
pub const VOUCH_SAY_MS: u64 = 10_000;
/// How many directories that were set aside are kept. The oldest are deleted first.
pub const SET_ASIDE_DIRS_KEPT: usize = 2;
/// How often a node with a new disk asks the cluster to accept that disk and restore its data, ms.
pub const HEAL_AGAIN_MS: u64 = 1000;
/// Timeout of a node's request that the cluster accept its new disk, ms. It may include sending a snapshot.
pub const HEAL_MS: u64 = 600_000;
/// How long bootstrap may take after every node has promised itself to the cluster, ms.
pub const FORM_MS: u64 = 20_000;

const _: () = assert!(ENTRY_BYTES_MAX + COMMAND_BYTES_MAX + LOG_READ_BYTES_MAX < PEER_MESSAGE_BYTES_MAX);
const _: () = assert!(COMMAND_BYTES_MAX + 64 < WAL_PAYLOAD_BYTES_MAX && SNAPSHOT_PIECE_BYTES < PEER_MESSAGE_BYTES_MAX);
const _: () = assert!(MEMBERS_MAX <= WAL_PEER_MARKS_MAX && HELLO_MS < HELLO_FRESH_MS);

const _: () = assert!(PURGE_MARGIN_ENTRIES > 16 * PROPOSALS_IN_FLIGHT_MAX as u64);
const _: () = assert!(ELECTION_MS_MIN_DEFAULT > 3 * HEARTBEAT_MS_DEFAULT);

// Limits of the state machine, which are copied into the replicated state at init.

/// Most due records that one sweep processes.
pub const SWEPT_PER_ENTRY_MAX: u32 = 1024;
/// Shortest lease, ms; shorter ones are raised.
pub const LEASE_MS_MIN: u32 = 100;
/// Shortest `retry_after_ms` of an answer.
pub const RETRY_AFTER_MS_MIN: u32 = 1000;
/// `retry_after_ms` of an indeterminate record that has no scheduled check.
pub const RETRY_AFTER_MS_INDETERMINATE: u32 = 60_000;
/// Longest `retry_after_ms` of an indeterminate record.
pub const RETRY_AFTER_MS_MAX: u32 = 3_600_000;
/// Most rows in a record's history. Beyond that, the oldest rows that aren't needed are evicted or merged.
pub const HISTORY_ROWS_MAX: u8 = 64;
/// How many of a record's verdicts keep their answer, for a retry with the same request id.
pub const RESOLVES_KEPT: u8 = 8;
/// Largest stored body that is kept inline in its record's head, bytes.
pub const INLINE_BODY_BYTES_MAX: u32 = 1024;
/// Most tenants of a cluster.
pub const TENANTS_MAX: u32 = 100_000;
/// Most policies for the operations of one tenant.
pub const POLICIES_PER_TENANT_MAX: u32 = 1000;
/// How long rows of the audit chains are kept, s.
pub const AUDIT_S: u32 = 400 * 24 * 3600;
/// Skew of clients' clocks that a restore allows for, ms.
pub const GAP_SKEW_MS: u32 = 60_000;
/// How far a restore's first position must be above the backup's.
pub const RESTORE_POSITION_GAP: u64 = 1 << 20;

const _: () = assert!(LEASE_MS_MIN <= LEASE_MS_DEFAULT && LEASE_MS_DEFAULT <= LEASE_MS_MAX_DEFAULT);
const _: () = assert!(LEASE_MS_MAX_DEFAULT <= LEASE_MS_LIMIT && WAIT_MS_MAX_DEFAULT <= WAIT_MS_LIMIT);
const _: () = assert!(REPLAY_S_DEFAULT <= EVIDENCE_S_DEFAULT && REPLAY_S_MAX_DEFAULT <= EVIDENCE_S_MAX_DEFAULT);
const _: () = assert!(EVIDENCE_S_MAX_DEFAULT <= WINDOW_S_LIMIT);
const _: () =
    assert!(OUTCOME_BYTES_MAX_DEFAULT <= OUTCOME_BYTES_MAX && (OUTCOME_BYTES_MAX as usize) < REQUEST_BYTES_MAX);
const _: () =
    assert!(RETRY_AFTER_MS_MIN <= RETRY_AFTER_MS_INDETERMINATE && RETRY_AFTER_MS_INDETERMINATE <= RETRY_AFTER_MS_MAX);

// ---- The service ----

/// Most claims that wait at once on a node.
pub const WAITERS_MAX: usize = 50_000;
/// Most claims of one tenant that wait at once on a node.
pub const TENANT_WAITERS_MAX: usize = 20_000;
/// Suggested retry delay for a claim that can't wait because there are too many waiters, ms.
pub const WAITERS_RETRY_AFTER_MS: u64 = 1000;
/// Shortest sleep of a claim that waits for a lease to lapse, ms.
pub const LAPSE_POLL_MS_MIN: u64 = 1;
/// Longest sleep of a claim that waits for a lease to lapse, ms. Cluster time may run faster than this node's clock.
pub const LAPSE_POLL_MS_MAX: u64 = 1000;
/// Pause of a waiting claim while there is no leader, ms.
pub const LEADERLESS_PAUSE_MS: u64 = 100;
/// How long a node may extrapolate the leader's time with its own clock, ms.
pub const LEADER_TIME_MS_MAX: u64 = 1000;
/// How many changes of indeterminate records are kept for watchers to resume from.
pub const WATCH_CHANGES_KEPT: usize = 16_384;
/// Most records in one message of a watch.
pub const WATCH_PAGE_RECORDS: usize = 256;

// ---- The node ----

/// How long a node's log and store may take to close before the process exits anyway, ms.
pub const NODE_CLOSE_MS: u64 = 4000;
/// Retry interval for finishing an interrupted bootstrap, ms.
pub const FORM_AGAIN_MS: u64 = 200;
/// How long a node's whole shutdown may take before the process exits anyway, ms.
pub const NODE_STOP_MS: u64 = 9000;
/// Most tenants whose oldest indeterminate record is looked up for one metrics scrape.
pub const OLDEST_TENANTS_EXAMINED: usize = 1000;

/// Timeout of one membership change request, ms. A change that takes longer is requested again.
pub const MEMBER_CHANGE_MS: u64 = 10_000;
/// How long a node tries to record an administrative action in the audit chain, ms.
pub const NOTE_MS: u64 = 5000;
/// How long a node may take to find out whether it is ready, ms.
pub const READY_MS: u64 = 2500;

// ---- Listeners ----

/// Most unanswered commands of a session. No more are read until some are answered.
pub const SESSION_UNANSWERED_MAX: usize = 8192;
/// Most answers in one frame of a session. With hundreds, all callers would move in lockstep, and the client and the
/// node would take turns waiting for each other.
pub const SESSION_FRAME_ITEMS_MAX: usize = 64;
/// No further answer is added to a frame beyond this size, because the client must hold the whole frame in memory,
/// bytes.
pub const SESSION_FRAME_BYTES_MAX: usize = 4 << 20;
/// Most frames of a session that wait for its client to read them.
pub const SESSION_FRAMES_MAX: usize = 16;
/// How often the credential of an open stream is checked again, ms.
pub const STREAM_JUDGED_MS: u64 = 500;
/// A JSON document up to this size is parsed without waiting for the memory budget, bytes.
pub const PARSED_FREELY_BYTES_MAX: usize = 16 << 10;
/// Total size of the larger JSON documents that are parsed concurrently, bytes. A document of a million zeros briefly
/// takes 24 times its size, so this keeps all of them below 160 MiB.
pub const PARSED_AT_ONCE_BYTES_MAX: usize = 6 << 20;
/// How long the body of a refused request is read and discarded (lingering close), ms.
pub const LINGER_MS: u64 = 2_000;
/// How much of a refused request's body is read and discarded, bytes.
pub const LINGER_BYTES_MAX: usize = 64 << 20;
/// Interval of a watch's keep-alive messages, s.
pub const WATCH_KEEP_ALIVE_S: u64 = 15;
/// Pause after a connection could not be accepted, ms.
pub const ACCEPT_PAUSE_MS: u64 = 50;
/// How long requests in progress may take to finish at shutdown, ms.
pub const DRAIN_MS: u64 = 4_000;
/// Interval of HTTP/2 keep-alive pings, s.
pub const HTTP2_PING_S: u64 = 30;
/// Timeout of an HTTP/2 keep-alive ping, s.
pub const HTTP2_PING_TIMEOUT_S: u64 = 20;
/// Flow-control window of an HTTP/2 stream, bytes.
pub const HTTP2_STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// Flow-control window of an HTTP/2 connection, bytes.
pub const HTTP2_CONNECTION_WINDOW_BYTES: u32 = 4 << 20;

const _: () = assert!(REQUEST_BYTES_MAX <= PARSED_AT_ONCE_BYTES_MAX, "the largest document fits the parsing budget");
// Streams and waiting calls on a partitioned node must end within 5 s.
const _: () = assert!(HELLO_FRESH_MS + TOUCH_LOOK_MS + CUT_OFF_MS + STREAM_JUDGED_MS < 5000);
