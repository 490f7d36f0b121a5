//! The last stage of a claim: turns its decision into the answer, with all that the caller may see decrypted.

use std::sync::Arc;

use semel_core::{
    id::{Time, Uuid},
    refusal::{Code, Refusal},
};
use semel_records::{
    data::{self, ExpiredReason, Feature, Grant, Head, Held, Phase, ReasonTag, StateWord, Stored},
    rules::{State, call::reads, restore::quarantine::shown_reason},
};

use super::{decide::Decided, prepare::kind, replays, seen::Seen};
use crate::{
    auth::Caller,
    service::{
        answer::{AnswerRecovery, Check, ClaimAnswer, Found, New, Reason, Replay},
        command::draft::Draft,
        identity::{former::identities, users::User},
        read::items,
        replica::{Replica, Target, log::Log},
        request::{Checkpoint, ClaimKind, ClaimRequest},
        view::{
            self,
            call::{held_call, is_promised, is_resumed, open_call, stored_call},
            obstacle::obstacle_answer,
            steps::{add_earlier_steps, step_id, wants_receipt_fence},
            waiting::waiting,
        },
    },
};

/// The lease shown to a worker that runs the optional steps of a completed request. It is never renewed.
const OPTIONAL_STEPS_LEASE_MS: u32 = 5000;

/// A claim that is to be answered, with the record that it went to.
pub(super) struct Reply<'a, L> {
    pub replica: &'a Replica<L>,
    pub seen: &'a Seen,
    pub caller: &'a Caller,
    pub request: &'a ClaimRequest,
    pub target: &'a Target,
}

