//! Tells what will happen next to an open record, and when.

use semel_core::{
    id::Time,
    records::data::{OnFailure, StateWord},
};

use super::{resolve::is_abandoned, units::relative};
use crate::service::answer::Record;

pub(super) fn next_step(record: &Record, now: Time) -> Option<String> {
    let when = |at: Time| if at.since_ms(now) < 1000 { "now".to_owned() } else { relative(at, now) };
    match record.state {
        StateWord::InProgress if is_abandoned(record) => return Some("A retry can run now".to_owned()),
        StateWord::InProgress => {
            return Some(format!("Waiting for its owner, whose lease ends {}", when(record.lease_deadline?)));
        }
        _ if let Some(held) = record.recovery.held.filter(|held| *held != "step") => {
            return Some(format!("Held: {held}"));
        }
        StateWord::Indeterminate => {}
        _ => return None,
    }
    let outlook = record.recovery.outlook.filter(|it| it.on_failure != OnFailure::Hold || it.runs_at.is_some());
    let step = match outlook.map(|outlook| (outlook.runs_at, outlook.resend_until)) {
        Some((Some(at), Some(until))) => {
            format!("A retry can run {}; the resend window closes {}", when(at), when(until))
        }
        Some((Some(at), None)) if record.recovery.is_durable => format!("A worker can go on {}", when(at)),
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
