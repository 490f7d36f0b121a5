//! `[auth.jwt]`: one issuer with keys in a file, whose tokens state their tenant, permissions and operations.

use std::{path::Path, sync::Arc};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use semel_core::{id::Time, limits};
use serde::Deserialize;

use super::{claims::Claims, error::JwtError, file::read_file, settings::Rules};
use crate::auth::{
    caller::{Caller, Credential, Proof},
    file_version::Seen,
    grant::Grant,
    jwks::{Key, KeySet, KeySetError, Origin},
};

pub(super) struct BasicIssuer {
    pub rules: Rules,
    seen: Mutex<Seen>,
    keys: ArcSwap<KeySet>,
}

impl BasicIssuer {
    pub(super) fn new(rules: Rules) -> Result<Self, KeySetError> {
        let seen = Seen::of(&rules.jwks_file)?;
        let keys = read(&rules.jwks_file)?;
        if keys.is_empty() {
            tracing::warn!("the JWKS file (`auth.jwt.jwks_file`) has no usable key; every JWT will be rejected");
        }
        Ok(Self { rules, seen: Mutex::new(seen), keys: ArcSwap::from_pointee(keys) })
    }

    /// Verifies a token whose `iss` is this issuer.
    pub(super) fn caller(&self, token: &[u8], now: Time) -> Result<Caller, JwtError> {
        if token.len() > limits::JWT_BYTES_MAX {
            return Err(JwtError::TooLong(limits::JWT_BYTES_MAX));
        }
        let rules = &self.rules;
        let (claims, key) = Claims::verify(token, |id| Ok(self.keys.load().find(id)))?;
        if !claims.has_any("aud", &[rules.audience.as_str().into()]) {
            return Err(JwtError::Audience { found: claims.describe("aud"), expected: rules.audience.as_str().into() });
        }
        let ends = claims.valid_until(rules.age_max, now)?;
        let mut actor = format!("jwt:{}", claims.subject()?);
        actor.truncate(actor.floor_char_boundary(limits::ACTOR_BYTES_MAX));
        let tenant: &str = required(&claims, &rules.tenant_claim)?;
        let operations: Vec<String> = required(&claims, &rules.operations_claim)?;
        let permissions: Vec<String> = required(&claims, &rules.permissions_claim)?;
        // A grant with a tenant can't have the `cluster` permission.
        let grant = Grant::parse(Some(tenant), &operations, &permissions)?;
        Ok(grant.into_caller(actor, Credential::Jwt(Proof { provider: None, key, ends })))
    }

    pub(super) fn has_key(&self, key: &Arc<Key>) -> bool {
        self.keys.load().has(key)
    }

    /// Returns whether the file was reloaded.
    pub(super) fn reload_if(&self, is_wanted: impl FnOnce(&Seen, &Seen) -> bool) -> Result<bool, KeySetError> {
        let found = Seen::of(&self.rules.jwks_file)?;
        let mut seen = self.seen.lock();
        if !is_wanted(&seen, &found) {
            return Ok(false);
        }
        *seen = found;
        self.keys.store(Arc::new(read(&self.rules.jwks_file)?));
        Ok(true)
    }
}

fn read(path: &Path) -> Result<KeySet, KeySetError> {
    KeySet::parse(&read_file(path, limits::JWKS_BYTES_MAX)?, Origin::BasicFile)
}

fn required<'a, T: Deserialize<'a>>(claims: &'a Claims, name: &str) -> Result<T, JwtError> {
    claims.member(name).and_then(|value| T::deserialize(value).ok()).ok_or_else(|| JwtError::Claim(name.to_owned()))
}
