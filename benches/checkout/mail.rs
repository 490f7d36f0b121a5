//! One mail through each way into Semel. `features.py` describes the routes.

use anyhow::{Context, Result, ensure};
use axum::{
    Router,
    http::{HeaderMap, StatusCode},
    routing::{MethodRouter, post},
};
use semel::{
    Client,
    client::{Builder, Durable, Import, StepFailure, Steps, Verdict},
    proxy::{IdempotencyLayer, engine::Who, layer::Options, route::KeyRule},
};
use serde::{Deserialize, Serialize};

use crate::Shop;

#[derive(Serialize, Deserialize, PartialEq)]
struct Item {
    sku: String,
    quantity: u32,
}

#[derive(Serialize, Deserialize, PartialEq)]
struct Order {
    id: String,
    #[serde(default)]
    items: Vec<Item>,
}

#[derive(Clone, Copy)]
enum Way {
    Plain,
    Run(&'static Client),
    Durable(&'static Durable<Order, i32>),
    Import(&'static Client),
}

async fn one_step(shop: &'static Shop, steps: Steps, order: Order) -> Result<i32, StepFailure> {
    let id = &order.id;
    let mail = steps.once("mail", || async { Ok(shop.post("/mails", id, "").await?) }).await?;
    Ok(mail)
}

async fn many_steps(shop: &'static Shop, steps: Steps, order: Order) -> Result<i32, StepFailure> {
    for item in &order.items {
        steps.once(&item.sku, || async { Ok(()) }).await?;
    }
    one_step(shop, steps, order).await
}

async fn each(shop: &'static Shop, steps: Steps, order: Order) -> Result<i32, StepFailure> {
    let items: Vec<(String, u32)> = order.items.iter().map(|item| (item.sku.clone(), item.quantity)).collect();
    steps.each("items", items, |_: u32, _: String| std::future::ready(Ok(()))).await?;
    one_step(shop, steps, order).await
}

async fn import(client: &Client, order: &Order) -> Result<()> {
    let mut rows = Vec::new();
    for item in &order.items {
        rows.push((client.operation("row").key(format!("{} {}", order.id, item.sku)).request_value(item)?, ()));
    }
    let import = Import::new(client).concurrency(1);
    let summary = import.run(rows, async |_, _| Verdict::completed(200, ""), |_, _| {}).await?;
    ensure!(summary.is_complete(), "the import ended with {summary:?}");
    Ok(())
}

async fn send(shop: &'static Shop, way: Way, headers: HeaderMap, body: String) -> Result<String> {
    let order: Order = serde_json::from_str(&body)?;
    let key = headers.get("idempotency-key").context("send an Idempotency-Key")?.to_str()?;
    let id = order.id.clone();
    let mail = match way {
        Way::Plain => shop.post("/mails", &id, "").await?,
        Way::Run(client) => {
            let operation = client.operation("run").key(key).request_value(&order)?;
            operation.run_value(async move |_| shop.post("/mails", &id, "").await.map_err(Verdict::unknown)).await?
        }
        Way::Durable(function) => function.call(key, "anonymous", order).await?,
        Way::Import(client) => {
            // An import is usually a program's main task.
            let runtime = tokio::runtime::Handle::current();
            tokio::task::spawn_blocking(move || runtime.block_on(import(client, &order))).await??;
            shop.post("/mails", &id, "").await?
        }
    };
    Ok(format!(r#"{{"mail":{mail}}}"#))
}

fn route(shop: &'static Shop, way: Way) -> MethodRouter {
    post(move |headers: HeaderMap, body: String| async move {
        let response = send(shop, way, headers, body).await;
        response.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}")))
    })
}

fn durable(function: Durable<Order, i32>) -> Way {
    Way::Durable(Box::leak(Box::new(function)))
}

pub async fn router(shop: &'static Shop) -> Result<Router> {
    let client: &'static Client = Box::leak(Box::new(Client::from_env().await?));
    let protect = IdempotencyLayer::connect(Builder::from_env()?)?
        .who(|_| Ok(Who { tenant: None, principal: Some("anonymous".to_owned()) }))
        .options(Options::default().key(KeyRule::Required))?;
    let with_one_step = durable(client.durable("durable", move |steps, order| one_step(shop, steps, order))?);
    let with_many_steps = durable(client.durable("steps", move |steps, order| many_steps(shop, steps, order))?);
    let with_each = durable(client.durable("each", move |steps, order| each(shop, steps, order))?);
    client.start_worker();
    // A layer covers only the routes before it.
    Ok(Router::new()
        .route("/middleware", route(shop, Way::Plain))
        .layer(protect)
        .route("/plain", route(shop, Way::Plain))
        .route("/run", route(shop, Way::Run(client)))
        .route("/durable", route(shop, with_one_step))
        .route("/steps", route(shop, with_many_steps))
        .route("/each", route(shop, with_each))
        .route("/import", route(shop, Way::Import(client))))
}
