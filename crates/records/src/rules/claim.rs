//! Passes a claim to the rule for its [`Kind`].
//!
//! Deciding only reads. So the service asks first, and keeps a claim that would change nothing out of the log.

use std::sync::Arc;

use semel_core::{id::Time, refusal::Refusal};

use super::{
    admin::{policy::effective, tenant::open_tenant},
    answers::replay,
    call::{self, claim::Next, links, reads},
    index::change::load_for_update,
    key::{self, claim::Decided, names, read, repeat, sender::Sender},
    state::State,
};
use crate::data::{Answer, ClaimAnswer, Head, Held, Kind, Moment, RecordRef, Request};

/// What a claim would do.
#[derive(Debug)]
pub enum Decision {
    /// It changes nothing and gets this answer.
    Answer(ClaimAnswer),
    /// It is granted, or recorded as indeterminate: only the log can say.
    Propose,
}

/// Whether the rule for keys decides alone. A plain claim can meet a step, as when older code runs it by its key.
fn is_plain(request: &Request<'_>, head: Option<&Arc<Head>>) -> bool {
    matches!(request.kind, Kind::Key) && head.is_none_or(|head| !head.terms.is_step())
}

/// Applies a claim.
pub(crate) fn apply(state: &mut impl State, request: &Request<'_>, moment: Moment) -> Result<Answer, Refusal> {
    let (record, now) = (&request.claim.record, moment.at);
    let answer = match &request.kind {
        Kind::Key => {
            open_tenant(state, &record.tenant)?;
            match load_for_update(state, record, now) {
                head if is_plain(request, head.as_ref()) => key::claim::apply(state, request, head, moment),
                _ => call::claim::apply(state, request, moment),
            }
        }
        Kind::Start(_) | Kind::Resume(_) => {
            call::claim::apply(state, request, moment).inspect(|_| links::follow_name(state, request, now))
        }
        Kind::Unqueued | Kind::Step(..) | Kind::Link(..) | Kind::Each(_) | Kind::Item(_) => {
            call::claim::apply(state, request, moment)
        }
        Kind::ReadResult(step, outcome, is_refusal) => {
            reads::apply(state, request, &step.of, outcome, *is_refusal, moment)
        }
        Kind::ReadWait(step, ms) => return reads::wait(state, request, &step.of, *ms, moment),
    };
    answer.map(Answer::Claim)
}

fn next<'a>(
    state: &impl State,
    request: &Request<'_>,
    head: Option<&'a Arc<Head>>,
    now: Time,
) -> Result<Next<'a>, Refusal> {
    let policy = &effective(state, &request.claim.record);
    if is_plain(request, head) {
        key::claim::decide(state, request, head, policy, now, true).map(Next::Key)
    } else {
        call::claim::decide(state, request, head, policy, now, true)
    }
}

/// Decides the claim at `now` without changing anything.
pub fn decide(state: &impl State, request: &Request<'_>, now: Time) -> Result<Decision, Refusal> {
    open_tenant(state, &request.claim.record.tenant)?;
    Ok(match next(state, request, read::head(state, &request.claim.record, now).as_ref(), now)? {
        Next::Key(Decided::Answer(answer)) => Decision::Answer(answer),
        Next::Key(Decided::Replay(head, done)) => Decision::Answer(replay(state, &request.claim, head, done)?),
        _ => Decision::Propose,
    })
}

/// Whether [`decide`] would leave it to the log. No outcome is read for that.
pub fn would_change(state: &impl State, request: &Request<'_>, now: Time) -> bool {
    next(state, request, read::head(state, &request.claim.record, now).as_ref(), now)
        .is_ok_and(|next| !matches!(next, Next::Key(Decided::Answer(_) | Decided::Replay(..))))
        && open_tenant(state, &request.claim.record.tenant).is_ok()
}

/// The record that the claim must be addressed to at `now`.
pub fn holder(state: &impl State, request: &Request<'_>, now: Time) -> RecordRef {
    let own = read::head(state, &request.claim.record, now);
    names::holder(state, request, &request.options.identities, own.as_ref(), now).0.within(&request.claim.record.tenant)
}

/// Why the claim may not take over the addressed record, whose attempt has failed.
pub fn held_because(state: &impl State, request: &Request<'_>, now: Time) -> Option<Held> {
    let head = state.load(&request.claim.record)?;
    let sender = Sender::of_claim(state, request, &effective(state, &request.claim.record)).ok()?;
    repeat::decide(state, &sender, &head, now).runs_at.err()
}
