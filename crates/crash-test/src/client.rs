//! Sends the request as the application's caller would, and keeps the timeline of a scenario.

use std::{collections::HashMap, net::SocketAddr};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    instance::Entrance,
    request::{Header, Request},
    settings::Settings,
    transport,
};

/// How much of a response's body is shown.
const EXCERPT_CHARS: usize = 200;

/// A response, or `None` if the connection broke or timed out.
#[derive(Clone)]
pub(super) struct Reply(Option<Response<Bytes>>);

impl Reply {
    /// 0 without a response.
    pub(super) fn status(&self) -> u16 {
        self.0.as_ref().map_or(0, |response| response.status().as_u16())
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.0.as_ref()?.headers().get(name)?.to_str().ok()
    }

    fn body(&self) -> &[u8] {
        self.0.as_ref().map_or(&[], |response| response.body())
    }

    /// A form's answer is a redirect.
    pub(super) fn is_success(&self) -> bool {
        matches!(self.status(), 200..=303) && !self.asks_for_login()
    }

    pub(super) fn asks_for_login(&self) -> bool {
        let location = self.header("location").unwrap_or_default().to_ascii_lowercase().replace(['_', '-'], "");
        let is_login_page = location.contains("login") || location.contains("signin");
        self.status() == 401 || (matches!(self.status(), 301..=303) && is_login_page)
    }

    pub(super) fn is_replay(&self) -> bool {
        self.header("idempotent-replayed") == Some("true")
    }

    /// Whether a correct client would send the request again.
    pub(super) fn is_retryable(&self) -> bool {
        match self.header("x-should-retry").or(self.header("stripe-should-retry")) {
            _ if self.is_success() || self.is_replay() => false,
            Some(advice) => advice == "true",
            None => matches!(self.status(), 0 | 307 | 308 | 408 | 409 | 423 | 425 | 429 | 500..),
        }
    }

    pub(super) fn is_same_as(&self, other: &Self) -> bool {
        (self.body(), self.header("location")) == (other.body(), other.header("location"))
    }

    /// Such as `409 in_progress`.
    pub(super) fn summary(&self) -> String {
        match (self.status(), self.header("semel-error")) {
            (0, _) => "no response".to_owned(),
            (status, Some(code)) => format!("{status} {code}"),
            (status, None) if self.is_replay() => format!("{status}, replayed"),
            (status, None) => status.to_string(),
        }
    }

    /// The summary and the start of the body.
    pub(super) fn excerpt(&self) -> String {
        let body = String::from_utf8_lossy(&self.body()[..self.body().len().min(EXCERPT_CHARS * 4)]).into_owned();
        let body: String = body.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(EXCERPT_CHARS).collect();
        format!(
            "{} {}{body}",
            self.summary(),
            self.header("location").map(|to| format!("to {to} ")).unwrap_or_default()
        )
        .trim_end()
        .to_owned()
    }
}

pub(super) struct Client<'a> {
    settings: &'a Settings,
    /// The credentials from the last login at each entrance. An instance may keep its sessions in memory.
    sessions: Mutex<HashMap<SocketAddr, Vec<Header>>>,
    events: Mutex<Vec<(Instant, String)>>,
}

impl<'a> Client<'a> {
    pub(super) fn new(settings: &'a Settings) -> Self {
        Self { settings, sessions: Mutex::default(), events: Mutex::default() }
    }

    /// Adds an event to the timeline.
    pub(super) fn note(&self, event: impl Into<String>) {
        self.events.lock().push((Instant::now(), event.into()));
    }

    pub(super) fn take_events(&self) -> Vec<(Instant, String)> {
        std::mem::take(&mut self.events.lock())
    }

    /// The request with the credentials that its user has now.
    pub(super) fn signed_in(&self, request: &Request, entrance: &Entrance) -> Request {
        let sessions = self.sessions.lock();
        request.with_headers(sessions.get(&entrance.address).or(sessions.values().next()).map_or(&[], Vec::as_slice))
    }

    /// Gets new credentials, which later requests use.
    pub(super) async fn log_in(&self, entrance: &Entrance) -> Result<()> {
        let headers = evaluate(&self.settings.login, entrance).await.context("--login")?;
        self.sessions.lock().insert(entrance.address, headers);
        self.note("the user logs in");
        Ok(())
    }

    /// Goes back to the credentials that the request came with.
    pub(super) fn log_out(&self) {
        self.sessions.lock().clear();
    }

    /// Sends a new request, up to as many `tries` as it needs when nothing fails.
    pub(super) async fn send_first(&self, request: &Request, entrance: &Entrance, mut tries: usize) -> Result<Reply> {
        loop {
            let reply = self.send("the request", request, entrance).await?;
            if tries <= 1 || reply.is_success() || reply.status() == 0 {
                return Ok(reply);
            }
            tries -= 1;
        }
    }

    /// Sends the request as its own user, who logs in if the application asks for that.
    pub(super) async fn send(&self, label: &str, request: &Request, entrance: &Entrance) -> Result<Reply> {
        let reply = self.send_as_it_is(label, &self.signed_in(request, entrance), entrance).await?;
        if !reply.asks_for_login() || self.settings.login.is_empty() {
            return Ok(reply);
        }
        self.log_in(entrance).await?;
        self.send_as_it_is(label, &self.signed_in(request, entrance), entrance).await
    }

    pub(super) async fn send_as_it_is(&self, label: &str, request: &Request, entrance: &Entrance) -> Result<Reply> {
        let mut headers = HeaderMap::new();
        for Header { name, value } in &request.headers {
            let value = HeaderValue::from_str(value).with_context(|| format!("{name} has a control character"))?;
            headers.try_append(name, value).context("the request has too many headers")?;
        }
        if request.body.is_empty() && request.method != http::Method::GET {
            headers.insert(http::header::CONTENT_LENGTH, HeaderValue::from(0));
        }
        let url = format!("http://{}{}", entrance.address, request.target);
        let sending = transport::unpooled(false)?.request(request.method.clone(), url).timeout(self.settings.timeout());
        self.note(format!("{label} is sent"));
        let reply = Reply(transport::fetch(sending.headers(headers).body(request.body.clone())).await.ok());
        self.note(format!("{label} gets {}", reply.summary()));
        Ok(reply)
    }
}

/// Runs the `$(COMMAND)` in each header that has one. The rest of the value stays text.
pub(super) async fn evaluate(headers: &[Header], entrance: &Entrance) -> Result<Vec<Header>> {
    let mut headers = headers.to_vec();
    for header in &mut headers {
        let Some((before, rest)) = header.value.split_once("$(") else { continue };
        let (command, after) = rest.rsplit_once(')').context("a `$(` is not closed")?;
        let output = entrance.shell.output(command).await.with_context(|| format!("can't run `{command}`"))?;
        ensure!(output.trim().lines().count() == 1, "`{command}` must print one line, but printed:\n{output}");
        header.value = [before, output.trim(), after].concat();
    }
    Ok(headers)
}
