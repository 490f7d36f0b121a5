//! The messages as the HTTP API carries them. `build.rs` derives the mapping from the schema, so a new field needs no
//! code here.

mod claim;
pub mod field;
mod reader;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, io};

use base64::{engine::general_purpose::STANDARD, write::EncoderWriter};
use bytes::Bytes;
use prost_types::Timestamp;
pub use reader::{Error, read, read_beside};
use serde::{Deserialize, Deserializer, Serialize};

use crate::v1;

/// Appends a message as compact JSON.
pub fn write(message: &impl Serialize, out: &mut Vec<u8>) {
    let mut writer = serde_json::Serializer::with_formatter(out, Base64Bytes);
    message.serialize(&mut writer).expect("every message has a JSON form, and a vector takes any bytes");
}

/// Encodes bytes straight into the output. As a string, a large body would be copied and searched for escapes.
struct Base64Bytes;

impl serde_json::ser::Formatter for Base64Bytes {
    fn write_byte_array<W: io::Write + ?Sized>(&mut self, out: &mut W, bytes: &[u8]) -> io::Result<()> {
        out.write_all(b"\"")?;
        let mut encoder = EncoderWriter::new(out, &STANDARD);
        io::Write::write_all(&mut encoder, bytes)?;
        encoder.finish()?.write_all(b"\"")
    }
}

/// An outcome in a request, whose body is base64 in `body` or plain text in `body_text`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct SentOutcome {
    status: Option<i32>,
    headers: BTreeMap<String, String>,
    content_type: Option<String>,
    #[serde(deserialize_with = "outcome_body")]
    body: Option<Bytes>,
    body_text: Option<String>,
    #[serde(with = "field::Rfc3339")]
    valid_until: Option<Timestamp>,
    not_stored: bool,
}

fn outcome_body<'de, D: Deserializer<'de>>(reader: D) -> Result<Option<Bytes>, D::Error> {
    let expected = "a base64 string (use body_text for plain text)";
    field::Parsed { expected, parse: field::Base64::parse }.read(reader)
}

impl TryFrom<SentOutcome> for v1::Outcome {
    type Error = &'static str;

    fn try_from(sent: SentOutcome) -> Result<Self, Self::Error> {
        let SentOutcome { status, headers, content_type, body, body_text, valid_until, not_stored } = sent;
        if body.is_some() && body_text.is_some() {
            return Err("body_text must be omitted when body is set");
        }
        Ok(Self { status, headers, content_type, body: body.or(body_text.map(Bytes::from)), valid_until, not_stored })
    }
}
