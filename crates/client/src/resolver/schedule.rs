//! When a [`Settler`] asks about which record, in the loop of `reconcile::sweep`.
//!
//! It polls, because the watch carries neither abandoned records nor the end of a backoff.

use std::{convert::Infallible, future::Future, time::Duration};

use semel_proto::v1::{self, State};
use tokio::{task::JoinSet, time::Instant};

use super::settler::{Settler, backoff, is_open};
use crate::{
    Error,
    reconcile::sweep::{Asked, Deferred, Memory, Pace, Settings, Sweep, Turn},
    values::outcome::system_time,
};

/// The pause between two listings.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The rate limit does not apply to a record that has been open for less than this.
const FRESH: Duration = Duration::from_secs(5);

pub(super) async fn once(settler: &Settler) -> Result<(), Error> {
    let turn = |record: &v1::Record, _| unselected(settler, record).unwrap_or(Turn::Now);
    Sweep::new(settings(settler), &mut Memory::default(), &turn, |record| ask(settler.clone(), record)).once().await
}

pub(super) async fn forever(settler: &Settler, listed: impl Fn(u64)) -> Result<Infallible, Error> {
    let turn = |record: &v1::Record, known| unselected(settler, record).unwrap_or_else(|| turn(settler, record, known));
    let pace = Pace { shortest: POLL_INTERVAL, longest: POLL_INTERVAL, watch: None };
    let report = move |open: Result<u64, Error>| {
        match open {
            Ok(open) => listed(open),
            Err(error) => settler.warn(&format!("could not list the open records, retrying: {error}")),
        }
        Ok(())
    };
    let mut memory = Memory::default();
    Sweep::new(settings(settler), &mut memory, &turn, |record| ask(settler.clone(), record)).forever(pace, report).await
}

fn settings(settler: &Settler) -> Settings {
    let options = &settler.options;
    let listing = |state: State| v1::ListRequest {
        tenant: options.tenant.clone(),
        state: Some(state.into()),
        operation: if let [only] = options.operations.as_slice() { Some(only.clone()) } else { None },
        ..v1::ListRequest::default()
    };
    Settings {
        // A listing that waits for a slow resolver uses up its connection's HTTP/2 flow-control window. On a shared
        // connection, a few of them would block every other call.
        lister: settler.client.with_new_connections(),
        listings: [State::Indeterminate, State::InProgress].map(listing).into(),
        at_once: options.concurrency,
        repeats_per_second: settler.rate,
        foreign_hint: "`semel reconcile` selects records with --service and --adopt",
    }
}

/// Why a listed record is not one to settle, if it isn't.
fn unselected(settler: &Settler, record: &v1::Record) -> Option<Turn> {
    let options = &settler.options;
    let is_named = record.record.as_ref().is_some_and(|id| options.operations.contains(&id.operation));
    let passes_filters = is_open(record)
        && (is_named || options.operations.is_empty())
        && options.filter.as_ref().is_none_or(|filter| filter(record))
        && settler.age(record) >= options.older_than;
    if passes_filters { (!settler.owns(record)).then_some(Turn::Foreign) } else { Some(Turn::Never) }
}

fn turn(settler: &Settler, record: &v1::Record, Deferred { until, counts_from }: Deferred) -> Turn {
    if settler.reserved_for(record).is_some() || settler.time_until(record.check_again_at).is_some() {
        return Turn::Later;
    }
    let (now, age) = (Instant::now(), settler.age(record));
    let since = |at| settler.client.link.options.wall.now().duration_since(at).unwrap_or_default();
    let overdue = until.map(|until| now - until).or(record.check_again_at.and_then(system_time).map(since));
    match overdue {
        // Relative to the backoff, so that an old backlog does not hold up younger records.
        Some(overdue) if age >= FRESH && counts_from.is_none_or(|from| from > now) => {
            Turn::Queued(overdue.as_micros() / backoff(age, settler.options.backoff_max).as_millis())
        }
        _ => Turn::Now,
    }
}

/// Starts a question in a task of its own, which ends if the future is dropped.
fn ask(settler: Settler, record: v1::Record) -> impl Future<Output = Asked> {
    let (fence, is_abandoned, is_dry) = (record.fence, record.state() == State::InProgress, settler.options.dry_run);
    let mut task = JoinSet::new();
    task.spawn(async move { settler.attempt_when_free(record).await });
    async move {
        let report = match task.join_next().await.expect("it has a task").map_err(|error| error.try_into_panic()) {
            Ok(report) => report,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            Err(Err(_cancelled)) => {
                return Asked { fence, is_closed: Err(Error::Closed), deferred: Deferred::default() };
            }
        };
        let is_closed = report.result.map(|settled| settled.claim_again());
        // The server stores the backoff only of an indeterminate record that has got a verdict.
        let is_stored = !is_dry && is_closed.as_ref().is_ok_and(|is_closed| *is_closed || !is_abandoned);
        let until = (!is_stored).then(|| Instant::now() + report.retry_after);
        Asked { fence, is_closed, deferred: Deferred { until, counts_from: report.counts_from } }
    }
}
