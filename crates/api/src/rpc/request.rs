//! Validates protobuf messages and converts them into the service's requests, for both gRPC and HTTP.
//!
//! The HTTP API first decodes its JSON into the same messages, and checks only their types itself.

use bytes::Bytes;
use prost_types::Timestamp;
use semel_core::{
    fingerprint::{Body, Fingerprint, Ignore, SCHEME},
    id::{Fence, IdError, Key, Operation, Position, Principal, Tenant, Time, Uuid},
    limits,
    refusal::Refusal,
};
use semel_proto::v1;
use semel_records::data::CallEnding;
use semel_records::data::{LapseRule, ResolverOptions, Runner, StateWord};

use crate::{
    admission::work::in_steps,
    service::request::{ClaimRecovery, Former, ProvenClaim, RequestOfStep, *},
};

mod functions;
mod items;
mod keys;
mod later;
mod policy;
mod recovery;
mod token;
pub(crate) use policy::FIELDS as POLICY_FIELDS;

type Checked<T> = Result<T, Refusal>;

fn missing(field: &str) -> Refusal {
    Refusal::invalid(format!("{field} is required"))
}

fn bad_id(error: IdError) -> Refusal {
    Refusal::invalid(error.to_string())
}

/// An empty text where an empty one means absent.
fn filled(text: Option<String>) -> Option<String> {
    text.filter(|text| !text.is_empty())
}

pub(super) fn record(name: Option<v1::RecordId>) -> Checked<RecordName> {
    let name = name.ok_or_else(|| missing("record"))?;
    Ok(RecordName {
        tenant: tenant(name.tenant)?,
        principal: Principal::parse(&name.principal.unwrap_or_default()).map_err(bad_id)?,
        operation: Operation::parse(&name.operation).map_err(bad_id)?,
        key: Key::parse(&name.key).map_err(bad_id)?,
    })
}

/// A tenant that may be left out.
pub(crate) fn tenant(text: Option<String>) -> Checked<Option<Tenant>> {
    filled(text).map(|text| Tenant::parse(&text).map_err(bad_id)).transpose()
}

fn operation(text: Option<String>) -> Checked<Option<Operation>> {
    text.map(|text| Operation::parse(&text).map_err(bad_id)).transpose()
}

fn uuid(field: &str, text: Option<String>) -> Checked<Option<Uuid>> {
    let parse = |text: String| {
        let expected = || Refusal::invalid(format!("{field} must be a UUID of 36 characters, with hyphens"));
        Uuid::parse_hyphenated(&text).ok_or_else(expected)
    };
    text.map(parse).transpose()
}

fn fence(fence: Option<u64>) -> Checked<Fence> {
    fence.map(Fence).ok_or_else(|| missing("fence"))
}

/// A time of the wire, truncated to milliseconds. Times before 1970 are refused: nothing here can be that old.
pub(crate) fn time(field: &str, time: Option<Timestamp>) -> Checked<Option<Time>> {
    let Some(Timestamp { seconds, nanos }) = time else { return Ok(None) };
    let whole = u64::try_from(seconds).ok().filter(|s| *s <= limits::TIME_S_MAX);
    let part = u64::try_from(nanos).ok().filter(|n| *n < 1_000_000_000);
    match (whole, part) {
        (Some(s), Some(ns)) => Ok(Some(Time(s * 1000 + ns / 1_000_000))),
        _ => Err(Refusal::invalid(format!("{field} must be between 1970-01-01T00:00:00Z and the year 9999"))),
    }
}

/// A duration where 0 means the same as none.
fn positive(ms: Option<u32>) -> Option<u32> {
    ms.filter(|ms| *ms > 0)
}

fn lapse_rule(rule: Option<i32>) -> Checked<Option<LapseRule>> {
    match rule.map(v1::OnLapse::try_from) {
        None | Some(Ok(v1::OnLapse::Unspecified)) => Ok(None),
        Some(Ok(v1::OnLapse::Hold | v1::OnLapse::Retake)) => Ok(Some(LapseRule::Hold)),
        Some(Err(_)) => Err(Refusal::invalid("on_lapse must be hold")),
    }
}

