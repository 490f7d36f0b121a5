//! Chooses the scenarios that apply to the request.

use anyhow::{Result, ensure};

use super::Runner;
use crate::{
    call::Side,
    dependency::target::Protocol,
    exchange::Site,
    scenario::{Draw, Fault, LATER, Scenario},
};

/// The most store calls, and the most exchanges, at which a request is failed unless one is asked for by name.
pub(super) const POINTS_MAX: usize = 100;
/// Timed kills of an application that calls the store, and of one that doesn't.
const TIMED_KILLS: usize = 6;
const TIMED_KILLS_WITHOUT_STORE: usize = 12;

impl Runner<'_> {
    pub(super) fn plan(&self, draw: &mut Draw) -> Vec<Scenario> {
        let uses_store = !self.baseline.points.is_empty();
        let applies = |scenario: &Scenario| match scenario {
            Scenario::DroppedConnection => self.settings.proxy.is_some() || self.settings.gateway.is_some(),
            Scenario::StoreDown | Scenario::StoreLost | Scenario::EarlyRetry => uses_store,
            Scenario::LostWebhook => self.profile.waits,
            _ => true,
        };
        let mut plan: Vec<_> = Scenario::fixed().filter(applies).collect();
        let (calls, sites) = (self.baseline.points.iter().take(POINTS_MAX), self.profile.sites.iter().take(POINTS_MAX));
        // These need no restart, so their findings come soonest.
        for site in sites.clone() {
            plan.extend(self.faults_of(site).iter().map(|fault| Scenario::Exchange(*fault, site.name.clone())));
        }
        // A handler without steps that acts and then passes such a status on is repeated if the route lists it in `release`.
        for site in sites.clone().filter(|site| uses_store && !self.profile.has_steps && site.sample.http.is_some()) {
            plan.extend([403, 429].map(|status| Scenario::Exchange(Fault::Status(status), site.name.clone())));
        }
        let names = self.settings.dependencies.iter().map(|target| target.name.clone());
        let is_used = |name: &String| self.profile.sites.iter().any(|site| site.sample.dependency == *name);
        plan.extend(names.filter(is_used).map(Scenario::Refuse));
        if self.profile.is_durable {
            // The first claim is the request's own.
            let claims = calls.clone().filter(|(_, point)| point.name == "claim").skip(1);
            plan.extend(claims.map(|(name, _)| Scenario::Abandon(name.clone())));
            let writes = sites.clone().filter(|site| site.sample.http.is_some() && !site.sample.is_read());
            plan.extend(writes.map(|site| Scenario::Abandon(site.name.clone())));
        }
        // A payment that the application takes for paid at once can be declined later too.
        let is_prepared = self.settings.prepare.as_ref().is_some_and(|command| command.contains("DECLINE"));
        let refusals = self.refusals().filter(|site| *site != LATER || self.profile.waits || is_prepared);
        plan.extend(refusals.map(|site| Scenario::Decline(site.to_owned(), None)));
        for name in calls.map(|(name, _)| name).chain(sites.map(|site| &site.name)) {
            plan.extend([Side::Before, Side::After].map(|side| Scenario::KillAtCall(side, name.clone())));
        }
        // One in each equal part of the request's duration.
        let parts = if uses_store { TIMED_KILLS } else { TIMED_KILLS_WITHOUT_STORE };
        let moment = |part| self.baseline.duration.mul_f64((part as f64 + draw.fraction()) / parts as f64);
        plan.extend((0..parts).map(moment).map(Scenario::kill_at));
        plan
    }

    fn faults_of(&self, site: &Site) -> &'static [Fault] {
        use {
            Fault::{Drop, Error, Slow, Timeout},
            Side::{After, Before},
        };
        let target = self.settings.dependencies.iter().find(|target| target.name == site.sample.dependency);
        match target.map(|target| target.protocol) {
            Some(Protocol::Http | Protocol::Https) => {
                &[Drop(Before), Drop(After), Error(Before), Error(After), Slow, Timeout]
            }
            // Their clients rarely have a time-out, and report it like a broken connection.
            _ => &[Drop(Before), Drop(After)],
        }
    }

    /// The first call and the first exchange that the plan leaves out.
    pub(super) fn unvisited(&self) -> Vec<String> {
        let call = self.baseline.points.get(POINTS_MAX).map(|(name, _)| name);
        call.into_iter().chain(self.profile.sites.get(POINTS_MAX).map(|site| &site.name)).cloned().collect()
    }

    /// Checks a scenario that the user has named.
    pub(super) fn validate(&self, scenario: &Scenario) -> Result<()> {
        let calls: Vec<_> = self.baseline.points.iter().map(|(name, _)| name.as_str()).collect();
        let sites = self.profile.sites.iter();
        let (name, known): (_, Vec<&str>) = match scenario {
            Scenario::KillAtCall(_, name) => (name, calls.into_iter().chain(sites.map(|site| &*site.name)).collect()),
            Scenario::Abandon(name) => {
                ensure!(self.profile.is_durable, "{scenario} needs a request that calls a durable function");
                (name, calls.into_iter().chain(sites.map(|site| &*site.name)).collect())
            }
            Scenario::Decline(name, _) if name != LATER => {
                ensure!(!self.settings.declines.is_empty(), "{scenario} needs --decline");
                (name, self.declinable().map(|site| &*site.name).collect())
            }
            Scenario::Exchange(fault, name) => {
                let sites = sites
                    .filter(|site| site.sample.http.is_some() || !matches!(fault, Fault::Error(_) | Fault::Status(_)));
                (name, sites.map(|site| &*site.name).collect())
            }
            Scenario::Refuse(name) => (name, self.settings.dependencies.iter().map(|target| &*target.name).collect()),
            _ => return Ok(()),
        };
        let list = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        ensure!(
            known.contains(&&**name),
            "the request makes no call {name} that {scenario} could fail; its calls are: {list}"
        );
        Ok(())
    }
}
