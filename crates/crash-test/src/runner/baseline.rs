//! Learns what the request does when nothing fails.

use std::{pin::pin, time::Duration};

use anyhow::{Result, bail, ensure};
use futures_util::future::maybe_done;
use tokio::time::Instant;

use super::{OTHER_STORE, Runner, faults::catch};
use crate::{
    call::{Call, Point},
    counts::Counts,
    exchange::{Exchange, Site},
    profile::PlacedEffect,
    reply::Reply,
    scenario::Scenario,
    steps::Wait,
    verdict::{self, Ending, Finding, Verdict, answers::is_early},
};

/// How long counts must stand still before the first request and after each of these.
const QUIET_WHILE_LEARNING: Duration = Duration::from_millis(1500);
/// The same in a scenario, if the effects come with the response.
const QUIET_MIN: Duration = Duration::from_millis(250);
/// How often the request is sent before it counts as failing.
const TRIES_MAX: usize = 3;

#[derive(Default)]
pub(super) struct Baseline {
    /// What one run does to the counts.
    pub unit: Counts,
    /// The store calls, each with the name that scenarios use, such as `claim-2`.
    pub points: Vec<(String, Point)>,
    /// The store calls of each plain run.
    pub samples: Vec<Vec<Call>>,
    /// From the request's arrival at the application to the start of its response.
    pub duration: Duration,
    /// How long after the response the last effect or call came.
    pub lag: Duration,
    /// How long after the first response a call that waits has ended.
    pub tail: Duration,
    /// The last difference from the plain runs that another plain run was made for.
    suspect: String,
    pub has_late_calls: bool,
    /// How often a client has to send the request.
    pub tries: usize,
}

impl Baseline {
    /// How long counts must stand still before they are believed.
    pub(super) fn quiet(&self) -> Duration {
        QUIET_MIN + self.lag.mul_f64(1.5)
    }

    /// How long after the first response the request may still make a call.
    pub(super) fn aftermath(&self) -> Duration {
        self.quiet() + self.tail * 2
    }
}

