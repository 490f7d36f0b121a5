//! The shared vectors of durable functions, and the worker's slots.

use std::time::Duration;

use semel_core::{
    id::hex,
    refusal::{Code, Refusal},
};
use semel_proto::v1;
use serde_json::{Value, json};

use super::slots::{ASIDE_MAX, Call, SLOTS, Slots};
use crate::{
    CallError, Conflict, Declined, Done, Error, Expired, NoEffect, StepError, StepFailure, ValueError,
    stored::{input::Input, names},
    values::results::call_error::OpenCall,
};

fn check(function: &str, run: impl Fn(&Value) -> Value) {
    let mut cases: Vec<Value> =
        serde_json::from_str(include_str!("../../../../conformance/http/vectors/durable.json")).unwrap();
    cases.retain(|case| case["function"] == function);
    assert!(!cases.is_empty());
    for case in cases {
        assert_eq!(run(&case), case["expect"], "{}", case["name"]);
    }
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn error_of(given: &Value) -> CallError {
    let found = |done| StepError::NoOutcome { name: "f".into(), done: Box::new(done) };
    let semel = |error| CallError::Other(StepError::semel("f", error));
    let (after_ms, reason) = (given["retry_after_ms"].as_u64().unwrap_or(0), text(&given["reason"]));
    let code = match &*text(&given["code"]) {
        "principal_missing" => Some(Code::Unauthenticated),
        "arguments_too_large" => Some(Code::BodyTooLarge),
        code => Code::parse(code),
    };
    match &*text(given.get("answer").filter(|answer| answer.is_string()).unwrap_or(&given["kind"])) {
        "declined" => CallError::Declined(Declined::new(&given["data"])),
        "pending" => {
            let (answer, data) = (&given["answer"], &given["answer"]["waiting"]["data"]);
            let waiting = |data| Box::new(v1::Waiting { data: Some(text(data)), ..Default::default() });
            let call = OpenCall {
                step_items: Vec::new(),
                is_accepted: answer["accepted"] == true,
                held: answer.get("held").map(text),
                waiting: data.is_string().then(|| waiting(data)),
                activity: answer.get("activity").map(text),
                retry_after_ms: answer["retry_after_ms"].as_u64().map(|ms| ms.try_into().unwrap()),
            };
            CallError::open(StepError::misuse("f", "secret"), call)
        }
        "invalid" | "result" => CallError::Invalid { code: code.unwrap(), problem: "secret" },
        "conflict" => CallError::Other(found(Done::Conflict(Conflict { state: v1::State::Completed, since: None }))),
        "expired" => {
            CallError::Other(found(Done::Expired(Expired { reason, completed_at: None, evidence_until: None })))
        }
        "completed" => CallError::Other(StepError::NoValue { name: "f".into(), source: ValueError::NotStored }),
        "no_effect" => {
            let error = NoEffect::new(reason);
            let error = if after_ms > 0 { error.retry_after(Duration::from_millis(after_ms)) } else { error };
            CallError::Other(StepFailure::from(error).named("f"))
        }
        "store" if given["effect"] == "unknown" => semel(Error::TimedOut { waited_ms: 1 }),
        "store" => semel(Refusal::new(code.unwrap(), "secret").retry_after_ms(after_ms).into()),
        kind => panic!("unknown kind {kind}"),
    }
}

#[test]
fn answers() {
    check("failure", |case| {
        let error = error_of(&case["error"]);
        let response =
            if case["allow_202"] == true { error.http_response_allowing_202() } else { error.http_response() };
        let ((head, body), grpc) = (response.into_parts(), tonic::Status::from(error));
        let headers: Value = head.headers.iter().map(|(name, line)| (name.as_str(), line.to_str().unwrap())).collect();
        let (body, grpc) = (body.parse::<Value>().unwrap(), (grpc.code() as i32, grpc.message()));
        json!({ "status": head.status.as_u16(), "headers": headers, "json": body, "grpc": grpc })
    });
}

#[test]
fn pages() {
    check("page", |case| {
        let lines = case["headers"].as_object().unwrap().iter();
        let request = lines.map(|(name, line)| (name.parse().unwrap(), text(line).parse().unwrap())).collect();
        let error = error_of(&case["error"]);
        let (head, body) = error.http_response_for(&request).into_parts();
        if body == *error.http_response().body() {
            return Value::Null;
        }
        let headers: Value = head.headers.iter().map(|(name, line)| (name.as_str(), line.to_str().unwrap())).collect();
        json!({ "status": head.status.as_u16(), "headers": headers, "body": body })
    });
}

#[test]
fn record_names() {
    check("call", |case| {
        let all: Vec<_> =
            [&case["operation"]].into_iter().chain(case["formerly"].as_array().unwrap()).map(text).collect();
        let claim = match names::identify(
            &all,
            text(&case["key"]).as_bytes(),
            super::function::known_user(&text(&case["principal"])),
            "",
        ) {
            Err(CallError::Invalid { code: Code::Unauthenticated, .. }) => {
                return json!({ "invalid": "principal_missing" });
            }
            Err(CallError::Invalid { code, .. }) => return json!({ "invalid": code.as_str() }),
            claim => claim.unwrap(),
        };
        let formerly = claim.formerly.iter().map(|one| {
            let mut shown = json!({
                "operation": one.operation, "principal": one.principal, "key": one.key,
                "optional": one.optional, "shared": one.shared, "reserve": one.reserve,
            });
            shown.as_object_mut().unwrap().retain(|_, member| member != "");
            shown
        });
        let own = claim.record.unwrap();
        let record = json!({ "operation": own.operation, "principal": own.principal, "key": own.key });
        json!({ "record": record, "formerly": formerly.collect::<Value>() })
    });
    let rules: Value = include_str!("../../../../conformance/http/rules.json").parse().unwrap();
    assert_eq!(rules["caller"]["placeholders"], json!(names::PLACEHOLDERS));
}

#[test]
fn refusals() {
    check("refusal", |case| {
        let outcome = Declined::new(&case["data"]).outcome();
        let body = str::from_utf8(outcome.body.as_ref().unwrap()).unwrap();
        json!({ "status": outcome.status, "content_type": outcome.content_type, "headers": outcome.headers, "body": body })
    });
    assert!(Declined::new("x".repeat(16 << 10)).data().is_null());
}

#[test]
fn older_code_reads_an_input_only_if_its_new_fields_are_empty() {
    #[derive(serde::Serialize, serde::Deserialize, PartialEq)]
    struct Old {
        user: String,
    }
    #[derive(serde::Serialize, serde::Deserialize, PartialEq)]
    struct New {
        user: String,
        coupon: Option<u8>,
    }
    let keep = |coupon| Input::keep("f", &New { user: "ann".into(), coupon }).unwrap();
    let v1::Fingerprint { scheme, digest } = &keep(None).fingerprints[0];
    assert_eq!((*scheme, &*hex(digest)), (6, "ab348d5920b1633b712f9af89747fdab01ce4a06441ea881332b706acbb50d95"));
    assert!(keep(None).restore::<Old>("f").is_ok() && keep(Some(5)).restore::<Old>("f").is_err());
    assert!(Input::keep("f", &Old { user: "ann".into() }).unwrap().restore::<New>("f").is_ok());
}

#[test]
fn only_so_many_calls_run_without_a_slot() {
    let record = |key: usize| v1::RecordId { key: key.to_string(), ..Default::default() };
    let (mut slots, now) = (Slots::default(), tokio::time::Instant::now());
    for key in 0..ASIDE_MAX + SLOTS {
        assert_eq!(slots.take(vec![Call { record: record(key), function: 0, lapses: 0 }], 1, now).len(), 1);
        // Each has two steps with items.
        (0..2).for_each(|_| slots.step_aside(&record(key)));
    }
    assert!(slots.free() == 0 && !slots.is_open_to(0, 1, now));
    slots.release(&record(0));
    assert_eq!(slots.free(), 1);
}

proptest::proptest! {
    /// Each call takes a second, and is due until it has run.
    #[test]
    fn a_suspect_runs_apart_no_function_fills_the_slots_and_every_call_runs(
        calls in proptest::collection::vec((0..3usize, proptest::sample::select(vec![0, 0, 0, 0, 1, 2, 5])), 1..40),
    ) {
        let record = |key: usize| v1::RecordId { key: key.to_string(), ..Default::default() };
        let call = |((function, lapses), key)| Call { record: record(key), function, lapses };
        let mut due: Vec<_> = calls.into_iter().zip(0..).map(call).collect();
        let (mut slots, start) = (Slots::default(), tokio::time::Instant::now());
        for second in 0..100 {
            let taken = slots.take(due.iter().take(SLOTS).cloned().collect(), 3, start + Duration::from_secs(second));
            for call in &taken {
                assert!(taken.iter().all(|other| other.lapses == call.lapses) && (call.lapses < 2 || taken.len() == 1));
                assert!(taken.iter().filter(|other| other.function == call.function).count() <= SLOTS - 2);
                slots.release(&call.record);
                due.retain(|other| other.record != call.record);
            }
        }
        assert!(due.is_empty());
    }
}
