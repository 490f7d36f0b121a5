//! Decides what the observations of a scenario mean. These are pure functions: they read no clock and do no I/O.

pub(super) mod answers;
mod attempts;
pub(super) mod cause;
mod checks;
pub(super) mod declined;
mod in_steps;
mod refusal;
#[cfg(test)]
mod tests;
pub(super) mod values;

use std::time::Duration;

use tokio::time::Instant;

use super::{
    call::{Call, Unsettled},
    exchange::Exchange,
    profile::Profile,
    reply::Reply,
    scenario::{Fault, Scenario},
    steps::{NamedStep, Place, Wait},
};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Verdict {
    Once,
    /// Nothing was repeated, but somebody must settle the request.
    Held,
    Twice,
    /// A success without its effect.
    Lost,
    /// A caller got another's response.
    Leaked,
    /// A repeated call to a dependency had another key or other content, or a retry has lost a value or got another answer.
    Changed,
    /// A request with steps can't finish, although no `once` step was interrupted.
    Stuck,
    /// A refusal that leaves an effect behind.
    Partial,
    /// The user's check has failed, or a step's check is wrong.
    Broken,
    /// The scenario needs something that this test doesn't have.
    Untested,
    /// The scenario was played, and its result proves nothing.
    Undecided,
}

impl Verdict {
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Once => "once",
            Self::Held => "held",
            Self::Twice => "twice",
            Self::Lost => "lost",
            Self::Leaked => "leaked",
            Self::Changed => "changed",
            Self::Stuck => "stuck",
            Self::Partial => "partial",
            Self::Broken => "broken",
            Self::Untested => "skipped",
            Self::Undecided => "undecided",
        }
    }

    /// Its name in JSON, where scripts rely on it.
    pub(super) fn code(self) -> &'static str {
        if matches!(self, Self::Untested | Self::Undecided) { "untested" } else { self.word() }
    }

    /// Whether it shows a fault of the application.
    pub(super) fn is_failure(self) -> bool {
        !matches!(self, Self::Once | Self::Held | Self::Untested | Self::Undecided)
    }

    pub(super) fn fails_the_run(self) -> bool {
        self.is_failure() || self == Self::Undecided
    }
}

pub(super) struct Finding {
    pub verdict: Verdict,
    pub detail: String,
    /// The cause, if the handler's steps or exchanges show it.
    pub cause: Option<String>,
    /// It takes a value for a constant because the plain runs had it. That may be a date or a process id.
    pub rests_on_plain_runs: bool,
}

impl Finding {
    pub(super) fn new(verdict: Verdict, detail: impl Into<String>) -> Self {
        Self { verdict, detail: detail.into(), cause: None, rests_on_plain_runs: false }
    }

    fn because(self, cause: impl Into<String>) -> Self {
        Self { cause: Some(cause.into()), ..self }
    }
}

/// How a client's retries ended.
pub(super) enum Ending {
    Final(Reply),
    /// It was still told to retry after this long.
    GaveUp(Reply, Duration),
}

impl Ending {
    pub(super) fn reply(&self) -> &Reply {
        let (Self::Final(reply) | Self::GaveUp(reply, _)) = self;
        reply
    }

    fn undecided(&self) -> Finding {
        let summary = self.reply().summary();
        let detail = match self {
            Self::Final(_) => format!("the retry got {summary}; if a restart ends sessions, give --login"),
            Self::GaveUp(_, waited) => {
                let seconds = waited.as_secs();
                format!("the retry still got {summary} after {seconds} s; if a lock expires later, raise --wait")
            }
        };
        Finding::new(Verdict::Undecided, detail)
    }

    pub(super) fn is_success(&self) -> bool {
        matches!(self, Self::Final(reply) if reply.is_success())
    }
}

/// What was observed of one request, from its first attempt to its last retry.
pub(super) struct Evidence<'a> {
    pub scenario: &'a Scenario,
    pub profile: &'a Profile,
    /// How often each effect has happened.
    pub runs: &'a [f64],
    pub ending: &'a Ending,
    /// Every response to the request's own user, also one that was lost.
    pub answers: &'a [(Instant, Reply)],
    /// Set if the scenario adds a failure to a refusal.
    pub reference: Option<&'a declined::Reference>,
    pub calls: &'a [Call],
    pub exchanges: &'a [Exchange],
    pub unsettled: &'a [Unsettled],
    /// Whether an unsettled record can be another than the request's own.
    pub has_other_records: bool,
    /// When the application was restarted. No later failure was injected.
    pub calm_since: Option<Instant>,
}

