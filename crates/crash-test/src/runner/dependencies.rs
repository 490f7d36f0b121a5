//! The scenarios that fail a dependency, or kill the application at an exchange with one.

use std::{pin::pin, time::Duration};

use anyhow::Result;
use futures_util::future::maybe_done;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{Runner, SHORT_WAIT, faults::catch};
use crate::{
    call::Side, dependency::Decision, exchange::Site, reply::Reply, request::Request, scenario::Fault, steps::NamedStep,
};

/// A dependency stays down until the response, but no longer than this. A pool may wait for it much longer.
const OUTAGE_MAX: Duration = Duration::from_secs(5);
/// How often one exchange fails in a row. It outlasts a usual retry loop, and lets an endless one finish.
const REPEATS_MAX: usize = 6;
/// How long a handler that doesn't wait for an exchange gets for its next call to the store.
const LINGER: Duration = Duration::from_millis(200);
/// The least time between an HTTP call and its repeat, so that a time stamp in whole seconds differs.
const REPEAT_AFTER: Duration = Duration::from_secs(1);
/// How late a slow answer comes, unless the application goes on without it sooner.
const SLOW_ANSWER: Duration = Duration::from_millis(1500);
const POLL: Duration = Duration::from_millis(20);

impl Runner<'_> {
    /// Ends when the application does something that a plain run doesn't, such as a fallback after a timer.
    async fn leaves_the_usual_path(&self) {
        let is_unusual = || {
            let (calls, exchanges) = (self.store.relay.calls(), self.dependencies.exchanges());
            let mut steps = calls.iter().filter_map(NamedStep::started_by);
            steps.any(|step| !self.profile.steps.contains(&step))
                || exchanges.iter().any(|own| own.is_accepted_call() && !self.profile.is_usual(own))
        };
        while !is_unusual() {
            sleep(POLL).await;
        }
    }
}

// Each method sends the request and fails it, and also returns whether the failure came about.
impl Runner<'_> {
    pub(super) async fn refuse(&mut self, name: &str, request: &Request) -> Result<(Reply, bool)> {
        let listener = self.dependencies.listener(name).expect("the plan was checked");
        listener.close().await;
        self.client.note(format!("{name} goes down"));
        let entrance = self.first.entrance();
        let mut sending = pin!(maybe_done(self.client.send_first(request, &entrance, self.baseline.tries)));
        if timeout(OUTAGE_MAX + self.baseline.duration, sending.as_mut()).await.is_ok() {
            sleep(self.baseline.quiet()).await;
        }
        listener.open().await?;
        self.client.note(format!("{name} is back"));
        sending.as_mut().await;
        let reply = sending.take_output().expect("it has ended")?;
        if !reply.is_success() {
            // Dead pooled connections and open circuit breakers would fail the retries.
            self.client.note("the application is restarted");
            self.first.kill();
        }
        Ok((reply, true))
    }

    pub(super) async fn kill_at_exchange(
        &mut self,
        side: Side,
        site: Site,
        request: &Request,
    ) -> Result<(Reply, bool)> {
        let is_compared = side == Side::After && site.sample.http.is_some();
        let (entrance, mut trap) = (self.first.entrance(), self.dependencies.intercept(side, site));
        let mut sending = pin!(maybe_done(self.client.send_first(request, &entrance, self.baseline.tries)));
        let next = async { trap.recv().await.ok_or(()) };
        let intercepted = catch(sending.as_mut(), next, SHORT_WAIT + self.baseline.aftermath()).await;
        let (was_reached, reached_at) = (intercepted.is_some(), Instant::now());
        if was_reached {
            // If the exchange runs in the background, the handler must get past its step before the kill.
            let mut known = None;
            while known.replace(self.store.relay.calls().len()) != known && reached_at.elapsed() < SHORT_WAIT {
                let _ = timeout(LINGER, sending.as_mut()).await;
            }
            self.client.note("the application is killed");
            self.first.kill();
        }
        drop((intercepted, trap));
        sending.as_mut().await;
        if is_compared {
            sleep_until(reached_at + REPEAT_AFTER).await;
        }
        Ok((sending.take_output().expect("it has ended")?, was_reached))
    }

    pub(super) async fn fail_exchange(&mut self, fault: Fault, site: Site, request: &Request) -> Result<(Reply, bool)> {
        let name = site.sample.dependency.clone();
        let (entrance, mut trap) = (self.first.entrance(), self.dependencies.intercept(fault.side(), site));
        let mut sending = pin!(maybe_done(self.client.send_first(request, &entrance, self.baseline.tries)));
        // The extra second lets a time-out that is as long as `--wait` come first.
        let deadline = Instant::now() + self.baseline.duration + self.settings.wait + Duration::from_secs(1);
        let mut failures = 0;
        while failures < REPEATS_MAX && Instant::now() < deadline {
            let grace = if failures == 0 { SHORT_WAIT + self.baseline.aftermath() } else { Duration::ZERO };
            let next = async { trap.recv().await.ok_or(()) };
            let Some(mut intercepted) = catch(sending.as_mut(), next, grace).await else { break };
            match fault {
                Fault::Drop(_) => self.client.note(format!("the connection to {name} breaks")),
                Fault::Error(_) => {
                    self.client.note(format!("the application gets a 5xx from {name}"));
                    let _ = intercepted.send(Decision::Error);
                }
                Fault::Status(status) => {
                    self.client.note(format!("the application gets a {status} from {name}"));
                    let _ = intercepted.send(Decision::Status(status));
                }
                Fault::Slow => {
                    tokio::select! {
                        () = intercepted.closed() => {}
                        _ = timeout(SLOW_ANSWER, self.leaves_the_usual_path()) => {}
                    }
                    self.client.note(format!("the answer of {name} comes late"));
                    let _ = intercepted.send(Decision::Deliver);
                    failures = REPEATS_MAX;
                }
                Fault::Timeout => {
                    // Some libraries leave the socket open after a time-out, so the response counts too.
                    let has_responded = sending.as_mut().output_mut().is_some();
                    let gives_up = async {
                        tokio::select! {
                            () = intercepted.closed() => false,
                            () = sending.as_mut(), if !has_responded => false,
                            () = self.leaves_the_usual_path(), if failures == 0 => true,
                        }
                    };
                    let Ok(has_gone_on) = timeout(deadline - Instant::now(), gives_up).await else {
                        let _ = intercepted.send(Decision::Deliver);
                        break;
                    };
                    self.client.note(format!("the application stops waiting for {name}"));
                    if has_gone_on {
                        // The call has lost a race against a timer, and now succeeds all the same.
                        let _ = intercepted.send(Decision::Deliver);
                        failures = REPEATS_MAX;
                    }
                }
            }
            failures += 1;
        }
        drop(trap);
        sending.as_mut().await;
        Ok((sending.take_output().expect("it has ended")?, failures > 0))
    }
}
