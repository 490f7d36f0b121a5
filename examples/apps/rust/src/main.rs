//! A shop whose orders, charges and mails survive retries and crashes.

mod auth;
mod checkout;
mod database;
mod error;
mod mail;

use std::{env, time::Duration};

use anyhow::Context;
use axum::{Router, middleware::from_fn_with_state, routing::post};
use deadpool_postgres::{Manager, Pool};
use semel::client::{Builder, receipts::Receipts};
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
};
use tower_http::compression::CompressionLayer;

#[derive(Clone)]
struct Shop {
    pool: Pool,
    http: reqwest::Client,
    provider: String,
    mailer: mail::Mailer,
}

fn router(shop: Shop, checkout: checkout::Checkout) -> Router {
    Router::new()
        .route("/api/orders", post(checkout::route).with_state(checkout))
        .route_layer(from_fn_with_state(shop.clone(), auth::authenticate))
        .route("/login", post(auth::login))
        .layer(CompressionLayer::new())
        .with_state(shop)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt::init();
    let database = env::var("DATABASE_URL").context("set DATABASE_URL")?.parse()?;
    let semel = Builder::from_env()?.service("shop").connect_lazy()?;
    let shop = Shop {
        pool: Pool::builder(Manager::new(database, tokio_postgres::NoTls)).build()?,
        http: reqwest::Client::builder().timeout(Duration::from_secs(10)).build()?,
        provider: env::var("PROVIDER_URL").unwrap_or_else(|_| "http://127.0.0.1:8090".into()),
        mailer: mail::Mailer(env::var_os("MAIL_FILE").unwrap_or_else(|| "mail.txt".into()).into()),
    };
    shop.pool.get().await?.batch_execute(include_str!("../schema.sql")).await?;
    Receipts::default().create_table(&**shop.pool.get().await?).await?;
    let own = shop.clone();
    let checkout = semel.durable("checkout", move |steps, input| checkout::place(own, steps, input))?;
    semel.start_worker();

    let mut terminate = signal(SignalKind::terminate())?;
    let listener = TcpListener::bind(env::var("LISTEN").as_deref().unwrap_or("127.0.0.1:3000")).await?;
    let stop = async move { terminate.recv().await.unwrap_or_default() };
    axum::serve(listener, router(shop, checkout)).with_graceful_shutdown(stop).await?;
    semel.close().await;
    Ok(())
}
