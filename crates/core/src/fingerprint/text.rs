//! Canonicalizes JSON text without building a tree, which can take 60 times the size of the text.

use std::ops::Range;

use super::{
    Error,
    canonical::utf16_order,
    ignore::{Ignore, Selected},
    number::write_number,
};
use crate::{
    json::{Json, Parser, write_string},
    limits,
};

/// The canonical text may be twice as long as its source, plus this: `1e1000` stands for 1,001 digits.
pub(super) const EXPANSION_BYTES_MAX: usize = 256 << 10;

/// Offsets are 32 bits wide, to keep [`Member`] small.
const CANONICAL_BYTES_MAX: usize = 1 << 30;

/// The canonical text of `source`, without the parts that `ignore` names.
pub(super) fn canonical_text(source: &[u8], ignore: &Ignore) -> Result<String, Error> {
    if source.len() > CANONICAL_BYTES_MAX {
        return Err(Error::TooLarge);
    }
    let mut writer = Writer {
        parser: Parser::start(source, limits::JSON_DEPTH_MAX)?,
        out: String::with_capacity(source.len()),
        out_max: CANONICAL_BYTES_MAX.min(2 * source.len() + EXPANSION_BYTES_MAX),
    };
    writer.value(Some(&ignore.select()))?;
    writer.parser.finish()?;
    Ok(writer.out)
}

struct Writer<'a> {
    parser: Parser<'a>,
    out: String,
    out_max: usize,
}

/// A member of an object that is being read.
struct Member {
    /// The range of its unescaped name in the buffer of the object's names.
    name: Range<u32>,
    /// `"name":value,` in the output; empty if it is ignored.
    text: Range<u32>,
}

impl Writer<'_> {
    /// Reads one value. If `kept` is `None`, the value is ignored: it is validated but not written.
    fn value(&mut self, kept: Option<&Selected<'_>>) -> Result<(), Error> {
        match self.parser.peek() {
            Some(b'[') => self.array(kept)?,
            Some(b'{') => self.object(kept)?,
            _ => match self.parser.value()? {
                _ if kept.is_none() => {}
                Json::Number(number) => write_number(&mut self.out, &number)?,
                other => self.out = other.to_text_in(std::mem::take(&mut self.out)),
            },
        }
        if self.out.len() > self.out_max { Err(Error::TooLarge) } else { Ok(()) }
    }

    fn array(&mut self, kept: Option<&Selected<'_>>) -> Result<(), Error> {
        self.out.extend(kept.map(|_| '['));
        let mut index = 0;
        while self.parser.has_entry(index, b']')? {
            let item = kept.and_then(|kept| kept.item(index));
            self.value(item.as_ref())?;
            self.out.extend(item.map(|_| ','));
            index += 1;
        }
        if kept.is_some() {
            self.close(']');
        }
        Ok(())
    }

    fn object(&mut self, kept: Option<&Selected<'_>>) -> Result<(), Error> {
        self.out.extend(kept.map(|_| '{'));
        let start = self.out.len();
        let (mut names, mut members) = (String::new(), Vec::new());
        while self.parser.has_entry(members.len(), b'}')? {
            let (name, name_at, text_at) = (self.parser.name()?, end(&names), end(&self.out));
            names.push_str(&name);
            let member = kept.and_then(|kept| kept.member(&name));
            if member.is_some() {
                write_string(&mut self.out, &name);
                self.out.push(':');
            }
            self.value(member.as_ref())?;
            self.out.extend(member.map(|_| ','));
            members.push(Member { name: name_at..end(&names), text: text_at..end(&self.out) });
        }
        let order = |a: &Member, b: &Member| utf16_order(slice(&names, &a.name), slice(&names, &b.name));
        if !members.is_sorted_by(|a, b| order(a, b).is_lt()) {
            members.sort_unstable_by(order);
            if members.windows(2).any(|pair| order(&pair[0], &pair[1]).is_eq()) {
                return Err(Error::DuplicateMember);
            }
            let mut sorted = String::with_capacity(self.out.len() - start);
            sorted.extend(members.iter().map(|member| slice(&self.out, &member.text)));
            self.out.truncate(start);
            self.out.push_str(&sorted);
        }
        if kept.is_some() {
            self.close('}');
        }
        Ok(())
    }

    /// Writes the closing bracket over the comma after the last entry.
    fn close(&mut self, bracket: char) {
        if self.out.ends_with(',') {
            self.out.pop();
        }
        self.out.push(bracket);
    }
}

fn end(text: &str) -> u32 {
    u32::try_from(text.len()).expect("the source and the output are bounded")
}

fn slice<'a>(text: &'a str, range: &Range<u32>) -> &'a str {
    &text[range.start as usize..range.end as usize]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::fingerprint::canonical_without;

    /// Texts with few distinct names, so that duplicates and ignored parts are common.
    fn texts() -> impl Strategy<Value = String> {
        let leaf = r#"null|true|-?[0-9](\.[05])?(e[0-9]{1,2})?|1e2000|"(,|é|\\n|\\u0061)?""#;
        let name = "\"(a|b|c|0|\\\\u0061|\\\\n|\u{ffff}|\u{10000}|)\" ?: ?";
        leaf.prop_recursive(4, 30, 4, move |inner| {
            let member = (name, inner.clone()).prop_map(|(name, value)| name + &value);
            prop_oneof![
                prop::collection::vec(inner, 0..4).prop_map(|items| format!("[ {}]", items.join(" , "))),
                prop::collection::vec(member, 0..4).prop_map(|members| format!("{{{} }}", members.join(","))),
            ]
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]
        #[test]
        fn text_and_tree_agree_also_on_damaged_input(
            text in texts(),
            pointers in prop::collection::vec("(/[ab01]){1,2}", 0..3),
            removed in any::<Option<prop::sample::Index>>(),
        ) {
            let (mut text, ignore) = (text.into_bytes(), Ignore::new(pointers).unwrap());
            if let Some(at) = removed {
                text.remove(at.index(text.len()));
            }
            let by_tree = Json::parse(&text).ok().and_then(|tree| canonical_without(&tree, &ignore).ok());
            prop_assert_eq!(canonical_text(&text, &ignore).ok(), by_tree);
        }
    }

    #[test]
    fn exponents_and_depth_are_bounded() {
        let of = |text: String| canonical_text(text.as_bytes(), &Ignore::default());
        let numbers = |count| of(format!("[{}0]", "1e1000,".repeat(count)));
        assert_eq!(numbers(200).unwrap().len(), 200 * 1002 + 3);
        assert_eq!(numbers(300), Err(Error::TooLarge));
        let nested = |depth| of("[".repeat(depth) + &"]".repeat(depth));
        assert!(nested(limits::JSON_DEPTH_MAX).is_ok() && nested(limits::JSON_DEPTH_MAX + 1).is_err());
    }
}
