//! The claims of calls, steps and items. Each takes the stages of a key's claim, with its own checks between them.
//!
//! A plain claim comes here too if its key is stored as a step, because that step's call has a say in a repeat.

use std::sync::Arc;

use semel_core::{id::Time, refusal::Refusal};

use super::{
    attempts, call_schedule, calls, checks, items, links,
    notes::Note,
    optional,
    path::{self, reach},
    steps,
};
use crate::{
    data::{
        ClaimAnswer, Effective, Head, Kind, Moment, Name, Path, ReasonTag, Request, Standing, StepOf, Supports, Tally,
    },
    rules::{
        admin::{policy::effective, tenant::open_tenant},
        answers::{indeterminate, replay},
        index::change::{amend, load_for_update},
        key::{
            attempt::{Change, NewAttempt},
            claim::{self, Decided},
            method::Declared,
            names::{self, Relation},
            quota,
        },
        restore::first_effect,
        state::State,
    },
};

/// The next thing to do for a claim.
pub(crate) enum Next<'a> {
    /// The same as for a key.
    Key(Decided<'a>),
    /// The record becomes a step of this request before the claim is answered.
    Adopt(StepOf),
    /// This request gets this path before the claim is answered.
    Reach(Name, Path),
    /// A call takes note of the claim before it is answered.
    Note(Note),
    /// R48: a worker runs the optional steps of a completed call.
    Resume(&'a Arc<Head>, Supports),
}

/// Applies a claim.
pub(crate) fn apply(state: &mut impl State, request: &Request<'_>, moment: Moment) -> Result<ClaimAnswer, Refusal> {
    let (record, now) = (&request.claim.record, moment.at);
    open_tenant(state, &record.tenant)?;
    let policy = &effective(state, record);
    let (mut head, mut may_link) = (load_for_update(state, record, now), true);
    let attempt = loop {
        match decide(state, request, head.as_ref(), policy, now, may_link)? {
            Next::Key(Decided::Answer(answer)) => return Ok(answer),
            Next::Key(Decided::Replay(head, done)) => return replay(state, &request.claim, head, done),
            Next::Key(Decided::Grant(change, declared)) => {
                break NewAttempt { request, policy, declared, change, moment };
            }
            Next::Key(Decided::Reserve(grant)) => {
                quota::admit_names(state, request, grant, policy, now)?;
                names::reserve(state, &request.options.identities, &request.claim, head.as_ref(), grant, moment);
                may_link = false;
            }
            Next::Adopt(of) => {
                steps::adopt(state, &of, record, moment);
                links::enlist(state, request, now);
                (head, may_link) = (state.load(record), false);
            }
            Next::Reach(request, new) => reach::store(state, &request.within(&record.tenant), new, now),
            Next::Note(note) => {
                note.store(state, request, moment);
                head = state.load(record);
            }
            Next::Resume(head, supports) => {
                let progress = attempts::begin(state, &record.tenant, head, supports, now);
                calls::edit(state, record, now, |function| (function.taken_at, function.progress) = (now, progress));
                amend(state, record, now, |head| head.terms.edit(|terms| terms.needs_person = false));
                return Ok(ClaimAnswer::New {
                    head: state.load(record).unwrap_or_else(|| head.clone()),
                    repeated: true,
                });
            }
        }
    };
    let is_read = request.kind.step_of().is_some_and(|of| path::is_read(state, &of, request));
    let answer = claim::grant(state, &attempt, head, |state, old, new| {
        match &request.kind.step_of() {
            Some(of) if is_read => calls::enlist_read(state, of, record, now),
            Some(of) => steps::enlist(state, of, record, moment),
            None => {}
        }
        links::enlist(state, request, now);
        checks::enlist(state, record, new, now);
        first_effect::note_step(state, request, is_read, moment);
        items::note_claim(state, request, old.map_or(Tally::None, Head::tally), new, moment);
    })?;
    answer.map_or_else(|| apply(state, request, moment), Ok)
}

/// Decides a claim without changing anything. With `may_link`, it may first reserve names or adopt the record.
pub(crate) fn decide<'a>(
    state: &impl State,
    request: &Request<'_>,
    head: Option<&'a Arc<Head>>,
    policy: &Effective,
    now: Time,
    may_link: bool,
) -> Result<Next<'a>, Refusal> {
    let next = by_precedence(state, request, head, policy, now, may_link);
    let note = match &next {
        Ok(Next::Key(Decided::Answer(answer))) => Note::of_step(state, request, Ok(answer), now),
        Err(refusal) => Note::of_step(state, request, Err(refusal), now),
        Ok(_) => None,
    };
    note.map_or(next, |note| Ok(Next::Note(note)))
}

