//! A record's state at a given time. Leases lapse and windows end without a command, so they are derived here.

use std::sync::Arc;

use semel_core::{id::Time, planted};

use super::{
    feature::Feature,
    fields::{LapseRule, StateWord},
    globals::Globals,
    grant::Grant,
    head::{Head, Indeterminate, ReasonTag, Stored},
    outcome::Completed,
};

/// A record as read at a moment: what every command, read and list goes by.
#[derive(Clone, Copy, Debug)]
pub enum Standing<'a> {
    /// Nothing, or past its evidence; with the trace that a release or a verdict left.
    Absent {
        /// The head, if it is a trace or a reservation that has not ended.
        trace: Option<&'a Head>,
    },
    /// Owned.
    InProgress {
        /// The head.
        head: &'a Head,
        /// Its grant.
        grant: &'a Arc<Grant>,
        /// Whether the lease has run out (then it is staged, or begun with `retake`).
        lapsed: bool,
    },
    /// Indeterminate.
    Indeterminate {
        /// The head.
        head: &'a Head,
        /// Its grant.
        grant: &'a Arc<Grant>,
        /// Since when.
        since: Time,
        /// Why.
        tag: ReasonTag,
        /// What is stored of it; none where it is derived from a deadline or a restore.
        stored: Option<&'a Indeterminate>,
    },
    /// Done; also expired.
    Completed {
        /// The head.
        head: &'a Head,
        /// Its grant.
        grant: &'a Arc<Grant>,
        /// What was stored.
        done: &'a Completed,
        /// Since when its replay is over, if it is.
        expired_since: Option<Time>,
        /// R94: how much later than its stored windows say the key may run again, ms.
        stopped_ms: u64,
    },
    /// R37: the key must not run.
    Cancelled {
        /// The head.
        head: &'a Head,
        /// Its grant.
        grant: &'a Arc<Grant>,
        /// The end of the evidence window.
        until: Time,
    },
}

impl<'a> Standing<'a> {
    /// Reads a head at `now`.
    #[inline]
    pub fn of(head: Option<&'a Head>, now: Time, globals: &Globals) -> Self {
        let Some(head) = head else { return Standing::Absent { trace: None } };
        match &head.stored {
            Stored::Cancelled { grant, until } => match until.plus_ms(head.stopped_ms(globals)) {
                until if now < until => Standing::Cancelled { head, grant, until },
                _ => Standing::Absent { trace: None },
            },
            Stored::Trace { until, .. } | Stored::Reserved { until, .. } => {
                Standing::Absent { trace: (now < *until).then_some(head) }
            }
            Stored::InProgress(grant) => Self::of_grant(head, grant, now, globals),
            Stored::Indeterminate(grant, stored) => {
                Standing::Indeterminate { head, grant, since: stored.since, tag: stored.tag, stored: Some(stored) }
            }
            Stored::Completed(grant, done) => {
                let stopped_ms = head.stopped_ms(globals);
                if now >= done.evidence_until.plus_ms(stopped_ms) {
                    return Standing::Absent { trace: None };
                }
                let expired_since = match done.forgotten {
                    Some(forgotten) => Some(forgotten.min(done.replay_until)),
                    None => (now >= done.replay_until).then_some(done.replay_until),
                };
                Standing::Completed { head, grant, done, expired_since, stopped_ms }
            }
        }
    }

    fn of_grant(head: &'a Head, grant: &'a Arc<Grant>, now: Time, globals: &Globals) -> Self {
        let lapsed = now >= grant.deadline;
        if grant.begun.is_none() && now >= grant.staged_evidence_end() {
            return Standing::Absent { trace: None };
        }
        let held = lapsed && grant.begun.is_some() && grant.on_lapse == LapseRule::Hold && !planted!(HoldRetaken);
        let restored = globals.quarantine.filter(|quarantine| grant.granted.position < quarantine.first_position);
        match restored {
            Some(quarantine) if !(held && grant.deadline <= quarantine.since) => {
                Standing::Indeterminate { head, grant, since: quarantine.since, tag: ReasonTag::Restored, stored: None }
            }
            _ if held => Standing::Indeterminate {
                head,
                grant,
                since: grant.deadline,
                tag: ReasonTag::LeaseLapsed,
                stored: None,
            },
            _ => Standing::InProgress { head, grant, lapsed },
        }
    }

