//! HTTP calls to a node.
//!
//! A request is repeated, or moved to the next endpoint, only if it can't have had an effect: no connection was made,
//! or the node answered `effect: none`. After any other failure its outcome is unknown.

mod endpoint;
mod many;

use std::{
    io::{self, IsTerminal},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::Context;
use bytes::Bytes;
use endpoint::{Endpoint, cause};
use http::{
    HeaderMap, HeaderValue, Method, Response,
    header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, RETRY_AFTER},
};
use http_body_util::{BodyExt, Limited};
use reqwest::{Body, RequestBuilder};
use semel_core::{json::Json, limits};
use semel_storage::{
    disk::File,
    progress::{self, Step},
};
use tokio::time::{Instant, timeout};

use super::{args::Connection, failure::Failure, show};

/// How long a download may stall.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an upload may take, including the node's verification of it.
pub(crate) const UPLOAD_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// How long a call may take beyond what it waits for on purpose.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// How long making a connection may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before an unavailable service is asked again, where it names none.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// What nodes are called in.
const PLAIN: Written = Written::Http1 { title_case: false };
/// The largest answer: a page of records with everything in it.
const ANSWER_BYTES_MAX: usize = 256 << 20;

/// What a call is written in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Written {
    /// HTTP/1.1; names of fields with capitals or without.
    Http1 { title_case: bool },
    /// HTTP/2: negotiated under TLS, known before without it.
    Http2,
}

/// A node that can be called.
#[derive(Debug)]
pub(crate) struct Node {
    endpoints: Vec<Endpoint>,
    /// Index of the endpoint in use.
    current: AtomicUsize,
    /// Set by the first success. Later calls stay with that node, which may hold state for them, such as a backup.
    is_pinned: AtomicBool,
    /// Whether a success pins the endpoint.
    pins: bool,
    authorization: Option<HeaderValue>,
    /// How long an unavailable service is asked again.
    timeout: Duration,
    /// How long one call may take beyond what it waits for on purpose.
    limit: Duration,
    as_json: bool,
}

impl Node {
    /// The node of these arguments.
    pub(crate) fn of(connection: &Connection) -> Result<Self, Failure> {
        let endpoints = connection.urls().map(|url| Endpoint::parse(&url, connection));
        let endpoints = endpoints.collect::<Result<Vec<_>, _>>()?;
        if endpoints.is_empty() {
            return Err(Failure::Usage("the endpoint must be a URL, such as http://127.0.0.1:7171".to_owned()));
        }
        let authorization = connection.token.as_deref().map(bearer).transpose()?;
        if authorization.is_some()
            && !connection.insecure_plaintext_clients
            && !endpoints.iter().all(Endpoint::is_confidential)
        {
            return Err(Failure::Usage(
                "refusing to send the token unencrypted to another machine; use https://, or allow it \
                     with --insecure-plaintext-clients (--insecure-plaintext-admin for the admin port)"
                    .to_owned(),
            ));
        }
        Ok(Self {
            endpoints,
            current: AtomicUsize::new(0),
            is_pinned: AtomicBool::new(false),
            pins: true,
            authorization,
            timeout: Duration::from_millis(u64::from(connection.timeout)),
            limit: CALL_TIMEOUT,
            as_json: connection.json,
        })
    }

    /// A node that is called once: an answer comes within `limit` or not at all.
    /// `ca`: the authorities of an https:// node. `token`: only for one on this machine, whatever address it listens on.
    pub(crate) fn plain(
        endpoint: &str,
        ca: Option<String>,
        token: Option<String>,
        limit: Duration,
    ) -> Result<Self, Failure> {
        let connection = Connection {
            endpoint: endpoint.to_owned(),
            token,
            ca,
            cert: None,
            cert_key: None,
            insecure_plaintext_clients: true,
            timeout: 0,
            json: false,
        };
        Ok(Self { limit, ..Self::of(&connection)? })
    }

    /// The same, whose answers come within this time or not at all.
    pub(crate) fn within(self, limit: Duration) -> Self {
        Self { limit, ..self }
    }

