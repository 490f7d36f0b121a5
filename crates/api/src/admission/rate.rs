//! The rate limiter: configured request limits, the policies' claim limits, and the tenant throttle.
//!
//! A limit rejects the excess. The throttle delays it instead, and only while another tenant is active and quiet: fair
//! queuing alone doesn't protect that tenant, because busy CPUs and disks slow down every request.

use std::{num::NonZeroU32, time::Duration};

use parking_lot::Mutex;
use semel_core::{
    id::{KeyedHash, Tenant},
    limits,
    refusal::{Code, Refusal},
};
use semel_records::codec::Entry;
use semel_runtime::{
    rate::{Bucket, RecentMap},
    settings::RequestRates,
};
use tokio::time::Instant;

use crate::auth::{Caller, Scope};

/// The throttle lets this much of its rate through at once. A tenant that has used less than half of it is quiet.
const BURST: Duration = Duration::from_millis(limits::FLOOD_BURST_MS);
/// The throttle's longest delay. A request that reaches it is not counted.
pub(crate) const WAIT_MAX: Duration = Duration::from_millis(limits::FLOOD_WAIT_MS_MAX);

/// Room for the buckets of credentials and of tenants.
const BUCKETS_MAX: usize = 3 * limits::RATED_CALLERS_KEPT_MAX;

const TOKEN_EXCEEDED: &str =
    "this credential's rate limit is exceeded (limits.token_requests_per_s in the node's configuration); retry later";
const TENANT_EXCEEDED: &str =
    "this tenant's rate limit is exceeded (limits.tenant_requests_per_s in the node's configuration); retry later";
const CLAIMS_EXCEEDED: &str = "the claim rate limit is exceeded (claims_per_s in the policy); retry later";

/// What a bucket counts, within its tenant.
#[derive(PartialEq, Eq, Hash)]
enum Meter {
    Requests,
    Credential(Box<str>),
    /// Claims of one operation, or of all that have no limit of their own. A new rate starts a new bucket.
    Claims(Option<KeyedHash>, u32),
}

/// What the throttle knows of a tenant.
#[derive(Clone, Copy, Default)]
struct Traffic {
    /// Requests at this node.
    local: Bucket,
    /// Commands in the log, which include the requests at other nodes.
    logged: Bucket,
}

impl Traffic {
    fn is_quiet(&self, now: Instant) -> bool {
        self.local.level(now) < BURST / 2 && self.logged.level(now) < BURST / 2
    }
}

/// The request rates of credentials and tenants, and the tenant throttle.
pub struct RateLimiter {
    throttle_per_s: NonZeroU32,
    state: Mutex<State>,
}

struct State {
    buckets: RecentMap<(Option<Tenant>, Meter), Bucket>,
    traffic: RecentMap<Tenant, Traffic>,
    /// The last two quiet tenants and when they were seen. Two, so that one differs from the tenant that asks.
    quiet: [Option<(Tenant, Instant)>; 2],
    throttled: u64,
}

impl RateLimiter {
    /// A limiter that slows a flood to this many calls a second.
    pub fn new(throttle_per_s: NonZeroU32) -> Self {
        let (buckets, traffic) = (RecentMap::new(BUCKETS_MAX), RecentMap::new(BUCKETS_MAX / 2));
        Self { throttle_per_s, state: Mutex::new(State { buckets, traffic, quiet: [None, None], throttled: 0 }) }
    }

    /// Counts a request against its credential's limit, then against its tenant's. An open node has neither.
    pub fn check_request(&self, caller: &Caller, rates: RequestRates) -> Result<(), Refusal> {
        let tenant = match caller.scope() {
            Scope::Open => return Ok(()),
            Scope::Tenant(tenant) => Some(tenant),
            Scope::Cluster => None,
        };
        if let Some(per_s @ 1..) = rates.token_per_s {
            self.check(tenant, Meter::Credential(caller.actor(None).into()), per_s, TOKEN_EXCEEDED, Instant::now())?;
        }
        if let (Some(per_s @ 1..), Some(_)) = (rates.tenant_per_s, tenant) {
            self.check(tenant, Meter::Requests, per_s, TENANT_EXCEEDED, Instant::now())?;
        }
        Ok(())
    }

