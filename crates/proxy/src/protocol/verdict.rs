//! What a complete upstream response says about the effect.
//!
//! A key is freed only by a status that the user has listed in `release`, or by evidence that the handler didn't run. A
//! status alone is no evidence, because a handler may act and then pass on a provider's.

use std::sync::Arc;

use http::{HeaderMap, HeaderValue, Method, Uri, header, request, response};
use semel_client::OnFailure;
use semel_core::refusal::{self, Effect};
use tonic::Code;

use crate::protocol::{
    call::Reading,
    claim,
    fingerprint::form_digest,
    form, grpc,
    json_rpc::MCP_SESSION,
    path,
    redirect::Location,
    replay,
    route::Route,
    route_rules::{Rules, Traffic},
    rules,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The response is recorded and replayed.
    Completed,
    /// Nothing happened, and the key is free again.
    Released,
    /// Indeterminate: the handler has ended, but what it sent may still take effect.
    Failed,
    /// Indeterminate: the handler may still be running.
    InFlight,
}

/// Frees the key, whatever the response's status. Use it only if nothing happened and nothing can still happen.
///
/// Put it into the response's extensions: in axum, return `(status, NoEffect::new(), body)`. In tonic, make it the
/// source of the `Status`.
#[derive(Clone, Copy, Debug, Default, thiserror::Error)]
#[error("the request had no effect")]
pub struct NoEffect(());

impl NoEffect {
    /// The marker.
    pub fn new() -> Self {
        Self(())
    }

    pub(crate) fn marks(head: &response::Parts) -> bool {
        let source = head.extensions.get::<tonic::Status>().and_then(std::error::Error::source);
        head.extensions.get::<Self>().is_some() || source.is_some_and(|source| source.is::<Self>())
    }
}

/// What the store said when it granted the claim.
#[derive(Clone, Copy)]
pub(crate) struct Attempt {
    pub on_failure: Option<OnFailure>,
    pub recovering: bool,
    /// The attempt is that of a proxy in front, which records the response.
    pub is_nested: bool,
}

impl Attempt {
    pub(crate) fn may_run_again(self) -> bool {
        self.on_failure.is_some_and(|method| method != OnFailure::Hold)
    }

    /// Whether only the provider or the receipt knows what an earlier attempt did.
    fn is_resent(self) -> bool {
        self.recovering && matches!(self.on_failure, Some(OnFailure::Resend | OnFailure::Receipt))
    }
}

pub(crate) struct Decision {
    pub verdict: Verdict,
    /// The status in words, for the record's history.
    pub status: String,
    /// Whether to add the Should-Retry headers.
    pub invites_retry: bool,
    /// Whether a proxy may take this status for a refusal: it knows no user, or is of release 0.7.0.
    may_mislead_proxy: bool,
}

/// What start-up must ask about a route, because only the user knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Question {
    /// Whether a 401 always comes from the login.
    Login,
    /// Which statuses refuse a forged or misrouted delivery.
    Webhook,
}

impl Question {
    /// `identifies_users`: a principal function or `auth_url` has seen each request's login before its key is claimed.
    pub(crate) fn of(route: &Route, rules: &Rules, identifies_users: bool) -> Option<Self> {
        if rules.traffic == Traffic::Webhook {
            return route.release.is_empty().then_some(Self::Webhook);
        }
        let is_listed = listed(&route.release, rules, rules::STATUS_UNAUTHENTICATED).is_some();
        (!identifies_users && !is_listed).then_some(Self::Login)
    }
}

const GRPC_UNAUTHENTICATED: u16 = Code::Unauthenticated as u16;

/// The user's verdict on a status. 401 and gRPC's `UNAUTHENTICATED` stand for each other, because start-up can't know
/// which protocol a route will carry.
fn listed(release: &[u16], rules: &Rules, status: u16) -> Option<Verdict> {
    let lists = [
        (release, Verdict::Released),
        (&rules.record_statuses, Verdict::Completed),
        (&rules.in_flight_statuses, Verdict::InFlight),
    ];
    let find = |status| lists.into_iter().find_map(|(list, verdict)| list.contains(&status).then_some(verdict));
    find(status).or_else(|| match status {
        rules::STATUS_UNAUTHENTICATED => find(GRPC_UNAUTHENTICATED),
        GRPC_UNAUTHENTICATED => find(rules::STATUS_UNAUTHENTICATED),
        _ => None,
    })
}

/// The status rules for one request.
pub(crate) struct Classifier {
    release: Vec<u16>,
    rules: Arc<Rules>,
    uri: Uri,
    attempt: Attempt,
    is_grpc: bool,
    has_mcp_session: bool,
    has_origin: bool,
    is_guest: bool,
    /// The attempt id, method and target with which the proxy forwarded the request.
    forwarded: Option<(String, Method, Uri)>,
}

