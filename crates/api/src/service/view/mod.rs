//! Converts stored records into their API form: it decrypts their fields, and derives their state at the time of the
//! read.
//!
//! `steps`, `call` and `waiting` add what is shown of a durable function. `obstacle` and `advice` put refusals into
//! words.

pub mod advice;
pub(super) mod call;
pub(super) mod obstacle;
pub mod steps;
pub(super) mod waiting;

use std::sync::Arc;

use semel_core::{
    fingerprint::Fingerprint,
    id::{Position, Time},
    refusal::{Code, Refusal},
};
use semel_records::{
    data::{
        self, Blob, BodyPlace, Ending, Globals, Head, Held, KEPT_REQUEST_FENCE, OutcomeKind, Phase, Point, ReasonTag,
        RecordRef, Sealed, Standing, Terms, WHILE_OPEN,
    },
    rules::{
        State,
        call::{attempts, held, released},
        key::{
            read,
            repeat::{self, Outlook},
        },
        restore::{other_names::may_have_run_elsewhere, quarantine::shown_reason},
    },
};
use semel_storage::encryption::Field;

use super::{
    answer::{CANCELLED, Investigation, Outcome, Reason, Record, RecordRecovery},
    held::{
        freeing::Freeing,
        known::Known,
        triage::{Action, Triage},
    },
    identity::links::CALL_LABEL,
    replica::names::{self, Names, OutcomeMeta},
    request::{Checkpoint, CheckpointName, DECLINED, ERROR_STATUSES, Labels, Payload, is_link},
};

/// What [`record()`] needs from the state, so that it can decrypt without holding the state's lock.
pub(crate) struct Loaded {
    head: Arc<Head>,
    outlook: Option<Outlook>,
    has_other_name: bool,
    reason: Option<ReasonTag>,
    freeing: Freeing,
    held: Option<Held>,
    lapses: u32,
    failing_ms: Option<u64>,
    waits_until: Option<Time>,
    triage: Triage,
    /// The request of a step or of an item.
    pub request: Option<semel_records::data::Name>,
}

impl Loaded {
    pub(crate) fn new(state: &impl State, record: &RecordRef, head: Arc<Head>, now: Time) -> Self {
        Self::beside(state, &Known::default(), record, head, now)
    }

    /// The same for one of many records in an answer.
    pub(crate) fn beside(state: &impl State, known: &Known, record: &RecordRef, head: Arc<Head>, now: Time) -> Self {
        let head = read::as_of(state, &record.tenant, head, now);
        let has_other_name = may_have_run_elsewhere(state, record, &head, false, now);
        let outlook = repeat::outlook(state, record, &head, now);
        let freeing = Freeing::of(state, record, &head, outlook, now);
        let mut triage = Triage::of(state, known, record, &head, now);
        // After a restore, an export must be newer than the store's own wait. A person is told one time for both. An open
        // resend window would put that off by hours, and only an export can miss a resend.
        if outlook.and_then(|outlook| outlook.resend_until).is_none_or(|until| until <= now) {
            triage.no_effect_at = triage.no_effect_at.map(|at| at.max(freeing.may_act_until.unwrap_or(at)));
        }
        Self {
            outlook,
            has_other_name,
            reason: shown_reason(state, &head, now),
            freeing,
            held: held::shown(state, record, &head, now),
            lapses: attempts::lapses(state, &record.tenant, &head, now),
            failing_ms: attempts::failing_ms(state, &record.tenant, &head, now),
            waits_until: waiting::until(state, known, record, &head, now),
            triage,
            request: read::request_of(state, &record.tenant, &head.terms, now),
            head,
        }
    }

    /// A record that was asked for, or one of its steps, at the applied time. R69: a released step shows as open while its
    /// call is stopped or overdue, so that a person can decline it. So does a released item, while its step is open.
    pub(crate) fn asked(state: &impl State, known: &Known, record: &RecordRef, head: Arc<Head>) -> Self {
        let now = state.globals().time;
        let is_given_up = |step: &Head| {
            let Some(call) = step.terms.step_of.map(|call| call.within(&record.tenant)) else {
                return step.terms.item().is_some();
            };
            let held = known.held.of(&call, || held::shown(state, &call, &*state.load(&call)?, now));
            matches!(held, Some(Held::Stopped | Held::Overdue))
        };
        let Some(step) = released::reopened(state, &record.tenant, &head, now).filter(is_given_up) else {
            return Self::beside(state, known, record, head, now);
        };
        Self::reopened(state, known, record, step, vec![Action::Completed, Action::Declined])
    }

    /// A released step of a call that workers still try, so that it takes no verdict. None for any other record.
    pub(crate) fn released(state: &impl State, known: &Known, record: &RecordRef) -> Option<Self> {
        let step = released::reopened(state, &record.tenant, &*state.load(record)?, state.globals().time)?;
        Some(Self::reopened(state, known, record, step, Vec::new()))
    }