fn outcome(outcome: v1::Outcome) -> Checked<Outcome> {
    let content_type = outcome.content_type.map(content_type).transpose()?;
    Ok(Outcome {
        status: outcome.status.ok_or_else(|| missing("outcome.status"))?,
        headers: Headers::parse(outcome.headers)?,
        content_type,
        body: Payload(outcome.body.unwrap_or_default()),
        valid_until: time("outcome.valid_until", outcome.valid_until)?,
    })
}

/// Checks the media type of an outcome.
///
/// # Errors
/// `invalid_argument`, if no response could carry it.
pub fn content_type(text: String) -> Checked<String> {
    let max = limits::CONTENT_TYPE_BYTES_MAX;
    let printable = text.bytes().all(|b| (0x20..=0x7e).contains(&b));
    if text.is_empty() || text.len() > max || !printable {
        let detail = format!("outcome.content_type must be 1 to {max} bytes of printable ASCII; leave it out for none");
        return Err(Refusal::invalid(detail));
    }
    Ok(text)
}

/// Exactly one of `request` and `fingerprints` says what the request is.
fn fingerprints(given: Vec<v1::Fingerprint>, text: Option<Bytes>, ignore: &[String]) -> Checked<Vec<Fingerprint>> {
    match (given.is_empty(), text) {
        (true, Some(text)) => computed(&text, ignore).map(|own| vec![own]),
        (false, None) if !ignore.is_empty() => {
            Err(Refusal::invalid("ignore can only be used with request, not with fingerprints"))
        }
        (false, None) => checked(given),
        _ => Err(Refusal::invalid("exactly one of request and fingerprints is required")),
    }
}

fn computed(text: &[u8], ignore: &[String]) -> Checked<Fingerprint> {
    let ignore = Ignore::new(ignore).map_err(|e| Refusal::invalid(format!("ignore: {e}")))?;
    Body::json_text(text, &ignore).map(Fingerprint::from).map_err(|error| match error {
        semel_core::fingerprint::Error::Json(error) => {
            Refusal::invalid(format!("request: {}", crate::http::syntax::describe(text, &error)))
        }
        error => Refusal::invalid(format!("request: {error}")),
    })
}

fn checked(given: Vec<v1::Fingerprint>) -> Checked<Vec<Fingerprint>> {
    if given.len() > limits::FINGERPRINTS_MAX {
        let max = limits::FINGERPRINTS_MAX;
        return Err(Refusal::invalid(format!("fingerprints has {} entries; at most {max} are allowed", given.len())));
    }
    let mut own = Vec::with_capacity(given.len());
    for fingerprint in given {
        let digest: [u8; 32] = fingerprint.digest[..]
            .try_into()
            .map_err(|_| Refusal::invalid("fingerprints: a digest must be 32 bytes"))?;
        if fingerprint.scheme < SCHEME {
            return Err(Refusal::invalid("fingerprints: a scheme must be 1 or more"));
        }
        own.push(Fingerprint::new(fingerprint.scheme, digest));
    }
    own.sort_unstable();
    if own.windows(2).any(|pair| pair[0].scheme() == pair[1].scheme()) {
        return Err(Refusal::invalid("fingerprints: each scheme may be given once"));
    }
    Ok(own)
}

