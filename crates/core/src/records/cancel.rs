//! Cancellation (feature level 6, invariants R36 and R37).
//!
//! A cancellation travels as a claim that lists the key's names and asks for no grant. Where nothing may have acted
//! under any of them, it stores a tombstone that matches every request. Where something has, it changes nothing.
//!
//! After a restore, nobody may know. The cancellation is then *pending*: the record is indeterminate and never runs
//! again, and the verdict `no_effect` makes it the tombstone.

use std::sync::Arc;

use bincode::{Decode, Encode};

use super::{
    answer::Answer,
    apply::{effective, open_tenant},
    audit, bundle,
    change::{add_row, change},
    claim::{Request, past_attempt},
    clocks::Clocks,
    command::{Claim, Fingerprints, KeyedDigest, LapseRule, RecordRef, Sealed},
    compact, extension,
    former::{Identities, Identity, Name, Reservation},
    late_report::{self, PROOF_LEVEL},
    owner,
    quarantine::{self, Gap},
    quota,
    record::{Completed, Grant, Head, Indeterminate, Moment, ReasonTag, Row, RowKind, Standing, Stored, VerdictWord},
    recovery::{Extras, Terms},
    state::{AuditKind, State},
};
use crate::{
    id::{Position, Time},
    refusal::Refusal,
};

/// What a cancellation adds to its claim.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Cancellation {
    /// Who cancels. Unlike the claim's own actor, this is never part of a bundle.
    pub actor: Sealed,
    /// Why, for the history and the audit log.
    pub evidence: Sealed,
}

/// What has become of a key, under all of its names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// No request has it.
    Unknown,
    /// This record has it, and has not begun.
    Staged(RecordRef),
    /// No record has it, but a restore may have lost one.
    Lost,
    /// This record has or may have had an effect, or is cancelled.
    Recorded(RecordRef),
}

/// Whether a cancellation has made or marked this grant. It may have won, be pending, or have turned out too late.
#[inline]
pub fn is_barred(grant: &Grant) -> bool {
    grant.labels.as_ref().is_some_and(extension::has_extras) && Terms::of(grant).extras.is_cancelled
}

/// Whether this is the tombstone of a cancelled key, which one command both grants and completes.
#[inline]
pub fn is_cancelled(head: &Head) -> bool {
    matches!(&head.stored, Stored::Completed((grant, done)) if done.completed == grant.granted && is_barred(grant))
}

fn names(request: Request<'_>) -> impl Iterator<Item = RecordRef> {
    let (own, all) = (&request.claim.record, &request.options.identities.all);
    let others = all.iter().map(|identity| identity.name.within(&own.tenant));
    std::iter::once(own.clone()).chain(others.filter(move |name| name != own))
}

/// The records that the names have or point to.
fn records(state: &impl State, request: Request<'_>, now: Time) -> Vec<(RecordRef, Arc<Head>)> {
    let mut all: Vec<(RecordRef, Arc<Head>)> = Vec::new();
    for name in names(request) {
        let Some(head) = late_report::read(state, &name, now) else { continue };
        let holders = Reservation::of(&head).unwrap_or_default().holders(state, &name, now);
        for (record, head) in holders.into_iter().chain([(name, head)]) {
            let exists = Standing::of(Some(&head), now, state.globals()).present().is_some();
            if exists && all.iter().all(|(known, _)| *known != record) {
                all.push((record, head));
            }
        }
    }
    all
}

/// Reads what has become of the key that a request names. Its fingerprints don't matter.
pub fn fate(state: &impl State, request: Request<'_>, now: Time) -> Fate {
    let (mut cancelled, mut staged) = (None, None);
    for (record, head) in records(state, request, now) {
        match Standing::of(Some(&head), now, state.globals()) {
            Standing::InProgress { grant, .. } if !grant.ever_begun() || planted!(BegunCancelled) => {
                staged = Some(record);
            }
            Standing::Completed { .. } if is_cancelled(&head) => cancelled = Some(record),
            _ => return Fate::Recorded(record),
        }
    }
    let may_be_lost = |name| quarantine::gap_for(state, request, state.head(&name).as_deref(), now).is_some();
    match (staged, cancelled) {
        (Some(record), _) => Fate::Staged(record),
        (None, Some(record)) => Fate::Recorded(record),
        (None, None) if names(request).all(may_be_lost) => Fate::Lost,
        (None, None) => Fate::Unknown,
    }
}

