//! Cancels keys (R36 and R37).
//!
//! Where nothing may have acted under any of a key's names, the key becomes cancelled, which every request for it is
//! told. Where something has, a cancellation changes nothing.
//!
//! After a restore, nobody may know. The cancellation is then *pending*: the record is indeterminate and barred from
//! running again, and the verdict `no_effect` makes it cancelled.
//!
//! # Rules
//!
//! - R36 A key is cancelled only if nothing may have acted under any of its names, and no restore may have lost an
//!   attempt at it. The caller takes "cancelled" to mean that the request never ran, and may send it again under a new
//!   key.
//! - R37 Until its evidence window ends, no request is granted or begins under any name of a cancelled key. The same
//!   holds while the cancellation is pending. Example: a client gives up on a slow request and cancels its key. When
//!   the request arrives after all, it is refused.
//! - R40 The answers "cancelled" and "no effect" promise that nothing has acted or will act, but a person's verdict can
//!   be wrong. If an attempt then reports its success, that overrules the answer, so that the store never hides an
//!   effect that it knows of. Example: a person finds no charge and frees the key, and the slow attempt then reports
//!   its charge. The record is completed. If it is a step, its request is reopened too.

use std::sync::Arc;

use semel_core::{
    id::{Fence, Position, Time},
    planted,
    refusal::Refusal,
};

use super::{names, quota, read};
use crate::{
    codec::bundle,
    data::{
        Answer, AuditKind, Cancellation, Claim, Feature, Fingerprints, Grant, Head, Identities, Identity,
        Indeterminate, LapseRule, Moment, Name, NameOwner, ReasonTag, RecordRef, Request, Row, RowKind, SharedTerms,
        Standing, Stored, Terms, VerdictWord,
    },
    rules::{
        admin::{
            audit,
            clocks::evidence_start,
            policy::{self, effective},
            tenant::open_tenant,
        },
        call::hooks,
        index::{
            change::{change, load_for_update},
            history::{self, add_row},
        },
        restore::{
            losses,
            quarantine::{self, Gap},
        },
        state::State,
    },
};

/// What has become of a key, under all of its names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// No request has it.
    Unknown,
    /// This record has it, and has not begun.
    Staged(RecordRef),
    /// No record has it, but a restore may have lost one.
    Lost,
    /// More records have reserved one of its names than that can list, so nobody can tell.
    Crowded,
    /// This record has or may have had an effect, or is cancelled.
    Recorded(RecordRef),
}

fn all_names(request: &Request<'_>) -> impl Iterator<Item = RecordRef> {
    let (own, all) = (&request.claim.record, &request.options.identities.all);
    let others = all.iter().map(|identity| identity.name.within(&own.tenant));
    std::iter::once(own.clone()).chain(others.filter(move |name| name != own))
}

/// R39: whether a name is only read. It has an id that looks like a hash, so it may be another user's name too. The
/// caller's own claims find the cancellation under the hash of that id.
pub(crate) fn is_only_read(request: &Request<'_>, name: &RecordRef) -> bool {
    let names = &request.options.identities;
    names.tell_hashes() && names.owner_of(Name::of(name)) == NameOwner::Readable && *name != request.claim.record
}

/// The records that the names have or point to, except those that are certainly another user's.
fn records(state: &impl State, request: &Request<'_>, now: Time) -> Vec<(RecordRef, Arc<Head>)> {
    let mut all: Vec<(RecordRef, Arc<Head>)> = Vec::new();
    for name in all_names(request) {
        let Some(head) = read::head(state, &name, now) else { continue };
        let owner = request.options.identities.owner_of(Name::of(&name));
        let holders = read::holders_for(state, &name.tenant, &head, owner, now);
        let own = (!owner.disowns(head.terms.owner)).then_some((name, head));
        for (record, head) in holders.into_iter().chain(own) {
            let exists = Standing::of(Some(&head), now, state.globals()).present().is_some();
            if exists && all.iter().all(|(known, _)| *known != record) {
                all.push((record, head));
            }
        }
    }
    all
}

