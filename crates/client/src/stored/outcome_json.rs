//! An outcome as the JSON object of the HTTP API. Resolvers answer in this form, and receipts store it.

use base64::{Engine, engine::general_purpose::STANDARD};
use semel_core::json::Json;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use crate::Outcome;

/// A time in RFC 3339, with milliseconds.
pub(crate) fn time_text(at: std::time::SystemTime) -> String {
    let ms = at.duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_millis();
    semel_core::id::Time(u64::try_from(ms).unwrap_or(u64::MAX)).text()
}

#[cfg(any(test, feature = "postgres"))]
pub(crate) fn encode(outcome: &Outcome) -> String {
    let headers = outcome.headers.iter().map(|(name, value)| (name.as_str(), value.as_str().into()));
    let mut members = vec![
        ("status", outcome.status.into()),
        ("headers", Json::object(headers)),
        ("content_type", outcome.content_type.as_deref().into()),
        ("body", STANDARD.encode(outcome.body.as_deref().unwrap_or_default()).into()),
    ];
    members.extend(outcome.valid_until.map(|at| ("valid_until", time_text(at).into())));
    Json::object(members).to_text()
}

/// Unknown members are refused: an outcome never changes, so a misspelled `body` must not be stored as an empty one.
pub(crate) fn decode(value: &Json) -> Result<Outcome, String> {
    let Json::Object(members) = value else { return Err("`outcome` must be an object".to_owned()) };
    let status = match value.member("status") {
        Some(Json::Number(number)) => number.as_str().parse().ok(),
        _ => None,
    };
    let mut outcome = Outcome::new(status.ok_or("`outcome.status` must be an integer")?);
    let mut bodies = Vec::new();
    for (name, member) in members {
        match (name.as_str(), member) {
            ("status", _) | (_, Json::Null) | ("not_stored", Json::Bool(false)) => {}
            ("headers", Json::Object(headers)) => {
                for (name, value) in headers {
                    outcome = outcome.header(name, value.as_str().ok_or("`outcome.headers` must hold strings")?);
                }
            }
            ("content_type", Json::String(text)) => outcome.content_type = Some(text.clone()).filter(|t| !t.is_empty()),
            ("body", Json::String(text)) => {
                bodies
                    .push(STANDARD.decode(text).map_err(|_| "`outcome.body` is not base64; for text use `body_text`")?);
            }
            ("body_text", Json::String(text)) => bodies.push(text.clone().into_bytes()),
            ("valid_until", Json::String(text)) => {
                let at = OffsetDateTime::parse(text, &Rfc3339);
                outcome.valid_until = Some(at.map_err(|_| "`outcome.valid_until` must be an RFC 3339 time")?.into());
            }
            _ => {
                let name: String = name.escape_debug().take(semel_core::limits::JSON_HINT_NAME_BYTES_MAX).collect();
                return Err(format!(
                    "`outcome.{name}` is unknown or has the wrong type; an outcome has `status`, an object `headers`, \
                     and the strings `content_type`, `body` or `body_text`, and `valid_until`"
                ));
            }
        }
    }
    if bodies.len() > 1 {
        return Err("give `outcome.body` or `outcome.body_text`, not both".to_owned());
    }
    Ok(outcome.body(bodies.pop().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use proptest::{collection::btree_map, option, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn outcomes_round_trip(
            status: i32,
            body: Vec<u8>,
            headers in btree_map(".{0,8}", ".{0,8}", 0..4),
            content_type in option::of(".{1,8}"),
            valid_ms in option::of(0..1u64 << 45),
        ) {
            let valid_until = valid_ms.map(|ms| UNIX_EPOCH + Duration::from_millis(ms));
            let outcome = Outcome { headers, content_type, valid_until, ..Outcome::new(status).body(body) };
            prop_assert_eq!(decode(&encode(&outcome).parse().unwrap()), Ok(outcome));
        }
    }
}
