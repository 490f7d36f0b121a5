//! A buffered request with a key.

use std::time::Duration;

use http::{HeaderValue, Response, request};
use semel_client::{Client, Operation, page};
use semel_core::refusal::Code;
use semel_runtime::entropy;

use crate::protocol::{
    body::{self, Body, Spooled},
    bounds, callers,
    fingerprint::Fingerprints,
    json_rpc,
    key::{self, Key},
    names::{Name, Names},
    prefer,
    problem::Problem,
    replay,
    route::Route,
    route_rules::{Rules, Traffic},
    rules::{self, ProblemText},
    selection::{Keyed, Who},
};

/// A request with a key, read whole and let through.
pub struct Intent<'a> {
    /// Its route.
    pub route: &'a Route,
    /// Its key.
    pub keyed: Keyed,
    /// Whose it is.
    pub who: Who,
    /// Its head as received: what is hashed.
    pub head: &'a request::Parts,
    /// Its head as it goes to the upstream, but for what the proxy adds.
    pub onward: request::Parts,
    /// Its body.
    pub body: Spooled,
}

impl Intent<'_> {
    /// Without a principal, only the credentials keep callers apart.
    pub(crate) fn binds_credentials(&self) -> bool {
        !self.keyed.shared && self.who.principal.as_ref().is_none_or(String::is_empty)
    }

    pub(crate) fn conflict(&self) -> Problem {
        Problem::of(if self.binds_credentials() {
            rules::PROBLEM_REUSED_OR_OTHER_CALLER
        } else {
            rules::PROBLEM_REUSED
        })
    }

    pub(crate) fn preferred_wait(&self) -> Option<Duration> {
        prefer::wait(&self.head.headers).map(|wait| wait.min(self.route.wait_max))
    }

    /// How long to wait for an attempt that is in progress.
    pub(crate) fn wait(&self) -> Duration {
        let configured = self.keyed.rules.wait.filter(|wait| !wait.is_zero());
        // After a double click, a browser shows only the second response.
        let of_form = || page::is_browser_form(&self.head.headers).then_some(self.route.wait_max);
        let wait = self.preferred_wait().or(configured).or_else(of_form).unwrap_or_default();
        let follows_question = self.json_rpc().is_some_and(json_rpc::Call::continues) && !self.keyed.is_later_round;
        if follows_question { wait.max(bounds::MCP_ROUND_WAIT) } else { wait }
    }

    pub(crate) fn json_rpc(&self) -> Option<&json_rpc::Call> {
        self.keyed.call.as_ref()?.json_rpc()
    }

    /// A request without a key gets another random one from each call.
    pub(crate) fn key(&self) -> Key {
        self.keyed.key.clone().unwrap_or_else(|| key::fit(entropy::uuid().hyphenated().as_bytes()))
    }

    pub(crate) fn with_scheme_3(&self, found: Fingerprints) -> Fingerprints {
        Fingerprints { bound: callers::bound(self.head, self.route, &self.keyed, found.comparable), ..found }
    }

    pub(crate) fn names(&self, key: &Key, fingerprints: &Fingerprints) -> Names {
        Names::of(self.head, self.route, &self.keyed, &self.who, key, fingerprints)
    }

    /// A claim of this name in the request's tenant, with the route's lease and windows.
    pub(crate) fn operation(&self, store: &Client, name: &Name) -> Operation {
        let mut operation = store.operation(&name.operation).key(&name.key);
        if let Some(tenant) = &self.who.tenant {
            operation = operation.tenant(tenant);
        }
        if let Some(principal) = &name.principal {
            operation = operation.principal(principal);
        }
        if let Some(lease) = self.route.lease {
            operation = operation.lease(lease);
        }
        if let Some(replay) = self.route.replay {
            operation = operation.replay(replay);
        }
        if let Some(evidence) = self.route.evidence {
            operation = operation.evidence(evidence);
        }
        operation
    }

    /// The response to a retry whose request ran but can't be replayed.
    pub(crate) fn unreplayable(&self, text: ProblemText) -> Result<Response<Body>, Problem> {
        unreplayable(&self.keyed.rules, self.route.expired_status, text)
    }
}

/// The response to a request whose key is used up or cancelled, and has no outcome to replay.
pub(crate) fn unreplayable(rules: &Rules, expired_status: u16, text: ProblemText) -> Result<Response<Body>, Problem> {
    // A webhook sender takes anything but a 2xx for a failed delivery, and may disable the endpoint. But a 2xx for an
    // event that is too old to look up could drop one that has never run.
    if rules.traffic == Traffic::Webhook && text != rules::PROBLEM_TOO_OLD {
        let mut response = Response::new(body::empty());
        if text.detail != rules::PROBLEM_CANCELLED.detail {
            response.headers_mut().insert(replay::IDEMPOTENT_REPLAYED, HeaderValue::from_static("true"));
        }
        return Ok(response);
    }
    let problem = Problem::of(text);
    Err(if problem.code == Code::KeyExpired { problem.with_status(expired_status) } else { problem })
}