impl<L: Log> Reply<'_, L> {
    /// Opens a decision for the caller.
    pub(super) async fn answer(
        self,
        attempt_id: Uuid,
        decided: Result<Decided, Refusal>,
    ) -> Result<ClaimAnswer, Refusal> {
        let Self { replica, caller, request, target, .. } = self;
        if let Err(refusal) = &decided
            && let Some(answer) = obstacle_answer(replica, caller, request, target, attempt_id, refusal)
        {
            return Ok(answer);
        }
        let is_plain = matches!(request.recovery.kind, ClaimKind::Key);
        if let Ok(Decided { answer, index, .. }) = &decided
            && (request.recovery.kind.call().is_some_and(|call| call.promises)
                || matches!(answer, data::ClaimAnswer::New { head, .. } if is_resumed(head) || !is_plain))
        {
            // The promise (R53), the earlier steps with their order (R54) and the finished items are read from this node's
            // state. A follower that is behind would leave some out.
            let caught_up = replica.catch_up(*index).await;
            caught_up.map_err(|refusal| Refusal { attempt_id: Some(attempt_id), ..refusal })?;
        }
        let is_held = matches!(decided, Ok(Decided { answer: data::ClaimAnswer::Indeterminate { .. }, .. }));
        let held = if is_held { Box::pin(self.held_because()).await } else { None };
        let finished = match (&decided, &request.recovery.kind) {
            (Ok(Decided { answer: data::ClaimAnswer::New { head, .. }, .. }), ClaimKind::Each(_, Some(after))) => {
                Some(Box::new(Box::pin(items::finished(replica, target, head, *after)).await?))
            }
            _ => None,
        };
        let answer = decided.and_then(|Decided { index, now, mut answer }| {
            let recovery = AnswerRecovery { finished, ..self.recovery(&mut answer, held)? };
            Ok(ClaimAnswer { attempt_id, index, recovery, found: self.found(now, answer)? })
        });
        answer.map_err(|refusal| match refusal.code {
            // One body, wherever it was found out.
            Code::Unauthenticated => refusal,
            _ => Refusal { attempt_id: Some(attempt_id), ..refusal },
        })
    }

    /// What the answer says about other attempts. It also takes out of `answer` what belongs to another user (R39).
    fn recovery(&self, answer: &mut data::ClaimAnswer, held: Option<Held>) -> Result<AnswerRecovery, Refusal> {
        let Self { replica, caller, request, target, .. } = *self;
        let (named, id) = (&request.record, &target.id);
        let is_moved = (&named.principal, &named.operation, &named.key) != (&id.principal, &id.operation, &id.key);
        let is_other_user = is_moved && User::of(request).is_other(id.principal.as_str());
        let may_see = || !is_other_user && caller.allows(&id.operation);
        let record = (is_moved && may_see()).then(|| Box::new(id.clone()));
        let mut recovery = AnswerRecovery { record, ..AnswerRecovery::default() };
        if request.recovery.kind.call().is_some_and(|call| call.promises)
            && matches!(answer, data::ClaimAnswer::InProgress { .. } | data::ClaimAnswer::Indeterminate { .. })
            && is_promised(replica, target)
        {
            recovery.feature_level = Some(Feature::CallProgress.level());
        }
        if matches!(answer, data::ClaimAnswer::InProgress { .. } | data::ClaimAnswer::Indeterminate { .. })
            && request.recovery.kind.call().is_some_and(|call| call.supports.later)
            && may_see()
        {
            recovery.waiting = waiting(replica, caller, target);
        }
        if matches!(answer, data::ClaimAnswer::InProgress { .. } | data::ClaimAnswer::Indeterminate { .. })
            && request.recovery.kind.call().is_some()
            && may_see()
        {
            recovery.open_call = open_call(replica, target);
        }
        match answer {
            data::ClaimAnswer::Completed(replay) if is_other_user => {
                *answer = data::ClaimAnswer::Conflict { state: StateWord::Completed, since: replay.completed_at };
            }
            data::ClaimAnswer::Indeterminate { reason, .. } if is_other_user => reason.text = None,
            data::ClaimAnswer::Indeterminate { .. } if !is_moved || request.recovery.follows_answer() => {
                recovery.held = held.and_then(Held::word);
                if let Some(Held::Step(step)) = held {
                    recovery.step = step_id(replica, caller, target, step).map(Box::new);
                }
            }
            data::ClaimAnswer::InProgress { .. }
                if request.recovery.kind.call().is_some_and(|call| call.supports.calls) && !is_other_user =>
            {
                recovery.held = held_call(replica, target);
            }
            data::ClaimAnswer::Cancelled { .. } => recovery.is_cancelled = true,
            data::ClaimAnswer::New { head, repeated } => {
                self.add_grant(&mut recovery, head, *repeated, is_other_user)?;
            }
            _ => {}
        }
        Ok(recovery)
    }

    /// Adds what a granted attempt needs to run.
    fn add_grant(
        &self,
        recovery: &mut AnswerRecovery,
        head: &Head,
        repeated: bool,
        is_other_user: bool,
    ) -> Result<(), Refusal> {
        let Self { replica, caller, request, target, .. } = *self;
        let grant = grant_of(head)?;
        recovery.nested = repeated && request.recovery.within == Some(grant.attempt_id);
        recovery.on_failure = head.terms.recovery.map(|recovery| recovery.on_failure);
        recovery.has_steps = request.recovery.kind.has_steps();
        if recovery.has_steps {
            recovery.is_durable = request.recovery.kind.call().is_some();
            recovery.follows_path = true;
            add_earlier_steps(replica, caller, target, head, recovery);
        }
        if recovery.is_durable && head.terms.progress().is_some() {
            recovery.feature_level = Some(Feature::CallProgress.level());
            if is_resumed(head) && !is_other_user && caller.allows(&target.id.operation) {
                recovery.stored = Some(stored_call(replica, caller, target, head)?.into());
            }
        }
        if recovery.is_durable && !recovery.nested {
            self.add_replays(recovery, head)?;
        }
        if request.recovery.kind.step().is_some() {
            recovery.check = Check::of(&*replica.records.read(), head);
            recovery.wants_receipt_fence = wants_receipt_fence(&head.terms);
        }
        recovery.recovering = grant.begun_before;
        recovery.items = head.terms.items().map(|items| (*items, items.pause_ms(1, replica.log.now())));
        // The step couldn't count an item that a restore has lost, so its outcome is not taken.
        recovery.proof =
            (!recovery.nested && !request.recovery.is_item()).then(|| target.names.proof(request, grant.fence()));
        recovery.nested |= matches!(head.stored, Stored::Completed(..));
        Ok(())
    }

    /// Adds what spares the steps of a call their claims (R46, R92 and R93).
    fn add_replays(&self, recovery: &mut AnswerRecovery, head: &Head) -> Result<(), Refusal> {
        let Self { replica, caller, request, target, .. } = *self;
        let (replays, offers_reads) = {
            let state = &*replica.records.read();
            (
                request.recovery.kind.call().is_some_and(|call| call.replays)
                    && Feature::Replays.is_on(state.globals()),
                reads::are_offered(state, head),
            )
        };
        recovery.takes_reached = replays;
        // An attempt can tell a new read from a finished one only if it knows every earlier step.
        let knows_steps = replays && recovery.stored.as_ref().is_some_and(|stored| !stored.may_lack_steps);
        recovery.takes_reads = offers_reads && (knows_steps || !grant_of(head)?.begun_before);
        if let Some(stored) = recovery.stored.as_mut().filter(|_| replays) {
            replays::add(replica, caller, target, stored)?;
            stored.open_reads.retain(|_| recovery.takes_reads);
        }
        Ok(())
    }

    /// Why the claim's `on_failure` did not let it take the record over.
    async fn held_because(&self) -> Option<Held> {
        let Self { replica, caller, request, target, .. } = *self;
        let (named, identities) = identities(replica, caller, request).await.ok()?;
        // A step's own settings explain its hold, without its call and its check.
        let kind = match kind(replica, caller, request, &named).ok()? {
            data::Kind::Step(..) | data::Kind::Link(..) => data::Kind::Key,
            kind => kind,
        };
        let mut claim = Draft::of(&named, identities, request, None, None).with_kind(kind);
        claim.address(caller, target);
        claim.held_because(&*replica.records.read()).filter(|_| request.on_lapse.is_none())
    }

    fn found(&self, now: Time, answer: data::ClaimAnswer) -> Result<Found, Refusal> {
        let Self { replica, seen, caller, target, .. } = *self;
        let Target { names, record, .. } = target;
        let retry_after_ms = |ms: u64| u32::try_from(ms).unwrap_or(u32::MAX);
        Ok(match answer {
            data::ClaimAnswer::New { head, repeated } => Found::New(Box::new(granted(target, &head, repeated, now)?)),
            // The API reports a cancelled key as expired, and `is_cancelled` replaces this reason.
            data::ClaimAnswer::Cancelled { until } => {
                Found::Expired { reason: ExpiredReason::Forgotten, completed_at: None, evidence_until: Some(until) }
            }
            data::ClaimAnswer::InProgress { retry_after_ms: ms, since } => {
                Found::InProgress { retry_after_ms: retry_after_ms(ms), since }
            }
            data::ClaimAnswer::Conflict { state, since } => {
                seen.conflict(target.id.clone(), now, caller.actor(None));
                Found::Conflict { state, since }
            }
            data::ClaimAnswer::Indeterminate { since, reason, retry_after_ms: ms } => {
                seen.blocked(&target.id);
                if reason.tag == ReasonTag::Restored {
                    seen.count_quarantined();
                }
                let state = replica.records.read();
                let shown = state.load(record).and_then(|head| shown_reason(&*state, &head, now));
                drop(state);
                let tag = shown.filter(|tag| *tag == ReasonTag::Restored && reason.tag == ReasonTag::LeaseLapsed);
                let reason = view::reason(names, record, tag.unwrap_or(reason.tag), reason.text.as_ref())?;
                Found::Indeterminate { since, reason: Reason(reason), retry_after_ms: retry_after_ms(ms) }
            }
            data::ClaimAnswer::Completed(replay) => Found::Completed(Box::new(replayed(target, &replay, now)?)),
            data::ClaimAnswer::Expired { reason, completed_at, evidence_until } => {
                Found::Expired { reason, completed_at, evidence_until }
            }
        })
    }
}

