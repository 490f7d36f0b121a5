//! An owner's last command, and how it is sent.

use std::{sync::Arc, time::Duration};

use prost::Message;
use semel_core::{id::hex, refusal::Code};
use semel_proto::v1::{self, Answer, item::Command, item_answer};
use sha2::{Digest, Sha256};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep_until},
};

use super::{
    leader::Node,
    link::{Link, ms, record_of},
    retry::Kind,
    telemetry::{EventKind, Measurement},
};
use crate::values::{done::answering_record, error::Error};

/// How long an unanswered claim is assumed to be on its way into the log.
const IN_FLIGHT: Duration = Duration::from_secs(5);

/// A `complete`, `release` or `suspend`. A `claim` stands for one whose caller saw no answer: any grant is released.
pub(crate) struct Report {
    command: Command,
    created: Instant,
    /// Replaces an outcome that the server won't store, except for its status.
    pub(crate) fallback: Option<fn() -> v1::Outcome>,
    pub(crate) proof: Option<Box<Proof>>,
    pub(crate) next_begin: Option<Box<NextBegin>>,
}

/// Another claim's `begin`, which travels behind a report's first try and so saves a round trip and a write.
pub(crate) struct NextBegin {
    pub(crate) request: v1::BeginRequest,
    /// Without this signal, that claim sends its own.
    pub(crate) recorded: oneshot::Sender<()>,
}

impl NextBegin {
    /// Makes one try, and returns the answer to a `complete` that was recorded. Both commands are safe to repeat alone.
    async fn send_behind(self, link: &Link, report: Command, give_up: Instant) -> Option<v1::OwnerAnswer> {
        #[cfg(feature = "testing")]
        if link.options.scene.is_some() {
            return None; // It injects its faults into single commands.
        }
        let mut commands = [report, Command::Begin(self.request)];
        commands.iter_mut().for_each(|command| link.options.name(record_of(command)));
        let request = v1::BatchRequest { items: commands.map(|command| v1::Item { command: Some(command) }).into() };
        let mut call = link.options.telemetry.start(EventKind::Call, "batch", "");
        let batch = |node: Arc<Node>, request| async move { node.calls().batch(request).await };
        let answer = link.once(&request, link.options.attempt, give_up, batch).await;
        call.end(answer.as_ref().map_or_else(Error::label, |_| "ok"));
        let [report, begin] = <[_; 2]>::try_from(answer.ok()?.items).ok()?.map(|item| item.answer);
        if matches!(begin, Some(item_answer::Answer::Begin(_))) {
            let _ = self.recorded.send(());
        }
        if let Some(item_answer::Answer::Complete(answer)) = report { Some(answer) } else { None }
    }
}

/// Lets an outcome be recorded although a restore has lost its claim.
pub(crate) struct Proof {
    claim: v1::ClaimRequest,
    proof: String,
}

impl Proof {
    pub(crate) fn new(claim: &v1::ClaimRequest, proof: String) -> Box<Self> {
        Box::new(Self {
            claim: v1::ClaimRequest {
                kept_request: None,
                after: None,
                reads: Vec::new(),
                reached: Vec::new(),
                ..claim.clone()
            },
            proof,
        })
    }
}

impl From<Command> for Report {
    fn from(command: Command) -> Self {
        Self { command, created: Instant::now(), fallback: None, proof: None, next_begin: None }
    }
}

impl Report {
    #[cfg(feature = "serde")]
    pub(crate) fn command(&self) -> &Command {
        &self.command
    }

    /// Cancelling it loses nothing, and it can be repeated.
    pub(crate) async fn send(
        &mut self,
        link: &Link,
        kind: Kind,
        mut give_up: Instant,
    ) -> Result<v1::OwnerAnswer, Error> {
        if let Some(begin) = self.next_begin.take()
            && let Some(answer) = Box::pin(begin.send_behind(link, self.command.clone(), give_up)).await
        {
            return Ok(answer);
        }
        #[cfg(feature = "testing")]
        if let Some(scene) = &link.options.scene {
            Box::pin(scene.before_report(link, &self.command)).await?;
        }
        if let Command::Claim(request) = &self.command {
            match Box::pin(withdrawal(link, request, self.created, kind, &mut give_up)).await? {
                Some(release) => self.command = release,
                None => return Ok(v1::OwnerAnswer::default()),
            }
        }
        loop {
            match link.owner_as(kind, self.command.clone(), give_up).await {
                Err(error) if self.falls_back(&error) || self.adds_proof(link, &error) => {}
                answer => return answer,
            }
        }
    }

    fn adds_proof(&mut self, link: &Link, error: &Error) -> bool {
        if error.code() == Some(Code::StaleFence)
            && let Command::Complete(request) = &mut self.command
            && let Some(mut proven) = self.proof.take()
        {
            link.options.name_claim(&mut proven.claim);
            (request.claim, request.proof) = (Some(Box::new(proven.claim)), Some(proven.proof));
            return true;
        }
        false
    }

    fn falls_back(&mut self, error: &Error) -> bool {
        if matches!(error.code(), Some(Code::OutcomeTooLarge | Code::RequestTooLarge | Code::InvalidArgument))
            && let Command::Complete(v1::CompleteRequest { outcome: Some(outcome), .. }) = &mut self.command
            && let Some(fallback) = self.fallback.take()
        {
            *outcome = v1::Outcome { status: outcome.status, ..fallback() };
            return true;
        }
        false
    }

