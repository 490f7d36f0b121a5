//! The service's request types: one plain struct for each call, independent of the wire format. Every value of these
//! types has been validated for lengths, characters, ranges, and which fields go together.

use std::{collections::BTreeMap, fmt, time::Duration};

use bytes::Bytes;
use semel_core::{
    fingerprint::Fingerprint,
    id::{Fence, Key, Operation, Position, Principal, RecordId, Tenant, Time, Uuid},
    limits, planted,
    refusal::Refusal,
};
use semel_records::data::{
    CallEnding, ClaimOptions, Delay, LINKS_MAX, LapseRule, OnFailure, PolicyPatch, RecoveryPatch, ResolverOptions,
    STEPS_MAX, StateWord, Supports,
};

use crate::auth::{Method, Permissions, TokenText, caller::Operations};

/// Names a record as a request does: the tenant may be left to the credential.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RecordName {
    /// None: the caller's own.
    pub tenant: Option<Tenant>,
    /// May be empty.
    pub principal: Principal,
    /// Which operation.
    pub operation: Operation,
    /// Which intent.
    pub key: Key,
}

impl RecordName {
    /// The identity within this tenant.
    pub fn within(self, tenant: Tenant) -> RecordId {
        RecordId { tenant, principal: self.principal, operation: self.operation, key: self.key }
    }
}

/// Declares a text whose length and characters are checked once. Debug shows the length alone: it is a caller's secret.
macro_rules! text {
    ($(#[$doc:meta])* $Name:ident, $bytes_max:expr, $printable:literal) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq)]
        pub struct $Name(String);

        impl $Name {
            /// Checks the text of the field that is called `field`.
            ///
            /// # Errors
            /// `invalid_argument`, naming the field and the rule.
            pub fn parse(field: &str, text: String) -> Result<Self, Refusal> {
                check_text(field, &text, $bytes_max, $printable)?;
                Ok(Self(text))
            }

            /// The text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Debug for $Name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($Name), "({} bytes)"), self.0.len())
            }
        }
    };
}

text!(
    /// A reason or evidence: 1..=1,024 bytes.
    Statement,
    limits::STATEMENT_BYTES_MAX,
    false
);
text!(
    /// Who says so: 1..=128 bytes.
    Actor,
    limits::ACTOR_BYTES_MAX,
    false
);
text!(
    /// The name of a checkpoint: 1..=128 bytes of printable ASCII.
    CheckpointName,
    limits::CHECKPOINT_NAME_BYTES_MAX,
    true
);

/// Checks that a required text is there, not too long and, where that is asked for, printable ASCII.
fn check_text(field: &str, text: &str, bytes_max: usize, printable: bool) -> Result<(), Refusal> {
    if text.is_empty() {
        return Err(Refusal::invalid(format!("{field} must not be empty; give 1 to {bytes_max} bytes")));
    }
    if text.len() > bytes_max {
        let detail = format!("{field} is {} bytes long; at most {bytes_max} are allowed", text.len());
        return Err(Refusal::invalid(detail));
    }
    if printable && !text.bytes().all(|b| (0x20..=0x7e).contains(&b)) {
        return Err(Refusal::invalid(format!("{field} must contain only printable ASCII (0x20 to 0x7E)")));
    }
    Ok(())
}

/// Bytes of the caller's own. Debug shows their number alone.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Payload(pub Bytes);

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Payload({} bytes)", self.0.len())
    }
}

/// What a claim says to whoever investigates: at most 16, names up to 64 and values up to 256 bytes.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Labels(BTreeMap<String, String>);

impl Labels {
    /// Checks the labels.
    ///
    /// # Errors
    /// `invalid_argument`, naming the rule.
    pub fn parse(labels: BTreeMap<String, String>) -> Result<Self, Refusal> {
        if labels.len() > limits::LABELS_MAX {
            let detail = format!("labels has {} entries; at most {} are allowed", labels.len(), limits::LABELS_MAX);
            return Err(Refusal::invalid(detail));
        }
        for (name, value) in &labels {
            check_text("a label's name", name, limits::LABEL_NAME_BYTES_MAX, false)?;
            check_text("a label's value", value, limits::LABEL_VALUE_BYTES_MAX, false)?;
        }
        Ok(Self(labels))
    }

