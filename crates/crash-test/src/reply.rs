//! The application's response, as a client reads it.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::Response;
use tokio::time::Instant;

use super::exchange::{HttpCall, without_ports};

/// How much of a response's body is shown.
const EXCERPT_CHARS: usize = 200;
/// Words with which an application says that a request has not finished.
const PENDING_WORDS: [&str; 6] = ["pending", "process", "progress", "wait", "later", "accepted"];

/// A response, or `None` if the connection broke or timed out.
#[derive(Clone)]
pub(super) struct Reply(pub Option<Response<Bytes>>);

/// Marks a 2xx that only says that the request has not finished.
#[derive(Clone)]
struct Unfinished;

/// When the request was sent.
#[derive(Clone)]
struct Sent(Instant);

impl Reply {
    pub(super) fn new(mut response: Option<Response<Bytes>>, sent_at: Instant) -> Self {
        if let Some(response) = &mut response {
            response.extensions_mut().insert(Sent(sent_at));
        }
        Self(response)
    }

    pub(super) fn sent_at(&self) -> Option<Instant> {
        self.0.as_ref()?.extensions().get::<Sent>().map(|sent| sent.0)
    }

    pub(super) fn mark_unfinished(&mut self) {
        if let Some(response) = &mut self.0 {
            response.extensions_mut().insert(Unfinished);
        }
    }

    /// Whether it is the SDKs' 202 for a call that goes on.
    pub(super) fn is_pending_call(&self) -> bool {
        self.status() == 202 && self.header("semel-error") == Some("pending")
    }

    fn is_unfinished(&self) -> bool {
        let is_marked = self.0.as_ref().is_some_and(|response| response.extensions().get::<Unfinished>().is_some());
        is_marked || self.is_pending_call()
    }

    /// 0 without a response.
    pub(super) fn status(&self) -> u16 {
        self.0.as_ref().map_or(0, |response| response.status().as_u16())
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.0.as_ref()?.headers().get(name)?.to_str().ok()
    }

    pub(super) fn body(&self) -> &[u8] {
        self.0.as_ref().map_or(&[], |response| response.body())
    }

    /// A form's answer is a redirect.
    pub(super) fn is_success(&self) -> bool {
        matches!(self.status(), 200..=303) && !self.asks_for_login() && !self.is_unfinished()
    }

    pub(super) fn asks_for_login(&self) -> bool {
        let location = self.header("location").unwrap_or_default().to_ascii_lowercase().replace(['_', '-'], "");
        let is_login_page = location.contains("login") || location.contains("signin");
        self.status() == 401 || (matches!(self.status(), 301..=303) && is_login_page)
    }

    /// The page that it redirects to.
    pub(super) fn next_page(&self) -> Option<String> {
        let location = self.header("location").filter(|_| matches!(self.status(), 301..=303))?;
        location.split(['?', '#']).next().map(crate::exchange::without_ids)
    }

    pub(super) fn is_replay(&self) -> bool {
        self.header("idempotent-replayed") == Some("true")
    }

    /// Whether a correct client would send the request again.
    pub(super) fn is_retryable(&self) -> bool {
        match self.header("x-should-retry").or(self.header("stripe-should-retry")) {
            _ if self.is_success() || self.is_replay() => false,
            Some(advice) => advice == "true",
            None => matches!(self.status(), 0 | 202 | 307 | 308 | 408 | 409 | 423 | 425 | 429 | 500..),
        }
    }

    /// Whether the handler tells the client that the request has failed for good.
    pub(super) fn is_refusal(&self) -> bool {
        let is_own = self.header("semel-error").is_none_or(|code| code == "declined");
        matches!(self.status(), 400 | 402 | 405..500) && !self.is_retryable() && is_own
    }

    pub(super) fn says_pending(&self) -> bool {
        let text = String::from_utf8_lossy(self.body()).to_lowercase() + self.header("location").unwrap_or_default();
        self.status() == 202 || PENDING_WORDS.iter().any(|word| text.contains(word))
    }

    pub(super) fn location(&self) -> Option<String> {
        self.header("location").map(without_ports)
    }

    /// What the body tells its reader, by field. Of a page that is the text, without markup such as a CSRF token.
    pub(super) fn content(&self) -> BTreeMap<String, String> {
        let body = without_ports(&String::from_utf8_lossy(self.body()));
        match HttpCall::json_fields(body.as_bytes()) {
            fields if !fields.is_empty() => fields,
            _ if self.header("content-type").is_some_and(|kind| kind.contains("html")) => {
                [("the page".to_owned(), text_of(&body))].into()
            }
            _ => [("the body".to_owned(), body)].into(),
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
            (status @ 300..400, None) if let Some(to) = self.header("location") => format!("{status} to {to}"),
            (status, None) => status.to_string(),
        }
    }

    /// The summary and the start of the body.
    pub(super) fn excerpt(&self) -> String {
        let body = String::from_utf8_lossy(&self.body()[..self.body().len().min(EXCERPT_CHARS * 4)]).into_owned();
        let body: String = body.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(EXCERPT_CHARS).collect();
        format!("{} {body}", self.summary()).trim_end().to_owned()
    }
}

fn text_of(page: &str) -> String {
    let is_shown = |(tag, _): &(&str, &str)| !["script", "style"].iter().any(|name| tag.starts_with(name));
    let texts = page.split('<').map(|part| part.split_once('>').unwrap_or(("", part))).filter(is_shown);
    texts.flat_map(|(_, text)| text.split_whitespace()).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_202_of_a_pending_call_is_retried() {
        let reply = |name| Reply(Response::builder().status(202).header(name, "pending").body(Bytes::new()).ok());
        let (pending, own) = (reply("semel-error"), reply("x-state"));
        assert!(!pending.is_success() && pending.is_retryable() && !pending.is_refusal());
        assert!(own.is_success() && !own.is_retryable());
    }
}
