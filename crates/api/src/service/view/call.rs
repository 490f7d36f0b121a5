//! Shows what a call has stored for its further attempts, its promise, and why it is held (R52 to R59).

use semel_core::refusal::Refusal;
use semel_records::{
    data::{Blob, Head, ORIGIN_FENCE, Role, Runner, StateWord, Stored},
    rules::{
        State,
        call::{held, order},
    },
};
use semel_storage::seal::Field;

use super::waiting::waiting;
use crate::{
    auth::Caller,
    service::{
        answer::{OwnerAnswer, StoredCall},
        identity::step_names::known_step,
        replica::{Replica, Target, log::Log, names},
        view,
    },
};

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
    drop(state);
    Ok(StoredCall {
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

/// Adds that, or what the call waits for, to the answer of an owner's command. It has succeeded, so this can't fail.
pub(crate) async fn with_held(
    replica: &Replica<impl Log>,
    caller: &Caller,
    target: &Target,
    answer: OwnerAnswer,
) -> OwnerAnswer {
    let may_be_call = || replica.records.read().load(&target.record).is_none_or(|head| head.terms.is_call());
    if answer.state == StateWord::Indeterminate && may_be_call() && replica.catch_up(answer.index).await.is_ok() {
        return OwnerAnswer { held: held_call(replica, target), waiting: waiting(replica, caller, target), ..answer };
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
