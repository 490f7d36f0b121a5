//! Why a call did not get its answer.

use std::error::Error as _;

use semel_core::{
    id::{ClusterId, Position, Uuid},
    refusal::{Code, Effect, Leader, Refusal},
};
use semel_proto::v1;
use tonic_types::StatusExt;

use super::outcome::Outcome;

/// Why a call failed. [`effect`](Error::effect) says whether the command may have been applied anyway, and
/// [`retryable`](Error::retryable) whether it may succeed later.
///
/// What a claim *found* (`completed`, `conflict`, …) is an answer and never an error.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The service refused the command.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The service refused the command with a code that this version doesn't know, or for a token that has since been renewed.
    #[error("{code}: {detail}")]
    RefusedOtherwise {
        /// The code on the wire.
        code: String,
        /// What is wrong, for people.
        detail: String,
        /// Whether the command may still take place.
        effect: Effect,
        /// Whether the same command may succeed later.
        retryable: bool,
    },
    /// No connection could be made. The command was not sent.
    #[error("could not connect to Semel at {endpoint}: {detail}")]
    Unreachable {
        /// The endpoint tried last.
        endpoint: String,
        /// Why.
        detail: String,
    },
    /// The last try was refused, but an earlier one may have been applied.
    #[error("{refusal} (an earlier try may have been applied: {earlier})")]
    RefusedAtLast {
        /// The refusal.
        refusal: Box<Error>,
        /// What became of the earlier try.
        earlier: Box<Error>,
    },
    /// The command was sent, and the connection ended before its answer.
    #[error("the connection to {endpoint} closed before the response, so the call may have been applied: {detail}")]
    Lost {
        /// The endpoint.
        endpoint: String,
        /// Why.
        detail: String,
    },
    /// The command was sent, and no answer came in time.
    #[error("Semel did not respond within {waited_ms} ms; the call may have been applied")]
    TimedOut {
        /// How long the answer was waited for.
        waited_ms: u64,
    },
    /// A different cluster answered, possibly a restore of the known one. Calls fail until
    /// [`Client::trust_cluster`](crate::Client::trust_cluster) is called.
    #[error(
        "the cluster id changed from {known} to {found}; check the endpoint, or after a restore restart this process, set follow_restores or call Client::trust_cluster"
    )]
    ClusterChanged {
        /// The cluster that the client knows.
        known: ClusterId,
        /// The cluster that answered.
        found: ClusterId,
    },
    /// Too little of the lease is left, by the owner's own clock, to start an effect.
    #[error("the lease has ended or is about to, so the effect must not start; retry, or use a longer lease")]
    LeaseSpent,
    /// The handler said [`Verdict::no_effect`](crate::Verdict::no_effect): the same request may run again.
    #[error("nothing happened: {reason}")]
    NoEffect {
        /// The evidence that the handler gave.
        reason: String,
    },
    /// The effect happened, but its outcome is not recorded. Unless the server refused it, the client keeps reporting it
    /// in the background, and a retry gets the replay. See [`is_queued`](Error::is_queued).
    #[error("the effect happened, but its outcome could not be recorded: {source}")]
    Unrecorded {
        /// The handler's outcome.
        outcome: Box<Outcome>,
        /// Why it could not be recorded.
        source: Box<Error>,
    },
    /// A step of a durable function has no result yet: it waits for its outcome, or its commit was not confirmed.
    #[error("the request has not finished all its steps: {reason}")]
    #[non_exhaustive]
    Unfinished {
        /// Why.
        reason: String,
    },
    /// The key was [cancelled](crate::Operation::cancel) after its claim was granted, and before any effect.
    #[error("the key was cancelled; its request has not run and never will")]
    Cancelled,
    /// [`Client::close`](crate::Client::close) was called.
    #[error("the client is closed")]
    Closed,
    /// A setting is invalid.
    #[error("{option}: {problem}")]
    Configuration {
        /// The option.
        option: &'static str,
        /// What is wrong with it and what to do.
        problem: String,
    },
    /// The server's response does not match the command.
    #[error("unexpected response from the server (missing: {missing})")]
    Protocol {
        /// What was missing.
        missing: &'static str,
    },
}

impl Error {
    /// The API error code, if the server refused the command.
    pub fn code(&self) -> Option<Code> {
        match self {
            Error::Refused(refusal) => Some(refusal.code),
            Error::Unrecorded { source, .. } => source.code(),
            Error::RefusedAtLast { refusal, .. } => refusal.code(),
            _ => None,
        }
    }

