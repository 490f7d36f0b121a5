//! The scenarios and their names.

use std::{fmt, str::FromStr, time::Duration};

use super::call::Side;

/// Stands for an exchange in `decline-later`, where the user's commands make the provider itself decline.
pub(super) const LATER: &str = "later";

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Scenario {
    /// The request with nothing injected. It shows what one run does.
    Plain,
    LostResponse,
    /// A retry that comes after the same user's next request.
    LateRetry,
    /// The application's response is lost on its way to the proxy or the gateway.
    DroppedConnection,
    ChangedBody,
    OtherUser,
    NoCredentials,
    ForgedCredentials,
    RenewedCredentials,
    /// Many copies at the same moment, on two instances.
    Concurrent,
    /// A copy on a second instance while the first has acted and not finished.
    Overlap,
    StoreDown,
    StoreLost,
    /// A kill at a store call, such as `claim` or `claim-2`, or at an exchange, such as `provider.1`.
    KillAtCall(Side, String),
    /// A retry that comes before the lease of the killed process has ended.
    EarlyRetry,
    KillBeforeResponse,
    KillAfterResponse,
    /// A kill this long after the request has reached the application.
    KillAt(Duration),
    Sigterm,
    /// A kill after a store call or an exchange of a durable function, which nobody retries.
    Abandon(String),
    /// A failure of an exchange, which the application survives.
    Exchange(Fault, String),
    /// This dependency refuses connections.
    Refuse(String),
    /// The provider declines this exchange. A second failure may follow.
    Decline(String, Option<Box<Self>>),
    /// The application is down while a call waits, so it misses the webhook.
    LostWebhook,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    /// The connection breaks.
    Drop(Side),
    /// The application gets an HTTP server error.
    Error(Side),
    /// The provider refuses the call with a status that a route may list in `release`.
    Status(u16),
    /// The work is done, and the answer is withheld until the application gives up.
    Timeout,
    /// The answer comes late.
    Slow,
}

impl Fault {
    pub(super) fn side(self) -> Side {
        match self {
            Self::Drop(side) | Self::Error(side) => side,
            Self::Status(_) => Side::Before,
            Self::Timeout | Self::Slow => Side::After,
        }
    }
}

const FAULTS: [(Fault, &str); 8] = [
    (Fault::Drop(Side::Before), "drop-before-"),
    (Fault::Drop(Side::After), "drop-after-"),
    (Fault::Error(Side::Before), "error-before-"),
    (Fault::Error(Side::After), "error-after-"),
    (Fault::Status(403), "forbid-"),
    (Fault::Status(429), "rate-limit-"),
    (Fault::Timeout, "timeout-after-"),
    (Fault::Slow, "slow-"),
];

const NAMES: [(Scenario, &str); 18] = [
    (Scenario::Plain, "plain"),
    (Scenario::LostResponse, "lost-response"),
    (Scenario::DroppedConnection, "dropped-connection"),
    (Scenario::ChangedBody, "changed-body"),
    (Scenario::OtherUser, "other-user"),
    (Scenario::NoCredentials, "no-credentials"),
    (Scenario::ForgedCredentials, "forged-credentials"),
    (Scenario::RenewedCredentials, "renewed-credentials"),
    (Scenario::LateRetry, "late-retry"),
    (Scenario::Concurrent, "concurrent"),
    (Scenario::Overlap, "overlap"),
    (Scenario::StoreDown, "store-down"),
    (Scenario::StoreLost, "store-lost"),
    (Scenario::EarlyRetry, "early-retry"),
    (Scenario::KillBeforeResponse, "kill-before-response"),
    (Scenario::KillAfterResponse, "kill-after-response"),
    (Scenario::Sigterm, "sigterm"),
    (Scenario::LostWebhook, "lost-webhook"),
];

impl Scenario {
    /// All that need no argument, except the plain request.
    pub(super) fn fixed() -> impl Iterator<Item = Self> {
        NAMES.into_iter().skip(1).map(|(scenario, _)| scenario)
    }

    pub(super) fn fails_a_dependency(&self) -> bool {
        match self {
            Self::Decline(_, then) => then.as_deref().is_some_and(Self::fails_a_dependency),
            _ => matches!(self, Self::Exchange(..) | Self::Refuse(_)),
        }
    }

    pub(super) fn is_declined(&self) -> bool {
        matches!(self, Self::Decline(..))
    }

