//! Plays the scenarios one after another, each with a new key.
//!
//! This file has what they share. `baseline` learns what one run does, `callers` varies who sends what, and `faults`
//! kills processes and breaks connections.

mod baseline;
mod callers;
mod faults;

use std::{path::Path, time::Duration};

use anyhow::{Result, bail, ensure};
use tokio::time::{Instant, sleep};

use self::baseline::Baseline;
use super::{
    client::{Client, Reply},
    counts::{Counter, Counts},
    host::Host,
    instance::Instance,
    process::Shell,
    relay::{Call, Side},
    report::{Outcome, Report},
    request::Request,
    scenario::{Draw, Scenario},
    settings::Settings,
    store::Store,
    verdict::{self, Ending, Evidence, Finding, Verdict},
};

/// The most store calls of one request at which the application is killed, unless one is asked for by name.
const POINTS_MAX: usize = 100;
/// Timed kills of an application that calls the store, and of one that doesn't.
const TIMED_KILLS: usize = 6;
const TIMED_KILLS_WITHOUT_STORE: usize = 12;
/// Further kills of the latter, which close in on the moment of its effect.
const AIMED_KILLS: usize = 12;
/// The pause between retries doubles from the first to the second.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(500)];
/// What is left of `--wait` once it has been waited in vain.
const SHORT_WAIT: Duration = Duration::from_secs(3);
/// Counts are watched for this long after the last scenario.
const LAST_WATCH: Duration = Duration::from_secs(2);

const OTHER_STORE: &str = "the application talks to another Semel than the test's; make it take the address from \
    $SEMEL_ENDPOINT. That store has got the test's requests";

pub(super) struct Runner<'a> {
    host: &'static dyn Host,
    shell: Shell,
    settings: &'a Settings,
    scratch: &'a Path,
    template: Request,
    first: Instance,
    /// Runs only for the concurrent scenarios.
    second: Option<Instance>,
    store: Store,
    client: Client<'a>,
    counter: Counter<'a>,
    baseline: Baseline,
    /// The counts when this scenario began, and the latest ones. No change falls between two scenarios.
    before: Counts,
    latest: Counts,
    /// What this scenario has changed.
    change: Counts,
    /// Whether the last kill came after an effect.
    had_acted: bool,
    /// Whether no request was sent since the last restart, which may have ended the user's session.
    is_restarted: bool,
    /// How long to wait for an effect, and for a retry to be admitted.
    effect_patience: Duration,
    retry_patience: Duration,
    /// Whether an effect of an earlier scenario is missing and may still come.
    is_overdue: bool,
    has_checked_drift: bool,
}

impl<'a> Runner<'a> {
    pub(super) async fn new(
        host: &'static dyn Host,
        settings: &'a Settings,
        scratch: &'a Path,
        store: Store,
    ) -> Result<Self> {
        let shell = Shell::new(host, &settings.directory, settings.timeout()).with("SEMEL_ENDPOINT", store.endpoint());
        let first = Instance::new(settings, &shell, scratch).await?;
        let counter = Counter { settings, shell: first.entrance().shell };
        Ok(Self {
            host,
            shell,
            settings,
            scratch,
            template: settings.request.clone(),
            first,
            second: None,
            store,
            client: Client::new(settings),
            counter,
            baseline: Baseline::default(),
            before: Counts::default(),
            latest: Counts::default(),
            change: Counts::default(),
            had_acted: false,
            is_restarted: false,
            effect_patience: settings.wait,
            retry_patience: settings.wait,
            is_overdue: false,
            has_checked_drift: false,
        })
    }

    pub(super) async fn run(mut self, only: &[Scenario], seed: u64, report: &mut Report) -> Result<()> {
        report.introduce(self.settings);
        let started = Instant::now();
        let finding = self.learn().await?;
        let plain = self.outcome(Scenario::Plain, finding, started).await?;
        if plain.verdict != Verdict::Once {
            report.add(plain, 1);
            return Ok(());
        }
        let mut draw = Draw(seed);
        let mut plan = if only.is_empty() { self.plan(&mut draw) } else { only.to_vec() };
        plan.retain(|scenario| *scenario != Scenario::Plain);
        for scenario in &plan {
            if let Scenario::KillAtCall(_, call) = scenario {
                let calls = self.baseline.points.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
                ensure!(
                    self.baseline.point(call).is_some(),
                    "the request makes no call {call}; its calls are: {calls}"
                );
            }
        }
        let aimed = if only.is_empty() && self.baseline.points.is_empty() { AIMED_KILLS } else { 0 };
        let unvisited = self.baseline.points.get(POINTS_MAX).filter(|_| only.is_empty()).map(|(name, _)| name.clone());
        let total = 1 + plan.len() + aimed + usize::from(unvisited.is_some());
        report.add(plain, total);
        for scenario in plan {
            report.add(self.play(scenario).await?, total);
        }
        // A staircase search: later after a kill that came too early, and the other way round, in shrinking steps.
        let (mut moment, mut step) = (self.baseline.duration / 2, self.baseline.duration / 4);
        for _ in 0..aimed {
            report.add(self.play(Scenario::kill_at(moment)).await?, total);
            let by = step.mul_f64(0.9 + draw.fraction() / 5.0) + Duration::from_micros(50);
            (moment, step) = (if self.had_acted { moment.saturating_sub(by) } else { moment + by }, step.mul_f64(0.6));
        }
        if let Some(call) = unvisited {
            let detail = format!("only the first {POINTS_MAX} calls are tested; name this or a later one with --only");
            report.add(Outcome::untested(Scenario::KillAtCall(Side::Before, call), detail), total);
        }
        if !self.is_overdue && self.moves_within(LAST_WATCH).await? && !self.store.relay.has_finished_earlier() {
            bail!("{}. Or an effect was repeated late", self.counter.moving(&(&self.latest - &self.before)));
        }
        Ok(())
    }

