//! A server that answers by a script.
#![expect(clippy::unwrap_used, reason = "the lint knows test functions alone, and this is what they share")]

use std::{
    convert::Infallible,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use prost::Message;
use semel_core::refusal::Code;
use semel_proto::{
    AnswerCodec, frames,
    v1::{self, item::Command, item_answer::Answer},
};
use tokio::{
    net::TcpListener,
    runtime::{self, Runtime},
    sync::mpsc,
    time::sleep,
};
use tokio_stream::{
    Stream, StreamExt,
    wrappers::{ReceiverStream, TcpListenerStream},
};
use tonic::{Request, Response, Status, Streaming, body::Body, server::Grpc};
use tonic_types::{ErrorDetails, StatusExt};
use tower::service_fn;

use crate::{Client, transport::cluster::CLUSTER_ID_METADATA};

/// Whatever reached the server.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Call {
    /// An item of a session.
    Item(Command),
    /// A claim of its own: one that waits.
    Claim(v1::ClaimRequest),
    Batch(v1::BatchRequest),
    Investigate(v1::InvestigateRequest),
    Resolve(v1::ResolveRequest),
    List(v1::ListRequest),
    Watch(v1::WatchRequest),
}

/// What the server does about it.
#[derive(Clone, Debug)]
pub(crate) enum Reply {
    Item(Answer),
    /// Bytes that are no answer.
    Garbled,
    /// The item's answer, so much later.
    Late(u64, Answer),
    /// The command is taken, and the connection breaks before the answer.
    Lose,
    /// The command is taken, and no answer ever comes.
    Silence,
    /// A waiting claim's answer, so much later.
    Claim(u64, v1::ClaimAnswer),
    Record(Box<v1::Record>),
    Owner(v1::OwnerAnswer),
    Status(Status),
    /// Pages, and then either the end of the stream or a broken connection.
    Pages(Vec<v1::ListAnswer>, bool),
    Changes(Vec<v1::WatchAnswer>),
}

type Script = dyn Fn(&Call, usize) -> Reply + Send + Sync;

/// The server's side of a test.
#[derive(Clone)]
pub(crate) struct Fake {
    script: Arc<Script>,
    seen: Arc<Mutex<Vec<Call>>>,
    frames: Arc<Mutex<Vec<usize>>>,
    pub(crate) traces: Arc<Mutex<Vec<Option<String>>>>,
    timeouts: Arc<Mutex<Vec<String>>>,
    cluster_id: Arc<Mutex<Option<String>>>,
    follows: Arc<Mutex<Option<Option<String>>>>,
    /// The `authorization` header of each session.
    sessions: Arc<Mutex<Vec<String>>>,
    /// The only valid token, if one is required.
    token: Arc<Mutex<Option<String>>>,
}

/// A running server. It ends when dropped, with all its connections.
pub(crate) struct Running {
    pub fake: Fake,
    pub address: SocketAddr,
    /// Of its own, so that ending it closes every connection as the end of a process does.
    runtime: Option<Runtime>,
}

impl Running {
    /// What it has seen so far, in order.
    pub(crate) fn seen(&self) -> Vec<Call> {
        self.fake.seen.lock().unwrap().clone()
    }

