//! Validation of single values of the configuration file.

use std::{ops::RangeInclusive, time::Duration};

use toml::{Spanned, Value};

use crate::protocol::{
    grpc,
    options::{bad_status, choose},
};

/// An optional value and its place in the file.
pub(super) type Setting<T> = Option<Spanned<T>>;

/// An invalid value.
#[derive(Debug)]
pub(super) struct Wrong {
    /// The offset in the file. None: it comes from a flag.
    pub at: Option<usize>,
    pub key: &'static str,
    pub reason: String,
}

pub(super) fn wrong<T>(value: &Spanned<T>, key: &'static str, reason: impl ToString) -> Wrong {
    Wrong { at: Some(value.span().start), key, reason: reason.to_string() }
}

/// Converts a value if it is set.
pub(super) fn parsed<T, U>(
    key: &'static str,
    value: &Setting<T>,
    parse: impl FnOnce(&T) -> Result<U, String>,
) -> Result<Option<U>, Wrong> {
    value.as_ref().map(|value| parse(value.get_ref()).map_err(|reason| wrong(value, key, reason))).transpose()
}

pub(super) fn within<T: TryFrom<u64>>(
    key: &'static str,
    value: &Setting<u64>,
    range: RangeInclusive<u64>,
) -> Result<Option<T>, Wrong> {
    parsed(key, value, |number| {
        let fitting = T::try_from(*number).ok().filter(|_| range.contains(number));
        fitting.ok_or_else(|| format!("must be from {} to {}", range.start(), range.end()))
    })
}

pub(super) fn seconds(key: &'static str, value: &Setting<u64>, most: u64) -> Result<Option<Duration>, Wrong> {
    Ok(within(key, value, 1..=most)?.map(Duration::from_secs))
}

pub(super) fn one_of<T: Copy>(
    key: &'static str,
    value: &Setting<String>,
    choices: &[(&str, T)],
) -> Result<Option<T>, Wrong> {
    parsed(key, value, |word| choose(word, choices))
}

pub(super) fn given<T: Clone>(value: &Setting<T>) -> Option<T> {
    value.clone().map(Spanned::into_inner)
}

/// HTTP statuses, and gRPC statuses by name or number.
pub(super) fn statuses(key: &'static str, list: &Setting<Vec<Value>>) -> Result<Option<Vec<u16>>, Wrong> {
    parsed(key, list, |list| list.iter().map(status).collect())
}

pub(super) fn status(value: &Value) -> Result<u16, String> {
    let number = match value {
        Value::Integer(number) => usize::try_from(*number).ok(),
        Value::String(name) => grpc::NAMES.iter().position(|known| known.eq_ignore_ascii_case(name)),
        _ => None,
    };
    number.and_then(|number| u16::try_from(number).ok()).ok_or_else(|| bad_status(value))
}
