//! Adapters for `#[serde(with)]`: the values that JSON carries as strings. Each takes its type or an `Option` of it.

use std::{fmt, marker::PhantomData};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use prost_types::Timestamp;
use semel_core::{
    fingerprint::Fingerprint,
    id::{Time, hex, parse_decimal},
    limits,
};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, Unexpected, Visitor},
};
use time::{OffsetDateTime, format_description::well_known};

/// A string that `parse` accepts. `expected` describes it in errors.
pub(super) struct Parsed<T> {
    pub(super) expected: &'static str,
    pub(super) parse: fn(&str) -> Option<T>,
}

impl<T> Parsed<T> {
    pub(super) fn read<'de, D: Deserializer<'de>, F: From<T>>(self, reader: D) -> Result<F, D::Error> {
        reader.deserialize_str(self).map(F::from)
    }
}

impl<T> Visitor<'_> for Parsed<T> {
    type Value = T;

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str(self.expected)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        (self.parse)(text).ok_or_else(|| E::invalid_value(Unexpected::Other("that string"), &self))
    }
}

/// A 64-bit number in quotes, because many JSON libraries round a bare one.
pub struct Decimal;

impl Decimal {
    /// For serde's `serialize_with`.
    pub fn serialize<'a, S: Serializer>(value: impl Into<Option<&'a u64>>, out: S) -> Result<S::Ok, S::Error> {
        match value.into() {
            Some(number) => out.collect_str(number),
            None => out.serialize_none(),
        }
    }

    /// For serde's `deserialize_with`.
    pub fn deserialize<'de, D: Deserializer<'de>, F: From<u64>>(reader: D) -> Result<F, D::Error> {
        let expected =
            "a decimal number in quotes, like \"42\", from 0 to 18446744073709551615, without sign or leading zero,";
        Parsed { expected, parse: parse_decimal }.read(reader)
    }
}

/// Bytes in standard base64 with padding. [`write`](super::write) does the encoding.
pub struct Base64;

impl Base64 {
    /// For serde's `serialize_with`.
    pub fn serialize<'a, S: Serializer>(value: impl Into<Option<&'a Bytes>>, out: S) -> Result<S::Ok, S::Error> {
        match value.into() {
            Some(bytes) => out.serialize_bytes(bytes),
            None => out.serialize_none(),
        }
    }

    /// For serde's `deserialize_with`.
    pub fn deserialize<'de, D: Deserializer<'de>, F: From<Bytes>>(reader: D) -> Result<F, D::Error> {
        Parsed { expected: "a string of standard base64 with padding", parse: Self::parse }.read(reader)
    }

    pub(super) fn parse(text: &str) -> Option<Bytes> {
        STANDARD.decode(text).ok().map(Bytes::from)
    }
}

/// The bytes of a string.
pub struct Utf8;

impl Utf8 {
    /// For serde's `deserialize_with`.
    pub fn deserialize<'de, D: Deserializer<'de>>(reader: D) -> Result<Option<Bytes>, D::Error> {
        String::deserialize(reader).map(|text| Some(text.into()))
    }
}

/// A fingerprint's digest in hexadecimal.
pub struct Digest;

impl Digest {
    /// For serde's `serialize_with`.
    pub fn serialize<S: Serializer>(digest: &Bytes, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&hex(digest))
    }

    /// For serde's `deserialize_with`.
    pub fn deserialize<'de, D: Deserializer<'de>>(reader: D) -> Result<Bytes, D::Error> {
        let parse = |text: &str| Some(Fingerprint::from_hex(1, text).ok()?.digest().to_vec());
        Parsed { expected: "a string of 64 lower-case hexadecimal digits", parse }.read(reader)
    }
}

/// A value of the enum `E`, by its name without the prefix. The unspecified value and unknown ones are null.
pub struct Word<E>(PhantomData<E>);

impl<E: Serialize + de::DeserializeOwned + TryFrom<i32> + Into<i32>> Word<E> {
    /// For serde's `serialize_with`.
    pub fn serialize<'a, S: Serializer>(value: impl Into<Option<&'a i32>>, out: S) -> Result<S::Ok, S::Error> {
        value.into().filter(|number| **number != 0).and_then(|number| E::try_from(*number).ok()).serialize(out)
    }

    /// For serde's `deserialize_with`.
    pub fn deserialize<'de, D: Deserializer<'de>, F: From<i32>>(reader: D) -> Result<F, D::Error> {
        E::deserialize(reader).map(|value| F::from(value.into()))
    }
}

