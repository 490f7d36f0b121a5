//! The first attempt of a request: connect, begin, send once, record, respond. It runs in a task that outlives its client.

use std::{mem, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header, response};
use http_body_util::BodyExt;
use semel_client::{Claim, Error, OnFailure, Outcome};
use semel_core::{
    fingerprint::Fingerprint,
    id::hex,
    limits,
    refusal::{Code, Effect},
};
use semel_proto::v1;
use semel_runtime::failures::Cause;
use sha2::{Digest, Sha256};
use tokio::{
    sync::{OwnedSemaphorePermit, oneshot},
    time::{Instant, timeout, timeout_at},
};

use crate::{
    engine::{
        Door,
        caller::{Caller, Stream, Told, settle},
        calls::Reader,
        intent::{self, Intent},
        ownership::Endpoint,
        received::Received,
        resends, results,
        upstream::{self, Failure, ResponseDue, UNTAKEN, Upstream, Way},
    },
    protocol::{
        body::Body,
        bounds, grpc,
        key::ORIGINAL_KEY,
        problem::Problem,
        replay::{self, Recording},
        route::IDEMPOTENCY_KEY,
        route_rules::Rules,
        rules,
        verdict::{Attempt, Classifier, Decision, NoEffect, Verdict},
    },
};

/// The client's deadline would make the upstream cancel a request whose outcome a retry is going to ask for.
const DEADLINES: [&str; 3] = ["grpc-timeout", "connect-timeout-ms", "x-envoy-expected-rq-timeout-ms"];

/// The request as the upstream gets it.
pub(crate) fn request(
    intent: Intent<'_>,
    claim: &Claim,
    fingerprint: Fingerprint,
    is_in_process: bool,
) -> Request<Bytes> {
    let (mut head, body) = (intent.onward, intent.body.bytes);
    if let Some(line) = intent.keyed.line {
        head.headers.entry(IDEMPOTENCY_KEY).or_insert(line);
    }
    if let Some(name) = &intent.keyed.rules.upstream_key_header {
        resends::rename_key(&mut head.headers, name);
    } else if body.is_empty() && !is_in_process {
        resends::rename_key(&mut head.headers, &ORIGINAL_KEY);
    }
    head.headers.insert("semel-fence", HeaderValue::from(claim.fence()));
    head.headers.insert("semel-attempt", HeaderValue::from(claim.attempt()));
    for (name, value) in [
        ("semel-downstream-key", claim.downstream_key()),
        ("semel-downstream-uuid", &claim.downstream_uuid("")),
        ("semel-recovering", if claim.recovering() { "true" } else { "false" }),
        ("semel-fingerprint", &fingerprint.hex()),
    ] {
        if let Ok(value) = HeaderValue::from_str(value) {
            head.headers.insert(name, value);
        }
    }
    // Lets middleware in the upstream run inside this attempt. A handler has no use for it.
    if !is_in_process && let Ok(attempt) = HeaderValue::from_str(claim.attempt_id()) {
        head.headers.insert(rules::HEADER_CLAIM, attempt);
    }
    // The body is buffered, so it goes out at once and with its length.
    for name in ["expect", "transfer-encoding", "trailer"].into_iter().chain(DEADLINES) {
        head.headers.remove(name);
    }
    let expects_length = body.is_empty() && matches!(head.method, Method::POST | Method::PUT | Method::PATCH);
    if expects_length || head.headers.contains_key(header::CONTENT_LENGTH) {
        head.headers.insert(header::CONTENT_LENGTH, HeaderValue::from(body.len()));
    }
    Request::from_parts(head, body)
}

pub(crate) struct Work {
    engine: Door,
    record: v1::RecordId,
    timeout: Duration,
    expired_status: u16,
    rules: Arc<Rules>,
    classifier: Classifier,
    reader: Option<Reader>,
    recording: Recording,
    /// Set if a resolver depends on the automatic mark.
    endpoint: Option<Endpoint>,
    /// Counts against the limit on concurrent requests.
    _slot: OwnedSemaphorePermit,
}

/// Why there is no complete response.
enum End {
    Broken(String),
    TooLate,
}