    /// Those of a record, which may have a claim's and an outcome's.
    pub(super) fn stored(pairs: Vec<(String, String)>) -> Self {
        Self(pairs.into_iter().collect())
    }

    /// These and more. Of two with one name, the added one stays.
    pub(super) fn with(mut self, added: &Self) -> Self {
        self.0.extend(added.0.clone());
        self
    }

    /// Names and values, in the names' order.
    pub fn as_map(&self) -> &BTreeMap<String, String> {
        &self.0
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Debug for Labels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Labels({})", self.0.len())
    }
}

/// The headers of an outcome: lower-case names, at most 64, together at most 16 KiB, `content-type` not among them.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Headers(BTreeMap<String, String>);

impl Headers {
    /// Checks the headers and takes their names to lower case.
    ///
    /// # Errors
    /// `invalid_argument`, naming the rule.
    pub fn parse(headers: BTreeMap<String, String>) -> Result<Self, Refusal> {
        if headers.len() > limits::OUTCOME_HEADERS_MAX {
            let max = limits::OUTCOME_HEADERS_MAX;
            return Err(Refusal::invalid(format!(
                "outcome.headers has {} entries; at most {max} are allowed",
                headers.len()
            )));
        }
        let bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        if bytes > limits::OUTCOME_HEADER_BYTES_MAX {
            let max = limits::OUTCOME_HEADER_BYTES_MAX;
            return Err(Refusal::invalid(format!("outcome.headers is {bytes} bytes long; at most {max} are allowed")));
        }
        let mut lower = BTreeMap::new();
        for (name, value) in headers {
            let name = name.to_ascii_lowercase();
            if name.is_empty() || !name.bytes().all(is_token) {
                return Err(Refusal::invalid("outcome.headers contains an invalid HTTP header name"));
            }
            if name == "content-type" {
                return Err(Refusal::invalid(
                    "outcome.headers must not contain content-type; use outcome.content_type",
                ));
            }
            // A line break in a value would let whoever replays it be told another field.
            if value.bytes().any(|b| b == 0x7f || (b < 0x20 && b != b'\t')) {
                return Err(Refusal::invalid("outcome.headers: a value has a control character"));
            }
            if lower.insert(name, value).is_some() {
                return Err(Refusal::invalid("outcome.headers contains two names that differ only in case"));
            }
        }
        Ok(Self(lower))
    }

    /// Names and values, in the names' order.
    pub fn as_map(&self) -> &BTreeMap<String, String> {
        &self.0
    }
}

impl fmt::Debug for Headers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Headers({})", self.0.len())
    }
}

/// Whether the byte may stand in an HTTP field name (RFC 9110, `tchar`).
fn is_token(b: u8) -> bool {
    b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b)
}

/// What came of the effect, as it is reported.
#[derive(Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The status in the caller's protocol.
    pub status: i32,
    /// What the caller allows to be replayed.
    pub headers: Headers,
    /// The media type of the body.
    pub content_type: Option<String>,
    /// The result; empty where none was given.
    pub body: Payload,
    /// From then on a replay says `stale`.
    pub valid_until: Option<Time>,
}

// What its owner says of it is nobody else's: lengths alone are shown.
impl fmt::Debug for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { status, headers, content_type, body, valid_until } = self;
        let content_type = content_type.as_ref().map(String::len);
        write!(f, "Outcome({status}, {headers:?}, content type of {content_type:?} bytes, {body:?}, {valid_until:?})")
    }
}

impl Outcome {
    /// R41: whether it has an HTTP error status.
    pub(super) fn is_refusal(&self) -> bool {
        ERROR_STATUSES.contains(&self.status)
    }
}

/// HTTP's error statuses.
pub(super) const ERROR_STATUSES: std::ops::Range<i32> = 400..600;

/// The header of an outcome that the SDKs raise as `Declined`.
pub const DECLINED: &str = "semel-declined";