fn formerly(own: &RecordName, given: Vec<v1::FormerIdentity>) -> Checked<Vec<Former>> {
    if given.len() > limits::FORMER_IDENTITIES_MAX {
        let max = limits::FORMER_IDENTITIES_MAX;
        return Err(Refusal::invalid(format!("formerly has {} entries; at most {max} are allowed", given.len())));
    }
    let former = |m: v1::FormerIdentity| {
        let name = v1::RecordId { tenant: None, principal: m.principal, operation: m.operation, key: m.key };
        Ok(Former {
            record: RecordName { tenant: own.tenant.clone(), ..record(Some(name))? },
            fingerprints: checked(m.fingerprints)?,
            reserve: m.reserve.unwrap_or(true),
            keep_fingerprints: m.keep_fingerprints.unwrap_or(false),
            shared: m.shared.unwrap_or(false),
            optional: m.optional.unwrap_or(false),
            window_s: m.window_s,
        })
    };
    let all: Checked<_> = given.into_iter().map(former).collect();
    all.map_err(|refusal| Refusal::invalid(format!("formerly: {}", refusal.detail)))
}

/// Tells a claim's kind by the fields that are set, and refuses those that belong to another kind.
fn kind(own: &RecordName, m: &mut v1::ClaimRequest, each: Option<items::Each>) -> Checked<ClaimKind> {
    let (step, link) = step_of(own, m)?.unzip();
    let runner = functions::runner(m)?;
    let settles_after_ms = later::settles_after_ms(m, step.is_some())?;
    let call = functions::call(m)?;
    Ok(match (step, each) {
        (Some(_), Some(items::Each::Item(_))) => {
            return Err(Refusal::invalid("item_of needs a claim without step_of; remove step_of"));
        }
        (Some(step), Some(items::Each::Step(cursor))) => ClaimKind::Each(step, cursor),
        (Some(step), None) if let Some(link) = link.flatten() => ClaimKind::Link(step, Box::new(link)),
        (Some(step), None) => ClaimKind::Step(step, settles_after_ms),
        (None, Some(items::Each::Item(item))) => ClaimKind::Item(item),
        (None, _) => match runner {
            Some(Runner::Caller) => ClaimKind::Start(call),
            Some(Runner::Worker) => ClaimKind::Resume(call),
            None if m.steps() => ClaimKind::Unqueued,
            None => ClaimKind::Key,
        },
    })
}

/// The request that a claim is a step of, and the call that it is a link to.
fn step_of(own: &RecordName, m: &mut v1::ClaimRequest) -> Checked<Option<(Box<RequestOfStep>, Option<LinkRequest>)>> {
    let has_method = m.on_failure() != v1::OnFailure::Unspecified;
    if m.steps() && (has_method || m.on_lapse() != v1::OnLapse::Unspecified || m.staged() || m.step_of.is_some()) {
        return Err(Refusal::invalid(
            "steps cannot be combined with on_failure, on_lapse, staged or step_of; remove them",
        ));
    }
    if m.after.is_some() && m.step_of.is_none() {
        return Err(Refusal::invalid("after needs step_of; send this completion as a call of its own"));
    }
    if !m.reads.is_empty() && m.step_of.is_none() {
        return Err(Refusal::invalid("reads needs step_of; send them with the next step's claim or with the result"));
    }
    if !m.reached.is_empty() && m.step_of.is_none() {
        return Err(Refusal::invalid(
            "reached needs step_of; send it with the next step's claim or with the call's report",
        ));
    }
    let Some(of) = m.step_of.take().map(|of| *of) else { return Ok(None) };
    if !has_method || m.staged() || !m.formerly.is_empty() {
        return Err(Refusal::invalid("step_of needs on_failure, and cannot be combined with staged or formerly"));
    }
    let checked = record(of.record).and_then(|record| Ok((record, fence(of.fence)?, Labels::parse(of.labels)?)));
    let (record, fence, labels) =
        checked.map_err(|refusal| Refusal::invalid(format!("step_of: {}", refusal.detail)))?;
    let (is_optional, after) = (of.optional.unwrap_or(false), functions::after(m.after.take())?);
    let reads = functions::reads(std::mem::take(&mut m.reads), false)?;
    let reached = functions::reached(std::mem::take(&mut m.reached))?;
    let link = of.link.map(|link| functions::link(link, own, m.on_failure(), is_optional)).transpose()?;
    let replaced_labels = later::replaced_labels(of.replaced_labels)?;
    let step = RequestOfStep { record, fence, is_optional, labels, replaced_labels, after, reads, reached };
    Ok(Some((Box::new(step), link)))
}

