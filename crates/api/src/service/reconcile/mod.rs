//! Serves `investigate`, `resolve` and `forget`, with which an operator or a resolver settles or erases an outcome.
//!
//! `steer` serves `stop` and `continue`. `news` tells what has changed since a person looked, and `outcome`
//! checks a verdict's outcome.

mod news;
pub mod outcome;
pub mod steer;

use std::{borrow::Cow, sync::Arc};

use semel_core::{
    id::{Fence, Position, Time},
    refusal::{Code, Refusal},
};
use semel_records::{
    data::{self, Answer, Command, Forget, Investigate, Resolve, ResolverOptions, Standing, Started},
    rules::{State, key::in_flight::owner_may_act_ms, restore::quarantine::stands_for_lost},
};
use semel_runtime::entropy;
use semel_storage::encryption::Field;

use self::outcome::{NOT_STORED, Reader};
use super::{
    answer::{OwnerAnswer, Record},
    cancel::key_status::NO_REQUEST,
    claim::late_reports::wait_for_late_report,
    command::owner_command::{changed, outcome_details},
    identity::{links::authorize_record, resolution::reserved_for},
    replica::{Replica, Target, log::Log, mismatch, not_found},
    request::{ForgetRequest, Headers, InvestigateRequest, Labels, Outcome, Payload, ResolveRequest, Verdict},
    view::{
        self,
        advice::settling_order,
        steps::{add_request, judged_head, step_id, wants_receipt_fence},
    },
};
use crate::auth::{Caller, Method, Scope};

pub(crate) fn reconciler(target: &Target, actor: &str) -> data::Reconciler {
    data::Reconciler {
        actor: target.names.text(Field::Actor, &target.record, actor),
        digest: target.names.actor(actor),
    }
}

/// For how long a resolver may resend: within the window, and only while the store accounts for it (`sent_until`).
fn resend_ms_left(record: &Record, sent_until: Option<Time>, now: Time) -> Option<u64> {
    let until = record.recovery.outlook?.resend_until?.min(record.investigation.as_ref()?.deadline).min(sent_until?);
    Some(until.since_ms(now)).filter(|ms| *ms > 0)
}

/// The named record, or the one that its name is reserved for.
pub(crate) async fn known(
    replica: &Replica<impl Log>,
    caller: &Caller,
    id: semel_core::id::RecordId,
) -> Result<Target, Refusal> {
    let named = replica.known_target(id).await?.ok_or_else(|| not_found(replica.position()))?;
    if replica.records.read().load(&named.record).is_none_or(|head| head.grant().is_none()) {
        Box::pin(replica.log.barrier()).await?;
    }
    Ok(reserved_for(replica, caller, &named)?.unwrap_or(named))
}

pub(crate) async fn investigate(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: InvestigateRequest,
) -> Result<(Record, u64), Refusal> {
    let id = authorize_record(replica, caller, Method::Investigate, request.record).await?;
    let target = known(replica, caller, id).await?;
    let actor = caller.actor(request.actor.as_ref().map(|actor| actor.as_str()));
    let (may_resend, options) = (request.resolver.resend, request.resolver);
    wait_for_late_report(replica, &target.record).await?;
    let investigate = Investigate {
        record: target.record.clone(),
        lease_ms: request.lease_ms,
        version: request.version,
        by: reconciler(&target, actor),
    };
    let applied = replica.propose_by(caller, Command::Investigate(Cow::Owned(investigate), options).into()).await?;
    let (index, now) = (applied.index, applied.now);
    let head = match applied.answer.map_err(|refusal| news::explain(replica, &target, request.version, refusal))? {
        Answer::Investigated(head) => head,
        other => return Err(mismatch(&other)),
    };
    let state = replica.records.read();
    let (globals, wait_ms) = (state.globals().clone(), owner_may_act_ms(&*state, &target.record, &head, now));
    let sent_until = head.terms.recovery.and_then(|recovery| recovery.sent_until).filter(|_| may_resend);
    let wants_fence = wants_receipt_fence(&head.terms);
    let loaded = view::Loaded::new(&*state, &target.record, head, now);
    drop(state);
    let may_read = caller.permit(Method::GetOutcome).is_ok();
    let record = view::record(&globals, (&target.names, &target.record), &loaded, now, index, may_read, None)?;
    let mut record = record.ok_or_else(|| not_found(index))?;
    record.recovery.resend_ms_left = resend_ms_left(&record, sent_until, now);
    record.recovery.wants_receipt_fence = wants_fence;
    if let Some(request) = loaded.request {
        add_request(replica, caller, (&target.names, &target.record), request, &mut record)?;
    }
    Ok((record, wait_ms))
}