impl Work {
    pub(crate) fn new(engine: Door, intent: &Intent<'_>, claim: &Claim, slot: OwnedSemaphorePermit) -> Self {
        let (route, rules, headers) = (intent.route, &intent.keyed.rules, &intent.head.headers);
        let record = claim.record();
        let ownership = engine.ownership().filter(|_| rules.resolver.is_some() && rules.recovery.service.is_none());
        Self {
            endpoint: ownership.map(|ownership| Endpoint::new(&ownership.mark(intent.head), route, &record.operation)),
            engine,
            record,
            timeout: route.upstream_timeout,
            expired_status: route.expired_status,
            rules: rules.clone(),
            classifier: Classifier::new(route, rules, intent.head, attempt(claim)).for_guest(intent.keyed.is_guest),
            reader: Reader::of(&intent.keyed),
            recording: Recording::new(route, headers),
            _slot: slot,
        }
    }

    /// Whatever happens, the client gets a response, and the report is sent or queued.
    pub(crate) async fn run<U: Upstream>(
        mut self,
        told: Told,
        claim: Claim,
        mut upstream: U,
        mut request: Request<Bytes>,
    ) {
        let way = match timeout(self.timeout, upstream.open()).await {
            Ok(Ok(way)) => way,
            Ok(Err(why)) => return self.unsent(told, claim, &why, &upstream::unreachable(&why)).await,
            Err(_) => return self.unsent(told, claim, "timed out", &upstream::unreachable("timed out")).await,
        };
        if let Err(error) = claim.enter().await {
            if matches!(error, Error::Cancelled) {
                return drop(told.send(self.cancelled()));
            }
            let problem = Problem::of(rules::PROBLEM_STORE_DOWN).because(results::store_cause(&error), error);
            return self.unsent(told, claim, "the store did not confirm the begin", &problem).await;
        }
        let is_in_process = upstream.is_in_process();
        let is_head = request.method() == Method::HEAD;
        let due = Instant::now() + self.timeout;
        if !is_in_process {
            request.extensions_mut().insert(ResponseDue(due));
            self.classifier.note_forwarded(claim.attempt_id(), request.method(), request.uri());
        }
        let bytes_max = self.engine.settings().outcome_bytes_max;
        let mut exchange = Box::pin(async {
            Received::read(send(&claim, &mut upstream, way, request).await?, is_head, bytes_max).await
        });
        let (result, told) = match timeout_at(due, &mut exchange).await {
            Ok(result) => (result, told),
            // Cancelling a handler could stop it between two effects. So only its client stops waiting. The claim is
            // still renewed, which keeps a retry from running beside the handler.
            Err(_) if is_in_process => {
                tracing::warn!(
                    operation = self.record.operation,
                    "a handler has exceeded upstream_timeout, and goes on"
                );
                drop(told.send(self.engine.tell(&upstream::timed_out())));
                let (nobody, _) = oneshot::channel();
                ((&mut exchange).await, nobody)
            }
            Err(_) => {
                self.time_out(told, &claim).await;
                if let Some((decision, outcome)) = Box::pin(self.late_outcome(exchange)).await {
                    self.conclude(claim, decision, outcome, Caller::Told).await;
                }
                return;
            }
        };
        drop(exchange);
        match result {
            Ok(received) => self.answered(told, claim, received, is_head).await,
            Err(Failure::NeverSent(why)) => self.unsent(told, claim, &why, &upstream::unreachable(&why)).await,
            Err(Failure::Untaken(why)) => {
                let caller = self.refused(told, &claim, &Problem::new(Code::UpstreamUnreachable, UNTAKEN));
                self.release(claim, format!("the upstream refused the stream unprocessed: {why}"), caller).await;
            }
            Err(Failure::Lost(why)) => {
                let end = End::Broken(why);
                let caller = Caller::waits(told, self.engine.tell(&end.problem(&claim, &self.rules)));
                self.suspend(claim, Verdict::InFlight, end.reason(), caller).await;
            }
        }
    }

