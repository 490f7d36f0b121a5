//! A typed reader for a JSON object. Fields are taken by name, and any that remain at the end are rejected as unknown.

use std::borrow::Cow;

use super::Json;
use crate::limits;

/// A field that is missing, of the wrong type, or unknown. The message gives its path and what is required. It never
/// quotes the input, except for an unknown field's name if that is short and looks like an identifier.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FieldError {
    /// A required field is absent or null.
    #[error("{path}: {expected} is required")]
    Missing {
        /// The field.
        path: String,
        /// A description of what is required.
        expected: Cow<'static, str>,
    },
    /// A field has the wrong type or an invalid value.
    #[error("{path}: {expected} is required, not {found}")]
    Unfit {
        /// The field.
        path: String,
        /// A description of what is required.
        expected: Cow<'static, str>,
        /// The kind of value that it has.
        found: &'static str,
    },
    /// A field that this object doesn't have.
    #[error("{path}: unknown field; {advice}")]
    Unknown {
        /// The field.
        path: String,
        /// What to do about it.
        advice: String,
    },
    /// More members than any object of the API has fields.
    #[error("{path}: more than {max} members; send only the documented fields", max = limits::JSON_FIELDS_MAX)]
    TooMany {
        /// The object.
        path: String,
    },
}

/// The fields of one object that weren't taken yet. A field that is `null` counts as absent everywhere.
///
/// ```
/// use semel_core::json::{Fields, Json};
///
/// let body = Json::parse(br#"{"record":{"key":"k-1"},"lease_ms":30000}"#)?;
/// let mut fields = Fields::new(body)?;
/// let mut record = fields.object("record")?;
/// assert_eq!(record.string("key")?, "k-1");
/// record.finish()?;
/// assert_eq!(fields.opt_u32("lease_ms")?, Some(30_000));
/// fields.finish()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Fields {
    /// Where the object is, such as `items[2].record`; empty for the whole body.
    path: String,
    members: Vec<(String, Json)>,
    /// A bit for each member that was taken; there are at most 64.
    taken: u64,
    /// Every name that was asked for, to suggest one for a misspelt field.
    known: Vec<&'static str>,
}

impl Fields {
    /// The fields of a whole body.
    pub fn new(body: Json) -> Result<Fields, FieldError> {
        Fields::at(String::new(), body)
    }

    /// The fields of an object at `path` in the body, such as an item of an array.
    pub fn at(path: String, value: Json) -> Result<Fields, FieldError> {
        let shown = if path.is_empty() { "the body" } else { &path };
        match value {
            Json::Object(members) if members.len() > limits::JSON_FIELDS_MAX => {
                Err(FieldError::TooMany { path: shown.to_owned() })
            }
            Json::Object(members) => Ok(Fields { path, members, taken: 0, known: Vec::with_capacity(32) }),
            Json::Null => Err(FieldError::Missing { path: shown.to_owned(), expected: OBJECT.into() }),
            other => {
                let found = other.kind_name();
                Err(FieldError::Unfit { path: shown.to_owned(), expected: OBJECT.into(), found })
            }
        }
    }

    /// A value of any type, or `None` if the field is absent. Unlike in the other methods, `null` counts as a value.
    pub fn opt_value(&mut self, name: &'static str) -> Option<Json> {
        // Fast path for absent optional fields: once every member is taken, none can match or need a hint.
        if self.taken.count_ones() as usize == self.members.len() {
            return None;
        }
        self.known.push(name);
        let index = self.members.iter().position(|(own, _)| own == name)?;
        let bit = 1 << index;
        if self.taken & bit != 0 {
            return None;
        }
        self.taken |= bit;
        Some(std::mem::replace(&mut self.members[index].1, Json::Null))
    }

    /// A string of at least one character.
    pub fn string(&mut self, name: &'static str) -> Result<String, FieldError> {
        self.opt_string(name)?.ok_or_else(|| self.missing(name, STRING))
    }

