//! The recovery settings of a route, which are passed on with each claim.

use std::{collections::BTreeSet, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderName, Uri, request};
use semel_client::{Error, OnFailure, check_service};
use semel_core::{
    json::Json,
    limits::{EFFECT_MS_MAX_DEFAULT, KEPT_REQUEST_BYTES_MAX},
};

use crate::protocol::{form, problem::Problem, rules, words::Words};

/// The store's default lease under `resend`.
const RESEND_LEASE_DEFAULT: Duration = Duration::from_secs(5);

/// How keys recover after a 5xx, a time-out or a crash. By default the policy decides, and otherwise they are held.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Recovery {
    pub(crate) on_failure: Option<OnFailure>,
    pub(crate) resend_for: Option<Duration>,
    pub(crate) service: Option<String>,
    pub(crate) keep_request: Option<bool>,
    pub(crate) keep_anonymous: Option<bool>,
    pub(crate) keep_headers: Option<Vec<HeaderName>>,
}

impl Recovery {
    /// Whether a retry runs the handler again. [`OnFailure::Receipt`] is not available in the layer.
    pub fn on_failure(self, method: OnFailure) -> Self {
        Self { on_failure: Some(method), ..self }
    }

    /// For [`OnFailure::Resend`]: how long the provider remembers an idempotency key, less a margin.
    pub fn resend_for(self, window: Duration) -> Self {
        Self { resend_for: Some(window), ..self }
    }

    /// The application that the records belong to. Default: the client's.
    pub fn service(self, name: impl Into<String>) -> Self {
        Self { service: Some(name.into()), ..self }
    }

    /// Keeps a known caller's method, URL and body for a resolver while the key is open. Too large a request gets a 413.
    pub fn keep_request(self, keep: bool) -> Self {
        Self { keep_request: Some(keep), ..self }
    }

    /// Also keeps the requests of callers that nobody has authenticated. The resolver must then not trust them.
    pub fn keep_anonymous(self, keep: bool) -> Self {
        Self { keep_anonymous: Some(keep), ..self }
    }

    /// Headers to keep besides `Content-Type` and `Content-Encoding`. Credentials are refused.
    pub fn keep_headers(self, names: impl IntoIterator<Item = HeaderName>) -> Self {
        Self { keep_headers: Some(names.into_iter().collect()), ..self }
    }

    /// Inherits what is not set here, except the details of a setting that is switched off.
    pub(crate) fn or(self, base: &Self) -> Self {
        let may_resend = matches!(self.on_failure, None | Some(OnFailure::Resend));
        Self {
            on_failure: self.on_failure.or(base.on_failure),
            resend_for: self.resend_for.or(base.resend_for.filter(|_| may_resend)),
            service: self.service.or_else(|| base.service.clone()),
            keep_request: self.keep_request.or(base.keep_request),
            keep_anonymous: self.keep_anonymous.or(base.keep_anonymous.filter(|_| self.keep_request != Some(false))),
            keep_headers: self
                .keep_headers
                .or_else(|| base.keep_headers.clone().filter(|_| self.keep_request != Some(false))),
        }
    }

    /// Returns the name of a wrong setting and what to do. `secrets` are credential headers with unusual names.
    pub(crate) fn check(&self, secrets: &[HeaderName]) -> Result<(), (&'static str, String)> {
        if let Some(Err(Error::Configuration { option, problem })) = self.service.as_deref().map(check_service) {
            return Err((option, problem));
        }
        let kept = self.keep_headers.as_deref().unwrap_or_default();
        if let Some(name) = kept.iter().find(|name| Words::of(name).is_credential_header() || secrets.contains(name)) {
            return Err(("keep_headers", format!("has {name}, which may hold a credential; remove it")));
        }
        let resends = self.on_failure == Some(OnFailure::Resend);
        let (setting, problem) = if resends && self.resend_for.is_none_or(|window| window.as_secs() == 0) {
            (
                "on_failure",
                r#"is "resend", which needs the time for which the provider remembers a key, like resend_for = "23h""#,
            )
        } else if !resends && self.resend_for.is_some() {
            ("resend_for", r#"needs on_failure = "resend"; set both, or remove it"#)
        } else if !kept.is_empty() && self.keep_request != Some(true) {
            ("keep_headers", "needs keep_request = true; set both, or remove it")
        } else if self.keep_anonymous == Some(true) && self.keep_request != Some(true) {
            ("keep_anonymous", "needs keep_request = true; set both, or remove it")
        } else {
            return Ok(());
        };
        Err((setting, problem.to_owned()))
    }

    pub(crate) fn keeps_only_known_callers(&self) -> bool {
        self.keep_request == Some(true) && self.keep_anonymous != Some(true)
    }

    /// Warns of a window that the store refuses under the default policy. Only the store knows the real policy.
    pub(crate) fn short_window_warning(&self, lease: Option<Duration>) -> Option<String> {
        let attempt = lease.unwrap_or(RESEND_LEASE_DEFAULT) + Duration::from_millis(EFFECT_MS_MAX_DEFAULT.into());
        let (window, attempt) = (self.resend_for.filter(|window| *window <= attempt)?.as_secs(), attempt.as_secs());
        Some(format!(
            "`resend_for` is {window} s, but by default one attempt may take {attempt} s (the lease plus effect_ms_max); \
             requests get 503 unless the policy lowers effect_ms_max"
        ))
    }

    /// The request as a resolver gets it, if it is to be kept.
    pub(crate) fn kept(
        &self,
        head: &request::Parts,
        body: &[u8],
        is_authenticated: bool,
    ) -> Result<Option<String>, Problem> {
        if self.keep_request != Some(true) || (self.keeps_only_known_callers() && !is_authenticated) {
            return Ok(None);
        }
        let is_kept = |name: &&HeaderName| {
            rules::HEADER_KEPT.contains(&name.as_str()) || self.keep_headers.iter().flatten().any(|kept| kept == *name)
        };
        let (url, omitted) = without_secrets(&head.uri);
        let headers = head.headers.keys().filter(is_kept).map(|name| {
            let lines: Vec<_> =
                head.headers.get_all(name).iter().map(|line| String::from_utf8_lossy(line.as_bytes())).collect();
            (name.as_str(), lines.join(", ").into())
        });
        let text = (body.len() <= KEPT_REQUEST_BYTES_MAX).then(|| {
            let members = [
                ("method", head.method.as_str().into()),
                ("url", url.into()),
                ("headers", Json::object(headers)),
                ("body", STANDARD.encode(body).into()),
                ("authenticated", is_authenticated.into()),
                ("omitted", Json::Array(omitted)),
            ];
            Json::object(members).to_text()
        });
        text.filter(|text| text.len() <= KEPT_REQUEST_BYTES_MAX)
            .map(Some)
            .ok_or_else(|| Problem::with(rules::PROBLEM_KEPT_TOO_LARGE, KEPT_REQUEST_BYTES_MAX))
    }
}

/// The path and the remaining query parameters as they were spelled, and the names of the others.
fn without_secrets(uri: &Uri) -> (String, Vec<Json>) {
    let query = uri.query().unwrap_or_default().as_bytes();
    let mut secrets = BTreeSet::new();
    let omitted = form::fields(query).filter(|(name, _)| Words::of(name).is_secret() && secrets.insert(name.clone()));
    let omitted = omitted.map(|(name, _)| String::from_utf8_lossy(&name).as_ref().into()).collect();
    let rest = form::without(query, |name| secrets.contains(name));
    let mark = if rest.is_empty() { "" } else { "?" };
    (format!("{}{mark}{}", uri.path(), String::from_utf8_lossy(&rest)), omitted)
}
