use prost::Message;
use prost_types::FileDescriptorSet;

use super::*;

fn complete(body: &str) -> Result<v1::CompleteRequest, String> {
    read(body.parse().unwrap()).map_err(|error| error.to_string())
}

fn text(message: &impl Serialize) -> String {
    let mut out = Vec::new();
    write(message, &mut out);
    String::from_utf8(out).unwrap()
}

#[test]
fn an_error_names_the_place_and_the_kind_of_value() {
    for (body, error) in [
        ("[]", "the body: an object is required, not an array"),
        (r#"{"record":["t","p","o","k"]}"#, "record: an object is required, not an array"),
        (r#"{"record":{"key":4111}}"#, "record.key: a string is required, not a number"),
        (r#"{"record":{"Keys":null}}"#, "record.Keys: unknown field; did you mean key?"),
        (r#"{"card 4111":1}"#, "(a name that isn't shown): unknown field; remove it"),
        (r#"{"checked":"true"}"#, "checked: true or false is required, not a string"),
        (r#"{"labels":{"4111":null}}"#, "labels: a string is required, not null"),
        (r#"{"reads":[{},null]}"#, "reads[1]: an object is required, not null"),
        (r#"{"reads":[{"fingerprints":[{}]}]}"#, "reads[0].fingerprints[0].scheme: a value is required"),
        (r#"{"claim":{"ignore":["/a",null]}}"#, "claim.ignore[1]: a string is required, not null"),
        (
            r#"{"claim":{"on_lapse":"unspecified"}}"#,
            r#"claim.on_lapse: one of "hold", "retake" is required, not that string"#,
        ),
        (
            r#"{"claim":{"on_lapse":{"hold":null}}}"#,
            r#"claim.on_lapse: one of "hold", "retake" is required, not an object"#,
        ),
        (r#"{"outcome":{"body":"","body_text":""}}"#, "outcome: body_text must be omitted when body is set"),
        (
            r#"{"outcome":{"body":"paid!"}}"#,
            "outcome.body: a base64 string (use body_text for plain text) is required, not that string",
        ),
    ] {
        assert_eq!(complete(body).unwrap_err(), error);
    }
}

#[test]
fn numbers_and_bytes_have_one_spelling() {
    for (body, good, bad) in [
        (
            r#"{"claim":{"lease_ms":X}}"#,
            &["0", "4294967295"][..],
            &["-0", "-1", "1.0", "1e3", "4294967296", r#""1""#][..],
        ),
        (r#"{"outcome":{"status":X}}"#, &["-2147483648"], &["2147483648", "1.0", "1e2", r#""1""#]),
        (r#"{"fence":X}"#, &[r#""0""#], &["7", "true"]),
        (r#"{"fence":"X"}"#, &["18446744073709551615"], &["", "07", "+7", "-7", " 7", "18446744073709551616"]),
        (
            r#"{"outcome":{"body":"X"}}"#,
            &["", "AP8=", "+/+/"],
            &["AP8", "AP9=", "-_-_", "AP8=\\n", "A P8=", "YQ=", "YQ===", "YQ==YQ=="],
        ),
    ] {
        good.iter().for_each(|value| assert!(complete(&body.replace('X', value)).is_ok(), "{body} {value}"));
        bad.iter().for_each(|value| assert!(complete(&body.replace('X', value)).is_err(), "{body} {value}"));
    }
}

#[test]
fn null_is_absent_except_as_a_claims_request() {
    let nulls = r#"{"record":null,"fence":null,"labels":null,"reads":null,"checked":null}"#;
    assert_eq!(complete(nulls), Ok(v1::CompleteRequest::default()));
    for request in ["null", r#""a""#, r#"{"amount":1.50,"id":9007199254740993}"#] {
        let claim = complete(&format!(r#"{{"claim":{{"request":{request}}}}}"#)).unwrap().claim.unwrap();
        assert_eq!(claim.request.unwrap(), request);
    }
}

/// The derives name a value by its Rust variant, and the API by the rest of its name in the schema.
#[test]
fn every_enum_value_is_the_lower_case_of_its_name() {
    let schema = FileDescriptorSet::decode(crate::DESCRIPTOR).unwrap();
    let kinds =
        schema.file.iter().flat_map(|file| &file.enum_type).find(|words| words.name() == "HistoryKind").unwrap();
    for value in &kinds.value[1..] {
        let word = value.name().strip_prefix("HISTORY_KIND_").unwrap().to_lowercase();
        let event = v1::HistoryEvent { kind: value.number(), ..Default::default() };
        assert!(text(&event).contains(&format!(r#""kind":"{word}""#)), "{word}");
    }
    for kind in [0, 99] {
        assert!(text(&v1::HistoryEvent { kind, ..Default::default() }).contains(r#""kind":null"#));
    }
}

#[test]
fn a_later_member_is_left_out_unless_it_is_set() {
    let mut answer = v1::StatusAnswer { state: v1::KeyState::NotStarted.into(), index: 7, ..Default::default() };
    assert_eq!(text(&answer), r#"{"state":"not_started","record":null,"index":"7"}"#);
    answer.activity = Some("queued".into());
    assert!(text(&answer).ends_with(r#""index":"7","activity":"queued"}"#));
}

#[test]
fn a_step_always_says_what_it_waits_for_and_what_can_be_done() {
    assert!(text(&v1::Step::default()).ends_with(r#""waits_for":null,"actions":[],"downstream_key":null}"#));
}