    /// The result of a run that ends with this report, for telemetry.
    pub(crate) fn run_result(&self, is_recorded: bool) -> &'static str {
        match self.command {
            Command::Complete(_) if is_recorded => "ran",
            Command::Complete(_) => "unrecorded",
            Command::Release(_) => "no_effect",
            _ => "failed",
        }
    }

    /// Whether nothing is lost without it: a staged grant frees itself.
    pub(crate) fn is_optional(&self) -> bool {
        matches!(&self.command, Command::Claim(request) if request.staged())
    }

    pub(crate) fn summary(&mut self, link: &Link) -> Summary {
        let (verb, fence, status) = match &self.command {
            Command::Complete(request) => {
                ("complete", request.fence, request.outcome.as_ref().map(v1::Outcome::status))
            }
            Command::Suspend(request) | Command::SuspendInFlight(request) => ("suspend", request.fence, None),
            Command::Release(request) => ("release", request.fence, None),
            _ => ("release", None, None),
        };
        let mut record = record_of(&mut self.command).clone();
        link.options.name(&mut record);
        let record = record.unwrap_or_default();
        let proof_bytes = self.proof.as_ref().map_or(0, |proof| proof.claim.encoded_len());
        Summary { bytes: self.command.encoded_len() + record.encoded_len() + proof_bytes, record, verb, fence, status }
    }
}

/// What the queue and the log need to know about a report.
pub(crate) struct Summary {
    pub(crate) record: v1::RecordId,
    pub(crate) bytes: usize,
    verb: &'static str,
    fence: Option<u64>,
    status: Option<i32>,
}

impl Summary {
    pub(crate) fn measure(&self, link: &Link) -> Measurement {
        link.options.telemetry.start(EventKind::Report, self.verb, &self.record.operation)
    }

    pub(crate) fn is_outcome(&self) -> bool {
        self.status.is_some()
    }

    /// Logs that the report is not recorded. The key itself may be as good as a credential.
    pub(crate) fn log_lost(&self, reason: &str) {
        let Self { record: v1::RecordId { operation, key, .. }, verb, fence, status, .. } = self;
        let key_hash = hex(&Sha256::digest(key)[..8]);
        if self.is_outcome() {
            tracing::error!(operation, key_hash, fence, status, reason, "an outcome was not recorded");
        } else {
            tracing::warn!(operation, key_hash, fence, reason, "a {verb} was not recorded");
        }
    }
}

/// The release of an attempt that started nothing.
///
/// An attempt that took over can't speak for the earlier ones, so it gives no evidence. If any attempt had begun, the
/// server then keeps the record with its fingerprint and checkpoint.
pub(crate) fn release_unstarted(record: Option<v1::RecordId>, fence: u64, attempt: u32, evidence: &str) -> Command {
    let evidence = (attempt <= 1).then(|| evidence.to_owned());
    Command::Release(v1::ReleaseRequest { record, fence: Some(fence), evidence, ..Default::default() })
}

/// The release of an unanswered claim's grant. After an outage the read may overtake the claim, so it looks a second
/// time if it finds no grant. That wait postpones `give_up`.
async fn withdrawal(
    link: &Link,
    request: &v1::ClaimRequest,
    created: Instant,
    kind: Kind,
    give_up: &mut Instant,
) -> Result<Option<Command>, Error> {
    let (asked_at, is_recent) = (Instant::now(), created.elapsed() < IN_FLIGHT);
    let release = release_of_grant(link, request, is_recent, kind, *give_up).await?;
    if release.is_some() || is_recent || request.staged() {
        return Ok(release);
    }
    let due = link.reports.second_look_at(created);
    if asked_at >= due {
        return Ok(None);
    }
    *give_up += due.saturating_duration_since(Instant::now());
    sleep_until(due).await;
    release_of_grant(link, request, false, kind, *give_up).await
}

/// Finds the grant of an unanswered claim. It reads first, because a repeat could take over from another attempt.
async fn release_of_grant(
    link: &Link,
    request: &v1::ClaimRequest,
    may_repeat: bool,
    kind: Kind,
    give_up: Instant,
) -> Result<Option<Command>, Error> {
    let evidence = "the caller was gone before the claim was answered: nothing was started";
    let ttl_ms = request.ttl_ms.or(Some(ms(link.options.attempt)));
    // Neither a step nor an item can be staged, so they are never repeated.
    let may_repeat = may_repeat && request.step_of.is_none() && request.item_of.is_none();
    let mut repeat = v1::ClaimRequest { wait_ms: None, staged: Some(true), ttl_ms, ..request.clone() };
    link.options.name_claim(&mut repeat);
    let named = repeat.record.clone();
    let get = Command::Get(v1::GetRequest { record: named.clone(), with_outcome: None });
    match link.item(kind, get, give_up).await {
        Ok(item_answer::Answer::Get(found)) => {
            // Attempt 0 was never granted: it records a claim that a restore left indeterminate.
            let is_own = found.attempt_id == request.attempt_id && found.attempt > 0;
            let is_open = matches!(found.state(), v1::State::InProgress | v1::State::Indeterminate);
            let id = found.record.clone().or(named);
            return Ok((is_own && is_open).then(|| release_unstarted(id, found.fence, found.attempt, evidence)));
        }
        Err(error) if !matches!(error.code(), Some(Code::NotFound | Code::Forbidden)) => return Err(error),
        _ if !may_repeat => return Ok(None),
        _ => {}
    }
    match link.item(kind, Command::Claim(repeat), give_up).await {
        Ok(item_answer::Answer::Claim(answer)) if answer.answer() == Answer::New && !answer.nested() => {
            let id = answering_record(&answer).or(named);
            Ok(Some(release_unstarted(id, answer.fence(), answer.attempt(), evidence)))
        }
        // A claim that is forbidden or over its quota had no grant.
        Err(error) if !matches!(error.code(), Some(Code::Forbidden | Code::QuotaExceeded)) => Err(error),
        _ => Ok(None),
    }
}
