//! API error codes, which Semel calls refusals. One table gives each code's gRPC status, HTTP status, whether a retry
//! can help, and whether the command may have been applied.

use std::{borrow::Cow, fmt};

use crate::{
    id::{NodeId, Position, Uuid},
    json::FieldError,
};

/// Whether the refused command may have been applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It was not applied, and never will be.
    None,
    /// It may have been applied, or may still be.
    Unknown,
}

impl Effect {
    /// The word on the wire.
    pub fn as_str(self) -> &'static str {
        match self {
            Effect::None => "none",
            Effect::Unknown => "unknown",
        }
    }
}

macro_rules! table {
    ($($(#[$doc:meta])* $Code:ident $text:literal $grpc:ident $http:literal $retryable:literal $effect:ident $title:literal;)*) => {
        /// Why a request was refused. The table has no default arm: a new code must fill every column.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Code { $($(#[$doc])* $Code,)* }

        impl Code {
            /// Every code, in the table's order.
            pub const ALL: &'static [Code] = &[$(Code::$Code,)*];

            /// The code on the wire.
            pub fn as_str(self) -> &'static str {
                match self { $(Code::$Code => $text,)* }
            }

            /// The code of this name.
            pub fn parse(text: &str) -> Option<Self> {
                match text { $($text => Some(Code::$Code),)* _ => None }
            }

            /// The gRPC status.
            pub fn grpc(self) -> tonic::Code {
                match self { $(Code::$Code => tonic::Code::$grpc,)* }
            }

            /// The HTTP status.
            pub fn http(self) -> u16 {
                match self { $(Code::$Code => $http,)* }
            }

            /// Whether the same request can succeed later.
            pub fn retryable(self) -> bool {
                match self { $(Code::$Code => $retryable,)* }
            }

            /// Whether the command may have been applied.
            pub fn effect(self) -> Effect {
                match self { $(Code::$Code => Effect::$effect,)* }
            }

            /// A short title for people, the same for every occurrence.
            pub fn title(self) -> &'static str {
                match self { $(Code::$Code => $title,)* }
            }
        }
    };
}

table! {
    /// The request is malformed, or has an unknown or overlong field.
    InvalidArgument "invalid_argument" InvalidArgument 400 false None "The request is malformed";
    /// No valid credential.
    Unauthenticated "unauthenticated" Unauthenticated 401 false None "A valid credential is required";
    /// The credential doesn't cover this tenant, operation or permission.
    Forbidden "forbidden" PermissionDenied 403 false None "The credential does not allow this";
    /// Nothing is recorded under this identity, or no such route.
    NotFound "not_found" NotFound 404 false None "Not found";
    /// The route doesn't support this method.
    MethodNotAllowed "method_not_allowed" Unimplemented 405 false None "Method not allowed";
    /// The fence is not the current one.
    StaleFence "stale_fence" FailedPrecondition 409 false None "The fence is not the current one";
    /// The lease ran out before the command.
    LeaseLapsed "lease_lapsed" FailedPrecondition 409 false None "The lease has lapsed";
    /// A completed outcome never changes.
    OutcomeImmutable "outcome_immutable" FailedPrecondition 409 false None "A different outcome is already recorded";
    /// The record's state does not allow the command.
    WrongState "wrong_state" FailedPrecondition 409 false None "The state does not allow this";
    /// The record changed since the version that was named.
    VersionChanged "version_changed" FailedPrecondition 409 false None "The record has changed";
    /// A `no_effect` verdict came before the lease's deadline plus `effect_ms_max`. The owner may only be paused.
    OwnerMayAct "owner_may_act" FailedPrecondition 409 true None "The owner may still act";
    /// The outcome is larger than the policy allows.
    OutcomeTooLarge "outcome_too_large" InvalidArgument 413 false None "The outcome is too large";
    /// The request is larger than the limit.
    RequestTooLarge "request_too_large" InvalidArgument 413 false None "The request is too large";
    /// A quota of the tenant or operation is used up.
    QuotaExceeded "quota_exceeded" ResourceExhausted 429 true None "Quota exceeded";
    /// Too many requests.
    RateLimited "rate_limited" ResourceExhausted 429 true None "Too many requests";
    /// The command was not proposed, for example because there is no leader.
    Unavailable "unavailable" Unavailable 503 true None "Service unavailable";
    /// The command was proposed, but its result is unknown.
    ResultUnknown "result_unknown" DeadlineExceeded 504 true Unknown "The result is not known";
    /// A fault of the service.
    Internal "internal" Internal 500 false Unknown "Internal error";

    // Codes that only the proxy and the middleware return.

    /// The route requires a key, and the request has none.
    KeyMissing "key_missing" InvalidArgument 400 false None "Idempotency-Key is missing";
    /// The key's header has an invalid value.
    KeyInvalid "key_invalid" InvalidArgument 400 false None "Idempotency-Key is not valid";
    /// The key was used for a different request.
    KeyReused "key_reused" FailedPrecondition 422 false None "Idempotency-Key is already used";
    /// Another request with this key is running.
    InProgress "in_progress" Aborted 409 true Unknown "A request is outstanding for this Idempotency-Key";
    /// Nobody knows whether the first request with the key had its effect.
    OutcomeIndeterminate "outcome_indeterminate" Aborted 409 true Unknown "The outcome is not known";
    /// The request was completed, but its replay window has ended.
    KeyExpired "key_expired" FailedPrecondition 410 false Unknown "Idempotency-Key has expired";
    /// The request was completed, but its response's body was not stored.
    OutcomeNotStored "outcome_not_stored" FailedPrecondition 409 false Unknown "The outcome was not stored";
    /// The store that remembers keys can't be reached.
    StoreUnavailable "store_unavailable" Unavailable 503 true None "The idempotency store is unavailable";
    /// The body of a request with a key exceeds the route's limit.
    BodyTooLarge "body_too_large" InvalidArgument 413 false None "The request's body is too large";
    /// No connection to the upstream could be opened.
    UpstreamUnreachable "upstream_unreachable" Unavailable 502 true None "The upstream can't be reached";
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

macro_rules! obstacles {
    ($($(#[$doc:meta])* $Obstacle:ident $word:literal;)*) => {
        /// The specific cause of a refusal, for Semel's own code to tell apart refusals that share a [`Code`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Obstacle { $($(#[$doc])* $Obstacle,)* }

        impl Obstacle {
            /// Its name in an answer of the admin port's `/readyz`.
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$Obstacle => $word,)* }
            }

            /// The obstacle of this name.
            pub fn parse(word: &str) -> Option<Self> {
                match word { $($word => Some(Self::$Obstacle),)* _ => None }
            }
        }
    };
}

