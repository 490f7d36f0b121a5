//! The function that follows the runner's orders.

use std::{collections::HashMap, time::Duration};

use futures_util::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use parking_lot::Mutex;
use semel::client::{Declined, StepError, StepFailure, Steps, receipts::Receipts};
use serde_json::{Value, json};
use tokio::sync::oneshot;

use crate::pool::Pool;

const HOUR: Duration = Duration::from_hours(1);
const INSERT: &str = "INSERT INTO effects (value) VALUES ($1)";

pub struct Lanes {
    pub pool: Pool,
    /// The open question of each lane.
    pub waiting: Mutex<HashMap<String, oneshot::Sender<Value>>>,
}

pub enum Failure {
    Declined(Declined),
    Other(StepFailure),
}

impl From<StepError> for Failure {
    fn from(error: StepError) -> Self {
        match error {
            StepError::Declined(refusal) => Self::Declined(refusal),
            error => Self::Other(error.into()),
        }
    }
}

impl Failure {
    fn raise(self) -> StepFailure {
        match self {
            Self::Declined(refusal) => refusal.into(),
            Self::Other(failure) => failure,
        }
    }
}

pub fn text<'a>(message: &'a Value, name: &str) -> &'a str {
    message[name].as_str().unwrap_or_default()
}

pub fn outcome(result: &Result<String, Failure>) -> Value {
    match result {
        Ok(value) => json!({ "result": "ok", "value": value }),
        Err(Failure::Declined(refusal)) => json!({ "result": "declined", "value": refusal.data() }),
        Err(Failure::Other(failure)) => json!({ "result": "error", "value": failure.to_string() }),
    }
}

pub fn emit(event: &str, id: impl Into<Value>, mut members: Value) {
    (members["event"], members["id"]) = (event.into(), id.into());
    println!("{members}");
}

fn obey(order: &Value) -> Result<String, Failure> {
    let value = text(order, "value");
    match text(order, "do") {
        "return" => Ok(value.to_owned()),
        "decline" => Err(Failure::Declined(Declined::new(value))),
        "no_effect" => Err(Failure::Other(StepFailure::no_effect(value))),
        _ => Err(Failure::Other(value.into())),
    }
}

impl Lanes {
    pub async fn function(&self, steps: Steps, argument: String) -> Result<String, StepFailure> {
        let lane = semel_runtime::entropy::uuid().hyphenated();
        self.follow(&steps, &lane, "enter", json!({ "argument": argument })).await.map_err(Failure::raise)
    }

    async fn ask(&self, lane: &str, event: &str, members: Value) -> Value {
        let (sender, order) = oneshot::channel();
        self.waiting.lock().insert(lane.to_owned(), sender);
        emit(event, lane, members);
        order.await.expect("a lane has one question at a time")
    }

    fn follow<'a>(
        &'a self,
        steps: &'a Steps,
        lane: &'a str,
        event: &'a str,
        members: Value,
    ) -> BoxFuture<'a, Result<String, Failure>> {
        async move {
            let (mut order, mut last_error) = (self.ask(lane, event, members).await, None);
            loop {
                let result = match text(&order, "do") {
                    "step" => self.step(steps, lane, &order).await,
                    "fork" => {
                        let lanes = order["lanes"].as_array().into_iter().flatten().filter_map(Value::as_str);
                        let lanes: Vec<_> = lanes.map(|lane| self.follow(steps, lane, "next", json!({}))).collect();
                        join_all(lanes).await.into_iter().find(Result::is_err).unwrap_or(Ok(String::new()))
                    }
                    "label" => {
                        steps.label(text(&order, "name"), text(&order, "value"));
                        Ok(String::new())
                    }
                    "rethrow" => return Err(last_error.expect("the lane has caught an error")),
                    _ => return obey(&order),
                };
                order = self.ask(lane, "next", outcome(&result)).await;
                last_error = result.err().or(last_error);
            }
        }
        .boxed()
    }

    async fn step(&self, steps: &Steps, lane: &str, order: &Value) -> Result<String, Failure> {
        let (name, item, receipts) = (text(order, "name"), text(order, "item"), Receipts::default());
        let steps = if item.is_empty() { steps.clone() } else { steps.item(item) };
        let (act, send) = (|| self.act(lane, json!({})), |key: String| self.act(lane, json!({ "key": key })));
        Ok(match (text(order, "kind"), order["optional"] == true) {
            ("retry", false) => steps.retry(name, act).await?,
            ("once", false) => steps.once(name, act).await?,
            ("resend", false) => steps.resend(name, HOUR, send).await?,
            ("retry", true) => steps.optional().retry(name, act).await?.unwrap_or_default(),
            ("once", true) => steps.optional().once(name, act).await?.unwrap_or_default(),
            ("resend", true) => steps.optional().resend(name, HOUR, send).await?.unwrap_or_default(),
            // Both forms take part, so each reads the other's receipts. This one holds a connection during its claim.
            _ if semel_runtime::entropy::uuid().0[0] < 128 && self.pool.is_mostly_free() => {
                let mut connection = self.pool.get().await.map_err(Failure::Other)?;
                let result = steps
                    .transaction(name, &receipts, &mut connection.db, async |tx| self.write(lane, tx.client()).await)
                    .await;
                connection.put_back().await;
                result?
            }
            _ => steps.transaction_in(name, &receipts, &self.pool, async |tx| self.write(lane, &tx.db).await).await?,
        })
    }

    async fn act(&self, lane: &str, members: Value) -> Result<String, StepFailure> {
        obey(&self.ask(lane, "act", members).await).map_err(Failure::raise)
    }

    async fn write(&self, lane: &str, db: &tokio_postgres::Client) -> Result<String, StepFailure> {
        let order = self.ask(lane, "act", json!({})).await;
        db.execute(INSERT, &[&text(&order, "value")]).await?;
        obey(&order).map_err(Failure::raise)
    }
}
