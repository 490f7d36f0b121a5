//! Validates the fields and calls of durable functions.

use semel_core::{
    id::{Operation, Position},
    refusal::Refusal,
};
use semel_proto::v1;
use semel_records::data::Steering;
use semel_records::data::{CallEnding, Runner, Supports};

use super::{Checked, later, missing, outcome, positive, record, recovery, tenant, time, uuid};
use crate::service::{
    durable::due::{DUE_WAIT_MS_MAX, DueRequest, LIMIT_DEFAULT, LIMIT_MAX, OPERATIONS_MAX},
    reconcile::steer::SteerRequest,
    request::{
        CONTEXT_BYTES_MAX, CallRequest, ClaimKind, ClaimRequest, LinkRequest, OwnerRequest, REACHED_MAX, READS_MAX,
        ReadEnd, RecordName, SUPPORTS_MAX, Statement, StepRead, is_link,
    },
};

/// Who runs the attempt, if the claim is for a durable function.
pub(super) fn runner(m: &mut v1::ClaimRequest) -> Checked<Option<Runner>> {
    match (m.durable(), m.resumes()) {
        (false, false) => Ok(None),
        (false, true) => Err(Refusal::invalid("resumes needs durable and steps; set both")),
        (true, _) if !m.steps() => Err(Refusal::invalid("durable needs steps; set it too")),
        (true, false) if m.kept_request.is_none() => {
            Err(Refusal::invalid("durable needs kept_request; send the function's arguments as JSON text"))
        }
        (true, false) => Ok(Some(Runner::Caller)),
        (true, true) => {
            // A worker can't replace the caller's arguments.
            m.kept_request = None;
            Ok(Some(Runner::Worker))
        }
    }
}

/// What the claim of a call adds from feature level 8 on.
pub(super) fn call(m: &mut v1::ClaimRequest) -> Checked<CallRequest> {
    if m.start() && (!m.durable() || m.resumes() || m.within.is_some() || m.wait_ms() > 0) {
        return Err(Refusal::invalid("start needs durable, and cannot be combined with resumes, within or wait_ms"));
    }
    let mut supports = supports(&m.supports)?;
    if !m.durable() {
        if m.context.is_some() || m.keep() {
            return Err(Refusal::invalid("context and keep need durable; set it too, or leave them out"));
        }
        return Ok(CallRequest::default());
    }
    let context = m.context.take().map(|text| recovery::json_text("context", text, CONTEXT_BYTES_MAX)).transpose()?;
    // A worker can't replace the caller's context.
    let context = context.filter(|_| !m.resumes());
    supports.context |= context.is_some();
    Ok(CallRequest {
        supports,
        replays: m.supports.iter().any(|word| word == "replays"),
        context,
        traceparent: None,
        promises: m.keep() || m.start(),
        starts: m.start(),
    })
}

fn supports(words: &[String]) -> Checked<Supports> {
    if words.len() > SUPPORTS_MAX {
        return Err(Refusal::invalid(format!(
            "supports has {} entries; at most {SUPPORTS_MAX} are allowed",
            words.len()
        )));
    }
    let has = |word| words.iter().any(|one| one == word);
    Ok(Supports { calls: has("calls"), context: has("context"), later: has("later") })
}

pub(super) fn ending(word: &str) -> Checked<CallEnding> {
    CallEnding::parse(word).ok_or_else(|| Refusal::invalid("ending must be keep, hand_over, hold or wait"))
}

pub(super) fn link(m: v1::Link, step: &RecordName, method: v1::OnFailure, is_optional: bool) -> Checked<LinkRequest> {
    if !is_link(&step.operation) || method != v1::OnFailure::Retry || is_optional {
        return Err(Refusal::invalid(
            "step_of.link needs a required step with the operation semel.call and on_failure=retry",
        ));
    }
    let name = |id: Option<_>| {
        let name = id.map(|id| record(Some(id))).transpose();
        name.map_err(|refusal| Refusal::invalid(format!("step_of.link: {}", refusal.detail)))
    };
    Ok(LinkRequest { call: name(m.call)?, inside: name(m.inside)? })
}

/// The completion of a step that travels with another call.
pub(super) fn after(result: Option<Box<v1::StepResult>>) -> Checked<Option<Box<OwnerRequest>>> {
    let Some(result) = result else { return Ok(None) };
    let v1::StepResult { record, fence, outcome, receipt_fence } = *result;
    match OwnerRequest::try_from(v1::CompleteRequest { record, fence, outcome, receipt_fence, ..Default::default() }) {
        Ok(completion) => Ok(Some(Box::new(completion))),
        Err(refusal) => Err(Refusal::invalid(format!("after: {}", refusal.detail))),
    }
}

/// The steps that an attempt has reached without a claim.
pub(super) fn reached(given: Vec<v1::RecordId>) -> Checked<Vec<RecordName>> {
    if given.len() > REACHED_MAX {
        return Err(Refusal::invalid(format!(
            "reached has {} entries; at most {REACHED_MAX} are allowed",
            given.len()
        )));
    }
    let all: Checked<_> = given.into_iter().map(|id| record(Some(id))).collect();
    all.map_err(|refusal| Refusal::invalid(format!("reached: {}", refusal.detail)))
}