impl Runner<'_> {
    pub(super) async fn learn(&mut self) -> Result<Finding> {
        self.first.start().await?;
        self.latest = self.counter.settle(QUIET_WHILE_LEARNING, Duration::ZERO, async |_| Ok(true)).await?.counts;
        if self.settings.login.iter().any(|header| self.template.header(header.name.as_str()).is_none()) {
            self.client.log_in(&self.first.entrance()).await?;
        }
        // The first run may do more than later ones, such as create a customer.
        let mut samples: Vec<(Counts, Vec<Call>)> = Vec::new();
        let mut exchanges = Vec::new();
        while !matches!(&samples[..], [.., (one, _), (other, _)] if one == other) {
            if samples.len() == 3 {
                let changes: Vec<_> = samples.iter().map(|(change, _)| self.counter.describe(change)).collect();
                bail!(
                    "three runs of the request changed the counts differently ({}); count only what this request \
                     does, and stop whatever else uses the same data",
                    changes.join("; ")
                );
            }
            if let Some(finding) = self.sample(samples.is_empty()).await? {
                return Ok(finding);
            }
            samples.push((self.change.clone(), self.store.relay.calls()));
            let earlier = std::mem::replace(&mut exchanges, self.distinct_exchanges());
            self.profile.sites = Site::common(&earlier, &exchanges);
        }
        let (calls, effects) = (self.store.relay.calls(), self.settings.effects.iter());
        self.profile.effects = effects.map(|own| PlacedEffect { name: own.name.clone(), places: Vec::new() }).collect();
        self.profile.has_steps = calls.iter().any(Call::starts_attempt);
        self.profile.is_durable = calls.iter().filter_map(Call::grant).any(|grant| grant.is_durable);
        self.client.is_accepted_pending =
            self.profile.is_durable && self.last_reply.as_ref().is_some_and(|reply| reply.status() != 202);
        self.baseline.unit = self.change.clone();
        self.baseline.samples = samples.into_iter().map(|(_, calls)| calls).collect();
        self.baseline.points = points(&self.baseline.samples, self.profile.waits);
        let detail = format!("{}; store calls: {}", self.counter.describe(&self.change), self.baseline.points.len());
        if self.profile.has_steps {
            self.check(Finding::new(Verdict::Once, "")).await?;
            self.trace().await?;
        }
        if self.settings.proxy.is_some() {
            let request = self.request.clone();
            self.look_behind_the_proxy().await?;
            self.request = request;
        }
        Ok(Finding::new(Verdict::Once, detail))
    }

    /// Leaves out the repeated looks of a call that waits. Their number depends on timing, and would shift names.
    pub(super) fn distinct_exchanges(&self) -> Vec<Exchange> {
        let mut distinct: Vec<Exchange> = Vec::new();
        for exchange in self.dependencies.exchanges() {
            if !(self.profile.waits && exchange.is_read() && distinct.iter().any(|own| own.is_like(&exchange))) {
                distinct.push(exchange);
            }
        }
        distinct
    }

    /// Makes another plain run, now and in this process, unless one was just made for the same `difference`.
    pub(super) async fn learn_again(&mut self, difference: &str) -> Result<bool> {
        if std::mem::replace(&mut self.baseline.suspect, difference.to_owned()) == difference {
            return Ok(false);
        }
        self.scenario = Scenario::Plain;
        let request = self.begin().await?;
        let ending = self.retry(&request).await?;
        let ending = self.await_the_end(ending).await?;
        self.settle(1.0).await?;
        if ending.is_success() {
            self.profile.usual.learn(ending.reply(), &self.dependencies.exchanges());
        }
        Ok(true)
    }

    /// If the call waits, returns the answer after its end, or the finding that it doesn't end.
    async fn await_outcome(&mut self, reply: Reply) -> Result<Result<Reply, Finding>> {
        let (calls, since) = (self.store.relay.calls(), Instant::now());
        let goes_on = is_early(&reply, since, &calls) && (reply.is_success() || Wait::all(&calls).next().is_some());
        if !goes_on && !reply.is_pending_call() {
            return Ok(Ok(reply));
        }
        self.profile.is_durable = true;
        let (waited, is_finished) = (self.worker_patience, self.wait_for_workers().await?);
        let calls = self.store.relay.calls();
        if !is_finished {
            if let Some(failure) = self.waits.failure.take().filter(|_| verdict::endless_wait(&calls).is_some()) {
                bail!("the call keeps waiting, and --confirm fails {failure}");
            }
            return Ok(Err(verdict::abandoned(&calls, waited)));
        }
        self.profile.waits |= Wait::all(&calls).next().is_some();
        (self.baseline.tail, self.baseline.has_late_calls) = (self.baseline.tail.max(since.elapsed()), true);
        let (Ending::Final(reply) | Ending::GaveUp(reply, _)) = self.retry(&self.request.clone()).await?;
        Ok(Ok(reply))
    }

    /// Runs the request once. Returns a finding if even that repeats an effect.
    async fn sample(&mut self, is_first: bool) -> Result<Option<Finding>> {
        let mut request = self.begin().await?;
        let (mut first_change, has_own_credentials) = (None, self.signed_in(&request) == request);
        for tries in 1..=TRIES_MAX {
            let reply = self.measure(&request).await?;
            self.request = request.clone();
            let reply = match self.await_outcome(reply).await? {
                Ok(reply) => reply,
                Err(finding) => return Ok(Some(finding)),
            };
            let (answered_at, was) = (Instant::now(), self.latest.clone());
            let has_moved = async |now: &Counts| Ok((now - &self.before).values().all(|change| change != 0.0));
            let patience = if reply.is_success() { self.settings.wait } else { Duration::ZERO };
            let settled = self.counter.settle(QUIET_WHILE_LEARNING, patience, has_moved).await?;
            let change = &settled.counts - &was;
            (self.change, self.latest) = (&settled.counts - &self.before, settled.counts);
            self.client.note(format!("counts: {}", self.counter.describe(&self.change)));
            let (earlier, calls) = (first_change.get_or_insert(change.clone()), self.store.relay.calls());
            let repeated =
                earlier.values().zip(change.values()).map(|(then, now)| tries > 1 && now != 0.0 && now == then);
            let repeated = self.counter.names(repeated);
            if !repeated.is_empty() {
                return Ok(Some(Finding::new(
                    Verdict::Twice,
                    format!("the request failed, and its retry repeated {repeated}"),
                )));
            }
            if reply.is_success() {
                self.check_success(&reply, &calls, is_first)?;
                self.profile.usual.learn(&reply, &self.dependencies.exchanges());
                let last_call = calls.last().map(|call| call.at).filter(|at| *at > answered_at);
                let lag = settled.changed_at.max(last_call).map_or(Duration::ZERO, |at| at - answered_at);
                self.baseline.lag = self.baseline.lag.max(lag);
                self.baseline.has_late_calls |= last_call.is_some();
                (self.baseline.tries, self.last_reply) = (tries, Some(reply));
                return Ok(None);
            }
            if has_own_credentials && self.signed_in(&request) != request {
                // The pasted credentials had expired, and the answer to them may have used the key up.
                return Box::pin(self.sample(is_first)).await;
            }
            if let (307 | 308, Some(location)) = (reply.status(), reply.header("location")) {
                // Only the path is followed: nothing is sent to another host.
                let target = location.parse::<http::Uri>().ok().and_then(|uri| uri.path_and_query().cloned());
                request.target = target.map_or(request.target, |target| target.to_string());
                self.template = request.clone();
            }
            let has_acted = self.change.values().any(|change| change != 0.0);
            if tries == TRIES_MAX || !(has_acted || reply.is_retryable()) {
                let is_unreached = calls.is_empty() && reply.header("semel-error") == Some("store_unavailable");
                let advice = match reply.asks_for_login() {
                    _ if is_unreached => "Make the application take Semel's address from $SEMEL_ENDPOINT",
                    true if self.settings.prepare.is_some() => {
                        "Make --prepare sign the user in and print the credentials"
                    }
                    true => "Put valid credentials into the request, or give --login",
                    false => "It must succeed each time that it is sent with a new key; --prepare can set that up",
                };
                let advice = self.dependencies.failure().unwrap_or_else(|| advice.to_owned());
                bail!("the request gets {}\n{advice}", reply.excerpt());
            }
        }
        unreachable!("the last try returns")
    }

    async fn measure(&mut self, request: &super::Request) -> Result<Reply> {
        let (arrival, response) = (self.first.wire.on_request(), self.first.wire.on_response());
        let entrance = self.first.entrance();
        let mut sending = pin!(maybe_done(self.client.send("the request", request, &entrance)));
        if let Some(paused) = catch(sending.as_mut(), response, Duration::ZERO).await {
            self.baseline.duration = arrival.await.map_or(Duration::ZERO, |at| at.elapsed());
            paused.resume();
        }
        sending.as_mut().await;
        sending.take_output().expect("it has ended")
    }

    fn check_success(&self, reply: &Reply, calls: &[Call], is_first: bool) -> Result<()> {
        ensure!(
            self.settings.without_semel || !calls.is_empty(),
            "the request made no call to the test's node. If the application uses Semel, it must take the address \
             from $SEMEL_ENDPOINT and protect this route; it may have talked to another Semel. If it doesn't use \
             Semel, add --without-semel"
        );
        let (unmoved, seconds) =
            (self.counter.names(self.change.values().map(|change| change == 0.0)), self.settings.wait.as_secs());
        let advice = match is_first {
            _ if calls.iter().any(Call::reports_refusal) => "It was declined, so send one that succeeds",
            true => "Check its command, and start the worker that it needs with --start",
            false => {
                "It did with the first key. Write {{key}} into the part that makes a request new, such as an order's id"
            }
        };
        ensure!(
            unmoved.is_empty(),
            "the request got {}, but the count of {unmoved} did not change within {seconds} s. {advice}",
            reply.summary()
        );
        Ok(())
    }

    /// The proxy's calls would hide that middleware behind it uses another store. So it is asked for a replay.
    async fn look_behind_the_proxy(&mut self) -> Result<()> {
        let (request, entrance, change) =
            (self.begin().await?, self.first.direct_entrance(), self.baseline.unit.clone());
        let request = self.client.signed_in(&request, &entrance);
        let mut runs = 0.0;
        for _ in 0..2 {
            let reply = self.client.send_as_it_is("a request past the proxy", &request, &entrance).await?;
            let is_semel = reply.header("semel-completed-at").is_some()
                || reply.header("semel-error") == Some("store_unavailable");
            ensure!(!is_semel || !self.store.relay.calls().is_empty(), OTHER_STORE);
            runs = if reply.is_success() { 1.0 } else { runs };
        }
        self.settle(runs).await?;
        self.begin().await?;
        self.change = change;
        Ok(())
    }
}