/// Whether every name is blocked already. An earlier cancellation may have listed fewer.
fn covers_all_names(state: &impl State, request: Request<'_>, now: Time) -> bool {
    names(request).all(|name| {
        late_report::read(state, &name, now).is_some_and(|head| match Reservation::of(&head) {
            Some(reservation) => !reservation.holders(state, &name, now).is_empty(),
            None => Standing::of(Some(&head), now, state.globals()).present().is_some(),
        })
    })
}

/// What a cancellation does.
enum Plan {
    Nothing,
    /// It wins.
    Cancel,
    /// It stores a pending record for a request that may have been lost.
    Hold,
    /// It makes these open records pending.
    Bar(Vec<RecordRef>),
}

/// `is_gap_ahead`: the state is about to be restored, so what it lacks or has open may have gone on unseen.
fn plan(state: &impl State, request: Request<'_>, is_gap_ahead: bool, now: Time) -> Plan {
    match fate(state, request, now) {
        Fate::Unknown | Fate::Staged(_) if !is_gap_ahead => return Plan::Cancel,
        Fate::Unknown | Fate::Lost => return Plan::Hold,
        Fate::Recorded(record) if state.head(&record).is_some_and(|head| is_cancelled(&head)) => {
            return if covers_all_names(state, request, now) { Plan::Nothing } else { Plan::Cancel };
        }
        Fate::Staged(_) | Fate::Recorded(_) => {}
    }
    let may_bar = |(record, head): &(RecordRef, Arc<Head>)| {
        let (Stored::InProgress(grant) | Stored::Indeterminate((grant, _))) = &head.stored else { return false };
        let (terms, globals) = (Terms::of(grant), state.globals());
        let is_held = matches!(Standing::of(Some(head), now, globals), Standing::Indeterminate { .. });
        let lacks_steps = is_held && terms.steps.as_ref().is_some_and(|steps| steps.may_lack_some(globals, grant));
        let is_uncertain = is_gap_ahead || lacks_steps || quarantine::may_hide_writes(globals, head, now);
        // A request that is known to have acted must be able to finish, and so must its steps.
        let has_acted = terms.waiting.is_some() || has_finished_step(state, record, &terms, now);
        is_uncertain && !has_acted && terms.step_of.is_none() && !terms.extras.is_cancelled
    };
    let open: Vec<_> = records(state, request, now).into_iter().filter(may_bar).map(|(record, _)| record).collect();
    if open.is_empty() { Plan::Nothing } else { Plan::Bar(open) }
}

fn has_finished_step(state: &impl State, record: &RecordRef, terms: &Terms, now: Time) -> bool {
    terms.steps.as_ref().is_some_and(|steps| steps.has_finished_one(state, &record.tenant, now))
}

/// Whether a pending cancellation keeps an open record from running. It came too late if a step turns out to have acted.
pub(super) fn holds(state: &impl State, record: &RecordRef, terms: &Terms, now: Time) -> bool {
    terms.extras.is_cancelled && !has_finished_step(state, record, terms, now)
}

/// Whether a cancellation would change anything.
pub fn would_change(state: &impl State, request: Request<'_>, now: Time) -> bool {
    !matches!(plan(state, request, false, now), Plan::Nothing)
}

/// Cancels the key, unless something has or may have acted under it. The caller reads its fate afterwards.
pub(super) fn apply(
    state: &mut impl State,
    request: Request<'_>,
    by: &Cancellation,
    moment: Moment,
) -> Result<Answer, Refusal> {
    let (own, now) = (&request.claim.record, moment.at);
    let (plan, cancelling) = (plan(state, request, false, now), Cancelling::new(state, request, by, moment));
    match plan {
        Plan::Nothing => return Ok(Answer::Done),
        Plan::Bar(_) => {}
        Plan::Cancel | Plan::Hold if cancelling.evidence_s == 0 => {
            return Err(Refusal::invalid(
                "the policy keeps no record, so a key can't stay cancelled; raise evidence_s",
            ));
        }
        Plan::Cancel | Plan::Hold => {
            let (head, policy) = (late_report::write_down(state, own, now), effective(state, own));
            quota::admit(state, request, head, &policy, moment)?;
        }
    }
    cancelling.carry_out(state, plan);
    let note = audit::Note {
        kind: AuditKind::Resolved,
        record: Some(own.record),
        actor: Some(&by.actor),
        detail: Some(&by.evidence),
    };
    audit::append(state, Some(&own.tenant), moment.position, now, note);
    Ok(Answer::Done)
}

/// Whether a claim in the log is a cancellation.
pub fn is_cancellation(claim: &Claim) -> bool {
    Request::of(claim, |request| request.options.cancellation.is_some())
}