    /// What it has seen so far, by the names of the commands.
    pub(crate) fn names(&self) -> Vec<&'static str> {
        self.seen().iter().map(name).collect()
    }

    /// How many items came in each frame.
    pub(crate) fn frames(&self) -> Vec<usize> {
        self.fake.frames.lock().unwrap().clone()
    }

    /// The deadlines that came with calls of their own.
    pub(crate) fn timeouts(&self) -> Vec<String> {
        self.fake.timeouts.lock().unwrap().clone()
    }

    pub(crate) fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// From now on it doesn't lead: this one does, where it is known. What it may forward it answers all the same.
    pub(crate) fn follow(&self, leader: Option<String>) {
        *self.fake.follows.lock().unwrap() = Some(leader);
    }

    /// From now on it leads.
    pub(crate) fn lead(&self) {
        *self.fake.follows.lock().unwrap() = None;
    }

    /// How many sessions were opened.
    pub(crate) fn sessions(&self) -> usize {
        self.fake.sessions.lock().unwrap().len()
    }

    pub(crate) fn authorizations(&self) -> Vec<String> {
        self.fake.sessions.lock().unwrap().clone()
    }

    pub(crate) fn accept_only(&self, token: &str) {
        *self.fake.token.lock().unwrap() = Some(token.to_owned());
    }

    pub(crate) fn set_cluster_id(&self, id: &str) {
        *self.fake.cluster_id.lock().unwrap() = Some(id.to_owned());
    }

    pub(crate) async fn client(&self) -> Client {
        Client::builder().endpoint(self.endpoint()).connect().await.expect("the server listens")
    }

    /// A client that loses patience fast.
    pub(crate) async fn hasty(&self) -> Client {
        let (deadline, attempt) = (Duration::from_millis(1500), Duration::from_millis(250));
        let builder = Client::builder().endpoint(self.endpoint()).deadline(deadline).attempt_deadline(attempt);
        builder.report_deadline(deadline).connect().await.expect("the server listens")
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

pub(crate) fn name(call: &Call) -> &'static str {
    match call {
        Call::Item(Command::ClaimAtLevel(_)) => "claim",
        Call::Item(Command::Begin(_)) => "begin",
        Call::Item(Command::Renew(_)) => "renew",
        Call::Item(Command::Checkpoint(_)) => "checkpoint",
        Call::Item(Command::Complete(_)) => "complete",
        Call::Item(Command::Release(_)) => "release",
        Call::Item(Command::Suspend(_) | Command::SuspendInFlight(_)) => "suspend",
        Call::Item(Command::Get(_)) => "get",
        Call::Item(other) => panic!("the stand-in does not know {other:?}"),
        Call::Claim(_) => "waiting claim",
        Call::Batch(_) => "batch",
        Call::Investigate(_) => "investigate",
        Call::Resolve(_) => "resolve",
        Call::List(_) => "list",
        Call::Watch(_) => "watch",
    }
}

/// Serves on a free port. The script gets the call and how many of its name came before.
pub(crate) async fn serve(script: impl Fn(&Call, usize) -> Reply + Send + Sync + 'static) -> Running {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    serve_on(listener, script).await
}

/// Serves on a port that is bound already.
pub(crate) async fn serve_on(
    listener: TcpListener,
    script: impl Fn(&Call, usize) -> Reply + Send + Sync + 'static,
) -> Running {
    let fake = Fake {
        script: Arc::new(script),
        seen: Arc::default(),
        frames: Arc::default(),
        traces: Arc::default(),
        timeouts: Arc::default(),
        cluster_id: Arc::default(),
        follows: Arc::default(),
        sessions: Arc::default(),
        token: Arc::default(),
    };
    let address = listener.local_addr().unwrap();
    let listener = listener.into_std().unwrap();
    let runtime = runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let served = fake.clone();
    let service = service_fn(move |request| served.clone().route(request));
    runtime.spawn(async move {
        let incoming = TcpListenerStream::new(TcpListener::from_std(listener).unwrap());
        let _ = tonic::transport::Server::builder().serve_with_incoming(service, incoming).await;
    });
    Running { fake, address, runtime: Some(runtime) }
}

impl Fake {
    fn authenticate<T>(&self, request: &Request<T>) -> Result<(), Status> {
        match &*self.token.lock().unwrap() {
            Some(token) if *request.metadata().get("authorization").unwrap() != format!("Bearer {token}") => {
                Err(refused_call(Code::Unauthenticated, None))
            }
            _ => Ok(()),
        }
    }

    fn react(&self, call: Call) -> Reply {
        let mut seen = self.seen.lock().unwrap();
        let before = seen.iter().filter(|earlier| name(earlier) == name(&call)).count();
        seen.push(call.clone());
        drop(seen);
        (self.script)(&call, before)
    }

    /// Why a caller that wants no forwarding is refused, if it is.
    fn not_leading(&self) -> Option<(Status, v1::Refused)> {
        let leader = self.follows.lock().unwrap().clone()?;
        let mut metadata = std::collections::HashMap::new();
        metadata.extend(leader.clone().map(|endpoint| ("leader_endpoint".to_owned(), endpoint)));
        let details = ErrorDetails::with_error_info("unavailable", "semel", metadata);
        let status = Status::with_error_details(tonic::Code::Unavailable, "another node leads", details);
        let Answer::Refused(refused) = refused(Code::Unavailable) else { unreachable!("it is a refusal") };
        let leader = leader.map(|endpoint| v1::Leader { id: 2, endpoint });
        Some((status, v1::Refused { leader, ..refused }))
    }

    fn respond<T>(&self, message: T) -> Response<T> {
        let mut response = Response::new(message);
        if let Some(id) = &*self.cluster_id.lock().unwrap() {
            response.metadata_mut().insert(CLUSTER_ID_METADATA, id.parse().unwrap());
        }
        response
    }

    async fn call<T>(&self, call: Call, take: impl FnOnce(Reply) -> Option<T>) -> Result<Response<T>, Status> {
        match self.react(call) {
            Reply::Status(status) => Err(status),
            Reply::Silence => std::future::pending().await,
            reply => Ok(self.respond(take(reply).expect("the script's reply fits the call"))),
        }
    }
}

