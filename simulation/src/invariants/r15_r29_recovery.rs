//! R15 to R29: whatever the store allows after a failure or a renaming, an order takes effect at most once, its jobs
//! never overlap, its key is freed only if it had no effect, and its reported outcome is kept. Effects come from the
//! books in [`crate::orders`]. The log only says when and how a key was granted, freed or reported on.

use std::collections::{BTreeMap, BTreeSet};

use semel_core::refusal::Code;
use semel_records::{
    codec::Logged,
    data::{Answer, Applied, ClaimAnswer, Command, OnFailure, OwnerAction, Patch, RecordRef, StateWord},
};

use super::{Broken, Checked, Evidence, Names, changed, granted, granted_head};
use crate::{
    log::Step,
    orders::{
        ATTEMPTS_MAX, CLICK, CLOCK_SLACK_MS, EVIDENCE_MS, FORGED_FENCE, Kind, NEW_SCHEME, OLD_SCHEME, Order, Part,
        Request, TENANT, covered, new_name,
    },
};

/// After this many failed attempts, the next starts at least [`BACKOFF_MS`] after the last.
const FAILURES_BEFORE_BACKOFF: usize = 4;
const BACKOFF_MS: u64 = 250;

/// The commands about one order, with those that affect all orders.
type Timeline<'a> = [(&'a Logged, &'a Applied, &'a Step)];
/// The number of the broken invariant, and how it shows.
type Judged = Result<(), (&'static str, String)>;

pub fn check(evidence: &Evidence, names: &Names) -> Checked {
    gaps_cover_lost_writes(evidence)?;
    let mut by_record: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let mut released = BTreeSet::new();
    for entry @ (command, applied, _) in evidence.commands() {
        let is_relevant = match command.command() {
            Command::Restored(..) | Command::Moved(..) | Command::QuarantineEnded(_) => true,
            Command::PolicySet(set, _) => set.tenant.as_str() == TENANT,
            // A repeated release gets the same answer, but frees nothing.
            Command::Owner(owner, _) if frees(applied) => is_recovery(command) && released.insert(owner.fence.0),
            _ => is_recovery(command),
        };
        let is_stale = applied.answer.as_ref().is_err_and(|refusal| refusal.code == Code::StaleFence);
        if is_relevant && (applied.answer.is_ok() || (is_stale && is_report(command))) {
            by_record.entry(command.record()).or_default().push(entry);
        }
    }
    let shared = by_record.remove(&None).unwrap_or_default();
    // A request with steps has no effect of its own.
    for (name, order) in evidence.orders.iter().filter(|(_, order)| order.part != Part::Request) {
        let mut timeline = by_record.remove(&names.record(name)).unwrap_or_default();
        let renamed = names.record(&new_name(name));
        timeline.extend(by_record.remove(&renamed).unwrap_or_default());
        timeline.extend(&shared);
        timeline.sort_by_key(|(_, applied, _)| applied.index);
        let has_other_names = order.is_renamed || name.operation == CLICK;
        let end = restore_voids_at(evidence, order, has_other_names, &timeline).min(forgotten_at(order, &timeline));
        timeline.retain(|(_, applied, _)| applied.index.0 < end);
        let mut order = order.clone();
        order.requests.retain(|request| request.position < end);
        freed_without_effect(&order, &timeline)
            .and_then(|()| outcome_kept(evidence, &order, &timeline))
            .and_then(|()| one_record(evidence, &order, &timeline, renamed))
            .and_then(|()| one_effect(&order))
            .and_then(|()| no_overlap(&order, evidence))
            .and_then(|()| lost_window(evidence, &order, &timeline))
            .and_then(|()| policy_window(&order, &timeline, names.record(name)))
            .and_then(|()| attempts(&order, &timeline))
            .map_err(|(what, detail)| Broken::of(what, Some(name), detail))?;
    }
    Ok(())
}

/// R21: a gap ends no earlier than the last write that it has lost.
fn gaps_cover_lost_writes(evidence: &Evidence) -> Checked {
    let mut last_write = 0;
    for (command, applied, step) in evidence.commands() {
        if let Some(restored) = command.admin_command().as_ref().and_then(Command::restored)
            && restored.gap_end.unwrap_or(applied.now).0 + CLOCK_SLACK_MS < last_write
        {
            let detail = format!("the gap of the restore at position {} ends before a lost write", applied.index.0);
            return Err(Broken::of("R21", None, detail));
        }
        // Cluster time may have run ahead of the date.
        last_write = step.time.min(crate::world::interpose::date_ms(step.seen / 1_000));
    }
    Ok(())
}

/// Whether a command is about a record of the recovery workload.
pub fn is_recovery(command: &Logged) -> bool {
    command.record().is_some_and(|record| record.tenant.as_str() == TENANT)
}

/// Lost attempts are covered only if they had the same method and request, and until an operator ends the quarantine
/// without knowing their outcome. R66: a request with other names stays covered after that, for longer than a run lasts.
fn restore_voids_at(evidence: &Evidence, order: &Order, has_other_names: bool, timeline: &Timeline) -> u64 {
    let lost = order.requests.iter().map(|request| request.position).filter(|position| evidence.is_lost(*position));
    let Some((&restored, _)) = lost.min().and_then(|lost| evidence.restores.range(lost..).next()) else {
        return u64::MAX;
    };
    let differ = |pair: &[Request]| (pair[0].kind, pair[0].amount) != (pair[1].kind, pair[1].amount);
    if order.is_redeployed || order.requests.windows(2).any(differ) {
        return restored;
    }
    let mut is_known = false;
    for (command, applied, _) in timeline.iter().filter(|(_, applied, _)| applied.index.0 > restored) {
        match command.admin_command() {
            Some(Command::QuarantineEnded(_)) if !is_known && !has_other_names => return applied.index.0,
            _ if command.is_restore() => is_known = false,
            _ => is_known |= changed(applied).is_some_and(|left| left.state == StateWord::Completed),
        }
    }
    u64::MAX
}

/// The first position after the order's evidence window, by the provider's clock. A delayed claim may reach it.
fn forgotten_at(order: &Order, timeline: &Timeline) -> u64 {
    let Some(reported_at) = order.reported_at.filter(|_| order.is_renamed) else { return u64::MAX };
    let after = timeline.iter().find(|(.., step)| step.seen / 1_000 + CLOCK_SLACK_MS >= reported_at + EVIDENCE_MS);
    after.map_or(u64::MAX, |(_, applied, _)| applied.index.0)
}

fn record_under<'a>(request: &Request, timeline: &Timeline<'a>) -> Option<&'a RecordRef> {
    timeline.iter().find(|(_, applied, _)| applied.index.0 == request.position)?.0.record()
}

