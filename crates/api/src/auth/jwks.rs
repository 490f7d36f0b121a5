//! JSON Web Key Sets (RFC 7517): which of an issuer's keys may verify tokens, and with which algorithms.

use std::{io, sync::Arc};

use jsonwebtoken::{
    Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind,
    jwk::{Jwk, KeyOperations, PublicKeyUse},
};
use semel_core::limits;
use serde_json::Value;

/// Members that only a private or a symmetric key has.
const SECRET: [&str; 2] = ["d", "k"];
/// The members that the library reads. Others, such as certificate chains, can't invalidate a key.
const USED: [&str; 9] = ["kid", "kty", "use", "key_ops", "crv", "x", "y", "n", "e"];
const INVALID: &str = "a key parameter is missing, invalid or has the wrong length";

/// Why a file of keys can't be used. Says which key by its place.
#[derive(Debug, thiserror::Error)]
pub enum KeySetError {
    /// It can't be read.
    #[error("cannot read the JWKS file: {0}")]
    Read(#[from] io::Error),
    /// No set of keys.
    #[error("the JWKS file is invalid: {0}")]
    Shape(String),
    /// Too many.
    #[error("the JWKS file has more than {} keys", limits::JWKS_KEYS_MAX)]
    TooMany,
    /// What nobody but the issuer may have.
    #[error("key {0} in the JWKS file is not a public key; remove it, because anyone who reads it can sign tokens")]
    Secret(usize),
    /// A key that says what it is, and isn't.
    #[error("key {0} in the JWKS file: {1}")]
    Key(usize, &'static str),
    /// Two keys of one id: which one would a token mean?
    #[error("key {0} in the JWKS file has a duplicate `kid`")]
    Twice(usize),
}

/// Where a key set comes from, which decides how strictly it is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The file of `[auth.jwt]`, which trusts only EdDSA, ES256 and RS256 keys.
    BasicFile,
    /// The file of an `[[auth.issuer]]`.
    File,
    /// The issuer's server. Invalid keys are skipped: the operator can't fix them, and they must not block a rotation.
    Url,
}

/// A public key.
#[derive(Debug)]
pub(super) struct Key {
    pub id: String,
    /// None for an RSA key that names no algorithm, and so verifies any of RSA.
    algorithm: Option<Algorithm>,
    pub decoding: DecodingKey,
    jwk: Jwk,
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        (&self.id, self.algorithm, &self.jwk.algorithm) == (&other.id, other.algorithm, &other.jwk.algorithm)
    }
}

impl Eq for Key {}

/// The algorithm of this `alg`. RFC 9864 renames EdDSA after its curve, and Ed25519 is the only one that is supported.
pub(super) fn algorithm(name: &str) -> Option<Algorithm> {
    if name == "Ed25519" { Some(Algorithm::EdDSA) } else { name.parse().ok() }
}

impl Key {
    pub(super) fn verifies(&self, algorithm: Algorithm) -> bool {
        self.algorithm.map_or(algorithm.family() == AlgorithmFamily::Rsa, |own| own == algorithm)
    }

