//! Request signatures as specified by Standard Webhooks: HMAC-SHA256 over `id.timestamp.body`.

use std::{fmt, path::Path};

use base64::{
    Engine,
    engine::general_purpose::{STANDARD, STANDARD_NO_PAD},
};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use crate::transport::credential::read_secret;

/// The key that questions are signed with.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    key: Vec<u8>,
    /// `@FILE`, which is read again for each question.
    source: Option<String>,
}

impl Secret {
    /// Reads `whsec_` followed by base64, any other text as its bytes, or `@FILE` holding either.
    ///
    /// # Errors
    /// What is wrong with it, without quoting the secret.
    pub fn parse(text: &str) -> Result<Self, String> {
        let source = text.strip_prefix('@').is_some_and(|path| Path::new(path).is_file()).then(|| text.to_owned());
        let text = match text.strip_prefix('@') {
            Some(path) => read_secret(path.as_ref())?,
            None => text.trim().to_owned(),
        };
        let key = match text.strip_prefix("whsec_") {
            Some(encoded) => STANDARD_NO_PAD
                .decode(encoded.trim_end_matches('='))
                .map_err(|_| "a secret that starts with whsec_ must continue in base64")?,
            None => text.into_bytes(),
        };
        if key.is_empty() { Err("the secret is empty".to_owned()) } else { Ok(Self { key, source }) }
    }

    /// The value of the `webhook-signature` header.
    pub(super) fn sign(&self, id: &str, timestamp: u64, body: &str) -> String {
        let renewed = self.source.as_deref().and_then(|source| Self::parse(source).ok());
        let key = &renewed.as_ref().unwrap_or(self).key;
        let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC accepts a key of any length");
        mac.update(format!("{id}.{timestamp}.{body}").as_bytes());
        format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(hidden)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_file_is_read_again() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "old").unwrap();
        let secret = Secret::parse(&format!("@{}", file.path().display())).unwrap();
        std::fs::write(&file, "new").unwrap();
        assert_eq!(secret.sign("id", 1, ""), Secret::parse("new").unwrap().sign("id", 1, ""));
    }

    #[test]
    fn every_spelling_of_a_secret_signs_as_pythons_hmac_does() {
        for text in ["resolver secret!", "whsec_cmVzb2x2ZXIgc2VjcmV0IQ==\n", "whsec_cmVzb2x2ZXIgc2VjcmV0IQ"] {
            let signature = Secret::parse(text).unwrap().sign("msg_1", 1_700_000_000, "{}");
            assert_eq!(signature, "v1,VY3O94NskrOk1xzBdKPwFP3SXncWGEY1AdYb3qvDUBI=");
        }
        for text in ["", "whsec_", "whsec_not base64"] {
            assert!(Secret::parse(text).is_err(), "{text}");
        }
    }
}
