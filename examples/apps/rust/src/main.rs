//! A shop whose orders, charges and mails survive retries and crashes.

mod auth;
mod checkout;
mod error;
mod mail;

use std::{env, time::Duration};

use anyhow::Context;
use axum::{Router, middleware::from_fn_with_state, routing::post};
use deadpool_postgres::{Manager, Pool};
use semel::{
    Client,
    client::{Builder, receipts::Receipts},
    proxy::{
        IdempotencyLayer,
        engine::Who,
        layer::{Options, Recovery},
    },
};
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
};
use tower_http::compression::CompressionLayer;

#[derive(Clone)]
struct Shop {
    semel: Client,
    pool: Pool,
    http: reqwest::Client,
    provider: String,
    mailer: mail::Mailer,
}

fn router(shop: Shop, layer: IdempotencyLayer) -> anyhow::Result<Router> {
    let idempotent = layer
        .who(|head| Ok(Who { tenant: None, principal: head.extensions.get().map(|auth::User(id)| id.to_string()) }))
        .options(Options::default().steps(["POST /api/orders"]))?
        .recovery(Recovery::default().keep_request(true))?;
    Ok(Router::new()
        .route("/api/orders", post(checkout::checkout).layer(idempotent))
        // Outside the idempotency layer, so that a replay is authenticated too.
        .route_layer(from_fn_with_state(shop.clone(), auth::authenticate))
        .route("/login", post(auth::login))
        .layer(CompressionLayer::new())
        .with_state(shop))
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt::init();
    let database = env::var("DATABASE_URL").context("set DATABASE_URL")?.parse()?;
    let layer = IdempotencyLayer::connect(Builder::from_env()?.service("shop"))?;
    let shop = Shop {
        semel: layer.client().clone(),
        pool: Pool::builder(Manager::new(database, tokio_postgres::NoTls)).build()?,
        http: reqwest::Client::builder().timeout(Duration::from_secs(10)).build()?,
        provider: env::var("PROVIDER_URL").unwrap_or_else(|_| "http://127.0.0.1:8090".into()),
        mailer: mail::Mailer(env::var_os("MAIL_FILE").unwrap_or_else(|| "mail.txt".into()).into()),
    };
    shop.pool.get().await?.batch_execute(include_str!("../schema.sql")).await?;
    Receipts::default().create_table(&**shop.pool.get().await?).await?;
    tokio::spawn(checkout::finish_abandoned(shop.clone()));

    let mut terminate = signal(SignalKind::terminate())?;
    let listener = TcpListener::bind(env::var("LISTEN").as_deref().unwrap_or("127.0.0.1:3000")).await?;
    let stop = async move { terminate.recv().await.unwrap_or_default() };
    axum::serve(listener, router(shop, layer.clone())?).with_graceful_shutdown(stop).await?;
    layer.drain(Duration::from_secs(30)).await;
    Ok(())
}
