//! Turns findings into a message, and suppresses repeats.

use semel_core::id::{Time, hex};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::cli::operate::doctor::{Check, Row, Status, text};

const REMINDER_MS: u64 = 24 * 3_600_000;

pub(super) struct Notice {
    pub(super) text: String,
    problems: Vec<String>,
    held: u64,
}

/// What is remembered of a message.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Sent {
    at_ms: u64,
    problems: Vec<String>,
    /// The requests that needed a person at the last check.
    held: u64,
    /// A digest, because a webhook's URL is a secret.
    recipient: String,
}

impl Notice {
    pub(super) fn new(sender: &str, mut rows: Vec<Row>) -> Self {
        rows.retain(|row| row.finding.status > Status::Ok);
        // Findings without advice only say that another problem kept them from being checked.
        if rows.iter().any(|row| row.finding.advice.is_some()) {
            rows.retain(|row| row.finding.advice.is_some());
        }
        let text = match rows.is_empty() {
            true => format!("{sender}: every check passes."),
            false => format!("{sender} needs attention.\n{}", text(&rows)),
        };
        let of_requests = rows.iter().filter(|row| matches!(row.check, Check::Indeterminate));
        let held =
            of_requests.filter_map(|row| row.finding.summary.split(' ').find_map(|word| word.parse().ok())).max();
        Self { text, problems: rows.iter().map(identity).collect(), held: held.unwrap_or(0) }
    }

    pub(super) fn has_held_requests(&self) -> bool {
        self.held > 0
    }

    pub(super) fn differs_from(&self, last: Option<&Sent>) -> bool {
        last.is_none_or(|last| last.problems != self.problems)
    }

    pub(super) fn lacks_problem_of(&self, last: &Sent) -> bool {
        last.problems.iter().any(|problem| !self.problems.contains(problem))
    }

    pub(super) fn sent(&self, now: Time, recipient: Option<&str>) -> Sent {
        let recipient = hex(&Sha256::digest(recipient.unwrap_or_default()));
        Sent { at_ms: now.0, problems: self.problems.clone(), held: self.held, recipient }
    }
}

impl Sent {
    pub(super) fn has_problems(&self) -> bool {
        !self.problems.is_empty()
    }

    pub(super) fn keep_problems_of(&mut self, earlier: &Self) {
        self.problems.retain(|problem| earlier.problems.contains(problem));
    }

    /// Fewer held requests are no news, but the next one more is. Returns whether their number has changed.
    pub(super) fn follow(&mut self, current: &Self) -> bool {
        std::mem::replace(&mut self.held, current.held) != current.held
    }

    /// A new recipient gets a message even if all is well, which shows that messages arrive.
    pub(super) fn is_due_after(&self, last: Option<&Self>) -> bool {
        last.is_none_or(|last| {
            let is_reminder = self.has_problems() && self.at_ms.abs_diff(last.at_ms) >= REMINDER_MS;
            is_reminder || self.held > last.held || self.problems != last.problems || self.recipient != last.recipient
        })
    }
}

/// A finding without its counts, ages and sizes, which change at every check.
fn identity(Row { check, finding }: &Row) -> String {
    let words = finding.summary.split(' ').filter(|word| !word.contains(|c: char| c.is_ascii_digit()));
    // Nor does the plural count.
    let words: Vec<_> = words.map(|word| word.trim_end_matches('s')).collect();
    format!("{check:?} {:?} {}", finding.status, words.join(" "))
}
