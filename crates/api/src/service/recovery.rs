//! The recovery parts of requests and answers. The rules are in [`semel_records::rules::key::repeat`].

use semel_core::{
    id::{Position, RecordId, Time, Uuid},
    planted,
};
use semel_records::{
    data::{ClaimOptions, OnFailure, Runner, Terms},
    rules::key::repeat::Outlook,
};

use super::{
    former::Former,
    freeing::Freeing,
    progress::{CallRequest, Check, StoredCall},
    request::{ClaimRequest, Labels, Payload},
    steps::{RequestOfStep, Step},
    triage::Triage,
    waiting::Waiting,
};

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
    /// Whether its effects are steps.
    pub has_steps: bool,
    /// The request that it is a step of.
    pub step_of: Option<Box<RequestOfStep>>,
    /// For a durable function: who runs the attempt.
    pub runner: Option<Runner>,
    /// For a durable function: its context, and what its attempt supports.
    pub call: CallRequest,
    /// The feature level whose rules the caller relies on, or 0.
    pub needs_level: u32,
}

impl ClaimRecovery {
    /// The options that need neither hashing nor encryption.
    pub(super) fn options(&self) -> ClaimOptions {
        let Self { on_failure, resend_for_s, has_steps, runner, .. } = *self;
        let on_failure = if has_steps { Some(OnFailure::Retry) } else { on_failure };
        ClaimOptions {
            on_failure,
            resend_for_s,
            // Only the log knows the policy and the record that the claim will meet, so every claim rules a retake out.
            never_retake: !planted!(HoldRetaken),
            has_steps,
            runner,
            service: self.service.clone(),
            ..Default::default()
        }
    }

    /// Whether it is a worker's claim.
    pub(super) fn resumes(&self) -> bool {
        self.runner == Some(Runner::Worker)
    }

    /// Whether the caller expects that an answer may name another record.
    pub(super) fn follows_answer(&self) -> bool {
        !self.formerly.is_empty() || self.accepts_other_record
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

/// What a claim's answer says about earlier and enclosing attempts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AnswerRecovery {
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
    /// The feature level of a call's grant or promise, from 8 on.
    pub feature_level: Option<u32>,
    /// What a further attempt at a call runs on.
    pub stored: Option<Box<StoredCall>>,
    /// Set if the step's check must run first.
    pub check: Option<Check>,
    /// Set if the call waits for an outcome.
    pub waiting: Option<Box<Waiting>>,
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
    /// Set for a call or a step that waits for an outcome.
    pub waiting: Option<Waiting>,
    pub(crate) freeing: Freeing,
    pub(crate) triage: Triage,
}

/// Whether a record is a transaction step, whose outcome should come with `receipt_fence`.
pub(super) fn wants_receipt_fence(terms: &Terms) -> bool {
    terms.is_step() && terms.recovery.is_some_and(|recovery| recovery.on_failure == OnFailure::Receipt)
}

/// Most downstream keys in one request.
pub const OPEN_KEYS_MAX: usize = 1000;

/// Asks which of these downstream keys belong to an open record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenKeysRequest(pub Vec<String>);

/// The downstream keys that belong to an open record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenKeysAnswer {
    /// In the order of the request.
    pub open: Vec<String>,
    /// The position at which the scan started.
    pub index: Position,
}
