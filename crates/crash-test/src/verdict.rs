//! Decides what the counts of a scenario mean, and names the likely cause of a failure.

use std::time::Duration;

use super::{client::Reply, counts::Counter, relay::Call, scenario::Scenario, settings::Settings, store::Unsettled};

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
            Self::Untested | Self::Undecided => "untested",
        }
    }

    /// Whether it shows a fault of the application.
    pub(super) fn is_failure(self) -> bool {
        matches!(self, Self::Twice | Self::Lost | Self::Leaked)
    }

    pub(super) fn fails_the_run(self) -> bool {
        self.is_failure() || self == Self::Undecided
    }
}

pub(super) struct Finding {
    pub verdict: Verdict,
    pub detail: String,
}

impl Finding {
    pub(super) fn new(verdict: Verdict, detail: impl Into<String>) -> Self {
        Self { verdict, detail: detail.into() }
    }
}

/// How a client's retries ended.
pub(super) enum Ending {
    Final(Reply),
    /// It was still told to retry after this long.
    GaveUp(Reply, Duration),
}

impl Ending {
    pub(super) fn is_success(&self) -> bool {
        matches!(self, Self::Final(reply) if reply.is_success())
    }
}

pub(super) struct Evidence {
    /// How often each effect has happened.
    pub runs: Vec<f64>,
    pub ending: Ending,
    pub unsettled: Vec<Unsettled>,
    /// Whether an unsettled record can be another than the request's own.
    pub has_other_records: bool,
}

pub(super) fn repeated(runs: &[f64], counter: &Counter) -> Finding {
    let most = runs.iter().copied().fold(0.0, f64::max);
    let times = if most.fract() == 0.0 { format!("{most} times") } else { "more than once".to_owned() };
    Finding::new(Verdict::Twice, format!("{} happened {times}", counter.names(runs.iter().map(|runs| *runs > 1.0))))
}

pub(super) fn judge(Evidence { runs, ending, unsettled, has_other_records }: &Evidence, counter: &Counter) -> Finding {
    if runs.iter().any(|runs| *runs > 1.0) {
        return repeated(runs, counter);
    }
    let missing = counter.names(runs.iter().map(|runs| *runs < 1.0));
    let state = if missing.is_empty() {
        "after every effect has happened".to_owned()
    } else {
        format!("and {missing} did not happen")
    };
    let held = unsettled.iter().find(|record| record.is_held);
    let blocked = |open: &Unsettled| Finding::new(Verdict::Held, format!("{} is held, {state}", open.record.operation));
    let (Ending::Final(reply) | Ending::GaveUp(reply, _)) = ending;
    let summary = reply.summary();
    match (ending, held) {
        (_, Some(open)) if !ending.is_success() || missing.is_empty() => blocked(open),
        _ if ending.is_success() => match held.or(unsettled.first()).filter(|_| *has_other_records) {
            _ if missing.is_empty() => Finding::new(Verdict::Once, format!("the client got {summary}")),
            Some(open) => blocked(open),
            None => Finding::new(Verdict::Lost, format!("the client got {summary} without {missing}")),
        },
        (Ending::GaveUp(_, waited), _) => Finding::new(
            Verdict::Undecided,
            format!(
                "the retry still got {summary} after {} s; if a lock expires later, raise --wait",
                waited.as_secs()
            ),
        ),
        // The retry never got to the code under test.
        _ if !reply.is_replay() && (reply.asks_for_login() || matches!(reply.status(), 403 | 404)) => Finding::new(
            Verdict::Undecided,
            format!("the retry got {summary}; if a restart ends sessions, give --login"),
        ),
        _ if missing.is_empty() => Finding::new(Verdict::Once, format!("the retry got {summary} and did not run")),
        _ => Finding::new(Verdict::Held, format!("the retry is refused for good with {summary}, {state}")),
    }
}

