//! A request's route, and the key that the route finds in it.

use std::{sync::Arc, time::Duration};

use http::{HeaderMap, HeaderValue, Method, request};
use semel_core::{
    id::{Principal, Tenant, hex},
    refusal::Code,
};
use sha2::{Digest, Sha256};

use crate::protocol::{
    call::Call,
    callers::CallerKind,
    encoding::Content,
    key::{self, Key},
    key_source::{self, KeySource, Message},
    problem::Problem,
    route::{KeyRule, Route},
    route_rules::{Rules, Traffic},
    rules,
    stored::names::Earlier,
};

/// Whose request it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Who {
    /// The tenant; none: the store's own.
    pub tenant: Option<String>,
    /// The end user or account.
    pub principal: Option<String>,
}

/// A request's idempotency key.
#[derive(Clone)]
pub struct Keyed {
    /// None under `duplicate_window` if the request has none.
    pub(crate) key: Option<Key>,
    /// The key that release 0.2.0 found.
    pub(crate) former_key: Option<Key>,
    /// The operation that the layer chose for this request.
    pub(crate) operation: Option<String>,
    /// The header value as it was sent, if the key came from a key header.
    pub(crate) line: Option<HeaderValue>,
    pub(crate) rules: Arc<Rules>,
    /// The route's, unless only a key header counts in this method.
    pub(crate) duplicate_window: Option<Duration>,
    /// Whether callers without a principal get each other's responses.
    pub(crate) shared: bool,
    /// The method, and the path as the route spells it.
    pub(crate) spelling: Option<(Method, String)>,
    /// The route and key that release 0.1.0 used for this request, if that route is another one.
    pub(crate) former_route: Option<Box<(Route, Key)>>,
    /// The principal before it was hashed: keys from before `hash = true` are recorded under it.
    pub(crate) unhashed_principal: Option<String>,
    /// Whether the principal is a digest already.
    pub(crate) is_hashed: bool,
    /// Whether somebody has verified the caller.
    pub(crate) is_authenticated: bool,
    /// None unless the principal depends on the request.
    pub(crate) caller_kind: Option<CallerKind>,
    /// The principal depends on the request, and is missing or a placeholder.
    pub(crate) is_guest: bool,
    pub(crate) call: Option<Call>,
    /// Whether `key` is derived for a round of an MCP call.
    pub(crate) is_later_round: bool,
    pub(crate) earlier: Option<Arc<Earlier>>,
}

impl Keyed {
    /// Notes that the application has taken the principal from the request. Call it before [`identify`](Self::identify).
    pub(crate) fn classify_caller(&mut self, who: &Who) {
        let kind = CallerKind::of(who.principal.as_deref().unwrap_or_default().as_bytes());
        self.is_guest = kind != CallerKind::User;
        // Where callers share their responses, their credentials never count.
        self.caller_kind = Some(if self.shared && kind == CallerKind::Placeholder { CallerKind::User } else { kind });
    }

    /// Takes on a caller that the application has verified. A principal that the store would refuse is hashed.
    pub(crate) fn identify(&mut self, who: &mut Who, hash: bool) -> Result<(), Problem> {
        if who.tenant.as_deref().is_some_and(|name| !name.is_empty() && Tenant::parse(name).is_err()) {
            return Err(Problem::of(rules::PROBLEM_TENANT_INVALID));
        }
        let Some(principal) = who.principal.as_mut().filter(|text| !text.is_empty()) else { return Ok(()) };
        let is_storable = Principal::parse(principal).is_ok();
        self.is_authenticated = true;
        self.is_hashed = hash || self.rules.hash_principal || !is_storable;
        if self.is_hashed {
            self.unhashed_principal = is_storable.then(|| principal.clone());
            *principal = hex(&Sha256::digest(&principal));
        }
        Ok(())
    }
}

impl std::fmt::Debug for Keyed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Keyed").field("key", &self.key).finish_non_exhaustive()
    }
}

/// A key as the request has it. The fields are those of [`Keyed`].
#[derive(Clone, Default)]
pub(crate) struct Sent {
    key: Option<Key>,
    former_key: Option<Key>,
    line: Option<HeaderValue>,
}

impl From<Key> for Sent {
    fn from(key: Key) -> Self {
        Self { former_key: Some(key.clone()), key: Some(key), line: None }
    }
}

pub(crate) fn source_key(rules: &Rules, message: Message<'_>) -> Result<Option<Sent>, Problem> {
    if rules.key_only {
        rules.key_sources().try_for_each(|source| source.refuse_one_of_several(message.body))?;
    }
    let is_webhook = rules.traffic == Traffic::Webhook;
    let key @ Some(_) = key_source::find(&rules.key_from, message, is_webhook)? else { return Ok(None) };
    let former_key = match &rules.former_key_from[..] {
        [] => key.clone(),
        // If that release refused the request, it has no record.
        recipes => key_source::find(recipes, message, is_webhook).ok().flatten(),
    };
    Ok(Some(Sent { key, former_key, line: None }))
}

