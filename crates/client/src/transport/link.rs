//! The link to the cluster: one command in, one answer out, with everything in between (session or call of its own,
//! deadline, retries, leader, cluster id).

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use prost::Message;
use semel_core::{limits, refusal::Effect};
use semel_proto::v1::{self, item::Command, item_answer::Answer};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout_at},
};
use tonic::{Request, Response, Status, metadata::AsciiMetadataValue};
use tracing::Instrument;

use super::{
    cluster::{Cluster, OnlyRefusals, Origin},
    credential::authorization_of,
    leader::{Node, Nodes},
    level,
    options::Options,
    outage::Outage,
    report_queue::ReportQueue,
    retry::{Backoff, Budget, Kind},
    session::Session,
    telemetry::{EventKind, Measurement},
    waits::Waits,
};
use crate::values::error::Error;

/// How commands reach the cluster. Shared by a client, its claims and its tasks.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) options: Options,
    pub(crate) nodes: Arc<Nodes>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) reports: ReportQueue,
    pub(crate) outage: Arc<Outage>,
    /// The names of each durable function.
    pub(crate) function_names: std::sync::Mutex<Vec<Arc<[String]>>>,
    /// The client's durable functions, whose type only that layer knows.
    #[cfg(feature = "serde")]
    pub(crate) functions: std::sync::OnceLock<Box<dyn std::any::Any + Send + Sync>>,
    budget: Budget,
    session: Session,
    waits: Arc<Waits>,
    closed: AtomicBool,
}

impl Link {
    pub(crate) fn start(nodes: Nodes, cluster: Arc<Cluster>, options: Options) -> Self {
        let nodes = Arc::new(nodes);
        let outage = Arc::new(Outage::new(options.deadline));
        let session = Session::start(nodes.clone(), cluster.clone(), outage.clone(), &options);
        Self {
            options,
            nodes,
            cluster,
            reports: ReportQueue::new(),
            outage,
            #[cfg(feature = "serde")]
            functions: Default::default(),
            function_names: Default::default(),
            budget: Budget::full(),
            session,
            waits: Waits::new(),
            closed: AtomicBool::new(false),
        }
    }

