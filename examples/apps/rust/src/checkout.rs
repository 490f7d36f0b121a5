//! The checkout is a durable function: an order, a charge and a mail, each in a step.

use std::time::Duration;

use axum::{
    Extension,
    extract::State,
    http::{HeaderMap, HeaderValue, StatusCode},
    response::IntoResponse,
};
use semel::client::{Declined, Durable, StepError, StepFailure, Steps, receipts::Receipts};
use serde_json::{Value, json};

use crate::{
    Shop,
    auth::User,
    database::Postgres,
    error::{json, parse},
    mail::Mailer,
};

/// How long the provider remembers a key, less a margin.
const RESEND_FOR: Duration = Duration::from_hours(23);

/// From a user's id and a cart to an order.
pub type Checkout = Durable<(i64, Cart), Value>;

#[derive(serde::Serialize, serde::Deserialize, PartialEq)]
pub struct Cart {
    item: String,
    /// The provider's token, never a card number.
    card: String,
}

pub async fn route(
    State(checkout): State<Checkout>,
    Extension(User(user)): Extension<User>,
    headers: HeaderMap,
    body: String,
) -> axum::response::Result<impl IntoResponse> {
    let key = headers.get("idempotency-key").map(HeaderValue::as_bytes).unwrap_or_default();
    let order = checkout.call(key, user, (user, parse(&body)?)).await?;
    Ok((StatusCode::CREATED, json(order)))
}

pub async fn place(shop: Shop, steps: Steps, (user, cart): (i64, Cart)) -> Result<Value, StepFailure> {
    let (receipts, db) = (Receipts::default(), Postgres(shop.pool.clone()));
    let insert = "INSERT INTO orders (user_id, item) VALUES ($1, $2) RETURNING id";
    let order: i64 = steps
        .transaction_in("order", &receipts, &db, async |tx| {
            Ok(tx.db().query_one(insert, &[&user, &cart.item]).await?.get(0))
        })
        .await?;
    let charge = steps.resend("charge", RESEND_FOR, |key| pay(&shop, order, &cart.card, key)).await;
    if let Err(StepError::Declined(_)) = charge {
        let cancel = "UPDATE orders SET cancelled = true WHERE id = $1";
        steps
            .transaction_in("cancel", &receipts, &db, async |tx| Ok(tx.db().execute(cancel, &[&order]).await?))
            .await?;
    }
    let charge = charge?;
    confirm(&shop.mailer, order, &steps).await?;
    Ok(json!({ "id": order, "item": cart.item, "charge": charge["id"] }))
}

async fn pay(shop: &Shop, order: i64, card: &str, key: String) -> Result<Value, StepFailure> {
    let request = shop.http.post(format!("{}/charges", shop.provider)).header("idempotency-key", key);
    let response = request.body(json!({ "order": order, "card": card }).to_string()).send().await?;
    if response.status() == StatusCode::PAYMENT_REQUIRED {
        return Err(Declined::new("card_declined").into());
    }
    Ok(serde_json::from_slice(&response.error_for_status()?.bytes().await?)?)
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
        let checkout =
            store.client().durable("checkout", async move |steps, order| Ok(confirm(&mailer, order, &steps).await?));
        let checkout = checkout.unwrap();
        store.crash_after_effect();
        checkout.call("k", "ann", 1).await.unwrap_err();
        checkout.call("k", "ann", 1).await.unwrap();
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "order 1 is confirmed\n");
    }
}