    /// Suspends the key and tells the client, but keeps the claim for a late response.
    async fn time_out(&self, told: Told, claim: &Claim) {
        let reason = End::TooLate.reason();
        self.note_indeterminate(claim, Verdict::InFlight, &reason);
        let caller = Caller::waits(told, self.engine.tell(&End::TooLate.problem(claim, &self.rules)));
        settle(claim.suspend_and_keep(&reason), caller, || self.cancelled()).await;
    }

    /// Waits a little longer for a response that completes the key. Any other leaves it indeterminate.
    async fn late_outcome(
        &mut self,
        exchange: impl Future<Output = Result<Received, Failure>>,
    ) -> Option<(Decision, Outcome)> {
        let (least, most) = bounds::LATE_RESPONSE_WAIT;
        let bytes_max = self.engine.settings().outcome_bytes_max;
        let read = async {
            let mut received = exchange.await.ok()?;
            let fits = received.read_to_end(bytes_max).await.ok()?;
            Some((received, fits))
        };
        let (Received { head, body, trailers, .. }, fits) = tokio::select! {
            late = timeout(self.timeout.clamp(least, most), read) => late.ok().flatten()?,
            () = self.engine.draining() => return None,
        };
        self.classifier.note_overlap();
        let has_body = !fits || !body.is_empty();
        let mut outcome = self.recording.outcome(&head, fits.then(|| body.freeze()), trailers.as_ref());
        let decision = self.decide(&head, trailers.as_ref(), has_body, &mut outcome).await;
        (decision.verdict == Verdict::Completed).then_some((decision, outcome))
    }

    /// The response if a cancel has won since the claim. It is the one that a retry gets.
    fn cancelled(&self) -> Response<Body> {
        intent::unreplayable(&self.rules, self.expired_status, rules::PROBLEM_CANCELLED)
            .unwrap_or_else(|problem| self.engine.tell(&problem))
    }

    async fn unsent(&self, told: Told, claim: Claim, why: &str, problem: &Problem) {
        let caller = self.refused(told, &claim, problem);
        self.release(claim, format!("no byte of the request was sent: {why}"), caller).await;
    }

    /// Tells the client that this attempt did nothing, which says nothing about earlier ones.
    fn refused(&self, told: Told, claim: &Claim, problem: &Problem) -> Caller {
        let effect = if claim.recovering() { Effect::Unknown } else { problem.effect() };
        Caller::waits(told, self.engine.tell(&problem.clone().with_effect(effect)))
    }

    fn note_left_open(&self, claim: &Claim) {
        if let (Some(ownership), Some(_)) = (self.engine.ownership(), &self.endpoint) {
            ownership.note_left_open(claim.fence());
        }
    }

    async fn release(&self, claim: Claim, evidence: String, caller: Caller) {
        self.engine.counts().ended(Verdict::Released);
        if claim.recovering() {
            self.note_left_open(&claim);
        }
        settle(claim.release(evidence), caller, || self.cancelled()).await;
    }

    async fn suspend(&self, claim: Claim, verdict: Verdict, reason: String, caller: Caller) {
        self.note_indeterminate(&claim, verdict, &reason);
        if verdict == Verdict::InFlight {
            settle(claim.suspend_in_flight(reason), caller, || self.cancelled()).await;
        } else {
            settle(claim.fail(reason), caller, || self.cancelled()).await;
        }
    }

    fn note_indeterminate(&self, claim: &Claim, verdict: Verdict, reason: &str) {
        self.engine.counts().ended(verdict);
        self.note_left_open(claim);
        let next_step = match self.rules.resolver {
            _ if attempt(claim).may_run_again() => "a retry can be sent again",
            Some(_) => "the route's resolver will be asked",
            None => "its key is held: find it with `semel list --needs-person`, check the upstream, and settle it",
        };
        // The key itself may be as good as a credential.
        let key_hash = hex(&Sha256::digest(&self.record.key)[..8]);
        let (operation, fence) = (&self.record.operation, claim.fence());
        tracing::warn!(operation, key_hash, fence, reason, "a request has an unknown outcome; {next_step}");
    }

