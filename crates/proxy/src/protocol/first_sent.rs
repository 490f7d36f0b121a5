//! When the client says that it first sent a request. The store refuses an unknown key that is older than its evidence
//! window, and after a restore the time proves that a key is new.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::HeaderMap;
use time::{
    OffsetDateTime, PrimitiveDateTime, UtcOffset, format_description::well_known::Rfc3339, macros::format_description,
};

use crate::protocol::rules;

const FRACTION_DIGITS_MAX: usize = 9;

/// The claim's `first_sent_at`. The first of the headers that is present decides, even if it is malformed.
pub(crate) fn first_sent_at(headers: &HeaderMap) -> Option<SystemTime> {
    let name = rules::FIRST_SENT_HEADERS.iter().find(|name| headers.contains_key(**name))?;
    let lines: Option<Vec<_>> = headers.get_all(*name).iter().map(|line| line.to_str().ok()).collect();
    let text = lines?.join(", ");
    let at = http_date(&text).or_else(|| rfc3339(&text))?.checked_to_offset(UtcOffset::UTC)?;
    let seconds = u64::try_from(at.unix_timestamp()).ok().filter(|_| at.year() <= 9999)?;
    Some(UNIX_EPOCH + Duration::from_secs(seconds) + Duration::from_millis(at.millisecond().into()))
}

fn http_date(text: &str) -> Option<OffsetDateTime> {
    let (weekday, date) = text.split_once(", ")?;
    let is_valid = matches!(weekday.as_bytes(), [b'A'..=b'Z', b'a'..=b'z', b'a'..=b'z']) && !date.contains('+');
    let format = format_description!("[day] [month repr:short] [year] [hour]:[minute]:[second] GMT");
    PrimitiveDateTime::parse(date, format).ok().filter(|_| is_valid).map(PrimitiveDateTime::assume_utc)
}

/// The library also takes any separator, leap seconds and longer fractions, which other entry points don't.
fn rfc3339(text: &str) -> Option<OffsetDateTime> {
    let digits = text.split_once('.').map_or(0, |(_, rest)| rest.bytes().take_while(u8::is_ascii_digit).count());
    let is_valid =
        matches!(text.get(10..11)?, "T" | "t" | " ") && text.get(17..19)? != "60" && digits <= FRACTION_DIGITS_MAX;
    OffsetDateTime::parse(text, &Rfc3339).ok().filter(|_| is_valid)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_header_gives_a_time_that_the_store_takes_or_none(
            text in "(0000|1969|1970|9999)-(01-01|12-31)T[0-2][0-3]:59:[56]0(Z|[+-][0-2][0-9]:00)|[ -~é]{0,40}",
        ) {
            let mut headers = HeaderMap::new();
            headers.insert(rules::FIRST_SENT_HEADERS[0], text.into_bytes().try_into().unwrap());
            let year = first_sent_at(&headers).map(|at| OffsetDateTime::from(at).year());
            prop_assert!(year.is_none_or(|year| (1970..=9999).contains(&year)));
        }
    }
}
