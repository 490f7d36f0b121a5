//! A record's name, and the other names under which the same request may have run. FORMAT.md lists them.

use std::time::Duration;

use http::request;
use semel_core::{fingerprint::Fingerprint, id::hex};
use sha2::{Digest, Sha256};

use crate::protocol::{
    callers::{self, CallerKind},
    credentials::{self, Credentials},
    fingerprint::{self, Fingerprints},
    form::Field,
    grpc, identity,
    json_rpc::MCP_SESSION,
    key::Key,
    path,
    route::Route,
    route_rules::{Traffic, Upgrade},
    rules,
    selection::{Keyed, Who},
    subscriber,
};

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Name {
    pub operation: String,
    pub principal: Option<String>,
    pub key: String,
}

impl Name {
    fn under(&self, operation: &str) -> Self {
        Self { operation: operation.to_owned(), ..self.clone() }
    }
}

/// The fields are those of [`semel_client::Former`].
#[derive(Clone)]
pub(crate) struct Former {
    pub name: Name,
    pub fingerprints: Vec<Fingerprint>,
    pub reserve: bool,
    pub keep_fingerprints: bool,
    pub shared: bool,
    pub optional: bool,
    pub window: Option<Duration>,
}

impl Former {
    fn required(name: Name) -> Self {
        Self {
            name,
            fingerprints: Vec::new(),
            reserve: true,
            keep_fingerprints: false,
            shared: false,
            optional: false,
            window: None,
        }
    }

    pub(super) fn optional(name: Name) -> Self {
        Self { optional: true, ..Self::required(name) }
    }
}

/// The name that records had by default, if a `formerly` entry is a method with a path or a route's pattern.
fn default_operation_of(former: &str, head: &request::Parts) -> Option<String> {
    let (method, path) = former.split_once(' ')?;
    if !path.starts_with('/') || !method.bytes().all(|byte| byte.is_ascii_uppercase()) {
        return None;
    }
    let method = method.parse().ok()?;
    let is_pattern = path.contains(['{', '<', '[', '*']) || path.contains("/:");
    let (method, path) = if is_pattern { (&head.method, head.uri.path()) } else { (&method, path) };
    Some(identity::canonical_operation(method, path))
}

/// The MCP session of a caller that nothing else identifies.
fn anonymous_session(head: &request::Parts, route: &Route, keyed: &Keyed) -> Vec<Field> {
    let is_anonymous = keyed.rules.traffic == Traffic::JsonRpc
        && keyed.caller_kind != Some(CallerKind::User)
        && Credentials::of(head, &route.key_headers, &keyed.rules).current.is_empty();
    fingerprint::header_fields(&head.headers, is_anonymous.then_some(MCP_SESSION).into_iter())
}

pub(crate) struct Names {
    pub own: Name,
    /// The name that every entry point records or reserves.
    pub canonical: Name,
    pub formerly: Vec<Former>,
}

impl Names {
    pub(crate) fn of(
        head: &request::Parts,
        route: &Route,
        keyed: &Keyed,
        who: &Who,
        key: &Key,
        fingerprints: &Fingerprints,
    ) -> Self {
        let rules = &keyed.rules;
        let explicit = keyed.operation.as_ref().or(route.operation.as_ref());
        let operation = |method, path: &str| explicit.cloned().unwrap_or_else(|| identity::operation(method, path));
        let (method, path) = (&head.method, head.uri.path());
        let scoped = (rules.traffic == Traffic::Webhook).then(|| subscriber::scoped_key(head, rules, key));
        let own = Name {
            operation: operation(method, path),
            principal: who.principal.clone(),
            key: scoped.as_ref().unwrap_or(key).as_str().to_owned(),
        };
        let spelled = own.under(&match &keyed.spelling {
            Some((method, path)) => operation(method, path),
            None => operation(method, &path::normalize(path)),
        });
        let mut canonical = spelled.clone();
        if !grpc::is_grpc(&head.headers) {
            canonical.operation = explicit.cloned().unwrap_or_else(|| identity::canonical_operation(method, path));
            if let Some(principal) = canonical.principal.as_mut().filter(|text| !keyed.is_hashed && !text.is_empty()) {
                *principal = hex(&Sha256::digest(&principal));
            }
        }

        let mut names = Self { own: own.clone(), canonical: canonical.clone(), formerly: Vec::new() };
        names.add(Former::optional(spelled));
        rules.formerly.iter().for_each(|former| names.add(Former::required(own.under(former))));
        if let Some(principal) = keyed.unhashed_principal.clone() {
            // Only read: a record under this name would hold the secret.
            names.add(Former { reserve: false, ..Former::optional(Name { principal: Some(principal), ..own }) });
        }
        if rules.upgrade != Upgrade::Done {
            names.add_released(head, keyed, fingerprints);
        }
        names.add(Former::optional(canonical.clone()));
        rules.formerly.iter().for_each(|former| names.add(Former::required(canonical.under(former))));
        for derived in rules.formerly.iter().filter_map(|former| default_operation_of(former, head)) {
            names.add(Former::optional(canonical.under(&derived)));
        }
        if let window @ Some(_) = keyed.duplicate_window.filter(|_| !keyed.is_later_round) {
            let ignores_credentials = keyed.shared || who.principal.as_ref().is_some_and(|text| !text.is_empty());
            let accounts = ignores_credentials.then(|| credentials::accounts(head, &route.key_headers, rules));
            let account = credentials::key_suffix(&accounts.unwrap_or_default());
            let session = credentials::key_suffix(&anonymous_session(head, route, keyed));
            // The second is the name of release 0.3.0, which all sessions had in common. Mostly the two are equal.
            for (fingerprint, suffix, reserve) in
                [(fingerprints.comparable, &*session, true), (fingerprints.current, "", session.is_empty())]
            {
                let key = [rules::NAME_CONTENT_KEY_PREFIX, &fingerprint.hex(), &account, suffix].concat();
                let content = Name { key, ..canonical.clone() };
                for operation in [&content.operation].into_iter().chain(&rules.formerly) {
                    names.add(Former { window, reserve, ..Former::required(content.under(operation)) });
                }
            }
        }
        names
    }

