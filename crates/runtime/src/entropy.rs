//! Cryptographically secure randomness from the operating system. All ids, keys and secrets come from here.

use semel_core::id::Uuid;

/// `N` random bytes.
///
/// # Panics
/// If the operating system's generator fails. Stopping is safer than using a predictable id or key.
pub fn bytes<const N: usize>() -> [u8; N] {
    let mut drawn = [0; N];
    fill(&mut drawn);
    drawn
}

/// Fills `target` with random bytes.
///
/// # Panics
/// As [`bytes()`] does.
pub fn fill(target: &mut [u8]) {
    getrandom::fill(target).expect("the operating system's random generator works");
}

/// A random (version 4) UUID, RFC 9562. Used as a request id, so that a retry can be recognized.
///
/// # Panics
/// As [`bytes()`] does.
pub fn uuid() -> Uuid {
    let mut drawn = bytes::<16>();
    drawn[6] = drawn[6] & 0x0f | 0x40;
    drawn[8] = drawn[8] & 0x3f | 0x80;
    Uuid(drawn)
}

/// A random number in `0..=most`. It has a slight modulo bias, which doesn't matter for jitter.
///
/// # Panics
/// As [`bytes()`] does.
pub fn up_to(most: u64) -> u64 {
    let drawn = u64::from_le_bytes(bytes());
    if most == u64::MAX { drawn } else { drawn % (most + 1) }
}

#[cfg(test)]
mod tests {
    #[test]
    fn two_draws_differ() {
        assert_ne!(super::bytes::<16>(), super::bytes::<16>());
    }

    #[test]
    fn uuids_differ_and_are_of_version_4() {
        let drawn: std::collections::BTreeSet<_> = (0..64).map(|_| super::uuid().hyphenated()).collect();
        assert_eq!(drawn.len(), 64);
        assert!(drawn.iter().all(|text| &text[14..15] == "4" && "89ab".contains(&text[19..20])), "{drawn:?}");
    }
}
