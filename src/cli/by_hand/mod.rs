//! "Work a key by hand". `claim` also has `begin`, `renew`, `checkpoint`, `complete`, `release` and `suspend`.

pub(super) mod claim;
pub(super) mod investigate;
