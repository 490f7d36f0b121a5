//! The commands `steps` and `finish`, whose handler follows a plan. `conformance/steps.md` describes them.

use std::{sync::Mutex, time::Duration};

use futures_util::future::BoxFuture;
use semel::client::{Client, Done, Error, Operation, Outcome, StepError, StepFailure, Steps};
use semel_core::json::Json;
use serde_json::{Value, json};

const RESEND_FOR: Duration = Duration::from_hours(1);

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The function of a step.
async fn act(id: &Value, steps: &Steps, item: &Value, key: Option<String>) -> Result<Value, StepFailure> {
    println!("{}", json!({"event": "handler", "id": id, "step": item["name"], "key": key}));
    if item["inside"].is_object() {
        step(id, steps, &item["inside"]).await?;
    }
    match text(&item["then"]) {
        "throw" => Err("the step failed".into()),
        "no_effect" => Err(StepFailure::no_effect("the provider refused the connection")),
        _ => Ok(item["value"].clone()),
    }
}

fn step<'a>(id: &'a Value, steps: &'a Steps, item: &'a Value) -> BoxFuture<'a, Result<Value, StepError>> {
    Box::pin(async move {
        let own = items(&item["ids"]).iter().fold(steps.clone(), |steps, id| steps.item(text(id)));
        let (name, once, resend) =
            (text(&item["name"]), || act(id, steps, item, None), |key| act(id, steps, item, Some(key)));
        match (item["kind"] == "once", item["optional"] == true) {
            (true, false) => own.once(name, once).await,
            (true, true) => own.optional().once(name, once).await.map(Value::from),
            (false, false) => own.resend(name, RESEND_FOR, resend).await,
            (false, true) => own.optional().resend(name, RESEND_FOR, resend).await.map(Value::from),
        }
    })
}

async fn follow(command: &Value, steps: Steps) -> Result<Value, StepFailure> {
    let mut results = Vec::new();
    for item in items(&command["plan"]) {
        if item["kind"] == "throw" {
            return Err("the handler failed".into());
        }
        match step(&command["id"], &steps, item).await {
            Err(_) if item["catch"] == true => results.push(Value::Null),
            result => results.push(result?),
        }
    }
    Ok(results.into())
}

fn failed(error: &StepError) -> Value {
    let (result, step) = match error {
        StepError::Failed { .. } => ("threw", None),
        StepError::NoOutcome { done, .. } => match &**done {
            Done::Indeterminate(open) => ("indeterminate", open.step()),
            done => (super::classify(&Ok(done.clone())).0, None),
        },
        StepError::Semel { source: Error::Unfinished { .. }, .. } => ("indeterminate", None),
        StepError::Semel { source, .. } => (super::classify(&Err(source.clone())).0, None),
        _ => ("error", None),
    };
    json!({"result": result, "step": step, "detail": error.to_string()})
}

fn done(command: &Value, mut event: Value) {
    (event["event"], event["id"]) = ("done".into(), command["id"].clone());
    println!("{event}");
}

pub fn parse(command: &Json) -> serde_json::Result<Value> {
    command.to_text().parse()
}

pub async fn run(command: Value, operation: Operation) {
    let mut given = None;
    let ended = operation.run_steps(|steps| follow(&command, given.insert(steps).clone())).await;
    let mut event = match ended {
        Ok(value) => json!({"result": if given.is_some() { "ran" } else { "replayed" }, "value": value}),
        Err(error) => failed(&error),
    };
    if let Some(steps) = given.filter(|_| command["afterwards"].is_object())
        && step(&command["id"], &steps, &command["afterwards"]).await.is_err()
    {
        event["afterwards"] = "error".into();
    }
    done(&command, event);
}

pub async fn finish(command: Value, client: Client) {
    let (kept, command) = (&Mutex::new(Vec::<Value>::new()), &command);
    let pass = client.finish_older_than(text(&command["operation"]), Duration::ZERO, |left, steps| async move {
        kept.lock().expect("nothing panics under it").push(left.request().parse()?);
        Ok(Outcome::from_value(&follow(command, steps).await?))
    });
    let event = match pass.await {
        Ok(count) => {
            json!({"result": "finished", "value": count, "kept": *kept.lock().expect("nothing panics under it")})
        }
        Err(error) => json!({"result": "error", "detail": error.to_string()}),
    };
    done(command, event);
}
