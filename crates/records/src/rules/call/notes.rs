//! What a call must remember of a claim before that is answered, even if nothing is granted (R53, R54, R59 and R80).
//!
//! Each note is needed once, so a repeated claim stays out of the log.

use semel_core::{
    id::Time,
    planted,
    refusal::{Code, Refusal},
};

use super::{call_schedule, held, order, path, steps};
use crate::{
    data::{ClaimAnswer, Feature, Head, Kind, Moment, Name, Request, Standing},
    rules::{
        index::change::amend_progress,
        key::{read, repeat},
        state::State,
    },
};

#[derive(Clone, Copy)]
pub(crate) enum Note {
    /// R53: the claim's caller will be told that the call goes on.
    Promised,
    /// R54: this call's function goes on without the claimed step.
    Passed(Name),
    /// R59: this call's code will get the same answer in every attempt.
    Refused(Name),
    /// R80: the claimed call is due, and this worker can't run it.
    Unsupported,
}

impl Note {
    /// For the claim of a call with this standing.
    pub(crate) fn of_call(claim: &Request<'_>, standing: Standing<'_>) -> Option<Self> {
        let call = claim.kind.call().filter(|call| call.promises)?;
        let (head, _) = standing.present().filter(|_| standing.is_open())?;
        let may_run = !claim.options.identities.read_only && head.terms.is_supported_by(call.supports);
        (may_run && !head.terms.function.as_ref()?.progress.is_promised).then_some(Self::Promised)
    }

    /// For a worker's claim of a call.
    pub(crate) fn of_worker(state: &impl State, claim: &Request<'_>, call: &Head, now: Time) -> Option<Self> {
        let Kind::Resume(worker) = &claim.kind else { return None };
        let is_news = !(claim.options.identities.read_only || call.terms.needs_person)
            && !call.terms.is_supported_by(worker.supports)
            && call_schedule::due_at(state, &claim.claim.record, call, now).is_some_and(|at| at <= now);
        (is_news && Feature::NeedsPerson.is_on(state.globals())).then_some(Self::Unsupported)
    }

    /// For the claim of a step that is about to get this answer.
    pub(crate) fn of_step(
        state: &impl State,
        claim: &Request<'_>,
        answer: Result<&ClaimAnswer, &Refusal>,
        now: Time,
    ) -> Option<Self> {
        let (step, of) = (&claim.claim.record, claim.kind.step_of()?);
        let call = steps::running_request(state, &of, &step.tenant, now).ok()?;
        let progress = call.terms.progress()?;
        let is_refused = match answer {
            Ok(ClaimAnswer::Indeterminate { .. }) if of.is_optional => {
                return order::lacks_end(&call.terms, Name::of(step)).then_some(Self::Passed(of.request));
            }
            // The step is held only against this claim, as after a deploy has changed its kind.
            Ok(ClaimAnswer::Indeterminate { .. }) => {
                repeat::next_attempt(state, step, &*read::head(state, step, now)?, now)?.is_ok()
            }
            Ok(ClaimAnswer::Conflict { .. } | ClaimAnswer::Expired { .. } | ClaimAnswer::Cancelled { .. }) => true,
            Ok(ClaimAnswer::New { .. } | ClaimAnswer::InProgress { .. } | ClaimAnswer::Completed(_)) => false,
            // R48: the step may hide an open one that the code would reach after it.
            Err(refusal) if refusal.code == Code::WrongState => path::check_wanted(&call, &of, step).is_err(),
            Err(refusal) => refusal.code == Code::InvalidArgument,
        };
        (is_refused && !progress.is_refused && !planted!(RefusalUnnoticed)).then_some(Self::Refused(of.request))
    }

    pub(crate) fn store(self, state: &mut impl State, claim: &Request<'_>, moment: Moment) {
        let (record, now) = (&claim.claim.record, moment.at);
        match self {
            Self::Promised => amend_progress(state, record, now, |progress| progress.is_promised = true),
            Self::Unsupported => held::note_unsupported(state, record, now),
            Self::Passed(call) => order::note_end(state, &call.within(&record.tenant), Name::of(record), moment),
            Self::Refused(call) => {
                amend_progress(state, &call.within(&record.tenant), now, |progress| progress.is_refused = true)
            }
        }
    }
}
