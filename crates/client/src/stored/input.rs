//! The input of a call, as a kept request and a fingerprint. See FORMAT.md.

use bytes::Bytes;
use semel_core::{fingerprint::Fingerprint, limits::KEPT_REQUEST_BYTES_MAX, refusal::Code};
use semel_proto::v1;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::{sets::with_sorted_sets, sparse::without_empty_fields};
use crate::{CallError, Error, StepError, values::value::lossless_json};

const SCHEME: u32 = 6;

#[derive(Clone)]
pub(crate) struct Input {
    pub(crate) json: String,
    pub(crate) fingerprints: Vec<v1::Fingerprint>,
}

impl Input {
    pub(crate) fn keep<I: Serialize + DeserializeOwned + PartialEq>(name: &str, input: &I) -> Result<Self, CallError> {
        let unfit = |problem: &str| CallError::Other(StepError::semel(name, Error::setting("input", problem)));
        let json = lossless_json(input).ok_or_else(|| {
            unfit("it does not survive JSON; remove NaN, infinity, Some(None), skipped fields and compound map keys")
        })?;
        if json.len() > KEPT_REQUEST_BYTES_MAX {
            let problem = "the input exceeds 64 KiB as JSON; store large data first, and pass its id";
            return Err(CallError::Invalid { code: Code::BodyTooLarge, problem });
        }
        let sparse = without_empty_fields(input, &json);
        let sparse = sparse.as_deref().unwrap_or(&json);
        let digest = Fingerprint::json_text(with_sorted_sets(input, sparse).as_deref().unwrap_or(sparse));
        let digest = Bytes::copy_from_slice(digest.map_err(|error| unfit(&error.to_string()))?.digest());
        Ok(Self { json, fingerprints: vec![v1::Fingerprint { scheme: SCHEME, digest }] })
    }

    /// During a deploy, older code may ignore a new field only if that is empty.
    pub(crate) fn restore<I: Serialize + DeserializeOwned + PartialEq>(&self, name: &str) -> Result<I, StepError> {
        let is_whole = |input: &I| {
            let tree = |json: &str| serde_json::from_str(json).unwrap_or(Value::Null);
            serde_json::to_string(input).is_ok_and(|own| own == self.json || !has_more(&tree(&self.json), &tree(&own)))
                || Self::keep(name, input).is_ok_and(|own| own.fingerprints == self.fingerprints)
        };
        serde_json::from_str(&self.json).ok().filter(is_whole).ok_or_else(|| {
            let problem = "its stored fields differ from those of this code; deploy code that can read all of them";
            StepError::semel(name, Error::setting("input", problem))
        })
    }
}

fn has_more(stored: &Value, known: &Value) -> bool {
    match (stored, known) {
        (Value::Object(stored), Value::Object(known)) => {
            stored.iter().any(|(name, member)| known.get(name).is_none_or(|known| has_more(member, known)))
        }
        (Value::Array(stored), Value::Array(known)) => stored.iter().zip(known).any(|(a, b)| has_more(a, b)),
        _ => false,
    }
}