/// Refuses a claim that relies on the rules of a later release.
fn check_level(needed: u32) -> Checked<u32> {
    use semel_records::data::FEATURE_LEVEL;
    if needed <= FEATURE_LEVEL {
        return Ok(needed);
    }
    Err(Refusal::invalid(format!(
        "needs_level is {needed}, but this node supports feature level {FEATURE_LEVEL}; upgrade the nodes before the SDKs"
    )))
}

impl TryFrom<v1::ClaimRequest> for ClaimRequest {
    type Error = Refusal;

    fn try_from(mut m: v1::ClaimRequest) -> Checked<Self> {
        let needs_level = check_level(m.needs_level())?;
        let record = record(m.record.take())?;
        if let (Some(replay_s), Some(evidence_s)) = (m.replay_s, m.evidence_s)
            && evidence_s < replay_s
        {
            return Err(Refusal::invalid("evidence_s must not be below replay_s"));
        }
        let each = items::each(&mut m)?;
        let needs_level = needs_level.max(each.as_ref().map_or(0, |each| each.feature().level()));
        let kind = kind(&record, &mut m, each)?;
        Ok(ClaimRequest {
            attempt_id: uuid("attempt_id", m.attempt_id)?,
            lease_ms: positive(m.lease_ms),
            wait_ms: m.wait_ms.unwrap_or(0),
            staged: m.staged.unwrap_or(false),
            on_lapse: lapse_rule(m.on_lapse)?,
            labels: Labels::parse(m.labels)?,
            first_sent_at: time("first_sent_at", m.first_sent_at)?,
            replay_s: m.replay_s,
            evidence_s: m.evidence_s,
            ttl_ms: positive(m.ttl_ms),
            recovery: ClaimRecovery {
                on_failure: recovery::on_failure(m.on_failure)?,
                resend_for_s: m.resend_for_s,
                service: m.service.map(recovery::service).transpose()?,
                kept_request: m.kept_request.map(recovery::kept_request).transpose()?,
                formerly: formerly(&record, m.formerly)?,
                within: uuid("within", m.within)?,
                accepts_other_record: m.never_retake.unwrap_or(false),
                created_at: time("created_at", m.created_at)?,
                kind,
                needs_level,
                has_hashed_id: m.hashed_principal == Some(true),
            },
            // Last, because it is the dear one.
            fingerprints: fingerprints(m.fingerprints, m.request, &m.ignore)?,
            record,
        })
    }
}

impl TryFrom<v1::BeginRequest> for OwnerRequest {
    type Error = Refusal;

    fn try_from(m: v1::BeginRequest) -> Checked<Self> {
        let action = OwnerAction::Begin { lease_ms: positive(m.lease_ms) };
        Ok(OwnerRequest::new(record(m.record)?, fence(m.fence)?, action))
    }
}

impl TryFrom<v1::RenewRequest> for OwnerRequest {
    type Error = Refusal;

    fn try_from(m: v1::RenewRequest) -> Checked<Self> {
        let action = OwnerAction::Renew { lease_ms: positive(m.lease_ms) };
        Ok(OwnerRequest::new(record(m.record)?, fence(m.fence)?, action))
    }
}

impl TryFrom<v1::CheckpointRequest> for OwnerRequest {
    type Error = Refusal;

    fn try_from(m: v1::CheckpointRequest) -> Checked<Self> {
        let (record, fence) = (record(m.record)?, fence(m.fence)?);
        let name = CheckpointName::parse("name", m.name)?;
        let action = OwnerAction::Checkpoint(Checkpoint { name, data: Payload(m.data.unwrap_or_default()) });
        Ok(OwnerRequest::new(record, fence, action))
    }
}

impl TryFrom<v1::CompleteRequest> for OwnerRequest {
    type Error = Refusal;

