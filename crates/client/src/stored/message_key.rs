//! Turns any id into a key.

use semel_core::{id::hex, limits::KEY_BYTES_MAX};
use sha2::{Digest, Sha256};

/// The key for a message's or row's id, the same in every SDK: the id itself if it is up to 255 printable ASCII
/// characters, otherwise `sha256-` and its digest. For an integer or a UUID, pass `id.to_string()`.
///
/// [`consume`](crate::Operation::consume) and [`Import`](crate::Import) apply it to their keys. They refuse an empty one.
pub fn message_key(id: impl AsRef<[u8]>) -> String {
    let id = id.as_ref();
    if id.len() <= KEY_BYTES_MAX && id.iter().all(|byte| (b' '..=b'~').contains(byte)) {
        return String::from_utf8_lossy(id).into_owned();
    }
    format!("sha256-{}", hex(&Sha256::digest(id)))
}
