//! Repeats the revocations, erasures, cancellations and stops of a lost history.
//!
//! A record can't be stored without fields that are encrypted under the current data key, which the lost history may
//! have replaced. So a key without a record gets a *bar*: an empty reservation under a hash that is derived from its
//! name. The first claim brings the fields, and is stored as a lost attempt that is cancelled or stopped.
//!
//! # Rules
//!
//! - R70 A cancellation or a stop that a restore has lost is repeated in the restored cluster, because somebody was
//!   told that the request won't run. Example: an order is cancelled after the backup, and its retry arrives after the
//!   restore. It must not run. That works even if the restored state lacks the request's record, the encryption key for
//!   it, or the quota for it.
//! - R71 If a restore may have missed some of the cancellations and stops that it must repeat (R70), no claim is
//!   granted, because any request could be a cancelled one. Example: the end of the backup's log was unreadable. An
//!   operator repeats the cancellations from the application's own records, and then resumes claims.

use semel_core::{
    id::{KeyedHash, Position, Time},
    planted,
    refusal::{Code, Obstacle, Refusal},
};

use super::{losses::loss, quarantine::Gap};
use crate::{
    data::{
        Answer, AuditKind, Command, Feature, Head, LostRevocations, Moment, Name, RecordRef, Request, Revocation,
        RevocationsRepeated, Standing, Steering, Token,
    },
    rules::{
        admin::{audit, closing, cluster, policy::effective},
        call::{call_schedule, calls, waits},
        index::reservation,
        key::{
            cancel::{self, is_only_read},
            forget,
        },
        state::State,
    },
};

/// The least time for which a bar lasts, s. Replicas must agree on it.
const BARRED_S_MIN: u32 = 30 * 24 * 3600;

/// What a bar stands for. The number flips the bits of each byte of the record hash.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bar {
    /// The key was cancelled under this name.
    Cancelled = 0xff,
    /// It was cancelled under another, and this name was reserved for that.
    Reserved = 0xf0,
    /// The call was stopped.
    Stopped = 0x0f,
}

impl Bar {
    fn place(self, record: &RecordRef) -> RecordRef {
        RecordRef { record: KeyedHash(record.record.0.map(|byte| byte ^ self as u8)), ..record.clone() }
    }

    fn is_set(self, state: &impl State, record: &RecordRef, now: Time) -> bool {
        let bar = state.load(&self.place(record));
        bar.is_some_and(|head| head.blocks_until(state.globals()) > Some(now))
    }

    /// Returns whether it is new.
    fn set(self, state: &mut impl State, record: &RecordRef, until: Time, moment: Moment) -> bool {
        let (place, is_new) = (self.place(record), !self.is_set(state, record, moment.at));
        if !self.is_set(state, record, until) {
            let old = state.load(&place);
            reservation::store(state, &place, old.as_ref(), Vec::new(), until, moment);
            edit(state, |lost| lost.barred_until = lost.barred_until.max(until));
        }
        is_new
    }

    /// R70: the bar that a claim meets.
    pub(crate) fn of(state: &impl State, request: &Request<'_>, now: Time) -> Option<Self> {
        let until = Some(loss(state).revocations.barred_until).filter(|until| *until > Time(0))?;
        if now >= until.plus_ms(state.globals().stops.since(Time(0))) || request.kind.step().is_some() {
            return None;
        }
        let (own, all) = (&request.claim.record, &request.options.identities.all);
        let others = all.iter().filter(|one| one.window_s.is_none());
        let names =
            || others.clone().map(|one| (one.name.within(&own.tenant), one.shared)).chain([(own.clone(), false)]);
        let applies = |bar: &Self| {
            names().any(|(name, is_shared)| !(is_shared && *bar == Self::Reserved) && bar.is_set(state, &name, now))
        };
        let stopped = request.kind.call().map(|_| Self::Stopped).filter(|_| !planted!(LostStopIgnored));
        let cancelled = [Self::Cancelled, Self::Reserved].into_iter().filter(|_| !planted!(LostCancellationIgnored));
        stopped.into_iter().chain(cancelled).find(applies)
    }

