//! What the proxy itself answers: a problem of the one table, as HTTP tells it (RFC 9457).

use std::{borrow::Cow, fmt::Display, sync::Arc, time::Duration};

use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use semel_client::page;
use semel_core::{
    json::Json,
    limits, problems,
    refusal::{Code, Effect},
};
use semel_runtime::failures::Cause;

use crate::protocol::{
    body::{self, Body},
    rules::{self, ProblemText},
};

/// How problems are named.
#[derive(Clone, Debug)]
pub struct Naming {
    /// What stands before a problem's name in its `type`.
    pub base: String,
    /// Where the same pages are served, if anywhere that callers reach; the name is put behind it.
    pub help: Option<String>,
}

impl Default for Naming {
    fn default() -> Self {
        Self { base: problems::BASE.to_owned(), help: None }
    }
}

/// An answer of the proxy's own. What the table says of its code holds where nothing else is said.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub(crate) code: Code,
    pub(crate) status: u16,
    pub(crate) detail: Cow<'static, str>,
    effect: Effect,
    retry_after_ms: Option<u64>,
    needs_operator: bool,
    runs_at_once: bool,
    /// For metrics and the log. It may name internal hosts, so the client never sees it.
    pub(crate) cause: Option<(Cause, Arc<str>)>,
}

impl Problem {
    /// A problem as the table has it.
    pub fn new(code: Code, detail: impl Into<Cow<'static, str>>) -> Self {
        Self {
            code,
            status: code.http(),
            detail: detail.into(),
            effect: code.effect(),
            needs_operator: false,
            runs_at_once: false,
            cause: None,
            retry_after_ms: code.retryable().then_some(u64::from(limits::RETRY_AFTER_MS_MIN)),
        }
    }

    /// One of the contract's errors.
    pub(crate) fn of(text: ProblemText) -> Self {
        let code = Code::parse(text.code).expect("the contract uses the store's codes");
        let effect = if text.effect == Effect::None.as_str() { Effect::None } else { Effect::Unknown };
        Self { status: text.status, effect, ..Self::new(code, text.detail) }
    }

    /// The same for a text with a `{value}`.
    pub(crate) fn with(text: ProblemText, value: impl Display) -> Self {
        Self { detail: text.detail.replace("{value}", &value.to_string()).into(), ..Self::of(text) }
    }

    /// Tells a proxy in front that the response is not the application's, and must not be recorded.
    pub(crate) fn mark(&self, headers: &mut HeaderMap) {
        headers.insert(rules::HEADER_ERROR, HeaderValue::from_static(self.code.as_str()));
        if self.effect != Effect::None {
            headers.insert(rules::HEADER_EFFECT, HeaderValue::from_static(self.effect.as_str()));
        }
    }

    /// With another status.
    pub fn with_status(self, status: u16) -> Self {
        Self { status, ..self }
    }

    /// With another effect.
    pub fn with_effect(self, effect: Effect) -> Self {
        Self { effect, ..self }
    }

    /// Where a retry can help: when.
    pub fn retry_after(self, after: Duration) -> Self {
        Self { retry_after_ms: Some(u64::try_from(after.as_millis()).unwrap_or(u64::MAX)), ..self }
    }

    /// No retry can help.
    pub fn without_retry(self) -> Self {
        Self { retry_after_ms: None, ..self }
    }

    /// A retry helps only after somebody has resolved the key, so an SDK shouldn't block its caller on one.
    pub(crate) fn needing_operator(self) -> Self {
        Self { needs_operator: true, ..self }
    }

    /// The store lets a retry run now, so only the client's own backoff should delay it.
    pub(crate) fn retry_at_once(self) -> Self {
        Self { retry_after_ms: Some(0), runs_at_once: true, ..self }
    }

    /// Records the cause for the operator.
    pub(crate) fn because(self, cause: Cause, detail: impl Display) -> Self {
        Self { cause: Some((cause, detail.to_string().into())), ..self }
    }