    /// A string of at least one character, or absent.
    pub fn opt_string(&mut self, name: &'static str) -> Result<Option<String>, FieldError> {
        match self.opt_string_or_empty(name)? {
            Some(empty) if empty.is_empty() => Err(self.unfit(name, STRING, "an empty one")),
            string => Ok(string),
        }
    }

    /// A string, which may be empty, or absent. Where an empty string means absent, filter it out.
    pub fn opt_string_or_empty(&mut self, name: &'static str) -> Result<Option<String>, FieldError> {
        match self.take(name) {
            None => Ok(None),
            Some(Json::String(string)) => Ok(Some(string)),
            Some(other) => Err(self.unfit(name, STRING, other.kind_name())),
        }
    }

    /// `true` or `false`.
    pub fn opt_bool(&mut self, name: &'static str) -> Result<Option<bool>, FieldError> {
        match self.take(name) {
            None => Ok(None),
            Some(Json::Bool(value)) => Ok(Some(value)),
            Some(other) => Err(self.unfit(name, "true or false", other.kind_name())),
        }
    }

    /// An integer, written as digits alone: no sign, fraction, exponent or quotes.
    pub fn u32(&mut self, name: &'static str) -> Result<u32, FieldError> {
        self.opt_u32(name)?.ok_or_else(|| self.missing(name, U32))
    }

    /// Like [`Fields::u32`], or absent.
    pub fn opt_u32(&mut self, name: &'static str) -> Result<Option<u32>, FieldError> {
        match self.take(name) {
            None => Ok(None),
            Some(Json::Number(number)) => {
                number.as_str().parse().map(Some).map_err(|_| self.unfit(name, U32, "that number"))
            }
            Some(other) => Err(self.unfit(name, U32, other.kind_name())),
        }
    }

    /// A 64-bit number as a decimal string `0|[1-9][0-9]*`. A JSON number is refused: many writers round it.
    pub fn u64_text(&mut self, name: &'static str) -> Result<u64, FieldError> {
        self.opt_u64_text(name)?.ok_or_else(|| self.missing(name, U64))
    }

    /// Like [`Fields::u64_text`], or absent.
    pub fn opt_u64_text(&mut self, name: &'static str) -> Result<Option<u64>, FieldError> {
        match self.take(name) {
            None => Ok(None),
            Some(Json::String(text)) => match parse_u64(&text) {
                Some(value) => Ok(Some(value)),
                None => Err(self.unfit(name, U64, "that string")),
            },
            Some(other) => Err(self.unfit(name, U64, other.kind_name())),
        }
    }

    /// The fields of a nested object.
    pub fn object(&mut self, name: &'static str) -> Result<Fields, FieldError> {
        self.opt_object(name)?.ok_or_else(|| self.missing(name, OBJECT))
    }

    /// Like [`Fields::object`], or absent.
    pub fn opt_object(&mut self, name: &'static str) -> Result<Option<Fields>, FieldError> {
        match self.take(name) {
            None => Ok(None),
            Some(value) => Fields::at(self.path_of(name), value).map(Some),
        }
    }

    /// The items of an array.
    pub fn opt_array(&mut self, name: &'static str) -> Result<Option<Vec<Json>>, FieldError> {
        match self.take(name) {
            None => Ok(None),
            Some(Json::Array(items)) => Ok(Some(items)),
            Some(other) => Err(self.unfit(name, "an array", other.kind_name())),
        }
    }

    /// The fields of each object of an array.
    pub fn opt_objects(&mut self, name: &'static str) -> Result<Option<Vec<Fields>>, FieldError> {
        let Some(items) = self.opt_array(name)? else { return Ok(None) };
        // Limit the count, because three bytes of text (`{},`) become hundreds of bytes of memory.
        if items.len() > limits::MESSAGE_ALL_FIELDS_MAX {
            return Err(self.unfit(name, "a shorter array", "so many items"));
        }
        let path = self.path_of(name);
        let objects = items.into_iter().enumerate().map(|(index, item)| Fields::at(format!("{path}[{index}]"), item));
        objects.collect::<Result<_, _>>().map(Some)
    }