fn header_key(route: &Route, headers: &HeaderMap) -> Result<Option<Sent>, Problem> {
    match key::find(headers, &route.key_headers) {
        Ok(found) => {
            Ok(found.map(|(key, line)| Sent { former_key: Some(key.clone()), key: Some(key), line: Some(line) }))
        }
        Err(error) => Err(Problem::new(Code::KeyInvalid, error.to_string())),
    }
}

/// The route that applies to a request.
pub(crate) struct Selection<'a> {
    pub route: &'a Route,
    pub rules: &'a Arc<Rules>,
    /// The method that the route was matched with.
    pub method: Method,
    /// The path as the route's pattern spells it.
    pub path: Option<String>,
    /// The route that release 0.1.0 applied, if that is another one.
    pub former_route: Option<&'a Route>,
}

/// What the request line and headers say about the key.
pub(crate) enum HeadKey {
    Found(Box<Keyed>),
    Absent,
    LookInBody,
}

impl Selection<'_> {
    /// Whether all of the route's settings apply in this method.
    fn applies(&self) -> bool {
        match self.rules.methods.as_ref().filter(|_| self.route.pattern.is_none()) {
            Some(methods) => self.route.key != KeyRule::Ignore && methods.contains(&self.method),
            None => self.route.applies_to(&self.method),
        }
    }

    /// Unless `methods` is given, a key header also counts in the other unsafe methods.
    fn takes_header(&self) -> bool {
        let spreads = self.rules.methods.is_none() && self.route.key != KeyRule::Ignore;
        self.applies() || (spreads && !rules::DEFAULT_SAFE_METHODS.contains(&self.method.as_str()))
    }

    pub(crate) fn head_key(&self, head: &request::Parts) -> Result<HeadKey, Problem> {
        if !self.takes_header() {
            return Ok(HeadKey::Absent);
        }
        let mut sent = header_key(self.route, &head.headers)?;
        if sent.is_none() {
            if !self.applies() {
                return Ok(HeadKey::Absent);
            }
            if self.rules.traffic.has_calls() || self.rules.key_sources().any(KeySource::needs_body) {
                return Ok(HeadKey::LookInBody);
            }
            let message = Message {
                headers: &head.headers,
                query: head.uri.query().unwrap_or_default(),
                body: &[],
                needs_key: self.needs_key(),
            };
            sent = source_key(self.rules, message)?;
        }
        Ok(self.keyed(&head.method, &head.headers, sent)?.map(Box::new).map_or(HeadKey::Absent, HeadKey::Found))
    }

    /// Returns the search for a key in the body, which can run on another thread.
    pub(crate) fn body_key(
        &self,
        head: &request::Parts,
    ) -> impl Fn(Content<'_>) -> Result<Option<Sent>, Problem> + use<> {
        let (rules, headers, uri) = (Arc::clone(self.rules), head.headers.clone(), head.uri.clone());
        let needs_key = self.needs_key();
        move |content: Content<'_>| {
            let body = content.decoded.ok_or_else(|| Problem::of(rules::PROBLEM_KEY_BAD_CODING))?;
            source_key(&rules, Message { headers: &headers, query: uri.query().unwrap_or_default(), body, needs_key })
        }
    }

    fn needs_key(&self) -> bool {
        self.route.key == KeyRule::Required
    }

    pub(crate) fn keyed(
        &self,
        method: &Method,
        headers: &HeaderMap,
        sent: Option<Sent>,
    ) -> Result<Option<Keyed>, Problem> {
        let former_route = self.former_route.filter(|route| route.applies_to(method));
        let former_route = former_route.and_then(|route| Some((route, header_key(route, headers).ok()??)));
        // A request that 0.1.0 protected stays protected, even if its route now looks for the key elsewhere.
        let Sent { key, former_key, line } = match sent.or_else(|| former_route.as_ref().map(|(_, sent)| sent.clone()))
        {
            Some(sent) => sent,
            None if self.needs_key() => return Err(self.missing()),
            None if self.rules.duplicate_window.is_some() => Sent::default(),
            None => return Ok(None),
        };
        Ok(Some(Keyed {
            key,
            former_key,
            operation: None,
            line,
            rules: Arc::clone(self.rules),
            duplicate_window: self.rules.duplicate_window.filter(|_| self.applies()),
            shared: self.rules.shared,
            spelling: self.path.clone().map(|path| (self.method.clone(), path)),
            former_route: former_route.and_then(|(route, sent)| Some(Box::new((route.clone(), sent.key?)))),
            unhashed_principal: None,
            is_hashed: false,
            is_authenticated: false,
            caller_kind: None,
            is_guest: false,
            call: None,
            is_later_round: false,
            earlier: None,
        }))
    }

    fn missing(&self) -> Problem {
        let header = self.route.key_headers.first().cloned().map(KeySource::Header);
        let sources = header.iter().chain(self.rules.key_sources().next());
        let places = sources.map(KeySource::to_string).collect::<Vec<_>>().join(" or ");
        Problem::with(rules::PROBLEM_KEY_MISSING, places)
    }
}
