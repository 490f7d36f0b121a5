//! A resolver behind an HTTP endpoint.

use std::{
    fmt,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper_util::{
    client::legacy::{
        Client,
        connect::{Connected, Connection},
    },
    rt::{TokioExecutor, TokioTimer},
};
use semel_runtime::{entropy, tls::Trust};

use super::{ANSWER_BYTES_MAX, Resolver, Secret, decode_answer_to, encode_question, with_causes};
use crate::{
    Finding, Unresolved,
    transport::connector::{Over, Stream},
};

/// Shorter than the keep-alive time of common servers, so that a connection is rarely reused just as it closes.
const IDLE_TIMEOUT: Duration = Duration::from_millis(1500);

/// POSTs each question to a URL, over pooled HTTP/1.1 connections. Redirects are not followed.
pub struct HttpResolver {
    url: Uri,
    secret: Option<Secret>,
    client: Client<Over, Full<Bytes>>,
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl HttpResolver {
    /// Without `trust`, an `https://` endpoint is verified against the system's root certificates.
    ///
    /// # Errors
    /// What is wrong with the URL, or why there are no root certificates.
    pub fn new(url: &str, secret: Option<Secret>, trust: Option<Trust>) -> Result<Self, String> {
        let url = parse_url(url.trim()).ok_or(
            "expected an http:// or https:// URL without a user name or password, such as http://127.0.0.1:3000/resolve",
        )?;
        let trust = if url.scheme_str() == Some("https") {
            let trust = trust.map_or_else(|| Trust::system(None), Ok).map_err(|error| error.to_string())?;
            Some(trust.with_tls12().speaking(&[b"http/1.1"]))
        } else {
            None
        };
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .build(Over::new(trust));
        Ok(Self { url, secret, client })
    }

    async fn post(&self, question: &Unresolved) -> Result<Finding, String> {
        let body = encode_question(question);
        let mut request = Request::post(&self.url)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json")
            .header(header::USER_AGENT, concat!("semel/", env!("CARGO_PKG_VERSION")));
        if let Some(secret) = &self.secret {
            // A new id each time: a receiver that deduplicates by id must not repeat an old answer.
            let id = format!("msg_{}", entropy::uuid().hyphenated());
            let timestamp = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
            request = request
                .header("webhook-signature", secret.sign(&id, timestamp, &body))
                .header("webhook-timestamp", timestamp)
                .header("webhook-id", id);
        }
        let request = request.body(Full::from(body)).expect("the URL and the headers are valid");
        let response = self.client.request(request).await.map_err(|error| {
            let step = if error.is_connect() { "could not connect" } else { "the request failed" };
            format!("{step}: {}", with_causes(std::error::Error::source(&error).unwrap_or(&error)))
        })?;
        if response.status() != StatusCode::OK {
            return Err(format!("it answered with HTTP status {}, not 200", response.status().as_u16()));
        }
        match Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect().await {
            Ok(body) => decode_answer_to(question, &body.to_bytes()),
            Err(error) if error.is::<LengthLimitError>() => {
                Err(format!("the answer is larger than {ANSWER_BYTES_MAX} bytes"))
            }
            Err(error) => Err(format!("the answer was cut off: {error}")),
        }
    }
}

/// `HOST:PORT/PATH` without a scheme means HTTP.
fn parse_url(text: &str) -> Option<Uri> {
    let has_scheme = text.contains("://");
    let url: Uri = if has_scheme { text.parse() } else { format!("http://{text}").parse() }.ok()?;
    let (authority, host) = (url.authority()?.as_str(), url.host()?);
    let port_is_valid = url.port_u16().is_some() || (has_scheme && authority == host);
    let is_http = matches!(url.scheme_str(), Some("http" | "https"));
    (is_http && port_is_valid && !host.is_empty() && !authority.contains('@')).then_some(url)
}

impl Resolver for HttpResolver {
    fn ask<'a>(&'a self, question: &'a Unresolved) -> BoxFuture<'a, Result<Finding, String>> {
        Box::pin(self.post(question))
    }
}

// The path and query may hold a secret.
impl fmt::Debug for HttpResolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpResolver").field("host", &self.url.host()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_checked() {
        assert_eq!(parse_url("localhost:3000/resolve?a=1").unwrap(), "http://localhost:3000/resolve?a=1");
        assert_eq!(parse_url("https://[::1]/resolve").unwrap(), "https://[::1]/resolve");
        for text in ["", "/resolve", "resolve", "ftp://localhost", "http://a:b@localhost:1", "http://localhost:99999"] {
            assert_eq!(parse_url(text), None, "{text}");
        }
    }
}
