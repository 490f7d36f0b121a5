//! Limits of `[[auth.issuer]]`.

use std::{ops::RangeInclusive, time::Duration};

/// Longest token. A token that lists many groups exceeds the limit of `[auth.jwt]`.
pub(crate) const TOKEN_BYTES_MAX: usize = 16 << 10;
pub(super) const ISSUERS_MAX: usize = 64;
pub(super) const NAME_BYTES_MAX: usize = 32;
/// Rules of one issuer.
pub(super) const RULES_MAX: usize = 1000;
/// Entries in the `tenants` table of one issuer.
pub(super) const TENANTS_MAX: usize = 10_000;
pub(super) const REFRESH_S: RangeInclusive<u64> = 1..=3600;
pub(super) const REFRESH_S_DEFAULT: u64 = 300;
pub(super) const STALE_S_DEFAULT: u64 = 24 * 3600;
pub(super) const STALE_S_MAX: u64 = 31 * 24 * 3600;
/// Shortest pause between two fetches, unless `refresh_s` is shorter.
pub(super) const FETCH_PAUSE: Duration = Duration::from_secs(5);
/// Time for one fetch, including discovery.
pub(super) const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Unknown key ids remembered for one issuer.
pub(super) const UNKNOWN_KEYS_MAX: usize = 256;
/// When a client should retry while keys are being fetched.
pub(crate) const RETRY_AFTER_MS: u64 = 500;
/// Shortest pause between two log lines for the same issuer and reason.
pub(super) const LOG_PAUSE: Duration = Duration::from_secs(10);
/// Characters of an untrusted value that a message quotes.
pub(super) const QUOTED_CHARS_MAX: usize = 200;
/// Claims that a message lists when no rule matches.
pub(super) const EXPLAINED_CLAIMS_MAX: usize = 8;