    pub(super) fn is_declined_later(&self) -> bool {
        matches!(self, Self::Decline(site, _) if site == LATER)
    }

    /// The value of `$DECLINE`.
    pub(super) fn decline_variable(&self) -> &'static str {
        if self.is_declined_later() { "1" } else { "" }
    }

    /// Rounds the moment to what its name can say.
    pub(super) fn kill_at(moment: Duration) -> Self {
        Self::KillAt(Duration::from_micros((moment.as_secs_f64() * 1e5).round() as u64 * 10))
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Self::KillAtCall(Side::Before, call) => write!(f, "kill-before-{call}"),
            Self::KillAtCall(Side::After, call) => write!(f, "kill-after-{call}"),
            Self::KillAt(moment) => write!(f, "kill-at-{:.2}ms", moment.as_secs_f64() * 1e3),
            Self::Abandon(call) => write!(f, "abandon-after-{call}"),
            Self::Refuse(name) => write!(f, "refuse-{name}"),
            Self::Decline(site, None) => write!(f, "decline-{site}"),
            Self::Decline(site, Some(then)) => write!(f, "decline-{site}+{then}"),
            Self::Exchange(fault, site) => {
                write!(f, "{}{site}", FAULTS.iter().find(|(own, _)| own == fault).expect("all are listed").1)
            }
            _ => f.write_str(NAMES.iter().find(|(scenario, _)| scenario == self).expect("the others are listed").1),
        }
    }
}

impl FromStr for Scenario {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        const MOMENT_MS_MAX: f64 = 3_600_000.0;
        let name = name.trim();
        let ms = name.strip_prefix("kill-at-").and_then(|rest| rest.strip_suffix("ms")?.parse().ok());
        if let Some((scenario, _)) = NAMES.into_iter().find(|(_, own)| *own == name) {
            Ok(scenario)
        } else if let Some(rest) = name.strip_prefix("decline-") {
            match rest.split_once('+') {
                Some((_, then)) if then.contains('+') => Err("only one failure can follow a refusal".to_owned()),
                Some((site, then)) => Ok(Self::Decline(site.to_owned(), Some(Box::new(then.parse()?)))),
                None => Ok(Self::Decline(rest.to_owned(), None)),
            }
        } else if let Some(call) = name.strip_prefix("kill-before-") {
            Ok(Self::KillAtCall(Side::Before, call.to_owned()))
        } else if let Some(call) = name.strip_prefix("kill-after-") {
            Ok(Self::KillAtCall(Side::After, call.to_owned()))
        } else if let Some(call) = name.strip_prefix("abandon-after-") {
            Ok(Self::Abandon(call.to_owned()))
        } else if let Some(dependency) = name.strip_prefix("refuse-") {
            Ok(Self::Refuse(dependency.to_owned()))
        } else if let Some((fault, prefix)) = FAULTS.into_iter().find(|(_, prefix)| name.starts_with(prefix)) {
            Ok(Self::Exchange(fault, name[prefix.len()..].to_owned()))
        } else if let Some(ms) = ms.filter(|ms| (0.0..=MOMENT_MS_MAX).contains(ms)) {
            Ok(Self::kill_at(Duration::from_secs_f64(ms / 1e3)))
        } else {
            let names = NAMES.map(|(_, name)| name).join(", ");
            Err(format!("the scenarios are {names}, and others such as kill-after-claim or drop-after-provider.1"))
        }
    }
}

/// Seeded numbers from 0 to 1 (SplitMix64).
pub(super) struct Draw(pub u64);

impl Draw {
    pub(super) fn fraction(&mut self) -> f64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) as f64 / u64::MAX as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn a_printed_name_repeats_its_scenario(micros in 0..60_000_000_u64, call in "[a-z]{1,7}(-[2-9])?") {
            let faults = FAULTS.map(|(fault, _)| Scenario::Exchange(fault, format!("{call}.1")));
            let others = [Scenario::Abandon(call.clone()), Scenario::Refuse(call.clone())];
            let declines = [None, Some(Box::new(others[0].clone()))].map(|then| Scenario::Decline(call.clone(), then));
            let kills = [Scenario::kill_at(Duration::from_micros(micros)), Scenario::KillAtCall(Side::After, call)];
            for scenario in Scenario::fixed().chain(kills).chain(faults).chain(others).chain(declines) {
                assert_eq!(scenario.to_string().parse(), Ok(scenario));
            }
        }
    }
}