type Carried = (Option<Box<OwnerRequest>>, Vec<StepRead>, Vec<RecordName>);

/// What travels with the suspend of a call.
pub(super) fn carried_by_suspend(
    result: Option<Box<v1::StepResult>>,
    given: Vec<v1::StepRead>,
    steps: Vec<v1::RecordId>,
    ending: Option<CallEnding>,
) -> Checked<Carried> {
    if !given.is_empty() && ending != Some(CallEnding::Wait) {
        return Err(Refusal::invalid("reads needs the ending wait; set it, or leave them out"));
    }
    Ok((after(result)?, reads(given, true)?, reached(steps)?))
}

/// The `retry` steps that travel with another call. With `may_wait`, the last one needs no outcome.
pub(super) fn reads(given: Vec<v1::StepRead>, may_wait: bool) -> Checked<Vec<StepRead>> {
    if given.len() > READS_MAX {
        let count = given.len();
        return Err(Refusal::invalid(format!(
            "reads has {count} entries; send at most {READS_MAX}, and claim the others"
        )));
    }
    if (1..given.len()).any(|at| given[..at].iter().any(|earlier| earlier.record == given[at].record)) {
        return Err(Refusal::invalid("reads names a step twice; in a loop, give each item an id"));
    }
    if given.iter().rev().skip(may_wait.into()).any(|read| read.later_ms.is_some()) {
        return Err(Refusal::invalid(
            "reads: only the last read of a suspend may have later_ms; give the others an outcome",
        ));
    }
    let read = |m: v1::StepRead| {
        if m.fingerprints.is_empty() {
            return Err(missing("fingerprints"));
        }
        let on_failure = Some(v1::OnFailure::Retry.into());
        let claim =
            v1::ClaimRequest { record: m.record, fingerprints: m.fingerprints, on_failure, ..Default::default() };
        let end = match later::delay(m.later_ms, None, m.outcome.as_ref().and(Some("outcome")))? {
            Some(delay) => ReadEnd::Later(delay.ms),
            None => ReadEnd::Result(outcome(m.outcome.ok_or_else(|| missing("outcome"))?)?),
        };
        Ok(StepRead { claim: claim.try_into()?, end })
    };
    let all: Checked<_> = given.into_iter().map(read).collect();
    all.map_err(|refusal| Refusal::invalid(format!("reads: {}", refusal.detail)))
}

/// The claim in a `complete`. It starts no attempt, so what only an attempt needs is dropped.
pub(super) fn reported_claim(mut claim: v1::ClaimRequest) -> Checked<ClaimRequest> {
    claim.step_of.iter_mut().for_each(|of| of.labels.clear());
    let is_call = claim.durable() && claim.steps();
    let mut request = ClaimRequest::try_from(v1::ClaimRequest {
        durable: None,
        resumes: None,
        context: None,
        keep: None,
        start: None,
        settles_after_ms: None,
        after: None,
        reads: Vec::new(),
        reached: Vec::new(),
        ..claim
    })?;
    if is_call {
        request.recovery.kind = ClaimKind::Start(CallRequest::default());
    }
    Ok(request)
}

impl TryFrom<v1::DueRequest> for DueRequest {
    type Error = Refusal;

    fn try_from(m: v1::DueRequest) -> Checked<Self> {
        let count = m.operations.len();
        if !(1..=OPERATIONS_MAX).contains(&count) {
            return Err(Refusal::invalid(format!(
                "operations has {count} entries; name 1 to {OPERATIONS_MAX} functions"
            )));
        }
        let wait_ms = m.wait_ms().min(DUE_WAIT_MS_MAX);
        if wait_ms > 0 && m.before.is_some() {
            return Err(Refusal::invalid("wait_ms cannot be combined with before; a single pass does not wait"));
        }
        let operations: Result<_, _> = m.operations.iter().map(|name| Operation::parse(name)).collect();
        Ok(Self {
            tenant: tenant(m.tenant)?,
            operations: operations.map_err(|error| Refusal::invalid(format!("operations: {error}")))?,
            service: m.service.map(recovery::service).transpose()?,
            limit: positive(m.limit).unwrap_or(LIMIT_DEFAULT).min(LIMIT_MAX),
            before: time("before", m.before)?,
            supports: supports(&m.supports)?,
            wait_ms,
        })
    }
}

impl TryFrom<v1::SteerRequest> for SteerRequest {
    type Error = Refusal;

    fn try_from(m: v1::SteerRequest) -> Checked<Self> {
        let steering = match (m.skip_steps(), m.unknown_items.as_deref()) {
            (false, None) => Steering::Continue,
            (true, None) => Steering::Skip,
            (false, Some("run")) => Steering::RunItems,
            (false, Some("hold")) => Steering::HoldItems,
            _ => {
                return Err(Refusal::invalid(
                    "unknown_items must be run or hold, and cannot be combined with skip_steps",
                ));
            }
        };
        Ok(Self {
            record: record(m.record)?,
            reason: Statement::parse("reason", if m.reason.trim().is_empty() { String::new() } else { m.reason })?,
            request_id: uuid("request_id", m.request_id)?,
            version: m.version.map(Position),
            steering,
        })
    }
}
