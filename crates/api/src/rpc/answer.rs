//! Converts the service's answers into protobuf messages, for both gRPC and HTTP.

use prost_types::Timestamp;
use semel_core::{
    fingerprint::Fingerprint,
    id::{RecordId, Time},
    refusal::Refusal,
};
use semel_proto::v1;
use semel_records::data::{
    ATTEMPTS_MAX_DEFAULT, ExpiredClaims, LapseRule, LowEntropyKeys, OnFailure, Overrides, Oversize, Phase, Policy,
    RecoveryPolicy, StateWord, WHILE_OPEN,
};

use crate::{
    auth::Permissions,
    service::{
        answer::{Activity, CANCELLED, OpenKeysAnswer, RecordRecovery, Step, Waiting, *},
        cancel::key_status::{KeyState, StatusAnswer},
        durable::{due::DueAnswer, wake::WakeAnswer},
        request::{Checkpoint, OwnerKind},
    },
};

/// A time as the schema carries it.
pub(crate) fn time(time: Time) -> Timestamp {
    let seconds = i64::try_from(time.0 / 1000).unwrap_or(i64::MAX);
    let nanos = i32::try_from(time.0 % 1000 * 1_000_000).expect("less than a second in nanoseconds fits an i32");
    Timestamp { seconds, nanos }
}

fn state(word: StateWord) -> v1::State {
    match word {
        StateWord::Absent => v1::State::Absent,
        StateWord::InProgress => v1::State::InProgress,
        StateWord::Indeterminate => v1::State::Indeterminate,
        StateWord::Completed => v1::State::Completed,
        StateWord::Expired => v1::State::Expired,
    }
}

fn phase(phase: Phase) -> i32 {
    match phase {
        Phase::Staged => v1::Phase::Staged.into(),
        Phase::Begun => v1::Phase::Begun.into(),
    }
}

fn on_lapse(rule: LapseRule) -> i32 {
    match rule {
        LapseRule::Hold => v1::OnLapse::Hold.into(),
        LapseRule::Retake => v1::OnLapse::Retake.into(),
    }
}

fn on_failure(method: OnFailure) -> i32 {
    match method {
        OnFailure::Hold => v1::OnFailure::Hold.into(),
        OnFailure::Resend => v1::OnFailure::Resend.into(),
        OnFailure::Retry => v1::OnFailure::Retry.into(),
        OnFailure::Receipt => v1::OnFailure::Receipt.into(),
    }
}

fn fingerprint(own: Fingerprint) -> v1::Fingerprint {
    v1::Fingerprint { scheme: own.scheme(), digest: own.digest().to_vec().into() }
}

fn checkpoint(point: Checkpoint) -> v1::CheckpointData {
    v1::CheckpointData { name: point.name.as_str().to_owned(), data: point.data.0 }
}

impl From<Outcome> for v1::Outcome {
    fn from(outcome: Outcome) -> Self {
        v1::Outcome {
            status: Some(outcome.status),
            headers: outcome.headers.as_map().clone(),
            content_type: outcome.content_type,
            not_stored: outcome.body.is_none(),
            body: outcome.body.map(|body| body.0),
            valid_until: outcome.valid_until.map(time),
        }
    }
}

