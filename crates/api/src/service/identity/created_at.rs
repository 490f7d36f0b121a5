//! When a request was created. The rule that uses it is in [`semel_records::rules::restore::quarantine`].

use semel_core::id::{Time, Uuid};
use semel_records::{data::RecordRef, rules::admin::policy::effective_recovery};

use crate::service::{
    replica::{Replica, log::Log},
    request::ClaimRequest,
};

const ULID_DIGITS: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
const ULID_LENGTH: usize = 26;
/// Both formats are 128 bits that start with 48 bits of Unix time in ms.
const BITS_AFTER_TIME: u32 = 80;

/// The earlier of the claim's `created_at` and, by policy, the time in its key.
pub(crate) fn created_at(replica: &Replica<impl Log>, record: &RecordRef, request: &ClaimRequest) -> Option<Time> {
    let policy = effective_recovery(&*replica.records.read(), &record.tenant, Some(record.operation));
    let of_key = if policy.key_time == Some(true) { key_time(request.record.key.as_str()) } else { None };
    request.recovery.created_at.into_iter().chain(of_key).min()
}

/// The time in a key that is a UUIDv7 (RFC 9562) or a ULID.
fn key_time(key: &str) -> Option<Time> {
    u64::try_from(uuid_v7(key).or_else(|| ulid(key))? >> BITS_AFTER_TIME).ok().map(Time)
}

fn uuid_v7(key: &str) -> Option<u128> {
    let Uuid(bytes) = Uuid::parse_hyphenated(key).or_else(|| Uuid::parse(key))?;
    (bytes[6] >> 4 == 7 && bytes[8] >> 6 == 0b10).then_some(u128::from_be_bytes(bytes))
}

fn ulid(key: &str) -> Option<u128> {
    if key.len() != ULID_LENGTH {
        return None;
    }
    key.bytes().try_fold(0_u128, |value, letter| {
        let digit = ULID_DIGITS.iter().position(|digit| digit.eq_ignore_ascii_case(&letter))?;
        Some(value.checked_mul(32)? + digit as u128)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn only_a_whole_uuid_v7_or_ulid_has_a_time(bits: u128, extra in "\\PC") {
            let with = |version: u128, variant: u128| {
                Uuid(((bits & !(0xf << 76) & !(3 << 62)) | (version << 76) | (variant << 62)).to_be_bytes())
            };
            let digit = |at| char::from(ULID_DIGITS[(bits >> (5 * at)) as usize % 32]);
            let ulid: String = (0..26).rev().map(digit).collect();
            for key in [with(4, 2).hyphenated(), with(7, 3).hyphenated(), format!("8{}", &ulid[1..])] {
                assert_eq!(key_time(&key), None, "{key}");
            }
            for key in [with(7, 2).hyphenated(), with(7, 2).to_string(), ulid] {
                assert_eq!(key_time(&key.to_lowercase()), Some(Time((bits >> 80) as u64)), "{key}");
                assert_eq!(key_time(&key.to_uppercase()), Some(Time((bits >> 80) as u64)), "{key}");
                assert_eq!(key_time(&format!("{key}{extra}")), None);
            }
        }
    }
}
