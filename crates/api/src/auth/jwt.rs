//! Authentication by JSON Web Token (RFC 7519). A token's `iss` selects one configured issuer, and only that issuer's
//! keys and rules apply to it.

mod basic;
mod cache;
mod claims;
mod crypto;
mod error;
mod file;
pub(super) mod limits;
mod provider;
mod rejections;
mod rules;
#[cfg(feature = "jwks-url")]
mod server;
pub(super) mod settings;
mod source;
mod tenants;

use std::sync::atomic::{AtomicU64, Ordering};

use basic::BasicIssuer;
use cache::KeyCache;
use claims::Claims;
use error::{JwtError, quote};
use futures_util::future::join_all;
pub use provider::Provider;
use rejections::Rejections;
use semel_core::{id::Time, json::Json};
use semel_runtime::metrics::Metrics;
pub use settings::IssuerSettings;
pub use settings::Rules;

use super::{
    caller::{Caller, Credential, Proof},
    file_version::Seen,
    jwks::KeySetError,
};

/// All configured issuers, with their keys.
pub(super) struct JwtCallers {
    basic: Option<BasicIssuer>,
    providers: Vec<(Provider, KeyCache)>,
    rejections: Rejections,
    reload_failures: AtomicU64,
}

enum Selected<'a> {
    Basic(&'a BasicIssuer),
    Provider(usize),
}

impl JwtCallers {
    pub(crate) fn new(rules: Option<Rules>, providers: &[Provider]) -> Result<Self, KeySetError> {
        Ok(Self {
            basic: rules.map(BasicIssuer::new).transpose()?,
            providers: providers.iter().map(|provider| (provider.clone(), KeyCache::new(provider.stale_max))).collect(),
            rejections: Rejections::default(),
            reload_failures: AtomicU64::new(0),
        })
    }

    /// Verifies a token at this time. A rejection is counted and logged.
    pub(crate) fn caller(&self, token: &[u8], now: Time) -> Result<Caller, JwtError> {
        let (issuer, caller) = match self.select(token) {
            Ok(Selected::Basic(basic)) => ("auth.jwt", basic.caller(token, now).and_then(|one| self.unreserved(one))),
            Ok(Selected::Provider(at)) => (self.providers[at].0.name.as_str(), self.provider_caller(at, token, now)),
            Err(error) => ("", Err(error)),
        };
        caller.inspect_err(|error| self.rejections.record(issuer, error))
    }

