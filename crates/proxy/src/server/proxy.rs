//! The reverse proxy: one request from its head to its answer.
//!
//! The head is judged first, and what is wrong with it is said before a byte of the body is read. A request with a key is
//! read whole, authorized, claimed and worked at (`engine`); everything else streams through, with or without a key rule
//! above it.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use axum::body::Body as Answered;
use http::{HeaderValue, Request, Response, StatusCode, Version, header, request};
use http_body_util::BodyExt;
use hyper::{
    body::{Body as HttpBody, Incoming},
    upgrade,
};
use hyper_util::rt::TokioIo;
use semel_client::page;
use semel_core::{limits, refusal::Code};
use semel_runtime::{failures::Cause, task::spawn, traces};
use tokio::{
    io::copy_bidirectional,
    sync::{Semaphore, watch},
    time::{Instant, timeout},
};

use crate::{
    engine::{
        Door, Intent, Keyed,
        cors::CrossOrigin,
        upstream::{self, Failure, UNTAKEN},
    },
    protocol::{
        body::{self, Body, IdleTimeoutBody},
        call::Call,
        callers::CallerKind,
        grpc, path,
        problem::Problem,
        route_rules::Rules,
        router::Routes,
        selection::{HeadKey, Selection},
        server_settings::UpstreamHost,
        who::{Identified, Sources},
    },
    server::{
        authorize::Authorizer,
        calls,
        connect::{Protocol, Server, ServerUpstream},
        forward,
        forwarded::Peer,
        metrics::{ProxyMetrics, Unauthorized},
    },
};

/// How long the body of a refused request is discarded. Many clients read the response only after sending all of it.
const LINGER: Duration = Duration::from_secs(30);

/// What a proxy is made of.
pub struct Proxy {
    /// The engine.
    pub engine: Door,
    /// What of a request is looked at.
    pub routes: Routes,
    /// Where requests go.
    pub server: Arc<Server>,
    /// Whose they are.
    pub who: Sources,
    /// Who says whether they may.
    pub authorizer: Option<Authorizer>,
    /// `http`, or `https` where the proxy's own port is encrypted.
    pub scheme: &'static str,
    /// How they were answered.
    pub metrics: Arc<ProxyMetrics>,
    /// Connections that were upgraded.
    pub tunnels: Arc<Semaphore>,
    /// True once what runs must end.
    pub ending: watch::Receiver<bool>,
}

impl Proxy {
    /// All metrics as they are now, as text.
    pub fn measured(&self) -> String {
        let tunnels = limits::PROXY_TUNNELS_MAX - self.tunnels.available_permits();
        self.metrics.take(&self.engine, tunnels);
        self.metrics.encode()
    }

    /// Answers one request.
    pub async fn answer(self: Arc<Self>, request: Request<Incoming>, from: SocketAddr) -> Response<Answered> {
        let is_http_1 = request.version() < Version::HTTP_2;
        let waits = request.headers().contains_key(header::EXPECT);
        let is_grpc = !is_http_1 && grpc::is_grpc(request.headers());
        let wants_page = page::is_wanted(request.headers());
        let (head, incoming) = request.into_parts();
        let (began, selection, cross_origin) = (Instant::now(), self.routes.select(&head), CrossOrigin::of(&head));
        let parent = traces::parent(&head.headers);
        let mut call = Call::new(selection.rules.traffic, &head.headers);
        let answered = async {
            let checked = self.onward(&head, from).and_then(|onward| Ok((selection.head_key(&head)?, onward)));
            // Boxed, here and below: this future is moved several times, and is as large as the largest that it awaits.
            let (response, has_key) = match checked {
                Ok((HeadKey::Found(keyed), onward)) => {
                    Box::pin(self.buffered(&selection, Some(*keyed), call.as_mut(), (head, from), onward, incoming))
                        .await
                }
                Ok((HeadKey::LookInBody, onward)) => {
                    Box::pin(self.buffered(&selection, None, call.as_mut(), (head, from), onward, incoming)).await
                }
                Ok((HeadKey::Absent, onward)) => {
                    (self.without_key(&selection, head, onward, body::boxed(incoming)).await, false)
                }
                Err(problem) => (self.unread(&problem, incoming, is_http_1, waits), false),
            };
            self.metrics.answered(&response, has_key, began.elapsed());
            response
        };
        let mut response = traces::within("door", parent, answered).await;
        if let Some(call) = call {
            call.present(&mut response, &self.engine.settings().naming);
        }
        self.engine.present(response, selection.rules, cross_origin.as_ref(), is_grpc, wants_page).map(Answered::new)
    }

