//! The scenarios that kill processes, break connections and race two instances.

use std::{
    pin::{Pin, pin},
    time::Duration,
};

use anyhow::Result;
use futures_util::future::{MaybeDone, maybe_done, try_join_all};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Runner;
use crate::{
    call::{Point, Side},
    instance::{Entrance, Instance},
    reply::Reply,
    request::Request,
    scenario::{Fault, Scenario},
    verdict::{Ending, Finding, Verdict},
};

/// The store stays down until the response, but no longer than this. SDKs give up on a claim sooner.
const OUTAGE_MAX: Duration = Duration::from_secs(20);
/// How long a queued report gets after an outage, and a duplicate that waits for the first request.
const GRACE: Duration = Duration::from_secs(3);
const CONCURRENT_ROUNDS: usize = 3;
const CONCURRENT_COPIES: usize = 8;

/// Waits for a trap to spring, until `grace` after the response.
pub(super) async fn catch<F: Future, T, E>(
    sending: Pin<&mut MaybeDone<F>>,
    trap: impl Future<Output = Result<T, E>>,
    grace: Duration,
) -> Option<T> {
    tokio::select! {
        biased;
        caught = trap => caught.ok(),
        () = async { sending.await; sleep(grace).await } => None,
    }
}

/// Timers have whole milliseconds, which is as long as many requests take.
async fn sleep_precisely_until(moment: Instant) {
    if moment > Instant::now() + Duration::from_millis(3) {
        sleep_until(moment - Duration::from_millis(3)).await;
    }
    std::thread::sleep(moment - Instant::now());
}