    fn select(&self, token: &[u8]) -> Result<Selected<'_>, JwtError> {
        if token.len() > limits::TOKEN_BYTES_MAX {
            return Err(JwtError::TooLong(limits::TOKEN_BYTES_MAX));
        }
        let named = Claims::unverified_issuer(token)?;
        let is_named = |issuer: &str| named.as_ref().is_some_and(|named| named == issuer);
        let basic = self.basic.as_ref().filter(|basic| is_named(&basic.rules.issuer)).map(Selected::Basic);
        let provider = self.providers.iter().position(|(provider, _)| is_named(&provider.issuer));
        basic.or(provider.map(Selected::Provider)).ok_or_else(|| JwtError::Issuer(quote(named.as_ref())))
    }

    fn provider_caller(&self, at: usize, token: &[u8], now: Time) -> Result<Caller, JwtError> {
        let (provider, keys) = &self.providers[at];
        let (claims, key) = Claims::verify(token, |id| keys.find(id))?;
        let (grant, ends) = provider.grant(&claims, now)?;
        Ok(grant
            .into_caller(provider.actor(claims.subject()?), Credential::Jwt(Proof { provider: Some(at), key, ends })))
    }

    /// Tokens of `[auth.jwt]` can name any tenant, so a collision with another issuer can't be found at start-up.
    fn unreserved(&self, caller: Caller) -> Result<Caller, JwtError> {
        if let Ok(tenant) = caller.tenant(None)
            && let Some((owner, _)) = self.providers.iter().find(|(provider, _)| provider.tenants.reserves(&tenant))
        {
            return Err(JwtError::Tenant(format!(
                "{:?} belongs to the issuer {:?}, which does not list it in `shared_tenants`",
                tenant.as_str(),
                owner.name
            )));
        }
        Ok(caller)
    }

    /// Whether a verified token is still unexpired and its key still trusted. Fails if the cached keys are too old.
    pub(crate) fn holds(&self, proof: &Proof, now: Time) -> Result<bool, JwtError> {
        match proof.provider {
            _ if now >= proof.ends => Ok(false),
            Some(at) => self.providers.get(at).map_or(Ok(false), |(_, keys)| keys.has(&proof.key)),
            None => Ok(self.basic.as_ref().is_some_and(|basic| basic.has_key(&proof.key))),
        }
    }

    /// Refreshes the keys of every `[[auth.issuer]]` for as long as it is polled.
    pub(crate) async fn keep_fresh(&self) {
        let mut loops = Vec::new();
        for (provider, keys) in &self.providers {
            loops.push(keys.keep_fresh(&provider.name, provider.refresh, || provider.source.fetch()));
        }
        join_all(loops).await;
    }

    pub(crate) fn request_refresh(&self) {
        self.providers.iter().for_each(|(_, keys)| keys.request_refresh());
    }

    /// Reloads the file of `[auth.jwt]` if that is wanted, and returns whether it did.
    pub(crate) fn reload_if(&self, is_wanted: impl FnOnce(&Seen, &Seen) -> bool) -> Result<bool, KeySetError> {
        self.basic.as_ref().map_or(Ok(false), |basic| basic.reload_if(is_wanted)).inspect_err(|_| {
            self.reload_failures.fetch_add(1, Ordering::Relaxed);
        })
    }

    pub(crate) fn reload_failures(&self) -> u64 {
        self.reload_failures.load(Ordering::Relaxed)
    }

    pub(crate) fn export(&self, metrics: &Metrics) {
        self.providers.iter().for_each(|(provider, keys)| keys.export(&provider.name, metrics));
        self.rejections.export(metrics);
    }
}

/// What a node with these issuers would grant to the token, for `semel token check`.
///
/// # Errors
/// Why the token would be rejected, or why its issuer's keys can't be fetched.
pub async fn explain(rules: Option<Rules>, providers: &[Provider], token: &str, now: Time) -> Result<Json, String> {
    let callers = JwtCallers::new(rules, providers).map_err(|error| error.to_string())?;
    let mut result = callers.caller(token.as_bytes(), now);
    if let (Err(JwtError::KeysUnavailable), Ok(Selected::Provider(at))) = (&result, callers.select(token.as_bytes())) {
        let (provider, keys) = &callers.providers[at];
        let fetched = keys.refresh(provider.source.fetch()).await;
        fetched.map_err(|why| format!("could not fetch the keys of the issuer {:?}: {why}", provider.name))?;
        result = callers.caller(token.as_bytes(), now);
    }
    let caller = result.map_err(|why| format!("the token is rejected: {why}"))?;
    Ok(Json::object([
        ("actor", caller.actor(None).into()),
        ("tenant", caller.tenant(None).map_or(Json::Null, |tenant| tenant.as_str().into())),
        ("permissions", Json::Array(caller.permissions.words().map(Json::from).collect())),
        ("operations", Json::Array(caller.operations.texts().map(|one| Json::String(one.into_owned())).collect())),
    ]))
}

/// Whether this has the form of one: neither tokens of the log nor most of a file have two dots.
pub(super) fn is_like(token: &[u8]) -> bool {
    token.iter().filter(|byte| **byte == b'.').count() == 2
}

#[cfg(any(test, feature = "test-util"))]
pub mod issuer;
#[cfg(test)]
mod provider_tests;
#[cfg(test)]
mod tests;
