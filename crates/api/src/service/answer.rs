//! The service's response types: one plain struct for each call, decrypted and independent of the wire format.

use std::{fmt, pin::Pin};

use bytes::Bytes;
use futures_util::Stream;
use semel_core::{
    fingerprint::Fingerprint,
    id::{Fence, KeyedHash, Position, RecordId, Tenant, Time, Uuid},
    refusal::Refusal,
};
use semel_records::{
    data::{
        AuditKind, ExpiredReason, Head, LapseRule, OnFailure, OutcomeKind, Overrides, Phase, Policy, RecoveryPolicy,
        StateWord, Turn, Wrapped,
    },
    rules::{
        State,
        key::{in_flight, repeat::Outlook},
    },
};

use super::{
    held::{freeing::Freeing, triage::Triage},
    request::{Checkpoint, Headers, Labels, OwnerKind, Payload, RecordName},
};
use crate::auth::{Permissions, TokenText};

/// A page of a step's finished items.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Finished {
    /// Their keys, without the step's downstream key.
    pub keys: Vec<String>,
    /// Where the next page begins.
    pub cursor: Option<KeyedHash>,
}

/// The answer to a claim.
#[derive(Clone, Debug, PartialEq)]
pub struct ClaimAnswer {
    /// The attempt, named or made up.
    pub attempt_id: Uuid,
    /// The position that the answer reflects.
    pub index: Position,
    /// What was found.
    pub found: Found,
    /// What it says about other attempts.
    pub recovery: AnswerRecovery,
}

/// What a claim's answer says about earlier and enclosing attempts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AnswerRecovery {
    /// Whether the claim has waited for another attempt, so that its time is no latency. It is not sent.
    pub has_waited: bool,
    /// The record that answered, if the claim named another.
    pub record: Option<Box<RecordId>>,
    /// The grant belongs to the attempt that the caller runs inside of.
    pub nested: bool,
    /// Why the recovery method did not let the claim run.
    pub held: Option<&'static str>,
    /// The method of a grant that has one.
    pub on_failure: Option<OnFailure>,
    /// An earlier attempt may have acted.
    pub recovering: bool,
    /// The proof of a grant of the claim's own.
    pub proof: Option<String>,
    /// The grant's request may have steps.
    pub has_steps: bool,
    /// The step that holds the request.
    pub step: Option<Box<RecordId>>,
    /// The required steps that earlier attempts have started.
    pub earlier_steps: Vec<RecordId>,
    /// The key has expired because it was cancelled.
    pub is_cancelled: bool,
    /// The owner should report the fence in the step's receipt.
    pub wants_receipt_fence: bool,
    /// The grant is for a durable function.
    pub is_durable: bool,
    /// Every node accepts a step's result and labels with the request's next write.
    pub follows_path: bool,
    /// The attempt may run `retry` steps without a claim.
    pub takes_reads: bool,
    /// The attempt may report the steps that it has reached, and send results with its suspend.
    pub takes_reached: bool,
    /// The feature level of a call's grant or promise, from 8 on.
    pub feature_level: Option<u32>,
    /// What a further attempt at a call runs on.
    pub stored: Option<Box<StoredCall>>,
    /// For a step with items: their counts, and how long none may begin, ms.
    pub items: Option<(semel_records::data::Items, u64)>,
    /// For such a step: the finished ones that its claim has asked for.
    pub finished: Option<Box<Finished>>,
    /// For an open call whose result was asked for: the items that are done and declined, by the name of their step.
    pub step_items: Box<[(String, (u32, u32))]>,
    /// Set if the step's check must run first.
    pub check: Option<Check>,
    /// Set if the call waits for an outcome.
    pub waiting: Option<Box<Waiting>>,
    /// Set for an open call that the claim doesn't run.
    pub open_call: Option<OpenCall>,
}

/// What an open call is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Activity {
    /// No attempt runs, and a worker will take it.
    Queued,
    Running,
    Waiting,
    Held,
}

impl Activity {
    pub(crate) fn of(state: StateWord, is_held: bool, is_waiting: bool) -> Self {
        match state {
            _ if is_held => Self::Held,
            _ if is_waiting => Self::Waiting,
            StateWord::InProgress => Self::Running,
            _ => Self::Queued,
        }
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Queued => "queued",
            Self::Running => "running",
            Self::Waiting => "waiting",
            Self::Held => "held",
        }
    }
}

