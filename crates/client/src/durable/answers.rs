//! Turns the error of a call into an HTTP response or a gRPC status. `conformance/http/vectors/durable.json` pins both.

use http::{Response, response};
use semel_core::{
    problems,
    refusal::{Code, Effect},
};
use serde_json::json;
use tonic::Status;

use crate::{
    CallError, Declined, Done, Error, StepError,
    transport::link::ms,
    values::{done::CANCELLED, results::call_error::Panicked},
};

/// A code, an HTTP status, an effect and a detail.
struct Problem(Code, u16, Effect, &'static str);

/// A gRPC client may turn over 8 KiB of trailers into `RESOURCE_EXHAUSTED`, which looks like a reason to retry.
const GRPC_DATA_BYTES_MAX: usize = 7680;

const UNFINISHED: &str = "the request has not finished all its steps; retry it with the same key";
const NO_KEY: &str = "this request needs an idempotency key";
const BAD_KEY: &str = "send a key of 1 to 255 printable ASCII characters";
const NO_CALL: &str = "no request of this user has this key";
const TOO_LARGE: &str = "the request is too large to be stored";
const NO_PRINCIPAL: &str = "this route needs to know its caller; sign in, and retry with the same key";
const REUSED: &str = "this key was already used for a different request, which may have taken effect; to retry it, \
                      send it unchanged, and use another key only for a request that should take effect as well";
const WAS_CANCELLED: &str = "this key was cancelled; its request has not run and never will";
const EXPIRED: &str = "the request already ran, too long ago for its response to be replayed";
const NOT_STORED: &str = "the request already ran, but its response could not be stored";
const NO_EFFECT: &str = "the request has had no effect; retry it";
const STORE_DOWN: &str = "the idempotency store is unavailable, so the request was not forwarded; retry it";
const INTERRUPTED: &str = "the request was interrupted and may have taken effect";

impl CallError {
    /// The response for the client. It shows the data of [`Declined`] or [`Later`](crate::Later), and no other text of
    /// the error. An error that is not the client's fault is logged.
    pub fn http_response(&self) -> Response<String> {
        let (is_held, after_ms) = match self {
            Self::Declined(refusal) => return refusal.http_response(),
            Self::Pending(pending) => (pending.held().is_some(), Some(ms(pending.retry_after()).into())),
            Self::Other(StepError::Semel { source, .. }) => (false, source.retry_after_ms()),
            _ => (false, None),
        };
        let Problem(code, status, effect, detail) = self.logged_problem();
        let is_retryable = code.retryable() && !is_held && (status != 500 || effect == Effect::None);
        let mut head = head(status, is_retryable).header("semel-error", code.as_str());
        if code.retryable() {
            head = head.header("retry-after", after_ms.unwrap_or(0).div_ceil(1000).max(1));
        }
        if effect != Effect::None {
            head = head.header("semel-effect", effect.as_str());
        }
        let mut body = json!({
            "type": format!("{}{}", problems::BASE, problems::name(code)), "title": code.title(), "status": status,
            "detail": detail, "code": code.as_str(), "retryable": is_retryable, "effect": effect.as_str(),
        });
        if let Self::Pending(pending) = self
            && let Some(data) = pending.data()
        {
            body["data"] = data.clone();
        }
        head.body(body.to_string()).expect("the status and the headers are valid")
    }

    fn logged_problem(&self) -> Problem {
        let refused = |code, status, detail| Problem(code, status, Effect::None, detail);
        let unfinished = Problem(Code::OutcomeIndeterminate, 503, Effect::Unknown, UNFINISHED);
        let internal = Problem(Code::OutcomeIndeterminate, 500, Effect::Unknown, INTERRUPTED);
        let is_waiting = matches!(self, Self::Pending(pending) if pending.waits_until().is_some());
        if !is_waiting && !matches!(self, Self::Invalid { .. } | Self::Other(StepError::NoOutcome { .. })) {
            tracing::warn!(error = %self, "a call of a durable function is answered with an error");
        }
        match self {
            Self::Pending(_) => unfinished,
            Self::Invalid { code: Code::KeyMissing, .. } => refused(Code::KeyMissing, 400, NO_KEY),
            Self::Invalid { code: Code::KeyInvalid, .. } => refused(Code::KeyInvalid, 400, BAD_KEY),
            Self::Invalid { code: Code::BodyTooLarge, .. } => refused(Code::BodyTooLarge, 413, TOO_LARGE),
            Self::Invalid { code: Code::NotFound, .. } => refused(Code::NotFound, 404, NO_CALL),
            Self::Invalid { .. } => refused(Code::InvalidArgument, 401, NO_PRINCIPAL),
            Self::Other(StepError::Failed { source, .. }) if source.is::<Panicked>() || source.is::<Self>() => internal,
            // The key is free again, as after a database that was down at the first step.
            Self::Other(StepError::Failed { .. }) => refused(Code::Unavailable, 500, NO_EFFECT),
            Self::Other(StepError::NoValue { .. }) => Problem(Code::OutcomeNotStored, 409, Effect::Unknown, NOT_STORED),
            Self::Other(StepError::NoOutcome { done, .. }) => match &**done {
                Done::Conflict(_) => refused(Code::KeyReused, 422, REUSED),
                Done::Expired(expired) if expired.reason == CANCELLED => refused(Code::KeyExpired, 410, WAS_CANCELLED),
                Done::Expired(_) => Problem(Code::KeyExpired, 410, Effect::Unknown, EXPIRED),
                _ => unfinished,
            },
            Self::Other(StepError::Semel { source, .. }) => match source.code() {
                _ if matches!(source, Error::NoEffect { .. }) => refused(Code::Unavailable, 503, NO_EFFECT),
                _ if source.effect() != Effect::None => unfinished,
                Some(code @ (Code::InvalidArgument | Code::QuotaExceeded | Code::RateLimited)) => {
                    refused(code, code.http(), code.title())
                }
                _ if source.retryable() || matches!(source, Error::Closed | Error::LeaseSpent) => {
                    refused(Code::StoreUnavailable, 503, STORE_DOWN)
                }
                _ => internal,
            },
            _ => internal,
        }
    }
}

impl Declined {
    /// A 422 problem with the code `declined` and the member `data`.
    pub fn http_response(&self) -> Response<String> {
        let (base, data) = (problems::BASE, self.data());
        let members = r#""title":"The request was declined","status":422,"code":"declined","retryable":false"#;
        // It has no Semel-Error header, because middleware or a proxy in front should record it.
        let response = head(422, false).body(format!(r#"{{"type":"{base}declined",{members},"data":{data}}}"#));
        response.expect("the status and the headers are valid")
    }
}

fn head(status: u16, is_retryable: bool) -> response::Builder {
    Response::builder()
        .status(status)
        .header("cache-control", "no-store")
        .header("content-type", "application/problem+json")
        .header("stripe-should-retry", is_retryable.to_string())
        .header("x-should-retry", is_retryable.to_string())
}

impl From<Declined> for Status {
    fn from(refusal: Declined) -> Self {
        let data = refusal.data().to_string();
        let is_percent_encoded = |byte: &u8| !byte.is_ascii_graphic() || b"\"#%<>`?{}".contains(byte);
        let bytes = data.len() + 2 * data.bytes().filter(is_percent_encoded).count();
        Self::failed_precondition(format!("declined: {}", if bytes <= GRPC_DATA_BYTES_MAX { &data } else { "null" }))
    }
}

impl From<CallError> for Status {
    fn from(error: CallError) -> Self {
        if let CallError::Declined(refusal) = error {
            return refusal.into();
        }
        let Problem(code, status, _, detail) = error.logged_problem();
        let grpc = match status {
            400 | 413 => tonic::Code::InvalidArgument,
            401 => tonic::Code::Unauthenticated,
            404 => tonic::Code::NotFound,
            429 => tonic::Code::ResourceExhausted,
            500 => tonic::Code::Internal,
            _ if code.retryable() => tonic::Code::Unavailable,
            _ => tonic::Code::AlreadyExists,
        };
        Self::new(grpc, format!("{}: {detail}", code.as_str()))
    }
}

#[cfg(feature = "axum")]
impl axum::response::IntoResponse for CallError {
    fn into_response(self) -> axum::response::Response {
        self.http_response().map(Into::into)
    }
}