    /// Counts a claim against a policy's limit. A limit of zero rejects every claim.
    pub(crate) fn check_claim(
        &self,
        tenant: &Tenant,
        operation: Option<KeyedHash>,
        per_s: u32,
        now: Instant,
    ) -> Result<(), Refusal> {
        self.check(Some(tenant), Meter::Claims(operation, per_s), per_s, CLAIMS_EXCEEDED, now)
    }

    fn check(
        &self,
        tenant: Option<&Tenant>,
        meter: Meter,
        per_s: u32,
        detail: &'static str,
        now: Instant,
    ) -> Result<(), Refusal> {
        let add = |per_s| self.state.lock().buckets.entry((tenant.cloned(), meter)).try_add(per_s, 1, now);
        NonZeroU32::new(per_s)
            .map_or(Err(1000), add)
            .map_err(|ms| Refusal::new(Code::RateLimited, detail).retry_after_ms(ms))
    }

    /// How long `requests` take at the throttle's rate.
    pub(crate) fn time_of(&self, requests: usize) -> Duration {
        (Duration::from_secs(1) / self.throttle_per_s.get()).saturating_mul(u32::try_from(requests).unwrap_or(u32::MAX))
    }

    /// Counts `requests` and returns their delay, if any.
    pub(crate) fn throttle(&self, tenant: &Tenant, requests: usize, now: Instant) -> Option<Duration> {
        self.throttle_up_to(Duration::MAX, tenant, requests, now)
    }

    /// The same for requests that are sent again if their delay exceeds `longest`, and counted then.
    pub(crate) fn throttle_up_to(
        &self,
        longest: Duration,
        tenant: &Tenant,
        requests: usize,
        now: Instant,
    ) -> Option<Duration> {
        let mut state = self.state.lock();
        let recently = Duration::from_millis(limits::FLOOD_SLOWED_MS);
        let contended = state.quiet.iter().flatten().any(|(other, at)| other != tenant && now < *at + recently);
        let traffic = state.traffic.entry(tenant.clone());
        // Traffic that disturbed nobody is not held against the tenant later.
        let level = traffic.local.level(now).min(if contended { Duration::MAX } else { BURST });
        let wait = level.saturating_sub(BURST).min(WAIT_MAX);
        if wait > longest {
            return Some(wait);
        }
        if wait < WAIT_MAX {
            traffic.local.set(level + self.time_of(requests), now);
        }
        if traffic.is_quiet(now) {
            state.note_quiet(tenant, now);
        }
        state.throttled += u64::from(!wait.is_zero());
        (!wait.is_zero()).then_some(wait)
    }

    /// Counts the commands of an applied entry.
    pub(crate) fn logged(&self, entry: &Entry, now: Instant) {
        let mut state = self.state.lock();
        for commands in entry.commands.chunk_by(|one, next| one.tenant() == next.tenant()) {
            let Some(tenant) = commands[0].tenant() else { continue };
            let traffic = state.traffic.entry(tenant.clone());
            traffic.logged.set(traffic.logged.level(now).min(BURST) + self.time_of(commands.len()), now);
            if traffic.is_quiet(now) {
                state.note_quiet(tenant, now);
            }
        }
    }

    /// The number of delayed requests since the last call.
    pub(crate) fn take_throttled(&self) -> u64 {
        std::mem::take(&mut self.state.lock().throttled)
    }
}