/// Whether a state can store a cancellation that it has lost. It can't if it has also lost the keys that this needs.
pub fn can_repeat(state: &impl State, claim: &Claim) -> bool {
    let (tenant, key_id) = (&claim.record.tenant, claim.id.key_id);
    let table = state.key_table();
    let has_key = match table.data.get(&Some(tenant.clone())) {
        Some(keys) => keys.current == key_id,
        None => key_id == 0,
    };
    has_key && open_tenant(state, tenant).is_ok() && state.globals().has_level(PROOF_LEVEL)
}

/// Repeats a later cancellation in a state that is being restored, and returns whether that changed anything. The log
/// doesn't say whether it won, so it becomes pending.
pub fn carry_forward(state: &mut impl State, claim: &Claim) -> bool {
    let moment = Moment { position: state.globals().position, at: state.globals().time };
    Request::of(claim, |request| {
        let plan = plan(state, request, true, moment.at);
        let Some(by) = request.options.cancellation.as_ref().filter(|_| !matches!(plan, Plan::Nothing)) else {
            return false;
        };
        Cancelling::new(state, request, by, moment).carry_out(state, plan);
        true
    })
}

/// Ends a pending cancellation after the verdict that its key had no effect. `freed` is the head that this verdict left.
pub(super) fn finish(state: &impl State, freed: Head, pending: &Arc<Grant>, moment: Moment) -> Head {
    let grant =
        Grant { granted: moment, attempt: 0, begun: None, ..(*Terms::update(pending, Terms::complete)).clone() };
    Head { stored: tombstone(state, &grant), ..freed }
}

/// It reads as forgotten within its replay window, which `run_as_new` never runs again.
fn tombstone(state: &impl State, grant: &Grant) -> Stored {
    let now = grant.granted.at;
    let until = now.plus_ms(Clocks::of(state).certain_lag_ms()).plus_s(grant.evidence_s);
    let done = Completed {
        completed: grant.granted,
        lapsed_at: None,
        by_verdict: true,
        outcome: None,
        digest: KeyedDigest::default(),
        body_bytes: 0,
        replay_until: until,
        evidence_until: until,
        forgotten: Some(now),
    };
    compact::stored(grant, done)
}

fn restored(since: Time) -> Indeterminate {
    Indeterminate { since, tag: ReasonTag::Restored, reason: None, check_again_at: None, investigation: None }
}

/// A cancellation that is being applied.
struct Cancelling<'a> {
    request: Request<'a>,
    by: &'a Cancellation,
    /// The longest window of any of its names.
    evidence_s: u32,
    moment: Moment,
}

impl<'a> Cancelling<'a> {
    fn new(state: &impl State, request: Request<'a>, by: &'a Cancellation, moment: Moment) -> Self {
        let windows = names(request).map(|name| effective(state, &name).windows_s(None, None).1);
        Self { request, by, evidence_s: windows.max().unwrap_or(0), moment }
    }

    fn carry_out(&self, state: &mut impl State, plan: Plan) {
        match plan {
            Plan::Nothing => {}
            Plan::Cancel => self.cancel(state),
            Plan::Hold => self.hold(state),
            Plan::Bar(records) => records.iter().for_each(|record| self.bar(state, record)),
        }
    }

    fn cancel(&self, state: &mut impl State) {
        let (own, moment, row) = (&self.request.claim.record, self.moment, self.row(None));
        // A staged record under another name loses its owner, and that name then points here like those that were listed.
        let mut all = self.identities();
        for (record, head) in records(state, self.request, moment.at) {
            if record != *own && matches!(head.stored, Stored::InProgress(_)) {
                let freed = owner::trace(state, &record, &head, row.clone(), None, moment);
                change(state, &record, Some(&head), Some(freed), moment.at);
                if all.iter().all(|known| known.name != Name::of(&record)) {
                    all.push(Identity::current(&record));
                }
            }
        }
        let grant = self.grant(Terms::default());
        self.store(state, tombstone(state, &grant), moment.position, row);
        self.reserve(state, all, &grant);
    }

    fn hold(&self, state: &mut impl State) {
        let (own, now) = (&self.request.claim.record, self.moment.at);
        let limits = state.globals().formed.as_ref().map(|formed| formed.limits.clone()).unwrap_or_default();
        let lease_ms = effective(state, own).lease_ms(None, &limits);
        let deadline = Gap::of(state).map_or(now, |gap| gap.end).plus_ms(lease_ms.into());
        // R29: the lost request may have had another of the names, or steps, and so other downstream keys.
        let grant = Grant { lease_ms, deadline, ..self.grant(Terms { has_other_names: true, ..Terms::default() }) };
        let stored = Stored::Indeterminate((Arc::new(grant.clone()), Box::new(restored(now))));
        self.store(state, stored, Position(0), self.row(Some(&grant)));
        self.reserve(state, self.identities(), &grant);
    }