/// The answers, in their order of precedence.
fn by_precedence<'a>(
    state: &impl State,
    request: &Request<'_>,
    head: Option<&'a Arc<Head>>,
    policy: &Effective,
    now: Time,
    may_link: bool,
) -> Result<Next<'a>, Refusal> {
    let (record, step_of) = (&request.claim.record, request.kind.step_of());
    let relation = claim::check_address(state, request, head, now)?;
    let standing = Standing::of(head.map(|head| &**head), now, state.globals());
    items::check_claim(state, request, standing, now)?;
    if let Some(of) = &step_of
        && let Ok(running) = steps::running_request(state, of, &record.tenant, now)
    {
        if let Some(new) = path::after_claim(state, of, request, &running.terms, now) {
            return Ok(Next::Reach(of.request, new));
        }
        path::check_known(state, &running.terms, request, now)?;
    }
    let resumed = match (&request.kind, head) {
        (Kind::Resume(worker), Some(call)) if call.terms.is_call() => Some((call, worker.supports)),
        // R49: the call has ended since it was listed, and its caller may have been told that nothing has happened.
        (Kind::Resume(_), _) => return Ok(Next::Key(claim::too_old())),
        _ => None,
    };
    if let Some(decided) = claim::by_relation(state, request, head, relation, now, may_link)? {
        return Ok(Next::Key(decided));
    }
    if relation != Relation::Conflict {
        if let Some(of) =
            step_of.filter(|of| may_link && standing.present().is_some() && steps::must_adopt(state, of, request, now))
        {
            return Ok(Next::Adopt(of));
        }
        if let Some(note) =
            Note::of_call(request, standing).or_else(|| Note::of_worker(state, request, resumed?.0, now))
        {
            return Ok(Next::Note(note));
        }
    }
    if let (Standing::Completed { grant, done, .. }, Some((call, supports))) = (standing, resumed) {
        if !call.terms.is_supported_by(supports) {
            return Ok(Next::Key(Decided::Answer(indeterminate(
                state,
                done.completed.at,
                ReasonTag::Owner,
                None,
                now,
            ))));
        }
        return Ok(match call_schedule::due_at(state, record, call, now) {
            Some(at) if now >= at && !request.options.identities.read_only => Next::Resume(call, supports),
            _ => Next::Key(claim::in_progress(state, grant, 0)),
        });
    }
    let decided = by_state(state, request, head, standing, policy, now)?;
    if let Decided::Grant(..) = decided {
        steps::check_start(state, request, now)?;
        items::check_start(state, request, standing, now)?;
    }
    Ok(Next::Key(decided))
}

/// Decides as for a key, except that the call can put off the repeat of a failed attempt, or let it start afresh.
fn by_state<'a>(
    state: &impl State,
    request: &Request<'_>,
    head: Option<&'a Arc<Head>>,
    standing: Standing<'_>,
    policy: &Effective,
    now: Time,
) -> Result<Decided<'a>, Refusal> {
    let record = &request.claim.record;
    let failed = match standing {
        Standing::Indeterminate { head, .. } if items::runs_again(state, request, head, now) => {
            return Ok(Decided::Grant(Change::Again, Declared::of(state, request, record.operation, policy)?));
        }
        Standing::Indeterminate { head, .. } => head,
        Standing::InProgress { head, grant, lapsed: true } if grant.ever_begun() => head,
        _ => return claim::by_state(state, request, head, policy, now, true),
    };
    let must_wait = call_schedule::is_paused(state, record, failed, now)
        || optional::is_deferred(state, record, &failed.terms, now);
    Ok(match claim::by_state(state, request, head, policy, now, !must_wait)? {
        Decided::Grant(_, declared) if steps::is_held_in_vain(state, record, failed, now) => {
            Decided::Grant(Change::Again, declared)
        }
        decided => decided,
    })
}