fn note_timeout<T>(fake: &Fake, request: &Request<T>) {
    if let Some(timeout) = request.metadata().get("grpc-timeout") {
        fake.timeouts.lock().unwrap().push(timeout.to_str().unwrap().to_owned());
    }
}

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl Fake {
    async fn route(self, request: http::Request<Body>) -> Result<http::Response<Body>, Infallible> {
        macro_rules! serve {
            ($kind:ident, $method:ident) => {{
                let fake = self.clone();
                let method = service_fn(move |request| {
                    let fake = fake.clone();
                    async move { fake.$method(request).await }
                });
                Grpc::new(AnswerCodec::default()).$kind(method, request).await
            }};
        }
        Ok(match request.uri().path().trim_start_matches("/semel.v1.Records/") {
            "Session" => serve!(streaming, session),
            "ClaimAtLevel" => serve!(unary, claim),
            "InvestigateWithOptions" => serve!(unary, investigate),
            "ResolveWithOptions" => serve!(unary, resolve),
            "Batch" => serve!(unary, batch),
            "List" => serve!(server_streaming, list),
            "WatchIndeterminate" => serve!(server_streaming, watch_indeterminate),
            _ => Status::unimplemented("").into_http(),
        })
    }

    async fn session(
        &self,
        request: Request<Streaming<frames::Commands>>,
    ) -> Result<Response<Answers<frames::Answers>>, Status> {
        let at_leader = request.metadata().get("semel-no-forward").is_some_and(|value| value == "1");
        if at_leader && let Some((status, _)) = self.not_leading() {
            return Err(status);
        }
        let authorization = request.metadata().get("authorization").map_or("", |value| value.to_str().unwrap());
        self.sessions.lock().unwrap().push(authorization.to_owned());
        self.authenticate(&request)?;
        let mut frames = request.into_inner();
        let (answers, receiver) = mpsc::channel(64);
        let fake = self.clone();
        tokio::spawn(async move {
            while let Some(Ok(frame)) = frames.next().await {
                fake.frames.lock().unwrap().push(frame.items.len());
                let mut now = Vec::new();
                for item in frame.items {
                    fake.traces.lock().unwrap().push(item.traceparent.clone());
                    let answer = |answer| frames::Answer::new(item.id, &v1::ItemAnswer { answer: Some(answer) });
                    if at_leader && let Some((_, refused)) = fake.not_leading() {
                        now.push(answer(Answer::Refused(refused)));
                        continue;
                    }
                    match fake.react(Call::Item(v1::Item::decode(item.item).unwrap().command.unwrap())) {
                        Reply::Item(own) => now.push(answer(own)),
                        Reply::Garbled => now.push(frames::Answer { id: item.id, answer: vec![0x0a, 0x7f].into() }),
                        Reply::Silence => {}
                        Reply::Lose => {
                            let _ = answers.send(Err(Status::unavailable("cut by the script"))).await;
                            return;
                        }
                        Reply::Late(ms, own) => {
                            let (answers, items) = (answers.clone(), vec![answer(own)]);
                            tokio::spawn(async move {
                                sleep(Duration::from_millis(ms)).await;
                                let _ = answers.send(Ok(frames::Answers { items })).await;
                            });
                        }
                        other => panic!("the script's reply {other:?} is none to an item"),
                    }
                }
                // Answers come in any order: here backwards.
                now.reverse();
                if !now.is_empty() && answers.send(Ok(frames::Answers { items: now })).await.is_err() {
                    return;
                }
            }
        });
        Ok(self.respond(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn claim(&self, request: Request<v1::ClaimRequest>) -> Result<Response<v1::ClaimAnswer>, Status> {
        note_timeout(self, &request);
        let call = Call::Claim(request.into_inner());
        let take = |reply| if let Reply::Claim(ms, answer) = reply { Some((ms, answer)) } else { None };
        let (ms, answer) = self.call(call, take).await?.into_inner();
        sleep(Duration::from_millis(ms)).await;
        Ok(self.respond(answer))
    }

    async fn batch(&self, request: Request<v1::BatchRequest>) -> Result<Response<v1::BatchAnswer>, Status> {
        self.call(Call::Batch(request.into_inner()), |_| None).await
    }

    async fn investigate(&self, request: Request<v1::InvestigateRequest>) -> Result<Response<v1::Record>, Status> {
        note_timeout(self, &request);
        let take = |reply| if let Reply::Record(record) = reply { Some(*record) } else { None };
        self.call(Call::Investigate(request.into_inner()), take).await
    }

    async fn resolve(&self, request: Request<v1::ResolveRequest>) -> Result<Response<v1::OwnerAnswer>, Status> {
        self.authenticate(&request)?;
        let take = |reply| if let Reply::Owner(answer) = reply { Some(answer) } else { None };
        self.call(Call::Resolve(request.into_inner()), take).await
    }

    async fn list(&self, request: Request<v1::ListRequest>) -> Result<Response<Answers<v1::ListAnswer>>, Status> {
        self.authenticate(&request)?;
        let take = |reply| {
            let Reply::Pages(pages, broken) = reply else { return None };
            let end = broken.then(|| Err(Status::unavailable("cut by the script")));
            Some(Box::pin(tokio_stream::iter(pages.into_iter().map(Ok).chain(end))) as Answers<v1::ListAnswer>)
        };
        self.call(Call::List(request.into_inner()), take).await
    }

    async fn watch_indeterminate(
        &self,
        request: Request<v1::WatchRequest>,
    ) -> Result<Response<Answers<v1::WatchAnswer>>, Status> {
        if let Err(status) = self.authenticate(&request) {
            // As if the token had ended after the stream was opened.
            return Ok(self.respond(Box::pin(tokio_stream::once(Err(status))) as Answers<v1::WatchAnswer>));
        }
        let take = |reply| {
            let Reply::Changes(changes) = reply else { return None };
            Some(Box::pin(tokio_stream::iter(changes.into_iter().map(Ok))) as Answers<v1::WatchAnswer>)
        };
        self.call(Call::Watch(request.into_inner()), take).await
    }
}

/// What a server that has nothing special to say answers to an item: every claim is granted for 30 s.
pub(crate) fn usual(call: &Call) -> Reply {
    Reply::Item(match call {
        Call::Item(Command::ClaimAtLevel(request)) => Answer::Claim(granted(request, 7, 30_000)),
        Call::Item(Command::Begin(_)) => Answer::Begin(owned(30_000)),
        Call::Item(Command::Renew(_)) => Answer::Renew(owned(30_000)),
        Call::Item(Command::Checkpoint(_)) => Answer::Checkpoint(owned(30_000)),
        Call::Item(Command::Complete(_)) => Answer::Complete(state(v1::State::Completed)),
        Call::Item(Command::Release(_)) => Answer::Release(state(v1::State::Absent)),
        Call::Item(Command::Suspend(_) | Command::SuspendInFlight(_)) => {
            Answer::Suspend(state(v1::State::Indeterminate))
        }
        Call::Item(Command::Get(request)) => Answer::Get(v1::Record {
            record: request.record.clone(),
            state: v1::State::Indeterminate.into(),
            ..v1::Record::default()
        }),
        other => panic!("nothing is usual about {other:?}"),
    })
}

/// The grant of a claim.
pub(crate) fn granted(request: &v1::ClaimRequest, fence: u64, lease_ms: u32) -> v1::ClaimAnswer {
    let mut answer = v1::ClaimAnswer {
        attempt_id: request.attempt_id.clone().unwrap_or_default(),
        fence: Some(fence),
        attempt: Some(1),
        lease_ms: Some(lease_ms),
        downstream_key: Some("sml_downstream".to_owned()),
        ..v1::ClaimAnswer::default()
    };
    answer.set_answer(v1::Answer::New);
    answer.set_phase(if request.staged() { v1::Phase::Staged } else { v1::Phase::Begun });
    answer
}

pub(crate) fn owned(lease_ms: u32) -> v1::OwnerAnswer {
    v1::OwnerAnswer { lease_ms: Some(lease_ms), ..state(v1::State::InProgress) }
}

pub(crate) fn state(state: v1::State) -> v1::OwnerAnswer {
    v1::OwnerAnswer { state: state.into(), ..v1::OwnerAnswer::default() }
}

/// A refusal of an item.
pub(crate) fn refused(code: Code) -> Answer {
    Answer::Refused(v1::Refused {
        code: code.as_str().to_owned(),
        retryable: code.retryable(),
        effect: v1::Effect::Unspecified.into(),
        ..v1::Refused::default()
    })
}

/// A refusal of a call of its own.
pub(crate) fn refused_call(code: Code, retry_after_ms: Option<u64>) -> Status {
    let mut details = ErrorDetails::with_error_info(code.as_str(), "semel", std::collections::HashMap::new());
    if let Some(ms) = retry_after_ms {
        details.set_retry_info(Some(Duration::from_millis(ms)));
    }
    Status::with_error_details(code.grpc(), "by the script", details)
}
