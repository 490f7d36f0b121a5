//! Turns the error of a call into an HTTP response or a gRPC status. `conformance/http/vectors/durable.json` pins both.

use http::{HeaderMap, HeaderValue, Response, header, response};
use semel_core::refusal::{Code, Effect};
use serde_json::{Value, json};
use tonic::Status;

use super::rules::{
    CALL_ACCEPTED_CODE, CALL_ACCEPTED_EXPOSED, CALL_ACCEPTED_STATES, CALL_ACCEPTED_STATUS, CALL_ANSWERS,
    CALL_GRPC_DATA_BYTES_MAX, CallAnswer,
};
use crate::{
    CallError, Declined, Done, Error, StepError, page,
    transport::link::ms,
    values::{
        done::CANCELLED,
        results::{call_error::Panicked, with_causes},
    },
};

impl CallAnswer {
    fn named(name: &str) -> Self {
        *CALL_ANSWERS.iter().find(|answer| answer.name == name).expect("the shared rules have this answer")
    }

    fn head(&self) -> response::Builder {
        Response::builder()
            .status(self.status)
            .header("cache-control", "no-store")
            .header("content-type", "application/problem+json")
            .header("stripe-should-retry", self.retryable.to_string())
            .header("x-should-retry", self.retryable.to_string())
    }
}

impl CallError {
    /// The response for the client. It shows the data of [`Declined`] or [`Later`](crate::Later), and no other text of
    /// the error. An error that is not the client's fault is logged.
    pub fn http_response(&self) -> Response<String> {
        self.response(false)
    }

    /// The same, but with an HTML page in place of JSON if the request's headers show that a browser has submitted a
    /// form.
    pub fn http_response_for(&self, request: &HeaderMap) -> Response<String> {
        let mut response = self.http_response();
        if page::is_wanted(request) {
            let CallAnswer { code, title, detail, retryable, effect, .. } = CallAnswer::named(self.answer_name());
            let detail = match self {
                Self::Declined(refusal) => match refusal.data() {
                    Value::Null => title.to_owned(),
                    Value::String(sentence) => sentence.clone(),
                    data => data.to_string(),
                },
                _ => detail.to_owned(),
            };
            response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(page::CONTENT_TYPE));
            *response.body_mut() = page::html(code, &detail, retryable, effect);
        }
        response
    }

    /// Like [`http_response`](Self::http_response), but 202 for a pending call that the store has promised to go on
    /// with. Use it only if the route's callers know that a 202 is no success, and the route has no other effect.
    pub fn http_response_allowing_202(&self) -> Response<String> {
        self.response(matches!(self, Self::Pending(pending) if pending.is_accepted()))
    }

    fn response(&self, allows_202: bool) -> Response<String> {
        let (data, after_ms) = match self {
            Self::Declined(refusal) => return refusal.http_response(),
            Self::Pending(pending) => (pending.data(), Some(ms(pending.retry_after()).into())),
            Self::Other(StepError::Semel { source, .. }) => (None, source.retry_after_ms()),
            Self::Other(error) => (None, error.pause().and_then(|it| it.retry_after).map(|pause| ms(pause).into())),
            Self::Invalid { .. } => (None, None),
        };
        let mut answer = self.logged_answer();
        let is_accepted = allows_202 && CALL_ACCEPTED_STATES.contains(&answer.state);
        if is_accepted {
            (answer.status, answer.code) = (CALL_ACCEPTED_STATUS, CALL_ACCEPTED_CODE);
        }
        let mut head = answer.head().header("semel-error", answer.code);
        if is_accepted {
            // A page on another origin that can't read Semel-Effect would take this for a success.
            head = head.header("access-control-expose-headers", CALL_ACCEPTED_EXPOSED);
        }
        if answer.retryable {
            head = head.header("retry-after", after_ms.unwrap_or(0).div_ceil(1000).max(1));
        }
        if answer.effect != Effect::None.as_str() {
            head = head.header("semel-effect", answer.effect);
        }
        let mut body = json!({
            "type": answer.type_uri, "title": answer.title, "status": answer.status, "detail": answer.detail,
            "code": answer.code, "retryable": answer.retryable, "effect": answer.effect,
        });
        if !answer.state.is_empty() {
            body["state"] = answer.state.into();
        }
        if let Some(data) = data {
            body["data"] = data.clone();
        }
        head.body(body.to_string()).expect("the status and the headers are valid")
    }

    fn logged_answer(&self) -> CallAnswer {
        let answer = CallAnswer::named(self.answer_name());
        let has_just_failed = matches!(self, Self::Pending(pending) if pending.has_just_failed());
        if has_just_failed || !answer.log.is_empty() {
            tracing::warn!(error = %with_causes(self), "a call of a durable function is answered with an error");
        }
        answer
    }

    fn answer_name(&self) -> &str {
        match self {
            Self::Declined(_) | Self::Other(StepError::Declined(_)) => "declined",
            Self::Pending(pending) => pending.state().unwrap_or("unfinished"),
            Self::Invalid { code: code @ (Code::KeyMissing | Code::KeyInvalid | Code::NotFound), .. } => code.as_str(),
            Self::Invalid { code: Code::BodyTooLarge, .. } => "arguments_too_large",
            Self::Invalid { .. } => "principal_missing",
            Self::Other(StepError::Failed { source, .. }) if source.is::<Panicked>() || source.is::<Self>() => {
                "interrupted"
            }
            Self::Other(error) if error.pause().is_some() => "no_effect",
            // The key is free again, as after a database that was down at the first step.
            Self::Other(StepError::Failed { .. }) => "failed",
            Self::Other(StepError::NoValue { .. }) => "not_stored",
            Self::Other(StepError::NoOutcome { done, .. }) => match &**done {
                Done::Conflict(_) => "conflict",
                Done::Expired(it) if matches!(&*it.reason, "too_old" | "forgotten" | CANCELLED) => &it.reason,
                Done::Expired(_) => "expired",
                _ => "unfinished",
            },
            Self::Other(StepError::Semel { source, .. }) => match source.code() {
                _ if matches!(source, Error::NoEffect { .. }) => "no_effect",
                _ if source.effect() != Effect::None => "unfinished",
                Some(code @ (Code::InvalidArgument | Code::QuotaExceeded | Code::RateLimited)) => code.as_str(),
                _ if matches!(source, Error::Configuration { .. }) => "misconfigured",
                // Even a final refusal, as of an expired token, says nothing about earlier attempts with this key.
                _ => "store_down",
            },
        }
    }
}