impl Evidence<'_> {
    fn missing(&self) -> String {
        self.profile.names(self.runs, |_, runs| runs < 1.0)
    }

    fn progress(&self) -> String {
        match &*self.missing() {
            "" => "after every effect has happened".to_owned(),
            missing => format!("and {missing} did not happen"),
        }
    }

    fn held(&self, open: &Unsettled) -> Finding {
        Finding::new(Verdict::Held, format!("{} is held, {}", open.record.operation, self.progress()))
    }

    fn attempts(&self) -> usize {
        self.calls.iter().filter(|call| call.starts_attempt()).count()
    }

    fn has_started(&self, step: &NamedStep) -> bool {
        self.calls.iter().filter_map(NamedStep::started_by).any(|own| own == *step)
    }

    /// Whether the retry never got to the code under test.
    fn is_turned_away(&self) -> bool {
        let reply = self.ending.reply();
        !reply.is_replay() && (reply.asks_for_login() || matches!(reply.status(), 403 | 404))
    }

    /// Whether a form with steps was refused by a redirect to another page than that of a success.
    fn is_sent_elsewhere(&self) -> bool {
        let (page, usual) = (self.ending.reply().next_page(), self.profile.usual.head());
        self.profile.has_steps && page.is_some() && usual.is_some_and(|(_, own)| *own != page)
    }

    /// An accepted call that a successful request doesn't make is taken for an undo, such as a refund.
    fn undos(&self) -> impl Iterator<Item = &Exchange> {
        self.exchanges.iter().filter(|own| own.is_accepted_call() && !self.profile.is_usual(own))
    }

    /// The subject of a sentence about the dependency that was failed.
    fn injected_failure(&self) -> String {
        match self.exchanges.iter().find(|own| !own.is_answered) {
            Some(own) if self.profile.has_steps => {
                format!("A failure of {} {}", own.dependency, Place::join(&Place::at(own.at, self.calls)))
            }
            Some(own) => format!("A failure of {}", own.dependency),
            None => "A refused connection".to_owned(),
        }
    }
}

pub(super) fn repeated(runs: &[f64], profile: &Profile) -> Finding {
    let most = runs.iter().copied().fold(0.0, f64::max);
    let times = if most.fract() == 0.0 { format!("{most} times") } else { "more than once".to_owned() };
    Finding::new(Verdict::Twice, format!("{} happened {times}", profile.names(runs, |_, runs| runs > 1.0)))
}

pub(super) fn judge(evidence: &Evidence) -> Finding {
    let undone = evidence.profile.names(evidence.runs, |_, runs| runs < 0.0);
    if !undone.is_empty() {
        return Finding::new(Verdict::Twice, format!("more {undone} were undone than had happened")).because(
            "An undo, such as a refund, runs twice, or for something that has not happened. Put it in a step, pass on \
             that step's key, and undo only what an earlier step has returned.",
        );
    }
    // What else the application should make of such a refusal is for the user to say, with `--decline`.
    if matches!(evidence.scenario, Scenario::Exchange(Fault::Status(_), _))
        && evidence.runs.iter().all(|runs| *runs <= 1.0)
    {
        let once = || Finding::new(Verdict::Once, format!("the client got {}", evidence.ending.reply().summary()));
        return evidence.unsettled.iter().find(|record| record.is_held).map_or_else(once, |open| evidence.held(open));
    }
    let finding = if evidence.scenario.is_declined() { declined::judge(evidence) } else { by_effects(evidence) };
    match finding.verdict {
        Verdict::Once => checks::find_wrong(evidence).or_else(|| answers::compare(evidence)).unwrap_or(finding),
        Verdict::Twice => match checks::find_wrong(evidence) {
            Some(wrong) => Finding { cause: wrong.cause, ..finding },
            None => finding,
        },
        _ => finding,
    }
}