impl Classifier {
    pub(crate) fn new(route: &Route, rules: &Arc<Rules>, head: &request::Parts, attempt: Attempt) -> Self {
        let request = &head.headers;
        Self {
            uri: head.uri.clone(),
            attempt,
            release: route.release.clone(),
            rules: Arc::clone(rules),
            is_grpc: grpc::is_grpc(request),
            has_mcp_session: rules.traffic == Traffic::JsonRpc && request.contains_key(MCP_SESSION),
            has_origin: request.contains_key(header::ORIGIN),
            is_guest: false,
            forwarded: None,
        }
    }

    /// A guest has no principal, or a placeholder, on a route whose users have one. A webhook's sender never signs in,
    /// so its missing principal shows nothing.
    pub(crate) fn for_guest(self, is_guest: bool) -> Self {
        Self { is_guest: is_guest && self.rules.traffic != Traffic::Webhook, ..self }
    }

    /// Lets middleware in the upstream prove that it refused this very request.
    pub(crate) fn note_forwarded(&mut self, attempt_id: &str, method: &Method, target: &Uri) {
        self.forwarded = Some((attempt_id.to_owned(), method.clone(), target.clone()));
    }

    /// The attempt has been given up, so another one may run beside it.
    pub(crate) fn note_overlap(&mut self) {
        self.attempt.recovering = true;
    }

    /// Adds the headers that tell the caller of a failed handler what to do.
    pub(crate) fn instruct(&self, decision: &Decision, response: &mut HeaderMap) {
        if matches!(decision.verdict, Verdict::Completed | Verdict::Released) {
            return;
        }
        response.entry(rules::HEADER_EFFECT).or_insert(HeaderValue::from_static(Effect::Unknown.as_str()));
        if self.attempt.is_nested && decision.may_mislead_proxy {
            response
                .append(rules::HEADER_ERROR, HeaderValue::from_static(refusal::Code::OutcomeIndeterminate.as_str()));
        }
        for &name in rules::HEADER_SHOULD_RETRY.iter().filter(|_| decision.invites_retry) {
            response.insert(name, HeaderValue::from_static("true"));
        }
        if self.has_origin {
            replay::expose(response);
        }
    }

    pub(crate) fn classify(&self, head: &response::Parts, trailers: Option<&HeaderMap>, has_body: bool) -> Decision {
        let (code, headers) = (head.status.as_u16(), &head.headers);
        let (verdict, code, mut status) = match self.http(code, headers) {
            _ if NoEffect::marks(head) => (Verdict::Released, code, format!("{code} with NoEffect")),
            // A 2xx without a gRPC status is no answer to a gRPC call.
            Verdict::Completed if grpc::is_grpc(headers) || (self.is_grpc && head.status.is_success()) => {
                match grpc::status(headers, trailers) {
                    Some(code) => {
                        (self.grpc(code, has_body), code as u16, format!("gRPC status {}", grpc::NAMES[code as usize]))
                    }
                    None => (Verdict::InFlight, code, "without a gRPC status".to_owned()),
                }
            }
            verdict => (verdict, code, code.to_string()),
        };
        let invites_retry = matches!(verdict, Verdict::Failed | Verdict::InFlight)
            && self.attempt.may_run_again()
            && !rules::HEADER_SHOULD_RETRY.iter().any(|name| headers.contains_key(*name));
        let is_premature = verdict == Verdict::Completed && self.attempt.is_resent() && !self.ends_recovery(code);
        let verdict = if is_premature { Verdict::Failed } else { verdict };
        let may_be_refusal =
            (300..500).contains(&code) || [Code::ResourceExhausted as u16, GRPC_UNAUTHENTICATED].contains(&code);
        if verdict == Verdict::Failed && may_be_refusal {
            status = format!("{status}; {}", rules::STATUS_RELEASE_ADVICE);
        } else if verdict == Verdict::InFlight && headers.contains_key(rules::HEADER_ERROR) {
            status = format!("{status}; {}", rules::STATUS_RELAYED_ADVICE);
        }
        let may_mislead_proxy = rules::STATUS_MARKED_BEHIND_PROXY.contains(&code)
            || code == GRPC_UNAUTHENTICATED
            || (self.rules.traffic == Traffic::Webhook && (300..500).contains(&code));
        Decision { verdict, status, invites_retry, may_mislead_proxy }
    }