    /// From now on nothing new is claimed; what is owned can still be reported.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
    }

    pub(crate) fn open(&self) -> Result<(), Error> {
        if self.closed.load(Ordering::Acquire) { Err(Error::Closed) } else { Ok(()) }
    }

    /// When a call that starts now is given up.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.options.deadline
    }

    /// Makes a call with its retries, as one span and one event.
    fn measured<T, F>(
        &self,
        mut call: Measurement,
        name: &'static str,
        kind: Kind,
        give_up: Instant,
        attempt: impl FnMut() -> F,
    ) -> impl Future<Output = Result<T, Error>>
    where
        F: Future<Output = Result<T, Error>>,
    {
        self.repeat(name, kind, give_up, attempt).instrument(call.span()).map(move |answer| {
            call.end(answer.as_ref().map_or_else(Error::label, |_| "ok"));
            answer
        })
    }

    fn start_call(&self, name: &'static str, record: Option<&v1::RecordId>) -> Measurement {
        self.options.telemetry.start(EventKind::Call, name, record.map_or("", |record| &record.operation))
    }

    /// Repeats an attempt until it succeeds, can't, or may not any more. Every attempt must be one and the same command
    /// with the same attempt id, fence or request id: only so is it safe to repeat what may have been applied.
    async fn repeat<T, F>(
        &self,
        name: &'static str,
        kind: Kind,
        give_up: Instant,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut backoff = Backoff::default();
        let mut ambiguous = None;
        let (mut redirects, mut failures, mut older_nodes) = (0, 0, 0);
        loop {
            #[cfg(feature = "testing")]
            self.options.scene.iter().try_for_each(|scene| scene.before_call())?;
            let started = Instant::now();
            let error = match attempt().await {
                #[cfg(feature = "testing")]
                Ok(_) if let Some(Err(lost)) = self.options.scene.as_ref().map(|scene| scene.after_call(name)) => lost,
                Ok(answer) => {
                    self.outage.answered();
                    self.budget.deposit();
                    self.reports.wake();
                    return Ok(answer);
                }
                Err(error) => error,
            };
            if level::is_older_node(&error) {
                older_nodes += 1;
                if older_nodes < self.nodes.len() {
                    continue;
                }
                return Err(error.after(ambiguous));
            }
            failures += usize::from(self.outage.note(&error, started));
            if !error.repeats_by_itself() {
                return Err(error.after(ambiguous));
            }
            if error.leader().is_some() && redirects < limits::CLIENT_REDIRECTS_MAX && Instant::now() < give_up {
                // Nothing was proposed, and who leads is known now: no retry of a service in trouble.
                redirects += 1;
                continue;
            }
            let pause = backoff.pause(error.retry_after_ms());
            // An attempt that has no time left could only blur what the last one learnt.
            let least = Duration::from_millis(limits::CLIENT_ATTEMPT_MS_MIN);
            let goes_on = if kind.fails_fast() && self.outage.is_down() {
                // One try for each node, without a pause.
                failures < self.nodes.len()
            } else if Instant::now() + pause + least < give_up && self.budget.withdraw(kind) {
                sleep(pause).await;
                true
            } else {
                false
            };
            if !goes_on || Instant::now() + least >= give_up {
                // An attempt before this one may have been applied: "effect none" would speak for the last one alone.
                return Err(ambiguous.filter(|_| error.effect() == Effect::None).unwrap_or(error));
            }
            tracing::debug!(call = name, error = error.label(), "repeating a call");
            if error.effect() == Effect::Unknown {
                ambiguous.get_or_insert(error);
            }
        }
    }

    /// A command of the session. It is encoded at once, and for all its attempts: the future holds its bytes alone. That is why
    /// neither this nor its callers here are `async`: each would keep room for the message.
    pub(crate) fn item(
        &self,
        kind: Kind,
        mut command: Command,
        give_up: Instant,
    ) -> impl Future<Output = Result<Answer, Error>> {
        level::require_in(&mut command);
        let name = name_of(&command);
        let is_owner = !matches!(command, Command::ClaimAtLevel(_) | Command::Get(_));
        let call = self.start_call(name, record_of(&mut command).as_ref());
        let item = Bytes::from(v1::Item { command: Some(command) }.encode_to_vec());
        async move {
            let attempt = || self.session.call(&item, kind, is_owner, &self.options.telemetry, give_up);
            let answer = self.measured(call, name, kind, give_up, attempt).await?;
            v1::ItemAnswer::decode(answer)
                .ok()
                .and_then(|item| item.answer)
                .ok_or(Error::Protocol { missing: "answer" })
        }
    }

    /// An owner's command.
    pub(crate) fn owner(
        &self,
        command: Command,
        give_up: Instant,
    ) -> impl Future<Output = Result<v1::OwnerAnswer, Error>> {
        self.owner_as(Kind::Owner, command, give_up)
    }

    pub(crate) fn owner_as(
        &self,
        kind: Kind,
        mut command: Command,
        give_up: Instant,
    ) -> impl Future<Output = Result<v1::OwnerAnswer, Error>> {
        self.options.name(record_of(&mut command));
        self.item(kind, command, give_up).map(|answer| match answer? {
            Answer::Begin(answer)
            | Answer::Renew(answer)
            | Answer::Checkpoint(answer)
            | Answer::Complete(answer)
            | Answer::Release(answer)
            | Answer::Suspend(answer) => Ok(answer),
            _ => Err(Error::Protocol { missing: "an owner's answer" }),
        })
    }

    /// A claim. The attempt id must be in it already. Where the record is in progress and the claim waits, it does so
    /// on a connection of its own, so that waiting claims never keep the owner's own report from getting through.
    pub(crate) fn claim(&self, mut request: v1::ClaimRequest) -> impl Future<Output = Result<v1::ClaimAnswer, Error>> {
        debug_assert!(request.attempt_id.is_some(), "a claim without attempt id can't be repeated");
        self.options.name_claim(&mut request);
        let wait = Duration::from_millis(request.wait_ms.take().unwrap_or_default().into());
        // Boxed: waiting must not make the future of every claim large.
        match self.open() {
            Ok(()) if wait.is_zero() => self.claim_now(request).left_future(),
            Ok(()) => self.claim_within(request, wait).boxed().right_future(),
            Err(closed) => std::future::ready(Err(closed)).boxed().right_future(),
        }
    }

    async fn claim_within(&self, request: v1::ClaimRequest, wait: Duration) -> Result<v1::ClaimAnswer, Error> {
        let until = Instant::now() + wait;
        let mut answer = self.claim_now(request.clone()).await?;
        while answer.answer() == v1::Answer::InProgress && Instant::now() < until {
            let twins = self.waits.join(&request);
            let Ok(Some(turn)) = timeout_at(until, twins.turn()).await else {
                answer = match twins.outcome_after(&answer) {
                    Some(outcome) => outcome,
                    None => self.claim_now(request.clone()).await?,
                };
                continue;
            };
            let asked_at = Instant::now();
            let left = until.saturating_duration_since(asked_at);
            // Boxed: of thousands of twins one gets here.
            let answered = Box::pin(self.claim_waiting(&request, left)).await;
            turn.answered(answered.as_ref().ok());
            answer = answered?;
            if answer.answer() == v1::Answer::InProgress && asked_at.elapsed() < left / 2 {
                // The server's policy waits for less than was asked: it says itself when to ask again.
                let pause = Duration::from_millis(answer.retry_after_ms().max(limits::RETRY_AFTER_MS_MIN).into());
                sleep(pause.min(until.saturating_duration_since(Instant::now()))).await;
            }
        }
        Ok(answer)
    }

    /// A claim that does not wait.
    pub(crate) fn claim_now(
        &self,
        mut request: v1::ClaimRequest,
    ) -> impl Future<Output = Result<v1::ClaimAnswer, Error>> {
        if request.ttl_ms.is_none() {
            // An attempt that nobody waits for any more need not be applied.
            request.ttl_ms = Some(ms(self.options.attempt));
        }
        self.item(Kind::Claim, Command::Claim(request), self.deadline()).map(|answer| match answer? {
            Answer::Claim(answer) => Ok(answer),
            _ => Err(Error::Protocol { missing: "a claim's answer" }),
        })
    }

    async fn claim_waiting(&self, request: &v1::ClaimRequest, wait: Duration) -> Result<v1::ClaimAnswer, Error> {
        let give_up = self.deadline() + wait;
        let until = Instant::now() + wait;
        self.measured(self.start_call("claim", request.record.as_ref()), "claim", Kind::Claim, give_up, || {
            // A wait that was broken off goes on for what is left of it.
            let left = until.saturating_duration_since(Instant::now());
            let mut request = v1::ClaimRequest { wait_ms: Some(ms(left)), ..request.clone() };
            level::require(&mut request);
            async move {
                let waits = |node: Arc<Node>, request| async move {
                    node.waits().claim_at_level(request).await.map_err(level::clarify_status)
                };
                self.once(&request, self.options.attempt + left, give_up, waits).await
            }
        })
        .await
    }

    /// A call of its own, repeated as long as that may help.
    pub(crate) async fn call<Q, A, F>(
        &self,
        name: &'static str,
        kind: Kind,
        message: Q,
        rpc: impl Fn(Arc<Node>, Request<Q>) -> F,
    ) -> Result<A, Error>
    where
        Q: Clone,
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let give_up = self.deadline();
        let attempt = || self.once(&message, self.options.attempt, give_up, &rpc);
        self.measured(self.start_call(name, None), name, kind, give_up, attempt).await
    }

    /// One attempt of a call of its own. Its deadline goes along, and is kept here as well.
    pub(crate) async fn once<Q, A, F>(
        &self,
        message: &Q,
        attempt: Duration,
        give_up: Instant,
        rpc: impl FnOnce(Arc<Node>, Request<Q>) -> F,
    ) -> Result<A, Error>
    where
        Q: Clone,
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let node = self.nodes.current();
        let started = Instant::now();
        let until = (started + attempt).min(give_up);
        let mut request = self.cluster.restrict(self.options.request(message.clone()));
        request.set_timeout(until.saturating_duration_since(started));
        let authorization = authorization_of(&request);
        match timeout_at(until, rpc(node.clone(), request)).await {
            Ok(Ok(response)) => {
                let is_success = response.extensions().get::<OnlyRefusals>().is_none();
                self.accept(&node, &Origin::of(response.metadata()), is_success)?;
                Ok(response.into_inner())
            }
            Ok(Err(status)) => Err(self.failed(&node, &status, authorization.as_ref())),
            Err(_) => {
                self.nodes.failed(&node);
                Err(Error::TimedOut { waited_ms: u64::from(ms(started.elapsed())) })
            }
        }
    }

    /// Checks which cluster answered, and leaves a node of the wrong one.
    pub(crate) fn accept(&self, node: &Arc<Node>, origin: &Origin, is_success: bool) -> Result<(), Error> {
        self.cluster.check(origin, is_success, node.endpoint()).inspect_err(|_| self.nodes.failed(node))
    }

    /// Opens an empty session on every node. Fails if some answer in time and all belong to a refused cluster. Otherwise
    /// returns why none took the session, if none did.
    pub(crate) async fn probe(&self, within: Duration) -> Result<Option<Error>, Error> {
        let ask = |node: Arc<Node>| async move {
            let (_, nothing) = mpsc::channel(1);
            let (origin, error) = match node.session(self.options.request(nothing.into())).await {
                Ok(response) => (Origin::of(response.metadata()), None),
                Err(status) => (Origin::of(status.metadata()), Some(Error::of_status(&status, node.endpoint()))),
            };
            (origin.id.map(|_| self.cluster.check(&origin, false, node.endpoint())), error)
        };
        let mut answers: FuturesUnordered<_> = self.nodes.all().into_iter().map(ask).collect();
        let (mut own, mut foreign, mut silent, give_up) = (None, None, None, Instant::now() + within);
        while let Ok(Some(answer)) = timeout_at(give_up, answers.next()).await {
            match answer {
                (Some(Err(refused)), _) => foreign = Some(refused),
                (Some(Ok(())), None) => return Ok(None),
                (Some(Ok(())), error) => own = error,
                (None, error) => silent = Some(error),
            }
        }
        match (own, foreign) {
            (None, Some(refused)) => Err(refused),
            (own, _) => Ok(own.or_else(|| silent.unwrap_or(Some(Error::TimedOut { waited_ms: ms(within).into() })))),
        }
    }

    /// What a status says, and where to go next.
    pub(crate) fn failed(
        &self,
        node: &Arc<Node>,
        status: &Status,
        authorization: Option<&AsciiMetadataValue>,
    ) -> Error {
        if let Err(changed) = self.accept(node, &Origin::of(status.metadata()), false) {
            return changed;
        }
        let error = Error::of_status(status, node.endpoint());
        match error.leader() {
            Some(leader) => self.nodes.follow(&leader.endpoint),
            None if error.blames_node() => self.nodes.failed(node),
            None => {}
        }
        self.options.retry_if_renewed(error, authorization)
    }
}

/// Milliseconds of the wire.
pub(crate) fn ms(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

pub(crate) fn name_of(command: &Command) -> &'static str {
    match command {
        Command::Claim(_) | Command::ClaimWithOptions(_) | Command::ClaimAtLevel(_) => "claim",
        Command::Begin(_) => "begin",
        Command::Renew(_) => "renew",
        Command::Checkpoint(_) => "checkpoint",
        Command::Complete(_) => "complete",
        Command::Release(_) => "release",
        Command::Suspend(_) | Command::SuspendInFlight(_) => "suspend",
        Command::Get(_) => "get",
    }
}

/// The record that a command names.
pub(crate) fn record_of(command: &mut Command) -> &mut Option<v1::RecordId> {
    match command {
        Command::Claim(request) | Command::ClaimWithOptions(request) | Command::ClaimAtLevel(request) => {
            &mut request.record
        }
        Command::Begin(request) => &mut request.record,
        Command::Renew(request) => &mut request.record,
        Command::Checkpoint(request) => &mut request.record,
        Command::Complete(request) => &mut request.record,
        Command::Release(request) => &mut request.record,
        Command::Suspend(request) | Command::SuspendInFlight(request) => &mut request.record,
        Command::Get(request) => &mut request.record,
    }
}