    fn try_from(m: v1::CompleteRequest) -> Checked<Self> {
        let (record, fence) = (record(m.record)?, fence(m.fence)?);
        let action = OwnerAction::Complete(outcome(m.outcome.ok_or_else(|| missing("outcome"))?)?);
        let claim = match (m.claim, m.proof) {
            (Some(claim), Some(proof)) => {
                Some(Box::new(ProvenClaim { request: functions::reported_claim(*claim)?, proof }))
            }
            (None, None) => None,
            _ => return Err(Refusal::invalid("claim and proof go together; give both or neither")),
        };
        let (labels, receipt_fence) = (Labels::parse(m.labels)?, m.receipt_fence.map(Fence));
        let (after, reads) = (functions::after(m.after)?, functions::reads(m.reads, false)?);
        let is_checked = m.checked == Some(true);
        if is_checked && (!labels.is_empty() || receipt_fence.is_some()) {
            return Err(Refusal::invalid("checked cannot be combined with labels or receipt_fence; remove them"));
        }
        Ok(OwnerRequest {
            claim,
            labels,
            replaced_labels: later::replaced_labels(m.replaced_labels)?,
            receipt_fence,
            after,
            reads,
            reached: functions::reached(m.reached)?,
            is_checked,
            ..OwnerRequest::new(record, fence, action)
        })
    }
}

impl TryFrom<v1::ReleaseRequest> for OwnerRequest {
    type Error = Refusal;

    fn try_from(m: v1::ReleaseRequest) -> Checked<Self> {
        let (record, fence) = (record(m.record)?, fence(m.fence)?);
        let evidence = m.evidence.map(evidence).transpose()?;
        let ended = m.fenced.unwrap_or(false);
        let is_checked = m.checked == Some(true);
        let delay = later::delay(m.later_ms, m.retry_after_ms, is_checked.then_some("checked"))?;
        Ok(OwnerRequest {
            ended,
            delay,
            is_checked,
            ..OwnerRequest::new(record, fence, OwnerAction::Release { evidence })
        })
    }
}

impl TryFrom<v1::SuspendRequest> for OwnerRequest {
    type Error = Refusal;

    fn try_from(m: v1::SuspendRequest) -> Checked<Self> {
        if m.ending.is_some() || m.needs_person() {
            return Suspend { message: m, in_flight: true }.try_into();
        }
        if m.ended() {
            return Err(Refusal::invalid("ended needs an in-flight suspend; set in_flight, or call SuspendInFlight"));
        }
        let (record, fence) = (record(m.record)?, fence(m.fence)?);
        let action = OwnerAction::Suspend { reason: reason(m.reason)? };
        let (delay, data) = (later::delay(m.later_ms, m.retry_after_ms, None)?, later::data(m.data, None)?);
        let (labels, replaced_labels) = (Labels::parse(m.labels)?, later::replaced_labels(m.replaced_labels)?);
        let (after, reads, reached) = functions::carried_by_suspend(m.after, m.reads, m.reached, None)?;
        Ok(OwnerRequest {
            labels,
            replaced_labels,
            delay,
            data,
            after,
            reads,
            reached,
            ..OwnerRequest::new(record, fence, action)
        })
    }
}

/// A suspend of either kind. gRPC selects the kind by method, JSON by the member `in_flight`.
pub(crate) struct Suspend {
    pub(crate) message: v1::SuspendRequest,
    pub(crate) in_flight: bool,
}

impl TryFrom<Suspend> for OwnerRequest {
    type Error = Refusal;

