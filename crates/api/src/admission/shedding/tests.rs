use std::pin::pin;

use futures_util::{FutureExt, future::join_all};

use super::*;

fn tenant(name: &str) -> Tenant {
    Tenant::parse(name).unwrap()
}

/// As many as get in at once.
fn crowd<'a>(shedder: &'a Shedder, name: &str) -> Vec<Admitted<'a>> {
    std::iter::from_fn(|| shedder.enter(tenant(name)).now_or_never()?.ok()).take(2 * limits::ADMITTED_MAX).collect()
}

#[tokio::test]
async fn a_burst_waits_for_places_and_another_tenant_has_its_share() {
    let shedder = Shedder::new();
    let mut loud = crowd(&shedder, "loud");
    assert_eq!((loud.len(), crowd(&shedder, "quiet").len()), (limits::ADMITTED_MAX, limits::ADMITTED_MAX / 2));
    let mut next = pin!(shedder.enter(tenant("loud")));
    assert!(next.as_mut().now_or_never().is_none());
    loud.pop();
    assert!(next.await.is_ok());
    drop(loud);
    assert!(shedder.claims.keys() == 0);
}

#[test]
fn a_crowd_is_called_back_one_by_one_within_a_bound_and_forgotten() {
    let (shedder, now) = (Shedder::new(), Instant::now());
    let (soonest, latest) = limits::SHED_RETRY_AFTER_MS.into_inner();
    let told: Vec<u64> = (0..10_000).filter_map(|_| shedder.shed(now).retry_after_ms).collect();
    assert_eq!([told[0], told[100], told[9_999]], [soonest, soonest + 100 * limits::SHED_APART_MS, latest]);
    assert_eq!(shedder.shed(now + Duration::from_millis(latest)).retry_after_ms, Some(soonest));
}

#[test]
fn the_time_between_two_that_are_shed_is_not_rounded_away() {
    let (shedder, now) = (Shedder::new(), Instant::now());
    let told = (0..=1000).filter_map(|us| shedder.shed(now + Duration::from_micros(us)).retry_after_ms).max();
    assert_eq!(told, Some(limits::SHED_RETRY_AFTER_MS.start() + 1000 * limits::SHED_APART_MS - 1));
}

#[tokio::test]
async fn a_tenant_that_is_shed_is_a_crowd_only_with_thousands_of_claims() {
    let is_crowd = async |claims| {
        let shedder = Shedder::new();
        drop(join_all((0..claims).map(|_| shedder.enter(tenant("loud")))).await);
        shedder.state.into_inner().limit.is_some()
    };
    assert_eq!(join_all([limits::CROWD_CLAIMS, limits::CROWD_CLAIMS + 1].map(is_crowd)).await, [false, true]);
}

/// A line at which "loud" has got fewer places then. Nothing changes about that before then.
fn thinned(at: Instant) -> Shedder {
    let (shedder, look) = (Shedder::new(), Duration::from_millis(limits::CROWD_LOOK_MS));
    let crowd = AdaptiveLimit::new(tenant("loud"), at - look, Duration::ZERO);
    shedder.state.lock().limit.insert(crowd).rejects(0, at, || look);
    shedder
}

#[tokio::test]
async fn a_crowd_is_thinned_at_no_cost_to_another_tenant_and_not_for_good() {
    let shedder = thinned(Instant::now() + Duration::from_secs(3600));
    assert_eq!(crowd(&shedder, "quiet").len(), limits::ADMITTED_MAX);
    let held = crowd(&shedder, "loud");
    assert!(held.len() < limits::ADMITTED_MAX);
    let mut refused = pin!(shedder.enter(tenant("loud")));
    assert!(refused.as_mut().now_or_never().is_none(), "it is not told at once");
    assert_eq!(shedder.claims.held_by(&tenant("loud")), held.len(), "and is in nobody's way meanwhile");
    assert_eq!(refused.await.err().map(|refusal| refusal.code), Some(Code::RateLimited));

    let shedder = thinned(Instant::now() - Duration::from_millis(limits::LINE_STANDING_MS));
    drop(shedder.join(&tenant("loud")));
    assert!(shedder.state.lock().limit.is_none());
}