    /// The error in one word, for telemetry.
    pub(crate) fn label(&self) -> &'static str {
        self.code().map(Code::as_str).unwrap_or(match self {
            Error::Unreachable { .. } | Error::Lost { .. } | Error::TimedOut { .. } => "unavailable",
            Error::ClusterChanged { .. } => "cluster_changed",
            Error::LeaseSpent => "lease_lapsed",
            Error::Cancelled => "expired",
            Error::Closed => "closed",
            Error::Configuration { .. } => "configuration",
            _ => "error",
        })
    }

    /// Whether the command may have been applied, or may still be. Never `None` for [`Unrecorded`](Error::Unrecorded),
    /// where the operation did take effect.
    pub fn effect(&self) -> Effect {
        match self {
            Error::Refused(refusal) => refusal.code.effect(),
            Error::RefusedOtherwise { effect, .. } => *effect,
            Error::Unreachable { .. }
            | Error::LeaseSpent
            | Error::NoEffect { .. }
            | Error::Cancelled
            | Error::Closed
            | Error::Configuration { .. } => Effect::None,
            Error::Lost { .. }
            | Error::TimedOut { .. }
            | Error::ClusterChanged { .. }
            | Error::RefusedAtLast { .. }
            | Error::Unrecorded { .. }
            | Error::Unfinished { .. }
            | Error::Protocol { .. } => Effect::Unknown,
        }
    }

    /// Whether the same command, with the same attempt id or fence, may succeed later.
    pub fn retryable(&self) -> bool {
        match self {
            Error::Refused(refusal) => refusal.code.retryable(),
            Error::RefusedOtherwise { retryable, .. } => *retryable,
            Error::Unreachable { .. }
            | Error::Lost { .. }
            | Error::TimedOut { .. }
            | Error::NoEffect { .. }
            | Error::Unfinished { .. } => true,
            Error::RefusedAtLast { refusal, .. } => refusal.retryable(),
            Error::ClusterChanged { .. }
            | Error::LeaseSpent
            | Error::Unrecorded { .. }
            | Error::Cancelled
            | Error::Closed
            | Error::Configuration { .. }
            | Error::Protocol { .. } => false,
        }
    }

    /// Whether this is an [`Unrecorded`](Error::Unrecorded) outcome that the client is still reporting.
    pub fn is_queued(&self) -> bool {
        matches!(self, Error::Unrecorded { source, .. } if !source.is_final())
    }

    /// Whether the server will never take this report. A refused token or cluster id can still be put right.
    pub(crate) fn is_final(&self) -> bool {
        use Code::{InvalidArgument, NotFound, OutcomeTooLarge, RequestTooLarge};
        match self {
            Error::Cancelled => true,
            Error::RefusedAtLast { refusal, .. } => refusal.is_final(),
            Error::RefusedOtherwise { retryable, effect, .. } => !retryable && *effect == Effect::None,
            _ => {
                self.ends_ownership()
                    || matches!(self.code(), Some(InvalidArgument | NotFound | OutcomeTooLarge | RequestTooLarge))
            }
        }
    }

    /// How long the server asks you to wait before a retry, in milliseconds.
    pub fn retry_after_ms(&self) -> Option<u64> {
        match self {
            Error::Refused(refusal) => refusal.retry_after_ms,
            Error::RefusedAtLast { refusal, .. } => refusal.retry_after_ms(),
            _ => None,
        }
    }

    /// Whether a recovery setting was refused. The request itself is not at fault then.
    #[doc(hidden)]
    pub fn is_refused_setting(&self) -> bool {
        match self {
            Error::Refused(refusal) => refusal.code == Code::InvalidArgument && refusal.detail.contains("resend_for_s"),
            Error::RefusedAtLast { refusal, .. } => refusal.is_refused_setting(),
            _ => false,
        }
    }

    pub(crate) fn setting(option: &'static str, problem: impl Into<String>) -> Self {
        Error::Configuration { option, problem: problem.into() }
    }

    /// Who leads, where a node named it instead of forwarding: the command was not proposed.
    pub(crate) fn leader(&self) -> Option<&Leader> {
        match self {
            Error::Refused(refusal) => refusal.leader.as_deref(),
            _ => None,
        }
    }

    /// Whether another node may do better: this one can't be reached, is cut off, or is in no cluster.
    pub(crate) fn blames_node(&self) -> bool {
        matches!(self, Error::Unreachable { .. } | Error::Lost { .. }) || self.code() == Some(Code::Unavailable)
    }

    /// Whether the client repeats the command by itself. `owner_may_act` is left to the caller: by the time that it
    /// may be repeated, the evidence that it carries is old, and has to be gathered again.
    pub(crate) fn repeats_by_itself(&self) -> bool {
        self.retryable() && self.code() != Some(Code::OwnerMayAct)
    }

    /// Whether the refusal means that the owner is none any more.
    pub(crate) fn ends_ownership(&self) -> bool {
        matches!(self.code(), Some(Code::StaleFence | Code::LeaseLapsed | Code::WrongState | Code::OutcomeImmutable))
    }

    /// This refusal, where the outcome of an earlier try of the same command stayed open: it speaks for the last try alone.
    pub(crate) fn after(self, earlier: Option<Error>) -> Self {
        match earlier {
            Some(earlier) if self.effect() == Effect::None => {
                Error::RefusedAtLast { refusal: Box::new(self), earlier: Box::new(earlier) }
            }
            _ => self,
        }
    }

    pub(crate) fn of_refused(refused: v1::Refused) -> Self {
        let effect = if refused.effect == i32::from(v1::Effect::None) { Effect::None } else { Effect::Unknown };
        match Code::parse(&refused.code) {
            Some(code) => Error::Refused(Refusal {
                code,
                detail: refused.detail.into(),
                obstacle: None,
                retry_after_ms: refused.retry_after_ms.map(u64::from),
                index: refused.index.map(Position),
                attempt_id: refused.attempt_id.as_deref().and_then(Uuid::parse_hyphenated),
                leader: refused.leader.map(|leader| Box::new(Leader { id: leader.id, endpoint: leader.endpoint })),
            }),
            None => Error::RefusedOtherwise {
                code: refused.code,
                detail: refused.detail,
                effect,
                retryable: refused.retryable,
            },
        }
    }

    /// What a status says. One without our own details comes from the transport or something in between: then only
    /// a failed connect, or a status that is given before any work, means that nothing was done.
    pub(crate) fn of_status(status: &tonic::Status, endpoint: &str) -> Self {
        if let Some(info) = status.get_details_error_info().filter(|info| info.domain == ERROR_DOMAIN) {
            return Error::of_refused(refused_of_info(info, status));
        }
        if never_sent(status) {
            return Error::Unreachable { endpoint: endpoint.to_owned(), detail: cause_of(status) };
        }
        let code = match status.code() {
            tonic::Code::InvalidArgument => Code::InvalidArgument,
            tonic::Code::Unauthenticated => Code::Unauthenticated,
            tonic::Code::PermissionDenied => Code::Forbidden,
            tonic::Code::Unimplemented => Code::MethodNotAllowed,
            _ => return Error::Lost { endpoint: endpoint.to_owned(), detail: cause_of(status) },
        };
        Error::Refused(Refusal::new(code, status.message().to_owned()))
    }
}

