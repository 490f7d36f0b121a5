//! The checkout: an order, a charge and a mail, each in a step.

use std::time::Duration;

use axum::{Extension, extract::State, http::StatusCode, response::IntoResponse};
use semel::client::{Abandoned, Outcome, StepError, StepFailure, Steps, receipts::Receipts};
use serde_json::{Value, json};

use crate::{
    Shop,
    auth::User,
    error::{Failure, json, parse},
    mail::Mailer,
};

/// How long the provider remembers a key, less a margin.
const RESEND_FOR: Duration = Duration::from_hours(23);
const FINISH_INTERVAL: Duration = Duration::from_secs(60);

#[derive(serde::Deserialize)]
struct Cart {
    item: String,
}

pub async fn checkout(
    State(shop): State<Shop>,
    Extension(User(user)): Extension<User>,
    Extension(steps): Extension<Steps>,
    body: String,
) -> Result<impl IntoResponse, Failure> {
    let order = place(&shop, user, parse(&body)?, &steps).await.map_err(Failure::retry)?;
    Ok((StatusCode::CREATED, json(order)))
}

/// Finishes the checkouts whose callers have given up.
pub async fn finish_abandoned(shop: Shop) {
    let finish = async |left: Abandoned, steps| {
        let user = left.principal().ok_or("no user was kept")?.parse()?;
        let cart = serde_json::from_slice(&left.body().ok_or("no body was kept")?)?;
        let order = place(&shop, user, cart, &steps).await?;
        Ok(Outcome::new(201).content_type("application/json").body(order.to_string()))
    };
    loop {
        if let Err(error) = shop.semel.finish("POST /api/orders", finish).await {
            tracing::warn!(%error, "could not look for abandoned checkouts");
        }
        tokio::time::sleep(FINISH_INTERVAL).await;
    }
}

async fn place(shop: &Shop, user: i64, cart: Cart, steps: &Steps) -> Result<Value, StepFailure> {
    let insert = "INSERT INTO orders (user_id, item) VALUES ($1, $2) RETURNING id";
    let order: i64 = steps
        .transaction("order", &Receipts::default(), &mut *shop.pool.get().await?, async |transaction| {
            Ok(transaction.query_one(insert, &[&user, &cart.item]).await?.get(0))
        })
        .await?;
    let charge = steps.resend("charge", RESEND_FOR, |key| pay(shop, order, key)).await?;
    confirm(&shop.mailer, order, steps).await?;
    Ok(json!({ "id": order, "item": cart.item, "charge": charge["id"] }))
}

async fn pay(shop: &Shop, order: i64, key: String) -> Result<Value, StepFailure> {
    let request = shop.http.post(format!("{}/charges", shop.provider)).header("idempotency-key", key);
    let response = request.body(json!({ "order": order }).to_string()).send().await?.error_for_status()?;
    Ok(serde_json::from_slice(&response.bytes().await?)?)
}

/// A mail can't be repeated safely, and the order does not wait for one that has failed.
async fn confirm(mailer: &Mailer, order: i64, steps: &Steps) -> Result<Option<()>, StepError> {
    let send = async || Ok(mailer.send(&format!("order {order} is confirmed")).await?);
    steps.optional().once("mail", send).await
}

#[cfg(test)]
mod tests {
    use semel::client::testing::TestStore;

    use super::*;

    #[tokio::test]
    async fn a_crash_after_the_mail_does_not_send_it_again() {
        let (store, file) = (TestStore::new().unwrap(), tempfile::NamedTempFile::new().unwrap());
        let mailer = Mailer(file.path().into());
        store.crash_after_effect();
        for fails in [true, false] {
            let run = store.client().operation("checkout").key("k").request_json("1").run_steps(async |steps| {
                confirm(&mailer, 1, &steps).await?;
                if fails { Err("the process died".into()) } else { Ok(()) }
            });
            assert_eq!(run.await.is_err(), fails);
        }
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "order 1 is confirmed\n");
    }
}
