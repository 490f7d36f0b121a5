//! Canonical JSON: every way of writing a value gives the same text, and different values give different texts.

use std::cmp::Ordering;

use super::{
    Error,
    ignore::{Ignore, Selected},
    number::write_number,
};
use crate::{
    json::{Json, write_string},
    limits,
};

/// The canonical text of a value: no white space, members sorted by UTF-16 code units, numbers by value, strings with the
/// fewest escapes and no Unicode normalization.
pub fn canonical(value: &Json) -> Result<String, Error> {
    canonical_without(value, &Ignore::default())
}

/// The canonical text of a value without the parts that `ignore` names. Ignored parts may hold numbers that have no
/// canonical form, but they still count toward the depth limit.
pub fn canonical_without(value: &Json, ignore: &Ignore) -> Result<String, Error> {
    let mut text = String::new();
    pieces(value, ignore, |piece| text.push_str(piece))?;
    Ok(text)
}

/// Streams the canonical text in pieces, because expanded exponents can make it 150 times as long as its source.
pub(super) fn pieces(value: &Json, ignore: &Ignore, mut piece: impl FnMut(&str)) -> Result<(), Error> {
    let mut out = String::new();
    let mut hand_over = |text: &mut String| {
        if text.len() >= limits::CANONICAL_PIECE_BYTES {
            piece(text);
            text.clear();
        }
    };
    write_value(&mut out, value, &ignore.select(), limits::JSON_DEPTH_MAX, &mut hand_over)?;
    piece(&out);
    Ok(())
}

/// Appends the text of a value. `hand_over` is called between items, and may drain `out`.
fn write_value(
    out: &mut String,
    value: &Json,
    ignored: &Selected<'_>,
    depth_left: usize,
    hand_over: &mut impl FnMut(&mut String),
) -> Result<(), Error> {
    match value {
        Json::Null => out.push_str("null"),
        Json::Bool(true) => out.push_str("true"),
        Json::Bool(false) => out.push_str("false"),
        Json::Number(number) => write_number(out, number)?,
        Json::String(string) => write_string(out, string),
        Json::Array(items) => {
            let depth_left = depth_left.checked_sub(1).ok_or(Error::TooDeep)?;
            out.push('[');
            let mut separator = "";
            for (index, item) in items.iter().enumerate() {
                let Some(ignored) = ignored.item(index) else {
                    check_depth(item, depth_left)?;
                    continue;
                };
                out.push_str(separator);
                separator = ",";
                write_value(out, item, &ignored, depth_left, hand_over)?;
                hand_over(out);
            }
            out.push(']');
        }
        Json::Object(members) => {
            let depth_left = depth_left.checked_sub(1).ok_or(Error::TooDeep)?;
            out.push('{');
            let mut separator = "";
            for (name, member) in sorted(members)? {
                let Some(ignored) = ignored.member(name) else {
                    check_depth(member, depth_left)?;
                    continue;
                };
                out.push_str(separator);
                separator = ",";
                write_string(out, name);
                out.push(':');
                write_value(out, member, &ignored, depth_left, hand_over)?;
                hand_over(out);
            }
            out.push('}');
        }
    }
    Ok(())
}

/// The members in canonical order. The parser rejects duplicates, but a value that was built in code may have them.
pub(super) fn sorted(members: &[(String, Json)]) -> Result<Vec<&(String, Json)>, Error> {
    let mut sorted: Vec<&(String, Json)> = members.iter().collect();
    sorted.sort_unstable_by(|(a, _), (b, _)| utf16_order(a, b));
    if sorted.windows(2).any(|pair| pair[0].0 == pair[1].0) {
        return Err(Error::DuplicateMember);
    }
    Ok(sorted)
}

/// Compares two strings by UTF-16 code units, using only their UTF-8 bytes. The two orders differ only between
/// U+E000–U+FFFF (first byte EE or EF) and surrogate pairs (first byte F0–F4), whose code units are lower.
pub(super) fn utf16_order(a: &str, b: &str) -> Ordering {
    let rank = |byte: u8| if matches!(byte, 0xee | 0xef) { byte + 0x10 } else { byte };
    match a.bytes().zip(b.bytes()).find(|(x, y)| x != y) {
        Some((x, y)) => rank(x).cmp(&rank(y)),
        None => a.len().cmp(&b.len()),
    }
}

/// Checks the depth of an ignored part, so that ignoring it doesn't lift the depth limit.
pub(super) fn check_depth(value: &Json, depth_left: usize) -> Result<(), Error> {
    let within = |_| depth_left.checked_sub(1).ok_or(Error::TooDeep);
    match value {
        Json::Array(items) => {
            let depth_left = within(())?;
            items.iter().try_for_each(|item| check_depth(item, depth_left))
        }
        Json::Object(members) => {
            let depth_left = within(())?;
            members.iter().try_for_each(|(_, member)| check_depth(member, depth_left))
        }
        _ => Ok(()),
    }
}
