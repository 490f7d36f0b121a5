//! The Rust driver for generated handlers. See `conformance/handlers.md`.

mod lanes;
mod pool;

use std::{collections::HashMap, env, error::Error, io, process, time::Duration};

use semel::client::{CallError, Client, Durable};
use serde_json::{Value, json};
use tokio::task::AbortHandle;

use crate::{
    lanes::{Failure, Lanes, emit, outcome, text},
    pool::Pool,
};

type Function = Durable<String, String>;

fn failed(error: impl ToString) -> Failure {
    Failure::Other(error.to_string().into())
}

fn register(client: &Client, lanes: &'static Lanes) -> Result<Function, semel::client::Error> {
    client.durable("durable", move |steps, argument| lanes.function(steps, argument))
}

async fn perform(client: Client, function: Function, lanes: &'static Lanes, command: Value) -> Value {
    let (key, argument) = (text(&command, "key"), text(&command, "argument").to_owned());
    outcome(&match text(&command, "op") {
        "durable" => match function.call(key, text(&command, "principal"), argument).await {
            Err(CallError::Pending(pending)) => return json!({ "result": "pending", "value": pending.to_string() }),
            Err(CallError::Declined(refusal)) => Err(Failure::Declined(refusal)),
            result => result.map_err(failed),
        },
        "steps" => {
            let request = client.operation("steps").key(key).request_json(command["argument"].to_string());
            request.run_steps(|steps| lanes.function(steps, argument)).await.map_err(Failure::from)
        }
        "work" => {
            client.start_worker();
            Ok(String::new())
        }
        "pass" => client.finish_due().await.map(|_| String::new()).map_err(failed),
        "register" => register(&client, lanes).map(|_| String::new()).map_err(failed),
        op => Err(failed(format!("unknown op {op}"))),
    })
}

// The tasks run on other threads, so this one may block on stdin.
#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let client =
        Client::builder().endpoint(env::var("SEMEL_ENDPOINT")?).deadline(Duration::from_secs(30)).connect_lazy()?;
    let pool = Pool::new(env::var("SEMEL_TEST_POSTGRES")?);
    let lanes = &*Box::leak(Box::new(Lanes { pool, waiting: Default::default() }));
    let (function, mut running) = (register(&client, lanes)?, HashMap::<Value, AbortHandle>::new());
    println!("{}", json!({ "event": "ready", "hang_up": true }));
    for line in io::stdin().lines() {
        let message: Value = line?.parse()?;
        let id = message["id"].clone();
        match text(&message, "op") {
            "" => drop(lanes.waiting.lock().remove(text(&message, "id")).ok_or("no lane has asked")?.send(message)),
            "hang_up" => {
                running.get(&message["call"]).ok_or("the call has ended")?.abort();
                emit("done", id, outcome(&Ok(String::new())));
            }
            _ => {
                let task = tokio::spawn(perform(client.clone(), function.clone(), lanes, message));
                running.retain(|_, task| !task.is_finished());
                running.insert(id.clone(), task.abort_handle());
                tokio::spawn(async {
                    emit("done", id, task.await.unwrap_or_else(|error| outcome(&Err(failed(error)))))
                });
            }
        }
    }
    process::exit(0)
}