/// What the callers of an open call are told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenCall {
    pub(crate) activity: Activity,
    /// No failure frees its key.
    pub(crate) is_accepted: bool,
    /// The time until its next attempt, if it is queued or waits.
    pub(crate) due_in_ms: Option<u32>,
}

/// What the check of a step may conclude. The fields are described in `records.proto`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Check {
    pub(crate) settles_in_ms: u64,
    pub(crate) may_send: bool,
}

impl Check {
    /// None unless the step's attempt is granted for its check.
    pub(super) fn of(state: &impl State, step: &Head) -> Option<Self> {
        let turn = Some(step.terms.turn()).filter(|turn| *turn != Turn::Run)?;
        Some(Self { settles_in_ms: in_flight::settles_in_ms(state, step), may_send: turn == Turn::AskOrSend })
    }
}

/// What a further attempt at a call runs on. The fields are described in `records.proto`.
#[derive(Clone, PartialEq, Eq)]
pub struct StoredCall {
    pub(crate) begun_steps: Vec<RecordId>,
    pub(crate) may_lack_steps: bool,
    pub(crate) arguments: Option<String>,
    pub(crate) context: Option<String>,
    pub(crate) traceparent: Option<String>,
    pub(crate) order: Vec<RecordId>,
    pub(crate) results: Vec<(RecordId, Outcome)>,
    pub(crate) open_reads: Vec<RecordId>,
}

// The arguments and the context must not reach a log.
impl std::fmt::Debug for StoredCall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoredCall").finish_non_exhaustive()
    }
}

/// What a claim found.
#[derive(Clone, Debug, PartialEq)]
pub enum Found {
    /// The caller owns the record now.
    New(Box<New>),
    /// Another attempt owns it.
    InProgress {
        /// When to come back, ms.
        retry_after_ms: u32,
        /// Since when it is owned.
        since: Time,
    },
    /// It was done before.
    Completed(Box<Replay>),
    /// It belongs to another request.
    Conflict {
        /// The state it is in.
        state: StateWord,
        /// Since when.
        since: Time,
    },
    /// Nobody knows whether the effect happened.
    Indeterminate {
        /// Since when.
        since: Time,
        /// The owner's words, `lease_lapsed` or `restored`.
        reason: Reason,
        /// When to come back, ms.
        retry_after_ms: u32,
    },
    /// Done, or to be taken as done, and no longer replayed.
    Expired {
        /// Why.
        reason: ExpiredReason,
        /// When it was completed, where that is known.
        completed_at: Option<Time>,
        /// Until when the key can't run again, where there is evidence.
        evidence_until: Option<Time>,
    },
}

/// Why a record is indeterminate, in words. Debug shows the length alone: they may be an owner's.
#[derive(Clone, PartialEq, Eq)]
pub struct Reason(pub String);

impl fmt::Debug for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Reason({} bytes)", self.0.len())
    }
}

/// The `reason` of a cancelled record, and of the answer to a claim on it.
pub const CANCELLED: &str = "cancelled";

/// A grant, or the repeat of one.
#[derive(Clone, Debug, PartialEq)]
pub struct New {
    /// To be shown with every command of this owner.
    pub fence: Fence,
    /// 1 for the first owner.
    pub attempt: u32,
    /// The phase.
    pub phase: Phase,
    /// The record's version.
    pub version: Position,
    /// Whether this attempt owned it already.
    pub repeated: bool,
    /// The lease as granted, ms.
    pub lease_ms: u32,
    /// When it ends.
    pub lease_deadline: Time,
    /// The provider's idempotency key.
    pub downstream_key: String,
    /// The last recovery point.
    pub checkpoint: Option<Checkpoint>,
}

/// A replay.
#[derive(Clone, Debug, PartialEq)]
pub struct Replay {
    /// Whether its `valid_until` has passed.
    pub stale: bool,
    /// As it was reported.
    pub outcome: Outcome,
    /// When.
    pub completed_at: Time,
}

/// A recorded outcome.
#[derive(Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The status in the caller's protocol.
    pub status: i32,
    /// What is replayed with it.
    pub headers: Headers,
    /// The media type of the body.
    pub content_type: Option<String>,
    /// The result. None: larger than the policy keeps, only its digest stands.
    pub body: Option<Payload>,
    /// From then on a replay says `stale`.
    pub valid_until: Option<Time>,
}