    async fn answered(&mut self, told: Told, claim: Claim, received: Received, is_head: bool) {
        let Received { mut head, body: held, trailers, rest } = received;
        if let Some(rest) = rest {
            return self.stream(told, claim, head, held, rest).await;
        }
        let held = held.freeze();
        let mut outcome = self.recording.outcome(&head, Some(held.clone()), trailers.as_ref());
        // The length is that of the buffer, except where it describes a body that isn't sent.
        if !is_head && head.status != StatusCode::NOT_MODIFIED {
            head.headers.remove(header::CONTENT_LENGTH);
        }
        if trailers.is_none() {
            head.headers.remove(header::TRAILER);
        }
        let decision = self.decide(&head, trailers.as_ref(), !held.is_empty(), &mut outcome).await;
        self.instruct(&claim, &decision, &mut head);
        let answer = Response::from_parts(head, replay::whole(held, trailers));
        self.conclude(claim, decision, outcome, Caller::waits(told, answer)).await;
    }

    /// Passes the response on as it arrives, and records it while it fits. Its end waits until the outcome is durable.
    /// The time-out applies to each pause.
    async fn stream(&mut self, told: Told, claim: Claim, head: response::Parts, held: BytesMut, mut body: Body) {
        // A stream ends with its last chunk or its trailers. Anything else is usable once its last bytes are there.
        let is_live = (replay::is_stream(&head) || grpc::is_grpc(&head.headers))
            && !head.headers.contains_key(header::CONTENT_LENGTH);
        let mut shown = head.clone();
        // The verdict on a gRPC stream is in its trailers.
        if !grpc::is_grpc(&head.headers) {
            self.instruct(&claim, &self.classifier.classify(&head, None, true), &mut shown);
        }
        let mut stream = Stream::begin(told, shown, self.timeout);
        let (mut recorded, mut data, mut last) = (Some(BytesMut::new()), held.freeze(), Bytes::new());
        let began = Instant::now();
        let end = loop {
            recorded.take_if(|recorded| recorded.len() + data.len() > self.engine.settings().outcome_bytes_max);
            if let Some(recorded) = &mut recorded {
                recorded.extend_from_slice(&data);
            }
            if !is_live && !data.is_empty() {
                stream.give(mem::replace(&mut last, data.split_off(data.len() - 1))).await;
            }
            stream.give(mem::take(&mut data)).await;
            if stream.is_unwatched() && began.elapsed() > bounds::UNWATCHED_STREAM_MAX {
                break Some(End::TooLate);
            }
            match timeout(self.timeout, body.frame()).await {
                Ok(None) => break None,
                Ok(Some(Ok(frame))) => match frame.into_data() {
                    Ok(more) => data = more,
                    Err(frame) => stream.trailers = frame.into_trailers().ok(),
                },
                Ok(Some(Err(error))) => break Some(End::Broken(error.to_string())),
                Err(_) => break Some(End::TooLate),
            }
        };
        if let Some(end) = end {
            return self.suspend(claim, Verdict::InFlight, end.reason(), Caller::Aborts(stream)).await;
        }
        if recorded.is_none() {
            self.engine.counts().unkept();
        }
        let mut outcome = self.recording.outcome(&head, recorded.map(BytesMut::freeze), stream.trailers.as_ref());
        let decision = self.decide(&head, stream.trailers.as_ref(), true, &mut outcome).await;
        self.conclude(claim, decision, outcome, Caller::Streams { stream, last }).await;
    }

    /// Prepares the handler's response for the client, or for a proxy in front.
    fn instruct(&self, claim: &Claim, decision: &Decision, head: &mut response::Parts) {
        head.headers.remove(rules::HEADER_REFUSED);
        self.classifier.instruct(decision, &mut head.headers);
        // The proxy can't see the marker. A code whose effect is `none` gets the layer's proof.
        if claim.is_nested() && NoEffect::marks(head) {
            head.headers.entry(rules::HEADER_ERROR).or_insert(HeaderValue::from_static(Code::Unavailable.as_str()));
        }
    }

    async fn decide(
        &self,
        head: &response::Parts,
        trailers: Option<&HeaderMap>,
        has_body: bool,
        outcome: &mut Outcome,
    ) -> Decision {
        let decision = self.classifier.classify(head, trailers, has_body);
        let Some(reader) = &self.reader else { return decision };
        let reading = reader.read(self.engine.parsers(), &head.headers, outcome).await;
        self.classifier.refine(decision, head.status.as_u16(), reading)
    }