#[tokio::test]
async fn a_line_that_stands_sheds_soon_until_it_has_been_empty() {
    let shedder = Shedder::new();
    let wait_ms = || shedder.join(&tenant("loud")).1;
    let held = crowd(&shedder, "loud");
    let refusal = shedder.enter(tenant("loud")).await.err().unwrap();
    assert_eq!((refusal.code, refusal.retry_after_ms), (Code::RateLimited, Some(*limits::SHED_RETRY_AFTER_MS.start())));
    assert_eq!(wait_ms(), Next::Wait(limits::LINE_STANDING_WAIT_MS_MAX));
    drop(held);
    let _held = crowd(&shedder, "loud");
    assert_eq!(wait_ms(), Next::Wait(limits::LINE_WAIT_MS_MAX));
}

const MANY: usize = 4 * limits::ADMITTED_MAX;

/// A crowd behind twenty looks for each of these, at a node that is busy with so many places; and the time then.
fn after(enough: &[usize]) -> (AdaptiveLimit, Instant) {
    let (mut now, mut worked) = (Instant::now(), Duration::ZERO);
    let mut limit = AdaptiveLimit::new(Tenant::parse("loud").unwrap(), now, worked);
    for enough in enough.iter().flat_map(|enough| [*enough; 20]) {
        now += ms(limits::CROWD_LOOK_MS);
        worked += ms(limits::CROWD_LOOK_MS).mul_f64((limit.slots as f64 / enough as f64).min(1.0));
        assert_eq!(limit.rejects(limits::CROWD_PLACES_MIN, now, || worked), None);
    }
    (limit, now)
}

#[test]
fn a_crowd_has_as_many_places_as_keep_the_node_busy() {
    assert_eq!(after(&[1]).0.slots, limits::CROWD_PLACES_MIN);
    for enough in [[1, 400], [MANY, 400]] {
        assert!((270..480).contains(&after(&enough).0.slots));
    }
}

#[test]
fn a_node_that_waits_for_its_log_keeps_its_line_or_gets_it_back() {
    for enough in [[MANY, MANY], [1, MANY]] {
        let (mut limit, now) = after(&enough);
        assert_eq!(limit.rejects(MANY, now, Duration::default), None);
    }
}

#[test]
fn refusals_are_spread_out_within_a_bound() {
    let (mut limit, now) = after(&[1]);
    let held: Vec<_> = (0..10_000).map(|_| limit.rejects(MANY, now, Duration::default).unwrap() - now).collect();
    let apart = Duration::from_micros(limits::CROWD_REFUSED_APART_US);
    assert_eq!([held[0], held[100], held[9_999]], [Duration::ZERO, 100 * apart, ms(limits::LINE_WAIT_MS_MAX)]);
}

#[test]
fn it_is_over_when_nobody_is_refused_and_at_last_in_any_case() {
    let (mut limit, now) = after(&[1]);
    limit.rejects(MANY, now, Duration::default).unwrap();
    assert!(!limit.is_over(now) && limit.is_over(now + ms(limits::LINE_STANDING_MS)));
    let end = limit.since + ms(limits::CROWD_THINNED_MS_MAX);
    limit.rejects(MANY, end, Duration::default).unwrap();
    assert!(limit.is_over(end));
}

#[tokio::test]
async fn a_claim_in_a_shared_request_leaves_the_queue_and_goes_alone() {
    let shedder = Shedder::new();
    let _running = crowd(&shedder, "loud");
    let goes_alone = async { shedder.enter(tenant("loud")).await.is_err_and(|refusal| delay::goes_alone(&refusal)) };
    assert!(delay::refusing(goes_alone).await);
    assert_eq!(shedder.claims.held_by(&tenant("loud")), limits::ADMITTED_MAX);
}
