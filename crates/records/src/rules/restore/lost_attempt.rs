//! The one check by which a restore affects a claim: may this request have run in the writes that were lost?

use semel_core::{id::Time, refusal::Refusal};

use super::{
    quarantine::{self, Gap},
    revocation::{self, Bar},
};
use crate::{
    data::{Head, Kind, Moment, Request},
    rules::{
        call::{items, path, steps},
        state::State,
    },
};

/// What a restore may have lost of a request. It is empty in a cluster that was never restored.
pub(crate) struct Lost {
    /// The period in which an attempt at it may have run.
    pub gap: Option<Gap>,
    /// R70: its cancellation or its stop.
    bar: Option<Bar>,
}

impl Lost {
    /// R70: cancels or stops the record that has just been stored for it, if the lost cluster had done so.
    pub(crate) fn repeat_revocation(&self, state: &mut impl State, request: &Request<'_>, moment: Moment) {
        self.bar.iter().for_each(|bar| bar.enforce(state, request, moment));
    }
}

/// Checks a claim that is about to be granted. With `is_recovery`, `head` has a failed attempt that the claim may repeat.
///
/// # Errors
/// The claim must wait for an operator (R71 and R79).
pub(crate) fn check(
    state: &mut impl State,
    request: &Request<'_>,
    head: Option<&Head>,
    is_recovery: bool,
    now: Time,
) -> Result<Lost, Refusal> {
    revocation::check_none_missing(state)?;
    // R37: a request that is known to have acted may finish although it was cancelled.
    let bar = Bar::of(state, request, now).filter(|bar| *bar == Bar::Stopped || !is_recovery);
    let gap = match &request.kind {
        _ if is_recovery => None,
        _ if bar.is_some() => Some(revocation::gap(state, now)),
        // R46 and R55: a read and a link may always run again.
        Kind::Link(..) => None,
        kind if let Some(of) = kind.step_of() => steps::gap(state, &of, &request.claim.record.tenant, head, now)
            .filter(|_| !path::is_read(state, &of, request)),
        Kind::Item(_) => items::gap(state, request, head, now),
        _ => quarantine::gap_for(state, request, head, now),
    };
    if let Some(gap) = gap.filter(|_| bar.is_none()) {
        items::check_decided(state, request, gap, now)?;
    }
    Ok(Lost { gap, bar })
}