pub(crate) async fn resolve(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: ResolveRequest,
) -> Result<OwnerAnswer, Refusal> {
    let id = authorize_record(replica, caller, Method::Resolve, request.record).await?;
    let target = known(replica, caller, id).await?;
    let named = request.actor.as_ref().map(|actor| actor.as_str());
    // With a credential the actor is the caller, and what it calls itself is a note beside the evidence.
    let evidence = match (caller.scope(), named) {
        (Scope::Open, _) | (_, None) => request.evidence.as_str().to_owned(),
        (_, Some(note)) => format!("{} ({note})", request.evidence.as_str()),
    };
    let verdict = match &request.verdict {
        Verdict::Completed(outcome) | Verdict::Corrected(outcome) => {
            let fence = fence_at(replica, &target, request.version).await?;
            check_outcome(replica, &target, outcome, &request.resolver)?;
            let withheld = may_be_another_callers(replica, &target, outcome)?.then(|| without_response(outcome));
            data::Verdict::Completed(target.names.outcome(&target.record, fence, withheld.as_ref().unwrap_or(outcome)))
        }
        Verdict::NoEffect => data::Verdict::NoEffect(()),
        Verdict::Unknown { check_again_at } => data::Verdict::Unknown(*check_again_at),
    };
    let basis = request.resolver.basis.filter(|_| request.verdict == Verdict::NoEffect);
    let options = ResolverOptions { basis, ..request.resolver };
    let by = reconciler(&target, caller.actor(named));
    let labels = match &request.verdict {
        Verdict::Completed(outcome) | Verdict::Corrected(outcome) => {
            outcome_details(replica, &target, outcome, &Labels::default(), 0, request.receipt_fence).await?
        }
        _ => None,
    };
    let resolve = Resolve {
        record: target.record.clone(),
        version: request.version,
        verdict,
        by,
        evidence: target.names.text(Field::Evidence, &target.record, &evidence),
        request_id: request.request_id.unwrap_or_else(entropy::uuid),
    };
    let command = match request.verdict {
        Verdict::Corrected(_) => Command::Correct(Cow::Owned(resolve), labels.unwrap_or_default()),
        _ => Command::Resolve(Cow::Owned(resolve), options, labels),
    };
    changed(replica.propose_by(caller, command.into()).await?)
        .map_err(|refusal| news::explain(replica, &target, Some(request.version), refusal))
        .map_err(|refusal| explain_open_step(replica, caller, &target, refusal))
}

pub(crate) async fn forget(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: ForgetRequest,
) -> Result<OwnerAnswer, Refusal> {
    let id = replica.authorize(caller, Method::Forget, request.record)?;
    let target = known(replica, caller, id).await?;
    let forget = Forget {
        record: target.record.clone(),
        actor: target.names.text(Field::Actor, &target.record, caller.actor(None)),
        reason: request.reason.map(|reason| target.names.text(Field::Reason, &target.record, reason.as_str())),
    };
    changed(replica.propose_by(caller, Command::Forget(&forget).into()).await?)
}

