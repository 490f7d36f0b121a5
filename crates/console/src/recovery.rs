//! Tells what will happen next to an open record, and when.

use semel_api::service::{answer::Record, held::triage::WaitsFor};
use semel_core::id::Time;
use semel_records::data::{OnFailure, StateWord, WHILE_OPEN};

use super::{resolve::is_abandoned, units::relative};

/// Workers ask for due calls every second, so one that waits this long has none, ms.
const WORKER_WAIT_MS: u64 = 300_000;

/// The end of a record's wait for an outcome. None once it only waits for a worker, and if it needs a person.
pub(super) fn waits_until(record: &Record, now: Time) -> Option<Time> {
    let until = record.recovery.waiting.as_ref()?.until;
    (until > now && !record.recovery.triage.needs_person()).then_some(until)
}

pub(super) fn next_step(record: &Record, now: Time) -> Option<String> {
    let when = |at: Time| if at.since_ms(now) < 1000 { "now".to_owned() } else { relative(at, now) };
    match record.state {
        StateWord::InProgress if is_abandoned(record) => return Some("Waits to be resolved".to_owned()),
        StateWord::InProgress => {
            return Some(format!("Waiting for its owner, whose lease ends {}", when(record.lease_deadline?)));
        }
        _ if let Some(held) = record.recovery.held.filter(|held| *held != "step") => {
            return Some(format!("Held: {held}"));
        }
        _ if record.recovery.steps.iter().any(|step| step.record.recovery.triage.needs_person()) => {
            return Some("Waits for one of its steps to be resolved".to_owned());
        }
        _ if let Some(count) = record.recovery.lapses.filter(|_| record.recovery.triage.needs_person()) => {
            return Some(format!("Tried rarely: {count} attempts have died"));
        }
        _ if let Some(until) = waits_until(record, now) => {
            return Some(format!("It looks again {}, or when it is woken", when(until)));
        }
        _ if record.recovery.triage.waits_for == Some(WaitsFor::Worker) => {
            let due_at = record.recovery.outlook.filter(|_| record.recovery.is_durable).and_then(|next| next.runs_at);
            return Some(match due_at {
                // A verdict on a step doesn't move that time, so the call may have become due only now.
                Some(at) if now.since_ms(at) > WORKER_WAIT_MS => {
                    "A worker can go on now. If it stays here, check that one is running".to_owned()
                }
                Some(WHILE_OPEN) => "Waits for a call inside it".to_owned(),
                Some(at) => format!("A worker goes on {}", when(at)),
                None => "Waits for a worker".to_owned(),
            });
        }
        StateWord::Indeterminate => {}
        _ => return None,
    }
    let outlook = record.recovery.outlook.filter(|it| it.on_failure != OnFailure::Hold || it.runs_at.is_some());
    let step = match outlook.map(|outlook| (outlook.runs_at, outlook.resend_until)) {
        Some((Some(_), _)) if record.recovery.triage.needs_person() => {
            "Needs a resolver or a person: nothing has retried it".to_owned()
        }
        Some((Some(at), Some(until))) => {
            format!("A retry can run {}; the resend window closes {}", when(at), when(until))
        }
        Some((Some(at), None)) => format!("A retry can run {}", when(at)),
        Some((None, Some(until))) if until <= now => {
            "Needs a resolver or a person: the resend window has closed".to_owned()
        }
        Some((None, _)) if record.recovery.has_steps => "Waits for one of its steps to be resolved".to_owned(),
        Some((None, _)) => "Needs a resolver or a person: no further attempt is allowed".to_owned(),
        None => "Needs a resolver or a person".to_owned(),
    };
    Some(step + &record.check_again_at.map(|at| format!("; the next check is due {}", when(at))).unwrap_or_default())
}
