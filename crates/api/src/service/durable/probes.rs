//! Paces the calls of a function that keep failing, like a half-open circuit breaker with slow start.
//!
//! Each function has a token bucket, and handing out such a call takes a token. Time adds few tokens, and each call that
//! recovers adds two. Every node counts by itself, in memory.
//!
//! A call's first retries need no token. But in an outage they alone would be several times the normal rate, so a
//! function is *down* while nearly all of them fail, and then every call that has failed needs one.
//!
//! Only a retry tells a call that always fails from one that has failed once. So none waits for a token for long,
//! compared with the time for which it has been failing.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use parking_lot::Mutex;
use semel_core::id::{KeyedHash, Tenant, Time};
use semel_records::{
    data::{Attempt, Head, RecordRef},
    rules::{
        State,
        key::{read, repeat},
    },
};
use tokio::time::Instant;

/// A call keeps failing once it has failed for this long without a new result, ms.
const FAILING_MS: u64 = 5_000;
/// A call waits for a token for at most this long, ms, or for [`PACED_FACTOR`] times as long as it has been failing.
const PACED_MS: u64 = 30_000;
const PACED_FACTOR: u64 = 20;
/// In this interval, time adds one token, up to [`BURST`], and takes away one miss.
const INTERVAL: Duration = Duration::from_secs(3);
const BURST: usize = 8;
const TOKENS_MAX: usize = 64;
/// A function is down while it has this many misses. It counts up to twice as many.
const MISSES_MAX: usize = 32;
/// How many of a function's latest retries are watched for their outcome.
const WATCHED_MAX: usize = 64;
const BUCKETS_MAX: usize = 4096;
/// No call is held back when a resend window closes within this time, ms.
pub(crate) const RESEND_MARGIN_MS: u64 = 300_000;

/// When a call last failed, and for how long it has been failing, ms.
fn last_failure(call: &Head) -> Option<(Time, u64)> {
    let progress = call.terms.progress().filter(|progress| progress.attempt != Some(Attempt::Paused))?;
    Some((progress.failed_at?, progress.failing_ms))
}

/// Whether a due call needs a token. It waits for at most half of what its last failure has left of a resend window.
pub(crate) fn is_paced(state: &impl State, record: &RecordRef, call: &Head, is_down: bool, now: Time) -> bool {
    let may_wait = |(failed_at, failing_ms): &(Time, u64)| {
        (is_down || *failing_ms >= FAILING_MS)
            && now.since_ms(*failed_at) < PACED_MS.max(failing_ms.saturating_mul(PACED_FACTOR))
    };
    let Some((failed_at, _)) = last_failure(call).filter(may_wait) else { return false };
    let mut windows = call.terms.started().iter().filter_map(|step| {
        let step = step.name.within(&record.tenant);
        repeat::outlook(state, &step, &*read::head(state, &step, now)?, now)?.resend_until
    });
    windows.all(|until| until <= now || until.since_ms(now) > now.since_ms(failed_at).max(RESEND_MARGIN_MS))
}

/// The buckets, by function and service.
#[derive(Default)]
pub(crate) struct Probes(Mutex<BTreeMap<Function, Bucket>>);

pub(crate) type Function = (Tenant, KeyedHash, Option<String>);

struct Bucket {
    tokens: usize,
    /// The retries without a token that have failed again. Each call that recovers halves them.
    misses: usize,
    filled_at: Instant,
    watched: VecDeque<Retry>,
}

/// A call that was handed out after a failure.
struct Retry {
    call: RecordRef,
    failed_at: Time,
    had_token: bool,
}

impl Probes {
    /// Counts the time that has passed and the outcomes of a function's retries. Returns whether it is down.
    pub(crate) fn review(&self, state: &impl State, function: &Function) -> bool {
        let (mut all, now) = (self.0.lock(), Instant::now());
        let Some(Bucket { tokens, misses, filled_at, watched }) = all.get_mut(function) else { return false };
        while *filled_at + INTERVAL <= now {
            (*tokens, *misses) = (*tokens + usize::from(*tokens < BURST), misses.saturating_sub(1));
            *filled_at = if *tokens >= BURST && *misses == 0 { now } else { *filled_at + INTERVAL };
        }
        watched.retain(|retry| {
            match state.load(&retry.call).and_then(|head| last_failure(&head)) {
                Some((at, _)) if at == retry.failed_at => return true,
                Some((_, 1..)) => *misses = (*misses + usize::from(!retry.had_token)).min(2 * MISSES_MAX),
                _ => (*tokens, *misses) = (TOKENS_MAX.min(*tokens + 2), *misses / 2),
            }
            false
        });
        *misses >= MISSES_MAX
    }

    /// Whether a due call may be handed out. If it is paced, that takes a token.
    pub(crate) fn admit(&self, function: Function, call: &RecordRef, head: &Head, is_paced: bool) -> bool {
        let Some((failed_at, _)) = last_failure(head) else { return true };
        let mut all = self.0.lock();
        if all.len() >= BUCKETS_MAX {
            all.clear();
        }
        let full = || Bucket { tokens: BURST, misses: 0, filled_at: Instant::now(), watched: VecDeque::new() };
        let bucket = all.entry(function).or_insert_with(full);
        let Some(left) = bucket.tokens.checked_sub(is_paced.into()) else { return false };
        bucket.tokens = left;
        bucket.watched.retain(|other| other.call != *call);
        bucket.watched.push_front(Retry { call: call.clone(), failed_at, had_token: is_paced });
        bucket.watched.truncate(WATCHED_MAX);
        true
    }

    /// Gives a function a full bucket.
    pub(crate) fn reset(&self, function: &Function) {
        self.0.lock().remove(function);
    }
}