/// Asks to own a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimRequest {
    /// Which record.
    pub record: RecordName,
    /// What the request is: 1 to 4, each of another scheme, by ascending scheme.
    pub fingerprints: Vec<Fingerprint>,
    /// This run of the caller's handler. None: one is made up.
    pub attempt_id: Option<Uuid>,
    /// Wanted lease, ms, never 0. None: the policy's.
    pub lease_ms: Option<u32>,
    /// How long to wait where it would be `in_progress`, ms.
    pub wait_ms: u32,
    /// No effect has begun yet.
    pub staged: bool,
    /// Wanted lapse rule. None: the policy's.
    pub on_lapse: Option<LapseRule>,
    /// For whoever investigates.
    pub labels: Labels,
    /// When the caller first sent this intent.
    pub first_sent_at: Option<Time>,
    /// Wanted replay window, s.
    pub replay_s: Option<u32>,
    /// Wanted evidence window, s; not below `replay_s` where both are given.
    pub evidence_s: Option<u32>,
    /// How long after its receipt the claim may still be applied, ms, never 0. None: however long.
    pub ttl_ms: Option<u32>,
    /// How the key recovers from a failure.
    pub recovery: ClaimRecovery,
}

impl ClaimRequest {
    /// The completion that travels with this claim.
    pub(super) fn after(&self) -> Option<&OwnerRequest> {
        self.recovery.kind.step()?.after.as_deref()
    }

    pub(super) fn reads(&self) -> &[StepRead] {
        self.recovery.kind.step().map_or(&[], |of| &of.reads)
    }

    pub(super) fn has_piggyback(&self) -> bool {
        self.recovery.kind.step().is_some_and(|of| {
            of.after.is_some() || !of.reads.is_empty() || !of.labels.is_empty() || !of.reached.is_empty()
        })
    }

    /// Deducts time spent waiting for admission from the claim's time limits.
    pub(super) fn has_waited(&mut self, waited: Duration) {
        let ms = u32::try_from(waited.as_millis()).unwrap_or(u32::MAX);
        self.ttl_ms = self.ttl_ms.map(|ttl_ms| ttl_ms.saturating_sub(ms));
        self.wait_ms = self.wait_ms.saturating_sub(ms);
    }

    /// Keeps the trace that a caller's claim of a durable function came with.
    pub(crate) fn set_traceparent(&mut self, text: Option<&str>) {
        if let ClaimKind::Start(call) = &mut self.recovery.kind {
            call.traceparent = text.filter(|text| is_traceparent(text)).map(str::to_owned);
        }
    }
}

/// What a claim says about recovery and about other attempts at its request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClaimRecovery {
    /// The method. None: the policy's.
    pub on_failure: Option<OnFailure>,
    /// How long the provider remembers a key, s.
    pub resend_for_s: Option<u32>,
    /// The service that owns the record.
    pub service: Option<String>,
    /// JSON text to keep for a resolver.
    pub kept_request: Option<Payload>,
    /// The request's other identities.
    pub formerly: Vec<Former>,
    /// The attempt that the caller runs inside of.
    pub within: Option<Uuid>,
    /// Whether the caller has sent `never_retake`, and so accepts an answer that names another record.
    pub accepts_other_record: bool,
    /// When its sender created the request.
    pub created_at: Option<Time>,
    /// What it is for.
    pub kind: ClaimKind,
    /// The feature level whose rules the caller relies on, or 0.
    pub needs_level: u32,
    /// Whether the caller says that the principal is the hash of its user's id.
    pub has_hashed_id: bool,
}

impl ClaimRecovery {
    /// The options that need neither hashing nor encryption.
    pub(super) fn options(&self) -> ClaimOptions {
        let Self { on_failure, resend_for_s, .. } = *self;
        let on_failure = if self.kind.has_steps() { Some(OnFailure::Retry) } else { on_failure };
        ClaimOptions {
            on_failure,
            resend_for_s,
            // Only the log knows the policy and the record that the claim will meet, so every claim rules a retake out.
            never_retake: !planted!(HoldRetaken),
            service: self.service.clone(),
            ..Default::default()
        }
    }

