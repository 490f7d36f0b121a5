//! What the application has said to the store, and what the store has left open.

use serde_json::{Value, json};
use tokio::time::Instant;

/// The word before the store's reason for holding a diverged call, which an SDK repeats when it suspends the call.
pub(super) const DIVERGED: &str = "diverged: ";
/// The header that marks an outcome as a refusal.
pub(super) const DECLINED: &str = "semel-declined";

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Record {
    pub tenant: String,
    pub principal: String,
    pub operation: String,
    pub key: String,
}

impl Record {
    pub(super) fn new(tenant: &str, principal: &str, operation: &str, key: &str) -> Self {
        let tenant = if tenant.is_empty() { "default" } else { tenant };
        Self { tenant: tenant.into(), principal: principal.into(), operation: operation.into(), key: key.into() }
    }

    pub(super) fn from_json(id: &Value) -> Option<Self> {
        let text = |name| id[name].as_str().unwrap_or_default();
        id.is_object().then(|| Self::new(text("tenant"), text("principal"), text("operation"), text("key")))
    }

    pub(super) fn to_json(&self) -> Value {
        let Self { tenant, principal, operation, key } = self;
        json!({ "tenant": tenant, "principal": principal, "operation": operation, "key": key })
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Answer {
    /// A claim's answer, an error's code, or `ok`.
    pub word: String,
    pub on_failure: Option<String>,
    pub has_steps: bool,
    pub is_durable: bool,
    /// The grant needs no report.
    pub is_nested: bool,
    /// The store's reason, if it holds the request as diverged.
    pub divergence: Option<String>,
    pub lease_ms: Option<u64>,
    /// The call waits for an outcome.
    pub is_waiting: bool,
    /// The step's check runs in place of its function.
    pub check: Option<Check>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Check {
    /// By the store's clock, the time until "not found" counts.
    pub settles_in_ms: u64,
    /// The relay has told the SDK that it is too early, because the provider's look-up may still lag in real time.
    pub is_held_back: bool,
}

/// What a call says about steps and failures.
#[derive(Clone, Debug, Default)]
pub(super) struct Details {
    /// The request, if this claims a step.
    pub step_of: Option<Record>,
    pub is_optional: bool,
    /// The step whose result travels with this call.
    pub after: Option<Record>,
    /// Why an attempt has failed.
    pub reason: Option<String>,
    /// It claims a call of a durable function.
    pub is_durable: bool,
    /// Whether its own outcome, and whether that of `after`, is a refusal.
    pub is_refusal: bool,
    pub carries_refusal: bool,
    /// Its record was not claimed as a step.
    pub is_of_request: bool,
    pub settles_after_ms: Option<u64>,
    /// The delay of a step that waits, and the pause that a provider has asked for.
    pub later_ms: Option<u64>,
    pub retry_after_ms: Option<u64>,
    /// What a waiting call tells its callers, as JSON.
    pub data: Option<String>,
}

#[derive(Clone, Debug)]
pub(super) struct Call {
    pub at: Instant,
    /// As in the HTTP API, such as `claim`.
    pub name: String,
    /// A batch has none.
    pub record: Option<Record>,
    pub details: Details,
    /// `None` if it never reached the node.
    pub answer: Option<Answer>,
}

impl Call {
    pub(super) fn operation(&self) -> &str {
        self.record.as_ref().map_or("", |record| &record.operation)
    }

    pub(super) fn got(&self, word: &str) -> bool {
        self.answer.as_ref().is_some_and(|answer| answer.word == word)
    }

    pub(super) fn grant(&self) -> Option<&Answer> {
        self.answer.as_ref().filter(|answer| answer.word == "new")
    }

    /// Whether it starts an attempt of a request with steps.
    pub(super) fn starts_attempt(&self) -> bool {
        self.details.step_of.is_none() && self.grant().is_some_and(|grant| grant.has_steps)
    }

    /// Whether it claims a call of a durable function that has no outcome yet.
    pub(super) fn opens_a_call(&self) -> bool {
        self.details.is_durable && ["new", "in_progress", "indeterminate"].iter().any(|word| self.got(word))
    }

    pub(super) fn is_step_claim(&self) -> bool {
        self.details.step_of.is_some()
    }

    pub(super) fn check(&self) -> Option<Check> {
        self.grant()?.check
    }

    /// Whether it records the outcome of a request.
    pub(super) fn is_final(&self) -> bool {
        self.name == "complete" && self.details.is_of_request && self.got("ok")
    }

    /// Whether it records a refusal of a step or a request.
    pub(super) fn reports_refusal(&self) -> bool {
        self.details.is_refusal || self.details.carries_refusal
    }

    /// Whether it records the result of what `claim` has started.
    pub(super) fn completes(&self, claim: &Self) -> bool {
        self.ends(claim) && !self.is_failure()
    }

    pub(super) fn is_failure(&self) -> bool {
        matches!(&*self.name, "release" | "suspend")
    }

    /// Whether it reports the end of what `claim` has started.
    pub(super) fn ends(&self, claim: &Self) -> bool {
        let is_report = self.name == "complete" || self.is_failure();
        claim.record.is_some() && ((is_report && self.record == claim.record) || self.details.after == claim.record)
    }

    /// How the attempt has left the path of an earlier one, as the store or the SDK says.
    pub(super) fn divergence(&self) -> Option<&str> {
        let skipped = self.details.reason.as_deref().filter(|reason| reason.starts_with(DIVERGED));
        skipped.or_else(|| self.answer.as_ref()?.divergence.as_deref())
    }

    pub(super) fn describe(&self) -> String {
        let answer = self.answer.as_ref().map_or("not answered", |answer| &answer.word);
        let after = self.details.after.as_ref().map(|step| format!("complete {} and ", step.operation));
        format!("store: {}{} {} → {answer}", after.unwrap_or_default(), self.name, self.operation())
    }
}

/// Whether a call of a durable function had begun and had no outcome at that moment.
pub(super) fn is_any_open(calls: &[Call], moment: Instant) -> bool {
    let earlier = || calls.iter().take_while(|call| call.at < moment);
    let has_outcome =
        |claim: &Call| earlier().any(|call| call.record == claim.record && (call.is_final() || call.got("completed")));
    earlier().any(|claim| claim.opens_a_call() && !has_outcome(claim))
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Side {
    /// The node has not got the call.
    Before,
    /// The node has applied the call, and the caller has not got the answer.
    After,
}

/// One call of a request: the `nth` with this name, and with this operation if one is given.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Point {
    pub name: String,
    pub operation: Option<String>,
    pub nth: usize,
}

impl Point {
    pub(super) fn is_like(&self, call: &Call) -> bool {
        self.name == call.name && self.operation.as_ref().is_none_or(|operation| operation == call.operation())
    }
}

/// A record whose outcome is unknown.
pub(super) struct Unsettled {
    pub record: Record,
    /// False if the next attempt may run.
    pub is_held: bool,
    pub has_steps: bool,
    pub is_step: bool,
    pub is_diverged: bool,
    pub reason: String,
}