impl Declined {
    /// A 422 problem with the code `declined` and the member `data`.
    pub fn http_response(&self) -> Response<String> {
        let (answer, data) = (CallAnswer::named("declined"), self.data());
        let CallAnswer { type_uri, title, status, code, .. } = answer;
        let members = format!(r#""type":"{type_uri}","title":"{title}","status":{status},"code":"{code}""#);
        // It has no Semel-Error header, because middleware or a proxy in front should record it.
        let response = answer.head().body(format!(r#"{{{members},"retryable":false,"data":{data}}}"#));
        response.expect("the status and the headers are valid")
    }
}

impl From<Declined> for Status {
    fn from(refusal: Declined) -> Self {
        let data = refusal.data().to_string();
        let is_percent_encoded = |byte: &u8| !byte.is_ascii_graphic() || b"\"#%<>`?{}".contains(byte);
        // A gRPC client may turn over 8 KiB of trailers into `RESOURCE_EXHAUSTED`, which looks like a reason to retry.
        let fits = data.len() + 2 * data.bytes().filter(is_percent_encoded).count() <= CALL_GRPC_DATA_BYTES_MAX;
        Self::failed_precondition(format!("declined: {}", if fits { &data } else { "null" }))
    }
}

impl From<CallError> for Status {
    fn from(error: CallError) -> Self {
        if let CallError::Declined(refusal) = error {
            return refusal.into();
        }
        let CallAnswer { grpc, code, detail, .. } = error.logged_answer();
        Self::new(i32::try_from(grpc).expect("a gRPC code is small").into(), format!("{code}: {detail}"))
    }
}

#[cfg(feature = "axum")]
impl axum::response::IntoResponse for CallError {
    fn into_response(self) -> axum::response::Response {
        self.http_response().map(Into::into)
    }
}