    /// The head and its grant, where the record is not absent.
    pub fn present(&self) -> Option<(&'a Head, &'a Arc<Grant>)> {
        match self {
            Standing::Absent { .. } => None,
            Standing::InProgress { head, grant, .. }
            | Standing::Indeterminate { head, grant, .. }
            | Standing::Completed { head, grant, .. }
            | Standing::Cancelled { head, grant, .. } => Some((head, grant)),
        }
    }

    /// Whether an attempt began, its lease expired and no retry has taken over, so that a reconciler may settle it.
    ///
    /// Depends on the feature level: older logs hold rejected verdicts on such records, which a replay must reject too.
    pub fn is_abandoned(&self, globals: &Globals) -> bool {
        matches!(self, Standing::InProgress { grant, lapsed: true, .. } if grant.ever_begun())
            && Feature::AbandonedVerdicts.is_on(globals)
    }

    /// Whether nothing is left of the record, not even a history.
    pub fn is_gone(&self) -> bool {
        matches!(self, Standing::Absent { trace: None })
    }

    /// Whether the record is in progress or indeterminate.
    pub fn is_open(&self) -> bool {
        matches!(self, Standing::InProgress { .. } | Standing::Indeterminate { .. })
    }

    /// The state as the API names it. There, a cancelled key is expired.
    pub fn word(&self) -> StateWord {
        match self {
            Standing::Absent { .. } => StateWord::Absent,
            Standing::InProgress { .. } => StateWord::InProgress,
            Standing::Indeterminate { .. } => StateWord::Indeterminate,
            Standing::Completed { expired_since: None, .. } => StateWord::Completed,
            Standing::Completed { expired_since: Some(_), .. } | Standing::Cancelled { .. } => StateWord::Expired,
        }
    }

    /// Since when it is in this state; none while absent.
    pub fn since(&self) -> Option<Time> {
        match self {
            Standing::Absent { .. } => None,
            Standing::InProgress { grant, .. } | Standing::Cancelled { grant, .. } => Some(grant.granted.at),
            Standing::Indeterminate { since, .. } => Some(*since),
            Standing::Completed { done, expired_since, .. } => Some(expired_since.unwrap_or(done.completed.at)),
        }
    }

    /// The next time at which what is read or decided of the record changes by itself, if there is one.
    pub fn next_change(&self, now: Time) -> Option<Time> {
        let (next, then) = match self {
            Standing::Absent { trace } => match trace.map(|head| &head.stored) {
                Some(Stored::Trace { until, .. } | Stored::Reserved { until, .. }) => (Some(*until), None),
                _ => (None, None),
            },
            Standing::InProgress { grant, .. } => {
                (Some(grant.deadline), grant.begun.is_none().then(|| grant.staged_evidence_end()))
            }
            Standing::Indeterminate { grant, stored, .. } => {
                let looked_at = stored.and_then(|stored| stored.investigation.as_ref()).map(|looked| looked.deadline);
                // Of a staged claim that a restore leaves indeterminate, the evidence still ends.
                let staged = stored.is_none() && grant.begun.is_none();
                (looked_at, staged.then(|| grant.staged_evidence_end()))
            }
            // A forgotten record may run again once its replay window is over, which it was to have.
            Standing::Completed { done, stopped_ms, .. } => {
                let later_ms = if now < done.replay_until { 0 } else { *stopped_ms };
                (Some(done.replay_until.plus_ms(later_ms)), Some(done.evidence_until.plus_ms(*stopped_ms)))
            }
            Standing::Cancelled { until, .. } => (Some(*until), None),
        };
        next.into_iter().chain(then).filter(|time| *time > now).min()
    }
}