    /// Moves the bar to the record that the claim has just stored.
    pub(crate) fn enforce(self, state: &mut impl State, request: &Request<'_>, moment: Moment) {
        let own = &request.claim.record;
        if self != Self::Stopped {
            return cancel::bar_open(state, own, moment);
        }
        // Or it would undo a `continue`.
        let names = request.options.identities.all.iter().map(|one| one.name.within(&own.tenant));
        for place in names.chain([own.clone()]).map(|name| self.place(&name)) {
            if let Some(old) = state.load(&place) {
                reservation::store(state, &place, Some(&old), Vec::new(), moment.at, moment);
            }
        }
        stop(state, own, moment.at);
    }
}

/// The gap in which a barred request may have run. A bar outlasts the quarantine.
pub(crate) fn gap(state: &impl State, now: Time) -> Gap {
    Gap::of(state).or_else(|| Gap::ended(state)).unwrap_or(Gap { start: None, end: now, new_after: None })
}

/// What a command has revoked, if it was applied at this time.
pub fn of_command(command: Command<'_>, at: Time) -> Vec<Revocation> {
    vec![match command {
        Command::TokenRevoked(revoked) => Revocation::Token { id: revoked.id, tenant: revoked.tenant.clone() },
        Command::Forget(forget) => Revocation::Outcome(forget.record.clone(), at),
        Command::Cancel(request, _) => {
            let (record, evidence_s) = (request.claim.record.clone(), request.claim.evidence_s);
            let others = request.options.identities.all.iter().filter(|one| one.window_s.is_none());
            let names = others
                .map(|one| one.name)
                .filter(|name| *name != Name::of(&record) && !is_only_read(&request, &name.within(&record.tenant)))
                .collect();
            Revocation::Key { record, names, evidence_s, at }
        }
        Command::Steer(stop, Steering::Stop) => Revocation::Call(stop.record.clone(), at),
        Command::RevocationsRepeated(repeated) => return repeated.all.clone(),
        _ => return Vec::new(),
    }]
}

/// The revocation that sets the same bar again, if this head is one. Its kind doesn't matter, because setting a bar
/// undoes the flip of the bits that is made here.
pub fn of_bar(place: &RecordRef, head: &Head, at: Time) -> Option<Revocation> {
    let is_mark = place.record.0.iter().all(|byte| *byte == place.record.0[0]);
    let record = Bar::Cancelled.place(place);
    (head.holders()?.is_empty() && !is_mark).then(|| Revocation::Key {
        record,
        names: Vec::new(),
        evidence_s: None,
        at,
    })
}

/// R71: refuses while a lost cancellation or stop may be missing.
pub fn check_none_missing(state: &impl State) -> Result<(), Refusal> {
    let LostRevocations { are_missing, are_waived, .. } = loss(state).revocations;
    if !are_missing || are_waived || planted!(MissingRevocationsIgnored) {
        return Ok(());
    }
    Err(Refusal::new(
        Code::Unavailable,
        "claims wait, because a cancellation or a stop may be lost: part of the backup was unreadable, or its tenant is \
         newer than this cluster's data. Repeat every `cancel` and `stop` since the gap's start, and then run \
         `semel cluster resume-claims`",
    ).because(Obstacle::WaitsForBackup))
}

/// Applies the command.
pub(crate) fn apply(state: &mut impl State, repeated: &RevocationsRepeated, moment: Moment) -> Answer {
    for revocation in &repeated.all {
        repeat(state, revocation, repeated.floor, moment);
    }
    Answer::Done
}

/// Repeats a revocation in a state that is about to be restored, at that state's time and position. Returns whether it
/// changed anything.
pub fn carry_forward(state: &mut impl State, revocation: &Revocation) -> bool {
    let moment = Moment { position: state.globals().position, at: state.globals().time };
    // An older release would ignore a bar.
    if !matches!(revocation, Revocation::Token { .. } | Revocation::Outcome(..)) {
        cluster::raise_level(state, Feature::LostRevocations.level(), moment.at);
    }
    repeat(state, revocation, Position(u64::MAX), moment)
}