    /// For calls that leave no state on a node, so they may move to another endpoint after a success too.
    pub(crate) fn stateless(self) -> Self {
        Self { pins: false, ..self }
    }

    /// Whether it would take a claim.
    pub(crate) fn is_ready(&self) -> bool {
        self.get_text("/readyz").is_ok()
    }

    /// Posts a request, which may wait for `wait_ms` on purpose, and gives the answer. While the service is unavailable
    /// and nothing was changed it is asked again.
    pub(crate) fn post(&self, path: &str, request: &Json, wait_ms: u32) -> Result<Answer, Failure> {
        let body = Bytes::from(request.to_text());
        self.call(Method::POST, path, body, wait_ms)
    }

    /// Gets a path.
    pub(crate) fn get(&self, path: &str) -> Result<Answer, Failure> {
        self.call(Method::GET, path, Bytes::new(), 0)
    }

    /// Gets a path that is not JSON, without retries.
    pub(crate) fn get_text(&self, path: &str) -> Result<String, Failure> {
        let response = run(self.once(&Method::GET, path, &Bytes::new(), self.limit))?;
        match response.status().as_u16() {
            200 => Ok(String::from_utf8_lossy(response.body()).into_owned()),
            _ => Err(self.refusal(response)),
        }
    }

    /// The id of the node's cluster, if a node answers and has one.
    pub(crate) fn cluster_id(&self) -> Option<String> {
        let response = run(self.once(&Method::GET, "/healthz", &Bytes::new(), CONNECT_TIMEOUT)).ok()?;
        Some(response.headers().get("semel-cluster-id")?.to_str().ok()?.to_owned())
    }

    /// How far the node's wall clock is ahead of this machine's, in whole seconds.
    pub(crate) fn clock_ahead_s(&self) -> Option<i64> {
        let response = run(self.once(&Method::GET, "/healthz", &Bytes::new(), CONNECT_TIMEOUT)).ok()?;
        let date = response.headers().get("date")?.to_str().ok()?;
        let shown = time::OffsetDateTime::parse(date, &time::format_description::well_known::Rfc2822).ok()?;
        Some((shown - time::OffsetDateTime::now_utc()).whole_seconds())
    }

