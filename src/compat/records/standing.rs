//! The released view of a packed head at a given time. It asks the state machine's own [`data::Standing`].

use std::sync::Arc;

use semel_core::{
    id::Time,
    records::{
        codec::{
            packed::{Head, Stored},
            unpack_head,
        },
        data::{self, Completed, Globals, Grant, Indeterminate, ReasonTag, StateWord},
    },
};

/// A record as it reads at some time. A cancelled key reads as expired.
#[derive(Clone, Copy, Debug)]
pub enum Standing<'a> {
    Absent {
        trace: Option<&'a Head>,
    },
    InProgress {
        head: &'a Head,
        grant: &'a Arc<Grant>,
        lapsed: bool,
    },
    Indeterminate {
        head: &'a Head,
        grant: &'a Arc<Grant>,
        since: Time,
        tag: ReasonTag,
        stored: Option<&'a Indeterminate>,
    },
    Completed {
        head: &'a Head,
        grant: &'a Arc<Grant>,
        done: &'a Completed,
        expired_since: Option<Time>,
    },
}

impl<'a> Standing<'a> {
    /// Reads a head at `now`.
    pub fn of(head: Option<&'a Head>, now: Time, globals: &Globals) -> Self {
        let Some(head) = head else { return Self::Absent { trace: None } };
        match (data::Standing::of(Some(&unpack_head(head)), now, globals), &head.stored) {
            (data::Standing::Absent { trace }, _) => Self::Absent { trace: trace.and(Some(head)) },
            (data::Standing::InProgress { lapsed, .. }, Stored::InProgress(grant)) => {
                Self::InProgress { head, grant, lapsed }
            }
            (data::Standing::Indeterminate { since, tag, .. }, Stored::InProgress(grant)) => {
                Self::Indeterminate { head, grant, since, tag, stored: None }
            }
            (data::Standing::Indeterminate { since, tag, .. }, Stored::Indeterminate((grant, why))) => {
                Self::Indeterminate { head, grant, since, tag, stored: Some(why) }
            }
            (standing, Stored::Completed((grant, done))) => {
                let expired_since = standing.since().filter(|_| standing.word() == StateWord::Expired);
                Self::Completed { head, grant, done, expired_since }
            }
            _ => unreachable!("no other stored state reads as open or finished"),
        }
    }

    /// The head and its grant, unless the record is absent.
    pub fn present(&self) -> Option<(&'a Head, &'a Arc<Grant>)> {
        match self {
            Self::Absent { .. } => None,
            Self::InProgress { head, grant, .. }
            | Self::Indeterminate { head, grant, .. }
            | Self::Completed { head, grant, .. } => Some((head, grant)),
        }
    }

    /// Whether an attempt began, its lease expired and no retry has taken over.
    pub fn is_abandoned(&self, globals: &Globals) -> bool {
        self.ask(|standing| standing.is_abandoned(globals))
    }

    /// The name of the state.
    pub fn word(&self) -> StateWord {
        self.ask(|standing| standing.word())
    }

    /// Since when it is in this state, unless it is absent.
    pub fn since(&self) -> Option<Time> {
        self.ask(|standing| standing.since())
    }

    /// The next time at which the record reads differently without a command.
    pub fn next_change(&self, now: Time) -> Option<Time> {
        self.ask(|standing| standing.next_change(now))
    }

    fn ask<T>(&self, question: impl FnOnce(data::Standing<'_>) -> T) -> T {
        match *self {
            Self::Absent { trace } => question(data::Standing::Absent { trace: trace.map(unpack_head).as_ref() }),
            Self::InProgress { head, grant, lapsed } => {
                question(data::Standing::InProgress { head: &unpack_head(head), grant, lapsed })
            }
            Self::Indeterminate { head, grant, since, tag, stored } => {
                question(data::Standing::Indeterminate { head: &unpack_head(head), grant, since, tag, stored })
            }
            Self::Completed { head, grant, done, expired_since } => {
                question(data::Standing::Completed { head: &unpack_head(head), grant, done, expired_since })
            }
        }
    }
}
