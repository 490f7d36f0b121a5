//! The function that follows the runner's orders.

use std::{
    collections::HashMap,
    sync::{Mutex, OnceLock},
    time::Duration,
};

use futures_util::{
    FutureExt,
    future::{BoxFuture, join_all, select_all, try_join_all},
};
use semel::client::{Check, Checked, Durable, Later, StepError, Steps, receipts::Receipts};
use semel_runtime::entropy;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::{Semaphore, oneshot};

use crate::{
    CONTEXT,
    orders::{Failure, duration, emit, failed, list, obey, outcome, text, wrapped},
    pool::Pool,
    shapes,
};

const HOUR: Duration = Duration::from_hours(1);
const INSERT: &str = "INSERT INTO effects (value) VALUES ($1)";

type Performed<'a> = BoxFuture<'a, Result<String, Failure>>;

#[derive(PartialEq, Serialize, Deserialize)]
pub struct Input {
    pub argument: String,
}

pub struct Lanes {
    pub pool: Pool,
    /// The open question of each lane.
    pub waiting: Mutex<HashMap<String, oneshot::Sender<Value>>>,
    pub durable: OnceLock<Durable<Input, String>>,
}

/// Tells the runner of an order in a block that is dropped before it has ended.
struct Begun<'a>(Option<&'a str>);

impl Drop for Begun<'_> {
    fn drop(&mut self) {
        self.0.inspect(|id| emit("next", *id, json!({ "result": "cancelled" })));
    }
}

impl Lanes {
    pub async fn function(&'static self, steps: Steps<Failure>, argument: String) -> Result<String, Failure> {
        let entry = json!({ "argument": argument, "context": CONTEXT.try_get().ok().flatten() });
        self.follow(&steps, &entropy::uuid().hyphenated(), "enter", entry).await
    }

    async fn ask(&self, lane: &str, event: &str, members: Value) -> Value {
        let (sender, order) = oneshot::channel();
        self.waiting.lock().expect("no holder panics").insert(lane.to_owned(), sender);
        emit(event, lane, members);
        order.await.expect("a lane has one question at a time")
    }

