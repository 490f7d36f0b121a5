//! A JSON number that preserves its source text.

use std::fmt;

/// The longest text that is stored inline. With this size a number is no larger than a `String`, and an array of a
/// million zeros is one allocation.
const SHORT_MAX: usize = 22;

/// A number as its exact source text, which always matches the grammar of RFC 8259. Equality compares the text, so `1`
/// and `1.0` differ. [`crate::fingerprint::canonical`] makes them equal.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Number(Text);

/// The variant depends only on the length, so equal texts have equal representations.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Text {
    Short { length: u8, bytes: [u8; SHORT_MAX] },
    Long(Box<str>),
}

impl Number {
    /// Parses a text that is exactly one JSON number.
    pub fn parse(text: &str) -> Option<Number> {
        match super::parse::number_end(text.as_bytes(), 0) {
            Ok(end) if end == text.len() => Some(Number::of_valid(text)),
            _ => None,
        }
    }

    /// Wraps a text that is already known to match the grammar.
    pub(super) fn of_valid(text: &str) -> Number {
        let mut bytes = [0; SHORT_MAX];
        match (bytes.get_mut(..text.len()), u8::try_from(text.len())) {
            (Some(start), Ok(length)) => {
                start.copy_from_slice(text.as_bytes());
                Number(Text::Short { length, bytes })
            }
            _ => Number(Text::Long(text.into())),
        }
    }

    /// The source text.
    pub fn as_str(&self) -> &str {
        match &self.0 {
            Text::Short { length, bytes } => {
                std::str::from_utf8(&bytes[..usize::from(*length)]).expect("only ASCII passes the number grammar")
            }
            Text::Long(text) => text,
        }
    }
}

impl fmt::Debug for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Number({})", self.as_str())
    }
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

macro_rules! from_integer {
    ($($integer:ty),*) => {$(
        impl From<$integer> for Number {
            fn from(value: $integer) -> Number {
                Number::of_valid(&value.to_string())
            }
        }
    )*};
}

from_integer!(u32, i32, u64, i64);