impl From<ClaimAnswer> for v1::ClaimAnswer {
    fn from(claim: ClaimAnswer) -> Self {
        let mut m = v1::ClaimAnswer {
            attempt_id: claim.attempt_id.hyphenated(),
            index: claim.index.0,
            on_failure: claim.recovery.on_failure.map(on_failure),
            recovering: claim.recovery.on_failure.map(|_| claim.recovery.recovering),
            record: claim.recovery.record.map(|id| (*id).into()),
            nested: claim.recovery.nested.then_some(true),
            held: claim.recovery.held.map(str::to_owned),
            proof: claim.recovery.proof,
            steps: claim.recovery.has_steps.then_some(true),
            step: claim.recovery.step.map(|id| Box::new((*id).into())),
            earlier_steps: claim.recovery.earlier_steps.into_iter().map(Into::into).collect(),
            wants_receipt_fence: claim.recovery.wants_receipt_fence.then_some(true),
            durable: claim.recovery.is_durable.then_some(true),
            follows_path: claim.recovery.follows_path.then_some(true),
            takes_reads: claim.recovery.takes_reads.then_some(true),
            takes_reached: claim.recovery.takes_reached.then_some(true),
            feature_level: claim.recovery.feature_level,
            items: claim.recovery.items.map(|(items, pause_ms)| {
                let finished = *claim.recovery.finished.unwrap_or_default();
                v1::Items {
                    done: items.done,
                    declined: items.declined,
                    open: items.open,
                    pause_ms: u32::try_from(pause_ms).unwrap_or(u32::MAX),
                    accepted: items.is_accepted.then_some(true),
                    finished: finished.keys,
                    cursor: finished.cursor.map(|place| place.to_string()),
                }
            }),
            step_items: Vec::from_iter(
                claim.recovery.step_items.into_iter().map(|(step, (done, declined))| v1::StepItems {
                    step,
                    done,
                    declined,
                }),
            ),
            check: claim.recovery.check.map(|it| v1::Check { settles_in_ms: it.settles_in_ms, may_send: it.may_send }),
            waiting: claim.recovery.waiting.map(|waiting| Box::new((*waiting).into())),
            activity: claim.recovery.open_call.map(|call| call.activity.as_str().to_owned()),
            accepted: claim.recovery.open_call.and_then(|call| call.is_accepted.then_some(true)),
            ..v1::ClaimAnswer::default()
        };
        if let Some(stored) = claim.recovery.stored {
            (m.kept_request, m.context, m.traceparent) = (stored.arguments, stored.context, stored.traceparent);
            m.order = stored.order.into_iter().map(Into::into).collect();
            m.begun_steps = stored.begun_steps.into_iter().map(Into::into).collect();
            let replay = |(id, outcome): (RecordId, Outcome)| v1::StepReplay {
                record: Some(id.into()),
                outcome: Some(outcome.into()),
            };
            m.results = stored.results.into_iter().map(replay).collect();
            m.open_reads = stored.open_reads.into_iter().map(Into::into).collect();
            m.may_lack_steps = stored.may_lack_steps.then_some(true);
        }
        match claim.found {
            Found::New(new) => grant(&mut m, *new),
            Found::InProgress { retry_after_ms, since } => {
                m.set_answer(v1::Answer::InProgress);
                m.retry_after_ms = claim.recovery.open_call.and_then(|call| call.due_in_ms).or(Some(retry_after_ms));
                m.since = Some(time(since));
            }
            Found::Completed(replay) => {
                m.set_answer(v1::Answer::Completed);
                m.replayed = Some(true);
                m.stale = Some(replay.stale);
                m.not_stored = Some(replay.outcome.body.is_none());
                m.completed_at = Some(time(replay.completed_at));
                m.outcome = Some(replay.outcome.into());
            }
            Found::Conflict { state: found, since } => {
                m.set_answer(v1::Answer::Conflict);
                m.set_state(state(found));
                m.since = Some(time(since));
            }
            Found::Indeterminate { since, reason, retry_after_ms } => {
                m.set_answer(v1::Answer::Indeterminate);
                m.since = Some(time(since));
                m.reason = Some(reason.0);
                m.retry_after_ms = Some(retry_after_ms);
            }
            Found::Expired { reason, completed_at, evidence_until } => {
                m.set_answer(v1::Answer::Expired);
                m.reason = Some(if claim.recovery.is_cancelled { CANCELLED } else { reason.as_str() }.to_owned());
                m.completed_at = completed_at.map(time);
                m.evidence_until = evidence_until.map(time);
            }
        }
        m
    }
}

