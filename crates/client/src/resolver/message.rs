//! The JSON of a question to a resolver and of its answer.

use std::{collections::BTreeMap, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use semel_core::{json::Json, limits};

use crate::{Finding, OnFailure, Unresolved, stored::outcome_json, transport::link::ms};

/// Largest answer of a resolver: as much as a `complete` over HTTP can carry.
pub const ANSWER_BYTES_MAX: usize = limits::REQUEST_BYTES_MAX;
/// Most JSON values in an answer. Parsed values take far more memory than their text.
const ANSWER_VALUES_MAX: usize = 10_000;

/// The question, with its members spelled as in the HTTP API's `get`.
pub fn encode_question(question: &Unresolved) -> String {
    let name = |(principal, operation, key): (&str, &str, &str)| {
        let tenant = question.tenant.as_str();
        let members = [("tenant", tenant), ("principal", principal), ("operation", operation), ("key", key)];
        Json::object(members.map(|(member, text)| (member, text.into())))
    };
    let labels = |labels: &BTreeMap<String, String>| {
        Json::object(labels.iter().map(|(name, value)| (name.as_str(), value.as_str().into())))
    };
    let mut fingerprints = question.fingerprints.clone();
    fingerprints.sort_by_key(|one| one.scheme());
    let fingerprints =
        fingerprints.iter().map(|f| Json::object([("scheme", f.scheme().into()), ("digest", f.hex().into())]));
    let checkpoint = question.checkpoint.as_ref().map(|checkpoint| {
        Json::object([("name", checkpoint.name.as_str().into()), ("data", STANDARD.encode(&checkpoint.data).into())])
    });
    let members = [
        ("record", name((&question.principal, &question.operation, &question.key))),
        ("downstream_key", question.downstream_key.as_str().into()),
        ("fence", Json::u64_text(question.fence)),
        ("version", Json::u64_text(question.version)),
        ("fingerprints", Json::Array(fingerprints.collect())),
        ("reason", question.reason.as_str().into()),
        ("since", question.since.map(outcome_json::time_text).into()),
        ("labels", labels(&question.labels)),
        ("checkpoint", checkpoint.into()),
        ("service", question.service().into()),
        ("on_failure", question.on_failure().map(OnFailure::as_str).into()),
        ("attempt", question.attempt.into()),
        ("downstream_uuid", question.downstream_uuid("").into()),
        ("resend_ms_left", ms(question.resend_left()).into()),
    ];
    let wanted = question.wants_receipt_fence.then(|| ("wants_receipt_fence", true.into()));
    let of_step =
        question.step_of().map(|id| [("step_of", name(id)), ("request_labels", labels(question.request_labels()))]);
    let mut text = Json::object(members.into_iter().chain(wanted).chain(of_step.into_iter().flatten())).to_text();
    // The store has checked that it is JSON. It is not parsed again, so that numbers keep their spelling. Line breaks can
    // only be white space in it, and a command may read the question as one line.
    let request = question.request().unwrap_or("null").replace(['\r', '\n'], " ");
    text.insert_str(text.len() - 1, &format!(r#","request":{request}"#));
    text
}

/// Reads a resolver's answer.
///
/// # Errors
/// What is wrong with it. The text never quotes a value from the answer.
pub fn decode_answer(bytes: &[u8]) -> Result<Finding, String> {
    finding(&parse(bytes)?)
}

/// Like [`decode_answer`], and passes the answer's `basis` and `receipt_fence` on with the question.
///
/// # Errors
/// As for [`decode_answer`].
pub fn decode_answer_to(question: &Unresolved, bytes: &[u8]) -> Result<Finding, String> {
    let answer = parse(bytes)?;
    let finding = finding(&answer)?;
    match answer.member("basis").filter(|basis| **basis != Json::Null).map(Json::as_str) {
        None => {}
        Some(Some("receipt")) => question.cite_missing_receipt(false),
        Some(Some("adopted_receipt")) => question.cite_missing_receipt(true),
        Some(_) => return Err("`basis` must be receipt or adopted_receipt".to_owned()),
    }
    if let Some(fence) = answer.member("receipt_fence").filter(|fence| **fence != Json::Null) {
        let fence =
            fence.as_str().and_then(|text| text.parse().ok()).ok_or("`receipt_fence` must be a decimal string")?;
        question.receipt_fence.get_or_init(|| fence);
    }
    Ok(finding)
}

fn parse(bytes: &[u8]) -> Result<Json, String> {
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    if count_values(bytes) > ANSWER_VALUES_MAX {
        return Err(format!("the answer holds more than {ANSWER_VALUES_MAX} JSON values"));
    }
    Json::parse(bytes).map_err(|error| format!("the answer is not valid JSON: {error}"))
}

fn finding(answer: &Json) -> Result<Finding, String> {
    let evidence = answer.member("evidence").and_then(Json::as_str).map(str::trim).filter(|text| !text.is_empty());
    let required = evidence.ok_or("the answer needs `evidence`: a text that says how the verdict is known");
    let outcome = answer.member("outcome").filter(|outcome| **outcome != Json::Null);
    match (answer.member("verdict").and_then(Json::as_str), outcome) {
        (Some("completed"), Some(outcome)) => Ok(Finding::completed(outcome_json::decode(outcome)?, required?)),
        (Some("completed"), None) => Err("a `completed` answer needs an `outcome`".to_owned()),
        (Some("no_effect"), None) => Ok(Finding::no_effect(required?)),
        (Some("no_effect"), Some(_)) => Err("a `no_effect` answer must not have an `outcome`".to_owned()),
        (Some("unknown"), _) => Ok(Finding::unknown(evidence.unwrap_or("the resolver does not know"), Duration::ZERO)),
        _ => Err("the answer must be an object whose `verdict` is completed, no_effect or unknown".to_owned()),
    }
}

/// An upper bound on the nested values of a JSON text: its commas and opening brackets outside strings.
fn count_values(bytes: &[u8]) -> usize {
    let (mut count, mut in_string, mut bytes) = (0, false, bytes.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => in_string = !in_string,
            b',' | b'[' | b'{' if !in_string => count += 1,
            _ => {}
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Outcome;

    const COMPLETED: &str = r#"{"verdict":"completed","evidence":"seen","outcome":{"status":201,"body_text":"paid"}}"#;

    #[test]
    fn answers_are_read_as_scripts_print_them() {
        let paid = Ok(Finding::completed(Outcome::new(201).body("paid"), "seen"));
        assert_eq!(decode_answer(format!("\u{feff}{COMPLETED}\r\n").as_bytes()), paid);
        assert_eq!(decode_answer(COMPLETED.replace(r#"body_text":"paid"#, r#"body":"cGFpZA=="#).as_bytes()), paid);
        let absent = br#"{"verdict":"no_effect","evidence":"none","outcome":null,"took_ms":3}"#;
        assert_eq!(decode_answer(absent), Ok(Finding::no_effect("none")));
        assert!(matches!(decode_answer(br#"{"verdict":"unknown"}"#), Ok(Finding::Unknown { .. })));
        assert!(decode_answer(COMPLETED.replace("paid", &r#"\",["#.repeat(ANSWER_VALUES_MAX * 2)).as_bytes()).is_ok());
    }

    #[test]
    fn an_unclear_answer_is_no_verdict() {
        for (answer, hint) in [
            ("", "not valid JSON"),
            (r#""no_effect""#, "must be an object"),
            (r#"{"verdict":"no_effect"}"#, "`evidence`"),
            (r#"{"verdict":"no_effect","evidence":" "}"#, "`evidence`"),
            (r#"{"verdict":"unknown","verdict":"no_effect","evidence":"x"}"#, "not valid JSON"),
            (r#"{"verdict":"completed","evidence":"x"}"#, "needs an `outcome`"),
            (&COMPLETED.replace("completed", "no_effect"), "must not have"),
            (&COMPLETED.replace("body_text", "text"), "`outcome.text`"),
            (&COMPLETED.replace("201", r#""201""#), "`outcome.status`"),
            (&COMPLETED.replace("201", r#"201,"body":"""#), "not both"),
            (&format!("[{}0]", "0,".repeat(ANSWER_VALUES_MAX)), "JSON values"),
        ] {
            let error = decode_answer(answer.as_bytes()).unwrap_err();
            assert!(error.contains(hint), "{answer}: {error}");
        }
    }

    proptest! {
        #[test]
        fn a_damaged_answer_never_frees_a_key(at in 0..COMPLETED.len(), cut in 0..8usize, noise: Vec<u8>) {
            let mut bytes = COMPLETED.as_bytes().to_vec();
            prop_assert!(decode_answer(&bytes[..at]).is_err());
            bytes.splice(at..(at + cut).min(COMPLETED.len()), noise.into_iter().take(cut));
            let frees = matches!(decode_answer(&bytes), Ok(Finding::NoEffect { .. }));
            prop_assert!(!frees);
        }
    }
}