    /// Posts a request, and passes the response's body to `take` as it arrives.
    pub(crate) fn download(
        &self,
        path: &str,
        request: &Json,
        take: &mut dyn FnMut(&[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let body = Bytes::from(request.to_text());
        run(async {
            let mut response = self.send(&Method::POST, path, PLAIN, CALL_TIMEOUT, &json_body(&body)).await?;
            if response.status() != 200 {
                return Err(self.refusal(self.collect(response).await?));
            }
            loop {
                let chunk = timeout(STALL_TIMEOUT, response.chunk()).await;
                match chunk.map_err(|_| self.unreachable("the download stalled"))? {
                    Ok(Some(bytes)) => take(&bytes)?,
                    Ok(None) => return Ok(()),
                    Err(error) => return Err(self.unreachable(&format!("connection lost: {}", cause(&error)))),
                }
            }
        })
    }

    /// Posts `head` as one line of JSON, then `before`, then a file.
    pub(crate) fn upload(
        &self,
        path: &str,
        head: &Json,
        before: &[u8],
        file: Arc<dyn File>,
    ) -> Result<Answer, Failure> {
        let file_bytes = file.len().context("the backup")?;
        let prefix = Bytes::from([head.to_text().as_bytes(), b"\n", before].concat());
        let with_body = |request: RequestBuilder| {
            let file = Arc::clone(&file);
            let chunks = (0..file_bytes).step_by(limits::SNAPSHOT_PIECE_BYTES).map(move |offset| {
                let mut chunk = vec![0; (file_bytes - offset).min(limits::SNAPSHOT_PIECE_BYTES as u64) as usize];
                progress::report(Step::Copying, offset + chunk.len() as u64, file_bytes);
                file.read_exact_at(&mut chunk, offset).map(|()| Bytes::from(chunk))
            });
            let body = futures_util::stream::iter(std::iter::once(Ok(prefix.clone())).chain(chunks));
            request.header(CONTENT_LENGTH, prefix.len() as u64 + file_bytes).body(Body::wrap_stream(body))
        };
        run(async {
            let response =
                self.collect(self.send(&Method::POST, path, PLAIN, UPLOAD_TIMEOUT, &with_body).await?).await?;
            if response.status() == 200 { self.parse(response) } else { Err(self.refusal(response)) }
        })
    }

    /// Sends one request on a connection of its own, and reads the whole response.
    pub(crate) async fn exchange(
        &self,
        method: Method,
        path: &str,
        headers: HeaderMap,
        body: Bytes,
        written: Written,
    ) -> Result<Response<Bytes>, Failure> {
        let fill = |request: RequestBuilder| request.headers(headers.clone()).body(body.clone());
        self.collect(self.send(&method, path, written, self.limit, &fill).await?).await
    }

    fn call(&self, method: Method, path: &str, body: Bytes, wait_ms: u32) -> Result<Answer, Failure> {
        run(async {
            let (began, limit) = (Instant::now(), self.limit + Duration::from_millis(wait_ms.into()));
            // Scripts are told only if the call fails in the end.
            let mut must_announce = io::stderr().is_terminal();
            loop {
                let response = self.once(&method, path, &body, limit).await?;
                let seconds = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
                let (status, answer) = (response.status(), self.parse(response)?);
                if status == 200 {
                    return Ok(answer);
                }
                if status != 503 || answer.json.member("effect").and_then(Json::as_str) != Some("none") {
                    return Err(Failure::Refused { problem: answer.json, as_json: self.as_json });
                }
                let left = self.timeout.saturating_sub(began.elapsed());
                if left.is_zero() {
                    return Err(Failure::Unavailable { problem: answer.json, as_json: self.as_json });
                }
                if std::mem::take(&mut must_announce) {
                    let detail = show::printable(&show::member(&answer.json, "detail"));
                    eprintln!("semel: unavailable: {detail}; trying again until --timeout is over");
                }
                self.advance();
                // The last try is at the deadline, even if Retry-After is later.
                tokio::time::sleep(seconds.map_or(RETRY_PAUSE, Duration::from_secs).min(left)).await;
            }
        })
    }

    async fn once(
        &self,
        method: &Method,
        path: &str,
        body: &Bytes,
        limit: Duration,
    ) -> Result<Response<Bytes>, Failure> {
        self.collect(self.send(method, path, PLAIN, limit, &json_body(body)).await?).await
    }

    /// Sends a request to the first endpoint that accepts a connection, and waits `limit` for the response's headers.
    async fn send(
        &self,
        method: &Method,
        path: &str,
        written: Written,
        limit: Duration,
        fill: &dyn Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<reqwest::Response, Failure> {
        if !path.starts_with('/') {
            return Err(Failure::Usage(format!("the path {path:?} must start with /")));
        }
        let mut not_sent = Vec::new();
        let why = loop {
            let endpoint = self.endpoint();
            // Connecting has to time out before the request does, or the two can't be told apart.
            let client = endpoint.client(written, CONNECT_TIMEOUT.min(limit * 3 / 4))?;
            let mut request = client.request(method.clone(), endpoint.origin() + path);
            if let Some(authorization) = &self.authorization {
                request = request.header(AUTHORIZATION, authorization);
            }
            match timeout(limit, fill(request).send()).await {
                Ok(Ok(response)) => {
                    self.is_pinned.fetch_or(self.pins && response.status() == 200, Relaxed);
                    return Ok(response);
                }
                Ok(Err(error)) if error.is_connect() => {
                    let why = if error.is_timeout() { "timed out connecting".to_owned() } else { cause(&error) };
                    not_sent.push(endpoint.unreachable(&why));
                    if !self.advance() || not_sent.len() == self.endpoints.len() {
                        return Err(Failure::Unreachable(not_sent.join("\n")));
                    }
                }
                Ok(Err(error)) => break format!("connection lost: {}", cause(&error)),
                Err(_) => break "timed out waiting for a response".to_owned(),
            }
        };
        Err(self.unreachable(&if method == Method::GET { why } else { why + "; the request may have been applied" }))
    }

    async fn collect(&self, response: reqwest::Response) -> Result<Response<Bytes>, Failure> {
        let (head, body) = Response::<Body>::from(response).into_parts();
        let body = timeout(self.limit, Limited::new(body, ANSWER_BYTES_MAX).collect()).await;
        let body = body.map_err(|_| self.unreachable("timed out reading the response"))?;
        let body = body.map_err(|error| self.unreachable(&format!("connection lost: {}", cause(&*error))))?;
        Ok(Response::from_parts(head, body.to_bytes()))
    }

    fn parse(&self, response: Response<Bytes>) -> Result<Answer, Failure> {
        let (status, text) = (response.status().as_u16(), response.into_body());
        let json = Json::parse_envelope(&text).ok().filter(|json| matches!(json, Json::Object(_)));
        let is_ours = |json: &Json| status == 200 || json.member("code").is_some();
        let json = json.filter(is_ours).ok_or_else(|| {
            self.unreachable(&format!("got HTTP {status}, but not a Semel response; is this the right port?"))
        })?;
        Ok(Answer { json, text })
    }

    fn refusal(&self, response: Response<Bytes>) -> Failure {
        match self.parse(response) {
            Ok(answer) => Failure::Refused { problem: answer.json, as_json: self.as_json },
            Err(failure) => failure,
        }
    }

    fn endpoint(&self) -> &Endpoint {
        &self.endpoints[self.current.load(Relaxed) % self.endpoints.len()]
    }

    /// Moves to the next endpoint, or returns false if the current one is pinned.
    fn advance(&self) -> bool {
        let may_move = !self.is_pinned.load(Relaxed);
        self.current.fetch_add(may_move.into(), Relaxed);
        may_move
    }

    fn unreachable(&self, why: &str) -> Failure {
        Failure::Unreachable(self.endpoint().unreachable(why))
    }
}

fn json_body(body: &Bytes) -> impl Fn(RequestBuilder) -> RequestBuilder {
    |request| request.header(CONTENT_TYPE, "application/json").body(body.clone())
}

pub(crate) fn run<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("could not start the async runtime")?;
    let result = runtime.block_on(work);
    // A name lookup that hangs must not outlast the timeout.
    runtime.shutdown_background();
    result
}

/// What the service answered.
#[derive(Debug)]
pub(crate) struct Answer {
    /// Parsed.
    pub(crate) json: Json,
    /// As it came.
    pub(crate) text: Bytes,
}

impl Answer {
    /// Leaves this member out of what is shown.
    pub(crate) fn hide(&mut self, name: &str) {
        if let Json::Object(members) = &mut self.json {
            members.retain(|(own, _)| own != name);
        }
        self.text = Bytes::from(self.json.to_text());
    }
}

fn bearer(argument: &str) -> Result<HeaderValue, Failure> {
    let invalid = |_| Failure::Usage("the token contains characters that are not allowed in an HTTP header".to_owned());
    let mut value = HeaderValue::from_str(&format!("Bearer {}", secret(argument)?)).map_err(invalid)?;
    value.set_sensitive(true);
    Ok(value)
}

/// A token as it was given, or from the file that was.
pub(crate) fn secret(argument: &str) -> Result<String, Failure> {
    let token = match argument.strip_prefix('@') {
        Some(path) => semel_runtime::text_file::read_tokens(path)
            .with_context(|| format!("could not read the token file {path}"))?,
        None => argument.to_owned(),
    };
    let token = token.trim_start_matches('\u{feff}').trim();
    if token.is_empty() {
        return Err(Failure::Usage("the token is empty".to_owned()));
    }
    Ok(token.to_owned())
}
