//! The public paths of release 0.1.0.

scoped! {
    use semel::{Client, allocator, auth, backup, cli, client, clock, config, console, disk, door, entropy, fatal,
        fingerprint, http, id, json, kept, limits, metrics, net, node, problems, proto, raft, records, refusal, rpc,
        seal, service, store, tls, traces, unidle, wal, work};
    use semel::allocator::{Allocator, for_a_node, keep_spares, with_spares};
    use semel::auth::{GrantError, KeySetError, Rated, Refusals, Remembered, RequestRates, authenticator, caller,
        certificate, jwt, origin, permission, scope, token, token_file};
    use semel::auth::authenticator::{Authenticator, LogTokens};
    use semel::auth::caller::{Caller, OPEN_TENANT, Operations, PatternError, Scope, forbidden, unauthenticated};
    use semel::auth::certificate::{CertificateError, CertifiedCaller, Described};
    use semel::auth::jwt::{Rules};
    use semel::auth::origin::{check_open, is_of_page};
    use semel::auth::permission::{Method, Needs, Permission, Permissions};
    use semel::auth::scope::{TokenScope};
    use semel::auth::token::{ID_BYTES, TokenKey, TokenText, id_text, parse_id};
    use semel::auth::token_file::{TokenFile, TokenFileError};
    use semel::backup::{BackupError, Flaw, Origin, keyed, manifest, parts, ring, source, verify};
    use semel::backup::keyed::{Joining, KeyringError, Keys, Names};
    use semel::backup::manifest::{FORMAT, MANIFEST, Manifest, ManifestError, Part, parse_digest, parse_time, part_name,
        part_number, time_text};
    use semel::backup::parts::{JoinedParts, PartsWriter};
    use semel::backup::ring::{Ring, RingEntry, RingError};
    use semel::backup::source::{Written, digest, write};
    use semel::backup::verify::{Content, Verified, check_rows, joined, verify};
    use semel::cli::{run};
    use semel::client::{Body, Builder, Checkpoint, Claim, Client, Conflict, Done, Error, Expired, Finding, Found,
        InProgress, Indeterminate, Listing, Operation, Outcome, Pass, Reconciler, Unresolved, Verdict, Watch};
    use semel::clock::{Clock, ManualClock, Monotonic, SystemClock};
    use semel::config::{Access, Config, ConfigError, Exposure, Forming, MemberAt, NodeLimits, Overrides, Purpose,
        RaftTimes, Requests, Source, StoreKind, Tls, settings};
    use semel::config::settings::{AuthSettings, CertificateSettings, ConsoleSettings, JwtSettings, KeyText,
        LimitSettings, ListenerTlsSettings, MetricsSettings, RaftSettings, SealSettings, Settings, TlsSettings};
    use semel::console::{Console, Options};
    use semel::disk::{Call, Disk, DiskError, EntryKind, File, Leaving, Lock, Mode, OsDisk, Pace, Space, fault, is_full};
    use semel::disk::fault::{Crash, Failure, FaultDisk};
    use semel::door::{authorize, body, config, connect, counts, engine, identity, inside, key, layer, metrics,
        multipart, prefer, problem, proxy, replay, route, serving, upstream, who};
    use semel::door::authorize::{Authorizer};
    use semel::door::body::{Body, Spooled, boxed, empty, full};
    use semel::door::config::{Config, ConfigError};
    use semel::door::connect::{Connection, Protocol, Server, UrlError};
    use semel::door::counts::{Doings};
    use semel::door::engine::{Door, Intent, Keyed, Settings, Who, judge, patience};
    use semel::door::identity::{fingerprint, is_json, operation};
    use semel::door::inside::{Inside};
    use semel::door::key::{Key, KeyError, find, parse};
    use semel::door::layer::{IdempotencyLayer, Idempotent};
    use semel::door::metrics::{Answered, Became, DoorMetrics, NAMES};
    use semel::door::multipart::{Part, parts};
    use semel::door::prefer::{PREFER, PREFERENCE_APPLIED, wait};
    use semel::door::problem::{Naming, Problem};
    use semel::door::proxy::{Proxy};
    use semel::door::replay::{COMPLETED_AT, IDEMPOTENT_REPLAYED, OWN_PREFIX, is_recordable};
    use semel::door::route::{IDEMPOTENCY_KEY, KeyRule, Pattern, PatternError, Route, Routes};
    use semel::door::serving::{Options, Serving, StartError};
    use semel::door::upstream::{Failure, Upstream, Way};
    use semel::door::who::{Source, Sources};
    use semel::entropy::{bytes, fill, up_to, uuid};
    use semel::fatal::{EXIT_STATUS, Hook, end, set_hook};
    use semel::fingerprint::{Body, Difference, DifferenceKind, Differences, Error, Fingerprint, Form, HttpRequest,
        Ignore, Part, SCHEME, canonical, canonical_without, differences};
    use semel::http::{Lingering, admin, client, operations, serve};
    use semel::http::admin::{Observed, guard, routes};
    use semel::http::client::{Clients};
    use semel::http::operations::{MemberAddresses, Operated, Operation, Shred, admit, first_contact, founders, routes};
    use semel::http::serve::{Bounds, Heads, Strangers, serve};
    use semel::id::{ClusterId, DiskId, Fence, IdError, Key, KeyedHash, LineageId, NodeId, Operation, Position,
        Principal, RecordId, Tenant, Time, Uuid, hex, join, join_absent, parse_decimal};
    use semel::json::{Error, FieldError, Fields, Json, Kind, Location, Number, Step};
    use semel::kept::{Account, Kept, Share};
    use semel::limits::{ACCEPT_PAUSE_MS, ACTOR_BYTES_MAX, ADDRESSES_KEPT_MAX, ADDRESS_BYTES_MAX, ADMITTED_MAX,
        ADVERTISED_BYTES_MAX, ANSWERS_GATHERED_FROM, AUDIT_S, AUTHENTICATION_FAILURES, AUTHENTICATION_FAILURES_BURST_S,
        AUTHENTICATION_FAILURES_DEFAULT, BACKUP_BUSY_MS, BACKUP_KEPT_MS, BACKUP_LOOK_MS, BACKUP_MANIFEST_BYTES_MAX,
        BACKUP_PARTS_MAX, BACKUP_PART_BYTES, BACKUP_PIECES_MAX, BACKUP_WAIT_MS, BATCH_ITEMS_MAX, BATCH_READ_TIMES,
        BATCH_STEP_ITEMS, BATCH_UNDECIDED_MS, BENCH_CALLERS_MAX, BODY_COPIED_BYTES, BODY_IDLE_MS, BODY_IDLE_MS_RANGE,
        CANONICAL_PIECE_BYTES, CHECKPOINT_BYTES_MAX, CHECKPOINT_NAME_BYTES_MAX, CHECK_AGAIN_MS, CIPHERS_KEPT_MAX,
        CLIENT_ABANDONED_AT_ONCE_MAX, CLIENT_ABANDONED_MAX, CLIENT_ANSWER_BYTES_MAX, CLIENT_ATTEMPT_MS,
        CLIENT_ATTEMPT_MS_MIN, CLIENT_BACKOFF_MS, CLIENT_BACKOFF_MS_MAX, CLIENT_CALLS_PER_RETRY, CLIENT_CONNECT_MS,
        CLIENT_DEADLINE_MS, CLIENT_ENDPOINTS_MAX, CLIENT_FRAMES_MAX, CLIENT_FRAME_BYTES_MAX, CLIENT_FRAME_ITEMS_MAX,
        CLIENT_IN_FLIGHT_MAX, CLIENT_ITEM_BYTES_MAX, CLIENT_KEEP_ALIVE_MS, CLIENT_LEADER_AGAIN_MS,
        CLIENT_LEADER_UNREACHABLE_MS, CLIENT_LEASE_PERCENT, CLIENT_QUEUE_MAX, CLIENT_REDIRECTS_MAX,
        CLIENT_RENEWALS_PER_LEASE, CLIENT_REPORT_MS, CLIENT_RETRIES_MAX, CLIENT_RETRIES_RESERVED, CLIENT_STALL_MS,
        CLIENT_WAITS_MAX, CLUSTER_CATCH_UP_MS, CLUSTER_CHANGE_MS, CLUSTER_NAME_BYTES_MAX, CLUSTER_SNAPSHOT_MS,
        COMMAND_BYTES_MAX, COMMAND_BYTES_USUAL, COMMITS_AWAITED_MS, COMMIT_HELD_MS, CONFIG_KEY_BYTES_MAX,
        CONNECTIONS_DEFAULT, CONNECTIONS_KEPT_BYTES_MAX, CONNECTIONS_PER_ADDRESS_DEFAULT, CONNECTION_AGE_GRACE_S,
        CONNECTION_AGE_S, CONNECTION_AGE_S_DEFAULT, CONSENSUS_STOP_MS, CONSOLE_ASK_AGAIN_MS_MAX, CONSOLE_BLOCKED_MAX,
        CONSOLE_CONFLICTS_MAX, CONSOLE_CONTENT_BYTES_MAX, CONSOLE_FORM_BYTES_MAX, CONSOLE_HOSTS_MAX, CONSOLE_IDLE_S,
        CONSOLE_INVESTIGATION_MS, CONSOLE_PAGE_ROWS, CONSOLE_PENDING_MAX, CONSOLE_PENDING_S, CONSOLE_SAMPLES_MAX,
        CONSOLE_SAMPLE_S, CONSOLE_SESSIONS_MAX, CONSOLE_SESSION_S_MAX, CONTENT_TYPE_BYTES_MAX, COUNT_LIMIT,
        CROWD_BUSY_SHARE, CROWD_CLAIMS, CROWD_LOOK_MS, CROWD_PLACES_MIN, CROWD_REFUSED_APART_US, CROWD_THINNED_MS_MAX,
        CUT_OFF_MS, DATA_KEYS_MAX, DEADLINES_READ_AHEAD, DEV_ANSWER_MS, DEV_EVENTS_MAX, DEV_KILL_MS, DEV_LINE_BYTES_MAX,
        DEV_LOOK_MS, DEV_NODES_MAX, DEV_PORTS_PER_NODE, DEV_RESPAWN_MS, DEV_RESPAWN_MS_MAX, DEV_STOP_MS,
        DEV_WAL_SEGMENT_BYTES, DIRECTORY_LOCK_PAUSE_MS, DIRECTORY_LOCK_TRIES, DISK_FREED_PER_TAKEN_IN,
        DISK_FREED_STEP_BYTES, DISK_LEAVING_BYTES_MIN, DISK_LEAVING_FILES_MAX, DISK_LEAVING_LOOK,
        DISK_PACED_BYTES_PER_S, DISK_PIECE_BYTES, DISK_RESERVE_SEGMENTS, DISK_UNSYNCED_BYTES_MAX,
        DISK_UNSYNCED_BYTES_MIN, DOOR_ANSWER_HEAD_BYTES_MAX, DOOR_BODY_BYTES_LIMIT, DOOR_BODY_BYTES_MAX_DEFAULT,
        DOOR_BOUNDARY_BYTES_MAX, DOOR_CONFIG_BYTES_MAX, DOOR_CONNECT_MS, DOOR_DRAIN_S_DEFAULT,
        DOOR_HTTP2_CONNECTION_WINDOW_BYTES, DOOR_IDLE_MAX, DOOR_IDLE_MS, DOOR_METHOD_BYTES_MAX,
        DOOR_METRICS_CONNECTIONS_MAX, DOOR_NAMES_MAX, DOOR_OPERATION_PATH_BYTES, DOOR_OUTCOME_BYTES_MAX_DEFAULT,
        DOOR_PARTS_MAX, DOOR_PIECES_MAX, DOOR_REPORT_MS, DOOR_ROUTES_MAX, DOOR_SETTINGS_LOOK_MS, DOOR_SETTLE_MS,
        DOOR_SPOOL_KIB_MAX, DOOR_STORE_ATTEMPT_MS, DOOR_STORE_MS, DOOR_STREAMS_MAX, DOOR_TIME_S_LIMIT, DOOR_TUNNELS_MAX,
        DOOR_TURN_BYTES_MIN, DOOR_UPSTREAM_TIMEOUT_S_DEFAULT, DOOR_WAIT_MS_MAX_DEFAULT, DOOR_WORKS_MAX, DRAIN_MS,
        DUMP_MEMORY_BYTES, EFFECT_MS_MAX_DEFAULT, ELECTION_MS_LIMIT, ELECTION_MS_MAX_DEFAULT, ELECTION_MS_MIN_DEFAULT,
        ENTRY_BYTES_ENOUGH, ENTRY_BYTES_MAX, ENTRY_COMMANDS_FEW, ENTRY_COMMANDS_MAX, ERASED_BYTES_MAX, ERASE_LOOKED_MS,
        ERASE_TICKS, ERASE_TRY_MS, ERASE_WAIT_MS, EVIDENCE_S_DEFAULT, EVIDENCE_S_MAX_DEFAULT, FILE_TOKENS_MAX,
        FILE_TOKEN_BYTES_MAX, FILE_TOKEN_BYTES_MIN, FINGERPRINTS_MAX, FINGERPRINT_DIFFERENCES_MAX,
        FINGERPRINT_IGNORE_MAX, FINGERPRINT_INTEGER_DIGITS_MAX, FJALL_BYTES_PER_FLUSH_MS, FJALL_CACHE_BYTES,
        FJALL_CALM_BYTES_PER_S, FJALL_FILTER_BITS, FJALL_FILTER_BITS_YOUNG, FJALL_FLUSH_BYTES, FJALL_FLUSH_MS_MAX,
        FJALL_OPEN_FILES, FJALL_RECENT_KEYS_MAX, FJALL_RECENT_KEYS_PER_WORD, FJALL_ROWS_PER_TOMBSTONE, FJALL_RUNS_MAX,
        FJALL_RUNS_MERGED, FJALL_SMALL_BYTES, FLOOD_BATCH_ITEMS, FLOOD_BURST_MS, FLOOD_CALL_BYTES,
        FLOOD_OWNER_WAIT_MS_MAX, FLOOD_PER_S_PER_PROCESSOR, FLOOD_SLOWED_MS, FLOOD_TENANTS_KEPT, FLOOD_WAIT_MS_MAX,
        FORM_AGAIN_MS, FORM_MS, FORWARDS_IN_FLIGHT_MAX, FORWARDS_OF_TENANT_MAX, FORWARD_GATHERED_MS, FORWARD_PAUSE_MS,
        FORWARD_PLACE_BYTES, FRAMES_COUNTED_MS, FREED_KEPT_MS, GAP_SKEW_MS, GIVE_WAY_AFTER, GIVE_WAY_BYTES,
        HANDSHAKES_DEFAULT, HANDSHAKE_TIMEOUT_MS, HANDSHAKE_TIMEOUT_MS_DEFAULT, HEAD_BYTES_MAX, HEAD_BYTES_MAX_RANGE,
        HEAD_FIELDS_MAX, HEAD_FIELDS_MAX_RANGE, HEAD_TIMEOUT_MS, HEAD_TIMEOUT_MS_RANGE, HEAL_AGAIN_MS, HEAL_MS,
        HEARTBEAT_MS, HEARTBEAT_MS_DEFAULT, HEARTBEAT_STREAM_MS, HELLO_FRESH_MS, HELLO_MS, HISTORY_ROWS_MAX,
        HTTP2_CONNECTION_WINDOW_BYTES, HTTP2_PING_S, HTTP2_PING_TIMEOUT_S, HTTP2_STREAM_WINDOW_BYTES, IDLE_TIMEOUT_S,
        IDLE_TIMEOUT_S_DEFAULT, INDETERMINATE_MAX_DEFAULT, INLINE_BODY_BYTES_MAX, INSIDE_BACKLOG, INSIDE_PIPE_BYTES,
        JSON_BYTES_USUAL, JSON_DEPTH_MAX, JSON_ENVELOPE_DEPTH, JSON_FIELDS_MAX, JSON_HINT_NAME_BYTES_MAX,
        JWKS_BYTES_MAX, JWKS_KEYS_MAX, JWKS_RSA_BYTES, JWT_AGE_S, JWT_AGE_S_DEFAULT, JWT_BYTES_MAX, JWT_LEEWAY_MS,
        JWT_MOMENT_MS_MAX, KEYS_LOOKED_MS, KEYS_TOLD_PATIENCE_MS, KEYS_TOLD_POLL_MS, KEY_BYTES_MAX, KEY_COMMAND_POLL_MS,
        KEY_COMMAND_S, KEY_FILE_BYTES_MAX, KEY_RING_BYTES_MAX, LABELS_MAX, LABEL_NAME_BYTES_MAX, LABEL_VALUE_BYTES_MAX,
        LAPSE_POLL_MS_MAX, LAPSE_POLL_MS_MIN, LEADERLESS_PAUSE_MS, LEADER_TIME_MS_MAX, LEADER_WAIT_MS, LEASE_MS_DEFAULT,
        LEASE_MS_LIMIT, LEASE_MS_MAX_DEFAULT, LEASE_MS_MIN, LEISURE_RESTS, LEISURE_REST_MAX, LEISURE_ROOM,
        LEISURE_STRETCH, LINE_STANDING_MS, LINE_STANDING_WAIT_MS_MAX, LINE_WAIT_MS_MAX, LINGER_BYTES_MAX, LINGER_MS,
        LISTEN_BACKLOG, LOCKED_LOOKED_MS, LOG_READ_BYTES_MAX, LOG_READ_ENTRIES_MAX, LOG_TAIL_BYTES_MAX,
        LOG_TAIL_UNAPPLIED_BYTES_MAX, MEMBERS_MAX, MEMBER_CHANGE_MS, MESSAGES_JOINED_BYTES, MESSAGE_ALL_FIELDS_MAX,
        MESSAGE_BYTES_USUAL, MESSAGE_FIELDS_MAX, NAMES_KEPT_MAX, NODE_CLOSE_MS, NODE_STOP_MS, NOTE_MS,
        OLDEST_TENANTS_EXAMINED, OPERATION_BYTES_MAX, OPERATION_HASHES_KEPT_MAX, OPERATION_PATTERNS_MAX,
        OUTCOME_BYTES_MAX, OUTCOME_BYTES_MAX_DEFAULT, OUTCOME_HEADERS_MAX, OUTCOME_HEADER_BYTES_MAX, OVERLAY_BYTES_MAX,
        OVERLAY_CHUNK_BYTES, OVERLAY_FLUSH_BYTES, OVERLAY_FLUSH_MS, OVERLAY_LOOKED_BYTES_MAX, OVERLAY_LOOKED_MAX,
        PAGE_EXAMINED_MAX, PAGE_SIZE_DEFAULT, PAGE_SIZE_MAX, PAGE_STEP_RECORDS, PARSED_AT_ONCE_BYTES_MAX,
        PARSED_FREELY_BYTES_MAX, PEER_ANSWER_MS, PEER_APPENDS_BYTES_MAX, PEER_CONNECTIONS_MAX,
        PEER_CONNECTION_WINDOW_BYTES, PEER_CONNECT_MS, PEER_FRAME_BYTES_MAX, PEER_MARKS_MS, PEER_MESSAGE_BYTES_MAX,
        PEER_PAUSE_MS, PEER_PAUSE_MS_MAX, PEER_PING_MS, PEER_PING_TIMEOUT_MS, PEER_PROMISE_MS, PEER_SNAPSHOT_IDLE_MS,
        PEER_STREAMS_MAX, PEER_STREAM_WINDOW_BYTES, PIECE_KEPT_BYTES, POLICIES_PER_TENANT_MAX, PRINCIPAL_BYTES_MAX,
        PROMISE_BYTES_MAX, PROMOTE_LAG_MAX, PROPOSALS_IN_FLIGHT_MAX, PROPOSE_LINES_KEPT, PROPOSE_LINE_KEPT,
        PROPOSE_QUEUE_BYTES_MAX, PROPOSE_QUEUE_MAX, PROPOSE_TICKS_MAX, PROPOSE_TIMEOUT_MS, PROPOSE_TIMEOUT_MS_DEFAULT,
        PROPOSE_TURN_BYTES, PURGE_HELD_ENTRIES_MAX, PURGE_MARGIN_ENTRIES, QUARANTINES_KEPT, RATED_CALLERS_KEPT_MAX,
        RATES_KEPT_MAX, READY_MS, READ_BARRIER_MS, RECONCILER_AT_ONCE, RECONCILER_EVERY_MS, RECONCILER_LEASE_MS,
        RECONCILER_POSTPONED_MAX, REFUSED_GROUPS_MAX, REFUSED_LAST_MS, REFUSED_TOLD_S, RELOAD_S, RELOAD_S_DEFAULT,
        REPLACE_SEEN_MS, REPLAYED_ENTRY_BYTES, REPLAY_S_DEFAULT, REPLAY_S_MAX_DEFAULT, REQUESTS_PER_S,
        REQUEST_BYTES_MAX, REQUEST_KEPT_BYTES, RESEALED_BYTES_MAX, RESEALED_STEP, RESEAL_AGAIN_S, RESEAL_LEFT_S,
        RESETS_MAX, RESIGN_MS, RESOLVES_KEPT, RESTORE_HEAD_BYTES_MAX, RESTORE_POSITIONS_PER_MS, RESTORE_POSITION_GAP,
        RESTORE_SETTLED_MS, RETRY_AFTER_MS_INDETERMINATE, RETRY_AFTER_MS_MAX, RETRY_AFTER_MS_MIN,
        RETRY_AFTER_UNAVAILABLE_MS, REWRAPPED_MAX, SCRUB_BYTES_PER_S, SCRUB_HOURS_DEFAULT, SCRUB_HOURS_LIMIT,
        SCRUB_STEP_BYTES, SEAL_NOTE_BYTES_MAX, SESSION_FRAMES_MAX, SESSION_FRAME_BYTES_MAX, SESSION_FRAME_ITEMS_MAX,
        SESSION_UNANSWERED_MAX, SETTINGS_AND_PINGS_MAX, SHED_APART_MS, SHED_RETRY_AFTER_MS, SLED_CACHE_BYTES,
        SLED_CHANGES_PER_COLLECTION, SLED_COLLECTIONS_MIN, SLED_LOAD_BATCH_BYTES, SLED_LOCK_PAUSE, SLED_LOCK_TRIES,
        SLED_ROOM_BYTES, SLED_ROOM_FACTOR, SLED_VIEW_BYTES, SNAPSHOTS_KEPT, SNAPSHOT_CHUNK_BYTES,
        SNAPSHOT_FRAME_BYTES_MAX, SNAPSHOT_KEY_BYTES_MAX, SNAPSHOT_LOG_BYTES_DEFAULT, SNAPSHOT_LOG_BYTES_MIN,
        SNAPSHOT_LOG_ID_BYTES_MAX, SNAPSHOT_LOOK_MS, SNAPSHOT_MEMBERSHIP_BYTES_MAX, SNAPSHOT_PIECE_BYTES,
        SNAPSHOT_ROW_BYTES_MAX, SPACE_AGAIN_MS, SPACE_LOOK_MS, SPARES_OF_CLASS_BYTES_MAX, SPARE_BYTES_MAX,
        STACK_WIPED_BYTES, STATEMENT_BYTES_MAX, STORE_SCAN_PAGE_BYTES, STORE_SCAN_PAGE_ROWS, STREAMS_PER_CONNECTION_MAX,
        STREAMS_PER_CONNECTION_MAX_RANGE, STREAM_JUDGED_MS, STRETCH_REMOVED_MAX, SWEPT_PER_ENTRY_MAX, TENANTS_MAX,
        TENANT_BYTES_MAX, TENANT_STREAMS_MAX, TENANT_WAITERS_MAX, TICK_MS, TIME_COMPARE_MS, TIME_JUMP_MS, TIME_S_MAX,
        TOKENS_DROPPED_MAX, TOKENS_LOOKED_S, TOKENS_MAX, TOKENS_PER_TENANT_MAX, TOKEN_FILE_RELOAD_S, TOKEN_KEPT_MS,
        TOKEN_REMEMBERED_MS, TOKEN_TTL_S_DEFAULT, TOKEN_TTL_S_MAX, TOUCH_LOOK_MS, TRANSFER_AGAIN_MS,
        TURNED_AWAY_APART_MS, TURNED_AWAY_AT_ONCE, TURN_LOOK_MS, UNAUTHENTICATED_TIMEOUT_MS,
        UNAUTHENTICATED_TIMEOUT_MS_DEFAULT, VOUCH_MS, VOUCH_SAY_MS, VOUCH_TRIES_MAX, WAITERS_MAX,
        WAITERS_RETRY_AFTER_MS, WAIT_MS_LIMIT, WAIT_MS_MAX_DEFAULT, WAL_BATCH_BYTES_MAX, WAL_CALL_SOON,
        WAL_GATHERED_BYTES_MAX, WAL_LOOKS_BEFORE_SLEEP, WAL_PAYLOAD_BYTES_MAX, WAL_PEER_MARKS_MAX, WAL_POINT_BYTES,
        WAL_QUEUE_BYTES_MAX, WAL_QUEUE_CALLS_MAX, WAL_READ_CHUNK_BYTES, WAL_REPEATED_BYTES_MAX, WAL_RETIRED_MAX,
        WAL_ROOM_AGAIN, WAL_ROOM_KEPT, WAL_SEAL_AFTER, WAL_SEARCHED_BYTES, WAL_SEGMENT_BYTES, WAL_SEGMENT_BYTES_DEFAULT,
        WAL_SEGMENT_BYTES_MIN, WAL_TORN_COPIES_MAX, WATCH_CHANGES_KEPT, WATCH_KEEP_ALIVE_S, WATCH_PAGE_RECORDS,
        WINDOW_S_LIMIT, WRITTEN_FREELY_BYTES_MAX};
    use semel::metrics::{Build, CONTENT_TYPE, Called, Ended, Metrics, NAMES, OfMember, OfTenant, Why, gauge_value};
    use semel::net::{Accepted, CertifiedNode, Io, Listener, Net, Proven, Retires, Shown, Stream, TcpNet};
    use semel::node::{Node, NodeCalls, NodeError, World};
    use semel::problems::{BASE, name, page, url};
    use semel::proto::{DESCRIPTOR, frames, v1};
    use semel::proto::frames::{Answer, Answers, Command, Commands};
    use semel::proto::v1::{Answer, BatchAnswer, BatchRequest, BeginRequest, CheckpointData, CheckpointRequest,
        ClaimAnswer, ClaimRequest, CompleteRequest, CreateTokenRequest, Effect, ExpiredClaims, Fingerprint,
        ForgetRequest, GetPolicyRequest, GetRequest, HistoryAnswer, HistoryEvent, HistoryKind, HistoryRequest,
        InvestigateRequest, Investigation, Item, ItemAnswer, Leader, ListAnswer, ListRequest, ListTokensAnswer,
        ListTokensRequest, LowEntropyKeys, OnLapse, Outcome, Oversize, OwnerAnswer, Phase, Policy, PolicyAnswer, Record,
        RecordId, Refused, ReleaseRequest, RenewRequest, ResolveRequest, RevokeTokenRequest, SessionAnswer, SessionItem,
        SessionItemAnswer, SessionRequest, SetPolicyRequest, State, SuspendRequest, TokenAnswer, TokenInfo, Verdict,
        WatchAnswer, WatchGone, WatchRequest, item, item_answer, policies_client, records_client, tokens_client};
    use semel::proto::v1::item::{Command};
    use semel::proto::v1::item_answer::{Answer};
    use semel::proto::v1::policies_client::{PoliciesClient};
    use semel::proto::v1::records_client::{RecordsClient};
    use semel::proto::v1::tokens_client::{TokensClient};
    use semel::raft::{Addresses, CORE_LOG, Consensus, DiskRoom, FormError, Forming, Keeping, LogCodecError, Member,
        MemberStanding, MemberStatus, MemberTold, Options, RoleWord, ScrubFigures, StartError, Status, replay, restore};
    use semel::raft::replay::{MakeEngine, ReplayError, state_at};
    use semel::raft::restore::{FirstCommand, Gap, Incoming, RestoreError, Restoring, begin, clear, incoming, lay_out};
    use semel::records::{Decision, answer, apply, audit, check, closing, codec, command, decide, effective,
        effective_of, history, keys, memory, policy, record, rekey, reseal, sealing, state, token, would_change};
    use semel::records::answer::{Answer, Applied, Changed, ClaimAnswer, ExpiredReason, New, Phase, Reason, Replay,
        wire};
    use semel::records::answer::wire::{Answers, decode_answers, decode_refusal, encode_answers, encode_refusal};
    use semel::records::audit::{cluster_due, first};
    use semel::records::check::{CheckError, check, readable};
    use semel::records::closing::{Closing, TenantClosed, TenantKeysDestroyed, is_closed, no_key};
    use semel::records::codec::{Blob, CodecError, FORMAT_VERSION, decode, encode, encode_onto};
    use semel::records::command::{ByToken, CallerCommand, Claim, Command, Deed, DoubtEnded, Entry, FEATURE_LEVEL,
        FeatureRaised, Fingerprints, Forget, Init, Investigate, KeyedDigest, LapseRule, NodeRetired, Noted, OwnerAction,
        OwnerCommand, PolicySet, ProposedOutcome, ProposedPoint, Reconciler, RecordRef, Resolve, Restored, Sealed,
        TenantOpened, Token, Verdict, Wrapped, WritesEnded};
    use semel::records::history::{HistoryEvent, history};
    use semel::records::keys::{AUDIT, BODIES, CLOSINGS, COUNTERS, DATA_KEYS, DEADLINES, HEADS, KEY_RING, META,
        META_ENABLED, META_ENDED, META_GLOBALS, META_SEALING, POLICIES, ROWS, SINCE, StoreKey, TENANTS, TOKENS,
        since_prefix, tenant_prefix};
    use semel::records::memory::{MemoryState};
    use semel::records::policy::{Effective, ExpiredClaims, Limits, LowEntropyKeys, Overrides, Oversize, Patch, Policy,
        PolicyLevel, PolicyPatch, Quotas, Raised};
    use semel::records::record::{BodyPlace, Completed, Grant, Head, Indeterminate, Investigation, Moment, Outcome,
        PastAttempt, Point, ReasonTag, Resolved, Row, RowKind, Standing, StateWord, Stored, VerdictWord};
    use semel::records::rekey::{DataKeyAdded, DataKeyRemoved, KeyRotated, Rewrapped, RootsRewrapped, SealingEnabled};
    use semel::records::reseal::{Place, Replacement, Resealed, ResealedRecord, ResealedToken, fields};
    use semel::records::sealing::{DataKey, DataKeys, Enabled, KeyRow, KeyTable, OuterKey, RingEntry, RingState,
        SealedInit, SealedTenantOpened, Sealing};
    use semel::records::state::{AuditKind, AuditRow, ChainHead, Counters, Deadline, DeadlineKind, Doubt, Ended, Event,
        Formed, Globals, SinceList, State, TenantState};
    use semel::records::token::{NO_SUCH_TOKEN, TokenCreated, TokenRevoked, TokensDropped, unauthenticated};
    use semel::refusal::{Code, Effect, Leader, Refusal};
    use semel::rpc::{Door, answer, codec, generated, request, status};
    use semel::rpc::codec::{RequestCodec, RequestDecoder};
    use semel::rpc::generated::{policies_server, records_server, tokens_server};
    use semel::rpc::generated::policies_server::{Policies, PoliciesServer, SERVICE_NAME};
    use semel::rpc::generated::records_server::{Records, RecordsServer, SERVICE_NAME};
    use semel::rpc::generated::tokens_server::{SERVICE_NAME, Tokens, TokensServer};
    use semel::rpc::status::{DOMAIN, status};
    use semel::seal::{Field, SealError, cipher, key, key_file, keychain, noted, resealing};
    use semel::seal::cipher::{Cipher, Holder, Kind, Subject};
    use semel::seal::key::{Key};
    use semel::seal::key_file::{KeyFile, KeyFileError, KeySource, generate, write_private};
    use semel::seal::keychain::{Keychain, KeychainError};
    use semel::seal::noted::{Noted, NotedError};
    use semel::seal::resealing::{record, token};
    use semel::service::{Admitted, Calls, Changes, Conflict, Log, Seen, Service, StreamPlace, Streams, answer, heavy,
        request};
    use semel::service::answer::{AuditAnswer, AuditEvent, AuditHead, BatchAnswer, ClaimAnswer, Found, HISTORY_KINDS,
        HistoryAnswer, HistoryEvent, Investigation, ItemAnswer, ListAnswer, ListTokensAnswer, New, Outcome, OwnerAnswer,
        PolicyAnswer, Reason, Record, Replay, TokenAnswer, TokenInfo, WatchAnswer};
    use semel::service::heavy::{Turn, in_steps, turn};
    use semel::service::request::{Actor, AuditRequest, BatchRequest, Checkpoint, CheckpointName, ClaimRequest, Command,
        CreateTokenRequest, ForgetRequest, GetPolicyRequest, GetRequest, Headers, HistoryRequest, InvestigateRequest,
        Labels, Lasts, ListRequest, ListTokensRequest, Outcome, OwnerAction, OwnerKind, OwnerRequest, Payload,
        RecordName, ResolveRequest, RevokeTokenRequest, SetPolicyRequest, Statement, Verdict, WatchRequest};
    use semel::store::{StoreError, describe, directory, dump, engine, fjall, memory, overlay, records, sled, snapshot};
    use semel::store::describe::{TEXT_VERSION, describe};
    use semel::store::directory::{Discarded, EngineDirectory, EngineKind, Opened, UnknownEngine, open};
    use semel::store::dump::{DumpError, is_local, write};
    use semel::store::engine::{Batch, Engine, EngineCause, EngineError, EngineSnapshot, FlushAt, KeyRange, LoadRows,
        Row, Scan};
    use semel::store::fjall::{FjallEngine};
    use semel::store::memory::{MemoryEngine};
    use semel::store::overlay::{Overlay, Stretch};
    use semel::store::records::{Durable, Listener, META_MARK, Mark, Measured, Observer, OpenEngine, OverlayFigures,
        Records, View, loaded};
    use semel::store::sled::{SledEngine};
    use semel::store::snapshot::{SnapshotError, SnapshotMeta, SnapshotOwner, format, inspect, read, scrub, store,
        write};
    use semel::store::snapshot::format::{Damage, FRAME_HEAD_BYTES, FrameHead, FrameKind, MAGIC, PREAMBLE_BYTES,
        ROW_HEAD_BYTES, Totals, VERSION, begin_frame, end_frame, parse_meta, parse_preamble, parse_totals, preamble,
        put_meta, put_row, put_totals, take_row};
    use semel::store::snapshot::inspect::{FormatRow, inspect};
    use semel::store::snapshot::read::{SnapshotPieces, SnapshotRows, verify};
    use semel::store::snapshot::scrub::{SnapshotScrub, VerifiedFile, Which, in_full, verify_files};
    use semel::store::snapshot::store::{Condition, Snapshot, SnapshotReceiver, SnapshotStore, found};
    use semel::store::snapshot::write::{work_for, write_rows};
    use semel::tls::{Asked, Bounds, Certificates, ClientStream, Role, TlsError, TlsFiles, TlsListener, TlsNet, Trust,
        issue};
    use semel::tls::issue::{Authority, Issued, Subject};
    use semel::traces::{Parent, answered, here, named, own, parent, part_of, pass_on, record, within};
    use semel::unidle::{BoxError, Broken, Idle, Unidle};
    use semel::wal::{Damage, Flaw, Identity, Kind, Measured, NoFrame, Options, Parts, PeerMark, Preparer, Purged,
        Recovered, Scrub, Scrubbed, Step, TornTail, Verified, Wal, WalEntry, WalError, WalView, Writer, inspect,
        verify};
    use semel::work::{Aside, Delay, Long, Worker, give_way, pause, run, simulate, start, taken_in};
}