pub(super) fn likely_cause(
    scenario: &Scenario,
    verdict: Verdict,
    calls: &[Call],
    settings: &Settings,
) -> Option<&'static str> {
    Some(match (verdict, scenario) {
        (Verdict::Leaked, Scenario::OtherUser) => {
            "Both users share one key space. Set `principal` to the id of the authenticated user, or list the header \
             that identifies users in `credential_headers`."
        }
        (Verdict::Leaked, _) => {
            "The recorded response is replayed before the caller is authenticated. Put the idempotency middleware \
             inside authentication, or give the proxy an `auth_url`."
        }
        (Verdict::Lost, Scenario::OtherUser) => {
            "Something takes the two users' requests for one, such as a provider that gets the client's own key. Pass \
             it the downstream key."
        }
        (Verdict::Lost, Scenario::ChangedBody) => {
            "The request is not compared with the first one that had its key. Make the body part of the fingerprint."
        }
        (Verdict::Lost, _) if calls.iter().any(|call| call.got("in_progress") || call.got("indeterminate")) => {
            "The application answers with a success although the key is in progress or indeterminate. Answer 409."
        }
        (Verdict::Lost, Scenario::StoreDown) => "The application hides the store's error behind a success. Answer 503.",
        (Verdict::Lost, _) => {
            "The request counts as done before its effect is durable, as with a background task, a commit after the \
             response, or a key that is saved first. Finish the effect first, or write it to an outbox in the same \
             transaction. If it is only slow, raise --wait."
        }
        (Verdict::Held, _)
            if calls.iter().any(|call| call.got("conflict")) && calls.iter().any(|call| call.name == "complete") =>
        {
            "Nobody can settle this key: a response without the effect, such as a redirect to the login page, was \
             recorded, and the retry counts as another request. Authenticate before the key is claimed, and set \
             `principal` to the user's id."
        }
        (Verdict::Twice, _) => cause_of_repeat(scenario, calls, settings),
        _ => return None,
    })
}

fn cause_of_repeat(scenario: &Scenario, calls: &[Call], settings: &Settings) -> &'static str {
    let grants: Vec<_> = calls.iter().filter(|call| call.got("new")).collect();
    let mut pairs = grants.iter().enumerate().flat_map(|(at, one)| grants[..at].iter().map(move |other| (one, other)));
    let taken_over = pairs.clone().filter(|(one, other)| one.record == other.record);
    let methods: Vec<_> = taken_over.filter_map(|(one, _)| one.answer.as_ref()?.on_failure.as_deref()).collect();
    match scenario {
        Scenario::RenewedCredentials => {
            "The principal changes with the token, so the retry counts as another user's request. Use the user's id."
        }
        Scenario::NoCredentials => {
            "A retry whose login has expired runs again as a guest's request. Answer 401 before the key is claimed."
        }
        Scenario::ChangedBody if !calls.is_empty() && calls.iter().all(|call| !call.got("conflict")) => {
            "The body is part of the key, so one key ran two requests. Put the body into the fingerprint instead."
        }
        Scenario::StoreDown => "The application runs without protection while the store is down. Answer 503 instead.",
        Scenario::DroppedConnection if settings.gateway.is_some() && methods.is_empty() => {
            "The gateway sends the request again when its connection breaks, and the proxy can't see that. Turn its \
             retries off; for Caddy and Traefik, set `upstream_key_header` in the proxy's configuration."
        }
        Scenario::Concurrent | Scenario::Overlap if calls.is_empty() => {
            "Two copies both ran: the key is ignored, or both found it unused. Take the key atomically, in a place that all instances share."
        }
        _ if calls.is_empty() => {
            "Nothing remembers that the effect has happened: the application ignores the key, saves it after the \
             effect, or lets its lock expire. Commit the key and the effect in one transaction, or use Semel."
        }
        _ if calls.iter().any(|call| call.name == "release") => {
            "The key was freed after the effect. A 401, 403, 429 or 307, a Should-Retry header and NoEffect all say \
             that nothing happened, so a handler that has acted must answer otherwise."
        }
        _ if grants.iter().filter_map(|grant| grant.answer.as_ref()).any(|answer| answer.has_steps) => {
            "The effect is outside a step, so a retry runs it again. If it is inside one, check that a `resend` step \
             passes its key on, and that a `transaction` step writes only through the connection that it is given."
        }
        _ if methods.contains(&"receipt") => {
            "With on_failure=receipt a retry runs the handler again, and this effect is not in the receipt's \
             transaction. Write it through the receipt's connection, or to an outbox there."
        }
        _ if methods.contains(&"resend") => {
            "With on_failure=resend a retry runs the handler again, and this effect was not deduplicated. Send the \
             downstream key to the provider in every attempt. If the provider has no keys, use hold."
        }
        _ if methods.contains(&"retry") => "on_failure=retry says that a repeat is harmless. If it isn't, use hold.",
        _ if pairs.any(|(one, other)| one.operation() == other.operation() && one.record != other.record) => {
            "The retry claimed another record than the first attempt. Key and principal must be the same in every attempt."
        }
        _ => "The effect is outside the protected code, so it also happens for a retry. Move it inside.",
    }
}
