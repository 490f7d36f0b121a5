//! Turns findings into a message, and suppresses repeats.

use semel_core::id::{Time, hex};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::cli::doctor::{Row, Status, text};

const REMINDER_MS: u64 = 24 * 3_600_000;

pub(super) struct Notice {
    pub(super) text: String,
    problems: Vec<String>,
}

/// What is remembered of a message.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Sent {
    at_ms: u64,
    problems: Vec<String>,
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
        Self { text, problems: rows.iter().map(identity).collect() }
    }

    pub(super) fn differs_from(&self, last: Option<&Sent>) -> bool {
        last.is_none_or(|last| last.problems != self.problems)
    }

    pub(super) fn sent(&self, now: Time, recipient: Option<&str>) -> Sent {
        let recipient = hex(&Sha256::digest(recipient.unwrap_or_default()));
        Sent { at_ms: now.0, problems: self.problems.clone(), recipient }
    }
}

impl Sent {
    pub(super) fn has_problems(&self) -> bool {
        !self.problems.is_empty()
    }

    /// A new recipient gets a message even if all is well, which shows that messages arrive.
    pub(super) fn is_due_after(&self, last: Option<&Self>) -> bool {
        last.is_none_or(|last| {
            let is_reminder = self.has_problems() && self.at_ms.abs_diff(last.at_ms) >= REMINDER_MS;
            is_reminder || self.problems != last.problems || self.recipient != last.recipient
        })
    }
}

/// A finding without its ages and sizes, which change at every check. A count at its start stays, so that one more held
/// request is news.
fn identity(Row { check, finding }: &Row) -> String {
    let is_stable = |(at, word): &(usize, &str)| *at == 0 || !word.contains(|c: char| c.is_ascii_digit());
    let words: Vec<_> = finding.summary.split(' ').enumerate().filter(is_stable).map(|(_, word)| word).collect();
    format!("{check:?} {:?} {}", finding.status, words.join(" "))
}