    /// Checks the request line and headers, and returns them as they are forwarded.
    fn onward(&self, head: &request::Parts, from: SocketAddr) -> Result<request::Parts, Problem> {
        forward::check(head)?;
        let peer = Peer { address: from.ip(), scheme: self.scheme, is_trusted: self.routes.server.trusts(from.ip()) };
        let mut onward = forward::onward(head, peer);
        traces::pass_on(&mut onward.headers);
        Ok(onward)
    }

    /// Asks the authorizer, then applies the upstream's host and path prefix. Returns the response if the request stops here.
    async fn clear_for_upstream(&self, rules: &Rules, onward: &mut request::Parts) -> Option<Response<Body>> {
        // A route also matches other spellings, which the upstream could take for another path.
        let is_public =
            rules.public.as_ref().is_some_and(|one| *one == format!("{} {}", onward.method, onward.uri.path()));
        if !is_public && let Some(refused) = self.refused(onward).await {
            return Some(refused);
        }
        let host = match &self.routes.server.upstream_host {
            UpstreamHost::Preserve if onward.headers.contains_key(header::HOST) => None,
            UpstreamHost::Preserve | UpstreamHost::Upstream => self.server.authority().parse().ok(),
            UpstreamHost::Fixed(host) => Some(host.clone()),
        };
        if let Some(host) = host {
            onward.headers.insert(header::HOST, host);
        }
        let prefix = self.server.path().trim_end_matches('/');
        if prefix.is_empty() || !onward.uri.path().starts_with('/') {
            return None;
        }
        let detail = match format!("{prefix}{}", onward.uri).parse() {
            // It could reach the parts of the upstream outside the prefix.
            _ if path::has_parent_segment(onward.uri.path()) => "the path must not contain a `..` segment",
            Err(_) => "the path is too long",
            Ok(uri) => {
                onward.uri = uri;
                return None;
            }
        };
        Some(self.engine.tell(&Problem::new(Code::InvalidArgument, detail)))
    }

