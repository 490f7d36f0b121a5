//! Decides whether one lapse makes a function's calls suspects, which a worker runs apart from all others.
//!
//! A crash gives every running call a lapse, and an outage gives one to many. Keeping hundreds of slow ones apart would
//! stall a worker's other functions. So a function is *cleared* once such a call has survived its next attempt, or the
//! first renewal of that attempt's lease, and until one lapses again. Every node watches by itself, in memory.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;
use semel_core::id::{Fence, Time};
use semel_records::{
    data::{Head, ReasonTag, RecordRef, Standing},
    rules::State,
};

use super::probes::Function;

/// How many of a function's calls are watched for their next attempt.
const WATCHED_MAX: usize = 64;
const FUNCTIONS_MAX: usize = 4096;

#[derive(Default)]
pub(crate) struct Suspects(Mutex<BTreeMap<Function, Watch>>);

#[derive(Default)]
struct Watch {
    is_cleared: bool,
    /// The calls that were handed out with one lapse, each with the fence of the attempt that had lapsed.
    offered: VecDeque<(RecordRef, Fence)>,
    /// Those whose next attempt is running.
    running: VecDeque<(RecordRef, Fence)>,
}

/// What has become of a watched call.
#[derive(PartialEq, Eq)]
enum Fate {
    Untaken,
    Started,
    Renewed,
    Ended,
    Lapsed,
}

fn fate(state: &impl State, (call, lapsed): &(RecordRef, Fence), now: Time) -> Fate {
    let head = state.load(call);
    match Standing::of(head.as_deref(), now, state.globals()) {
        standing if standing.present().is_some_and(|(_, grant)| grant.fence() == *lapsed) => Fate::Untaken,
        Standing::InProgress { grant, .. } if grant.deadline.since_ms(grant.granted.at) > grant.lease_ms.into() => {
            Fate::Renewed
        }
        Standing::InProgress { .. } => Fate::Started,
        Standing::Indeterminate { tag: ReasonTag::LeaseLapsed, .. } => Fate::Lapsed,
        _ => Fate::Ended,
    }
}

impl Watch {
    fn review(&mut self, state: &impl State, now: Time) {
        let (mut has_survivor, mut has_lapse) = (false, false);
        for call in std::mem::take(&mut self.running).into_iter().chain(std::mem::take(&mut self.offered)) {
            let fate = fate(state, &call, now);
            has_survivor |= matches!(fate, Fate::Renewed | Fate::Ended);
            has_lapse |= fate == Fate::Lapsed;
            match fate {
                Fate::Untaken => self.offered.push_back(call),
                Fate::Started | Fate::Renewed => self.running.push_back(call),
                Fate::Ended | Fate::Lapsed => {}
            }
        }
        self.running.truncate(WATCHED_MAX);
        self.is_cleared = (self.is_cleared || has_survivor) && !has_lapse;
    }
}

impl Suspects {
    /// Takes note of what has become of a function's watched calls.
    pub(crate) fn review(&self, state: &impl State, function: &Function, now: Time) {
        if let Some(watch) = self.0.lock().get_mut(function) {
            watch.review(state, now);
        }
    }

    /// Watches a call with one lapse that is being handed out. Returns whether its function is cleared.
    pub(crate) fn offer(&self, function: Function, call: &RecordRef, head: &Head) -> bool {
        // A call that has its result runs without a lease of its own.
        let Some(grant) = head.grant().filter(|_| head.outcome().is_none()) else { return false };
        let mut all = self.0.lock();
        if all.len() >= FUNCTIONS_MAX {
            all.clear();
        }
        let watch = all.entry(function).or_default();
        watch.offered.retain(|(other, _)| other != call);
        watch.offered.push_front((call.clone(), grant.fence()));
        watch.offered.truncate(WATCHED_MAX);
        watch.is_cleared
    }
}