    fn try_from(Suspend { message: m, in_flight }: Suspend) -> Checked<Self> {
        if !in_flight {
            return m.try_into();
        }
        let (ended, needs_person) = (m.ended(), m.needs_person());
        let (record, fence, reason) = (record(m.record)?, fence(m.fence)?, reason(m.reason)?);
        let (labels, replaced_labels) = (Labels::parse(m.labels)?, later::replaced_labels(m.replaced_labels)?);
        let ending = m.ending.as_deref().map(functions::ending).transpose()?;
        // A pause keeps the call too.
        let keeps = ending == Some(CallEnding::Keep) && m.retry_after_ms.is_some_and(|ms| ms > 0);
        let (ended, ending) = (ended || keeps, ending.filter(|_| !keeps));
        if needs_person && (ending.is_some() || reason.is_none()) {
            return Err(Refusal::invalid("needs_person needs a reason for that person, and takes no ending"));
        }
        let excluded = ending.and(Some("ending")).or(needs_person.then_some("needs_person"));
        let delay = later::delay(m.later_ms, m.retry_after_ms, excluded)?;
        let (after, reads, reached) = functions::carried_by_suspend(m.after, m.reads, m.reached, ending)?;
        let suspend = |reason| OwnerRequest {
            after,
            reads,
            reached,
            labels,
            replaced_labels,
            ..OwnerRequest::new(record, fence, OwnerAction::SuspendInFlight { reason })
        };
        match later::data(m.data, ending) {
            // A refusal would leave the call to lapse in every attempt, as if its process had died.
            Err(refusal) if ending == Some(CallEnding::Wait) => {
                let why = format!("a step's Later can't be stored: {}", refusal.detail);
                Ok(OwnerRequest { needs_person: true, ..suspend(Some(Statement::parse("data", why)?)) })
            }
            data => Ok(OwnerRequest { ended, ending, delay, data: data?, needs_person, ..suspend(reason) }),
        }
    }
}

fn reason(text: Option<String>) -> Checked<Option<Statement>> {
    filled(text).map(|text| Statement::parse("reason", text)).transpose()
}

/// How something is known. Blanks are no evidence.
fn evidence(text: String) -> Checked<Statement> {
    let said = if text.trim().is_empty() { String::new() } else { text };
    Statement::parse("evidence", said)
}

fn actor(text: Option<String>) -> Checked<Option<Actor>> {
    text.map(|text| Actor::parse("actor", text)).transpose()
}

impl TryFrom<v1::GetRequest> for GetRequest {
    type Error = Refusal;

    fn try_from(m: v1::GetRequest) -> Checked<Self> {
        Ok(GetRequest { record: record(m.record)?, with_outcome: m.with_outcome.unwrap_or(false) })
    }
}

impl TryFrom<v1::Item> for Command {
    type Error = Refusal;

    fn try_from(m: v1::Item) -> Checked<Self> {
        use v1::item::Command as Wire;
        let owner = |request: Checked<OwnerRequest>| request.map(Box::new).map(Command::Owner);
        match m.command {
            Some(Wire::Claim(m)) if m.has_options() => Err(needs_method("claim_with_options")),
            Some(Wire::Claim(m) | Wire::ClaimWithOptions(m) | Wire::ClaimAtLevel(m)) => {
                ClaimRequest::try_from(m).map(Box::new).map(Command::Claim)
            }
            Some(Wire::Begin(m)) => owner(m.try_into()),
            Some(Wire::Renew(m)) => owner(m.try_into()),
            Some(Wire::Checkpoint(m)) => owner(m.try_into()),
            Some(Wire::Complete(m)) => owner(m.try_into()),
            Some(Wire::Release(m)) => owner(m.try_into()),
            Some(Wire::Suspend(m)) => owner(m.try_into()),
            Some(Wire::SuspendInFlight(message)) => owner(Suspend { message, in_flight: true }.try_into()),
            Some(Wire::Get(m)) => GetRequest::try_from(m).map(Command::Get),
            None => Err(no_command()),
        }
    }
}

/// Rejects options sent by a gRPC method on which an older server would ignore them.
pub(super) fn needs_method(name: &str) -> Refusal {
    Refusal::invalid(format!("send this request as {name}, so that an older server cannot ignore its options"))
}

/// What an item without exactly one known command is refused with.
pub(crate) fn no_command() -> Refusal {
    let known = "claim, begin, renew, checkpoint, complete, release, suspend, get";
    Refusal::invalid(format!("an item must hold exactly one of {known}"))
}

