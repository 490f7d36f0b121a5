//! Reads a file in a code page such as GBK. Bytes alone don't show which one it is, but the headings and values that
//! the user has named do: the file has them only in the right encoding.

use std::collections::BTreeSet;

use encoding_rs::Encoding;

use super::cell;

/// How much of a file is searched for the names.
const SAMPLE_BYTES_MAX: usize = 256 << 10;
/// Labels of the WHATWG Encoding Standard. GBK is a subset of gb18030.
const ENCODINGS: &str = "gb18030 big5 shift_jis euc-jp euc-kr windows-874 windows-1250 windows-1251 windows-1252 \
    windows-1253 windows-1254 windows-1255 windows-1256 windows-1257 windows-1258 iso-8859-2 iso-8859-5 iso-8859-6 \
    iso-8859-7 iso-8859-8 iso-8859-13 iso-8859-15 koi8-r koi8-u ibm866 macintosh";

/// Decodes a file that is not valid UTF-8. What stays in doubt becomes U+FFFD, which no cell that matters may have.
pub(super) fn decode(bytes: &[u8], names: &[&str]) -> String {
    let encodings = possible_encodings(&bytes[..bytes.len().min(SAMPLE_BYTES_MAX)], names);
    match encodings[..] {
        [encoding] => encoding.decode_without_bom_handling(bytes).0.into_owned(),
        [_, ..] if encodings.iter().all(|encoding| encoding.is_single_byte()) => {
            let agreed = Vec::from_iter((0..=u8::MAX).map(|byte| agreed_character(byte, &encodings)));
            bytes.iter().map(|byte| agreed[usize::from(*byte)]).collect()
        }
        _ => String::from_utf8_lossy(bytes).into_owned(),
    }
}

/// The encodings in which the sample has the most names. There are none if it is UTF-8 with some stray bytes.
fn possible_encodings(sample: &[u8], names: &[&str]) -> Vec<&'static Encoding> {
    let names: BTreeSet<_> = names.iter().flat_map(|name| telling_words(name)).collect();
    let count = |encoding: &'static Encoding| {
        let text = encoding.decode_without_bom_handling(sample).0;
        telling_words(&text).filter(|word| names.contains(word)).collect::<BTreeSet<_>>().len()
    };
    if names.is_empty() || count(encoding_rs::UTF_8) > 0 {
        return Vec::new();
    }
    let all = ENCODINGS.split(' ').map(|label| Encoding::for_label(label.as_bytes()).expect("a standard label"));
    let counts = Vec::from_iter(all.map(|encoding| (encoding, count(encoding))));
    let most = counts.iter().map(|(_, count)| *count).max().filter(|most| *most > 0);
    counts.into_iter().filter(|(_, count)| Some(*count) == most).map(|(encoding, _)| encoding).collect()
}

/// The cells whose spelling depends on the encoding, as [`cell::word`] writes them.
fn telling_words(text: &str) -> impl Iterator<Item = String> {
    let cells = text.split([',', ';', '|', '\t', '\r', '\n']).filter(|cell| !cell.is_ascii());
    cells.map(cell::word).filter(|word| !word.is_ascii())
}

fn agreed_character(byte: u8, encodings: &[&'static Encoding]) -> char {
    let mut all = encodings.iter().map(|encoding| encoding.decode_without_bom_handling(&[byte]).0.chars().next());
    let first = all.next().flatten();
    first.filter(|_| all.all(|other| other == first)).unwrap_or(char::REPLACEMENT_CHARACTER)
}