fn grant(m: &mut v1::ClaimAnswer, new: New) {
    m.set_answer(v1::Answer::New);
    m.fence = Some(new.fence.0);
    m.attempt = Some(new.attempt);
    m.phase = Some(phase(new.phase));
    m.version = Some(new.version.0);
    m.repeated = Some(new.repeated);
    m.lease_ms = Some(new.lease_ms);
    m.lease_deadline = Some(time(new.lease_deadline));
    m.downstream_key = Some(new.downstream_key);
    m.checkpoint = new.checkpoint.map(checkpoint);
}

impl From<OwnerAnswer> for v1::OwnerAnswer {
    fn from(answer: OwnerAnswer) -> Self {
        v1::OwnerAnswer {
            state: state(answer.state).into(),
            phase: answer.phase.map(phase),
            lease_ms: answer.lease_ms,
            lease_deadline: answer.lease_deadline.map(time),
            version: answer.version.map(|version| version.0),
            held: answer.held.map(str::to_owned),
            waiting: answer.waiting.map(|waiting| Box::new((*waiting).into())),
            activity: answer.open_call.map(|call| call.activity.as_str().to_owned()),
            accepted: answer.open_call.and_then(|call| call.is_accepted.then_some(true)),
            retry_after_ms: answer.open_call.and_then(|call| call.due_in_ms),
            index: answer.index.0,
        }
    }
}

impl From<Record> for v1::Record {
    fn from(record: Record) -> Self {
        let RecordRecovery {
            service,
            outlook,
            has_kept_request,
            kept_request,
            resend_ms_left,
            has_steps,
            steps,
            step_of,
            request_labels,
            step_count,
            wants_receipt_fence,
            is_durable,
            has_asked: _,
            items: _,
            outer_call,
            held,
            lapses,
            failing_ms: _,
            waiting,
            freeing,
            triage,
        } = record.recovery;
        let failed = outlook.filter(|_| record.state == StateWord::Indeterminate);
        v1::Record {
            record: Some(record.id.into()),
            state: state(record.state).into(),
            version: record.version.0,
            fence: record.fence.0,
            attempt: record.attempt,
            phase: record.phase.map(phase),
            attempt_id: Some(record.attempt_id.hyphenated()),
            fingerprints: record.fingerprints.into_iter().map(fingerprint).collect(),
            lease_deadline: record.lease_deadline.map(time),
            since: Some(time(record.since)),
            reason: record.reason.map(|reason| reason.0),
            checkpoint: record.checkpoint.map(checkpoint),
            labels: record.labels.as_map().clone(),
            outcome: record.outcome.map(Into::into),
            outcome_kind: record.outcome_kind.map(|kind| kind.as_str().to_owned()),
            completed_at: record.completed_at.map(time),
            replay_until: record.replay_until.map(time),
            evidence_until: record.evidence_until.map(time),
            downstream_key: record.downstream_key,
            investigation: record
                .investigation
                .map(|own| v1::Investigation { actor: own.actor, deadline: Some(time(own.deadline)) }),
            check_again_at: record.check_again_at.map(time),
            on_lapse: record.on_lapse.map(on_lapse),
            index: record.index.0,
            service,
            on_failure: outlook.map(|outlook| on_failure(outlook.on_failure)),
            next: failed.map(|outlook| outlook.runs_at.map_or(v1::Next::Resolve, |_| v1::Next::Retry).into()),
            next_at: failed.and_then(|outlook| outlook.runs_at).filter(|at| *at < WHILE_OPEN).map(time),
            resend_until: outlook.and_then(|outlook| outlook.resend_until).map(time),
            has_kept_request: has_kept_request.then_some(true),
            kept_request: kept_request.map(|text| String::from_utf8_lossy(&text.0).into_owned()),
            resend_ms_left: resend_ms_left.map(|ms| u32::try_from(ms).unwrap_or(u32::MAX)),
            has_steps: has_steps.then_some(true),
            steps: steps.into_iter().map(Into::into).collect(),
            step_of: step_of.map(Into::into),
            outer_call: outer_call.map(Into::into),
            request_labels: request_labels.as_map().clone(),
            step_count,
            may_act_from: freeing.may_act_from.map(time),
            may_act_until: freeing.may_act_until.map(time),
            refuses_no_effect: freeing.refuses_no_effect.then_some(true),
            wants_receipt_fence: wants_receipt_fence.then_some(true),
            durable: is_durable.then_some(true),
            held: held.map(str::to_owned),
            lapses,
            waiting: waiting.map(Into::into),
            waits_for: triage.waits_for.map(|who| who.as_str().to_owned()),
            fails_after_verdict: triage.fails_after_verdict.then_some(true),
            actions: triage.actions.iter().map(|action| action.as_str().to_owned()).collect(),
        }
    }
}