    /// `None` for a key without an id, of an unsupported type, or for another use.
    fn parse(mut json: Value, origin: Origin) -> Result<Option<Self>, &'static str> {
        let (implied, point_bytes) = match (json["kty"].as_str(), json["crv"].as_str()) {
            (Some("OKP"), Some("Ed25519")) => (Algorithm::EdDSA, Some(32)),
            (Some("EC"), Some("P-256")) => (Algorithm::ES256, Some(1 + 2 * 32)),
            (Some("EC"), Some("P-384")) if origin != Origin::BasicFile => (Algorithm::ES384, Some(1 + 2 * 48)),
            (Some("RSA"), _) => (Algorithm::RS256, None),
            _ => return Ok(None),
        };
        if origin == Origin::BasicFile
            && ["use", "key_ops", "alg"].iter().any(|name| json.get(name) == Some(&Value::Null))
        {
            return Ok(None);
        }
        let named = (!json["alg"].is_null()).then(|| json["alg"].as_str().and_then(algorithm));
        if let Some(members) = json.as_object_mut() {
            members.retain(|name, _| USED.contains(&name.as_str()));
        }
        let Ok(jwk) = serde_json::from_value::<Jwk>(json) else { return Ok(None) };
        let common = &jwk.common;
        let verifies = common.public_key_use.as_ref().is_none_or(|usage| *usage == PublicKeyUse::Signature)
            && common.key_operations.as_ref().is_none_or(|all| all.contains(&KeyOperations::Verify));
        let Some(id) = common.key_id.clone().filter(|id| verifies && !id.is_empty()) else { return Ok(None) };
        let Some(algorithm) = named.unwrap_or(Some(implied)) else { return Ok(None) };
        let both_are_rsa = [algorithm.family(), implied.family()] == [AlgorithmFamily::Rsa; 2];
        if algorithm != implied && (origin == Origin::BasicFile || !both_are_rsa) {
            return Ok(None);
        }
        let algorithm = (named.is_some() || !both_are_rsa || origin == Origin::BasicFile).then_some(algorithm);
        let decoded = DecodingKey::from_jwk(&jwk).map_err(|_| INVALID)?;
        let decoding = match decoded.kind() {
            DecodingKeyKind::RsaModulusExponent { n, e } => {
                let (n, e) = (without_leading_zeros(n), without_leading_zeros(e));
                if !limits::JWKS_RSA_BYTES.contains(&n.len()) {
                    return Err("its `n` has fewer than 2048 or more than 8192 bits");
                }
                DecodingKey::from_rsa_raw_components(n, e)
            }
            DecodingKeyKind::SecretOrDer(point) if Some(point.len()) == point_bytes => decoded,
            DecodingKeyKind::SecretOrDer(_) => return Err(INVALID),
        };
        Ok(Some(Self { id, algorithm, decoding, jwk }))
    }
}

/// Some issuers publish a sign byte, which ring rejects.
fn without_leading_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

/// The signing keys of one version of a key set.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct KeySet(Vec<Arc<Key>>);

impl KeySet {
    pub(crate) fn parse(text: &[u8], origin: Origin) -> Result<Self, KeySetError> {
        let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
        let text = str::from_utf8(text).map_err(|_| KeySetError::Shape("it is not UTF-8 text".to_owned()))?;
        let mut json: Value = serde_json::from_str(text).map_err(|error| KeySetError::Shape(error.to_string()))?;
        let Some(Value::Array(all)) = json.get_mut("keys").map(Value::take) else {
            return Err(KeySetError::Shape("it has no `keys` array".to_owned()));
        };
        if all.len() > limits::JWKS_KEYS_MAX {
            return Err(KeySetError::TooMany);
        }
        let mut keys = Self::default();
        for (at, json) in (1..).zip(all) {
            match keys.add(at, json, origin) {
                Err(error) if origin == Origin::Url => tracing::warn!(%error, "skipped a key that an issuer publishes"),
                added => added?,
            }
        }
        Ok(keys)
    }

    fn add(&mut self, at: usize, json: Value, origin: Origin) -> Result<(), KeySetError> {
        if SECRET.iter().any(|name| json.get(name).is_some()) {
            return Err(KeySetError::Secret(at));
        }
        let Some(key) = Key::parse(json, origin).map_err(|why| KeySetError::Key(at, why))? else { return Ok(()) };
        if self.find(&key.id).is_some() {
            return Err(KeySetError::Twice(at));
        }
        self.0.push(Arc::new(key));
        Ok(())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|key| key.id.as_str())
    }

    pub(crate) fn find(&self, id: &str) -> Option<Arc<Key>> {
        self.0.iter().find(|key| key.id == id).cloned()
    }

    /// Whether the set has this key, and not just one with its id.
    pub(crate) fn has(&self, key: &Arc<Key>) -> bool {
        self.0.contains(key)
    }
}