    fn bar(&self, state: &mut impl State, record: &RecordRef) {
        let now = self.moment.at;
        let Some(old) = state.head(record) else { return };
        let (grant, why) = match Standing::of(Some(&old), now, state.globals()) {
            Standing::Indeterminate { grant, since, tag, stored, .. } => {
                (grant, stored.cloned().unwrap_or(Indeterminate { tag, ..restored(since) }))
            }
            Standing::InProgress { grant, .. } => (grant, restored(now)),
            Standing::Absent { .. } | Standing::Completed { .. } => return,
        };
        let mut terms = Terms::of(grant);
        terms.extras.is_cancelled = true;
        let grant = Grant { labels: terms.attach(extension::content(grant.labels.as_ref())), ..(**grant).clone() };
        let row = self.row(Some(&grant));
        let mut new = old.moved_to(self.moment.position, Stored::Indeterminate((Arc::new(grant), Box::new(why))));
        // The actor and the evidence are encrypted for the addressed record alone.
        let is_own = *record == self.request.claim.record;
        add_row(state, record, &mut new, if is_own { row } else { Row { actor: None, detail: None, ..row } });
        change(state, record, Some(&old), Some(new), now);
    }

    fn identities(&self) -> Vec<Identity> {
        names(self.request).map(|name| Identity::current(&name)).collect()
    }

    fn reserve(&self, state: &mut impl State, all: Vec<Identity>, grant: &Grant) {
        if !planted!(CancelledNameOnly) {
            Identities { all, ..Identities::default() }.reserve(state, self.request.claim, None, grant, self.moment);
        }
    }

    /// With the fence of a `pending` grant, it reads like a person's note, which a resolver's rows don't replace.
    fn row(&self, pending: Option<&Grant>) -> Row {
        Row {
            kind: RowKind::Resolved,
            moment: self.moment,
            fence: pending.map(Grant::fence),
            actor: Some(self.by.actor.clone()),
            detail: Some(self.by.evidence.clone()),
            count: 1,
            verdict: Some(if pending.is_some() { VerdictWord::Unknown } else { VerdictWord::NoEffect }),
            attempt: None,
        }
    }

    /// A grant to nobody: its attempt is 0, so no fence matches it.
    fn grant(&self, terms: Terms) -> Grant {
        let claim = self.request.claim;
        let terms = Terms { extras: Extras { is_cancelled: true, ..Extras::default() }, ..terms };
        let Fingerprints { keyed, sealed } = &claim.fingerprints;
        Grant {
            granted: self.moment,
            attempt: 0,
            attempt_id: claim.attempt_id,
            fingerprints: Fingerprints { keyed: keyed.clone(), sealed: bundle::resolve(sealed, &claim.id).clone() },
            labels: terms.attach(None),
            lease_ms: 0,
            deadline: self.moment.at,
            on_lapse: LapseRule::Hold,
            replay_s_wanted: None,
            evidence_s_wanted: None,
            replay_s: self.evidence_s,
            evidence_s: self.evidence_s,
            begun: None,
            begun_before: false,
            checkpoint: None,
            actor: self.by.actor.clone(),
        }
    }

    /// Stores the addressed record, with the history that its name has.
    fn store(&self, state: &mut impl State, stored: Stored, cleared: Position, row: Row) {
        let (Claim { record, id, .. }, Moment { position: version, at: now }) = (self.request.claim, self.moment);
        let mut new = Head { id: id.clone(), version, cleared, rows: 0, row_bytes: 0, resolves: Vec::new(), stored };
        let old = state.head(record);
        match old.as_deref() {
            Some(past)
                if !matches!(Standing::of(Some(past), now, state.globals()), Standing::Absent { trace: None }) =>
            {
                (new.rows, new.row_bytes, new.resolves) = (past.rows, past.row_bytes, past.resolves.clone());
                if let Some(row) = past_attempt(past, now).filter(|_| matches!(past.stored, Stored::InProgress(_))) {
                    add_row(state, record, &mut new, row);
                }
            }
            _ => (0..old.as_ref().map_or(0, |old| old.rows)).for_each(|slot| state.put_row(record, slot, None)),
        }
        add_row(state, record, &mut new, row);
        change(state, record, old.as_ref(), Some(new), now);
    }
}
