//! Limits on credentials, and on clients that have no valid one.

use std::ops::RangeInclusive;

/// Default limit on failed authentications from one address, per second.
pub const AUTHENTICATION_FAILURES_DEFAULT: u32 = 10;
/// Allowed range of the limit on failed authentications, per second.
pub const AUTHENTICATION_FAILURES: RangeInclusive<u64> = 1..=1_000_000;
/// The burst size of the limit on failed authentications, in seconds' worth of failures.
pub const AUTHENTICATION_FAILURES_BURST_S: std::num::NonZeroU32 = std::num::NonZeroU32::new(10).unwrap();
/// Most addresses whose failed authentications are tracked. The most recent are kept.
pub const ADDRESSES_KEPT_MAX: usize = 65_536;

/// Longest credential, bytes: a JSON Web Token with its signature.
pub const JWT_BYTES_MAX: usize = 8192;
/// Allowed clock skew of a JSON Web Token's issuer, ms.
pub const JWT_LEEWAY_MS: u64 = 30_000;
/// Default maximum age of a JSON Web Token, s.
pub const JWT_AGE_S_DEFAULT: u64 = 3600;
/// Allowed range of a JSON Web Token's maximum age, s.
pub const JWT_AGE_S: RangeInclusive<u64> = 1..=31 * 24 * 3600;
/// Latest fractional timestamp in a JSON Web Token, ms since 1970. Doubles represent every integer up to here.
pub const JWT_MOMENT_MS_MAX: f64 = 9_007_199_254_740_991.0;
/// Largest JSON Web Key Set file, bytes.
pub const JWKS_BYTES_MAX: u64 = 256 << 10;
/// Most keys in a JSON Web Key Set.
pub const JWKS_KEYS_MAX: usize = 100;
/// Allowed size of an RSA key's modulus, bytes.
pub const JWKS_RSA_BYTES: RangeInclusive<usize> = 256..=1024;
/// Default time for which a connection may stay unauthenticated, ms.
pub const UNAUTHENTICATED_TIMEOUT_MS_DEFAULT: u64 = 10_000;
/// Allowed range of the time for which a connection may stay unauthenticated, ms.
pub const UNAUTHENTICATED_TIMEOUT_MS: RangeInclusive<u64> = 100..=3_600_000;
/// How often a node checks whether it has contact with its cluster, ms.
pub const TOUCH_LOOK_MS: u64 = 250;
/// Most groups of refused requests, by reason and token, in one audit row.
pub const REFUSED_GROUPS_MAX: usize = 64;
/// Shortest interval between audit rows about refused requests, s.
pub const REFUSED_TOLD_S: u64 = 60;
/// How long a stopping node tries to write its last refusals to the audit chain, ms.
pub const REFUSED_LAST_MS: u64 = 500;
/// The time window in which an unauthenticated connection's HTTP/2 frames are counted, ms.
pub const FRAMES_COUNTED_MS: u64 = 10_000;
/// Most stream resets from an unauthenticated connection within `FRAMES_COUNTED_MS`.
pub const RESETS_MAX: u32 = 200;
/// Most SETTINGS and PING frames from an unauthenticated connection within `FRAMES_COUNTED_MS`.
pub const SETTINGS_AND_PINGS_MAX: u32 = 100;
/// Most fields of one gRPC message, counting each item of a list. It equals a session's limit on unanswered commands.
pub const MESSAGE_FIELDS_MAX: usize = super::SESSION_UNANSWERED_MAX;
/// Most fields of a gRPC message including nested messages. A full batch of claims with every option has a third of
/// this.
pub const MESSAGE_ALL_FIELDS_MAX: usize = 1 << 16;
/// Most open streams (sessions and watches) of one tenant on a node.
pub const TENANT_STREAMS_MAX: usize = 4096;
/// How long a connection's last valid token is cached without being hashed or verified again, ms. Its expiry or
/// revocation still takes effect at once.
pub const TOKEN_REMEMBERED_MS: u64 = 5000;