/// After a request that takes effect, none is sent with the other name's downstream key.
fn one_record(evidence: &Evidence, order: &Order, timeline: &Timeline, renamed: Option<&RecordRef>) -> Judged {
    for effect in order.effects().into_iter().filter(|effect| !evidence.is_lost(effect.position)) {
        let mut later = order.requests.iter().filter(|request| request.position > effect.position);
        if let Some(other) = later.find(|request| request.downstream_key != effect.downstream_key) {
            let what = if record_under(other, timeline) == renamed { "R22" } else { "R23" };
            return Err((what, format!("the key ran under both names: {effect:?}, then {other:?}")));
        }
    }
    Ok(())
}

/// The scheme that tells requests apart under this grant or investigation: the old one only if old code made the record.
fn scheme_of(applied: &Applied) -> u32 {
    let grant = match &applied.answer {
        Ok(Answer::Investigated(head)) => head.grant().map(|grant| &**grant),
        _ => granted(applied),
    };
    let is_old = grant.is_some_and(|grant| grant.fingerprints.keyed.iter().all(|(scheme, _)| *scheme == OLD_SCHEME));
    if is_old { OLD_SCHEME } else { NEW_SCHEME }
}

fn frees(applied: &Applied) -> bool {
    changed(applied).is_some_and(|left| left.state == StateWord::Absent)
}

fn freed_without_effect(order: &Order, timeline: &Timeline) -> Judged {
    let Some(effect) = order.effects().into_iter().min_by_key(|effect| effect.position) else { return Ok(()) };
    let mut later = timeline.iter().filter(|(_, applied, _)| applied.index.0 > effect.position);
    let freed = later.find(|(_, applied, _)| frees(applied));
    let Some((command, applied, _)) = freed else { return Ok(()) };
    let (what, by) = match command.command() {
        Command::Resolve(resolve, ..) => match order.inquiries.get(&resolve.version.0) {
            Some(inquiry) if inquiry.service != order.service => ("R18", "another service's resolver"),
            Some(inquiry) if inquiry.is_by_receipt => ("R17", "a missing receipt"),
            _ if command.record() != record_under(effect, timeline) => ("R29", "a lookup by another downstream key"),
            _ => ("R19", "an early lookup"),
        },
        _ => ("R16", "a release"),
    };
    Err((what, format!("{by} freed the key at position {}, but this took effect: {effect:?}", applied.index.0)))
}