/// Applies an operator's decision to grant claims although revocations may be missing.
pub(crate) fn resume_claims(state: &mut impl State) -> Answer {
    if loss(state).revocations.are_missing {
        edit(state, |lost| lost.are_waived = true);
    }
    Answer::Done
}

/// What the next loss takes over.
pub(super) fn after_loss(lost: LostRevocations) -> LostRevocations {
    LostRevocations { are_missing: lost.are_missing && !lost.are_waived, are_waived: false, ..lost }
}

fn edit(state: &mut impl State, change: impl FnOnce(&mut LostRevocations)) {
    let mut loss = loss(state);
    change(&mut loss.revocations);
    state.put_last_loss(loss);
}

/// Returns whether it changed a token or a record, or barred a key. Repeating it again changes nothing.
fn repeat(state: &mut impl State, revocation: &Revocation, floor: Position, moment: Moment) -> bool {
    let (record, kind) = match revocation {
        Revocation::Token { id, tenant } => {
            // The log also holds refused commands, such as an attempt on another tenant's token.
            let is_target = |token: &Token| token.revoked_at.is_none() && (tenant.is_none() || token.tenant == *tenant);
            let Some(token) = state.token(id).filter(|token| is_target(token)) else { return false };
            state.put_token(Token { revoked_at: Some(moment.at), ..(*token).clone() });
            let note = audit::Note { kind: AuditKind::TokenRevoked, record: None, actor: None, detail: None };
            audit::append(state, token.tenant.as_ref(), moment.position, moment.at, note);
            return true;
        }
        Revocation::Outcome(record, _) => (record, AuditKind::Forgotten),
        Revocation::Key { record, .. } | Revocation::Call(record, _) => (record, AuditKind::Resolved),
        Revocation::Unknown => {
            edit(state, |lost| lost.are_missing = true);
            return false;
        }
    };
    // A tenant that is opened again hashes its names with another key.
    let has_names = state.tenant(&record.tenant).is_some_and(|tenant| tenant.opened < floor);
    let until = |state: &_, at: Time, asked_s| {
        let window_s = |asked_s| effective(state, record).windows_s(None, asked_s).1;
        at.max(moment.at).plus_s(window_s(None).max(window_s(asked_s)).max(BARRED_S_MIN))
    };
    let has_changed = match revocation {
        _ if closing::is_closed(state, &record.tenant) => false,
        Revocation::Outcome(_, at) => forget::erase_again(state, record, *at),
        Revocation::Key { names, evidence_s, at, .. } if has_names => {
            let (until, others) =
                (until(state, *at, *evidence_s), names.iter().map(|name| name.within(&record.tenant)));
            for name in others {
                Bar::Reserved.set(state, &name, until, moment);
                cancel::bar_open(state, &name, moment);
            }
            cancel::bar_open(state, record, moment);
            Bar::Cancelled.set(state, record, until, moment)
        }
        Revocation::Call(_, at) if has_names => {
            let head = state.load(record);
            match Standing::of(head.as_deref(), moment.at, state.globals()) {
                // An operator has freed it since the loss.
                Standing::Absent { trace: Some(freed) } if freed.cleared >= floor => false,
                standing => match standing.present().map(|(head, _)| &head.terms) {
                    Some(terms) if !terms.is_inferred => {
                        let goes_on = terms.function.as_ref().filter(|call| !call.is_stopped);
                        let must_stop = goes_on.is_some_and(|call| call.progress.continued < floor);
                        if must_stop {
                            stop(state, record, moment.at);
                        }
                        must_stop
                    }
                    _ => {
                        let until = until(state, *at, None);
                        Bar::Stopped.set(state, record, until, moment)
                    }
                },
            }
        }
        _ => repeat(state, &Revocation::Unknown, floor, moment),
    };
    if has_changed {
        let note = audit::Note { kind, record: Some(record.record), actor: None, detail: None };
        audit::append(state, Some(&record.tenant), moment.position, moment.at, note);
    }
    has_changed
}

fn stop(state: &mut impl State, call: &RecordRef, now: Time) {
    calls::edit(state, call, now, |function| function.is_stopped = true);
    waits::end_quiet(state, call, now);
    call_schedule::schedule(state, call, now);
}