    /// Adds what the client should do next.
    pub(crate) fn advising(self, advice: &str) -> Self {
        Self { detail: format!("{}; {advice}", self.detail).into(), ..self }
    }

    /// The code.
    pub fn code(&self) -> Code {
        self.code
    }

    pub(crate) fn effect(&self) -> Effect {
        self.effect
    }

    /// When a retry can help, if one can.
    pub(crate) fn retries_after(&self) -> Option<Duration> {
        self.retry_after_ms.map(Duration::from_millis)
    }

    fn is_retryable(&self) -> bool {
        self.retry_after_ms.is_some() && !self.needs_operator
    }

    pub(crate) fn retryable_word(&self) -> &'static str {
        if self.is_retryable() { "true" } else { "false" }
    }

    pub(crate) fn to_json(&self, naming: &Naming) -> String {
        let name = problems::name(self.code);
        Json::object([
            ("type", format!("{}{name}", naming.base).as_str().into()),
            ("title", self.code.title().into()),
            ("status", u32::from(self.status).into()),
            ("detail", self.detail.as_ref().into()),
            ("code", self.code.as_str().into()),
            ("retryable", self.is_retryable().into()),
            ("effect", self.effect.as_str().into()),
        ])
        .to_text()
    }

    /// The answer that tells it. The problem itself stands among its extensions, for whoever tells it in another way.
    pub fn response(&self, naming: &Naming) -> Response<Body> {
        let name = problems::name(self.code);
        let mut response = Response::new(body::full(self.to_json(naming)));
        *response.status_mut() = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        self.mark(headers);
        if let Some(ms) = self.retry_after_ms {
            headers
                .insert(header::RETRY_AFTER, HeaderValue::from(ms.div_ceil(1000).max(u64::from(!self.runs_at_once))));
        }
        for &name in rules::HEADER_SHOULD_RETRY {
            headers.insert(name, HeaderValue::from_static(self.retryable_word()));
        }
        let link = naming.help.as_ref().map(|help| format!("<{help}{name}>; rel=\"help\""));
        if let Some(link) = link.and_then(|link| HeaderValue::from_bytes(link.as_bytes()).ok()) {
            headers.insert(header::LINK, link);
        }
        response.extensions_mut().insert(self.clone());
        response
    }
}

/// Rewrites one of the proxy's own errors in the shape of Stripe's API, which OpenAI's SDKs read too.
pub(crate) fn as_stripe_error(response: &mut Response<Body>, naming: &Naming) {
    let Some(problem) = response.extensions().get::<Problem>() else { return };
    let known = rules::CODES.iter().find(|code| code.name == problem.code.as_str());
    let (kind, code) = known.map_or(("api_error", problem.code.as_str()), |code| (code.stripe_type, code.stripe_code));
    let error = Json::object([
        ("type", kind.into()),
        ("code", code.into()),
        ("message", problem.detail.as_ref().into()),
        ("doc_url", format!("{}{}", naming.base, problems::name(problem.code)).into()),
        ("effect", problem.effect.as_str().into()),
    ]);
    // Stripe's SDKs don't raise their `IdempotencyError` for a 422.
    if problem.code == Code::KeyReused {
        *response.status_mut() = StatusCode::from_u16(rules::STRIPE_KEY_REUSED_STATUS).expect("a valid status");
    }
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    *response.body_mut() = body::full(Json::object([("error", error)]).to_text());
}

/// Rewrites one of the proxy's own errors as an HTML page.
pub(crate) fn as_page(response: &mut Response<Body>) {
    let Some(problem) = response.extensions().get::<Problem>() else { return };
    let html = page::html(problem.code.as_str(), &problem.detail, problem.is_retryable(), problem.effect.as_str());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(page::CONTENT_TYPE));
    *response.body_mut() = body::full(html);
}