obstacles! {
    // Found by the state machine.

    /// R22: the claim was addressed to another record than the one that its identities resolve to. Nothing has changed.
    Moved "moved";
    /// The step may not start yet, but steps that run concurrently with it may still be reached.
    Waits "waits";
    /// R45: a step of an earlier attempt was not reached.
    Diverged "diverged";
    /// R47: the step has failed, and the handler has continued without it.
    Passed "passed";
    /// R50: an operator has stopped the call.
    Stopped "stopped";
    /// R50: an operator's `continue` would skip steps that may have acted.
    SkipsEffects "skips_effects";

    // Found by a node.

    /// The call would delay the others that share its request, so the client should send it alone.
    DelaysOthers "delays_others";
    /// After a long stop, the cluster waits for an operator to confirm the time.
    TimeUnconfirmed "time_unconfirmed";
    /// The node is reading its backup, to learn whether its disk is an old copy.
    CheckingBackup "checking_backup";
    /// Claims wait until the backup can be read, or until an operator resumes them.
    WaitsForBackup "waits_for_backup";
    /// The node's last write is damaged, and only another voter can show whether it was acknowledged.
    LogCut "log_cut";
    /// Under `raft.wait_for_all_members`, the node waits for every voter.
    WaitsForVoters "waits_for_voters";
    /// A voter keeps the cluster below the feature level that it needs before it serves requests.
    WaitsForLevel "waits_for_level";
    /// The node has not yet applied what the leader has committed.
    BehindLeader "behind_leader";
}

/// The detail of the refusal for too many wrong credentials from an address. The proxy counts it apart from other rate
/// limits.
pub const TOO_MANY_FAILED_LOGINS: &str =
    "too many failed authentication attempts from this address; valid credentials are still accepted";

/// A request that was refused, and why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {detail}")]
pub struct Refusal {
    /// The error code.
    pub code: Code,
    /// What is wrong and what to do, for people. Names fields, never quotes their values.
    pub detail: Cow<'static, str>,
    /// The specific cause, if Semel itself acts on it. Clients don't receive it.
    pub obstacle: Option<Obstacle>,
    /// How long to wait before a retry, ms.
    pub retry_after_ms: Option<u64>,
    /// The position at which the state machine refused the command, if it got that far.
    pub index: Option<Position>,
    /// The claim's attempt id, so that a retry after `result_unknown` can name it.
    pub attempt_id: Option<Uuid>,
    /// The current leader, if this node would have to forward the request and was told not to.
    pub leader: Option<Box<Leader>>,
}

/// The node that leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// Its node id.
    pub id: NodeId,
    /// Its address for clients: `http://HOST:PORT`.
    pub endpoint: String,
}

impl Refusal {
    /// A refusal without a time to retry after.
    pub fn new(code: Code, detail: impl Into<Cow<'static, str>>) -> Self {
        let detail = detail.into();
        Self { code, detail, obstacle: None, retry_after_ms: None, index: None, attempt_id: None, leader: None }
    }

    /// `invalid_argument` with this detail.
    pub fn invalid(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Code::InvalidArgument, detail)
    }

    /// Sets the specific cause.
    pub fn because(self, obstacle: Obstacle) -> Self {
        Self { obstacle: Some(obstacle), ..self }
    }

    /// Whether this is its cause.
    pub fn is(&self, obstacle: Obstacle) -> bool {
        self.obstacle == Some(obstacle)
    }

    /// Sets the delay before a retry, ms.
    pub fn retry_after_ms(mut self, ms: u64) -> Self {
        self.retry_after_ms = Some(ms);
        self
    }
}

impl From<FieldError> for Refusal {
    fn from(error: FieldError) -> Self {
        Refusal::invalid(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_has_one_name() {
        for code in Code::ALL {
            assert_eq!(Code::parse(code.as_str()), Some(*code));
        }
        assert_eq!(Code::parse("no_such_code"), None);
    }

    #[test]
    fn only_unknown_results_and_codes_about_an_earlier_request_have_effect_unknown() {
        for code in Code::ALL {
            let unlearnt = matches!(code, Code::ResultUnknown | Code::Internal);
            // These describe the key's first request, which may have had its effect whatever happens to this one.
            let of_another = matches!(
                code,
                Code::InProgress | Code::OutcomeIndeterminate | Code::KeyExpired | Code::OutcomeNotStored
            );
            let unknown = unlearnt || of_another;
            assert_eq!(code.effect() == Effect::Unknown, unknown, "{code}");
        }
    }
}