    /// Corrects the decision on a response's status by what its body says about the call.
    pub(crate) fn refine(&self, decision: Decision, status: u16, reading: Reading) -> Decision {
        // A GraphQL server may send its own refusal of a login with a 401.
        let is_refused_login = decision.verdict == Verdict::Failed
            && status == rules::STATUS_UNAUTHENTICATED
            && reading == Reading::Rejected;
        if !(decision.verdict == Verdict::Completed || is_refused_login) || self.listed(status).is_some() {
            return decision;
        }
        let (verdict, reason) = match reading {
            Reading::Rejected => (Verdict::Released, "without running the call"),
            Reading::Crashed => (Verdict::Failed, "with an internal error"),
            Reading::Unfinished => (Verdict::InFlight, "without finishing the call"),
            Reading::Error if self.attempt.is_resent() => (Verdict::Failed, "with an error"),
            Reading::Plain | Reading::Error | Reading::Question => return decision,
        };
        Decision { verdict, status: format!("{status} {reason}"), ..decision }
    }

    /// Any other response may have come before the provider was asked about the earlier attempt.
    fn ends_recovery(&self, status: u16) -> bool {
        status == Code::Ok as u16
            || (200..300).contains(&status)
            || rules::STATUS_RECOVERY_COMPLETES.contains(&status)
            || self.rules.record_statuses.contains(&status)
    }

    fn listed(&self, status: u16) -> Option<Verdict> {
        listed(&self.release, &self.rules, status)
    }

    fn http(&self, status: u16, headers: &HeaderMap) -> Verdict {
        if headers.contains_key(rules::HEADER_ERROR) {
            return if self.is_proven_refusal(headers) { Verdict::Released } else { Verdict::InFlight };
        }
        let asks_for_retry = rules::HEADER_SHOULD_RETRY
            .iter()
            .any(|name| headers.get(*name).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"true")));
        self.listed(status).unwrap_or(match status {
            // A time-out or a gateway gave up on the handler.
            ..200 | rules::STATUS_IN_FLIGHT_FROM.. => Verdict::InFlight,
            _ if rules::STATUS_IN_FLIGHT.contains(&status) => Verdict::InFlight,
            _ if self.did_not_run(status, headers) => Verdict::Released,
            500.. => Verdict::Failed,
            // These ask the caller to try again, which a replay would make pointless. So does a webhook's every error.
            400.. if asks_for_retry || rules::STATUS_FAILED.contains(&status) => Verdict::Failed,
            300.. if self.rules.traffic == Traffic::Webhook => Verdict::Failed,
            _ => Verdict::Completed,
        })
    }

    /// Whether the response shows that the request was turned away before its handler.
    fn did_not_run(&self, status: u16, headers: &HeaderMap) -> bool {
        let is_for_login = status == rules::STATUS_UNAUTHENTICATED
            || (rules::LOGIN_STATUSES.contains(&status) && asks_for_login(&self.uri, headers));
        // MCP's transport checks the session and the token's scope before it dispatches a call.
        let is_from_mcp_transport = match status {
            400 | 404 => self.has_mcp_session,
            403 => self.rules.traffic == Traffic::JsonRpc && asks_for_scope(headers),
            _ => false,
        };
        (self.is_guest && is_for_login)
            || (rules::STATUS_REDIRECTS.contains(&status) && is_same_resource_elsewhere(&self.uri, headers))
            || is_from_mcp_transport
    }

    /// Whether middleware behind this proxy refused the request before its handler ran. Any other error may have been
    /// relayed by a handler that has acted.
    fn is_proven_refusal(&self, headers: &HeaderMap) -> bool {
        let Some((attempt_id, method, target)) = &self.forwarded else { return false };
        let has_no_effect = |name: &str| match rules::CODES.iter().find(|code| code.name == name) {
            Some(code) => code.effect == Effect::None.as_str(),
            // The layer's `who` can refuse with any of the store's codes.
            None => refusal::Code::parse(name).is_some_and(|code| code.effect() == Effect::None),
        };
        only_line(headers, rules::HEADER_REFUSED) == Some(&claim::proof_of_refusal(attempt_id, method, target.path()))
            && only_line(headers, rules::HEADER_ERROR).is_some_and(has_no_effect)
            && !headers.contains_key(rules::HEADER_EFFECT)
    }

    fn grpc(&self, code: Code, has_messages: bool) -> Verdict {
        let verdict = self.listed(code as u16).unwrap_or(match code {
            Code::Unauthenticated if self.is_guest => Verdict::Released,
            // Servers also send RESOURCE_EXHAUSTED after the handler ran, when its reply is too large.
            Code::Unauthenticated | Code::ResourceExhausted | Code::Unknown | Code::Internal | Code::DataLoss => {
                Verdict::Failed
            }
            Code::Cancelled | Code::DeadlineExceeded | Code::Unavailable => Verdict::InFlight,
            _ => Verdict::Completed,
        });
        // No login sends a message before it refuses.
        let has_run = verdict == Verdict::Released && code == Code::Unauthenticated && has_messages;
        if has_run { Verdict::Failed } else { verdict }
    }
}