/// The calls of all samples. Where an operation is the same in each, it identifies its calls among a worker's.
pub(super) fn points(samples: &[Vec<Call>], waits: bool) -> Vec<(String, Point)> {
    let is_stable =
        |call: &Call| samples.iter().all(|calls| calls.iter().any(|own| own.operation() == call.operation()));
    let mut points: Vec<(String, Point)> = Vec::new();
    let claims = samples.iter().flatten().filter(|call| call.grant().is_some_and(|grant| grant.is_durable));
    let function = claims.take(1).find(|call| is_stable(call)).map(|call| call.operation().to_owned());
    for calls in samples {
        let mut distinct = Vec::new();
        for (at, call) in calls.iter().enumerate() {
            // A client repeats a call whose answer is slow, which the next run may not.
            let previous =
                calls[..at].iter().rfind(|earlier| earlier.record.is_some() && earlier.record == call.record);
            if call.name != "checkpoint" && previous.is_some_and(|previous| previous.name == call.name) {
                continue;
            }
            // How often a waiting call looks depends on timing too.
            if waits && calls[..at].iter().any(|earlier| (&earlier.name, &earlier.record) == (&call.name, &call.record))
            {
                continue;
            }
            // A durable function sends the result of a step alone only if the next call is slow to come.
            let carries =
                |own: &Call| own.details.after.as_ref().is_some_and(|step| step.operation == call.operation());
            if call.name == "complete" && samples.iter().flatten().any(carries) {
                continue;
            }
            let operation = is_stable(call).then(|| call.operation().to_owned());
            let mut point = Point { name: call.name.clone(), operation, nth: 0 };
            distinct.push(call);
            point.nth = distinct.iter().filter(|call| point.is_like(call)).count();
            if !points.iter().any(|(_, known)| *known == point) {
                // `complete` is a durable function's own result, also if those of its steps are sent alone.
                let is_own = |own: &Point| own.name == "complete" && own.operation == function && own.nth == 1;
                let is_shifted = function.is_some() && point.name == "complete";
                let earlier = points.iter().filter(|(_, own)| own.name == point.name && !(is_shifted && is_own(own)));
                let number =
                    if is_shifted && is_own(&point) { 1 } else { 1 + usize::from(is_shifted) + earlier.count() };
                points.push((if number == 1 { point.name.clone() } else { format!("{}-{number}", point.name) }, point));
            }
        }
    }
    points
}
