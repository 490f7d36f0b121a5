//! Waits for a step that is off its request's recorded path, and explains why it can't start. The rules are in
//! [`semel_records::rules::call::path`].

use std::time::Duration;

use semel_core::refusal::Refusal;
use semel_records::{
    codec::unpack_obstacle,
    data::{self, Obstacle},
    rules::State,
};
use tokio::time::{Instant, sleep};

use super::{Claims, Decided};
use crate::{
    admission::delay,
    auth::Caller,
    service::{
        command::draft::Draft,
        identity::step_names::request_target,
        replica::{Replica, Target, log::Log},
        request::ClaimRequest,
        view::obstacle::POLL_MS,
    },
};

/// How long a step's claim waits for the steps beside it. Released SDKs don't repeat it, so this outlasts the store's wait.
const WAIT_MAX: Duration = Duration::from_secs(4);

impl<L: Log> Claims<L> {
    /// Decides a step's claim. `until` ends its wait for another owner, if it asked for one.
    pub(crate) async fn claim_step(
        &self,
        caller: &Caller,
        request: &ClaimRequest,
        step: &Target,
        claim: &Draft<'_>,
        until: Option<Instant>,
    ) -> Result<Decided, Refusal> {
        let waits = |refusal: &Refusal| matches!(unpack_obstacle(refusal), Some(Obstacle::Waits));
        if request.has_piggyback() {
            match self.claim_with_piggyback(caller, request, step, claim.clone()).await {
                Ok(Decided { answer: data::ClaimAnswer::InProgress { .. }, .. }) if until.is_some() => {}
                Err(refusal) if waits(&refusal) => {}
                decided => return decided,
            }
        }
        let mut wait_end = None;
        loop {
            let decided = match until {
                Some(until) => self.claim_waiting(caller, step, claim, until).await,
                None => self.claim_at_once(caller, step, claim.clone()).await,
            };
            if !decided.as_ref().is_err_and(waits)
                || repeats_itself(&self.replica, request, step)
                || !self.may_wait(*wait_end.get_or_insert(Instant::now() + WAIT_MAX))
            {
                return decided;
            }
            delay::announce(WAIT_MAX)?;
            sleep(Duration::from_millis(POLL_MS.into())).await;
        }
    }
}

/// Whether a step's SDK repeats a claim that must wait. It gives its function no result while a claim is unanswered,
/// so waiting here would keep the missing steps from being reached.
fn repeats_itself(replica: &Replica<impl Log>, claim: &ClaimRequest, step: &Target) -> bool {
    let call =
        claim.recovery.step_of.as_ref().and_then(|of| replica.records.read().load(&request_target(of, step).record));
    call.is_some_and(|call| call.terms.progress().is_some_and(|progress| progress.supports.calls))
}
