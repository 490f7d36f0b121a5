//! Rate limit on failed authentication, per address.

use std::{
    net::{IpAddr, SocketAddr},
    num::NonZeroU32,
};

use parking_lot::Mutex;
use semel_core::{
    limits,
    refusal::{Code, Refusal},
};
use semel_runtime::{
    net::network,
    rate::{Bucket, RecentMap},
};
use tokio::time::Instant;

/// Kept apart from the tenants' buckets, so that unauthenticated clients cannot push those out.
pub(super) struct Failures {
    per_s: NonZeroU32,
    buckets: Mutex<RecentMap<IpAddr, Bucket>>,
}

impl Failures {
    pub(crate) fn new(per_s: u32) -> Self {
        let buckets = Mutex::new(RecentMap::new(limits::ADDRESSES_KEPT_MAX));
        Self { per_s: NonZeroU32::new(per_s).unwrap_or(NonZeroU32::MIN), buckets }
    }

    /// Counts an `unauthenticated` error, and turns it into `rate_limited` if the address is over its limit.
    pub(crate) fn told(&self, from: Option<&SocketAddr>, refusal: Refusal) -> Refusal {
        let Some(from) = from.filter(|_| refusal.code == Code::Unauthenticated) else { return refusal };
        let burst_s = limits::AUTHENTICATION_FAILURES_BURST_S.get();
        let counted = self.buckets.lock().entry(network(from.ip())).try_add(self.per_s, burst_s, Instant::now());
        let Err(ms) = counted else { return refusal };
        let detail = semel_core::refusal::TOO_MANY_FAILED_LOGINS;
        Refusal::new(Code::RateLimited, detail).retry_after_ms(ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::caller::{forbidden, unauthenticated};

    #[test]
    fn who_guesses_has_to_wait_and_nobody_else() {
        let failures = Failures::new(10);
        let told = |address: &str, refusal: Refusal| {
            failures.told(Some(&SocketAddr::new(address.parse().unwrap(), 1)), refusal).code
        };
        for _ in 0..100 {
            assert_eq!(told("10.0.0.1", unauthenticated()), Code::Unauthenticated);
        }
        // Of some hundred more a few pass while time goes on.
        let more = (0..300).filter(|_| told("10.0.0.1", unauthenticated()) == Code::RateLimited).count();
        assert!(more > 200, "{more}");
        assert_eq!(told("::ffff:10.0.0.1", unauthenticated()), Code::RateLimited, "the same address");
        assert_eq!(told("10.0.0.1", forbidden()), Code::Forbidden, "it has shown a good one");
        assert_eq!(told("10.0.0.2", unauthenticated()), Code::Unauthenticated);
        assert_eq!(failures.told(None, unauthenticated()).code, Code::Unauthenticated);
    }
}
