//! Keeps large JSON bodies cheap to parse. A parsed tree can take 60 times the size of its text, so the `request` of a
//! claim stays text, which is all that fingerprinting needs, and the rest of the body has a limit on its values.

use std::borrow::Cow;

use bytes::Bytes;
use semel_core::{
    limits::{MESSAGE_ALL_FIELDS_MAX, PARSED_FREELY_BYTES_MAX},
    refusal::Refusal,
};

/// Nesting depth of a claim's members in a single claim and in a batch, and of a batch item's members.
const CLAIM_DEPTH: usize = 1;
const BATCH_CLAIM_DEPTH: usize = 4;
const ITEM_DEPTH: usize = 3;

/// A request body with its claims' `request` arrays and objects taken out.
pub(super) struct Envelope<'a> {
    /// The body as it was sent.
    pub(super) body: &'a [u8],
    /// The body with the contents of those values replaced by spaces, so that error offsets stay right.
    pub(super) text: Cow<'a, [u8]>,
    /// The values, not yet validated, each with its index in the batch (`None` in a single claim).
    requests: Vec<(Option<usize>, &'a [u8])>,
}

impl<'a> Envelope<'a> {
    /// Leaves small bodies as they are. Syntax errors are left for the parser to report.
    pub(super) fn split(body: &'a [u8]) -> Result<Self, Refusal> {
        let mut envelope = Self { body, text: Cow::Borrowed(body), requests: Vec::new() };
        if body.len() <= PARSED_FREELY_BYTES_MAX {
            return Ok(envelope);
        }
        let (mut depth, mut items, mut values) = (0_usize, 0_usize, 0);
        let (mut tokens, mut follows_name) = (tokens(body), false);
        while let Some((start, token)) = tokens.next() {
            match token {
                b"[" | b"{" if follows_name && [CLAIM_DEPTH, BATCH_CLAIM_DEPTH].contains(&depth) => {
                    let end = closing_bracket(&mut tokens).unwrap_or(body.len());
                    envelope.text.to_mut()[start + 1..end].fill(b' ');
                    let item = items.checked_sub(1).filter(|_| depth == BATCH_CLAIM_DEPTH);
                    envelope.requests.extend(body.get(start..=end).map(|request| (item, request)));
                }
                b"[" | b"{" => {
                    depth += 1;
                    items += usize::from(depth == ITEM_DEPTH);
                }
                b"]" | b"}" => depth = depth.saturating_sub(1),
                _ => {}
            }
            follows_name = token == br#""request""#;
            values += usize::from(matches!(token, b"[" | b"{" | b","));
            if values > MESSAGE_ALL_FIELDS_MAX {
                let max = MESSAGE_ALL_FIELDS_MAX;
                return Err(Refusal::invalid(format!(
                    "the body has more than {max} values outside `request`; send fewer"
                )));
            }
        }
        Ok(envelope)
    }

    /// Puts the original text back into a claim that was read from [`text`](Self::text).
    pub(super) fn restore(&self, item: Option<usize>, request: &mut Option<Bytes>) {
        if let Some((_, text)) = self.requests.iter().find(|(index, _)| *index == item) {
            *request = Some(Bytes::copy_from_slice(text));
        }
    }
}

/// The strings, brackets and commas of a JSON text, with their offsets.
pub(super) fn tokens(text: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let mut at = 0;
    std::iter::from_fn(move || {
        while !matches!(text.get(at)?, b'"' | b'[' | b']' | b'{' | b'}' | b',') {
            at += 1;
        }
        let start = at;
        if text[start] == b'"' {
            at += 1;
            while *text.get(at)? != b'"' {
                at += if text[at] == b'\\' { 2 } else { 1 };
            }
        }
        at += 1;
        Some((start, &text[start..at]))
    })
}

/// The offset of the bracket that closes the array or object just opened.
fn closing_bracket<'a>(tokens: impl Iterator<Item = (usize, &'a [u8])>) -> Option<usize> {
    let mut depth = 0_usize;
    for (at, token) in tokens {
        match token {
            b"[" | b"{" => depth += 1,
            b"]" | b"}" if depth == 0 => return Some(at),
            b"]" | b"}" => depth -= 1,
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{
        http::read,
        service::request::{ClaimRequest, Command},
    };

    /// JSON that looks like the envelope, with brackets and quotes inside strings.
    fn value() -> impl Strategy<Value = String> {
        r#"[0-9]|null|"request"|"(\\"|\\\\|[\[\]{},a]){0,4}""#.prop_recursive(5, 16, 3, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..3).prop_map(|items| format!("[{}]", items.join(","))),
                inner.prop_map(|value| format!(r#"{{"request":{value}}}"#)),
            ]
        })
    }

    fn claim(request: &str) -> String {
        format!(r#"{{"record":{{"operation":"request","key":"k"}},"request" : {request},"ignore":["/9"]}}"#)
    }

    fn read_claim(body: &str) -> Option<ClaimRequest> {
        read::claim(body.as_bytes()).ok()
    }

    fn padded(body: &str) -> String {
        body.to_owned() + &" ".repeat(PARSED_FREELY_BYTES_MAX)
    }

    proptest! {
        #[test]
        fn a_large_claim_reads_like_a_small_one(request in prop_oneof![value(), r#"[\[\]{}",:\\1]{0,8}"#]) {
            prop_assert_eq!(read_claim(&padded(&claim(&request))), read_claim(&claim(&request)));
        }

        #[test]
        fn each_item_of_a_large_batch_keeps_its_request(requests in prop::collection::vec(value(), 1..5)) {
            let items: Vec<_> = requests.iter().map(|request| format!(r#"{{"claim":{}}}"#, claim(request))).collect();
            let body = padded(&format!(r#"{{"items":[{{"get":[[]]}},{}]}}"#, items.join(",")));
            let items = semel_fuzz::finished(read::batch(body.as_bytes())).unwrap();
            for (item, request) in items.into_iter().skip(1).zip(&requests) {
                let alone = Command::Claim(read_claim(&claim(request)).unwrap().into());
                prop_assert_eq!(item.and_then(Command::try_from), Ok(alone));
            }
        }
    }

    #[test]
    fn only_a_request_may_have_very_many_values() {
        let zeros = format!("[{}0]", "0,".repeat(MESSAGE_ALL_FIELDS_MAX));
        assert!(read_claim(&claim(&zeros)).is_some());
        let refusal = read::claim(format!(r#"{{"labels":{zeros}}}"#).as_bytes()).unwrap_err();
        assert!(refusal.detail.contains(&MESSAGE_ALL_FIELDS_MAX.to_string()), "{refusal}");
    }
}