    /// Reports the verdict on a complete response, then gives the client the rest of it.
    async fn conclude(
        &mut self,
        claim: Claim,
        Decision { verdict, status, .. }: Decision,
        outcome: Outcome,
        caller: Caller,
    ) {
        let said = || format!("the upstream answered {status}");
        let is_success =
            verdict == Verdict::Completed && (200..300).contains(&outcome.status) && !status.ends_with("UNIMPLEMENTED");
        if let (Some(ownership), Some(endpoint)) = (self.engine.ownership(), self.endpoint.take_if(|_| is_success)) {
            ownership.note_served(endpoint);
        }
        match verdict {
            Verdict::Completed => self.complete(claim, outcome, caller).await,
            Verdict::Released => self.release(claim, said(), caller).await,
            Verdict::Failed | Verdict::InFlight => self.suspend(claim, verdict, said(), caller).await,
        }
    }

    /// The caller gets its answer once it is durable, and never before. Where it isn't by the end of the lease, the caller is
    /// told so, and the report goes on in the client's queue.
    async fn complete(&self, claim: Claim, outcome: Outcome, mut caller: Caller) {
        let patience = claim.time_left().max(Duration::from_millis(limits::PROXY_SETTLE_MS));
        // If the tenant's policy stores less than the proxy would, the fact is recorded without the body.
        let without_body =
            || v1::Outcome { headers: replay::not_stored(), body: Some(Bytes::new()), ..v1::Outcome::default() };
        let problem = match timeout(patience, claim.complete_or(outcome, without_body)).await {
            Ok(Ok(_)) => {
                self.engine.counts().ended(Verdict::Completed);
                return caller.give().await;
            }
            Ok(Err(Error::Cancelled)) => return caller.refuse(self.cancelled()),
            Ok(Err(error)) if !error.is_queued() => {
                self.engine.counts().ended(Verdict::Failed);
                rules::PROBLEM_NOT_RECORDED
            }
            _ => rules::PROBLEM_NOT_RECORDED_YET,
        };
        caller.refuse(self.engine.tell(&Problem::of(problem).because(Cause::Unavailable, problem.detail)));
    }
}

impl End {
    fn reason(&self) -> String {
        match self {
            End::Broken(why) => format!("the request was sent, but no complete response came: {why}"),
            End::TooLate => "the request was sent, but the upstream timed out".to_owned(),
        }
    }

    fn problem(&self, claim: &Claim, rules: &Rules) -> Problem {
        let problem = match self {
            End::Broken(_) => upstream::lost(),
            End::TooLate => upstream::timed_out(),
        };
        match claim.on_failure() {
            Some(OnFailure::Resend | OnFailure::Receipt) => {
                problem.advising("it is safe to retry with the same key").retry_at_once()
            }
            Some(OnFailure::Retry) => problem.advising("a retry with the same key runs once this one must have ended"),
            _ if rules.resolver.is_some() => problem,
            _ => problem
                .retry_after(Duration::from_millis(limits::RETRY_AFTER_MS_INDETERMINATE.into()))
                .needing_operator(),
        }
    }
}

fn attempt(claim: &Claim) -> Attempt {
    Attempt { on_failure: claim.on_failure(), recovering: claim.recovering(), is_nested: claim.is_nested() }
}

/// Sends the request once. Where the way turned out to be closed before a byte was handed to it, there is a second one; what
/// was handed over is never sent again.
async fn send<U: Upstream>(
    claim: &Claim,
    upstream: &mut U,
    way: U::Way,
    request: Request<Bytes>,
) -> Result<Response<Body>, Failure> {
    if upstream.is_in_process() {
        return claim.supervise(way.send(request)).await;
    }
    match way.send(request.clone()).await {
        Err(Failure::NeverSent(why)) => tracing::debug!(why, "the connection was closed before the request"),
        other => return other,
    }
    let way = upstream.open().await.map_err(Failure::NeverSent)?;
    claim.check().map_err(|error| Failure::NeverSent(error.to_string()))?;
    way.send(request).await
}
