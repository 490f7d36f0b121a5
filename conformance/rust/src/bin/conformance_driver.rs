//! The Rust client's driver for the client conformance suite. `conformance/clients/README.md` has the protocol.

use std::{collections::HashMap, env, io::stdin, time::Duration};

use semel::client::{Builder, Client, Done, Error, KeyStatus, Operation, Outcome, Verdict};
use semel_core::json::Json;
use tokio::sync::mpsc;

type Failure = Box<dyn std::error::Error>;

/// The controls of one run.
struct Run {
    verdicts: mpsc::Sender<Verdict>,
    cancel: mpsc::Sender<()>,
}

fn emit<const N: usize>(members: [(&str, Json); N]) {
    println!("{}", Json::object(members).to_text());
}

/// A member's text if it is a string, otherwise its JSON.
fn text(command: &Json, name: &str) -> String {
    command.member(name).and_then(Json::as_str).map_or_else(|| json(command, name), str::to_owned)
}

fn json(command: &Json, name: &str) -> String {
    command.member(name).unwrap_or(&Json::Null).to_text()
}

fn operation(client: &Client, command: &Json) -> Result<Operation, Failure> {
    let mut operation = client
        .operation(text(command, "operation"))
        .key(text(command, "key"))
        .request_json(json(command, "request"))
        .keep_request(json(command, "keep_request") == "true");
    let option = |name| command.member(name).filter(|value| **value != Json::Null).map(|_| text(command, name));
    if let Some(ms) = option("wait_ms") {
        operation = operation.wait(Duration::from_millis(ms.parse()?));
    }
    if let Some(ms) = option("lease_ms") {
        operation = operation.lease(Duration::from_millis(ms.parse()?));
    }
    if let Some(method) = option("on_failure") {
        operation = operation.on_failure(method.parse()?);
    }
    if let Some(seconds) = option("resend_for_s") {
        operation = operation.resend_for(Duration::from_secs(seconds.parse()?));
    }
    if let Some(service) = option("service") {
        operation = operation.service(service);
    }
    if let Some(Json::Array(names)) = command.member("formerly") {
        for name in names.iter().filter_map(Json::as_str) {
            let former = semel::client::Former::from(name).reserve(json(command, "reserve_former") != "false");
            operation = operation.formerly(former);
        }
    }
    Ok(operation)
}

fn emit_done(id: &str, (result, value): (&str, Option<Json>), detail: &str) {
    emit([
        ("event", "done".into()),
        ("id", id.into()),
        ("result", result.into()),
        ("value", value.into()),
        ("detail", detail.into()),
    ]);
}

fn start(id: String, operation: Operation) -> Run {
    let (verdicts, mut verdict) = mpsc::channel(1);
    let (cancel, mut cancelled) = mpsc::channel(1);
    tokio::spawn(async move {
        let run = operation.run_with_receipt(async |claim| {
            emit([
                ("event", "handler".into()),
                ("id", id.as_str().into()),
                ("fence", Json::u64_text(claim.fence())),
                ("downstream_key", claim.downstream_key().into()),
                ("downstream_uuid", claim.downstream_uuid("").into()),
                ("attempt", claim.attempt().into()),
                ("recovering", claim.recovering().into()),
            ]);
            verdict.recv().await.unwrap_or_else(|| Verdict::unknown("the driver is exiting"))
        });
        tokio::select! {
            ended = run => emit_done(&id, classify(&ended), &format!("{ended:?}")),
            _ = cancelled.recv() => emit_done(&id, ("cancelled", None), ""),
        }
    });
    Run { verdicts, cancel }
}

async fn ask_about_key(command: Json, mut operation: Operation) {
    if let Some(principal) = command.member("principal").and_then(Json::as_str) {
        operation = operation.principal(principal);
    }
    let reason = command.member("reason").and_then(Json::as_str).unwrap_or_default();
    let status =
        if text(&command, "op") == "status" { operation.status().await } else { operation.cancel(reason).await };
    let result = match &status {
        Ok(KeyStatus::NotStarted) => ("not_started", None),
        Ok(KeyStatus::InProgress) => ("in_progress", None),
        Ok(KeyStatus::Completed(outcome)) => ("completed", outcome.as_ref().and_then(value)),
        Ok(KeyStatus::Cancelled) => ("cancelled", None),
        Ok(_) => ("indeterminate", None),
        Err(error) => classify(&Err(error.clone())),
    };
    emit_done(&text(&command, "id"), result, &format!("{status:?}"));
}

fn value(outcome: &Outcome) -> Option<Json> {
    Json::parse(outcome.body.as_deref()?).ok()
}

fn classify(ended: &Result<Done, Error>) -> (&'static str, Option<Json>) {
    match ended {
        Ok(Done::Ran(outcome)) => ("ran", value(outcome)),
        Ok(Done::Replayed(outcome)) => ("replayed", value(outcome)),
        Ok(Done::Conflict(_)) => ("conflict", None),
        Ok(Done::InProgress(_)) => ("in_progress", None),
        Ok(Done::Indeterminate(_)) => ("indeterminate", None),
        Ok(Done::Expired(_)) => ("expired", None),
        Err(Error::NoEffect { .. }) => ("no_effect", None),
        Err(Error::Unrecorded { .. }) => ("unrecorded", None),
        Err(error) if error.retryable() => ("unavailable", None),
        Err(_) => ("error", None),
    }
}

fn main() -> Result<(), Failure> {
    let runtime = tokio::runtime::Runtime::new()?;
    let _context = runtime.enter();
    let deadline = Duration::from_millis(env::var("CONFORMANCE_DEADLINE_MS")?.parse()?);
    let mut client = Builder::from_env()?.deadline(deadline).report_deadline(deadline).connect_lazy()?;
    emit([("event", "ready".into()), ("cancel", true.into()), ("fails_fast", true.into())]);
    let mut runs = HashMap::<String, Run>::new();
    for line in stdin().lines() {
        let command: Json = line?.parse()?;
        let (op, id) = (text(&command, "op"), text(&command, "id"));
        let run = || runs.get(&id).ok_or("unknown run id");
        // Sending fails only if the run has already ended.
        match op.as_str() {
            "run" => match operation(&client, &command) {
                Ok(operation) => _ = runs.insert(id.clone(), start(id, operation)),
                Err(error) => emit_done(&id, ("error", None), &error.to_string()),
            },
            "status" | "cancel_key" => _ = tokio::spawn(ask_about_key(command.clone(), operation(&client, &command)?)),
            "connect" => {
                let endpoint = text(command.member("env").ok_or("no env")?, "SEMEL_ENDPOINT");
                client = Client::builder().endpoint(endpoint).connect_lazy()?;
                emit_done(&id, ("connected", None), "");
            }
            "close" => {
                runtime.block_on(client.close());
                emit_done(&id, ("closed", None), "");
            }
            "return" => _ = run()?.verdicts.try_send(Outcome::json_value(json(&command, "value")).into()),
            "throw" => _ = run()?.verdicts.try_send(Verdict::unknown("the handler failed")),
            "no_effect" => _ = run()?.verdicts.try_send(Verdict::no_effect(text(&command, "evidence"))),
            "cancel" => _ = run()?.cancel.try_send(()),
            _ => return Err(format!("unknown op {op:?}").into()),
        }
    }
    Ok(())
}
