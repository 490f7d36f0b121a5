//! Shows what a call has stored for its further attempts, its promise, and why it is held (R52 to R59).

use semel_core::refusal::Refusal;
use semel_records::{
    data::{Blob, Head, ORIGIN_FENCE, Role, Runner, Standing, StateWord, Stored},
    rules::{
        State,
        call::{held, order, path},
        restore::losses,
    },
};
use semel_storage::encryption::Field;

use super::waiting::{self, waiting};
use crate::{
    auth::Caller,
    service::{
        answer::{Activity, OpenCall, OwnerAnswer, StoredCall},
        held::known::Known,
        identity::step_names::known_step,
        replica::{Replica, Target, log::Log, names},
        view,
    },
};

/// The least time after which a caller should ask again about a call that goes on, ms.
pub(crate) const RETRY_AFTER_MS: u32 = 1000;

/// Whether a head is that of a call which existed before its last grant.
pub(crate) fn is_resumed(head: &Head) -> bool {
    head.terms.progress().is_some() && !matches!(&head.stored, Stored::InProgress(grant) if !grant.begun_before)
}

/// Opens what a call has stored for its further attempts.
pub(crate) fn stored_call(
    replica: &Replica<impl Log>,
    caller: &Caller,
    call: &Target,
    head: &Head,
) -> Result<StoredCall, Refusal> {
    let Target { names, record, .. } = call;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let arguments = head.terms.request.as_ref().map(|sealed| view::kept_request(names, record, sealed)).transpose()?;
    let (context, traceparent): (Option<Blob>, _) = match head.terms.origin() {
        Some(origin) => names::decoded(
            Field::OutcomeBody,
            &names.open_fenced(Field::OutcomeBody, record, ORIGIN_FENCE, &origin.sealed)?,
        )?,
        None => (None, None),
    };
    let state = replica.records.read();
    // A step may have ended since the grant, so the call is read together with its steps.
    let order = state.load(record).map(|head| order::of(&*state, &record.tenant, &head.terms, state.globals().time));
    let begun = path::begun(&*state, &record.tenant, &head.terms, state.globals().time);
    let may_have_lost_some = losses::may_lack_begun_steps(&*state, &head.terms);
    drop(state);
    let begun_steps: Vec<_> = begun.iter().filter_map(|step| known_step(replica, caller, call, *step)).collect();
    Ok(StoredCall {
        may_lack_steps: may_have_lost_some || begun_steps.len() < begun.len(),
        begun_steps,
        results: Vec::new(),
        open_reads: Vec::new(),
        arguments: arguments.map(|arguments| text(&arguments.0)),
        context: context.map(|context| text(&context.0)),
        traceparent,
        order: order.into_iter().flatten().filter_map(|step| known_step(replica, caller, call, step)).collect(),
    })
}

/// R53: whether no failure will free the key of this call.
pub(crate) fn is_promised(replica: &Replica<impl Log>, call: &Target) -> bool {
    let head = replica.records.read().load(&call.record);
    head.is_some_and(|head| head.terms.function.as_ref().is_some_and(|function| function.progress.is_promised))
}

/// Why a record needs a person, if it is a call.
pub(crate) fn held_call(replica: &Replica<impl Log>, Target { record, .. }: &Target) -> Option<&'static str> {
    let state = replica.records.read();
    let head = state.load(record).filter(|head| head.terms.is_call())?;
    held::reason(&*state, record, &head, state.globals().time)?.word()
}

/// What the callers of a record are told, if it is an open call.
pub(crate) fn open_call(replica: &Replica<impl Log>, Target { record, .. }: &Target) -> Option<OpenCall> {
    let (clock, state) = (replica.log.now(), &*replica.records.read());
    let (head, now) = (state.load(record)?, state.globals().time);
    let (function, standing) = (head.terms.function.as_ref()?, Standing::of(Some(&head), now, state.globals()));
    if !standing.is_open() {
        return None;
    }
    let is_held = held::reason(state, record, &head, now).is_some();
    let activity =
        Activity::of(standing.word(), is_held, waiting::until(state, &Known::default(), record, &head, now).is_some());
    let due_in_ms = matches!(activity, Activity::Queued | Activity::Waiting).then(|| {
        let ms = waiting::goes_on_at(state, record.clone(), head.clone(), now).since_ms(now.max(clock));
        u32::try_from(ms).unwrap_or(u32::MAX).max(RETRY_AFTER_MS)
    });
    Some(OpenCall { activity, is_accepted: function.progress.is_promised, due_in_ms })
}

/// Adds that, or what the call waits for, to the answer of an owner's command. It has succeeded, so this can't fail.
pub(crate) async fn with_held(
    replica: &Replica<impl Log>,
    caller: &Caller,
    target: &Target,
    answer: OwnerAnswer,
) -> OwnerAnswer {
    let may_be_call = || replica.records.read().load(&target.record).is_none_or(|head| head.terms.is_call());
    if answer.state == StateWord::Indeterminate && may_be_call() && replica.catch_up(answer.index).await.is_ok() {
        let (held, open_call) = (held_call(replica, target), open_call(replica, target));
        return OwnerAnswer { held, waiting: waiting(replica, caller, target), open_call, ..answer };
    }
    answer
}

/// Whether a record is a call that a worker has taken last, or a step of one.
pub(crate) fn is_with_worker(replica: &Replica<impl Log>, Target { record, .. }: &Target) -> bool {
    let state = replica.records.read();
    let request = state.load(record).and_then(|head| head.terms.step_of).map(|name| name.within(&record.tenant));
    let head = state.load(request.as_ref().unwrap_or(record));
    head.is_some_and(|head| matches!(head.terms.role(), Role::Call(call) if call.runner == Runner::Worker))
}
