//! Hands strictly parsed JSON to serde's derives.
//!
//! serde_json's reader would accept an array for a message and a repeated name in a map. Its errors also quote values,
//! which may be card numbers and would end up in logs.

use std::{fmt, vec};

use semel_core::{
    json::{Json, unknown_field},
    refusal::Refusal,
};
use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, Expected, IntoDeserializer, Unexpected, Visitor,
};

/// The member that holds any JSON value, even null. It goes on as text, so that both APIs hash it in one way.
const ANY_VALUE: (&str, &str) = ("ClaimRequest", "request");

/// Reads a message from an object. A member that is null counts as absent.
///
/// # Errors
/// The first member that is unknown or doesn't fit its field.
pub fn read<T: DeserializeOwned>(json: Json) -> Result<T, Error> {
    read_beside(json, &[])
}

/// Like [`read`], for an object from which the caller has taken the members `taken`. A hint may name those too.
pub fn read_beside<T: DeserializeOwned>(json: Json, taken: Names) -> Result<T, Error> {
    T::deserialize(Reader { json, taken })
}

type Names = &'static [&'static str];

/// What is wrong with a value, and where. It never holds the value.
#[derive(Debug)]
pub struct Error {
    path: String,
    problem: String,
}

impl Error {
    /// The same error, as seen from the array or object that has the value at `step`, such as `record` or `[2]`.
    #[must_use]
    pub fn at(mut self, step: &str) -> Self {
        let dot = if self.path.is_empty() || self.path.starts_with('[') { "" } else { "." };
        self.path = format!("{step}{dot}{}", self.path);
        self
    }

    fn unfit(expected: impl fmt::Display, found: impl fmt::Display) -> Self {
        de::Error::custom(format_args!("{expected} is required, not {found}"))
    }
}

impl de::Error for Error {
    fn custom<T: fmt::Display>(problem: T) -> Self {
        Self { path: String::new(), problem: problem.to_string() }
    }

    fn invalid_value(found: Unexpected, expected: &dyn Expected) -> Self {
        Self::unfit(expected, if let Unexpected::Other(kind) = found { kind } else { "that value" })
    }

    fn invalid_type(found: Unexpected, expected: &dyn Expected) -> Self {
        Self::invalid_value(found, expected)
    }

    fn missing_field(name: &'static str) -> Self {
        Self::custom("a value is required").at(name)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        write!(out, "{}: {}", if self.path.is_empty() { "the body" } else { &self.path }, self.problem)
    }
}

impl std::error::Error for Error {}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self::invalid(error.to_string())
    }
}

struct Reader {
    json: Json,
    taken: Names,
}

impl Reader {
    fn new(json: Json) -> Self {
        Self { json, taken: &[] }
    }

    /// Parsing the number's own text refuses a fraction and an exponent.
    fn integer<T: std::str::FromStr>(self, expected: &str) -> Result<T, Error> {
        match self.json {
            Json::Number(number) => number.as_str().parse().map_err(|_| Error::unfit(expected, "that number")),
            other => Err(Error::unfit(expected, other.kind_name())),
        }
    }

    fn members(self) -> Result<Vec<(String, Json)>, Error> {
        match self.json {
            Json::Object(members) => Ok(members),
            other => Err(Error::unfit("an object", other.kind_name())),
        }
    }
}

impl<'de> Deserializer<'de> for Reader {
    type Error = Error;

    /// Reads a string, which is how JSON carries every type that has no method below.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.json {
            Json::String(text) => visitor.visit_string(text),
            other => Err(Error::unfit(&visitor as &dyn Expected, other.kind_name())),
        }
    }

    serde::forward_to_deserialize_any! {
        i8 i16 i64 u8 u16 u64 f32 f64 char str string bytes byte_buf unit unit_struct newtype_struct tuple tuple_struct
        identifier ignored_any
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.json {
            Json::Bool(value) => visitor.visit_bool(value),
            other => Err(Error::unfit("true or false", other.kind_name())),
        }
    }

    fn deserialize_u32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u32(self.integer("an integer from 0 to 4294967295, without sign, fraction, exponent or quotes,")?)
    }

    fn deserialize_i32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let expected = "an integer from -2147483648 to 2147483647, without fraction, exponent or quotes,";
        visitor.visit_i32(self.integer(expected)?)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, words: Names, visitor: V) -> Result<V::Value, Error> {
        let found = match self.json {
            Json::String(word) if words.contains(&&*word) => return visitor.visit_enum(word.into_deserializer()),
            Json::String(_) => "that string",
            other => other.kind_name(),
        };
        Err(Error::unfit(format_args!("one of \"{}\"", words.join("\", \"")), found))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.json {
            Json::Array(items) => visitor.visit_seq(Items(items.into_iter().enumerate())),
            other => Err(Error::unfit("an array", other.kind_name())),
        }
    }

    /// The names are the caller's own text, so errors leave them out.
    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let members = self.members()?.into_iter().map(|(name, value)| (name, Self::new(value)));
        visitor.visit_map(de::value::MapDeserializer::new(members))
    }

    fn deserialize_struct<V: Visitor<'de>>(self, message: &str, fields: Names, visitor: V) -> Result<V::Value, Error> {
        let (taken, mut members) = (self.taken, self.members()?);
        members.retain_mut(|(name, value)| {
            if (message, &**name) == ANY_VALUE {
                *value = Json::String(value.to_text());
            }
            !matches!(value, Json::Null) || !fields.contains(&&**name)
        });
        visitor.visit_map(Members { rest: members.into_iter(), current: None, known: [fields, taken] })
    }
}

impl IntoDeserializer<'_, Error> for Reader {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

struct Items(std::iter::Enumerate<vec::IntoIter<Json>>);

impl<'de> de::SeqAccess<'de> for Items {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let Some((index, item)) = self.0.next() else { return Ok(None) };
        seed.deserialize(Reader::new(item)).map(Some).map_err(|error| error.at(&format!("[{index}]")))
    }
}

struct Members {
    rest: vec::IntoIter<(String, Json)>,
    current: Option<(String, Json)>,
    known: [Names; 2],
}

impl<'de> de::MapAccess<'de> for Members {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.current = self.rest.next();
        let Some((name, _)) = &self.current else { return Ok(None) };
        seed.deserialize(name.as_str().into_deserializer()).map(Some).map_err(|_: Error| {
            let (path, advice) = unknown_field(name, &self.known.concat());
            Error { path, problem: format!("unknown field; {advice}") }
        })
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        let (name, value) = self.current.take().expect("serde asks for a name before its value");
        seed.deserialize(Reader::new(value)).map_err(|error| error.at(&name))
    }
}