/// Whether the challenge has the error `insufficient_scope` of RFC 6750.
fn asks_for_scope(headers: &HeaderMap) -> bool {
    let mut lines = headers.get_all(header::WWW_AUTHENTICATE).iter().filter_map(|line| line.to_str().ok());
    lines.any(|line| line.replace('"', "").contains("error=insufficient_scope"))
}

fn only_line<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let mut lines = headers.get_all(name).iter();
    str::from_utf8(lines.next().filter(|_| lines.next().is_none())?.as_bytes()).ok()
}

/// Whether a redirect is a router's, to another spelling or origin. Any other may be a handler's, after its effect.
fn is_same_resource_elsewhere(sent: &Uri, headers: &HeaderMap) -> bool {
    only_line(headers, "location").and_then(|line| Location::parse(line, sent.path())).is_some_and(|location| {
        (location.has_origin || location.path != sent.path()) && is_same_resource(sent, &location)
    })
}

/// Whether it redirects to a login page that leads back here. Any other redirect may follow an effect.
fn asks_for_login(sent: &Uri, headers: &HeaderMap) -> bool {
    let Some(to) = only_line(headers, "location").and_then(|line| Location::parse(line, sent.path())) else {
        return false;
    };
    let value = form::fields(to.query.as_bytes()).next().and_then(|(_, value)| String::from_utf8(value?).ok());
    let value = value.filter(|value| value.contains('/') && !to.query.contains('&')).unwrap_or_default();
    rules::LOGIN_PAGES.iter().any(|page| path::fold(to.path.as_bytes()).ends_with(page))
        && Location::parse(&value, &to.path).is_some_and(|back| is_same_resource(sent, &back))
}

fn is_same_resource(sent: &Uri, location: &Location<'_>) -> bool {
    path::fold(location.path.as_bytes()) == path::fold(sent.path().as_bytes())
        && form_digest(location.query.as_bytes()) == form_digest(sent.query().unwrap_or_default().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn classifier() -> Classifier {
        let attempt = Attempt { on_failure: Some(OnFailure::Resend), recovering: true, is_nested: false };
        Classifier::new(&Route::default(), &Arc::default(), &http::Request::new(()).into_parts().0, attempt)
    }

    #[test]
    fn a_resent_grpc_call_completes_only_with_ok() {
        for (status, verdict) in [("0", Verdict::Completed), ("6", Verdict::Failed)] {
            let response =
                http::Response::builder().header("content-type", "application/grpc").header("grpc-status", status);
            assert_eq!(classifier().classify(&response.body(()).unwrap().into_parts().0, None, false).verdict, verdict);
        }
    }

    #[test]
    fn every_grpc_status_has_its_verdict() {
        for (verdict, codes) in [
            (Verdict::Completed, &[0, 3, 5, 6, 7, 9, 10, 11, 12][..]),
            (Verdict::Failed, &[2, 8, 13, 15, 16, 99]),
            (Verdict::InFlight, &[1, 4, 14]),
        ] {
            for code in codes {
                assert_eq!(classifier().grpc(Code::from_i32(*code), false), verdict, "{code}");
            }
        }
    }

    #[test]
    fn unauthenticated_is_judged_like_401_until_a_message_shows_that_the_handler_ran() {
        let listing = |status| Classifier { release: vec![status], ..classifier() };
        for classifier in [listing(401), listing(16), classifier().for_guest(true)] {
            assert_eq!(classifier.http(401, &HeaderMap::new()), Verdict::Released);
            assert_eq!(classifier.grpc(Code::Unauthenticated, false), Verdict::Released);
            assert_eq!(classifier.grpc(Code::Unauthenticated, true), Verdict::Failed);
        }
        let rules = Arc::new(Rules { in_flight_statuses: vec![16], ..Rules::default() });
        assert_eq!(Classifier { rules, ..listing(401) }.grpc(Code::Unauthenticated, false), Verdict::InFlight);
    }

    #[test]
    fn a_body_that_shows_that_nothing_ran_frees_the_key_of_a_401() {
        let head = http::Response::builder().status(401).body(()).unwrap().into_parts().0;
        for (reading, verdict) in [(Reading::Rejected, Verdict::Released), (Reading::Error, Verdict::Failed)] {
            assert_eq!(classifier().refine(classifier().classify(&head, None, true), 401, reading).verdict, verdict);
        }
    }
}