    /// Refuses a request without its body, and closes: what is still under way is not the next request.
    fn unread(&self, problem: &Problem, body: Incoming, is_http_1: bool, waits: bool) -> Response<Body> {
        // Whoever waits to be told to go on has sent nothing, and reading would tell them.
        if !waits {
            linger(body);
        }
        let mut response = self.engine.tell(problem);
        if is_http_1 {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    /// Handles a request that has a key or may have one in its body. Also returns whether it was claimed.
    async fn buffered(
        &self,
        selection: &Selection<'_>,
        keyed: Option<Keyed>,
        call: Option<&mut Call>,
        (head, from): (request::Parts, SocketAddr),
        mut onward: request::Parts,
        mut incoming: Incoming,
    ) -> (Response<Body>, bool) {
        let route = selection.route;
        let is_http_1 = head.version < Version::HTTP_2;
        let waits = head.headers.contains_key(header::EXPECT);
        let (server, rules) = (&self.routes.server, selection.rules);
        let identified =
            self.who.check_peer(server, rules, &head, from.ip()).and_then(|()| self.who.identify(server, rules, &head));
        if let (Some(_), Err(problem)) = (&keyed, &identified) {
            self.engine.results().count_problem(problem);
            return (self.unread(problem, incoming, is_http_1, waits), false);
        }
        // A body that is declared too large is refused without a 100 Continue.
        let waits = waits && incoming.size_hint().lower() > route.body_bytes_max as u64;
        let has_key = keyed.is_some();
        let read = match call {
            Some(call) => calls::read(&self.engine, selection, &head, keyed, &mut incoming, call).await,
            None => self.engine.read(selection, &head, keyed, &mut incoming).await,
        };
        let (keyed, who, body) = match (read, identified) {
            (Ok((None, body)), _) => {
                return (self.without_key(selection, head, onward, body::full(body.bytes)).await, false);
            }
            (Err(problem), _) if !has_key && problem.status < 500 => {
                return (self.unread(&problem, incoming, is_http_1, waits), false);
            }
            (Err(problem), _) | (_, Err(problem)) => {
                self.engine.results().count_problem(&problem);
                return (self.unread(&problem, incoming, is_http_1, waits), false);
            }
            (Ok((Some(keyed), body)), Ok(identified)) => {
                let Identified { who, is_known, is_hashed, unhashed_principal, caller_kind } = identified;
                let is_authenticated = is_known || (self.authorizer.is_some() && rules.public.is_none());
                let is_guest = caller_kind.is_some_and(|kind| kind != CallerKind::User);
                (Keyed { unhashed_principal, is_hashed, is_authenticated, caller_kind, is_guest, ..keyed }, who, body)
            }
        };
        if let Some(refused) = self.clear_for_upstream(rules, &mut onward).await {
            // That the authorizer turns a caller away is the application's decision.
            if refused.status().is_server_error() {
                self.engine.results().count_keyed(&refused);
            }
            return (refused, false);
        }
        let upstream = ServerUpstream::new(Arc::clone(&self.server), &onward.headers);
        let intent = Intent { route, keyed, who, head: &head, onward, body };
        (self.engine.answer(intent, upstream).await, true)
    }

    async fn without_key(
        &self,
        selection: &Selection<'_>,
        head: request::Parts,
        onward: request::Parts,
        incoming: Body,
    ) -> Response<Body> {
        let response = self.pass(selection, head, onward, incoming).await;
        self.engine.results().count_keyless(&response);
        response
    }

    async fn pass(
        &self,
        selection: &Selection<'_>,
        mut head: request::Parts,
        mut onward: request::Parts,
        incoming: Body,
    ) -> Response<Body> {
        let (route, is_http_1) = (selection.route, head.version < Version::HTTP_2);
        let upgrade =
            forward::asks_for_upgrade(&head).then(|| head.extensions.remove::<upgrade::OnUpgrade>()).flatten();
        if let Some(refused) = self.clear_for_upstream(selection.rules, &mut onward).await {
            return refused;
        }
        onward.headers.remove(header::EXPECT);
        if let Some(upgrade) = upgrade {
            return Box::pin(self.tunnel(&head, onward, incoming, upgrade)).await;
        }
        // A stream of gRPC may well be silent for longer than a body: whether its other end still lives, pings tell.
        let is_stream = !is_http_1 && grpc::is_grpc(&head.headers);
        let mut broken = None;
        let body = if is_stream {
            forward::behind(incoming, &route.key_headers)
        } else {
            let body = IdleTimeoutBody::new(incoming, Duration::from_millis(limits::BODY_IDLE_MS));
            broken = Some(body.broken());
            forward::behind(body, &route.key_headers)
        };
        let sent = self.server.pass(Request::from_parts(onward, body));
        let Ok(result) = timeout(route.upstream_timeout, sent).await else {
            return self.engine.tell(&upstream::timed_out().without_retry());
        };
        match (result, broken.and_then(|broken| broken.get().copied())) {
            (Ok(response), _) => forward::back(response),
            // The client aborted the body, so the upstream can't have received all of it.
            (Err(Failure::Lost(_)), Some(how)) => {
                let mut response = self.engine.tell(&body::broken(how));
                if is_http_1 {
                    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
                }
                response
            }
            (Err(failure), _) => self.engine.tell(&failed(&failure)),
        }
    }

    /// What whoever authorizes said, where it isn't yes.
    async fn refused(&self, onward: &request::Parts) -> Option<Response<Body>> {
        match Box::pin(self.authorizer.as_ref()?.ask(onward)).await {
            Ok(None) => None,
            Ok(Some(refused)) => {
                let mut refused = forward::back(refused);
                refused.extensions_mut().insert(Unauthorized);
                Some(refused)
            }
            Err(why) => {
                let detail = "the authorization service is unavailable, so the request was not forwarded; retry it";
                let problem = Problem::new(Code::UpstreamUnreachable, detail);
                let why = format!("could not reach auth_url: {why}");
                Some(self.engine.tell(&problem.because(Cause::UpstreamUnreachable, why)))
            }
        }
    }

    /// Passes a request for another protocol on, and then the bytes of both sides.
    async fn tunnel(
        &self,
        head: &request::Parts,
        mut onward: request::Parts,
        body: Body,
        client: upgrade::OnUpgrade,
    ) -> Response<Body> {
        let Ok(place) = Arc::clone(&self.tunnels).try_acquire_owned() else {
            return self.engine.tell(&Problem::new(
                Code::Unavailable,
                format!("the limit of {} upgraded connections is reached", limits::PROXY_TUNNELS_MAX),
            ));
        };
        onward.headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        onward.headers.remove(header::TE);
        if let Some(protocol) = head.headers.get(header::UPGRADE) {
            onward.headers.insert(header::UPGRADE, protocol.clone());
        }
        let connection = match self.server.connect(Protocol::Http1).await {
            Ok(connection) => connection,
            Err(why) => return self.engine.tell(&failed(&Failure::NeverSent(why))),
        };
        let mut response = match connection.try_send(Request::from_parts(onward, body)).await {
            Ok(response) => response,
            Err((failure, _)) => return self.engine.tell(&failed(&failure)),
        };
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return forward::back(response);
        }
        let server = upgrade::on(&mut response);
        let protocol = response.headers().get(header::UPGRADE).cloned();
        let mut ending = self.ending.clone();
        // Ends with either side, or with the proxy.
        spawn(async move {
            let _place = place;
            let joined = async {
                let (Ok(client), Ok(server)) = tokio::join!(client, server) else { return };
                // How it ends is the two's own affair.
                let _ = copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(server)).await;
            };
            tokio::select! {
                () = joined => {}
                _ = ending.wait_for(|ending| *ending) => {}
            }
        });
        let mut response = forward::back(response);
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        if let Some(protocol) = protocol {
            response.headers_mut().insert(header::UPGRADE, protocol);
        }
        response
    }
}