impl Runner<'_> {
    pub(super) async fn fault(&mut self, scenario: &Scenario, mut request: Request) -> Result<Finding> {
        let needs_store = matches!(scenario, Scenario::StoreDown | Scenario::StoreLost | Scenario::EarlyRetry);
        if needs_store && self.baseline.points.is_empty() {
            return Ok(Finding::new(Verdict::Untested, "the request makes no call to the store"));
        }
        if *scenario == Scenario::Overlap
            && let Some(finding) = self.start_second().await?
        {
            return Ok(finding);
        }
        let site = match scenario {
            Scenario::KillAtCall(_, name) | Scenario::Exchange(_, name) | Scenario::Abandon(name) => {
                let sites = self.declined_path().map_or(&self.profile.sites, |path| &path.sites);
                sites.iter().find(|site| site.name == *name).cloned()
            }
            _ => None,
        };
        for is_cold in [false, true] {
            if *scenario == Scenario::EarlyRetry {
                // A restart can take longer than a lease.
                self.store.keep_leases();
            }
            let (reply, was_reached) = match (scenario, site.clone()) {
                (Scenario::KillAtCall(side, _), Some(site)) => self.kill_at_exchange(*side, site, &request).await?,
                (Scenario::Abandon(_), Some(site)) => self.kill_at_exchange(Side::After, site, &request).await?,
                (Scenario::Exchange(fault, _), Some(site)) => self.fail_exchange(*fault, site, &request).await?,
                (Scenario::Refuse(name), _) => self.refuse(name, &request).await?,
                _ => self.inject(scenario, &request).await?,
            };
            let finding = self.recover(scenario, &request, reply).await?;
            if was_reached || finding.verdict.fails_the_run() {
                return Ok(finding);
            }
            if matches!(scenario, Scenario::Exchange(Fault::Timeout, _)) {
                let seconds = self.settings.wait.as_secs();
                let detail =
                    format!("the call did not time out within {seconds} s; shorten its time-out, or raise --wait");
                return Ok(Finding::new(Verdict::Untested, detail));
            }
            if !is_cold {
                // Some calls are made only without a warm connection or cache.
                self.first.kill();
                request = self.begin().await?;
            }
        }
        Ok(Finding::new(Verdict::Untested, "the request did not get to this point, in two tries"))
    }

    /// The store call at which a scenario strikes, if it has one.
    fn point_of(&self, scenario: &Scenario) -> Option<(Side, Point)> {
        let first = || self.baseline.points.first().map(|(_, point)| point);
        let points = self.declined_path().map_or(&self.baseline.points, |path| &path.points);
        let named = |name: &str| points.iter().find(|(own, _)| own == name).map(|(_, point)| point);
        let (side, point) = match scenario {
            Scenario::KillAtCall(side, call) => (*side, named(call)),
            Scenario::Abandon(call) => (Side::After, named(call)),
            Scenario::EarlyRetry => (Side::After, named("claim").or_else(first)),
            Scenario::Overlap => (Side::Before, named("complete")),
            Scenario::StoreLost => (Side::Before, named("complete").or_else(first)),
            _ => return None,
        };
        Some((side, point?.clone()))
    }

    /// Sends the request and fails it. Also returns whether it got to the point of the failure.
    async fn inject(&mut self, scenario: &Scenario, request: &Request) -> Result<(Reply, bool)> {
        let (entrance, point) = (self.first.entrance(), self.point_of(scenario));
        let Self { client, first, second, store, baseline, .. } = self;
        let mut sending = pin!(maybe_done(client.send_first(request, &entrance, baseline.tries)));
        let grace = if baseline.has_late_calls { self.effect_patience } else { Duration::ZERO };
        let (mut duplicate, mut was_reached) = (None, true);

        // Waits for the scenario's moment. What is paused there stays so until after the failure.
        let (mut paused, mut _held_response) = (None, None);
        match (scenario, point) {
            (_, Some((side, point))) => {
                paused = catch(sending.as_mut(), store.relay.on_call(side, point), grace).await;
                was_reached = paused.is_some();
            }
            (Scenario::KillBeforeResponse | Scenario::DroppedConnection, _) => {
                paused = catch(sending.as_mut(), first.wire.on_response(), Duration::ZERO).await;
                was_reached = paused.is_some();
            }
            (Scenario::KillAt(_) | Scenario::Sigterm | Scenario::Overlap, _) => {
                let delay = if let Scenario::KillAt(delay) = scenario { *delay } else { baseline.duration / 2 };
                // If this run is quicker than usual, the client still gets no response.
                _held_response = matches!(scenario, Scenario::KillAt(_)).then(|| first.wire.on_response());
                match catch(sending.as_mut(), first.wire.on_request(), Duration::ZERO).await {
                    Some(arrival) => sleep_precisely_until(arrival + delay).await,
                    None => was_reached = false,
                }
            }
            (Scenario::StoreDown, _) => {}
            _ => sending.as_mut().await,
        }

        match scenario {
            _ if !was_reached => {}
            Scenario::LostResponse => client.note("the response is lost"),
            Scenario::DroppedConnection => client.note("the connection to the application breaks before its response"),
            Scenario::StoreDown | Scenario::StoreLost => {
                store.wire.listener.close().await;
                client.note("the store goes down");
                paused = None;
                let _ = timeout(OUTAGE_MAX, sending.as_mut()).await;
                store.wire.listener.open().await?;
                client.note("the store is back");
            }
            Scenario::Overlap => {
                let other = second.as_ref().expect("it was started").entrance();
                let mut copy = pin!(maybe_done(client.send("a copy to the second instance", request, &other)));
                let _ = timeout(GRACE, copy.as_mut()).await;
                paused.take().into_iter().for_each(|paused| paused.resume());
                tokio::join!(copy.as_mut(), sending.as_mut());
                duplicate = copy.take_output().transpose()?;
            }
            Scenario::Sigterm => {
                client.note("the application gets SIGTERM");
                first.terminate().await;
            }
            Scenario::KillAt(_) | Scenario::KillBeforeResponse => {
                client.note("the application is killed");
                first.kill_application();
            }
            _ => {
                client.note(if self.settings.proxy.is_some() {
                    "the application and the proxy are killed"
                } else {
                    "the application is killed"
                });
                first.kill();
            }
        }
        drop((paused, _held_response));
        sending.as_mut().await;
        let reply = sending.take_output().expect("it has ended")?;
        Ok((duplicate.filter(|duplicate| !duplicate.is_success()).unwrap_or(reply), was_reached))
    }

    /// Restarts what was killed, retries, and counts.
    async fn recover(&mut self, scenario: &Scenario, request: &Request, reply: Reply) -> Result<Finding> {
        let is_killed = self.first.is_killed();
        if is_killed {
            if *scenario != Scenario::EarlyRetry {
                self.store.expire_leases();
            }
            self.calm_since = Some(Instant::now());
            self.is_restarted = self.first.start().await?;
            let change = &self.counter.read().await? - &self.before;
            self.had_acted = change.values().any(|change| change != 0.0);
            self.client.note(format!("the application is back; counts: {}", self.counter.describe(&change)));
        }
        let ending = match scenario {
            Scenario::Abandon(_) => return self.abandon(request).await,
            // A client that has logged in again, or has waited, sends the same key.
            Scenario::Exchange(Fault::Status(_), _) => self.retry_unless_successful(request, reply).await?,
            _ if scenario.fails_a_dependency() && reply.is_refusal() => self.confirm_refusal(request, reply).await?,
            Scenario::LostResponse | Scenario::KillAfterResponse => self.retry(request).await?,
            Scenario::EarlyRetry if is_killed && !reply.is_success() => {
                let reply = self.retry_before_the_lease_ends(request).await?;
                self.retry_unless_successful(request, reply).await?
            }
            Scenario::StoreDown | Scenario::StoreLost => {
                self.wait_for_queued_report().await;
                if reply.is_success() {
                    let finding = self.judge(Ending::Final(reply)).await?;
                    if finding.verdict.fails_the_run() {
                        return Ok(finding);
                    }
                    // Had the application run without the store, only a retry would show it.
                    self.client.note("the response is lost");
                }
                self.retry(request).await?
            }
            Scenario::EarlyRetry => {
                self.store.expire_leases();
                self.retry_unless_successful(request, reply).await?
            }
            _ => self.retry_unless_successful(request, reply).await?,
        };
        self.judge(ending).await
    }

    async fn retry_before_the_lease_ends(&self, request: &Request) -> Result<Reply> {
        let (entrance, known) = (self.first.entrance(), self.store.relay.calls().len());
        let mut sending = pin!(maybe_done(self.client.send("an early retry", request, &entrance)));
        // A claim that waits for the dead owner is not left waiting.
        while timeout(GRACE, sending.as_mut()).await.is_err() && self.store.relay.calls().len() == known {}
        self.store.expire_leases();
        sending.as_mut().await;
        sending.take_output().expect("it has ended")
    }

    async fn wait_for_queued_report(&self) {
        let deadline = Instant::now() + GRACE;
        while self.store.relay.calls().last().is_some_and(|call| call.answer.is_none()) && Instant::now() < deadline {
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Returns a finding if there can't be a second instance.
    async fn start_second(&mut self) -> Result<Option<Finding>> {
        if self.second.is_none() {
            self.second = Some(Instance::new(self.settings, &self.shell, &self.dependencies, self.scratch).await?);
        }
        let started = self.second.as_mut().expect("it was just set").start().await;
        Ok(started.err().map(|error| {
            self.second = None;
            let text = format!("{error:#}");
            let (first, last) =
                (text.lines().next().unwrap_or_default(), text.lines().skip(1).last().unwrap_or_default());
            Finding::new(Verdict::Undecided, format!("a second instance did not start: {first} {last}"))
        }))
    }

    pub(super) async fn concurrent(&mut self, mut request: Request) -> Result<Finding> {
        if let Some(finding) = self.start_second().await? {
            return Ok(finding);
        }
        let entrances: Vec<Entrance> = [&self.first].into_iter().chain(&self.second).map(Instance::entrance).collect();
        for round in 1.. {
            let labels: Vec<_> = (1..=CONCURRENT_COPIES).map(|copy| format!("copy {copy}")).collect();
            let copies = labels.iter().zip(entrances.iter().cycle());
            let replies =
                try_join_all(copies.map(|(label, entrance)| self.client.send(label, &request, entrance))).await?;
            // A client that was told to wait retries.
            let reply = replies.into_iter().min_by_key(Reply::is_success).expect("there are copies");
            let ending = self.retry_unless_successful(&request, reply).await?;
            let finding = self.judge(ending).await?;
            if finding.verdict != Verdict::Once || round == CONCURRENT_ROUNDS {
                return Ok(finding);
            }
            request = self.begin().await?;
        }
        unreachable!("the last round returns")
    }
}