/// The batch of these items, each with a known command or refused for its shape.
///
/// # Errors
/// `invalid_argument` where there are too many.
pub(crate) async fn batch(items: Vec<Checked<v1::Item>>) -> Checked<BatchRequest> {
    check_batch_size(items.len())?;
    Ok(BatchRequest { items: in_steps(items.into_iter().map(|item| Ok(item.and_then(Command::try_from)))).await? })
}

pub(crate) fn check_batch_size(items: usize) -> Checked<()> {
    let max = limits::BATCH_ITEMS_MAX;
    if items > max {
        return Err(Refusal::invalid(format!("items has {items} entries; at most {max} are allowed")));
    }
    Ok(())
}

/// A batch that came as one message.
pub(super) async fn whole_batch(m: v1::BatchRequest) -> Checked<BatchRequest> {
    if m.items.iter().any(|item| item.command.is_none()) {
        return Err(no_command());
    }
    batch(m.items.into_iter().map(Ok).collect()).await
}

/// Rows a page: as many as are asked for, within bounds.
pub(crate) fn page_size(size: Option<u32>) -> u32 {
    positive(size).unwrap_or(limits::PAGE_SIZE_DEFAULT).min(limits::PAGE_SIZE_MAX)
}

fn cursor(text: Option<String>) -> Checked<Option<String>> {
    match text {
        Some(empty) if empty.is_empty() => Err(Refusal::invalid("cursor must not be empty; leave it out to start")),
        text => Ok(text),
    }
}

fn state(state: Option<i32>) -> Checked<Option<StateWord>> {
    match state.map(v1::State::try_from) {
        None | Some(Ok(v1::State::Unspecified)) => Ok(None),
        Some(Ok(v1::State::InProgress)) => Ok(Some(StateWord::InProgress)),
        Some(Ok(v1::State::Indeterminate)) => Ok(Some(StateWord::Indeterminate)),
        Some(Ok(v1::State::Completed)) => Ok(Some(StateWord::Completed)),
        Some(Ok(v1::State::Expired)) => Ok(Some(StateWord::Expired)),
        Some(Ok(v1::State::Absent) | Err(_)) => {
            Err(Refusal::invalid("state must be in_progress, indeterminate, completed or expired"))
        }
    }
}

impl TryFrom<v1::ListRequest> for ListRequest {
    type Error = Refusal;

    fn try_from(m: v1::ListRequest) -> Checked<Self> {
        Ok(ListRequest {
            tenant: tenant(m.tenant)?,
            principal: filled(m.principal).map(|text| Principal::parse(&text).map_err(bad_id)).transpose()?,
            state: state(m.state)?,
            operation: operation(m.operation)?,
            older_than_ms: m.older_than_ms,
            services: recovery::services(m.services)?,
            needs_person: m.needs_person.unwrap_or(false),
            page_size: page_size(m.page_size),
            cursor: cursor(m.cursor)?,
        })
    }
}

impl TryFrom<v1::InvestigateRequest> for InvestigateRequest {
    type Error = Refusal;

    fn try_from(m: v1::InvestigateRequest) -> Checked<Self> {
        Ok(InvestigateRequest {
            record: record(m.record)?,
            lease_ms: positive(m.lease_ms),
            actor: actor(m.actor)?,
            version: m.version.map(Position),
            resolver: ResolverOptions {
                services: recovery::services(m.services)?,
                resend: m.resend == Some(true),
                basis: None,
            },
        })
    }
}