// What its owner said of it is nobody else's: lengths alone are shown.
impl std::fmt::Debug for Outcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { status, headers, content_type, body, valid_until } = self;
        let content_type = content_type.as_ref().map(String::len);
        write!(f, "Outcome({status}, {headers:?}, content type of {content_type:?} bytes, {body:?}, {valid_until:?})")
    }
}

/// The record after an owner's or a reconciler's command.
#[derive(Clone, Debug, PartialEq)]
pub struct OwnerAnswer {
    /// The state it is in.
    pub state: StateWord,
    /// The phase, while in progress.
    pub phase: Option<Phase>,
    /// The lease as granted, ms, while in progress.
    pub lease_ms: Option<u32>,
    /// When it ends, while in progress.
    pub lease_deadline: Option<Time>,
    /// The record's version; none while absent.
    pub version: Option<Position>,
    /// Why a call needs a person, now that its attempt has ended.
    pub held: Option<&'static str>,
    /// What that call waits for instead.
    pub waiting: Option<Box<Waiting>>,
    /// What its callers are told.
    pub open_call: Option<OpenCall>,
    /// The position that the answer reflects.
    pub index: Position,
}

/// A record as it is read.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    /// Which record.
    pub id: RecordId,
    /// The state as read, never `absent`.
    pub state: StateWord,
    /// The position of its last visible change.
    pub version: Position,
    /// The fence of its current or last owner.
    pub fence: Fence,
    /// The number of that attempt.
    pub attempt: u32,
    /// How far that owner had come, while in progress or indeterminate.
    pub phase: Option<Phase>,
    /// The id of that attempt.
    pub attempt_id: Uuid,
    /// The request that it belongs to.
    pub fingerprints: Vec<Fingerprint>,
    /// When the lease ends or ended, while in progress or indeterminate.
    pub lease_deadline: Option<Time>,
    /// Since when it is in this state.
    pub since: Time,
    /// Why it is indeterminate.
    pub reason: Option<Reason>,
    /// The last recovery point.
    pub checkpoint: Option<Checkpoint>,
    /// What the claim said to whoever investigates.
    pub labels: Labels,
    /// The outcome, while completed and where it was asked for.
    pub outcome: Option<Outcome>,
    /// How it ended, once completed. It needs no permission to read outcomes, and outlasts the replay window.
    pub outcome_kind: Option<OutcomeKind>,
    /// When it was completed.
    pub completed_at: Option<Time>,
    /// End of the replay window, once completed.
    pub replay_until: Option<Time>,
    /// End of the evidence window, once completed.
    pub evidence_until: Option<Time>,
    /// The provider's idempotency key.
    pub downstream_key: String,
    /// Who looks into it.
    pub investigation: Option<Investigation>,
    /// When a reconciler means to look again.
    pub check_again_at: Option<Time>,
    /// What the lapse of the lease means, while in progress or indeterminate.
    pub on_lapse: Option<LapseRule>,
    /// The position that the answer reflects.
    pub index: Position,
    /// Its service and its recovery state.
    pub recovery: RecordRecovery,
}

/// What a record shows about recovery.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RecordRecovery {
    /// The service that owns the record.
    pub service: Option<String>,
    /// What happens next, if the record is open and declared a method.
    pub outlook: Option<Outlook>,
    /// Whether a request is kept.
    pub has_kept_request: bool,
    /// The kept request, if the call and the caller's permissions show it.
    pub kept_request: Option<Payload>,
    /// For how long the investigating resolver may send the request again, ms.
    pub resend_ms_left: Option<u64>,
    /// Whether its effects are steps.
    pub has_steps: bool,
    /// Those steps, where the call shows them.
    pub steps: Vec<Step>,
    /// The request that it is a step of, where the call shows it.
    pub step_of: Option<RecordId>,
    /// That request's labels.
    pub request_labels: Labels,
    /// For a step: how many steps with its operation its request has.
    pub step_count: Option<u32>,
    /// The investigating resolver should report the fence in the step's receipt.
    pub wants_receipt_fence: bool,
    /// Whether it is a call of a durable function that has work left.
    pub is_durable: bool,
    /// Why a request with steps needs a person.
    pub held: Option<&'static str>,
    /// For a call: the attempts in a row that have lapsed without a new result.
    pub lapses: Option<u32>,
    /// For a call whose last attempt has failed: for how long it has kept failing, ms.
    pub failing_ms: Option<u64>,
    /// For a step: it has asked for a person.
    pub has_asked: bool,
    /// Set for a call or a step that waits for an outcome.
    pub waiting: Option<Waiting>,
    /// For a step with items: their counts.
    pub items: Option<semel_records::data::Items>,
    /// For an inner call and its steps: the outermost call that waits for it, where the call shows it.
    pub outer_call: Option<RecordId>,
    /// When it may have taken effect.
    pub freeing: Freeing,
    /// Who must act, and what a person can do.
    pub triage: Triage,
}