    fn follow<'a>(
        &'static self,
        steps: &'a Steps<Failure>,
        lane: &'a str,
        event: &'a str,
        members: Value,
    ) -> Performed<'a> {
        async move {
            let (mut order, mut last_error) = (self.ask(lane, event, members).await, None);
            loop {
                let result = match text(&order, "do") {
                    "step" | "fork" | "label" | "block" | "spawn" | "forget" | "added" | "each" => {
                        self.perform(steps, Some(lane), &order).await
                    }
                    "rethrow" => return Err(wrapped(last_error.expect("the lane has caught an error"), &order)),
                    _ => return obey(&order),
                };
                order = self.ask(lane, "next", outcome(&result)).await;
                last_error = result.err().or(last_error);
            }
        }
        .boxed()
    }

    /// An order in a block has no lane.
    fn perform<'a>(&'static self, steps: &'a Steps<Failure>, lane: Option<&'a str>, order: &'a Value) -> Performed<'a> {
        async move {
            match text(order, "do") {
                "step" => return self.step(steps, lane, order).await,
                "each" => return self.each(steps, order).await,
                "call" => {
                    let (key, durable) = (text(order, "key"), self.durable.get().expect("it is registered"));
                    return Ok(durable.call(key, text(order, "principal"), Input { argument: key.to_owned() }).await?);
                }
                "added" => {
                    let item = text(order, "item");
                    let own = if item.is_empty() { steps.clone() } else { steps.item(item) };
                    return Ok(if own.added(text(order, "name"))? { "yes" } else { "no" }.to_owned());
                }
                "label" => steps.label(text(order, "name"), text(order, "value")),
                "forget" => {
                    drop(steps.once(text(order, "name"), || self.act(steps, order["lane"].as_str(), order, None)))
                }
                "spawn" => {
                    let (steps, lane) = (steps.clone(), text(order, "lane").to_owned());
                    tokio::spawn(async move { self.follow(&steps, &lane, "next", json!({})).await });
                }
                "fork" => {
                    let lanes = list(&order["lanes"]).iter().filter_map(Value::as_str);
                    let lanes: Vec<_> = lanes.map(|lane| self.follow(steps, lane, "next", json!({}))).collect();
                    join_all(lanes).await.into_iter().collect::<Result<Vec<_>, _>>()?;
                }
                "together" => self.together(steps, order).await?,
                _ => match self.block(steps, &order["orders"]).await {
                    Err(Failure::Declined(_)) if order["undo"].is_array() => self.block(steps, &order["undo"]).await?,
                    result => result?,
                },
            }
            Ok(String::new())
        }
        .boxed()
    }

    /// Tells the runner what happens, and waits for it only inside a step's function.
    async fn block(&'static self, steps: &Steps<Failure>, orders: &Value) -> Result<(), Failure> {
        for order in list(orders) {
            let mut begun = Begun(Some(text(order, "id")));
            emit("begin", begun.0, json!({}));
            let result = self.perform(steps, None, order).await;
            emit("next", begun.0.take(), outcome(&result));
            result?;
        }
        Ok(())
    }

    async fn each(&'static self, steps: &Steps<Failure>, order: &Value) -> Result<String, Failure> {
        let letters = list(&order["items"]).iter().filter_map(Value::as_str);
        let mut items: Vec<_> = letters.map(|item| Ok((item.to_lowercase(), item.to_owned()))).collect();
        let pause = duration(order, "pause_ms");
        if !pause.is_zero() {
            items.push(Err(Failure::Other(Later::new(pause).into())));
        }
        let act = |item: String, key: String| {
            let members = json!({ "order": order["id"], "item": item, "key": key });
            async move { obey(&self.ask(&entropy::uuid().hyphenated(), "act", members).await).map(drop) }.boxed()
        };
        let limit = order["limit"].as_u64().expect("the order has a limit");
        let (name, steps) = (text(order, "name"), steps.limit(limit as usize));
        let counts = if order["resend"] == true {
            steps.resend_each(name, HOUR, items, act).await?
        } else {
            steps.each(name, items, act).await?
        };
        Ok(format!("{}/{}", counts.done, counts.declined))
    }

    async fn together(&'static self, steps: &Steps<Failure>, order: &Value) -> Result<(), Failure> {
        let lanes = list(&order["lanes"]);
        let limit = order["limit"].as_u64().filter(|limit| *limit > 0).map_or(lanes.len(), |limit| limit as usize);
        let (slots, ended) = (&Semaphore::new(limit), &Mutex::new(Vec::new()));
        let lane = move |number: usize| {
            async move {
                let _slot = slots.acquire().await;
                self.block(steps, &lanes[number]).await?;
                ended.lock().expect("no holder panics").push(number);
                Ok::<_, Failure>(number)
            }
            .boxed()
        };
        let numbers = match text(order, "how") {
            "map" => steps.map(0..lanes.len(), limit, lane).await?,
            "race" => vec![select_all((0..lanes.len()).map(lane)).await.0?],
            _ => {
                try_join_all((0..lanes.len()).map(lane)).await?;
                ended.lock().expect("no holder panics").clone()
            }
        };
        for (number, then) in numbers.into_iter().zip(list(&order["then"])) {
            emit("result", text(order, "id"), json!({ "lane": number }));
            self.block(steps, then).await?;
        }
        Ok(())
    }

    async fn step(&'static self, steps: &Steps<Failure>, lane: Option<&str>, order: &Value) -> Result<String, Failure> {
        let (name, item, receipts) = (text(order, "name"), text(order, "item"), Receipts::default());
        let (own, optional) = if item.is_empty() {
            (steps.clone(), steps.optional())
        } else {
            (steps.item(item), steps.item(item).optional())
        };
        let (act, send) = (|| self.act(steps, lane, order, None), |key| self.act(steps, lane, order, Some(key)));
        let check = Check::new(duration(order, "settles_after_ms"), |key| self.check(lane, order, key));
        let or_empty = |result: Result<Option<String>, StepError>| result.map(Option::unwrap_or_default);
        Ok(match (text(order, "kind"), order["optional"] == true, order["settles_after_ms"].is_number()) {
            _ if order["shape"].is_string() => shapes::read(&own, name, text(order, "shape"), act()).await,
            ("retry", false, _) => own.retry(name, act).await,
            ("once", false, false) => own.once(name, act).await,
            ("once", false, true) => own.once_checked(name, act, check).await,
            ("resend", false, false) => own.resend(name, HOUR, send).await,
            ("resend", false, true) => own.resend_checked(name, HOUR, send, check).await,
            ("retry", true, _) => or_empty(optional.retry(name, act).await),
            ("once", true, false) => or_empty(optional.once(name, act).await),
            ("once", true, true) => or_empty(optional.once_checked(name, act, check).await),
            ("resend", true, false) => or_empty(optional.resend(name, HOUR, send).await),
            ("resend", true, true) => or_empty(optional.resend_checked(name, HOUR, send, check).await),
            // Both forms take part, so each reads the other's receipts. This one holds a connection during its claim.
            _ if entropy::uuid().0[0] < 128 && self.pool.is_mostly_free() => {
                let mut connection = self.pool.get().await.map_err(Failure::Other)?;
                let write = own.transaction(name, &receipts, &mut connection.db, async |tx| {
                    self.write(steps, lane, order, tx.client()).await
                });
                let result = write.await;
                connection.put_back().await;
                result
            }
            _ => {
                own.transaction_in(name, &receipts, &self.pool, async |tx| self.write(steps, lane, order, &tx.db).await)
                    .await
            }
        }?)
    }

    async fn ask_provider(&self, lane: Option<&str>, order: &Value, event: &str, key: Option<String>) -> Value {
        match lane {
            Some(lane) => self.ask(lane, event, json!({ "key": key })).await,
            None => self.ask(&entropy::uuid().hyphenated(), event, json!({ "key": key, "order": order["id"] })).await,
        }
    }

    async fn act(
        &'static self,
        steps: &Steps<Failure>,
        lane: Option<&str>,
        order: &Value,
        key: Option<String>,
    ) -> Result<String, Failure> {
        self.block(steps, &order["inside"]).await?;
        obey(&self.ask_provider(lane, order, "act", key).await)
    }

    async fn check(&self, lane: Option<&str>, order: &Value, key: String) -> Result<Checked<String>, Failure> {
        let answer = self.ask_provider(lane, order, "check", Some(key)).await;
        match text(&answer, "do") {
            "found" => Ok(Checked::Found(text(&answer, "value").to_owned())),
            "not_found" => Ok(Checked::NotFound),
            _ => Err(obey(&answer).map_or_else(|failure| failure, |_| failed("that is no verdict"))),
        }
    }

    async fn write(
        &'static self,
        steps: &Steps<Failure>,
        lane: Option<&str>,
        order: &Value,
        db: &tokio_postgres::Client,
    ) -> Result<String, Failure> {
        self.block(steps, &order["inside"]).await?;
        let answer = self.ask_provider(lane, order, "act", None).await;
        db.execute(INSERT, &[&text(&answer, "value")]).await.map_err(failed)?;
        obey(&answer)
    }
}