    fn plan(&self, draw: &mut Draw) -> Vec<Scenario> {
        let uses_store = !self.baseline.points.is_empty();
        let applies = |scenario: &Scenario| match scenario {
            Scenario::DroppedConnection => self.settings.proxy.is_some() || self.settings.gateway.is_some(),
            Scenario::StoreDown | Scenario::StoreLost | Scenario::EarlyRetry => uses_store,
            _ => true,
        };
        let calls = self.baseline.points.iter().take(POINTS_MAX);
        let at_calls = calls
            .flat_map(|(name, _)| [Side::Before, Side::After].map(|side| Scenario::KillAtCall(side, name.clone())));
        // One in each equal part of the request's duration.
        let parts = if uses_store { TIMED_KILLS } else { TIMED_KILLS_WITHOUT_STORE };
        let moment = |part| self.baseline.duration.mul_f64((part as f64 + draw.fraction()) / parts as f64);
        Scenario::fixed().filter(applies).chain(at_calls).chain((0..parts).map(moment).map(Scenario::kill_at)).collect()
    }

    async fn play(&mut self, scenario: Scenario) -> Result<Outcome> {
        if self.settings.skip.contains(&scenario) {
            return Ok(Outcome::untested(scenario, "left out with --skip".to_owned()));
        }
        self.host.status(&format!("running {scenario}"));
        let started = Instant::now();
        let mut finding = self.attempt(&scenario).await?;
        let may_be_late = self.is_overdue || self.store.relay.has_finished_earlier();
        if finding.verdict == Verdict::Twice && may_be_late {
            // The second effect may be the missing one of an earlier scenario.
            finding = self.attempt(&scenario).await?;
        }
        let outcome = self.outcome(scenario, finding, started).await?;
        self.is_overdue |= matches!(outcome.verdict, Verdict::Lost | Verdict::Undecided);
        Ok(outcome)
    }

    async fn attempt(&mut self, scenario: &Scenario) -> Result<Finding> {
        if !matches!(scenario, Scenario::Concurrent | Scenario::Overlap) && self.second.take().is_some() {
            self.store.expire_leases();
        }
        let request = self.begin().await?;
        match scenario {
            Scenario::Plain => unreachable!("it is played first, and only then"),
            Scenario::ChangedBody => self.changed_body(&request).await,
            Scenario::OtherUser => self.other_user(&request).await,
            Scenario::NoCredentials => self.no_credentials(&request).await,
            Scenario::ForgedCredentials => self.forged_credentials(&request).await,
            Scenario::RenewedCredentials => self.renewed_credentials(&request).await,
            Scenario::Concurrent => self.concurrent(request).await,
            _ => self.fault(scenario, request).await,
        }
    }

    /// Starts a new timeline, and returns the request with a new key.
    async fn begin(&mut self) -> Result<Request> {
        if self.first.start().await? {
            self.store.expire_leases();
            self.is_restarted = true;
        }
        // Otherwise the failure would hit a request that only gets a 401.
        if std::mem::take(&mut self.is_restarted) && !self.settings.login.is_empty() {
            self.client.log_in(&self.first.entrance()).await?;
        }
        self.store.begin_scenario().await?;
        self.client.take_events();
        self.before = self.latest.clone();
        self.change = &self.latest - &self.before;
        Ok(self.template.with_new_key())
    }

    async fn outcome(&mut self, scenario: Scenario, finding: Finding, started: Instant) -> Result<Outcome> {
        let (calls, mut events) = (self.store.relay.calls(), self.client.take_events());
        let cause = verdict::likely_cause(&scenario, finding.verdict, &calls, self.settings);
        events.extend(calls.iter().map(|call| (call.at, describe(call))));
        events.sort_by_key(|(at, _)| *at);
        let origin = events.first().map_or(started, |(at, _)| *at);
        let outcome = Outcome {
            scenario,
            verdict: finding.verdict,
            detail: finding.detail,
            cause,
            effects: self.counter.named(&self.change),
            timeline: events.into_iter().map(|(at, event)| (at - origin, event)).collect(),
            duration: started.elapsed(),
        };
        // Before the first accusation, make sure that nothing else moves the counts.
        if outcome.verdict == Verdict::Twice
            && !std::mem::replace(&mut self.has_checked_drift, true)
            && self.moves_within(self.settings.wait / 3).await?
            && self.moves_within(self.settings.wait).await?
        {
            bail!(self.counter.moving(&(&self.latest - &self.before)));
        }
        Ok(outcome)
    }

