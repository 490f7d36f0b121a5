//! CORS headers for the responses that the upstream never sees: replays and the proxy's own errors.
//!
//! The upstream owns the policy. The proxy remembers what it granted in preflights and responses, and grants the same.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    sync::{Mutex, PoisonError},
};

use http::{
    HeaderMap, HeaderValue, Response, Uri,
    header::{ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_ORIGIN, ORIGIN, VARY},
    request,
};

use crate::protocol::{
    body::Body,
    bounds,
    problem::Problem,
    replay::{self, IDEMPOTENT_REPLAYED},
    route_rules::Rules,
};

/// A request with an `Origin` header.
pub(crate) struct CrossOrigin {
    origin: HeaderValue,
    uri: Uri,
    /// A proxy in front may add CORS headers itself, and browsers reject duplicates.
    is_forwarded: bool,
}

impl CrossOrigin {
    pub(crate) fn of(head: &request::Parts) -> Option<Self> {
        let origin = head.headers.get(ORIGIN)?.clone();
        let is_forwarded = head.version == http::Version::HTTP_10
            || ["x-forwarded-for", "x-forwarded-proto", "x-real-ip", "forwarded", "via"]
                .iter()
                .any(|name| head.headers.contains_key(*name));
        Some(Self { origin, uri: head.uri.clone(), is_forwarded })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Grant {
    Anyone,
    Origin,
    OriginWithCredentials,
}

impl Grant {
    fn read(headers: &HeaderMap, origin: &HeaderValue) -> Option<Self> {
        let with_credentials = headers.get(ACCESS_CONTROL_ALLOW_CREDENTIALS).is_some_and(|value| value == "true");
        match headers.get(ACCESS_CONTROL_ALLOW_ORIGIN)? {
            allowed if allowed == "*" => Some(Self::Anyone),
            allowed if allowed != origin => None,
            _ if with_credentials => Some(Self::OriginWithCredentials),
            _ => Some(Self::Origin),
        }
    }

    fn write(self, headers: &mut HeaderMap, origin: &HeaderValue) {
        let allowed = if self == Self::Anyone { HeaderValue::from_static("*") } else { origin.clone() };
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, allowed);
        headers.append(VARY, HeaderValue::from_static("Origin"));
        if self == Self::OriginWithCredentials {
            headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        }
    }
}

#[derive(Default)]
pub(crate) struct Cors {
    /// By a keyed hash of the origin, and of origin and path.
    grants: Mutex<HashMap<u64, Grant>>,
    hasher: RandomState,
}

impl Cors {
    /// Learns from a response of the upstream, or adds headers to one of the proxy.
    pub(crate) fn apply(&self, request: &CrossOrigin, rules: &Rules, response: &mut Response<Body>) {
        let origin = &request.origin;
        let (anywhere, here) = (self.hasher.hash_one(origin), self.hasher.hash_one((origin, request.uri.path())));
        let is_error = response.extensions().get::<Problem>().is_some();
        let is_success = response.status().is_success();
        let headers = response.headers_mut();
        let mut grants = self.grants.lock().unwrap_or_else(PoisonError::into_inner);
        if !is_error && !headers.contains_key(IDEMPOTENT_REPLAYED) {
            if let Some(grant) = Grant::read(headers, origin) {
                if grants.len() >= bounds::CORS_GRANTS_MAX {
                    grants.clear();
                }
                grants.extend([(anywhere, grant), (here, grant)]);
            } else if is_success {
                grants.remove(&here);
            }
            return;
        }
        if !headers.contains_key(ACCESS_CONTROL_ALLOW_ORIGIN) {
            let grant = match &rules.cors_origins {
                Some(origins) if origins.iter().any(|listed| origin == listed) => Some(Grant::OriginWithCredentials),
                Some(origins) => origins.iter().any(|listed| listed == "*").then_some(Grant::Anyone),
                // An error holds none of the upstream's data, so it is readable until a policy is known.
                None if is_error && grants.is_empty() => (!request.is_forwarded).then_some(Grant::Anyone),
                None => grants.get(&here).or_else(|| grants.get(&anywhere).filter(|_| is_error)).copied(),
            };
            grant.into_iter().for_each(|grant| grant.write(headers, origin));
        }
        replay::expose(headers);
    }
}