    fn reopened(state: &impl State, known: &Known, record: &RecordRef, step: Head, actions: Vec<Action>) -> Self {
        Self {
            outlook: None,
            freeing: Freeing { refuses_no_effect: true, ..Freeing::default() },
            triage: Triage { actions, ..Triage::default() },
            ..Self::beside(state, known, record, Arc::new(step), state.globals().time)
        }
    }

    /// What the record stores of its steps and of its request.
    pub(crate) fn terms(&self) -> &Terms {
        &self.head.terms
    }

    /// The record at the applied time.
    pub(crate) fn read(state: &impl State, record: &RecordRef) -> Option<Self> {
        Some(Self::new(state, record, state.load(record)?, state.globals().time))
    }
}

/// The words for why a record is indeterminate: the owner's, or the tag's.
pub(crate) fn reason(names: &Names, of: &RecordRef, tag: ReasonTag, text: Option<&Sealed>) -> Result<String, Refusal> {
    match text {
        Some(text) => names.opened_text(Field::Reason, of, text),
        None => Ok(tag.as_str().to_owned()),
    }
}

/// A recovery point.
pub(crate) fn checkpoint(names: &Names, of: &RecordRef, point: &Point) -> Result<Checkpoint, Refusal> {
    let opened = names.open_fenced(Field::Checkpoint, of, point.fence, &point.sealed)?;
    let (name, data): (String, Blob) = names::decoded(Field::Checkpoint, &opened)?;
    Ok(Checkpoint { name: CheckpointName::parse("name", name)?, data: Payload(data.0) })
}

/// An outcome and its body, wherever that stands.
pub(crate) fn outcome(
    names: &Names,
    of: &RecordRef,
    stored: &data::Outcome,
    body: Option<&Sealed>,
) -> Result<Outcome, Refusal> {
    let opened = names.open_fenced(Field::OutcomeMeta, of, stored.fence, &stored.meta)?;
    let meta: OutcomeMeta = names::decoded(Field::OutcomeMeta, &opened)?;
    let body = match (&stored.body, body) {
        (BodyPlace::NotStored(()), _) => None,
        (_, Some(body)) => Some(Payload(names.open_fenced(Field::OutcomeBody, of, stored.fence, body)?)),
        (_, None) => return Err(Refusal::new(Code::Internal, "the recorded body is missing")),
    };
    Ok(Outcome {
        status: meta.status,
        headers: names::opened_headers(meta.headers)?,
        content_type: meta.content_type,
        body,
        valid_until: meta.valid_until,
    })
}

/// How a record ended. One that was completed below feature level 9 can tell only while its outcome is replayed.
fn outcome_kind(names: &Names, of: &RecordRef, done: &data::Completed, now: Time) -> Result<OutcomeKind, Refusal> {
    let stored = done.outcome.as_ref().filter(|_| done.kind == OutcomeKind::Unknown && now < done.replay_until);
    let Some(stored) = stored else { return Ok(done.kind) };
    let opened = names.open_fenced(Field::OutcomeMeta, of, stored.fence, &stored.meta)?;
    let meta: OutcomeMeta = names::decoded(Field::OutcomeMeta, &opened)?;
    let is_declined = names::opened_headers(meta.headers)?.as_map().contains_key(DECLINED);
    Ok(OutcomeKind::of(is_declined || ERROR_STATUSES.contains(&meta.status)))
}