    /// Watches the counts while no request is sent.
    async fn moves_within(&mut self, time: Duration) -> Result<bool> {
        self.before = self.latest.clone();
        self.latest = self.counter.settle(Duration::ZERO, time, async |now| Ok(*now != self.before)).await?.counts;
        Ok(self.latest != self.before)
    }

    /// Retries as a correct client does, until the answer is final.
    async fn retry(&mut self, request: &Request) -> Result<Ending> {
        /// Fewer tries than this prove nothing, however long they took.
        const TRIES_MIN: u32 = 4;
        let (deadline, mut pause, mut was_held) = (Instant::now() + self.retry_patience, RETRY_PAUSES[0], false);
        for tries in 1.. {
            let known = self.store.relay.calls().len();
            let reply = self.client.send("the retry", request, &self.first.entrance()).await?;
            self.is_restarted = false;
            self.check_store(&reply)?;
            let is_held = self.store.relay.calls()[known..].iter().any(|call| call.got("indeterminate"));
            // A resolver may settle a held key once the clock has moved on, so it is asked twice.
            if reply.is_success() || (is_held && was_held) || (!is_held && !reply.is_retryable()) {
                return Ok(Ending::Final(reply));
            }
            if tries >= TRIES_MIN && Instant::now() >= deadline {
                let waited = std::mem::replace(&mut self.retry_patience, SHORT_WAIT.min(self.settings.wait));
                return Ok(Ending::GaveUp(reply, waited));
            }
            self.first.start().await?;
            self.store.expire_leases();
            sleep(pause).await;
            (pause, was_held) = ((pause * 2).min(RETRY_PAUSES[1]), is_held);
        }
        unreachable!("the deadline comes first")
    }

    async fn retry_unless_successful(&mut self, request: &Request, reply: Reply) -> Result<Ending> {
        if reply.is_success() { Ok(Ending::Final(reply)) } else { self.retry(request).await }
    }

    /// A replay by Semel must have come from the test's node.
    fn check_store(&self, reply: &Reply) -> Result<()> {
        let is_ours = || self.store.relay.calls().iter().any(|call| call.got("completed") || call.name != "claim");
        ensure!(reply.header("semel-completed-at").is_none() || is_ours(), OTHER_STORE);
        Ok(())
    }

    /// Waits for the effects of `expected` runs and for any further ones. Returns how often each effect has happened.
    async fn settle(&mut self, expected: f64) -> Result<Vec<f64>> {
        let (started, quiet) = (Instant::now(), self.baseline.quiet());
        let runs = |counts: &Counts| (counts - &self.before).runs(&self.baseline.unit);
        let mut has_expired = false;
        let is_complete = async |counts: &Counts| {
            if runs(counts).iter().all(|runs| *runs >= expected) {
                return Ok(true);
            }
            if started.elapsed() > SHORT_WAIT + quiet && !std::mem::replace(&mut has_expired, true) {
                self.store.expire_leases();
            }
            Ok(self.has_other_records() && self.store.unsettled().await?.iter().any(|record| record.is_held))
        };
        let patience = if expected > 0.0 { self.effect_patience } else { Duration::ZERO };
        self.latest = self.counter.settle(quiet, patience, is_complete).await?.counts;
        let runs = runs(&self.latest);
        if runs.iter().any(|runs| *runs < expected) && started.elapsed() >= patience {
            self.effect_patience = self.settings.wait.min(SHORT_WAIT + quiet);
        }
        self.change = &self.latest - &self.before;
        self.client.note(format!("counts: {}", self.counter.describe(&self.change)));
        ensure!(
            runs.iter().all(|runs| *runs >= 0.0),
            "the count of {} went backwards; it must survive a restart of the application",
            self.counter.names(runs.iter().map(|runs| *runs < 0.0))
        );
        Ok(runs)
    }

    /// Whether a request can succeed while a record stays open, as that of a worker or of an optional step does.
    fn has_other_records(&self) -> bool {
        let is_completion = |call: &Call| call.got("completed") || (call.name == "complete" && call.got("ok"));
        self.baseline.has_late_calls || self.store.relay.calls().iter().any(is_completion)
    }

    /// Counts the effects of a request that should have run once.
    async fn judge(&mut self, ending: Ending) -> Result<Finding> {
        let runs = self.settle(if ending.is_success() { 1.0 } else { 0.0 }).await?;
        let (unsettled, has_other_records) = (self.store.unsettled().await?, self.has_other_records());
        Ok(verdict::judge(&Evidence { runs, ending, unsettled, has_other_records }, &self.counter))
    }
}

fn describe(call: &Call) -> String {
    let answer = call.answer.as_ref().map_or("not answered", |answer| &answer.word);
    format!("store: {} {} → {answer}", call.name, call.operation())
}