/// The record's fence as it is at a version: a verdict's outcome is sealed with it. At another version the verdict is
/// refused where it is applied, whatever it is sealed with.
async fn fence_at(replica: &Replica<impl Log>, target: &Target, version: Position) -> Result<Fence, Refusal> {
    let at_version = || {
        let head = judged_head(replica, target);
        head.filter(|head| head.version == version).map(|head| head.grant().map_or(Fence(0), |grant| grant.fence()))
    };
    if let Some(fence) = at_version() {
        return Ok(fence);
    }
    replica.log.barrier().await?;
    Ok(at_version().unwrap_or(Fence(0)))
}

/// Whether a verdict's response could reach a caller who did not cause it. On a route without a principal, only the
/// fingerprint tells callers apart. If a restore has lost the first request, the record has the fingerprint of whoever
/// sent the key next, and that may be somebody else.
fn may_be_another_callers(replica: &Replica<impl Log>, target: &Target, outcome: &Outcome) -> Result<bool, Refusal> {
    let is_lost = |head: &Arc<data::Head>| {
        head.terms.role() == data::Role::Key && stands_for_lost(&*replica.records.read(), head)
    };
    let head = judged_head(replica, target).filter(is_lost);
    let has_response = !outcome.body.0.is_empty() || !outcome.headers.as_map().is_empty();
    let Some(head) = head.filter(|_| has_response && target.id.principal.as_str().is_empty()) else { return Ok(false) };
    // The proxy and every middleware label a request with its method.
    let labels = target.names.opened_labels(&target.record, head.grant().and_then(|grant| grant.labels.as_ref()))?;
    Ok(labels.as_map().contains_key("method"))
}

/// An outcome to which a route answers `outcome_not_stored`.
fn without_response(outcome: &Outcome) -> Outcome {
    let headers = Headers::parse([(NOT_STORED.to_owned(), "true".to_owned())].into()).expect("it is a valid header");
    Outcome {
        status: outcome.status,
        headers,
        content_type: None,
        body: Payload(Default::default()),
        valid_until: None,
    }
}

/// Refuses an outcome that its reader could not use.
fn check_outcome(
    replica: &Replica<impl Log>,
    target: &Target,
    outcome: &Outcome,
    by: &ResolverOptions,
) -> Result<(), Refusal> {
    let Some(head) = judged_head(replica, target) else { return Ok(()) };
    // A cancellation has made this record in the place of a lost request. No retry matches it, so nothing reads its outcome.
    if let Some(grant) = head.grant().filter(|_| head.terms.is_barred) {
        let stored: Vec<(u32, [u8; 32])> =
            target.names.opened(Field::Fingerprints, &target.record, &grant.fingerprints.sealed)?;
        if stored == [(1, NO_REQUEST)] {
            return Ok(());
        }
    }
    let (terms, is_resolver) = (&head.terms, !by.services.is_empty());
    let is_read_by_sdk = terms.is_step() || terms.item().is_some() || terms.is_call();
    let labels = target.names.opened_labels(&target.record, head.grant().and_then(|grant| grant.labels.as_ref()))?;
    let method = labels.as_map().get("method").map(String::as_str);
    let reader = Reader::named(target.id.operation.as_str(), method, is_read_by_sdk);
    if is_resolver { reader.check_copy(outcome) } else { reader.check(outcome) }
}

/// Names the open step for which a verdict on a durable function was refused, if there is one.
pub(crate) fn explain_open_step(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: &Target,
    refusal: Refusal,
) -> Refusal {
    let state = replica.records.read();
    let is_open = |step: &&Started| {
        let head = state.load(&step.name.within(&request.record.tenant));
        !step.is_optional && Standing::of(head.as_deref(), state.globals().time, state.globals()).is_open()
    };
    let head = state.load(&request.record).filter(|head| head.terms.is_call() && refusal.code == Code::WrongState);
    let open = head.and_then(|head| head.terms.started().iter().find(is_open).map(|step| step.name));
    drop(state);
    let Some(step) = open.and_then(|name| step_id(replica, caller, request, name)) else { return refusal };
    let order = settling_order(step.operation.as_str(), step.key.as_str());
    Refusal { detail: format!("the call can't be resolved yet, because {order}").into(), ..refusal }
}
