//! The UUID that a provider gets in place of a downstream key.

use semel_core::id::Uuid;
use sha2::{Digest, Sha256};

/// The first half of a SHA-256, with the version and variant bits of a random UUID.
pub(crate) fn downstream_uuid(key: &str, step: &str) -> String {
    let separator = if step.is_empty() { "" } else { "/" };
    let digest = Sha256::new().chain_update(key).chain_update(separator).chain_update(step).finalize();
    let mut bytes: [u8; 16] = std::array::from_fn(|at| digest[at]);
    bytes[6] = (bytes[6] & 0x0f) | 0x40;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    Uuid(bytes).hyphenated()
}

#[cfg(test)]
mod tests {
    use semel_core::json::Json;

    use super::*;

    #[test]
    fn downstream_uuids_match_the_shared_vectors() {
        let vectors = include_bytes!("../../../../tests/vectors/downstream-uuid.json");
        let Ok(Json::Array(vectors)) = &Json::parse(vectors) else { panic!("not an array") };
        assert!(!vectors.is_empty());
        for vector in vectors {
            let text = |name| vector.member(name).and_then(Json::as_str).unwrap();
            assert_eq!(downstream_uuid(text("downstream_key"), text("step")), text("uuid"));
        }
    }
}