/// The `domain` of our own error details.
pub(crate) const ERROR_DOMAIN: &str = "semel";

fn refused_of_info(mut info: tonic_types::ErrorInfo, status: &tonic::Status) -> v1::Refused {
    let known = Code::parse(&info.reason);
    let effect = match known.map(Code::effect) {
        Some(Effect::None) => v1::Effect::None,
        Some(Effect::Unknown) => v1::Effect::Unknown,
        None if info.metadata.get("effect").is_some_and(|effect| effect == "none") => v1::Effect::None,
        None => v1::Effect::Unknown,
    };
    let delay = status.get_details_retry_info().and_then(|info| info.retry_delay);
    v1::Refused {
        code: info.reason,
        detail: status.message().to_owned(),
        retryable: known.map_or(delay.is_some(), Code::retryable),
        effect: effect.into(),
        retry_after_ms: delay.map(|delay| u32::try_from(delay.as_millis()).unwrap_or(u32::MAX)),
        attempt_id: info.metadata.remove("attempt_id"),
        index: info.metadata.get("index").and_then(|index| semel_core::id::parse_decimal(index)),
        leader: leader_of(&mut info.metadata),
    }
}

fn leader_of(metadata: &mut std::collections::HashMap<String, String>) -> Option<v1::Leader> {
    let id = metadata.get("leader_id").and_then(|id| semel_core::id::parse_decimal(id)).unwrap_or_default();
    metadata.remove("leader_endpoint").map(|endpoint| v1::Leader { id, endpoint })
}

fn never_sent(status: &tonic::Status) -> bool {
    let mut cause = status.source();
    while let Some(error) = cause {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    false
}

/// The innermost cause: "connection refused" says more than "transport error".
fn cause_of(status: &tonic::Status) -> String {
    let mut text = status.message().to_owned();
    let mut cause = status.source();
    while let Some(error) = cause {
        text = error.to_string();
        cause = error.source();
    }
    if text.is_empty() { status.code().description().to_owned() } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_without_our_details_leaves_the_effect_unknown() {
        for code in [tonic::Code::Unavailable, tonic::Code::Internal, tonic::Code::Cancelled, tonic::Code::Unknown] {
            let error = Error::of_status(&tonic::Status::new(code, "from a proxy in between"), "http://n1");
            assert_eq!(error.effect(), Effect::Unknown, "{code:?}");
            assert!(error.retryable(), "{code:?}: every command here may be repeated");
        }
        let error = Error::of_status(&tonic::Status::invalid_argument("not a message"), "http://n1");
        assert_eq!((error.effect(), error.retryable()), (Effect::None, false));
    }

    #[test]
    fn a_code_of_a_later_version_keeps_its_effect() {
        let refused = v1::Refused {
            code: "too_new".to_owned(),
            effect: v1::Effect::Unspecified.into(),
            retryable: true,
            ..v1::Refused::default()
        };
        let error = Error::of_refused(refused.clone());
        assert_eq!((error.effect(), error.retryable(), error.code()), (Effect::Unknown, true, None));
        let none = v1::Refused { effect: v1::Effect::None.into(), ..refused };
        assert_eq!(Error::of_refused(none).effect(), Effect::None);
    }

    #[test]
    fn old_evidence_is_never_sent_again_by_itself() {
        let error = Error::Refused(Refusal::new(Code::OwnerMayAct, "the owner may still act").retry_after_ms(2000));
        assert!(error.retryable() && !error.repeats_by_itself());
    }
}
