//! Route normalization: the operation name that every HTTP entry point derives from a request. The name is stored, so
//! it never changes. `conformance/http/vectors` pins it.

use std::fmt::Write;

use percent_encoding::percent_decode;
use sha2::{Digest, Sha256};

use crate::{id::hex, limits::OPERATION_BYTES_MAX};

/// The punctuation that stays unencoded in a path.
const PUNCTUATION: &[u8] = b"-._~!$&'()*+,=:@";
/// An overlong name keeps this many bytes of its path, and `DIGEST_BYTES` of the path's digest.
const SHOWN_BYTES: usize = 60;
const DIGEST_BYTES: usize = 16;

/// The operation name for a request whose route doesn't set one.
pub fn canonical_operation(method: &str, path: &str) -> String {
    fit_operation(&format!("{method} ").to_ascii_uppercase(), &fold(path.as_bytes()))
}

/// Joins `prefix` and `path` into an operation name. A path that is too long or not printable is truncated, and gets a
/// digest.
pub fn fit_operation(prefix: &str, path: &str) -> String {
    let whole = format!("{prefix}{path}");
    if whole.len() <= OPERATION_BYTES_MAX && whole.bytes().all(|byte| (0x20..=0x7e).contains(&byte)) {
        return whole;
    }
    let shown: String = path
        .bytes()
        .take(SHOWN_BYTES)
        .map(|byte| if (0x20..=0x7e).contains(&byte) { char::from(byte) } else { '?' })
        .collect();
    let digest = hex(&Sha256::digest(path)[..DIGEST_BYTES]);
    format!("{prefix}{shown}~{digest}")
}

/// Appends the bytes of a path segment, percent-encoded.
pub fn encode(bytes: impl IntoIterator<Item = u8>, out: &mut String) {
    for byte in bytes {
        if byte.is_ascii_alphanumeric() || PUNCTUATION.contains(&byte) {
            out.push(char::from(byte));
        } else {
            write!(out, "%{byte:02X}").expect("writing to a string does not fail");
        }
    }
}

/// Normalizes a path, so that all spellings that some router treats alike are equal. It names records, so it never
/// changes.
pub fn fold(path: &[u8]) -> String {
    let decoded: Vec<u8> = percent_decode(path).map(|byte| byte.to_ascii_lowercase()).collect();
    let mut segments: Vec<String> = Vec::new();
    for sent in decoded.split(|byte| b"/\\".contains(byte)) {
        let mut segment = String::new();
        encode(sent.iter().copied().take_while(|byte| *byte != b';'), &mut segment);
        match segment.trim_start_matches("%20").trim_end_matches("%20") {
            "" | "." => {}
            ".." => drop(segments.pop()),
            segment => segments.push(segment.to_owned()),
        }
    }
    if let Some(last) = segments.last_mut() {
        last.truncate(last.strip_suffix(".json").unwrap_or(last).len());
    }
    segments.retain(|segment| !segment.is_empty());
    format!(
        "/{}",
        segments.into_iter().map(|segment| fold_id(&segment).unwrap_or(segment)).collect::<Vec<_>>().join("/")
    )
}

/// The canonical form of a segment that is a UUID or an integer.
fn fold_id(id: &str) -> Option<String> {
    if id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Some([&id[..8], &id[8..12], &id[12..16], &id[16..20], &id[20..]].join("-"));
    }
    let unsigned = id.strip_prefix(['+', '-']).unwrap_or(id);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let is_integer = whole.starts_with(|first: char| first.is_ascii_digit())
        && whole.bytes().all(|byte| byte.is_ascii_digit() || byte == b'_')
        && fraction.bytes().all(|byte| byte == b'0');
    is_integer.then(|| match whole.replace('_', "").trim_start_matches('0') {
        "" => "0".to_owned(),
        digits if id.starts_with('-') => format!("-{digits}"),
        digits => digits.to_owned(),
    })
}
