//! The axum application that `benches/checkout/run` measures.

mod mail;

use std::{env, time::Duration};

use anyhow::{Context, Result};
use axum::{
    Router,
    http::{HeaderMap, StatusCode},
    routing::post,
};
use semel::{
    Client,
    client::{Durable, StepFailure, Steps, receipts::Receipts},
};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, MutexGuard};
use tokio_postgres::{NoTls, Statement};

const RESEND_WINDOW: Duration = Duration::from_hours(23);

#[derive(Deserialize)]
struct Cart {
    id: String,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Purchase {
    order: i32,
    charge: i32,
    mail: i32,
}

struct Connection {
    db: tokio_postgres::Client,
    insert: Statement,
}

struct Shop {
    pool: Vec<Mutex<Connection>>,
    receipts: Receipts,
    http: reqwest::Client,
    provider: String,
}

impl Shop {
    async fn open() -> Result<Self> {
        let mut pool = Vec::new();
        for _ in 0..variable("POOL_SIZE")?.parse::<usize>()? {
            let (db, connection) = tokio_postgres::connect(&variable("POSTGRES_URL")?, NoTls).await?;
            tokio::spawn(connection);
            let insert = db.prepare("INSERT INTO orders (cart) VALUES ($1) RETURNING id").await?;
            pool.push(Mutex::new(Connection { db, insert }));
        }
        let _ = semel_runtime::tls::provider().install_default();
        let receipts = Receipts::new("semel_receipts")?;
        Ok(Self { pool, receipts, http: reqwest::Client::new(), provider: variable("PROVIDER_URL")? })
    }

    fn connection(&self) -> Result<MutexGuard<'_, Connection>> {
        self.pool.iter().find_map(|one| one.try_lock().ok()).context("there are more callers than POOL_SIZE")
    }

    async fn post(&self, path: &str, cart: &str, key: &str) -> Result<i32> {
        let request = self.http.post(format!("{}{path}", self.provider)).header("idempotency-key", key);
        Ok(request.body(cart.to_owned()).send().await?.text().await?.parse()?)
    }

    async fn unprotected(&self, cart: &str, key: &str) -> Result<Purchase> {
        let order = {
            let Connection { db, insert } = &mut *self.connection()?;
            let tx = db.transaction().await?;
            let order = tx.query_one(&*insert, &[&cart]).await?.get(0);
            tx.commit().await?;
            order
        };
        let charge = self.post("/charges", cart, key).await?;
        Ok(Purchase { order, charge, mail: self.post("/mails", cart, "").await? })
    }

    async fn in_steps(&self, steps: Steps, cart: String) -> Result<Purchase, StepFailure> {
        let cart = &cart;
        let order = {
            let Connection { db, insert } = &mut *self.connection()?;
            steps
                .transaction("order", &self.receipts, db, async |tx| Ok(tx.query_one(&*insert, &[cart]).await?.get(0)))
                .await?
        };
        let pay = |key: String| async move { Ok(self.post("/charges", cart, &key).await?) };
        let charge = steps.resend("charge", RESEND_WINDOW, pay).await?;
        let mail = steps.once("mail", || async { Ok(self.post("/mails", cart, "").await?) }).await?;
        Ok(Purchase { order, charge, mail })
    }

    async fn route(
        &self,
        durable: Option<&Durable<String, Purchase>>,
        headers: HeaderMap,
        body: String,
    ) -> Result<String> {
        let cart: Cart = serde_json::from_str(&body)?;
        let key = headers.get("idempotency-key").context("send an Idempotency-Key")?.to_str()?;
        let purchase = match durable {
            Some(checkout) => checkout.call(key, "anonymous", cart.id).await?,
            None => self.unprotected(&cart.id, key).await?,
        };
        Ok(serde_json::to_string(&purchase)?)
    }
}

fn variable(name: &str) -> Result<String> {
    env::var(name).with_context(|| format!("{name} must be set: use benches/checkout/run"))
}

#[tokio::main]
async fn main() -> Result<()> {
    let Ok(system) = env::var("SYSTEM") else {
        // A plain `cargo bench` starts every target.
        println!("To measure this application, run `benches/checkout/run rust`.");
        return Ok(());
    };
    let shop: &Shop = Box::leak(Box::new(Shop::open().await?));
    let client = if system == "semel" { Some(Client::from_env().await?) } else { None };
    let mut durable = None;
    if let Some(client) = &client {
        shop.receipts.create_table(&shop.connection()?.db).await?;
        let checkout = client.durable("checkout", move |steps, cart| shop.in_steps(steps, cart))?;
        durable = Some(&*Box::leak(Box::new(checkout)));
        client.start_worker();
    }
    let route = move |headers: HeaderMap, body: String| async move {
        let response = shop.route(durable, headers, body).await;
        response.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}")))
    };
    let app = if system == "mail" { mail::router(shop).await? } else { Router::new().route("/checkout", post(route)) };
    let listener = tokio::net::TcpListener::bind(format!("127.0.0.1:{}", variable("PORT")?)).await?;
    Ok(axum::serve(listener, app).await?)
}