/// A step as its request shows it.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    /// Its record, without the outcome.
    pub record: Record,
    /// Whether the request may finish without it.
    pub is_optional: bool,
    /// Whether the request's last attempt, or the one that diverged, did not get to it.
    pub is_unreached: bool,
    /// For a link: the inner call.
    pub call: Option<RecordId>,
}

/// The fields are described in `records.proto`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// When it runs again without a wake.
    pub until: Time,
    /// The steps that wait, where the call shows them.
    pub steps: Vec<RecordId>,
    /// What the attempt has left for callers.
    pub data: Option<Payload>,
}

/// Who looks into an indeterminate record.
#[derive(Clone, PartialEq, Eq)]
pub struct Investigation {
    /// The reconciler.
    pub actor: String,
    /// Until when.
    pub deadline: Time,
}

impl fmt::Debug for Investigation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Investigation").field("deadline", &self.deadline).finish_non_exhaustive()
    }
}

/// The answer to one command of a batch or session.
#[derive(Clone, Debug, PartialEq)]
pub enum ItemAnswer {
    /// To a claim.
    Claim(ClaimAnswer),
    /// To a command of an owner.
    Owner(OwnerKind, OwnerAnswer),
    /// To a get.
    Get(Box<Record>),
}

/// The answers to a batch, in order.
#[derive(Clone, Debug, PartialEq)]
pub struct BatchAnswer {
    /// As many as there were commands.
    pub items: Vec<Result<ItemAnswer, Refusal>>,
    /// The highest position that they reflect.
    pub index: Position,
}

/// A page of a listing.
#[derive(Clone, Debug, PartialEq)]
pub struct ListAnswer {
    /// Without outcomes.
    pub records: Vec<Record>,
    /// Where to go on. None: complete.
    pub cursor: Option<String>,
    /// The position that the page reflects.
    pub index: Position,
    /// Whether requests may have run that have no record. Only a list says so.
    pub is_in_quarantine: bool,
    /// In a quarantine: from when on they may have run, if that is known.
    pub gap_start: Option<Time>,
    /// With `needs_person`: how many of the tenant's requests do, if the caller may see all.
    pub held_requests: Option<u64>,
}

/// The downstream keys that belong to an open record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenKeysAnswer {
    /// In the order of the request.
    pub open: Vec<String>,
    /// The position at which the scan started.
    pub index: Position,
}

/// A page of a record's history, oldest first.
#[derive(Clone, Debug, PartialEq)]
pub struct HistoryAnswer {
    /// The events.
    pub events: Vec<HistoryEvent>,
    /// Where to go on. None: that was all.
    pub cursor: Option<String>,
    /// The position that the answer reflects.
    pub index: Position,
}

/// An event of a record's history.
#[derive(Clone, PartialEq, Eq)]
pub struct HistoryEvent {
    /// When.
    pub at: Time,
    /// Where.
    pub index: Position,
    /// One of the words in [`HISTORY_KINDS`].
    pub kind: &'static str,
    /// Who.
    pub actor: Option<String>,
    /// With which fence.
    pub fence: Option<Fence>,
    /// Evidence, reason, name, count: whatever belongs to the kind.
    pub detail: Option<String>,
}

impl fmt::Debug for HistoryEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HistoryEvent({} at {})", self.kind, self.index)
    }
}

/// Every kind of event in a history.
pub const HISTORY_KINDS: [&str; 13] = [
    "claimed",
    "begun",
    "renewed",
    "checkpointed",
    "completed",
    "released",
    "suspended",
    "lapsed",
    "stale_fence",
    "investigated",
    "resolved",
    "forgotten",
    "expired",
];

