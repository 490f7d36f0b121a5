//! The settings `tenant` and `principal`, and the checks that depend on them.

use http::HeaderName;
use semel_core::id::{Principal, Tenant};
use toml::Value;

use crate::protocol::{
    options::{Invalid, Options, header_name, refuse_if},
    route_rules::Rules,
    who::{HashedSource, PrincipalSource, Source},
};

const SOURCES: &str =
    r#"{ header = "NAME" }, { jwt_claim = "NAME" }, { client_certificate = true } or { fixed = "NAME" }"#;

/// The proxy's ways to verify a caller.
pub(super) struct Verifiers {
    pub has_auth_url: bool,
    pub has_ca: bool,
}

impl Verifiers {
    /// Checks a table's own options and its resulting rules against its resulting principal.
    pub(super) fn check(&self, principal: &PrincipalSource, options: &Options, rules: &Rules) -> Result<(), Invalid> {
        let mut secrets = rules.credential_headers.clone();
        match principal {
            PrincipalSource::Shared | PrincipalSource::Plain(Source::Fixed(_)) => {
                options.refuse_credential_options()?
            }
            PrincipalSource::Hashed(HashedSource::Of(Source::Header(name)) | HashedSource::Secret(name)) => {
                secrets.push(name.clone())
            }
            _ => {}
        }
        let contradicts = matches!(principal, PrincipalSource::Hashed(_)) && options.hash_principal == Some(false);
        refuse_if(
            contradicts,
            "hash_principal",
            "can't be false if `principal` is a cookie, a secret or has hash = true",
        )?;
        rules.recovery.check(&secrets)?;
        let asks_auth_url = self.has_auth_url && rules.public.is_none();
        let knows_callers =
            asks_auth_url || self.has_ca || matches!(principal, PrincipalSource::Plain(Source::Header(_)));
        let reason = "keeps only the requests of known callers; set `auth_url`, `ca` in [proxy.tls] or \
                      principal = { header = \"X-User\" }, or else keep_anonymous = true (--keep-anonymous)";
        refuse_if(rules.recovery.keeps_only_known_callers() && !knows_callers, "keep_request", reason)
    }

    pub(super) fn tenant(&self, value: &Value) -> Result<Source, String> {
        let Some(PrincipalSource::Plain(source)) = self.identity(value)? else {
            return Err(format!("must be one of {SOURCES}"));
        };
        if let Source::Fixed(name) = &source {
            Tenant::parse(name).map_err(|error| format!("is invalid: {error}"))?;
        }
        Ok(source)
    }

    pub(super) fn principal(&self, value: &Value) -> Result<PrincipalSource, String> {
        let identity = self.identity(value)?.ok_or_else(|| {
            format!(r#"must be one of "shared", "none", {{ header = "NAME", hash = true }}, {{ header = "NAME", secret = true }}, {{ cookie = "NAME" }}, {SOURCES}"#)
        })?;
        if let PrincipalSource::Plain(Source::Fixed(name)) = &identity {
            Principal::parse(name).map_err(|error| format!("is invalid: {error}"))?;
        }
        Ok(identity)
    }

    /// `None` if the value has none of the known forms.
    fn identity(&self, value: &Value) -> Result<Option<PrincipalSource>, String> {
        let Some(table) = value.as_table() else {
            return Ok(match value.as_str() {
                Some("shared") => Some(PrincipalSource::Shared),
                Some("none") => Some(PrincipalSource::None),
                _ => None,
            });
        };
        let [hash, secret] = ["hash", "secret"].map(|flag| table.get(flag).and_then(Value::as_bool));
        let mut entries =
            table.iter().filter(|(name, value)| !(matches!(name.as_str(), "hash" | "secret") && value.is_bool()));
        let (Some((kind, value)), None) = (entries.next(), entries.next()) else { return Ok(None) };
        let source = match (kind.as_str(), value) {
            ("header", Value::String(name)) if secret == Some(true) && hash != Some(false) => {
                return Ok(Some(PrincipalSource::Hashed(HashedSource::Secret(header_name(name)?))));
            }
            _ if secret == Some(true) || (secret.is_some() && kind != "header") => return Ok(None),
            ("cookie", Value::String(name)) if hash != Some(false) && name.parse::<HeaderName>().is_ok() => {
                return Ok(Some(PrincipalSource::Hashed(HashedSource::Cookie(name.clone()))));
            }
            ("fixed", Value::String(name)) => Source::Fixed(name.clone()),
            ("header", Value::String(name)) => Source::Header(header_name(name)?),
            ("jwt_claim", _) if !self.has_auth_url => {
                return Err("comes from a JWT, which the proxy does not verify; set an `auth_url` that does".to_owned());
            }
            ("jwt_claim", Value::String(claim)) => Source::JwtClaim(claim.clone()),
            ("client_certificate", _) if !self.has_ca => {
                return Err("comes from a client certificate, which needs `ca` in [proxy.tls]".to_owned());
            }
            ("client_certificate", Value::Boolean(true)) => Source::ClientCertificate,
            _ => return Ok(None),
        };
        Ok(Some(if hash == Some(true) {
            PrincipalSource::Hashed(HashedSource::Of(source))
        } else {
            PrincipalSource::Plain(source)
        }))
    }
}
