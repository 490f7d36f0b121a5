//! `[[auth.issuer]]`: an identity provider whose tokens the configuration maps to grants.

use std::{ops::RangeInclusive, time::Duration};

use semel_core::{
    id::Time,
    limits::{ACTOR_BYTES_MAX, JWT_AGE_S, TOKEN_FILE_RELOAD_S},
};
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::{
    claims::Claims,
    error::JwtError,
    limits,
    rules::{self, Access, Conditions, Rule},
    settings::{IssuerSettings, Rules},
    source::KeySource,
    tenants::TenantMap,
};
use crate::auth::{caller::Scope, grant::Grant};

/// One validated `[[auth.issuer]]` table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Provider {
    pub(super) name: String,
    pub(super) issuer: String,
    pub(super) source: KeySource,
    pub(super) refresh: Duration,
    pub(super) stale_max: Duration,
    pub(super) tenants: TenantMap,
    audience_claim: String,
    audiences: Vec<Value>,
    age_max: Duration,
    required: Conditions,
    rules: Vec<Rule>,
}

impl Provider {
    /// Validates the tables, each alone and against the others and `[auth.jwt]`.
    ///
    /// # Errors
    /// A message that names the issuer and the key.
    pub fn parse_all(tables: &[IssuerSettings], basic: Option<&Rules>) -> Result<Vec<Self>, String> {
        if tables.len() > limits::ISSUERS_MAX {
            return Err(format!("has more than {} entries", limits::ISSUERS_MAX));
        }
        let mut all: Vec<Self> = Vec::new();
        for table in tables {
            let name = &table.name;
            let provider = Self::parse(table).map_err(|why| format!("{name:?}: {why}"))?;
            if basic.is_some_and(|basic| basic.issuer == provider.issuer) {
                return Err(format!("{name:?} has the same `issuer` as [auth.jwt]; remove one of them"));
            }
            if basic.is_some() && provider.tenants.prefix() == Some("") {
                return Err(format!("{name:?} and [auth.jwt] can both name any tenant; set a `tenant_prefix`"));
            }
            for other in &all {
                let conflict = |why: &str| format!("{:?} and {name:?}: {why}", other.name);
                if other.name == provider.name || other.issuer == provider.issuer {
                    return Err(conflict("each needs its own `name` and `issuer`"));
                }
                provider.tenants.check_disjoint(&other.tenants).map_err(|why| conflict(&why))?;
            }
            all.push(provider);
        }
        Ok(all)
    }

    fn parse(settings: &IssuerSettings) -> Result<Self, String> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if !(1..=limits::NAME_BYTES_MAX).contains(&settings.name.len()) || !settings.name.bytes().all(is_allowed) {
            return Err(format!("`name` must be 1 to {} letters, digits, - and _", limits::NAME_BYTES_MAX));
        }
        if settings.issuer.is_empty() || settings.issuer.trim() != settings.issuer {
            return Err("`issuer` must equal the `iss` of the tokens, without surrounding spaces".to_owned());
        }
        if !(1..=limits::RULES_MAX).contains(&settings.rule.len()) {
            return Err(format!("add 1 to {} [[auth.issuer.rule]] tables; only rules grant access", limits::RULES_MAX));
        }
        let rules =
            (1..).zip(&settings.rule).map(|(at, rule)| Rule::parse(rule).map_err(|why| format!("rule {at}: {why}")));
        let refresh_default =
            if settings.jwks_file.is_some() { TOKEN_FILE_RELOAD_S } else { limits::REFRESH_S_DEFAULT };
        let refresh = duration("refresh_s", settings.refresh_s.unwrap_or(refresh_default), limits::REFRESH_S)?;
        let stale_bounds = 2 * refresh.as_secs()..=limits::STALE_S_MAX;
        Ok(Self {
            name: settings.name.clone(),
            issuer: settings.issuer.clone(),
            refresh,
            stale_max: duration("stale_max_s", settings.stale_max_s.unwrap_or(limits::STALE_S_DEFAULT), stale_bounds)?,
            age_max: duration("age_max_s", settings.age_max_s.unwrap_or(*JWT_AGE_S.end()), JWT_AGE_S)?,
            tenants: TenantMap::parse(settings)?,
            audience_claim: settings.audience_claim.clone().unwrap_or_else(|| "aud".to_owned()),
            audiences: rules::values("audience", &settings.audience)?,
            required: Conditions::parse(settings.require.as_ref())?,
            rules: rules.collect::<Result<_, _>>()?,
            source: KeySource::parse(settings)?,
        })
    }

    /// What verified claims grant, and until when.
    pub(super) fn grant(&self, claims: &Claims, now: Time) -> Result<(Grant, Time), JwtError> {
        // Where another claim stands in for `aud`, a token that does have `aud` must still be meant for Semel.
        for name in [self.audience_claim.as_str()].into_iter().chain(claims.member("aud").map(|_| "aud")) {
            if !claims.has_any(name, &self.audiences) {
                return Err(JwtError::Audience {
                    found: claims.describe(name),
                    expected: self.audiences.clone().into(),
                });
            }
        }
        let ends = claims.valid_until(self.age_max, now)?;
        if let Some(name) = self.required.mismatch(claims) {
            return Err(JwtError::Requirement(claims.describe(name)));
        }
        let tenant = self.tenants.tenant(claims).map_err(JwtError::Tenant)?;
        let Access { permissions, operations } = rules::access(&self.rules, claims.subject()?, claims)?;
        Ok((Grant { scope: Scope::Tenant(tenant), operations, permissions }, ends))
    }

    /// The caller's name in the history and the audit log. A long one ends in a hash, so that it stays distinct.
    pub(super) fn actor(&self, subject: &str) -> String {
        let mut actor = format!("oidc:{}:{subject}", self.name);
        if actor.len() >= ACTOR_BYTES_MAX {
            let hash: String = Sha256::digest(subject)[..16].iter().map(|byte| format!("{byte:02x}")).collect();
            actor.truncate(actor.floor_char_boundary(ACTOR_BYTES_MAX - 1 - hash.len()));
            actor = format!("{actor}#{hash}");
        }
        actor
    }
}

fn duration(key: &str, seconds: u64, bounds: RangeInclusive<u64>) -> Result<Duration, String> {
    if !bounds.contains(&seconds) {
        return Err(format!("`{key}` is {seconds}; it must be from {} to {}", bounds.start(), bounds.end()));
    }
    Ok(Duration::from_secs(seconds))
}