impl From<Waiting> for v1::Waiting {
    fn from(Waiting { until, steps, data }: Waiting) -> Self {
        let data = data.map(|text| String::from_utf8_lossy(&text.0).into_owned());
        Self { until: Some(time(until)), steps: steps.into_iter().map(Into::into).collect(), data }
    }
}

impl From<WakeAnswer> for v1::WakeAnswer {
    fn from(WakeAnswer(woken): WakeAnswer) -> Self {
        Self { woken }
    }
}

impl From<Step> for v1::Step {
    fn from(step: Step) -> Self {
        let needs_person = step.record.recovery.has_asked.then_some(true);
        let v1::Record {
            record,
            state,
            on_failure,
            next,
            reason,
            waits_for,
            actions,
            downstream_key,
            labels,
            outcome_kind,
            ..
        } = step.record.into();
        let (optional, downstream_key) = (step.is_optional, Some(downstream_key));
        Self {
            record,
            state,
            optional,
            on_failure,
            next,
            reason,
            waits_for,
            actions,
            downstream_key,
            labels,
            call: step.call.map(Into::into),
            needs_person,
            outcome_kind,
        }
    }
}

impl From<OpenKeysAnswer> for v1::OpenKeysAnswer {
    fn from(OpenKeysAnswer { open, index }: OpenKeysAnswer) -> Self {
        Self { open, index: index.0 }
    }
}

impl From<DueAnswer> for v1::DueAnswer {
    fn from(DueAnswer { records, now, index }: DueAnswer) -> Self {
        Self { records: records.into_iter().map(Into::into).collect(), time: Some(time(now)), index: index.0 }
    }
}

impl From<StatusAnswer> for v1::StatusAnswer {
    fn from(StatusAnswer { state, record, index }: StatusAnswer) -> Self {
        let state = match state {
            KeyState::NotStarted => v1::KeyState::NotStarted,
            KeyState::InProgress => v1::KeyState::InProgress,
            KeyState::Indeterminate => v1::KeyState::Indeterminate,
            KeyState::Completed => v1::KeyState::Completed,
            KeyState::Cancelled => v1::KeyState::Cancelled,
        };
        let open_call = record.as_ref().filter(|it| it.recovery.is_durable && it.completed_at.is_none());
        let activity = open_call.map(|call| {
            Activity::of(call.state, call.recovery.held.is_some(), call.recovery.waiting.is_some()).as_str()
        });
        Self {
            state: state.into(),
            record: record.map(Into::into),
            index: index.0,
            activity: activity.map(str::to_owned),
        }
    }
}

/// The message of one item's answer.
pub(crate) fn item(answer: Result<ItemAnswer, Refusal>) -> v1::ItemAnswer {
    use v1::item_answer::Answer as Wire;
    let answer = match answer {
        Ok(ItemAnswer::Claim(claim)) => Wire::Claim(claim.into()),
        Ok(ItemAnswer::Get(record)) => Wire::Get((*record).into()),
        Ok(ItemAnswer::Owner(kind, owner)) => match kind {
            OwnerKind::Begin => Wire::Begin(owner.into()),
            OwnerKind::Renew => Wire::Renew(owner.into()),
            OwnerKind::Checkpoint => Wire::Checkpoint(owner.into()),
            OwnerKind::Complete => Wire::Complete(owner.into()),
            OwnerKind::Release => Wire::Release(owner.into()),
            OwnerKind::Suspend => Wire::Suspend(owner.into()),
        },
        Err(refusal) => Wire::Refused(refusal.into()),
    };
    v1::ItemAnswer { answer: Some(answer) }
}