fn by_effects(evidence: &Evidence) -> Finding {
    let changed = attempts::compare(evidence);
    if evidence.runs.iter().any(|runs| *runs > 1.0) {
        let twice = repeated(evidence.runs, evidence.profile);
        return match changed {
            Some(changed) => {
                Finding { detail: format!("{}; {}", twice.detail, changed.detail), cause: changed.cause, ..twice }
            }
            None => Finding { cause: cause::of_repeat_in_steps(evidence), ..twice },
        };
    }
    let is_refused = evidence.scenario.fails_a_dependency() && evidence.ending.reply().is_refusal();
    let finding = match changed {
        Some(changed) => changed,
        None if evidence.profile.has_steps => in_steps::judge(evidence),
        None => refusal::judge(evidence)
            .filter(|own| is_refused && own.verdict.is_failure())
            .unwrap_or_else(|| by_counts(evidence)),
    };
    match finding.verdict {
        Verdict::Lost if evidence.is_sent_elsewhere() => refusal::judge(evidence).unwrap_or(finding),
        Verdict::Lost => Finding { cause: cause::of_loss(evidence), ..finding },
        Verdict::Once => values::compare(evidence).unwrap_or(finding),
        _ => finding,
    }
}

/// The rules for any request in which nothing was repeated.
fn by_counts(evidence: &Evidence) -> Finding {
    let Evidence { ending, unsettled, .. } = evidence;
    let (missing, summary) = (evidence.missing(), ending.reply().summary());
    let held = unsettled.iter().find(|record| record.is_held);
    match (ending, held) {
        (_, Some(open)) if !ending.is_success() || missing.is_empty() => evidence.held(open),
        _ if ending.is_success() => match held.or(unsettled.first()).filter(|_| evidence.has_other_records) {
            _ if missing.is_empty() => Finding::new(Verdict::Once, format!("the client got {summary}")),
            Some(open) => evidence.held(open),
            None => Finding::new(Verdict::Lost, format!("the client got {summary} without {missing}")),
        },
        (Ending::GaveUp(..), _) => ending.undecided(),
        _ if evidence.is_turned_away() => ending.undecided(),
        _ if missing.is_empty() => Finding::new(Verdict::Once, format!("the retry got {summary} and did not run")),
        _ => Finding::new(
            Verdict::Held,
            format!("the retry is refused for good with {summary}, {}", evidence.progress()),
        ),
    }
}

/// A durable function that was still open after it had been left to the workers.
pub(super) fn abandoned(calls: &[Call], waited: Duration) -> Finding {
    if let Some(finding) = endless_wait(calls) {
        return finding;
    }
    let finding = Finding::new(Verdict::Stuck, format!("no worker finished the request within {} s", waited.as_secs()));
    match calls.iter().rfind(|call| call.is_failure()).and_then(|call| call.details.reason.as_ref()) {
        Some(reason) => finding.because(format!(
            "The function fails in a worker ({reason}). If it works in a request, pass it all that it needs from \
             there, because a worker has only its arguments."
        )),
        None => finding.because("No worker asks for this function. Start one in the application, or with --start."),
    }
}

/// A call whose last attempts have all waited.
pub(super) fn endless_wait(calls: &[Call]) -> Option<Finding> {
    let wait = Wait::all(calls).next_back().filter(|wait| !calls.iter().any(|call| call.completes(wait.claim)))?;
    let (step, looks) = (NamedStep::started_by(wait.claim)?, Wait::all(calls).count());
    let finding = Finding::new(Verdict::Stuck, format!("{step} still waits after {looks} looks"));
    (looks > 1).then(|| {
        finding.because(
            "The step must read the outcome from the provider, because a webhook can be lost. If the customer has to \
             act first, do that with --confirm. If the provider is only slow, raise --wait.",
        )
    })
}

/// A call that, without its webhook, would not look again for so long that it needs the webhook after all.
pub(super) fn late_look(calls: &[Call]) -> Option<Finding> {
    const DAY_MS: u64 = 86_400_000;
    const DELAY_DAYS_MAX: u64 = 7;
    let days = |wait: &Wait| wait.report.details.later_ms.unwrap_or_default() / DAY_MS;
    let wait = Wait::all(calls).find(|wait| wait.claim.check().is_none() && days(wait) >= DELAY_DAYS_MAX)?;
    let detail =
        format!("without its webhook, {} looks again after {} days", NamedStep::started_by(wait.claim)?, days(&wait));
    Some(
        Finding::new(Verdict::Stuck, detail)
            .because("A webhook can be lost, so give Later a delay that a customer can bear."),
    )
}
