//! The Rust driver for generated handlers. See `conformance/handlers.md`.

mod lanes;
mod orders;
mod pool;
mod shapes;

use std::{collections::HashMap, env, error::Error, io, process, time::Duration};

use semel::client::{Client, Durable};
use serde_json::{Value, json};
use tokio::task::AbortHandle;

use crate::{
    lanes::{Input, Lanes},
    orders::{Failure, duration, emit, failed, outcome, text},
    pool::Pool,
};

/// `group` is `try_join_all`, and `race` is `select_all`. Rust can't make the `types` at run time.
const SUPPORTS: [&str; 13] = [
    "map",
    "group",
    "race",
    "calls",
    "no_calls_in_transactions",
    "later",
    "endings",
    "forget",
    "record",
    "context",
    "added",
    "holds",
    "each",
];

tokio::task_local!(static CONTEXT: Option<String>);

fn register(client: &Client, lanes: &'static Lanes) -> Result<Durable<Input, String>, semel::client::Error> {
    client
        .durable_with("durable", move |steps, input: Input| lanes.function(steps, input.argument))?
        .formerly("earlier")
}

async fn perform(client: Client, lanes: &'static Lanes, command: Value) -> Result<String, Failure> {
    let (key, user, argument) =
        (text(&command, "key"), text(&command, "principal"), text(&command, "argument").to_owned());
    let function = lanes.durable.get().expect("it is registered");
    match text(&command, "op") {
        "durable" => return Ok(function.call(key, user, Input { argument }).await?),
        "result" => return Ok(function.result(key, user, duration(&command, "wait_ms")).await?),
        "start" => function.start(key, user, Input { argument }).await?,
        "status" => {
            let activity = function.status(key, user).await.map_err(failed)?.activity;
            return Ok(activity.map(|activity| format!("{activity:?}").to_lowercase()).unwrap_or_default());
        }
        "wake" => {
            let woken = match command["labels"].as_object().and_then(|labels| labels.iter().next()) {
                Some((name, value)) => client.wake(name, value.as_str().unwrap_or_default()).await,
                None => function.wake(key, user).await.map(u32::from),
            };
            return Ok(woken.map_err(failed)?.to_string());
        }
        "work" => client.start_worker(),
        "pass" => drop(client.finish_due().await.map_err(failed)?),
        "register" => drop(register(&client, lanes).map_err(failed)?),
        op => return Err(failed(format!("unknown op {op}"))),
    }
    Ok(String::new())
}

// The tasks run on other threads, so this one may block on stdin.
#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::builder()
        .endpoint(env::var("SEMEL_ENDPOINT")?)
        .deadline(Duration::from_secs(30))
        .context(|| CONTEXT.try_get().ok().flatten(), |context, attempt| CONTEXT.scope(Some(context), attempt))
        .connect_lazy()?;
    let pool = Pool::new(env::var("SEMEL_TEST_POSTGRES")?);
    let lanes = &*Box::leak(Box::new(Lanes { pool, waiting: Default::default(), durable: Default::default() }));
    lanes.durable.set(register(&client, lanes)?).expect("it is registered once");
    let mut running = HashMap::<Value, AbortHandle>::new();
    println!("{}", json!({ "event": "ready", "hang_up": true, "supports": SUPPORTS }));
    for line in io::stdin().lines() {
        let message: Value = line?.parse()?;
        let id = message["id"].clone();
        match text(&message, "op") {
            "" => {
                let lane = lanes.waiting.lock().expect("no holder panics").remove(text(&message, "id"));
                // The step that has asked may have been dropped since.
                drop(lane.ok_or("no lane has asked")?.send(message));
            }
            "hang_up" => {
                running.get(&message["call"]).ok_or("the call has ended")?.abort();
                emit("done", id, outcome(&Ok(String::new())));
            }
            _ => {
                let context = message["context"].as_str().map(str::to_owned);
                let task = tokio::spawn(CONTEXT.scope(context, perform(client.clone(), lanes, message)));
                running.retain(|_, task| !task.is_finished());
                running.insert(id.clone(), task.abort_handle());
                tokio::spawn(async {
                    emit("done", id, outcome(&task.await.unwrap_or_else(|error| Err(failed(error)))))
                });
            }
        }
    }
    process::exit(0)
}