    /// Whether it is the claim of a step's item.
    pub(super) fn is_item(&self) -> bool {
        matches!(self.kind, ClaimKind::Item(_))
    }

    /// Whether it is a worker's claim.
    pub(super) fn resumes(&self) -> bool {
        matches!(self.kind, ClaimKind::Resume(_))
    }

    /// Whether the caller expects that an answer may name another record.
    pub(super) fn follows_answer(&self) -> bool {
        !self.formerly.is_empty() || self.accepts_other_record
    }
}

/// Another identity of a claim's request. The fields are described in `records.proto`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Former {
    pub(crate) record: RecordName,
    pub(crate) fingerprints: Vec<Fingerprint>,
    pub(crate) reserve: bool,
    pub(crate) keep_fingerprints: bool,
    pub(crate) shared: bool,
    pub(crate) optional: bool,
    pub(crate) window_s: Option<u32>,
}

/// What a claim is for, before its names are hashed. It becomes a [`Kind`](semel_records::data::Kind).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ClaimKind {
    /// A plain key.
    #[default]
    Key,
    /// A call of a durable function, from its caller.
    Start(CallRequest),
    /// An open call, from a worker.
    Resume(CallRequest),
    /// A request with steps that is not a call.
    Unqueued,
    /// A step, with the `settles_after_ms` of its check.
    Step(Box<RequestOfStep>, Option<u32>),
    /// A step that stands for a call inside its call.
    Link(Box<RequestOfStep>, Box<LinkRequest>),
    /// A step that has items. It may ask for the finished ones that follow this place in the index.
    Each(Box<RequestOfStep>, Option<semel_core::id::KeyedHash>),
    /// An item of such a step.
    Item(Box<ItemRequest>),
}

impl ClaimKind {
    pub(super) fn call(&self) -> Option<&CallRequest> {
        if let Self::Start(call) | Self::Resume(call) = self { Some(call) } else { None }
    }

    pub(super) fn has_steps(&self) -> bool {
        matches!(self, Self::Start(_) | Self::Resume(_) | Self::Unqueued)
    }

    /// Whether it starts a call without running it.
    pub(super) fn is_detached(&self) -> bool {
        matches!(self, Self::Start(call) if call.starts)
    }

    pub(super) fn step(&self) -> Option<&RequestOfStep> {
        if let Self::Step(of, _) | Self::Link(of, _) | Self::Each(of, _) = self { Some(of) } else { None }
    }
}

/// The step that a claim is an item of. The fields are described in `records.proto`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ItemRequest {
    pub(crate) step: RecordName,
    pub(crate) fence: Fence,
    pub(crate) limit: Option<u32>,
}

/// The request that a claim is a step of. The fields are described in `records.proto`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestOfStep {
    pub(crate) record: RecordName,
    pub(crate) fence: Fence,
    pub(crate) is_optional: bool,
    pub(crate) labels: Labels,
    pub(crate) replaced_labels: Vec<Labels>,
    pub(crate) after: Option<Box<OwnerRequest>>,
    pub(crate) reads: Vec<StepRead>,
    pub(crate) reached: Vec<RecordName>,
}

/// The most reads that travel with one call.
pub(crate) const READS_MAX: usize = 16;

/// The most steps that one write reports as reached, which is all that a call can have.
pub const REACHED_MAX: usize = STEPS_MAX + LINKS_MAX;

/// A `retry` step that has run without a claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepRead {
    pub(crate) claim: ClaimRequest,
    pub(crate) end: ReadEnd,
}

/// How such a step has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReadEnd {
    Result(Outcome),
    /// It wants to run again after so many ms.
    Later(u32),
}

/// The fields are described in `records.proto`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkRequest {
    pub(crate) call: Option<RecordName>,
    pub(crate) inside: Option<RecordName>,
}

/// Whether this is the operation of links.
pub(crate) fn is_link(operation: &Operation) -> bool {
    operation.as_str() == "semel.call"
}

/// The method and path of an operation that is written like a route.
pub(crate) fn route(operation: &str) -> Option<(&str, &str)> {
    let (method, target) = operation.split_once(' ')?;
    let is_route = target.starts_with('/') && method.bytes().all(|byte| byte.is_ascii_alphabetic());
    is_route.then(|| (method, target.split('?').next().unwrap_or(target)))
}