impl From<BatchAnswer> for v1::BatchAnswer {
    fn from(batch: BatchAnswer) -> Self {
        v1::BatchAnswer { items: batch.items.into_iter().map(item).collect(), index: batch.index.0 }
    }
}

impl From<ListAnswer> for v1::ListAnswer {
    fn from(page: ListAnswer) -> Self {
        let records = page.records.into_iter().map(Into::into).collect();
        let in_quarantine = page.is_in_quarantine.then_some(true);
        let gap_start = page.gap_start.map(time);
        v1::ListAnswer {
            records,
            cursor: page.cursor,
            index: page.index.0,
            in_quarantine,
            gap_start,
            held_requests: page.held_requests,
        }
    }
}

impl From<HistoryAnswer> for v1::HistoryAnswer {
    fn from(page: HistoryAnswer) -> Self {
        let event = |event: HistoryEvent| v1::HistoryEvent {
            at: Some(time(event.at)),
            index: event.index.0,
            kind: history_kind(event.kind).into(),
            actor: event.actor,
            fence: event.fence.map(|fence| fence.0),
            detail: event.detail,
        };
        let events = page.events.into_iter().map(event).collect();
        v1::HistoryAnswer { events, cursor: page.cursor, index: page.index.0 }
    }
}

/// A kind by its word. The schema knows all of [`HISTORY_KINDS`]; a test holds it to that.
fn history_kind(word: &str) -> v1::HistoryKind {
    let name = format!("HISTORY_KIND_{}", word.to_ascii_uppercase());
    v1::HistoryKind::from_str_name(&name).unwrap_or(v1::HistoryKind::Unspecified)
}

impl From<WatchAnswer> for v1::WatchAnswer {
    fn from(change: WatchAnswer) -> Self {
        let index = change.index.0;
        let gone = |(id, now): (RecordId, StateWord)| v1::WatchGone {
            record: Some(id.into()),
            state: state(now).into(),
            index,
        };
        v1::WatchAnswer {
            index,
            reset: change.reset,
            indeterminate: change.indeterminate.into_iter().map(Into::into).collect(),
            gone: change.gone.into_iter().map(gone).collect(),
            more: change.more,
        }
    }
}

fn oversize(own: Oversize) -> i32 {
    match own {
        Oversize::Reject => v1::Oversize::Reject.into(),
        Oversize::DigestOnly => v1::Oversize::DigestOnly.into(),
    }
}

fn expired_claims(own: ExpiredClaims) -> i32 {
    match own {
        ExpiredClaims::Reject => v1::ExpiredClaims::Reject.into(),
        ExpiredClaims::RunAsNew => v1::ExpiredClaims::RunAsNew.into(),
    }
}

fn low_entropy_keys(own: LowEntropyKeys) -> i32 {
    match own {
        LowEntropyKeys::Allow => v1::LowEntropyKeys::Allow.into(),
        LowEntropyKeys::Warn => v1::LowEntropyKeys::Warn.into(),
        LowEntropyKeys::Refuse => v1::LowEntropyKeys::Refuse.into(),
    }
}