    /// Completes the names for a claim that compares scheme 3. Records and instances of earlier releases know only scheme 2.
    pub(crate) fn bind(&mut self, keyed: &Keyed, fingerprints: &Fingerprints) {
        if fingerprints.bound.is_none() {
            return;
        }
        let current = fingerprints.current;
        let with_current = |former| Former { fingerprints: vec![current], ..former };
        let mut added = vec![with_current(Former { keep_fingerprints: true, ..Former::optional(self.own.clone()) })];
        for former in self.formerly.iter_mut().filter(|former| former.name != self.own) {
            match former.fingerprints.iter().find(|one| one.scheme() == current.scheme()) {
                None => former.fingerprints.push(current),
                // An entry takes one fingerprint of each scheme. Under a shared name, it replaces the claim's own.
                Some(other) if *other != current && !former.shared => added.push(with_current(former.clone())),
                Some(_) => {}
            }
        }
        if keyed.caller_kind == Some(CallerKind::Guest) {
            // Releases up to 0.6.0 let a guest and a user meet under these two names, where each reserves its own.
            let keys = callers::meeting_keys(&self.canonical.key, fingerprints.content);
            for (key, is_own) in keys.into_iter().zip([true, false]) {
                let side = Name { principal: Some(String::new()), key, ..self.canonical.clone() };
                added.push(Former { reserve: is_own, shared: is_own, ..Former::optional(side) });
            }
        }
        self.formerly.extend(added);
    }

    /// Reserves the key's names without a principal: the route may have had none, and a retry whose login has expired has
    /// none. A record there may be another caller's, so no older fingerprint is listed, and the key conflicts.
    ///
    /// `has_default` says whether the client gives its own principal to a claim that names none.
    pub(crate) fn reserve_anonymous(&mut self, has_default: bool) {
        if !self.own.principal.as_ref().map_or(has_default, |text| !text.is_empty()) {
            return;
        }
        let default = (has_default && self.own.principal.is_some()).then_some(None);
        for principal in default.into_iter().chain([Some(String::new())]) {
            let [own, canonical] =
                [&self.own, &self.canonical].map(|name| Name { principal: principal.clone(), ..name.clone() });
            let names = (own != canonical).then_some(own).into_iter().chain([canonical]);
            self.formerly.extend(names.map(|name| Former { shared: true, ..Former::optional(name) }));
        }
    }

    /// A name that is added twice gets the stricter of each setting.
    pub(super) fn add(&mut self, new: Former) {
        let Some(known) = self.formerly.iter_mut().find(|known| known.name == new.name) else {
            if new.name != self.own || !new.fingerprints.is_empty() {
                self.formerly.push(new);
            }
            return;
        };
        if known.fingerprints.is_empty() {
            known.fingerprints = new.fingerprints;
        }
        known.reserve |= new.reserve;
        known.shared &= new.shared;
        known.optional &= new.optional;
    }
}
