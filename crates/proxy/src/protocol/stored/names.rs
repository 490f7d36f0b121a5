//! The names under which earlier releases may have recorded a request.

use std::sync::Arc;

use http::{Uri, request};
use semel_core::fingerprint::Fingerprint;

use crate::protocol::{
    credentials,
    fingerprint::{Fingerprints, Hasher, SCHEME},
    identity,
    names::{Former, Name, Names},
    route_rules::{Rules, Traffic},
    selection::{Keyed, Who},
};

/// A request as the layer of release 0.2.0 saw it: without its mount prefix, and with its principal in clear.
pub(crate) struct Earlier {
    pub uri: Uri,
    pub keyed: Keyed,
    pub who: Who,
}

impl Keyed {
    /// The request as releases up to 0.6.0 saw it, if that differs: a listed login header counted for users and webhooks too.
    pub(crate) fn counting_logins(&self, head: &request::Parts, binds_credentials: bool) -> Option<Self> {
        let mut logins = self.rules.credential_headers.iter().filter(|name| credentials::is_login(name));
        let ignores_logins = !binds_credentials || self.rules.traffic == Traffic::Webhook;
        (ignores_logins && logins.any(|name| head.headers.contains_key(name))).then(|| Self {
            rules: Arc::new(Rules { counts_logins: true, ..Rules::clone(&self.rules) }),
            ..self.clone()
        })
    }
}

impl Names {
    /// Looks under the record's name, its canonical one and the first name with a window, as [`Keyed::counting_logins`] gives them.
    pub(crate) fn add_with_logins(&mut self, old: Self, its: &Fingerprints) {
        let fingerprints: Vec<_> = [its.current].into_iter().chain(its.bound).collect();
        let window = old.formerly.into_iter().find(|former| former.window.is_some());
        let canonical = (old.canonical != old.own).then_some(old.canonical);
        for former in [old.own].into_iter().chain(canonical).map(Former::optional).chain(window) {
            self.formerly.push(Former { fingerprints: fingerprints.clone(), reserve: false, optional: true, ..former });
        }
    }

    /// Adds what releases 0.1.0 and 0.2.0 would have recorded under each name so far.
    pub(crate) fn add_released(&mut self, head: &request::Parts, keyed: &Keyed, fingerprints: &Fingerprints) {
        let shared = keyed.rules.traffic == Traffic::Webhook;
        let old: Vec<_> = fingerprints.released.into_iter().chain(fingerprints.scheme1).collect();
        let former = |name| Former { fingerprints: old.clone(), reserve: false, shared, ..Former::optional(name) };
        let mut released = Vec::new();
        if let Some(key) = &keyed.former_key {
            let with_old_key = |name: &Name| Name { key: key.as_str().to_owned(), ..name.clone() };
            let names = [&self.own].into_iter().chain(self.formerly.iter().map(|known| &known.name));
            released.extend(names.map(|name| former(with_old_key(name))));
        }
        if let Some((route, key)) = keyed.former_route.as_deref() {
            let operation =
                route.operation.clone().unwrap_or_else(|| identity::operation(&head.method, head.uri.path()));
            released.push(former(Name {
                operation,
                principal: self.own.principal.clone(),
                key: key.as_str().to_owned(),
            }));
        }
        released.into_iter().for_each(|former| self.add(former));
    }

    /// Adds the names of an [`Earlier`] view. `unmounted` has its fingerprints if its path differs.
    pub(crate) fn add_earlier(&mut self, earlier: Self, unmounted: Option<Fingerprints>) {
        let Self { own, mut formerly, .. } = earlier;
        formerly.retain(|former| former.window.is_none() && former.name.principal == own.principal);
        if formerly.iter().all(|former| former.name != own) {
            formerly.push(Former::optional(own));
        }
        for former in formerly {
            let former = Former { reserve: false, optional: true, ..former };
            let Some(old) = unmounted else {
                self.add(former);
                continue;
            };
            // Routers under different prefixes had one name.
            let shared = former.name != self.own;
            let fingerprints = [old.released.unwrap_or(old.current)].into_iter().chain(old.scheme1).collect();
            self.formerly.push(Former { fingerprints, shared, ..former });
        }
    }

    /// Adds the names that are derived from the other fingerprints of a form with tokens.
    pub(crate) fn add_derived(&mut self, other: &Self, its: &Fingerprints) {
        let fingerprints: Vec<_> = [its.current].into_iter().chain(its.bound).collect();
        for former in &other.formerly {
            if former.name.key != self.own.key && self.formerly.iter().all(|known| known.name != former.name) {
                self.formerly.push(Former { fingerprints: fingerprints.clone(), ..former.clone() });
            }
        }
    }

    /// Lets a record of this name and fingerprint count as the same request.
    pub(crate) fn accept(&mut self, name: Name, fingerprint: Fingerprint) {
        self.formerly.push(Former {
            fingerprints: vec![fingerprint],
            reserve: false,
            shared: true,
            ..Former::optional(name)
        });
    }
}

/// The fingerprint of an alias record that points to this operation.
pub(crate) fn alias(operation: &str) -> Fingerprint {
    let mut hash = Hasher::new(b'a');
    hash.value(Some(operation.as_bytes()));
    Fingerprint::new(SCHEME, hash.finish())
}