fn effective(policy: Policy, recovery: RecoveryPolicy) -> v1::Policy {
    v1::Policy {
        lease_ms_default: Some(policy.lease_ms_default),
        lease_ms_max: Some(policy.lease_ms_max),
        wait_ms_max: Some(policy.wait_ms_max),
        on_lapse: Some(on_lapse(policy.on_lapse)),
        replay_s: Some(policy.replay_s),
        evidence_s: Some(policy.evidence_s),
        outcome_bytes_max: Some(policy.outcome_bytes_max),
        oversize: Some(oversize(policy.oversize)),
        expired_claims: Some(expired_claims(policy.expired_claims)),
        records_max: policy.records_max,
        bytes_max: policy.bytes_max,
        indeterminate_max: policy.indeterminate_max,
        claims_per_s: policy.claims_per_s,
        key_bytes_min: Some(policy.key_bytes_min),
        replay_s_max: Some(policy.replay_s_max),
        evidence_s_max: Some(policy.evidence_s_max),
        checkpoint_bytes_max: Some(policy.checkpoint_bytes_max),
        effect_ms_max: Some(policy.effect_ms_max),
        low_entropy_keys: Some(low_entropy_keys(policy.low_entropy_keys)),
        on_failure: recovery.on_failure.map(on_failure),
        resend_for_s: recovery.resend_for_s,
        attempts_max: recovery.attempts_max.or(recovery.on_failure.and(Some(ATTEMPTS_MAX_DEFAULT))),
        key_time: recovery.key_time,
    }
}

fn overrides(own: Overrides, recovery: RecoveryPolicy) -> v1::Policy {
    v1::Policy {
        lease_ms_default: own.lease_ms_default,
        lease_ms_max: own.lease_ms_max,
        wait_ms_max: own.wait_ms_max,
        on_lapse: own.on_lapse.map(on_lapse),
        replay_s: own.replay_s,
        evidence_s: own.evidence_s,
        outcome_bytes_max: own.outcome_bytes_max,
        oversize: own.oversize.map(oversize),
        expired_claims: own.expired_claims.map(expired_claims),
        records_max: own.records_max,
        bytes_max: own.bytes_max,
        indeterminate_max: own.indeterminate_max,
        claims_per_s: own.claims_per_s,
        key_bytes_min: own.key_bytes_min,
        replay_s_max: own.replay_s_max,
        evidence_s_max: own.evidence_s_max,
        checkpoint_bytes_max: own.checkpoint_bytes_max,
        effect_ms_max: own.effect_ms_max,
        low_entropy_keys: own.low_entropy_keys.map(low_entropy_keys),
        on_failure: recovery.on_failure.map(on_failure),
        resend_for_s: recovery.resend_for_s,
        attempts_max: recovery.attempts_max,
        key_time: recovery.key_time,
    }
}

impl From<PolicyAnswer> for v1::PolicyAnswer {
    fn from(answer: PolicyAnswer) -> Self {
        v1::PolicyAnswer {
            policy: Some(effective(answer.policy, answer.recovery)),
            overrides: Some(overrides(answer.overrides, answer.recovery_overrides)),
            index: answer.index.0,
        }
    }
}

fn words(permissions: Permissions) -> Vec<String> {
    permissions.words().map(str::to_owned).collect()
}

impl From<TokenAnswer> for v1::TokenAnswer {
    fn from(TokenAnswer { info, token, index }: TokenAnswer) -> Self {
        v1::TokenAnswer {
            token_id: info.token_id,
            token: token.map(|token| token.reveal()),
            tenant: info.tenant.map(|tenant| tenant.as_str().to_owned()),
            permissions: words(info.permissions),
            operations: info.operations,
            expires_at: info.expires_at.map(time),
            revoked_at: info.revoked_at.map(time),
            index: index.0,
        }
    }
}

impl From<TokenInfo> for v1::TokenInfo {
    fn from(info: TokenInfo) -> Self {
        v1::TokenInfo {
            token_id: info.token_id,
            tenant: info.tenant.map(|tenant| tenant.as_str().to_owned()),
            permissions: words(info.permissions),
            operations: info.operations,
            note: info.note,
            created_by: info.created_by,
            created_at: Some(time(info.created_at)),
            expires_at: info.expires_at.map(time),
            revoked_at: info.revoked_at.map(time),
            state: info.state.to_owned(),
        }
    }
}

impl From<ListTokensAnswer> for v1::ListTokensAnswer {
    fn from(answer: ListTokensAnswer) -> Self {
        let tokens = answer.tokens.into_iter().map(Into::into).collect();
        v1::ListTokensAnswer { tokens, cursor: answer.cursor, index: answer.index.0 }
    }
}
