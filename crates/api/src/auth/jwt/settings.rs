//! `[[auth.issuer]]` as it is written. docs/operations/identity-providers.md describes the keys.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// One `[[auth.issuer]]` table, not yet validated.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct IssuerSettings {
    pub(super) name: String,
    pub(super) issuer: String,
    pub(super) audience: Value,
    pub(super) audience_claim: Option<String>,
    pub(super) age_max_s: Option<u64>,
    pub(super) jwks_url: Option<String>,
    pub(super) jwks_file: Option<PathBuf>,
    pub(super) ca_file: Option<PathBuf>,
    pub(super) bearer_token_file: Option<PathBuf>,
    pub(super) insecure_plaintext: Option<bool>,
    pub(super) refresh_s: Option<u64>,
    pub(super) stale_max_s: Option<u64>,
    pub(super) tenant: Option<String>,
    pub(super) tenant_claim: Option<String>,
    pub(super) tenant_prefix: Option<String>,
    pub(super) shared_tenants: Option<Vec<String>>,
    pub(super) tenants: Option<BTreeMap<String, String>>,
    pub(super) require: Option<BTreeMap<String, Value>>,
    #[serde(default)]
    pub(super) rule: Vec<RuleSettings>,
}

/// One `[[auth.issuer.rule]]` table.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RuleSettings {
    pub subject: Option<String>,
    pub claims: Option<BTreeMap<String, Value>>,
    pub operations: Option<Vec<String>>,
    pub permissions: Vec<String>,
}

/// Whose tokens are taken, and what is read from them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rules {
    /// The keys (RFC 7517).
    pub jwks_file: PathBuf,
    /// Who must have issued a token (`iss`).
    pub issuer: String,
    /// For whom (`aud`).
    pub audience: String,
    /// The claim that names the tenant.
    pub tenant_claim: String,
    /// The claim with the permissions.
    pub permissions_claim: String,
    /// The claim with the patterns of operations.
    pub operations_claim: String,
    /// How long after its issue (`iat`) a token is taken at most.
    pub age_max: Duration,
}

/// The files that an issuer's settings name.
pub fn issuer_files(issuer: &mut IssuerSettings) -> impl Iterator<Item = &mut PathBuf> {
    [&mut issuer.jwks_file, &mut issuer.ca_file, &mut issuer.bearer_token_file].into_iter().flatten()
}