/// A record as it is read at `now`; none where it is absent then. `separate`: its body, where that stands by itself and is
/// wanted.
pub(crate) fn record(
    globals: &Globals,
    (names, of): (&Names, &RecordRef),
    loaded: &Loaded,
    now: Time,
    index: Position,
    with_outcome: bool,
    separate: Option<&Sealed>,
) -> Result<Option<Record>, Refusal> {
    let Loaded { head, outlook, has_other_name, reason: shown_tag, freeing, held, lapses, waits_until, triage, .. } =
        loaded;
    let standing = Standing::of(Some(head), now, globals);
    let (Some((_, grant)), Some(since)) = (standing.present(), standing.since()) else { return Ok(None) };
    let id = names.opened_id(of, &head.id)?;
    let shown: Vec<(u32, [u8; 32])> = names.opened(Field::Fingerprints, of, &grant.fingerprints.sealed)?;
    let mut labels = names.opened_labels(of, grant.labels.as_ref())?;
    if is_link(&id.operation) {
        labels = Labels::stored(labels.as_map().clone().into_iter().filter(|(name, _)| name != CALL_LABEL).collect());
    }
    let terms = &head.terms;
    let released = terms.recovery.filter(|recovery| recovery.ending == Ending::Released);
    let (indeterminate, why) = match standing {
        Standing::Indeterminate { stored, .. } if *has_other_name => (stored, Some(Reason("other_name".to_owned()))),
        Standing::Indeterminate { stored, .. } if let Some(recovery) = released => {
            let is_part = terms.is_step() || terms.item().is_some();
            let is_own_attempt = !terms.has_steps() && (!is_part || recovery.may_have_acted());
            (stored, Some(Reason(if is_own_attempt { "earlier_attempt" } else { "unfinished" }.to_owned())))
        }
        Standing::Indeterminate { tag, stored, .. } => {
            let text = stored.and_then(|stored| stored.reason.as_ref());
            (stored, Some(Reason(reason(names, of, shown_tag.unwrap_or(tag), text)?)))
        }
        Standing::Cancelled { .. } => (None, Some(Reason(CANCELLED.to_owned()))),
        _ if standing.is_abandoned(globals) => (None, Some(Reason("abandoned".to_owned()))),
        _ => (None, None),
    };
    let (done, shown_outcome) = match standing {
        Standing::Completed { done, expired_since, .. } => {
            let shown = match &done.outcome {
                Some(stored) if with_outcome && expired_since.is_none() => {
                    let body = match &stored.body {
                        BodyPlace::Inline(body) => Some(body),
                        BodyPlace::Separate(_) => separate,
                        BodyPlace::NotStored(()) => None,
                    };
                    Some(outcome(names, of, stored, body)?)
                }
                _ => None,
            };
            (Some(done), shown)
        }
        _ => (None, None),
    };
    let owned = standing.is_open();
    let investigation = indeterminate
        .and_then(|indeterminate| indeterminate.investigation.as_ref())
        .filter(|running| now < running.deadline);
    let investigation = investigation.map(|running| {
        let actor = names.opened_text(Field::Actor, of, &running.by.actor)?;
        Ok::<_, Refusal>(Investigation { actor, deadline: running.deadline })
    });
    let data = waiting::data_of(head).filter(|_| with_outcome);
    Ok(Some(Record {
        downstream_key: names.downstream_key(&id),
        id,
        state: standing.word(),
        version: head.version,
        fence: grant.fence(),
        attempt: grant.attempt,
        phase: owned.then_some(if grant.begun.is_some() { Phase::Begun } else { Phase::Staged }),
        attempt_id: grant.attempt_id,
        fingerprints: shown.into_iter().map(|(scheme, digest)| Fingerprint::new(scheme, digest)).collect(),
        lease_deadline: owned.then_some(grant.deadline),
        since,
        reason: why,
        checkpoint: grant.checkpoint.as_ref().map(|point| checkpoint(names, of, point)).transpose()?,
        labels,
        outcome: shown_outcome,
        outcome_kind: done.map(|done| outcome_kind(names, of, done, now)).transpose()?,
        completed_at: done.map(|done| done.completed.at),
        replay_until: done.map(|done| done.replay_until).filter(|end| *end < WHILE_OPEN),
        evidence_until: head.blocks_until(globals).filter(|end| *end < WHILE_OPEN),
        investigation: investigation.transpose()?,
        check_again_at: indeterminate.and_then(|indeterminate| indeterminate.check_again_at),
        on_lapse: owned.then_some(grant.on_lapse),
        index,
        recovery: RecordRecovery {
            freeing: *freeing,
            triage: triage.clone(),
            held: held.and_then(Held::word),
            lapses: Some(*lapses).filter(|count| *count > 0),
            failing_ms: loaded.failing_ms,
            waiting: waits_until.map(|until| waiting::opened(names, of, until, data)).transpose()?,
            is_durable: terms.is_call(),
            items: terms.items().copied(),
            has_asked: terms.needs_person && terms.is_step(),
            ..recovery_of((names, of), terms, *outlook, with_outcome)?
        },
    }))
}

/// A kept request, decrypted.
pub(crate) fn kept_request(names: &Names, of: &RecordRef, sealed: &Sealed) -> Result<Payload, Refusal> {
    names.open_fenced(Field::OutcomeBody, of, KEPT_REQUEST_FENCE, sealed).map(Payload)
}

fn recovery_of(
    (names, of): (&Names, &RecordRef),
    Terms { service, request, steps, .. }: &Terms,
    outlook: Option<Outlook>,
    with_request: bool,
) -> Result<RecordRecovery, Refusal> {
    let open = |sealed| kept_request(names, of, sealed);
    let kept_request = request.as_ref().filter(|_| with_request).map(open).transpose()?;
    let (service, has_kept_request, has_steps) = (service.clone(), request.is_some(), steps.is_some());
    Ok(RecordRecovery { service, outlook, has_kept_request, kept_request, has_steps, ..RecordRecovery::default() })
}
