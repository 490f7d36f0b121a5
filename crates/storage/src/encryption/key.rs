//! Key material: 32 random bytes that are never printed, and are wiped when dropped.

use hmac::{Hmac, KeyInit, Mac};
use semel_runtime::entropy;
use sha2::Sha256;
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

/// A secret key. It can't be formatted or serialized, so the only way to its bytes is an explicit [`Key::reveal`].
#[derive(Clone)]
pub struct Key(Zeroizing<[u8; 32]>);

impl Key {
    /// Generates a random key.
    pub fn generate() -> Self {
        let mut bytes = Zeroizing::new([0; 32]);
        entropy::fill(&mut *bytes);
        Self(bytes)
    }

    /// The key with these bytes, or `None` unless there are 32.
    pub fn of(bytes: &[u8]) -> Option<Self> {
        let mut key = Zeroizing::new([0; 32]);
        if bytes.len() != key.len() {
            return None;
        }
        key.copy_from_slice(bytes);
        Some(Self(key))
    }

    /// The bytes.
    pub fn reveal(&self) -> &[u8; 32] {
        &self.0
    }

    /// The key check value, which identifies the key without revealing it.
    pub fn check(&self) -> [u8; 8] {
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.0[..]).expect("HMAC takes keys of any length");
        mac.update(b"semel-kek-check-v1");
        let digest = mac.finalize().into_bytes();
        digest[..8].try_into().expect("8 of 32 bytes")
    }

    /// Compares two keys in constant time.
    pub fn is(&self, other: &Self) -> bool {
        self.0[..].ct_eq(&other.0[..]).into()
    }
}