/// Whether a command brings an attempt's true success.
fn is_report(command: &Logged) -> bool {
    match command.command() {
        Command::Owner(owner, _) => matches!(owner.action, OwnerAction::Complete(_)) && owner.fence.0 != FORGED_FENCE,
        command => matches!(command, Command::LateReport(..)),
    }
}

/// Once a success is in the log, whatever it was answered, its record is never granted or indeterminate again.
fn outcome_kept(evidence: &Evidence, order: &Order, timeline: &Timeline) -> Judged {
    let (mut reported, mut resent) = (BTreeMap::new(), None);
    for (command, applied, _) in timeline {
        // R41: only the last attempt at a step under `resend` reports. The witness checks the exceptions.
        if let Some(new) = granted(applied)
            && matches!(order.part, Part::Step(_))
            && granted_head(applied)
                .and_then(|head| head.terms.recovery)
                .is_some_and(|it| it.on_failure == OnFailure::Resend)
        {
            resent = Some(new.fence());
        }
        let is_outdated = applied.answer.is_err()
            && match command.command() {
                Command::Owner(owner, _) => Some(owner.fence) < resent,
                Command::LateReport(_, report) => Some(report.fence) < resent,
                _ => false,
            };
        let is_open = granted(applied).is_some()
            || changed(applied).is_some_and(|left| [StateWord::Absent, StateWord::Indeterminate].contains(&left.state))
            || matches!(applied.answer, Ok(Answer::Investigated(_) | Answer::Claim(ClaimAnswer::Indeterminate { .. })));
        let is_repeat = changed(applied).is_some_and(|left| left.version != Some(applied.index));
        if let Some(at) = reported.get(&command.record()).filter(|_| is_open && !is_repeat) {
            return Err((
                "R25",
                format!("open at position {}, although a success was reported at {at}", applied.index.0),
            ));
        }
        // After a restore, another request may have the key.
        let may_be_taken = order.is_reused && command.has_request() && applied.answer.is_err();
        if command.is_restore() {
            reported.retain(|_, at| !evidence.is_lost(*at));
        } else if is_report(command) && !may_be_taken && !is_outdated {
            reported.entry(command.record()).or_insert(applied.index.0);
        }
    }
    Ok(())
}

/// A request is resent only within the window that the policy gives at that moment.
fn policy_window(order: &Order, timeline: &Timeline, record: Option<&RecordRef>) -> Judged {
    let (mut window_ms, mut first_sent) = (None, None);
    for (command, applied, _) in timeline {
        match command.command() {
            Command::PolicySet(set, patch) => {
                if let (Patch::Set(window_s), true) =
                    (&patch.resend_for_s, set.operation == record.map(|one| one.operation))
                {
                    window_ms = Some(u64::from(*window_s) * 1_000);
                }
            }
            Command::Restored(..) => (window_ms, first_sent) = (None, None),
            _ if frees(applied) => first_sent = None,
            _ => {}
        }
        let is_keyed = |request: &&Request| request.position == applied.index.0 && request.kind == Kind::KeyedCharge;
        let Some(request) = order.requests.iter().find(is_keyed) else { continue };
        let arrives_by = request.sent + order.effect_ms_max - CLOCK_SLACK_MS;
        if first_sent.zip(window_ms).is_some_and(|(first, window_ms)| arrives_by > first + window_ms) {
            return Err(("R26", format!("resent after the policy's window of {window_ms:?} ms: {request:?}")));
        }
        first_sent.get_or_insert(request.sent);
    }
    Ok(())
}

fn one_effect(order: &Order) -> Judged {
    for pair in order.effects().windows(2) {
        if pair.iter().any(|effect| effect.kind != Kind::Job) {
            return Err((if pair[0].kind == pair[1].kind { "R15" } else { "R17" }, format!("two effects: {pair:?}")));
        }
    }
    Ok(())
}

fn no_overlap(order: &Order, evidence: &Evidence) -> Judged {
    let jobs: Vec<_> = order.requests.iter().filter(|request| request.kind == Kind::Job).collect();
    let Some(pair) = jobs.windows(2).find(|pair| pair[1].sent < pair[0].ends) else { return Ok(()) };
    let spans_restore = evidence.restores.keys().any(|first| (pair[0].position..pair[1].position).contains(first));
    Err((if spans_restore { "R21" } else { "R15" }, format!("two jobs overlap: {pair:?}")))
}

