//! The claims of a token: verification by `jsonwebtoken`, lookup by name, and the validity period.

use std::{fmt, sync::Arc, time::Duration};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use semel_core::{id::Time, limits};
use serde::{Deserialize, Deserializer, de};
use serde_json::{Map, Value};

use super::{
    crypto,
    error::{JwtError, quote},
};
use crate::auth::jwks::{self, Key};

/// A token's header. The library's own type rejects the `alg` Ed25519.
#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    typ: Option<String>,
    #[serde(flatten)]
    others: Map<String, Value>,
}

/// A JSON object in which no claim appears twice.
pub(super) struct Claims(Value);

impl Claims {
    /// The `iss` of a token that is not verified yet. It only selects the keys to verify it with.
    pub(super) fn unverified_issuer(token: &[u8]) -> Result<Option<Value>, JwtError> {
        #[derive(Deserialize)]
        struct Unverified {
            iss: Option<Value>,
        }
        let claims = jsonwebtoken::dangerous::insecure_decode_claims::<Unverified>(token);
        claims.map(|claims| claims.iss).map_err(|_| JwtError::Shape)
    }

    /// Checks the header and the signature. The token can name only an algorithm that its key allows.
    pub(super) fn verify(
        token: &[u8],
        find_key: impl FnOnce(&str) -> Result<Option<Arc<Key>>, JwtError>,
    ) -> Result<(Self, Arc<Key>), JwtError> {
        let text = str::from_utf8(token).map_err(|_| JwtError::Shape)?;
        let (signed, signature) = text.rsplit_once('.').ok_or(JwtError::Shape)?;
        let header = signed.split_once('.').and_then(|(header, _)| URL_SAFE_NO_PAD.decode(header).ok());
        let header: Header = header.and_then(|json| serde_json::from_slice(&json).ok()).ok_or(JwtError::Shape)?;
        let algorithm = jwks::algorithm(&header.alg).ok_or(JwtError::Algorithm)?;
        if ["crit", "b64"].iter().any(|name| header.others.contains_key(*name)) {
            return Err(JwtError::Header("an unsupported `crit` or `b64` parameter"));
        }
        let kind = header.typ.as_deref().unwrap_or("jwt").to_ascii_lowercase();
        if !matches!(kind.strip_prefix("application/").unwrap_or(&kind), "jwt" | "at+jwt") {
            return Err(JwtError::Header("an unsupported `typ`"));
        }
        let key = header.kid.as_deref().map_or(Ok(None), find_key)?;
        let key = key.ok_or_else(|| JwtError::UnknownKey(quote(header.kid.map(Value::from).as_ref())))?;
        if !key.verifies(algorithm) {
            return Err(JwtError::Algorithm);
        }
        crypto::install();
        match jsonwebtoken::crypto::verify(signature, signed.as_bytes(), &key.decoding, algorithm) {
            Ok(true) => {}
            Ok(false) => return Err(JwtError::Signature),
            Err(_) => return Err(JwtError::Shape),
        }
        let claims = jsonwebtoken::dangerous::insecure_decode_claims(token).map_err(|_| JwtError::Shape)?;
        Ok((claims, key))
    }

    /// The top-level claim with exactly this name.
    pub(super) fn member(&self, name: &str) -> Option<&Value> {
        self.0.get(name)
    }

    /// Like `member`, but a name that starts with `/` is a JSON Pointer (RFC 6901).
    pub(super) fn get(&self, name: &str) -> Option<&Value> {
        if name.starts_with('/') { self.0.pointer(name) } else { self.member(name) }
    }

    /// Whether the claim equals or contains one of these values. Only OAuth scopes are split at spaces.
    pub(super) fn has_any(&self, name: &str, wanted: &[Value]) -> bool {
        match self.get(name) {
            Some(Value::Array(all)) => all.iter().any(|one| wanted.contains(one)),
            Some(Value::String(scopes)) if is_scope(name) => {
                scopes.split(' ').any(|scope| wanted.iter().any(|one| one == scope))
            }
            one => one.is_some_and(|one| wanted.contains(one)),
        }
    }

    /// The claim and its value, for a message.
    pub(super) fn describe(&self, name: &str) -> String {
        let (value, pointer) = (self.get(name), format!("/{}", name.replace('.', "/")));
        if value.is_none() && self.get(&pointer).is_some() {
            return format!("`{name}` is missing (write `{pointer}` for the nested claim)");
        }
        format!("`{name}` is {}", quote(value))
    }

    pub(super) fn subject(&self) -> Result<&str, JwtError> {
        let subject = self.member("sub").and_then(Value::as_str);
        let subject = subject.filter(|subject| !subject.is_empty() && !subject.chars().any(char::is_control));
        subject.ok_or_else(|| JwtError::Claim("sub".to_owned()))
    }

    /// When the token stops being valid, if it is valid now.
    pub(super) fn valid_until(&self, age_max: Duration, now: Time) -> Result<Time, JwtError> {
        let leeway = limits::JWT_LEEWAY_MS;
        let (expires, issued) = (self.timestamp_ms("exp")?, self.timestamp_ms("iat")?);
        let begins = if self.member("nbf").is_some() { self.timestamp_ms("nbf")?.max(issued) } else { issued };
        let seconds_to = |time: u64| time.abs_diff(now.0) / 1000;
        if begins > now.0.saturating_add(leeway) {
            return Err(JwtError::Time(format!("valid in {} s; check the clocks", seconds_to(begins))));
        }
        let too_old = issued.saturating_add(u64::try_from(age_max.as_millis()).unwrap_or(u64::MAX));
        let ends = expires.min(too_old).saturating_add(leeway);
        if now.0 < ends {
            Ok(Time(ends))
        } else if expires <= now.0 {
            Err(JwtError::Time(format!("expired {} s ago", seconds_to(expires))))
        } else {
            Err(JwtError::Time(format!("issued {} s ago, which exceeds `age_max_s`", seconds_to(issued))))
        }
    }

    /// A claim in seconds since 1970, which may have a fraction.
    fn timestamp_ms(&self, name: &str) -> Result<u64, JwtError> {
        let ms = self.member(name).and_then(|seconds| match seconds.as_u64() {
            Some(whole) => whole.checked_mul(1000),
            None => {
                let ms = seconds.as_f64()? * 1000.0;
                (0.0..=limits::JWT_MOMENT_MS_MAX).contains(&ms).then_some(ms as u64)
            }
        });
        ms.ok_or_else(|| JwtError::Claim(name.to_owned()))
    }
}

/// Whether this claim holds space-separated OAuth scopes.
pub(super) fn is_scope(name: &str) -> bool {
    matches!(name.trim_start_matches('/'), "scope" | "scp")
}

impl<'de> Deserialize<'de> for Claims {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(UniqueClaims)
    }
}

struct UniqueClaims;

impl<'de> de::Visitor<'de> for UniqueClaims {
    type Value = Claims;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: de::MapAccess<'de>>(self, mut entries: A) -> Result<Claims, A::Error> {
        let mut claims = Map::new();
        while let Some((name, value)) = entries.next_entry()? {
            if claims.insert(name, value).is_some() {
                return Err(de::Error::custom("duplicate claim"));
            }
        }
        Ok(Claims(claims.into()))
    }
}