/// The longest context of a call, bytes.
pub(crate) const CONTEXT_BYTES_MAX: usize = 8 << 10;

/// The most words in `supports`.
pub(crate) const SUPPORTS_MAX: usize = 16;

/// The fields are described in `records.proto`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallRequest {
    pub(crate) supports: Supports,
    /// Whether `supports` has `replays`, which the state machine need not know.
    pub(crate) replays: bool,
    pub(crate) context: Option<Payload>,
    pub(crate) traceparent: Option<String>,
    pub(crate) promises: bool,
    pub(crate) starts: bool,
}

/// Whether a text has the form of a W3C `traceparent`.
pub(crate) fn is_traceparent(text: &str) -> bool {
    text.split('-').map(str::len).eq([2, 32, 16, 2])
        && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f' | b'-'))
}

/// What an owner does with its record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OwnerAction {
    /// The effect is about to start.
    Begin {
        /// Extends the lease, ms, never 0.
        lease_ms: Option<u32>,
    },
    /// Extends the lease.
    Renew {
        /// To this length, ms, never 0. None: the length last granted.
        lease_ms: Option<u32>,
    },
    /// Keeps a recovery point.
    Checkpoint(Checkpoint),
    /// Reports the outcome.
    Complete(Outcome),
    /// States that no effect happened.
    Release {
        /// How the owner knows.
        evidence: Option<Statement>,
    },
    /// Doesn't know what happened.
    Suspend {
        /// What went wrong.
        reason: Option<Statement>,
    },
    /// Gave up on a request that may still take effect.
    SuspendInFlight {
        /// What went wrong.
        reason: Option<Statement>,
    },
}

impl OwnerAction {
    /// Which of them it is.
    pub fn kind(&self) -> OwnerKind {
        match self {
            OwnerAction::Begin { .. } => OwnerKind::Begin,
            OwnerAction::Renew { .. } => OwnerKind::Renew,
            OwnerAction::Checkpoint(_) => OwnerKind::Checkpoint,
            OwnerAction::Complete(_) => OwnerKind::Complete,
            OwnerAction::Release { .. } => OwnerKind::Release,
            OwnerAction::Suspend { .. } | OwnerAction::SuspendInFlight { .. } => OwnerKind::Suspend,
        }
    }
}

/// The commands of an owner, by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnerKind {
    /// Begin.
    Begin,
    /// Renew.
    Renew,
    /// Checkpoint.
    Checkpoint,
    /// Complete.
    Complete,
    /// Release.
    Release,
    /// Suspend.
    Suspend,
}

impl OwnerKind {
    /// Its row of the permission table, and its name in metrics.
    pub fn method(self) -> Method {
        match self {
            OwnerKind::Begin => Method::Begin,
            OwnerKind::Renew => Method::Renew,
            OwnerKind::Checkpoint => Method::Checkpoint,
            OwnerKind::Complete => Method::Complete,
            OwnerKind::Release => Method::Release,
            OwnerKind::Suspend => Method::Suspend,
        }
    }
}

/// A recovery point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// Its name.
    pub name: CheckpointName,
    /// Bytes of the caller's own. The policy's size limit is judged later.
    pub data: Payload,
}

/// A command of an owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnerRequest {
    /// Which record.
    pub record: RecordName,
    /// The fence of the grant.
    pub fence: Fence,
    /// What to do.
    pub action: OwnerAction,
    /// With an in-flight suspend: the handler is known to have stopped. With a release: earlier attempts are fenced off.
    pub ended: bool,
    /// With the in-flight suspend of a call: what is to become of it.
    pub ending: Option<CallEnding>,
    /// With the ending `wait`: what callers are told meanwhile.
    pub data: Option<Payload>,
    /// With the release or suspend of a call's step: when it asks to run again.
    pub delay: Option<Delay>,
    /// With a step's completion or release: its check has found this.
    pub is_checked: bool,
    /// With a completion: the attempt's claim, in case a restore has lost it.
    pub claim: Option<Box<ProvenClaim>>,
    /// With a completion or a suspend: labels to add.
    pub labels: Labels,
    /// With those of a call: the values that its labels have had since its last write, one in each entry.
    pub replaced_labels: Vec<Labels>,
    /// With the in-flight suspend of a call or of its step: only a person can help.
    pub needs_person: bool,
    /// With the completion of a transaction step: the fence of the attempt that committed its receipt.
    pub receipt_fence: Option<Fence>,
    /// With the completion of a request, or the suspend of a call: the completion of its last step.
    pub after: Option<Box<OwnerRequest>>,
    /// With either of a call: its last `retry` steps.
    pub reads: Vec<StepRead>,
    /// With either of a call: the steps that it has reached without a claim.
    pub reached: Vec<RecordName>,
}