/// A key that a backup lacks is resent only while the provider would remember a request from right after that backup.
fn lost_window(evidence: &Evidence, order: &Order, timeline: &Timeline) -> Judged {
    for (new, head) in timeline.iter().filter_map(|(_, applied, _)| granted(applied).zip(granted_head(applied))) {
        let Some((_, backup)) = evidence.restores.range(..new.fence().0).next_back() else { continue };
        let recovery = head.terms.recovery.filter(|_| new.attempt == 1 && new.begun_before);
        if recovery.is_none_or(|recovery| recovery.on_failure != OnFailure::Resend) {
            continue;
        }
        let kept = evidence.steps.iter().filter(|step| step.position <= *backup).map(|step| step.time).max();
        let kept = kept.max(order.created_at);
        if kept.is_some_and(|kept| new.deadline.0 >= kept + order.key_life_ms()) {
            return Err((
                "R21",
                format!("fence {} may resend a lost request that the provider has forgotten", new.fence()),
            ));
        }
    }
    Ok(())
}

/// Until the key is freed, every request has the same amount, and attempts are spaced, limited and of one service.
fn attempts(order: &Order, timeline: &Timeline) -> Judged {
    let (mut starts, mut amount, mut is_limited) = (Vec::new(), None, false);
    for (command, applied, _) in timeline {
        match command.admin_command() {
            Some(Command::PolicySet(set, _)) => is_limited |= set.operation.is_none(),
            _ if command.is_restore() => (starts, amount, is_limited) = (Vec::new(), None, false),
            _ if frees(applied) => (starts, amount) = (Vec::new(), None),
            _ => {}
        }
        if amount.is_some() && order.foreign_fences.contains(&applied.index.0) {
            return Err(("R17", format!("another service took the key over at position {}", applied.index.0)));
        }
        let Some(request) = order.requests.iter().find(|request| request.position == applied.index.0) else { continue };
        let (first, scheme) = *amount.get_or_insert((request.amount, scheme_of(applied)));
        if covered(first, scheme) != covered(request.amount, scheme) {
            let what = if covered(first, OLD_SCHEME) == covered(request.amount, OLD_SCHEME) { "R24" } else { "R15" };
            return Err((what, format!("another amount was sent under the same record: {request:?}")));
        }
        if command.has_request() {
            let (failures, gap_ms) = (starts.len(), applied.now.0 - starts.last().copied().unwrap_or(0));
            if (is_limited && failures >= ATTEMPTS_MAX) || (failures >= FAILURES_BEFORE_BACKOFF && gap_ms < BACKOFF_MS)
            {
                return Err(("R20", format!("an attempt ran {gap_ms} ms after the last of {failures} failed ones")));
            }
            starts.push(applied.now.0);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{made, orders::tests::request};

    fn broken(requests: &[Request], restores: &[(u64, u64)]) -> Option<&'static str> {
        let orders = [(made::name("a"), Order { requests: requests.to_vec(), ..Order::default() })].into();
        let evidence = Evidence { orders, restores: restores.iter().copied().collect(), ..Evidence::default() };
        check(&evidence, &Names::default()).err().map(|broken| broken.what)
    }

    #[test]
    fn jobs_may_repeat_but_not_overlap() {
        let jobs = |ends| [request(Kind::Job, 2, 20), request(Kind::Job, 9, ends)];
        assert_eq!(broken(&jobs(30), &[]), None);
        assert_eq!(broken(&jobs(29), &[]), Some("R15"));
        assert_eq!(broken(&jobs(29), &[(5, 1)]), Some("R21"));
    }

    #[test]
    fn only_a_failed_or_lost_job_may_run_again_under_the_other_name() {
        let renamed = Request { downstream_key: "other".into(), ..request(Kind::Job, 9, 90) };
        let after = |fails| [Request { fails, ..request(Kind::Job, 2, 20) }, renamed.clone()];
        assert_eq!(broken(&after(false), &[]), Some("R22"));
        assert_eq!(broken(&after(false), &[(5, 1)]), None);
        assert_eq!(broken(&after(true), &[]), None);
    }

    #[test]
    fn a_restore_excuses_only_a_lost_attempt_with_another_method() {
        let then = |kind| [request(Kind::Charge, 2, 20), request(kind, 9, 90)];
        assert_eq!(broken(&then(Kind::Transaction), &[(5, 1)]), None);
        assert_eq!(broken(&then(Kind::Transaction), &[(5, 2)]), Some("R17"));
        assert_eq!(broken(&then(Kind::Charge), &[(5, 1)]), Some("R15"));
    }
}