/// A time: read with `Z` or an offset and up to nine fraction digits, and written in `Z` with three.
pub struct Rfc3339;

impl Rfc3339 {
    /// For serde's `serialize_with`.
    pub fn serialize<'a, S: Serializer>(value: impl Into<Option<&'a Timestamp>>, out: S) -> Result<S::Ok, S::Error> {
        value.into().map(Self::text).serialize(out)
    }

    /// For serde's `deserialize_with`.
    pub fn deserialize<'de, D: Deserializer<'de>, F: From<Timestamp>>(reader: D) -> Result<F, D::Error> {
        Parsed { expected: "an RFC 3339 time like \"2026-01-31T09:30:00.000Z\"", parse: Self::parse }.read(reader)
    }

    fn parse(text: &str) -> Option<Timestamp> {
        let time = OffsetDateTime::parse(text, &well_known::Rfc3339).ok()?;
        // The library also takes any separator, a leap second and a fraction of any length.
        let bytes = text.as_bytes();
        let fraction_digits = bytes[20..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        let is_plain = bytes[10].eq_ignore_ascii_case(&b'T') && bytes[17] != b'6' && fraction_digits <= 9;
        is_plain.then(|| Timestamp { seconds: time.unix_timestamp(), nanos: time.nanosecond().cast_signed() })
    }

    /// A time outside the years 1970 to 9999 is written as the nearest one inside.
    pub fn text(time: &Timestamp) -> String {
        let seconds = time.seconds.max(0).unsigned_abs().min(limits::TIME_S_MAX);
        let ms = time.nanos.clamp(0, 999_999_999).unsigned_abs() / 1_000_000;
        Time(seconds * 1000 + u64::from(ms)).text()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_in_every_offset_and_written_in_utc() {
        for (text, same) in [
            ("2026-01-31T09:30:00Z", "2026-01-31T09:30:00.000Z"),
            ("2026-01-31T09:30:00.1239999Z", "2026-01-31T09:30:00.123Z"),
            ("2026-01-31T00:30:00.5+02:00", "2026-01-30T22:30:00.500Z"),
            ("2026-01-31t23:30:00-01:30", "2026-02-01T01:00:00.000Z"),
            ("1970-01-01T00:00:00z", "1970-01-01T00:00:00.000Z"),
            ("9999-12-31T23:59:59.999999999Z", "9999-12-31T23:59:59.999Z"),
            ("2024-02-29T00:00:00Z", "2024-02-29T00:00:00.000Z"),
        ] {
            assert_eq!(Rfc3339::parse(text).map(|time| Rfc3339::text(&time)).as_deref(), Some(same), "{text}");
        }
    }

    #[test]
    fn what_is_no_plain_rfc_3339_time_is_refused() {
        for text in [
            "",
            "2026-01-31",
            "2026-01-31T09:30:00",
            "2026-01-31 09:30:00Z",
            "2026-01-31T09:30Z",
            "2026-01-31T09:30:00.Z",
            "2026-01-31T09:30:00.1234567890Z",
            "2026-01-31T09:30:00,5Z",
            "2026-02-30T09:30:00Z",
            "2026-13-01T09:30:00Z",
            "2026-01-31T24:00:00Z",
            "2026-01-31T09:30:60Z",
            "2016-12-31T23:59:60Z",
            "2026-01-31T09:30:00+0200",
            "2026-01-31T09:30:00+24:00",
            "2026-01-31T09:30:00+02:60",
            "2026-01-31T09:30:00Zx",
            "+026-01-31T09:30:00Z",
            "12026-01-31T09:30:00Z",
            "2026-01-31T09:30:00\u{e9}Z",
            "1769851800",
        ] {
            assert_eq!(Rfc3339::parse(text), None, "{text}");
        }
    }

    #[test]
    fn every_day_of_some_centuries_is_written_as_it_is() {
        let mut moment = OffsetDateTime::UNIX_EPOCH;
        while moment.year() < 2500 {
            let seconds = moment.unix_timestamp();
            let (year, month, day) = moment.to_calendar_date();
            let expected = format!("{year:04}-{:02}-{day:02}T23:59:59.007Z", u8::from(month));
            let time = Timestamp { seconds: seconds + 86_399, nanos: 7_999_999 };
            assert_eq!(Rfc3339::text(&time), expected);
            moment += time::Duration::DAY;
        }
    }
}
