//! Tells operators about a quarantine. `cluster status`, `doctor` and the console show the texts of [`status`].

use semel_core::{id::Time, json::Json};
use semel_raft::restore::receipts_statement;
use semel_records::rules::restore::quarantine::Gap;

/// The `quarantine` member of a node's status.
pub(super) fn status(gap: Gap, are_receipts_trusted: bool) -> Json {
    let time = |time: Option<Time>| time.map_or(Json::Null, |time| Json::String(time.text()));
    Json::object([
        ("gap_start", time(gap.start)),
        ("gap_end", time(Some(gap.end))),
        ("new_after", time(gap.new_after)),
        ("summary", Json::String(summary(gap))),
        ("advice", Json::String(advice(gap))),
        ("receipts", Json::String(receipts(gap, are_receipts_trusted))),
    ])
}

/// The gap's length, if its start is known.
pub(super) fn seconds(gap: Gap) -> Option<f64> {
    gap.start.map(|start| gap.end.since_ms(start) as f64 / 1000.0)
}

fn summary(gap: Gap) -> String {
    let end = gap.end.text();
    let lost = match gap.start.zip(seconds(gap)) {
        Some((start, seconds)) => format!("Writes from {} to {end} ({seconds:.1} s) may be lost", start.text()),
        None => format!("Writes from an unknown time up to {end} may be lost"),
    };
    let resend = if gap.start.is_some() { " once resend_for has passed since the gap began" } else { "" };
    let proof =
        gap.new_after.map(|time| format!(", unless the request shows that it was created after {}", time.text()));
    let proof = proof.unwrap_or_default();
    format!("{lost}. Unknown keys are held under on_failure=hold (the default), and under resend{resend}{proof}.")
}

fn advice(gap: Gap) -> String {
    format!(
        "Run `semel cluster end-quarantine` once no caller or queue still retries a request from before {}. If you \
         have recorded every lost request, run it at once with --all-recorded. Until then, resolve the held keys; see docs/operations/restore.md.",
        gap.end.text()
    )
}

fn receipts(gap: Gap, are_trusted: bool) -> String {
    if are_trusted {
        return "Receipts are trusted: a request whose first step is a transaction that finds no receipt counts as new.".to_owned();
    }
    let statement = receipts_statement(gap.start);
    format!(
        "To let new requests that begin with a transaction finish, run `semel cluster trust-receipts` if {statement}."
    )
}

/// Logs the start and the end of each quarantine, and the first claim that it holds.
#[derive(Default)]
pub(super) struct Log {
    gap: Option<Gap>,
    /// How many claims had been held before this quarantine.
    held_before: u64,
    has_logged_claims: bool,
}

impl Log {
    /// `held_total` counts the claims that were held since the node started.
    pub(super) fn update(&mut self, gap: Option<Gap>, held_total: u64) {
        let held_claims = held_total - self.held_before;
        match gap {
            _ if gap == self.gap => {}
            Some(gap) => tracing::warn!("the cluster is in quarantine. {} {}", summary(gap), advice(gap)),
            None => tracing::info!(held_claims, "the quarantine has ended"),
        }
        self.gap = gap;
        if gap.is_none() {
            *self = Self { held_before: held_total, ..Self::default() };
        } else if held_claims > 0 && !std::mem::replace(&mut self.has_logged_claims, true) {
            tracing::warn!(
                "claims were held because their keys may have run before a restore or rollback; see `semel list \
                 --needs-person`"
            );
        }
    }
}