/// Reads what has become of the key that a request names. Its fingerprints don't matter.
pub fn fate(state: &impl State, request: &Request<'_>, now: Time) -> Fate {
    let (mut cancelled, mut staged) = (None, None);
    for (record, head) in records(state, request, now) {
        match Standing::of(Some(&head), now, state.globals()) {
            Standing::InProgress { grant, .. } if !grant.ever_begun() || planted!(BegunCancelled) => {
                staged = Some(record);
            }
            standing if hooks::is_idle_call(state, standing) => staged = Some(record),
            Standing::Cancelled { .. } => cancelled = Some(record),
            _ => return Fate::Recorded(record),
        }
    }
    if all_names(request)
        .any(|name| state.load(&name).is_some_and(|head| head.has_unlisted_holders(now, state.globals())))
    {
        return Fate::Crowded;
    }
    let may_be_lost = |name| quarantine::gap_for(state, request, state.load(&name).as_deref(), now).is_some();
    match (staged, cancelled) {
        (Some(record), _) => Fate::Staged(record),
        (None, Some(record)) => Fate::Recorded(record),
        (None, None) if all_names(request).all(may_be_lost) => Fate::Lost,
        (None, None) => Fate::Unknown,
    }
}

/// Whether every name is blocked already. An earlier cancellation may have listed fewer.
fn covers_all_names(state: &impl State, request: &Request<'_>, now: Time) -> bool {
    all_names(request).filter(|name| !is_only_read(request, name)).all(|name| {
        read::head(state, &name, now).is_some_and(|head| match head.holders() {
            Some(_) => !read::holders(state, &name.tenant, &head, now).is_empty(),
            None => Standing::of(Some(&head), now, state.globals()).present().is_some(),
        })
    })
}

