//! The contexts, promises, checks and stored arguments of calls, in claims and their answers (R52 to R60).

use semel_core::{
    id::{Position, RecordId},
    refusal::{Code, Refusal},
};
use semel_records::{
    codec,
    data::{Blob, Head, ORIGIN_FENCE, Origin, Runner, StateWord, Stored, Supports, Turn},
    rules::{
        State,
        call::{held, order},
        key::in_flight,
    },
};
use semel_storage::seal::{Field, Subject};

use super::{
    Log,
    answer::OwnerAnswer,
    names,
    replica::{Replica, Target},
    request::{ClaimRequest, Payload},
    view,
};
use crate::auth::Caller;

/// The longest context of a call, bytes.
pub(crate) const CONTEXT_BYTES_MAX: usize = 8 << 10;
/// The most words in `supports`.
pub(crate) const SUPPORTS_MAX: usize = 16;

/// The fields are described in `records.proto`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallRequest {
    pub(crate) supports: Supports,
    pub(crate) context: Option<Payload>,
    pub(crate) traceparent: Option<String>,
    pub(crate) promises: bool,
    pub(crate) starts: bool,
    pub(crate) settles_after_ms: Option<u32>,
}

impl CallRequest {
    /// The context and the trace, encrypted for this record.
    pub(super) fn origin(&self, call: &Target) -> Option<Box<Origin>> {
        let has_context = self.context.is_some();
        (has_context || self.traceparent.is_some()).then(|| {
            let plain = codec::encode(&(self.context.as_ref().map(|text| Blob(text.0.clone())), &self.traceparent));
            let subject = Subject::Record(call.record.record);
            let sealed = call.names.cipher().seal_fenced(Field::OutcomeBody, subject, ORIGIN_FENCE, plain);
            Box::new(Origin { sealed, has_context })
        })
    }
}

/// What the check of a step may conclude. The fields are described in `records.proto`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Check {
    pub(crate) settles_in_ms: u64,
    pub(crate) may_send: bool,
}

impl Check {
    /// None unless the step's attempt is granted for its check.
    pub(super) fn of(state: &impl State, step: &Head) -> Option<Self> {
        let turn = Some(step.terms.turn()).filter(|turn| *turn != Turn::Run)?;
        Some(Self { settles_in_ms: in_flight::settles_in_ms(state, step), may_send: turn == Turn::AskOrSend })
    }
}

/// What a further attempt at a call runs on. The fields are described in `records.proto`.
#[derive(Clone, PartialEq, Eq)]
pub struct StoredCall {
    pub(crate) arguments: Option<String>,
    pub(crate) context: Option<String>,
    pub(crate) traceparent: Option<String>,
    pub(crate) order: Vec<RecordId>,
}

// The arguments and the context must not reach a log.
impl std::fmt::Debug for StoredCall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoredCall").finish_non_exhaustive()
    }
}

/// Whether a text has the form of a W3C `traceparent`.
pub(crate) fn is_traceparent(text: &str) -> bool {
    text.split('-').map(str::len).eq([2, 32, 16, 2])
        && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f' | b'-'))
}

impl ClaimRequest {
    /// Keeps the trace that a caller's claim of a durable function came with.
    pub(crate) fn set_traceparent(&mut self, text: Option<&str>) {
        let is_caller = self.recovery.runner == Some(Runner::Caller);
        self.recovery.call.traceparent = text.filter(|text| is_caller && is_traceparent(text)).map(str::to_owned);
    }
}

/// Whether a head is that of a call which existed before its last grant.
pub(super) fn is_resumed(head: &Head) -> bool {
    head.terms.progress().is_some() && !matches!(&head.stored, Stored::InProgress(grant) if !grant.begun_before)
}

impl<L: Log> Replica<L> {
    /// Waits until this node has applied a command. A follower that is far behind gets the answer before that.
    pub(super) async fn catch_up(&self, index: Position) -> Result<(), Refusal> {
        if self.position() >= index || Box::pin(self.log.barrier()).await.is_ok() {
            return Ok(());
        }
        Err(Refusal::new(Code::ResultUnknown, "this node is behind its cluster; send the same request again"))
    }

    /// Opens what a call has stored for its further attempts.
    pub(super) fn stored_call(&self, caller: &Caller, call: &Target, head: &Head) -> Result<StoredCall, Refusal> {
        let Target { names, record, .. } = call;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let arguments =
            head.terms.request.as_ref().map(|sealed| view::kept_request(names, record, sealed)).transpose()?;
        let (context, traceparent): (Option<Blob>, _) = match head.terms.origin() {
            Some(origin) => names::decoded(
                Field::OutcomeBody,
                &names.open_fenced(Field::OutcomeBody, record, ORIGIN_FENCE, &origin.sealed)?,
            )?,
            None => (None, None),
        };
        let state = self.records.read();
        // A step may have ended since the grant, so the call is read together with its steps.
        let order =
            state.load(record).map(|head| order::of(&*state, &record.tenant, &head.terms, state.globals().time));
        drop(state);
        Ok(StoredCall {
            arguments: arguments.map(|arguments| text(&arguments.0)),
            context: context.map(|context| text(&context.0)),
            traceparent,
            order: order.into_iter().flatten().filter_map(|step| self.known_step(caller, call, step)).collect(),
        })
    }

    /// R53: whether no failure will free the key of this call.
    pub(super) fn is_promised(&self, call: &Target) -> bool {
        let head = self.records.read().load(&call.record);
        head.is_some_and(|head| head.terms.function.as_ref().is_some_and(|function| function.progress.is_promised))
    }

    /// Why a record needs a person, if it is a call.
    pub(super) fn held_call(&self, Target { record, .. }: &Target) -> Option<&'static str> {
        let state = self.records.read();
        let head = state.load(record).filter(|head| head.terms.is_call())?;
        held::reason(&*state, record, &head, state.globals().time)?.word()
    }

    /// Adds that, or what the call waits for, to the answer of an owner's command. It has succeeded, so this can't fail.
    pub(super) async fn with_held(&self, caller: &Caller, target: &Target, answer: OwnerAnswer) -> OwnerAnswer {
        let may_be_call = || self.records.read().load(&target.record).is_none_or(|head| head.terms.is_call());
        if answer.state == StateWord::Indeterminate && may_be_call() && self.catch_up(answer.index).await.is_ok() {
            return OwnerAnswer { held: self.held_call(target), waiting: self.waiting(caller, target), ..answer };
        }
        answer
    }
}