impl OwnerRequest {
    /// A command without options.
    pub fn new(record: RecordName, fence: Fence, action: OwnerAction) -> Self {
        let labels = Labels::default();
        Self {
            record,
            fence,
            action,
            ended: false,
            ending: None,
            data: None,
            delay: None,
            is_checked: false,
            claim: None,
            labels,
            replaced_labels: Vec::new(),
            needs_person: false,
            receipt_fence: None,
            after: None,
            reads: Vec::new(),
            reached: Vec::new(),
        }
    }

    /// A completion stores its labels itself.
    pub(super) fn early_labels(&self) -> Option<&Labels> {
        Some(&self.labels).filter(|labels| !labels.is_empty() && self.action.kind() == OwnerKind::Suspend)
    }

    pub(super) fn has_piggyback(&self) -> bool {
        self.after.is_some()
            || !self.reads.is_empty()
            || !self.reached.is_empty()
            || self.early_labels().is_some()
            || !self.replaced_labels.is_empty()
    }
}

/// The claim of an attempt that reports its outcome, for a cluster that may have lost it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProvenClaim {
    /// The claim.
    pub request: ClaimRequest,
    /// The proof from its answer.
    pub proof: String,
}

/// The longest data of a wait, bytes.
pub(crate) const DATA_BYTES_MAX: usize = 16 << 10;

/// Reads a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GetRequest {
    /// Which record.
    pub record: RecordName,
    /// With the outcome, where there is one.
    pub with_outcome: bool,
}

/// One command of a batch or session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Asks to own a record.
    Claim(Box<ClaimRequest>),
    /// A command of an owner.
    Owner(Box<OwnerRequest>),
    /// Reads a record.
    Get(GetRequest),
}

impl Command {
    /// The record that it names.
    pub fn record(&self) -> &RecordName {
        match self {
            Command::Claim(claim) => &claim.record,
            Command::Owner(owner) => &owner.record,
            Command::Get(get) => &get.record,
        }
    }

    /// The call that it is.
    pub fn method(&self) -> Method {
        match self {
            Command::Claim(_) => Method::Claim,
            Command::Owner(owner) => owner.action.kind().method(),
            Command::Get(_) => Method::Get,
        }
    }
}

/// Several commands, in order: each as it would be alone. One whose shape is wrong is refused alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchRequest {
    /// At most 256.
    pub items: Vec<Result<Command, Refusal>>,
}

/// Lists records of one tenant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListRequest {
    /// None: the caller's own.
    pub tenant: Option<Tenant>,
    /// Only this principal's. None: everybody's.
    pub principal: Option<Principal>,
    /// Only in this state, never `absent`. None: all.
    pub state: Option<StateWord>,
    /// Only this operation's.
    pub operation: Option<Operation>,
    /// Only what has been in its state for longer than this, ms.
    pub older_than_ms: Option<u32>,
    /// Records a page, 1..=1,000.
    pub page_size: u32,
    /// Where the page before ended, as it was given out; not yet checked.
    pub cursor: Option<String>,
    /// Only records of these services. Empty: all.
    pub services: Vec<String>,
    /// Only the records that need a person.
    pub needs_person: bool,
}

