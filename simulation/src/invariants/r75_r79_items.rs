//! R75, R78 and R79: when an item may start. None does after a stop, during the pause of an outage, or before the
//! decision that a restore needs.
//!
//! What the items do at their provider is judged while they run, in `world/recovery/mailings.rs`.

use std::collections::{BTreeMap, BTreeSet};

use semel_core::id::{Fence, Uuid};
use semel_records::data::{Answer, ClaimAnswer, Command, Kind, OwnerAction, RecordRef, Steering, UnknownItems};

use super::{Broken, Checked, Evidence, Names, granted};

/// How many more items than run side by side may begin in a row without an outcome.
const FAILURES_IN_A_ROW: usize = 2;
/// The wait of the next one, ms. It doubles with each further item.
const PAUSE_MS: u64 = 2_000;
/// The longest such wait, ms.
const PAUSE_MS_MAX: u64 = 3_600_000;
/// R95: the longest that released items cause, ms.
const RELEASED_PAUSE_MS_MAX: u64 = 30_000;

/// A command about a call or one of its items that the store has accepted.
struct Event {
    position: u64,
    time: u64,
    record: RecordRef,
    deed: Deed,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Deed {
    Claimed(Claimed),
    Begun(Fence),
    Released,
    Reported,
    Resolved,
    Steered(Steering, Uuid),
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Claimed {
    is_granted: bool,
    /// It is granted, and no earlier attempt may have acted.
    is_fresh: bool,
    /// None if it is staged.
    limit: Option<u32>,
    resend_for_s: Option<u32>,
}

impl Event {
    fn claim(&self) -> Option<Claimed> {
        if let Deed::Claimed(claim) = self.deed { Some(claim) } else { None }
    }

    fn steering(&self) -> Option<Steering> {
        if let Deed::Steered(steering, _) = self.deed { Some(steering) } else { None }
    }
}

pub fn check(evidence: &Evidence, names: &Names) -> Checked {
    for (call, events) in by_call(evidence) {
        let mut commands = evidence.commands();
        let first = commands.find(|(command, applied, _)| command.record() == Some(&call) && applied.answer.is_ok());
        let created_at = first.map_or(0, |(_, applied, _)| applied.index.0);
        let mut past: Vec<&Event> = Vec::new();
        for event in &events {
            past.retain(|earlier| !evidence.is_lost_at(earlier.position, event.position));
            // A copy of a command gets the same answer, but changes nothing.
            if matches!(event.deed, Deed::Begun(_) | Deed::Steered(..)) && past.iter().any(|it| it.deed == event.deed) {
                continue;
            }
            let broken = if ignores_stop(&past, event) {
                Some(("R75", "starts although its call is stopped"))
            } else if ignores_restore(evidence, created_at, &past, event) {
                Some(("R79", "may be lost, and is granted or held without a decision that allows it"))
            } else {
                ignores_pause(&past, event).then_some(("R78", "starts during the pause of an outage"))
            };
            if let Some((rule, detail)) = broken {
                let detail = format!("at position {}, this item {detail}", event.position);
                return Err(Broken::of(rule, names.name(&event.record), detail));
            }
            past.push(event);
        }
    }
    Ok(())
}

/// The events of each call that has items, in order.
fn by_call(evidence: &Evidence) -> BTreeMap<RecordRef, Vec<Event>> {
    let (mut call_of, mut events) = (BTreeMap::<RecordRef, RecordRef>::new(), BTreeMap::<_, Vec<_>>::new());
    let mut call_of_step = BTreeMap::new();
    for (command, applied, step) in evidence.commands() {
        let (Some(record), Ok(answer)) = (command.record(), &applied.answer) else { continue };
        let deed = match command.command() {
            Command::Claim(request) => {
                let (options, tenant) = (&request.options, &record.tenant);
                if let Some(of) = request.kind.step_of().filter(|_| matches!(request.kind, Kind::Each(_))) {
                    call_of_step.insert(record.clone(), of.request.within(tenant));
                    call_of.insert(of.request.within(tenant), of.request.within(tenant));
                }
                let Kind::Item(item) = request.kind else { continue };
                call_of.extend(call_of_step.get(&item.step.within(tenant)).map(|call| (record.clone(), call.clone())));
                if matches!(answer, Answer::Claim(ClaimAnswer::New { repeated: true, .. } | ClaimAnswer::Completed(_)))
                {
                    continue;
                }
                Deed::Claimed(Claimed {
                    is_granted: granted(applied).is_some(),
                    is_fresh: granted(applied).is_some_and(|grant| !grant.begun_before),
                    limit: item.limit,
                    resend_for_s: options.resend_for_s,
                })
            }
            Command::Owner(owner, _) => match owner.action {
                OwnerAction::Begin(_) => Deed::Begun(owner.fence),
                OwnerAction::Release(_) => Deed::Released,
                OwnerAction::Complete(_) => Deed::Reported,
                _ => continue,
            },
            Command::LateReport(..) => Deed::Reported,
            Command::Resolve(..) => Deed::Resolved,
            Command::Steer(decision, steering) => Deed::Steered(steering, decision.request_id),
            _ => continue,
        };
        // Only an item's claim makes an item, but a call may be steered before it has reached its step.
        let call = if matches!(deed, Deed::Steered(..)) { Some(record) } else { call_of.get(record) };
        if let Some(call) = call {
            let event = Event { position: applied.index.0, time: step.time, record: record.clone(), deed };
            events.entry(call.clone()).or_default().push(event);
        }
    }
    events.retain(|call, _| call_of.contains_key(call));
    events
}

fn ignores_stop(past: &[&Event], event: &Event) -> bool {
    let starts = matches!(event.deed, Deed::Begun(_) | Deed::Claimed(Claimed { is_granted: true, .. }));
    starts && past.iter().rev().find_map(|it| it.steering()) == Some(Steering::Stop)
}

fn ignores_restore(evidence: &Evidence, created_at: u64, past: &[&Event], event: &Event) -> bool {
    let restore = evidence.restores.range(..=event.position).next_back().filter(|(first, _)| created_at < **first);
    let (Some(claim), Some((&first, &backup))) = (event.claim(), restore) else { return false };
    let since = || past.iter().rev().take_while(|it| it.position > first);
    let decision = since().find_map(|it| it.steering()?.unknown_items());
    let is_freed = since().any(|it| it.record == event.record && it.deed == Deed::Resolved);
    let is_unknown = past.iter().all(|it| it.record != event.record);
    // The gap began no later than the backup's last write.
    let backup_time = || evidence.steps.iter().find(|step| step.position >= backup).map_or(0, |step| step.time);
    let is_allowed = match claim.resend_for_s {
        None if claim.is_granted => decision == Some(UnknownItems::Run) || is_freed,
        Some(window_s) if event.time < backup_time() + u64::from(window_s) * 1_000 / 2 => true,
        _ => decision.is_some() || !is_unknown,
    };
    !is_allowed
        && !evidence.commands().any(|(command, applied, _)| {
            (first..event.position).contains(&applied.index.0) && matches!(command.command(), Command::CallsTrusted(_))
        })
}

/// Counts only the first try of each item, and allows the largest limit that the call has had.
fn ignores_pause(past: &[&Event], event: &Event) -> bool {
    if !is_first_start(past, event) {
        return false;
    }
    let from = past.iter().rposition(|it| matches!(it.deed, Deed::Reported | Deed::Resolved)).map_or(0, |at| at + 1);
    let (mut row, mut is_try_returned) = (Vec::<&Event>::new(), false);
    for (at, &earlier) in past.iter().enumerate().skip(from) {
        if is_first_start(&past[..at], earlier) {
            row.push(earlier);
            is_try_returned = false;
        } else if earlier.deed == Deed::Released {
            // R95: the release of a staged item, or of one that was tried before, doesn't use up a try.
            row.retain(|it| it.record != earlier.record || it.claim().is_some());
            let tries = past[..at].iter().filter(|it| it.record == earlier.record && it.claim().is_some()).count();
            is_try_returned |= tries > 1 || row.iter().all(|it| it.record != earlier.record);
        }
    }
    let limit = past.iter().chain([&event]).filter_map(|it| it.claim()?.limit).max().unwrap_or(1) as usize;
    let Some(last) = row.last().filter(|_| !is_try_returned) else { return false };
    let released = past[from..].iter().filter(|it| it.deed == Deed::Released).map(|it| &it.record);
    let unknown = row.len().saturating_sub(released.collect::<BTreeSet<_>>().len());
    [(row.len(), RELEASED_PAUSE_MS_MAX), (unknown, PAUSE_MS_MAX)].into_iter().any(|(failures, most_ms)| {
        let doublings = failures.checked_sub(limit + FAILURES_IN_A_ROW);
        doublings.is_some_and(|doublings| event.time < last.time + (PAUSE_MS << doublings.min(16)).min(most_ms))
    })
}

/// Whether an item that the store has never heard of begins here.
fn is_first_start(past: &[&Event], event: &Event) -> bool {
    let own: Vec<_> = past.iter().filter(|it| it.record == event.record).map(|it| it.deed).collect();
    match (&own[..], event.deed) {
        ([], Deed::Claimed(claim)) => claim.is_fresh && claim.limit.is_some(),
        ([Deed::Claimed(claim)], Deed::Begun(_)) => claim.is_fresh && claim.limit.is_none(),
        _ => false,
    }
}