impl State {
    fn note_quiet(&mut self, tenant: &Tenant, now: Instant) {
        if self.quiet[0].as_ref().is_some_and(|(last, _)| last != tenant) {
            self.quiet.swap(0, 1);
        }
        self.quiet[0] = Some((tenant.clone(), now));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use semel_core::id::Time;
    use semel_records::{
        codec::Logged,
        data::{Command, TenantOpened, Wrapped},
    };

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const LATELY: Duration = Duration::from_millis(limits::FLOOD_SLOWED_MS);

    fn tenant(name: &str) -> Tenant {
        Tenant::parse(name).unwrap()
    }

    /// At a call a millisecond; `loud` has flooded for a while.
    fn flooded() -> (RateLimiter, Tenant, Instant) {
        let (limiter, loud, now) = (RateLimiter::new(NonZeroU32::new(1000).unwrap()), tenant("loud"), Instant::now());
        assert!((0..10_000).all(|_| limiter.throttle(&loud, 1, now).is_none()), "alone it has all there is");
        (limiter, loud, now)
    }

    #[test]
    fn a_flood_goes_at_the_rate_while_a_modest_tenant_calls() {
        let (limiter, loud, now) = flooded();
        assert_eq!(limiter.throttle(&tenant("quiet"), 1, now), None);
        assert_eq!([1, 1000, 1].map(|calls| limiter.throttle(&loud, calls, now)), [1, 2, 1002].map(|ms| Some(ms * MS)));
        assert_eq!(limiter.throttle(&tenant("quiet"), 1, now), None);
        assert!(limiter.throttle(&loud, 1, now + LATELY - MS).is_some());
        assert_eq!(limiter.throttle(&loud, 1, now + LATELY), None, "and no longer");
    }

    #[test]
    fn what_would_wait_too_long_is_not_counted() {
        let (limiter, loud, now) = flooded();
        limiter.throttle(&tenant("quiet"), 1, now);
        assert_eq!((0..10_000).filter_map(|_| limiter.throttle(&loud, 1, now)).max(), Some(WAIT_MAX));
        assert_eq!(limiter.throttle(&loud, 1, now + 10 * MS), Some(WAIT_MAX - 10 * MS));
    }

    #[test]
    fn what_is_sent_again_alone_is_counted_only_then() {
        let (limiter, loud, now) = flooded();
        limiter.throttle(&tenant("quiet"), 1, now);
        assert_eq!((0..100).filter_map(|_| limiter.throttle_up_to(5 * MS, &loud, 1, now)).max(), Some(6 * MS));
        assert_eq!(limiter.take_throttled(), 5);
    }

    #[test]
    fn floods_do_not_slow_each_other() {
        let (limiter, loud, now) = flooded();
        for tenant in [tenant("louder"), loud].iter().cycle().take(10) {
            assert_eq!(limiter.throttle(tenant, 1000, now + LATELY), None);
        }
    }

    #[test]
    fn a_tenant_at_another_node_is_known_by_the_log() {
        for (commands, is_slowed) in [(1, true), (1000, false)] {
            let (limiter, loud, now) = flooded();
            let index_key = Wrapped { wrapping_id: 0, bytes: Default::default() };
            let command =
                Arc::new(Logged::from(Command::TenantOpened(&TenantOpened { tenant: tenant("elsewhere"), index_key })));
            limiter.logged(&Entry { time: Time(0), commands: vec![command; commands] }, now);
            assert_eq!(limiter.throttle(&loud, 1, now).is_some(), is_slowed);
        }
    }

    #[test]
    fn claim_limits_are_separate_per_operation_and_restart_when_the_policy_changes() {
        let (limiter, acme, now) = flooded();
        let allowed =
            |operation, per_s| (0..100).filter(|_| limiter.check_claim(&acme, operation, per_s, now).is_ok()).count();
        assert_eq!([3, 3, 7, 0].map(|per_s| allowed(None, per_s)), [3, 0, 7, 0]);
        assert_eq!([1, 2, 1].map(|hash| allowed(Some(KeyedHash([hash; 16])), 7)), [7, 7, 0]);
    }
}