    /// Fails on the first member that wasn't taken.
    pub fn finish(self) -> Result<(), FieldError> {
        let unknown = (0..self.members.len()).find(|index| self.taken & (1 << index) == 0);
        match unknown {
            None => Ok(()),
            Some(index) => {
                let (name, advice) = unknown_field(&self.members[index].0, &self.known);
                Err(FieldError::Unknown { path: self.path_of(&name), advice })
            }
        }
    }

    /// Returns the members that weren't taken, instead of [`Fields::finish`]. Use it if a member's name selects a
    /// variant.
    pub fn into_rest(self) -> Vec<(String, Json)> {
        let taken = self.taken;
        let rest = self.members.into_iter().enumerate().filter(|(index, _)| taken & (1 << index) == 0);
        rest.map(|(_, member)| member).collect()
    }

    /// Builds the error for a field that has the right type, but breaks a rule that only the caller knows.
    pub fn unfit(&self, name: &str, expected: impl Into<Cow<'static, str>>, found: &'static str) -> FieldError {
        FieldError::Unfit { path: self.path_of(name), expected: expected.into(), found }
    }

    /// Builds the error for a missing field.
    pub fn missing(&self, name: &str, expected: impl Into<Cow<'static, str>>) -> FieldError {
        FieldError::Missing { path: self.path_of(name), expected: expected.into() }
    }

    /// The path of the field `name`, such as `record.key`.
    pub fn path_of(&self, name: &str) -> String {
        if self.path.is_empty() { name.to_owned() } else { format!("{}.{name}", self.path) }
    }

    fn take(&mut self, name: &'static str) -> Option<Json> {
        self.opt_value(name).filter(|value| !matches!(value, Json::Null))
    }
}

/// The name of an unknown field in a form that is safe to show, and advice about it.
#[doc(hidden)]
pub fn unknown_field(name: &str, known: &[&str]) -> (String, String) {
    let advice = nearest(name, known).map_or_else(|| "remove it".to_owned(), |known| format!("did you mean {known}?"));
    (shown_name(name), advice)
}

/// The known name that `unknown` was most likely meant to be.
fn nearest<'a>(unknown: &str, known: &[&'a str]) -> Option<&'a str> {
    if unknown.len() > limits::JSON_HINT_NAME_BYTES_MAX {
        return None;
    }
    let plain = |name: &str| name.replace(['_', '-'], "").to_ascii_lowercase();
    let wanted = plain(unknown);
    let distances = known.iter().map(|&known| (distance(&wanted, &plain(known)), known));
    // Allow two typos, but fewer in a short name, where two edits make a different word.
    let near = distances.filter(|(far, known)| *far <= 2 && *far * 3 <= known.len());
    near.min_by_key(|(far, _)| *far).map(|(_, known)| known)
}

const STRING: &str = "a string";
const OBJECT: &str = "an object";
const U32: &str = "an integer from 0 to 4294967295, without sign, fraction, exponent or quotes,";
const U64: &str =
    "a decimal number in quotes, like \"42\", from 0 to 18446744073709551615, without sign or leading zero,";

/// A decimal number `0|[1-9][0-9]*` of 64 bits.
fn parse_u64(text: &str) -> Option<u64> {
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    let leading_zero = text.len() > 1 && text.starts_with('0');
    if digits && !leading_zero { text.parse().ok() } else { None }
}

/// An unknown name if it is safe to show, or else a placeholder. It is untrusted input.
fn shown_name(name: &str) -> String {
    let plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'-');
    if plain && !name.is_empty() && name.len() <= limits::JSON_HINT_NAME_BYTES_MAX {
        name.to_owned()
    } else {
        "(a name that isn't shown)".to_owned()
    }
}

/// The Levenshtein distance in bytes. Both inputs are short, so quadratic time is fine.
fn distance(a: &str, b: &str) -> usize {
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.bytes().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.bytes().enumerate() {
            let replaced = diagonal + usize::from(x != y);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[b.len()]
}
