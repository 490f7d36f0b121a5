//! HMAC-SHA-256 under a tenant's keys. It is ring's: every call hashes here, and on a processor without instructions for SHA-256
//! `sha2` takes 1.6 to 1.9 times as long. Ring wipes nothing, so that is done here.

use std::hint::black_box;

use ring::hmac::{Context, HMAC_SHA256, Key};
use semel_core::limits;
use semel_records::data::KeyedDigest;

/// One key, ready to hash with.
pub(crate) struct KeyedMac(Key);

impl KeyedMac {
    pub(crate) fn new(secret: &[u8]) -> Self {
        Self(wiped_after(|| Key::new(HMAC_SHA256, secret)))
    }

    /// Of these parts, one behind the other.
    pub(crate) fn digest(&self, parts: &[&[u8]]) -> KeyedDigest {
        wiped_after(|| {
            let mut mac = Context::with_key(&self.0);
            parts.iter().for_each(|part| mac.update(part));
            mac.sign().as_ref().try_into().expect("SHA-256 has 32 bytes")
        })
    }
}

impl Drop for KeyedMac {
    fn drop(&mut self) {
        self.0 = Key::new(HMAC_SHA256, &[]);
        black_box(&mut self.0);
    }
}

/// Does something, and overwrites the stack where it has left copies of a key (as libsodium's `sodium_stackzero` does).
fn wiped_after<T>(work: impl FnOnce() -> T) -> T {
    let done = in_own_frame(work);
    in_own_frame(|| {
        black_box(&mut [0_u8; limits::STACK_WIPED_BYTES]);
    });
    done
}

#[inline(never)]
fn in_own_frame<T>(work: impl FnOnce() -> T) -> T {
    work()
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::{fs::File, os::unix::fs::FileExt};

    use super::*;

    fn memory(at: usize, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        File::open("/proc/self/mem").unwrap().read_exact_at(&mut bytes, at as u64).unwrap();
        bytes
    }

    /// Whether the stack holds `mark` after `work`. That runs far below this frame, where looking overwrites nothing.
    fn is_left(mark: &[u8], work: impl FnOnce()) -> bool {
        let below = in_own_frame(|| {
            let mut distance = [0_u8; 64 << 10];
            let below = black_box(&mut distance).as_ptr().addr();
            work();
            below
        });
        memory(below - (32 << 10), 32 << 10).windows(mark.len()).any(|window| window == mark)
    }

    #[test]
    fn a_key_that_is_dropped_is_overwritten() {
        let dropped = |secret: &[u8]| {
            let mut held = vec![KeyedMac::new(secret)];
            let at = held.as_ptr().addr();
            let before = memory(at, size_of::<KeyedMac>());
            held.clear();
            (before, memory(black_box(&held).as_ptr().addr(), size_of::<KeyedMac>()))
        };
        let ((one, left), (other, _)) = (dropped(&[3; 32]), dropped(&[4; 32]));
        // What tells two keys apart: two states of SHA-256, and perhaps padding.
        let differing = |other: &[u8]| one.iter().zip(other).filter(|(own, other)| own != other).count();
        assert!(differing(&other) > 56 && differing(&left) > 56);
    }

    #[test]
    fn what_was_hashed_is_not_left_on_the_stack() {
        // Ring keeps a part of a block beside its copy of the key.
        const MARK: &[u8] = b"beside the key";
        let mac = KeyedMac::new(&[3; 32]);
        assert!(!is_left(MARK, || _ = black_box(mac.digest(&[MARK]))));
        assert!(is_left(MARK, || _ = black_box(ring::hmac::sign(&mac.0, MARK))), "without wiping it is");
    }
}
