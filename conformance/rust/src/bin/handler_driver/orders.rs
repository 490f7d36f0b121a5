//! The runner's messages, and the errors that its orders stand for.

use std::{collections::BTreeMap, error::Error};

use semel::client::{CallError, Declined, IntoFailure, Later, NeedsPerson, NoEffect, StepError, StepFailure};
use serde_json::{Value, json};

/// The application's own error type, which has opted in.
pub enum Failure {
    Declined(Declined),
    Call(CallError),
    Other(StepFailure),
}

impl IntoFailure for Failure {
    fn into_failure(self) -> StepFailure {
        match self {
            Self::Declined(refusal) => refusal.into(),
            Self::Call(error) => error.into(),
            Self::Other(failure) => failure,
        }
    }
}

impl From<StepError> for Failure {
    fn from(error: StepError) -> Self {
        match error {
            StepError::Declined(refusal) => Self::Declined(refusal),
            error => Self::Other(error.into()),
        }
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        if let CallError::Declined(refusal) = error { Self::Declined(refusal) } else { Self::Call(error) }
    }
}

/// An error type that has not opted in.
#[derive(Debug)]
struct Wrapper(Box<dyn Error + Send + Sync>);

impl std::fmt::Display for Wrapper {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the shop has failed")
    }
}

impl Error for Wrapper {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&*self.0)
    }
}

pub fn failed(error: impl ToString) -> Failure {
    Failure::Other(error.to_string().into())
}

/// Wraps a refusal as the order says.
pub fn wrapped(failure: Failure, order: &Value) -> Failure {
    match failure {
        Failure::Declined(refusal) if order["wrap"] == "cause" => Failure::Other(Wrapper(refusal.into()).into()),
        failure => failure,
    }
}

pub fn obey(order: &Value) -> Result<String, Failure> {
    let value = text(order, "value");
    Err(match text(order, "do") {
        "return" => return Ok(value.to_owned()),
        "decline" => wrapped(Failure::Declined(Declined::new(value)), order),
        "no_effect" if order["wrap"] == "cause" => Failure::Other(Wrapper(NoEffect::new(value).into()).into()),
        "no_effect" if order["ms"].is_number() => {
            Failure::Other(NoEffect::new(value).retry_after(duration(order, "ms")).into())
        }
        "no_effect" => Failure::Other(NoEffect::new(value).into()),
        "later" => {
            let data = (0..order["depth"].as_u64().unwrap_or(0)).fold(order["value"].clone(), |data, _| json!([data]));
            Failure::Other(Later::new(duration(order, "ms")).data(data).into())
        }
        "needs_person" => Failure::Other(NeedsPerson::new(value).into()),
        "panic" => panic!("{value}"),
        _ => failed(value),
    })
}

pub fn text<'a>(message: &'a Value, name: &str) -> &'a str {
    message[name].as_str().unwrap_or_default()
}

pub fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub fn duration(message: &Value, name: &str) -> std::time::Duration {
    std::time::Duration::from_millis(message[name].as_u64().unwrap_or_default())
}

pub fn outcome(result: &Result<String, Failure>) -> Value {
    match result {
        Ok(value) => json!({ "result": "ok", "value": value }),
        Err(Failure::Declined(refusal)) => json!({ "result": "declined", "value": refusal.data() }),
        Err(Failure::Other(failure)) => json!({ "result": "error", "value": failure.to_string() }),
        Err(Failure::Call(error)) => {
            let response = error.http_response();
            let headers = response.headers().iter().map(|(name, line)| (name.as_str(), line.to_str().ok()));
            let headers: BTreeMap<_, _> = headers.collect();
            let mut outcome = json!({ "result": "error", "value": error.to_string(), "headers": headers });
            if let CallError::Pending(pending) = error {
                (outcome["result"], outcome["accepted"]) = ("pending".into(), pending.is_accepted().into());
                outcome["data"] = json!(pending.data());
            }
            outcome
        }
    }
}

pub fn emit(event: &str, id: impl Into<Value>, mut members: Value) {
    (members["event"], members["id"]) = (event.into(), id.into());
    println!("{members}");
}