fn failed(failure: &Failure) -> Problem {
    match failure {
        Failure::NeverSent(why) => upstream::unreachable(why),
        Failure::Untaken(why) => {
            tracing::debug!(why, "the upstream did not take the request");
            Problem::new(Code::UpstreamUnreachable, UNTAKEN)
        }
        Failure::Lost(why) => {
            tracing::debug!(why, "the upstream did not answer");
            // Without a key, a retry could run it twice.
            upstream::lost().without_retry()
        }
    }
}

/// Lets a client that is still sending finish, within bounds, without keeping anything: a connection that is closed over
/// unread bytes is reset, and the refusal that was just sent is lost with it.
fn linger(mut body: Incoming) {
    if body.is_end_stream() {
        return;
    }
    // Ends after `LINGER` at the latest, at a pause, or with its connection.
    spawn(async move {
        let mut left = limits::LINGER_BYTES_MAX;
        let drain = async {
            while let Ok(Some(Ok(frame))) = timeout(Duration::from_millis(limits::LINGER_MS), body.frame()).await {
                left = left.saturating_sub(frame.data_ref().map_or(0, bytes::Bytes::len));
                if left == 0 {
                    break;
                }
            }
        };
        // Past its time or not: what was drained is gone either way.
        let _ = timeout(LINGER, drain).await;
    });
}
