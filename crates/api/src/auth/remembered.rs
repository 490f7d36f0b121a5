//! The token that a connection showed last. Its next request shows the same, and is spared the hashing, the opening of its scope or the
//! check of its signature. Whether the token still holds is asked for every request all the same.

use std::time::Duration;

use parking_lot::Mutex;
use semel_core::limits;
use subtle::ConstantTimeEq;
use tokio::time::Instant;
use zeroize::Zeroizing;

use super::caller::Caller;

/// Of one connection; stands among the extensions of its requests.
#[derive(Default)]
pub struct Remembered(Mutex<Option<Last>>);

struct Last {
    token: Zeroizing<Box<[u8]>>,
    caller: Caller,
    until: Instant,
}

impl Remembered {
    /// Who this token was found to be, if that was lately.
    pub(super) fn caller(&self, token: &[u8], now: Instant) -> Option<Caller> {
        let last = self.0.lock();
        // Behind a proxy strangers share a connection: the time tells them nothing of each other's tokens.
        let is_this = |last: &&Last| now < last.until && bool::from(last.token.ct_eq(token));
        last.as_ref().filter(is_this).map(|last| last.caller.clone())
    }

    /// This token was judged in full just now, and is good.
    pub(super) fn remember(&self, token: &[u8], caller: &Caller, now: Instant) {
        let until = now + Duration::from_millis(limits::TOKEN_REMEMBERED_MS);
        *self.0.lock() = Some(Last { token: Zeroizing::new(token.into()), caller: caller.clone(), until });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_token_alone_is_remembered_and_not_for_long() {
        let (remembered, now) = (Remembered::default(), Instant::now());
        let end = now + Duration::from_millis(limits::TOKEN_REMEMBERED_MS);
        for token in [b"first", b"other"] {
            remembered.remember(token, &Caller::open(), now);
        }
        let is_known = |token: &[u8], at| remembered.caller(token, at).is_some();
        assert!(is_known(b"other", end - Duration::from_millis(1)) && !is_known(b"other", end));
        assert!([&b"first"[..], b"othe", b"others", b"otheR", b""].iter().all(|token| !is_known(token, now)));
    }
}