/// R39: whether a name that several users may have leads to a record that the cancellation doesn't name itself. Only the
/// service can tell whose that is, and it names the caller's own.
fn may_reach_other_user(state: &impl State, request: &Request<'_>, now: Time) -> bool {
    let tenant = &request.claim.record.tenant;
    all_names(request).filter_map(|name| state.load(&name)).any(|head| {
        let shared = head.holders().unwrap_or_default().iter().filter(|holder| !holder.owner.is_exclusive());
        let mut found = shared.filter_map(|holder| read::holder(state, tenant, holder, now));
        found.any(|(holder, _)| all_names(request).all(|name| Name::of(&name) != holder))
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

fn plan(state: &impl State, request: &Request<'_>, now: Time) -> Plan {
    if Feature::WholeCancellation.is_on(state.globals()) && may_reach_other_user(state, request, now) {
        return Plan::Nothing;
    }
    match fate(state, request, now) {
        Fate::Crowded => return Plan::Nothing,
        Fate::Unknown | Fate::Staged(_) => return Plan::Cancel,
        Fate::Lost => return Plan::Hold,
        Fate::Recorded(record) if state.load(&record).is_some_and(|head| head.is_cancelled()) => {
            return if covers_all_names(state, request, now) { Plan::Nothing } else { Plan::Cancel };
        }
        Fate::Recorded(_) => {}
    }
    let may_bar = |(record, head): &(RecordRef, Arc<Head>)| {
        let (Stored::InProgress(grant) | Stored::Indeterminate(grant, _)) = &head.stored else { return false };
        let (terms, globals) = (&head.terms, state.globals());
        let is_held = matches!(Standing::of(Some(head), now, globals), Standing::Indeterminate { .. });
        let lacks_steps =
            is_held && terms.steps.as_ref().is_some_and(|steps| losses::may_lack_steps(state, steps, grant));
        (lacks_steps || quarantine::may_hide_writes(globals, head, now)) && can_bar(state, record, terms, now)
    };
    let open: Vec<_> = records(state, request, now).into_iter().filter(may_bar).map(|(record, _)| record).collect();
    if open.is_empty() { Plan::Nothing } else { Plan::Bar(open) }
}

/// A request that is known to have acted must be able to finish, and so must its steps.
fn can_bar(state: &impl State, record: &RecordRef, terms: &Terms, now: Time) -> bool {
    let has_acted = terms.waiting.is_some() || hooks::has_finished_step(state, &record.tenant, terms, now);
    !has_acted && !terms.is_step() && !terms.is_barred
}

/// Whether a cancellation would change anything.
pub fn would_change(state: &impl State, request: &Request<'_>, now: Time) -> bool {
    !matches!(plan(state, request, now), Plan::Nothing)
}

/// Cancels the key, unless something has or may have acted under it. The caller reads its fate afterwards.
pub(crate) fn apply(
    state: &mut impl State,
    request: &Request<'_>,
    by: &Cancellation,
    moment: Moment,
) -> Result<Answer, Refusal> {
    let (own, now) = (&request.claim.record, moment.at);
    open_tenant(state, &own.tenant)?;
    let (plan, cancelling) = (plan(state, request, now), Cancelling::new(state, request, by, moment));
    match plan {
        Plan::Nothing => return Ok(Answer::Done),
        Plan::Bar(_) => {}
        Plan::Cancel | Plan::Hold if cancelling.evidence_s == 0 => {
            return Err(Refusal::invalid(
                "the policy keeps no record, so a key can't stay cancelled; raise evidence_s",
            ));
        }
        Plan::Cancel | Plan::Hold => {
            let (head, policy) = (load_for_update(state, own, now), effective(state, own));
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

/// R70: makes a lost cancellation pending for the open records that a name has or points to.
pub(crate) fn bar_open(state: &mut impl State, name: &RecordRef, moment: Moment) {
    let Some(own) = load_for_update(state, name, moment.at) else { return };
    // R39: the other holders may be other users'.
    let holders = own.holders().unwrap_or_default().iter().filter(|holder| holder.owner.is_exclusive());
    let holders = holders.filter_map(|holder| read::holder(state, &name.tenant, holder, moment.at));
    let mut all: Vec<_> = holders.map(|(holder, head)| (holder.within(&name.tenant), head)).collect();
    all.push((name.clone(), own));
    for (record, head) in all {
        if can_bar(state, &record, &head.terms, moment.at) {
            bar(state, &record, None, moment);
        }
    }
}

/// Makes a cancellation pending for a record, if that is open.
fn bar(state: &mut impl State, record: &RecordRef, by: Option<&Cancellation>, moment: Moment) {
    let now = moment.at;
    let Some(old) = state.load(record) else { return };
    let (grant, why) = match Standing::of(Some(&old), now, state.globals()) {
        Standing::Indeterminate { grant, since, tag, stored, .. } => {
            (grant, stored.cloned().unwrap_or(Indeterminate::new(since, tag)))
        }
        Standing::InProgress { grant, .. } => (grant, Indeterminate::new(now, ReasonTag::Restored)),
        Standing::Absent { .. } | Standing::Completed { .. } | Standing::Cancelled { .. } => return,
    };
    let mut new = old.moved_to(moment.position, Stored::Indeterminate(grant.clone(), Box::new(why)));
    new.terms.edit(|terms| terms.is_barred = true);
    add_row(state, record, &mut new, row(by, Some(grant), moment));
    change(state, record, Some(&old), Some(new), now);
    hooks::schedule_call(state, record, now);
}

/// With the fence of a `pending` grant, it reads like a person's note, which a resolver's rows don't replace.
fn row(by: Option<&Cancellation>, pending: Option<&Grant>, moment: Moment) -> Row {
    Row {
        kind: RowKind::Resolved,
        moment,
        fence: pending.map(Grant::fence),
        actor: by.map(|by| by.actor.clone()),
        detail: by.map(|by| by.evidence.clone()),
        count: 1,
        verdict: Some(if pending.is_some() { VerdictWord::Unknown } else { VerdictWord::NoEffect }),
        attempt: None,
    }
}

/// Ends a pending cancellation after the verdict that its key had no effect. `freed` is the head that this verdict left.
pub(crate) fn finish(state: &impl State, freed: Head, pending: &Grant, terms: &SharedTerms, moment: Moment) -> Head {
    let grant = Grant { granted: moment, attempt: 0, begun: None, ..pending.clone() };
    Head { stored: cancelled(state, &grant), terms: terms.finished(), ..freed }
}

/// The cancellation that a name has or leads to, unless it is pending for a request that has been sent again.
pub(crate) fn find(state: &impl State, name: &RecordRef, now: Time) -> Option<(RecordRef, Arc<Head>)> {
    let own = read::head(state, name, now)?;
    let mut all = read::holders(state, &name.tenant, &own, now).into_iter().chain([(name.clone(), own)]);
    all.find(|(_, head)| match Standing::of(Some(head), now, state.globals()) {
        Standing::Cancelled { .. } => true,
        Standing::Indeterminate { .. } => head.terms.is_barred && head.terms.recovery.is_none(),
        _ => false,
    })
}

/// R40: holds a cancelled key for a person, because the attempt with this fence has acted. Nothing more runs under it.
pub(crate) fn reopen(state: &mut impl State, record: &RecordRef, old: &Arc<Head>, fence: Fence, moment: Moment) {
    let Stored::Cancelled { grant, .. } = &old.stored else { return };
    let lease_ms = policy::lease_ms(state, &effective(state, record), None);
    let grant = Grant { lease_ms, deadline: moment.at, ..(**grant).clone() };
    let why = Indeterminate::new(moment.at, ReasonTag::Owner);
    let mut new = old.moved_to(moment.position, Stored::Indeterminate(grant.into(), why.into()));
    new.terms.edit(|terms| (terms.is_inferred, terms.has_other_names) = (true, true));
    add_row(state, record, &mut new, Row::new(RowKind::Suspended, moment, fence, None, None));
    change(state, record, Some(old), Some(new), moment.at);
}

fn cancelled(state: &impl State, grant: &Grant) -> Stored {
    let until = evidence_start(state, grant.granted.at).plus_s(grant.evidence_s);
    Stored::Cancelled { grant: Arc::new(grant.compacted()), until }
}

/// A cancellation that is being applied.
struct Cancelling<'a> {
    request: &'a Request<'a>,
    by: &'a Cancellation,
    /// The longest window of any of its names, or the longer one that it asks for. 0 if no policy keeps a record.
    evidence_s: u32,
    moment: Moment,
}

impl<'a> Cancelling<'a> {
    fn new(state: &impl State, request: &'a Request<'a>, by: &'a Cancellation, moment: Moment) -> Self {
        let longest_s = |asked_s| {
            all_names(request).map(|name| effective(state, &name).windows_s(None, asked_s).1).max().unwrap_or(0)
        };
        let policy_s = longest_s(None);
        let may_ask = policy_s > 0 && Feature::CancelWindows.is_on(state.globals()) && !planted!(CancellationEndsEarly);
        let evidence_s = policy_s.max(longest_s(request.claim.evidence_s.filter(|_| may_ask)));
        Self { request, by, evidence_s, moment }
    }

    fn carry_out(&self, state: &mut impl State, plan: Plan) {
        match plan {
            Plan::Nothing => {}
            Plan::Cancel => self.cancel(state),
            Plan::Hold => self.hold(state),
            Plan::Bar(records) => {
                for record in &records {
                    // The actor and the evidence are encrypted for the addressed record alone.
                    bar(state, record, (*record == self.request.claim.record).then_some(self.by), self.moment);
                }
            }
        }
    }

    fn cancel(&self, state: &mut impl State) {
        let (own, moment, row) = (&self.request.claim.record, self.moment, self.row(None));
        let terms = Terms { earlier_fences: self.freed_fences(state), ..Terms::default() };
        // A staged record under another name loses its owner, and that name then points here like those that were listed.
        let mut all = self.identities();
        for (record, head) in records(state, self.request, moment.at) {
            if record != *own && !head.is_cancelled() {
                // The actor and the evidence are encrypted for the addressed record alone.
                let is_bare = Feature::WholeCancellation.is_on(state.globals());
                let row = if is_bare { Row { actor: None, detail: None, ..row.clone() } } else { row.clone() };
                let freed = history::trace(state, &record, &head, row, None, moment);
                change(state, &record, Some(&head), Some(freed), moment.at);
                if all.iter().all(|known| known.name != Name::of(&record)) {
                    all.push(Identity::current(&record));
                }
            }
        }
        let grant = self.grant();
        self.store(state, cancelled(state, &grant), terms, moment.position, row);
        self.reserve(state, all, &grant);
    }

    /// R40: the attempts that a verdict has freed under one of the names, and that may still report a success.
    fn freed_fences(&self, state: &impl State) -> Vec<Fence> {
        let mut heads = all_names(self.request).filter_map(|name| state.load(&name));
        let fences = heads.find_map(|head| {
            let Standing::Absent { trace } = Standing::of(Some(&head), self.moment.at, state.globals()) else {
                return None;
            };
            let freed = trace?.freed().filter(|freed| !freed.terms.has_steps())?;
            Some([&freed.terms.earlier_fences[..], &[freed.grant.fence()]].concat())
        });
        fences.unwrap_or_default()
    }

    fn hold(&self, state: &mut impl State) {
        let (own, now) = (&self.request.claim.record, self.moment.at);
        let lease_ms = policy::lease_ms(state, &effective(state, own), None);
        let deadline = Gap::of(state).map_or(now, |gap| gap.end).plus_ms(lease_ms.into());
        // R29: the lost request may have had another of the names, or steps, and so other downstream keys.
        let terms = Terms { has_other_names: true, ..Terms::default() };
        let grant = Grant { lease_ms, deadline, ..self.grant() };
        let stored =
            Stored::Indeterminate(Arc::new(grant.clone()), Box::new(Indeterminate::new(now, ReasonTag::Restored)));
        self.store(state, stored, terms, Position(0), self.row(Some(&grant)));
        self.reserve(state, self.identities(), &grant);
    }

    fn identities(&self) -> Vec<Identity> {
        let blocked = all_names(self.request).filter(|name| !is_only_read(self.request, name));
        blocked.map(|name| Identity { owner: self.owner_of(&name), ..Identity::current(&name) }).collect()
    }

    /// A name is blocked for everybody, unless it is known to have a hashed id.
    fn owner_of(&self, name: &RecordRef) -> NameOwner {
        let owner = self.request.options.identities.owner_of(Name::of(name));
        if owner == NameOwner::Hashed { owner } else { NameOwner::Named }
    }

    fn reserve(&self, state: &mut impl State, all: Vec<Identity>, grant: &Grant) {
        if !planted!(CancelledNameOnly) {
            let names = Identities { all, ..Identities::default() };
            names::reserve(state, &names, &self.request.claim, None, grant, self.moment);
        }
    }

    fn row(&self, pending: Option<&Grant>) -> Row {
        row(Some(self.by), pending, self.moment)
    }

    /// A grant to nobody: its attempt is 0, so no fence matches it.
    fn grant(&self) -> Grant {
        let claim = &self.request.claim;
        let Fingerprints { keyed, sealed } = &claim.fingerprints;
        Grant {
            granted: self.moment,
            attempt: 0,
            attempt_id: claim.attempt_id,
            fingerprints: Fingerprints { keyed: keyed.clone(), sealed: bundle::resolve(sealed, &claim.id).clone() },
            labels: None,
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
    fn store(&self, state: &mut impl State, stored: Stored, terms: Terms, cleared: Position, row: Row) {
        let (Claim { record, id, .. }, Moment { position: version, at: now }) = (&*self.request.claim, self.moment);
        let mut new = Head::new(id.clone(), version, cleared, stored);
        new.terms = Terms { is_barred: true, owner: self.owner_of(record), ..terms }.into();
        let old = state.load(record);
        let past = history::inherit(state, record, old.as_deref(), &mut new, now);
        let staged = past.filter(|past| matches!(past.stored, Stored::InProgress(_)) || past.terms.is_call());
        if let Some(row) = staged.and_then(|staged| history::past_attempt(staged, now)) {
            add_row(state, record, &mut new, row);
        }
        add_row(state, record, &mut new, row);
        change(state, record, old.as_ref(), Some(new), now);
    }
}
