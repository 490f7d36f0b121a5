//! Waits for a step that is off its request's recorded path, and explains why it can't start. The rules are in
//! [`semel_records::rules::call::path`].

use std::time::Duration;

use semel_core::{
    id::{Operation, Uuid},
    refusal::Refusal,
};
use semel_records::{
    codec::unpack_obstacle,
    data::{self, Obstacle},
    rules::{State, call::path},
};
use tokio::time::{Instant, sleep};

use super::{
    Log,
    answer::{ClaimAnswer, Found, Reason},
    claim::{Claims, Decided},
    draft::Draft,
    recovery::AnswerRecovery,
    replica::{Replica, Target},
    request::ClaimRequest,
};
use crate::{admission::delay, auth::Caller};

/// How long a step's claim waits for the steps beside it. Released SDKs don't repeat it, so this outlasts the store's wait.
const WAIT_MAX: Duration = Duration::from_secs(4);
const POLL_MS: u32 = 50;
/// When to ask again about a step that only other code or an operator can let run.
const HELD_RETRY_AFTER_MS: u32 = 5000;

const PASSED: &str =
    "passed: this step has failed before and the handler went on to other steps, so it does not run now";
const STOPPED: &str = "stopped: an operator has stopped this request; `semel continue` lets it go on";

impl<L: Log> Claims<L> {
    /// Decides a step's claim. `until` ends its wait for another owner, if it asked for one.
    pub(super) async fn claim_step(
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
                || self.replica.repeats_itself(request, step)
                || !self.may_wait(*wait_end.get_or_insert(Instant::now() + WAIT_MAX))
            {
                return decided;
            }
            delay::announce(WAIT_MAX)?;
            sleep(Duration::from_millis(POLL_MS.into())).await;
        }
    }
}

impl<L: Log> Replica<L> {
    /// Whether a step's SDK repeats a claim that must wait. It gives its function no result while a claim is unanswered,
    /// so waiting here would keep the missing steps from being reached.
    fn repeats_itself(&self, claim: &ClaimRequest, step: &Target) -> bool {
        let call = claim.recovery.step_of.as_ref().and_then(|of| self.records.read().load(&of.target(step).record));
        call.is_some_and(|call| call.terms.progress().is_some_and(|progress| progress.supports.calls))
    }

    /// The answer to a step's claim, if the store has refused it for an obstacle.
    pub(super) fn obstacle_answer(
        &self,
        caller: &Caller,
        claim: &ClaimRequest,
        step: &Target,
        attempt_id: Uuid,
        refusal: &Refusal,
    ) -> Option<ClaimAnswer> {
        let (of, since) = (claim.recovery.step_of.as_ref()?, self.log.now());
        let held = |word, reason| {
            (Some(word), Found::Indeterminate { since, reason: Reason(reason), retry_after_ms: HELD_RETRY_AFTER_MS })
        };
        let (held, found) = match unpack_obstacle(refusal)? {
            Obstacle::Waits => (None, Found::InProgress { retry_after_ms: POLL_MS, since }),
            Obstacle::Diverged => held("diverged", self.divergence(caller, &of.target(step), Some(&step.id.operation))),
            Obstacle::Passed => held("passed", PASSED.to_owned()),
            Obstacle::Stopped => held("stopped", STOPPED.to_owned()),
            Obstacle::Moved | Obstacle::SkipsEffects => return None,
        };
        let index = refusal.index.unwrap_or_else(|| self.position());
        Some(ClaimAnswer { attempt_id, index, found, recovery: AnswerRecovery { held, ..AnswerRecovery::default() } })
    }

    /// Rewords the refusal of a request's completion, if an obstacle has caused it.
    pub(super) fn explain_obstacle(&self, caller: &Caller, request: &Target, refusal: Refusal) -> Refusal {
        match unpack_obstacle(&refusal) {
            Some(Obstacle::Diverged) => Refusal { detail: self.divergence(caller, request, None).into(), ..refusal },
            Some(Obstacle::Stopped) => Refusal { detail: STOPPED.into(), ..refusal },
            Some(Obstacle::Moved | Obstacle::Waits | Obstacle::Passed | Obstacle::SkipsEffects) | None => refusal,
        }
    }

    /// Says where an attempt has left the path: at the step `claimed`, or else at its end.
    fn divergence(&self, caller: &Caller, request: &Target, claimed: Option<&Operation>) -> String {
        let reached = claimed.map_or("its end".to_owned(), |name| format!("the step `{}`", name.as_str()));
        let missing = match self.missing_step(request).filter(|name| caller.allows(name)) {
            Some(name) if Some(&name) == claimed => format!("the step `{}` with another id", name.as_str()),
            Some(name) => format!("the step `{}`", name.as_str()),
            None => "another step".to_owned(),
        };
        format!(
            "diverged: the code reached {reached} without {missing}, which an earlier attempt has started; deploy code \
             that takes the same steps, or see `semel continue --help`"
        )
    }

    /// The name of the first recorded step that the request's attempt has not reached.
    fn missing_step(&self, request: &Target) -> Option<Operation> {
        let state = self.records.read();
        let step = path::missing(&state.load(&request.record)?.terms)?.within(&request.record.tenant);
        let head = state.load(&step)?;
        drop(state);
        Some(request.names.opened_id(&step, &head.id).ok()?.operation)
    }
}
