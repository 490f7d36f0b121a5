//! Erases an outcome before its time, together with the labels that find it.

use semel_core::{
    id::Time,
    refusal::{Code, Refusal},
};

use super::read;
use crate::{
    data::{Answer, AuditKind, Feature, Forget, Head, Moment, RecordRef, Row, RowKind, Standing, Stored, WHILE_OPEN},
    rules::{
        admin::{audit, tenant::open_tenant},
        answers::{changed, not_found, wrong_state},
        index::{
            change::{change, load_for_update},
            history::add_row,
            linked,
        },
        state::State,
    },
};

/// Applies a forget.
pub(crate) fn apply(state: &mut impl State, command: &Forget, moment: Moment) -> Result<Answer, Refusal> {
    let Moment { position: at, at: now } = moment;
    open_tenant(state, &command.record.tenant)?;
    let stored = load_for_update(state, &command.record, now).ok_or_else(not_found)?;
    // A cancellation that was pending has the labels of its request.
    let has_labels = !stored.terms.search.is_empty() && Feature::WholeCancellation.is_on(state.globals());
    let (grant, replay_until) = match Standing::of(Some(&stored), now, state.globals()) {
        Standing::Absent { .. } => return Err(not_found()),
        Standing::Completed { head, .. } if head.terms.is_call() => {
            let detail =
                "an optional step of this request is unfinished and needs its results; resolve that step first";
            return Err(Refusal::new(Code::WrongState, detail));
        }
        Standing::Completed { head, .. } if linked::is_kept(head) => {
            let detail =
                "an open call that has made this one still needs its result; finish that call, and forget both";
            return Err(Refusal::new(Code::WrongState, detail));
        }
        Standing::Completed { done, .. } if done.replay_until >= WHILE_OPEN => {
            let detail = "this step's request is still open and needs its result; finish the request, and forget that";
            return Err(Refusal::new(Code::WrongState, detail));
        }
        // The first forget of an expired record is audited too, whether or not the sweep has deleted its outcome.
        Standing::Completed { grant, done, .. }
            if done.outcome.is_some() || (grant.is_compact() && done.forgotten.is_none()) =>
        {
            (grant, done.replay_until)
        }
        Standing::Cancelled { grant, .. } if has_labels => (grant, now),
        Standing::Completed { .. } | Standing::Cancelled { .. } => {
            return Ok(Answer::Changed(changed(Some(&stored), now, state)));
        }
        other => return Err(wrong_state(other.word())),
    };
    let row = Row::new(RowKind::Forgotten, moment, grant.fence(), Some(&command.actor), command.reason.as_ref());
    let early = now < replay_until;
    let mut head = erased(&stored, (early || grant.is_compact()).then_some(now));
    if early {
        head.version = at;
        add_row(state, &command.record, &mut head, row);
    }
    let head = change(state, &command.record, Some(&stored), Some(head), now);
    let note = audit::Note {
        kind: AuditKind::Forgotten,
        record: Some(command.record.record),
        actor: Some(&command.actor),
        detail: command.reason.as_ref(),
    };
    audit::append(state, Some(&command.record.tenant), at, now, note);
    Ok(Answer::Changed(changed(head.as_deref(), now, state)))
}

/// Repeats an erasure that was made at `at` and then lost, and returns whether there was an outcome. Unlike [`Forget`]
/// it needs no keys, because it writes no history.
pub(crate) fn erase_again(state: &mut impl State, record: &RecordRef, at: Time) -> bool {
    let (now, Some(old)) = (state.globals().time, state.load(record)) else { return false };
    // The erased outcome may be one that still waits in this state.
    let waited = read::completed_by_waiting(state.globals(), &old, Moment { position: old.version, at: now });
    let head = waited.as_ref().unwrap_or(&old);
    let is_later = matches!(&head.stored, Stored::Completed(_, done) if done.completed.at > at);
    if is_later || head.evidence_until().is_none() || (head.outcome().is_none() && head.terms.search.is_empty()) {
        return false;
    }
    change(state, record, Some(&old), Some(erased(&head.without_function(now), Some(now))), now);
    true
}

/// A completed head without its outcome, its search terms, and the labels that those stand for.
fn erased(head: &Head, forgotten: Option<Time>) -> Head {
    let mut new = head.clone();
    new.edit_completion(|done| (done.outcome, done.forgotten) = (None, forgotten));
    if !head.terms.search.is_empty()
        && let Some(grant) = new.grant_mut()
    {
        grant.labels = None;
        new.terms.edit(|terms| terms.search.clear());
    }
    new
}
