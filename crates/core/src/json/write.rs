//! A compact JSON serializer.

use super::{Json, parse::plain_length};

pub(super) fn write_value(out: &mut String, value: &Json) {
    match value {
        Json::Null => out.push_str("null"),
        Json::Bool(true) => out.push_str("true"),
        Json::Bool(false) => out.push_str("false"),
        Json::Number(number) => out.push_str(number.as_str()),
        Json::String(string) => write_string(out, string),
        Json::Array(items) => {
            out.push('[');
            for (index, item) in items.iter().enumerate() {
                if index > 0 {
                    out.push(',');
                }
                write_value(out, item);
            }
            out.push(']');
        }
        Json::Object(members) => {
            out.push('{');
            for (index, (name, member)) in members.iter().enumerate() {
                if index > 0 {
                    out.push(',');
                }
                write_string(out, name);
                out.push(':');
                write_value(out, member);
            }
            out.push('}');
        }
    }
}

/// Strings are scanned in blocks of this size until one needs escaping. A base64 body never does.
const BLOCK: usize = 64;

/// Whether any byte must be escaped. It has no early exit, so that the compiler can vectorize it.
fn has_escapes(block: &[u8; BLOCK]) -> bool {
    block.iter().fold(false, |found, byte| found | (*byte < 0x20) | (*byte == b'"') | (*byte == b'\\'))
}

/// Writes a string literal that escapes only the quote, the backslash and U+0000 to U+001F. It uses the short form if
/// there is one, and otherwise `\u00xx` in lower case. Fingerprints depend on exactly this output.
pub(crate) fn write_string(out: &mut String, string: &str) {
    const HEX: [char; 16] = ['0', '1', '2', '3', '4', '5', '6', '7', '8', '9', 'a', 'b', 'c', 'd', 'e', 'f'];
    out.reserve(string.len() + 2);
    out.push('"');
    let mut written = 0;
    let (blocks, _) = string.as_bytes().as_chunks::<BLOCK>();
    let clean = BLOCK * blocks.iter().take_while(|block| !has_escapes(block)).count();
    let clean = clean + plain_length(&string.as_bytes()[clean..]);
    for (at, &byte) in (clean..).zip(&string.as_bytes()[clean..]) {
        let short = match byte {
            b'"' => "\\\"",
            b'\\' => "\\\\",
            0x08 => "\\b",
            b'\t' => "\\t",
            b'\n' => "\\n",
            0x0c => "\\f",
            b'\r' => "\\r",
            0x00..=0x1f => "",
            _ => continue,
        };
        // Only ASCII bytes get here, so both ends of the slice are character boundaries.
        out.push_str(&string[written..at]);
        if short.is_empty() {
            out.push_str("\\u00");
            out.push(HEX[usize::from(byte >> 4)]);
            out.push(HEX[usize::from(byte & 0xf)]);
        } else {
            out.push_str(short);
        }
        written = at + 1;
    }
    out.push_str(&string[written..]);
    out.push('"');
}