fn grant_of(head: &Head) -> Result<&Arc<Grant>, Refusal> {
    head.grant().ok_or_else(|| Refusal::new(Code::Internal, "the claim was not recorded"))
}

fn granted(target: &Target, head: &Head, repeated: bool, now: Time) -> Result<New, Refusal> {
    let grant = grant_of(head)?;
    let Target { names, record, id, .. } = target;
    let checkpoint: Option<Checkpoint> =
        grant.checkpoint.as_ref().map(|point| view::checkpoint(names, record, point)).transpose()?;
    let (phase, lease_ms, lease_deadline) = match head.stored {
        Stored::Completed(..) => (Phase::Begun, OPTIONAL_STEPS_LEASE_MS, now.plus_ms(OPTIONAL_STEPS_LEASE_MS.into())),
        _ => (if grant.begun.is_some() { Phase::Begun } else { Phase::Staged }, grant.lease_ms, grant.deadline),
    };
    Ok(New {
        fence: grant.fence(),
        attempt: grant.attempt,
        phase,
        version: head.version,
        repeated,
        lease_ms,
        lease_deadline,
        downstream_key: names.downstream_key(id),
        checkpoint,
    })
}

fn replayed(target: &Target, replay: &data::Replay, now: Time) -> Result<Replay, Refusal> {
    let outcome = view::outcome(&target.names, &target.record, &replay.outcome, replay.sealed_body())?;
    let stale = outcome.valid_until.is_some_and(|until| now >= until);
    Ok(Replay { stale, outcome, completed_at: replay.completed_at })
}