fn verdict(word: i32, outcome_given: Option<v1::Outcome>, check_again_at: Option<Timestamp>) -> Checked<Verdict> {
    let word = v1::Verdict::try_from(word).unwrap_or(v1::Verdict::Unspecified);
    if outcome_given.is_some() != (word == v1::Verdict::Completed) && word != v1::Verdict::Unspecified {
        return Err(Refusal::invalid(
            "outcome is required with the verdict completed, and not allowed with other verdicts",
        ));
    }
    let check_again_at = time("check_again_at", check_again_at)?;
    if check_again_at.is_some() != (word == v1::Verdict::Unknown) && word != v1::Verdict::Unspecified {
        return Err(Refusal::invalid(
            "check_again_at is required with the verdict unknown, and not allowed with other verdicts",
        ));
    }
    match (word, outcome_given, check_again_at) {
        (v1::Verdict::Completed, Some(given), None) => outcome(given).map(Verdict::Completed),
        (v1::Verdict::NoEffect, None, None) => Ok(Verdict::NoEffect),
        (v1::Verdict::Unknown, None, Some(check_again_at)) => Ok(Verdict::Unknown { check_again_at }),
        _ => Err(Refusal::invalid("verdict must be completed, no_effect or unknown")),
    }
}

impl TryFrom<v1::ResolveRequest> for ResolveRequest {
    type Error = Refusal;

    fn try_from(m: v1::ResolveRequest) -> Checked<Self> {
        if m.receipt_fence.is_some() && m.verdict() != v1::Verdict::Completed {
            return Err(Refusal::invalid("receipt_fence is allowed only with the verdict completed"));
        }
        let is_by_resolver = m.receipt_fence.is_some() || !m.services.is_empty();
        Ok(ResolveRequest {
            record: record(m.record)?,
            version: m.version.map(Position).ok_or_else(|| missing("version"))?,
            verdict: match (verdict(m.verdict, m.outcome, m.check_again_at)?, m.correct) {
                (verdict, None | Some(false)) => verdict,
                (Verdict::Completed(outcome), _) if !is_by_resolver => Verdict::Corrected(outcome),
                _ => {
                    return Err(Refusal::invalid(
                        "correct needs the verdict completed, and no services or receipt_fence",
                    ));
                }
            },
            actor: actor(m.actor)?,
            evidence: evidence(m.evidence)?,
            request_id: uuid("request_id", m.request_id)?,
            resolver: ResolverOptions {
                services: recovery::services(m.services)?,
                resend: false,
                basis: recovery::basis(m.basis)?,
            },
            receipt_fence: m.receipt_fence.map(Fence),
        })
    }
}

impl TryFrom<v1::ForgetRequest> for ForgetRequest {
    type Error = Refusal;

    fn try_from(m: v1::ForgetRequest) -> Checked<Self> {
        Ok(ForgetRequest { record: record(m.record)?, reason: reason(m.reason)? })
    }
}

impl TryFrom<v1::HistoryRequest> for HistoryRequest {
    type Error = Refusal;

    fn try_from(m: v1::HistoryRequest) -> Checked<Self> {
        Ok(HistoryRequest { record: record(m.record)?, page_size: page_size(m.page_size), cursor: cursor(m.cursor)? })
    }
}

impl TryFrom<v1::WatchRequest> for WatchRequest {
    type Error = Refusal;

    fn try_from(m: v1::WatchRequest) -> Checked<Self> {
        Ok(WatchRequest {
            tenant: tenant(m.tenant)?,
            operation: operation(m.operation)?,
            from_index: m.from_index.map(Position),
        })
    }
}

impl TryFrom<v1::GetPolicyRequest> for GetPolicyRequest {
    type Error = Refusal;

    fn try_from(m: v1::GetPolicyRequest) -> Checked<Self> {
        Ok(GetPolicyRequest { tenant: tenant(m.tenant)?, operation: operation(m.operation)? })
    }
}

impl TryFrom<v1::SetPolicyRequest> for SetPolicyRequest {
    type Error = Refusal;

    fn try_from(m: v1::SetPolicyRequest) -> Checked<Self> {
        let (tenant, operation) = (tenant(m.tenant)?, operation(m.operation)?);
        let (patch, recovery) = policy::patch(m.policy.unwrap_or_default(), &m.remove)?;
        Ok(SetPolicyRequest { tenant, operation, patch, recovery })
    }
}

#[cfg(test)]
mod tests;