/// Takes up an indeterminate record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvestigateRequest {
    /// Which record.
    pub record: RecordName,
    /// How long nobody else may resolve it, ms, never 0.
    pub lease_ms: Option<u32>,
    /// Who looks into it.
    pub actor: Option<Actor>,
    /// Only if the record still has this version.
    pub version: Option<Position>,
    /// What an automatic resolver adds.
    pub resolver: ResolverOptions,
}

/// Most downstream keys in one request.
pub const OPEN_KEYS_MAX: usize = 1000;

/// Asks which of these downstream keys belong to an open record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenKeysRequest(pub Vec<String>);

/// What a reconciler found out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The effect happened, with this outcome.
    Completed(Outcome),
    /// It happened as an earlier verdict on this step said, but with this outcome.
    Corrected(Outcome),
    /// It did not happen and will not.
    NoEffect,
    /// Not known yet.
    Unknown {
        /// When to look again.
        check_again_at: Time,
    },
}

/// Settles an indeterminate record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolveRequest {
    /// Which record.
    pub record: RecordName,
    /// The version that the reconciler looked at.
    pub version: Position,
    /// What was found out.
    pub verdict: Verdict,
    /// Who found out.
    pub actor: Option<Actor>,
    /// How that is known.
    pub evidence: Statement,
    /// The same again gets the first answer. None: one is made up.
    pub request_id: Option<Uuid>,
    /// What an automatic resolver adds.
    pub resolver: ResolverOptions,
    /// With the outcome of a transaction step: the fence of the attempt that committed its receipt.
    pub receipt_fence: Option<Fence>,
}

/// Erases an outcome early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForgetRequest {
    /// Which record.
    pub record: RecordName,
    /// Why.
    pub reason: Option<Statement>,
}

/// Asks what happened to a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryRequest {
    /// Which record.
    pub record: RecordName,
    /// Events a page, 1..=1,000.
    pub page_size: u32,
    /// Where the page before ended, as it was given out; not yet checked.
    pub cursor: Option<String>,
}

/// Asks for the indeterminate records and every change of that set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchRequest {
    /// None: the caller's own.
    pub tenant: Option<Tenant>,
    /// Only this operation's.
    pub operation: Option<Operation>,
    /// Goes on after this position. None: begins with the whole set.
    pub from_index: Option<Position>,
}

/// Reads a policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GetPolicyRequest {
    /// None: the caller's own.
    pub tenant: Option<Tenant>,
    /// None: the tenant's own policy.
    pub operation: Option<Operation>,
}

/// Changes a policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetPolicyRequest {
    /// None: the caller's own.
    pub tenant: Option<Tenant>,
    /// None: the tenant's own policy.
    pub operation: Option<Operation>,
    /// The fields that change, each within what any policy can allow.
    pub patch: PolicyPatch,
    /// The recovery settings that change.
    pub recovery: RecoveryPatch,
}

/// Reads an audit chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditRequest {
    /// None: the caller's own; of whoever may read all, the cluster's.
    pub tenant: Option<Tenant>,
    /// The first row wanted. Rows that are past their time are left out.
    pub from_seq: u64,
    /// Rows a page, 1..=1,000.
    pub page_size: u32,
}

/// Makes a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateTokenRequest {
    /// None: the caller's own; of whoever may make tokens for all tenants, the cluster's.
    pub tenant: Option<Tenant>,
    /// Patterns of operations.
    pub operations: Operations,
    /// What it may.
    pub permissions: Permissions,
    /// Until when it is good.
    pub lasts: Lasts,
    /// For people.
    pub note: Option<Statement>,
    /// The token, where the caller has drawn it.
    pub token: Option<TokenText>,
}

/// How long a token is good.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lasts {
    /// So long from now, s.
    For(u32),
    /// Until then.
    Until(Time),
}

/// Lists tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListTokensRequest {
    /// None: the caller's own, or all.
    pub tenant: Option<Tenant>,
    /// Tokens a page, 1..=1,000.
    pub page_size: u32,
    /// Where the page before ended, as it was given out; not yet checked.
    pub cursor: Option<String>,
}

/// Ends a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevokeTokenRequest {
    /// Which.
    pub token_id: [u8; 10],
    /// Why.
    pub reason: Statement,
}
