//! Overload: only so many claims are worked on at once, the others wait in line, and where that line stands they are shed. Owners
//! never wait here: what was granted is finished first, or leases would lapse and their records become indeterminate.
//!
//! A burst is told from overload by whether the line has been empty lately (controlled delay: Nichols and Jacobson, 2012; for
//! requests, Maurer, "Fail at Scale", 2015). A tenant within its equal share goes past the line.
//!
//! Sessions don't come here. Their window holds them back, and one whose client reads no answers would keep its places.

use std::{collections::HashMap, time::Duration};

use foldhash::fast::RandomState;
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, timeout},
};

use super::{Log, Service, request::ClaimRequest};
use crate::{
    auth::Caller,
    id::Tenant,
    limits,
    refusal::{Code, Refusal},
};

/// The claims that are worked on, and those that wait for that. Bounded by the connections and streams that they come on.
pub(super) struct Line {
    places: Semaphore,
    present: Mutex<Present>,
}

#[derive(Default)]
struct Present {
    /// Claims of each tenant that has any.
    tenants: HashMap<Tenant, usize, RandomState>,
    /// Since when no claim has found a free place.
    full_since: Option<Instant>,
    /// When the claim that was shed last is to come back.
    called_for: Option<Instant>,
}

/// A claim that is in line or worked on, until this is dropped.
pub struct Admitted<'a> {
    line: &'a Line,
    tenant: Tenant,
    place: Option<SemaphorePermit<'a>>,
}

impl Line {
    pub fn new() -> Self {
        Self { places: Semaphore::new(limits::ADMITTED_MAX), present: Mutex::default() }
    }

    /// Counts a claim in; how long it may wait for a place, ms, where it needs one and has none.
    fn join(&self, tenant: Tenant) -> (Admitted<'_>, Option<u64>) {
        let mut present = self.present.lock();
        let own = *present.tenants.entry(tenant.clone()).and_modify(|own| *own += 1).or_insert(1);
        let joined = Admitted { line: self, tenant, place: self.places.try_acquire().ok() };
        if joined.place.is_some() {
            present.full_since = None;
            return (joined, None);
        }
        let full_for = present.full_since.get_or_insert_with(Instant::now).elapsed();
        let stands = full_for >= Duration::from_millis(limits::LINE_STANDING_MS);
        let wait_ms = if stands { limits::LINE_STANDING_WAIT_MS_MAX } else { limits::LINE_WAIT_MS_MAX };
        (joined, (own > limits::ADMITTED_MAX / present.tenants.len()).then_some(wait_ms))
    }

    async fn enter(&self, tenant: Tenant) -> Result<Admitted<'_>, Refusal> {
        let (mut joined, wait_ms) = self.join(tenant);
        if let Some(wait_ms) = wait_ms {
            let place = timeout(Duration::from_millis(wait_ms), self.places.acquire()).await;
            joined.place = Some(place.map_err(|_| self.shed(Instant::now()))?.expect("it is never closed"));
        }
        Ok(joined)
    }

    /// Each is told to come back a little after the one before. The larger a crowd, the longer it stays away: to refuse a claim takes
    /// half as long as to grant it.
    fn shed(&self, now: Instant) -> Refusal {
        let (soonest, latest) = limits::SHED_RETRY_AFTER_MS.into_inner();
        let called_for = &mut self.present.lock().called_for;
        let after = called_for.map_or(Duration::ZERO, |at| at.saturating_duration_since(now));
        let after_ms = (after.as_millis() as u64 + limits::SHED_APART_MS).clamp(soonest, latest);
        *called_for = Some(now + Duration::from_millis(after_ms));
        let detail = "more claims come than the node can decide; nothing was claimed: send it again later";
        Refusal::new(Code::RateLimited, detail).retry_after_ms(after_ms)
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        let mut present = self.line.present.lock();
        match present.tenants.get_mut(&self.tenant) {
            Some(own @ 2..) => *own -= 1,
            _ => drop(present.tenants.remove(&self.tenant)),
        }
    }
}

impl<L: Log> Service<L> {
    /// Waits until a claim may be worked on, and takes that time off its own. What is returned is held until it is answered;
    /// one that may wait for an owner holds nothing.
    ///
    /// # Errors
    /// `rate_limited` under overload.
    pub async fn admit(&self, caller: &Caller, request: &mut ClaimRequest) -> Result<Option<Admitted<'_>>, Refusal> {
        // What names another tenant is refused by the claim itself.
        let Ok(tenant) = caller.tenant(request.record.tenant.as_ref()) else { return Ok(None) };
        let received = Instant::now();
        let admitted = self.line.enter(tenant).await?;
        request.has_waited(received.elapsed());
        Ok((request.wait_ms == 0).then_some(admitted))
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    fn tenant(name: &str) -> Tenant {
        Tenant::parse(name).unwrap()
    }

    /// As many as get in at once.
    fn crowd<'a>(line: &'a Line, name: &str) -> Vec<Admitted<'a>> {
        std::iter::from_fn(|| line.enter(tenant(name)).now_or_never()?.ok()).take(2 * limits::ADMITTED_MAX).collect()
    }

    #[tokio::test]
    async fn a_burst_waits_for_places_and_another_tenant_has_its_share() {
        let line = Line::new();
        let mut loud = crowd(&line, "loud");
        assert_eq!((loud.len(), crowd(&line, "quiet").len()), (limits::ADMITTED_MAX, limits::ADMITTED_MAX / 2));
        let mut next = pin!(line.enter(tenant("loud")));
        assert!(next.as_mut().now_or_never().is_none());
        loud.pop();
        assert!(next.await.is_ok());
        drop(loud);
        assert!(line.present.lock().tenants.is_empty());
    }

    #[test]
    fn a_crowd_is_called_back_one_by_one_within_a_bound_and_forgotten() {
        let (line, now) = (Line::new(), Instant::now());
        let (soonest, latest) = limits::SHED_RETRY_AFTER_MS.into_inner();
        let told: Vec<u64> = (0..10_000).filter_map(|_| line.shed(now).retry_after_ms).collect();
        assert_eq!([told[0], told[100], told[9_999]], [soonest, soonest + 100 * limits::SHED_APART_MS, latest]);
        assert_eq!(line.shed(now + Duration::from_millis(latest)).retry_after_ms, Some(soonest));
    }

    #[tokio::test]
    async fn a_line_that_stands_sheds_soon_until_it_has_been_empty() {
        let line = Line::new();
        let wait_ms = || line.join(tenant("loud")).1;
        let held = crowd(&line, "loud");
        let refusal = line.enter(tenant("loud")).await.err().unwrap();
        assert_eq!(
            (refusal.code, refusal.retry_after_ms),
            (Code::RateLimited, Some(*limits::SHED_RETRY_AFTER_MS.start()))
        );
        assert_eq!(wait_ms(), Some(limits::LINE_STANDING_WAIT_MS_MAX));
        drop(held);
        let _held = crowd(&line, "loud");
        assert_eq!(wait_ms(), Some(limits::LINE_WAIT_MS_MAX));
    }
}
