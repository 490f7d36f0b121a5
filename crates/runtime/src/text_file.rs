//! Error messages for text files that people edit: wrong encodings, and characters that only look like ASCII.

use std::{fs, io, iter, path::Path};

use encoding_rs::UTF_8;
use semel_core::text_position::line_and_column;
use toml_parser::{
    Source,
    lexer::{Token, TokenKind},
};

/// Reads a UTF-8 file.
///
/// # Errors
/// The I/O error, or `InvalidData` with the line and the encoding.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    decode(&fs::read(path)?).map(str::to_owned).map_err(invalid)
}

/// Reads a file of tokens: see [`decode_tokens`].
///
/// # Errors
/// As [`read`].
pub fn read_tokens(path: impl AsRef<Path>) -> io::Result<String> {
    decode_tokens(&fs::read(path)?)
}

/// Decodes UTF-8, or the encoding that a byte order mark names: PowerShell saves a command's output as UTF-16.
///
/// # Errors
/// `InvalidData` with the line and the encoding.
pub fn decode_tokens(bytes: &[u8]) -> io::Result<String> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    decode(if is_malformed { bytes } else { text.as_bytes() }).map(str::to_owned).map_err(invalid)
}

fn invalid((line, reason): (usize, &str)) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("line {line}: {reason}"))
}

/// Checks that a file's contents are UTF-8.
///
/// # Errors
/// The line and the reason, which never quotes the file.
pub fn decode(bytes: &[u8]) -> Result<&str, (usize, &'static str)> {
    if let [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [(1..), 0, (1..), 0, ..] | [0, (1..), 0, (1..), ..] = bytes {
        return Err((1, "the encoding is UTF-16; save the file as UTF-8"));
    }
    str::from_utf8(bytes)
        .map_err(|error| (line_and_column(bytes, error.valid_up_to()).0, "not valid UTF-8; save the file as UTF-8"))
}

/// The cause of a TOML error on one line. A wrong value is named by its key.
pub fn toml_reason(text: &str, error: &toml::de::Error) -> String {
    let at = text.floor_char_boundary(error.span().map_or(0, |span| span.start));
    let message = error.message().replace('\n', " ");
    if toml::de::DeTable::parse(text).is_err() {
        return lookalike_in_syntax(text, at).map_or(message, str::to_owned);
    }
    let mut line = tokens(text, at).filter(|(token, _)| token.kind() != TokenKind::Whitespace).peekable();
    let is_key = |(token, _): &(Token, _)| matches!(token.kind(), TokenKind::Atom | TokenKind::Dot);
    let key: String = iter::from_fn(|| line.next_if(is_key)).map(|(_, part)| part).collect();
    match line.next() {
        Some((token, _)) if token.kind() == TokenKind::Equals && token.span().end() <= at => {
            format!("{message} for `{key}`")
        }
        _ => message,
    }
}

/// Describes a lookalike character outside the strings and the comment of the TOML line at this offset.
pub fn lookalike_in_syntax(text: &str, offset: usize) -> Option<&'static str> {
    tokens(text, offset)
        .filter(|(token, _)| token.kind().encoding().is_none())
        .flat_map(|(_, own)| own.chars())
        .find_map(lookalike)
}

/// Describes a lookalike character in the strings of the TOML line at this offset.
pub fn lookalike_in_value(text: &str, offset: usize) -> Option<&'static str> {
    tokens(text, offset)
        .filter(|(token, _)| token.kind().encoding().is_some())
        .flat_map(|(_, own)| own.chars())
        .find_map(lookalike)
}

/// Describes a character that word processors and web pages put in place of an ASCII one.
pub fn lookalike(c: char) -> Option<&'static str> {
    match c {
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => {
            Some("the line has an invisible character, such as a zero-width space: type it again")
        }
        '\u{2018}'..='\u{201f}' => Some("the line has typographic quotes: use straight ones"),
        '\u{2010}'..='\u{2015}' | '\u{2212}' => Some("the line has a typographic dash: use a hyphen"),
        _ if c.is_whitespace() && !c.is_ascii() => {
            Some("the line has a no-break or other Unicode space: use a plain one")
        }
        _ => None,
    }
}

/// The tokens of the TOML line at this offset, up to its comment, each with its text.
fn tokens(text: &str, offset: usize) -> impl Iterator<Item = (Token, &str)> {
    let line = text[..text.floor_char_boundary(offset)].rfind('\n').map_or(0, |newline| newline + 1);
    let tokens = Source::new(text).lex().skip_while(move |token| token.span().end() <= line);
    let tokens = tokens.take_while(|token| !matches!(token.kind(), TokenKind::Comment | TokenKind::Newline));
    tokens.map(|token| (token, &text[token.span().start()..token.span().end()]))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_lookalike_is_found_on_its_side_of_the_quotes_and_not_in_a_comment() {
        for (text, in_syntax, in_value) in [
            ("\u{feff}a = 1 # \u{a0}", false, false),
            ("a =\u{a0}1", true, false),
            ("a = \"\\\"#\u{a0}\"", false, true),
            ("a = '''\nit\u{2019}s'''", false, true),
            ("a = \u{201c}b\u{201d}\nc = 1", false, false),
        ] {
            let found = [lookalike_in_syntax, lookalike_in_value].map(|find| find(text, text.len()).is_some());
            assert_eq!(found, [in_syntax, in_value], "{text}");
        }
    }

    #[test]
    fn a_wrong_value_is_named_by_its_key() {
        let reason = |text| toml_reason(text, &toml::from_str::<BTreeMap<String, u8>>(text).unwrap_err());
        assert!(reason("a = 1\n  max-size = true").ends_with(" for `max-size`"));
        assert!(!reason("[a]").contains(" for "));
    }
}