/// All changes of the indeterminate records at one position, or a part of them.
#[derive(Clone, Debug, PartialEq)]
pub struct WatchAnswer {
    /// The position.
    pub index: Position,
    /// What was known before is void: these are the whole set, or its first part.
    pub reset: bool,
    /// Became indeterminate, or changed while being so. Without outcomes.
    pub indeterminate: Vec<Record>,
    /// Are indeterminate no more, and the state that each is in now.
    pub gone: Vec<(RecordId, StateWord)>,
    /// More of the same position follows.
    pub more: bool,
}

/// Changes of the indeterminate records, until the caller stops listening. A refusal is the last item.
pub type Changes = Pin<Box<dyn Stream<Item = Result<WatchAnswer, Refusal>> + Send>>;

/// A policy.
#[derive(Clone, Debug, PartialEq)]
pub struct PolicyAnswer {
    /// What is in force.
    pub policy: Policy,
    /// What was set for exactly this tenant or operation.
    pub overrides: Overrides,
    /// The position that the answer reflects.
    pub index: Position,
    /// The recovery settings in force.
    pub recovery: RecoveryPolicy,
    /// The recovery settings of exactly this level.
    pub recovery_overrides: RecoveryPolicy,
}

/// A token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenInfo {
    /// Its id as text.
    pub token_id: String,
    /// None: the cluster's.
    pub tenant: Option<Tenant>,
    /// What it may.
    pub permissions: Permissions,
    /// Patterns of operations.
    pub operations: Vec<String>,
    /// For people.
    pub note: Option<String>,
    /// Who made it.
    pub created_by: String,
    /// When.
    pub created_at: Time,
    /// Until when it is good.
    pub expires_at: Option<Time>,
    /// When it was revoked.
    pub revoked_at: Option<Time>,
    /// `active`, `expired` or `revoked`.
    pub state: &'static str,
}

/// A token as it was made or ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenAnswer {
    /// The token.
    pub info: TokenInfo,
    /// Its text, where it was made.
    pub token: Option<TokenText>,
    /// The position that the answer reflects.
    pub index: Position,
}

/// A page of tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListTokensAnswer {
    /// In the order of their ids.
    pub tokens: Vec<TokenInfo>,
    /// Where the next page begins.
    pub cursor: Option<String>,
    /// The position that the answer reflects.
    pub index: Position,
}

/// A page of an audit chain, oldest first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditAnswer {
    /// The rows.
    pub events: Vec<AuditEvent>,
    /// The newest row there is. None: there is no such chain.
    pub head: Option<AuditHead>,
    /// Where the next page begins. None: that was all.
    pub next_seq: Option<u64>,
    /// The position that the answer reflects.
    pub index: Position,
}

/// A row of an audit chain.
#[derive(Clone, PartialEq, Eq)]
pub struct AuditEvent {
    /// Its place in the chain, from 1.
    pub seq: u64,
    /// Where.
    pub position: Position,
    /// When.
    pub at: Time,
    /// What.
    pub kind: AuditKind,
    /// Whose chain; none: the cluster's.
    pub tenant: Option<Tenant>,
    /// Which record, by its hash.
    pub record: Option<KeyedHash>,
    /// Who. None where nobody is named, and where its key is gone.
    pub actor: Option<String>,
    /// More.
    pub detail: Option<String>,
    /// SHA-256 of the row before.
    pub previous: [u8; 32],
    /// SHA-256 of this row.
    pub hash: [u8; 32],
    /// The stored bytes.
    pub row: Bytes,
}

impl fmt::Debug for AuditEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AuditEvent({} {})", self.seq, self.kind.as_str())
    }
}

/// How far an audit chain reaches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditHead {
    /// Whose; none: the cluster's.
    pub tenant: Option<Tenant>,
    /// The newest row; 0: there is none yet.
    pub seq: u64,
    /// Its hash.
    pub hash: [u8; 32],
    /// When it was written. None: there is none yet.
    pub at: Option<Time>,
    /// The data keys that its rows may be sealed by, each with its id and wrapped by the root key: of use to whoever has a key ring
    /// and the key-encryption key.
    pub data_keys: Vec<(u32, Wrapped)>,
}

impl From<RecordId> for RecordName {
    fn from(id: RecordId) -> Self {
        Self { tenant: Some(id.tenant), principal: id.principal, operation: id.operation, key: id.key }
    }
}
