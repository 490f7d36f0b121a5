//! Callers that show a JSON Web Token.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use semel_api::auth::jwt::{IssuerSettings, Provider, Rules};
use semel_core::limits;

use super::{ConfigError, Source, settings::JwtSettings};

/// Checks only the settings that decide which JWTs are accepted.
pub fn token_rules(source: &Source) -> Result<(Option<Rules>, Vec<Provider>), ConfigError> {
    Ok((source.jwt(&source.settings.auth.jwt)?, source.issuers()?))
}

impl Source {
    /// The validated `[[auth.issuer]]` tables.
    pub(crate) fn issuers(&self) -> Result<Vec<Provider>, ConfigError> {
        let auth = &self.settings.auth;
        Provider::parse_all(&auth.issuer, self.jwt(&auth.jwt)?.as_ref()).map_err(|why| self.value("auth.issuer", &why))
    }

    /// The rules of JSON Web Tokens, where any are taken.
    pub(crate) fn jwt(&self, jwt: &JwtSettings) -> Result<Option<Rules>, ConfigError> {
        let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
        let (jwks_file, issuer, audience) = match (&jwt.jwks_file, &jwt.issuer, &jwt.audience) {
            (None, None, None) => return Ok(None),
            (file, issuer, audience) => match (given(file), given(issuer), given(audience)) {
                (Some(file), Some(issuer), Some(audience)) => (PathBuf::from(file), issuer, audience),
                _ => return Err(self.value("auth.jwt", "needs `jwks_file`, `issuer` and `audience`")),
            },
        };
        for name in [&jwt.tenant_claim, &jwt.permissions_claim, &jwt.operations_claim] {
            if name.is_empty() {
                return Err(self.value("auth.jwt", "has an empty claim name"));
            }
        }
        let age_max = self.within("auth.jwt.age_max_s", jwt.age_max_s, limits::JWT_AGE_S)?;
        Ok(Some(Rules {
            jwks_file,
            issuer,
            audience,
            tenant_claim: jwt.tenant_claim.clone(),
            permissions_claim: jwt.permissions_claim.clone(),
            operations_claim: jwt.operations_claim.clone(),
            age_max: Duration::from_secs(age_max),
        }))
    }
}

const ISSUER_EXAMPLE: &str = r#"
# An identity provider whose JWTs are mapped to grants by rules. docs/operations/identity-providers.md lists all keys.
# [[auth.issuer]]
# name = "sso"
# issuer = "https://sso.example/realms/main"
# audience = "semel"
# tenant = "acme"
# [[auth.issuer.rule]]
# permissions = ["claim"]
# claims.scope = "semel:claim"
"#;

/// A commented example, then these issuers, for `--print-config`.
pub(super) fn print_issuers(issuers: &[IssuerSettings]) -> String {
    if issuers.is_empty() {
        return ISSUER_EXAMPLE.to_owned();
    }
    // Only a JSON null from the environment has no TOML form.
    let tables = toml::to_string(&BTreeMap::from([("auth", BTreeMap::from([("issuer", issuers)]))]));
    format!("{ISSUER_EXAMPLE}\n{}", tables.unwrap_or_else(|error| format!("# `auth.issuer` is invalid: {error}\n")))
}
