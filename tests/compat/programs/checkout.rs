//! A checkout in Rust, as durable functions and without steps: `compat_checkout PORT`. See ../README.md.

use std::{env, error::Error, fmt::Debug, time::Duration};

use axum::{
    Router,
    extract::State,
    http::{HeaderMap, StatusCode},
    response::Result as Answer,
    routing::post,
};
use semel::{
    Client,
    client::{Builder, Declined, Durable, OnFailure, StepError, StepFailure, Steps, Verdict, receipts::Receipts},
    proxy::{IdempotencyLayer, engine::Who, layer::Recovery},
};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

type Failure = (StatusCode, String);
type Function = Durable<Cart, Vec<String>>;

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Cart {
    name: String,
    note: String,
    count: u32,
    tags: Vec<String>,
}

fn failure(error: impl Debug) -> Failure {
    (StatusCode::INTERNAL_SERVER_ERROR, format!("{error:?}"))
}

fn header(headers: &HeaderMap, name: &str) -> String {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned()
}

async fn database() -> Result<tokio_postgres::Client, tokio_postgres::Error> {
    let url = env::var("DATABASE_URL").unwrap_or_default();
    let (db, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await?;
    tokio::spawn(connection);
    Ok(db)
}

async fn call(cart: &Cart, point: &str, argument: String) -> Result<String, StepFailure> {
    let url = format!("{}/{}/{point}/{argument}", env::var("PROVIDER_URL")?, cart.name);
    let client = reqwest::Client::builder().tls_certs_only([]).build()?;
    let response = client.get(url).send().await?;
    if response.status() == StatusCode::PAYMENT_REQUIRED {
        return Err(Declined::new(response.text().await?).into());
    }
    Ok(response.error_for_status()?.text().await?)
}

async fn place(cart: &Cart, steps: Steps) -> Result<[String; 5], Box<dyn Error + Send + Sync>> {
    let effect = |point| call(cart, point, String::new());
    let order = effect("order");
    let results = [
        steps.transaction("order", &Receipts::default(), &mut database().await?, async |_| order.await).await?,
        steps.resend("charge", Duration::from_hours(90 * 24), |key| call(cart, "charge", key)).await?,
        steps.item(7).once("ship", || effect("parcel")).await?,
        steps.item("é/😀").item("").once("ship", || effect("pallet")).await?,
        steps.optional().once("mail", || effect("mail")).await?.unwrap_or_default(),
    ];
    steps.label("order", &results[0]);
    effect("end").await.map_err(|error| error.to_string())?;
    Ok(results)
}

async fn purchase(steps: Steps, cart: Cart) -> Result<Vec<String>, StepFailure> {
    let price = steps.retry("price", || call(&cart, "price", String::new())).await?;
    let results = place(&cart, steps.clone()).await;
    if results.as_ref().is_err_and(|error| matches!(error.downcast_ref(), Some(StepError::Declined(_)))) {
        let undo = call(&cart, "undo", String::new());
        steps.transaction("undo", &Receipts::default(), &mut database().await?, async |_| undo.await).await?;
    }
    let results = results?;
    steps.optional().resend("notify", Duration::from_hours(90 * 24), |key| call(&cart, "notify", key)).await?;
    Ok([cart.note, price].into_iter().chain(results).collect())
}

async fn mailing(steps: Steps, cart: Cart) -> Result<Vec<String>, StepFailure> {
    let (cart, within) = (&cart, Duration::from_hours(90 * 24));
    let points = |name| (1..=5).map(move |number| (format!("é/{name}-{number}"), format!("{name}-{number}")));
    let send = |point: String, key| async move { call(cart, &point, key).await.map(drop) };
    steps.optional().resend("notify", within, |key| call(cart, "notify", key)).await?;
    let letters = steps.each("letter", points("letter").collect::<Vec<_>>(), send).await?;
    let texts = steps.resend_each("text", within, points("text").collect::<Vec<_>>(), send).await?;
    Ok([letters, texts].map(|counts| format!("{}/{}", counts.done, counts.declined)).to_vec())
}

async fn checkout(steps: Steps, cart: Cart) -> Result<Vec<String>, StepFailure> {
    Ok(place(&cart, steps).await?.to_vec())
}

async fn place_without_steps(cart: &Cart) -> Result<Vec<String>, StepFailure> {
    let mut results = Vec::new();
    for point in ["order", "charge", "parcel", "pallet", "mail"] {
        results.push(call(cart, point, String::new()).await?);
    }
    Ok(results)
}

async fn route(body: String) -> Result<String, Failure> {
    let cart: Cart = serde_json::from_str(&body).map_err(failure)?;
    serde_json::to_string(&place_without_steps(&cart).await.map_err(failure)?).map_err(failure)
}

async fn run(State(semel): State<Client>, headers: HeaderMap, body: String) -> Result<String, Failure> {
    let cart: Cart = serde_json::from_str(&body).map_err(failure)?;
    let (key, user) = (header(&headers, "idempotency-key"), header(&headers, "x-user"));
    let operation = semel.operation("checkout").key(key).principal(user).request_value(&cart).map_err(failure)?;
    // The future of `run_value` with an async closure is not known to be `Send`.
    let runtime = tokio::runtime::Handle::current();
    let results = tokio::task::block_in_place(|| {
        let operation = operation.keep_request(true);
        runtime.block_on(operation.run_value(async |_| place_without_steps(&cart).await.map_err(Verdict::unknown)))
    });
    serde_json::to_string(&results.map_err(failure)?).map_err(failure)
}

async fn call_function(State(function): State<Function>, headers: HeaderMap, body: String) -> Answer<String> {
    let cart = serde_json::from_str(&body).map_err(failure)?;
    let results = function.call(header(&headers, "idempotency-key"), header(&headers, "x-user"), cart).await?;
    Ok(serde_json::to_string(&results).map_err(failure)?)
}

async fn finish_due(State(semel): State<Client>) -> Result<String, Failure> {
    Ok(semel.finish_due().await.map_err(failure)?.to_string())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let port = env::args().nth(1).ok_or("expected PORT")?;
    #[allow(deprecated, reason = "this program also builds with earlier releases, which use ring")]
    rustls::crypto::ring::default_provider().install_default().map_err(|_| "a TLS provider is already installed")?;
    Receipts::default().create_table(&database().await?).await?;
    let idempotent = IdempotencyLayer::connect(Builder::from_env()?)?
        .who(|head| Ok(Who { tenant: None, principal: Some(header(&head.headers, "x-user")) }));
    let semel = Builder::from_env()?.connect_lazy()?;
    let placing: Function = semel.durable("place", checkout)?;
    let app: Router<Client> = Router::new()
        .route("/place", post(call_function).with_state(placing.clone()))
        .route("/call", post(call_function).with_state(semel.durable("purchase", purchase)?))
        .route("/mailing", post(call_function).with_state(semel.durable("mailing", mailing)?))
        .route("/finish-due", post(finish_due))
        .route("/start-worker", post(async |State(semel): State<Client>| semel.start_worker()));
    let app = if env::var("UPGRADE").is_ok_and(|form| form == "plain") {
        let idempotent = idempotent.recovery(Recovery::default().keep_request(true))?;
        app.route("/route", post(route).layer(idempotent.clone()))
            .route("/carts/{name}/checkout", post(route).layer(idempotent))
            .route("/run", post(run))
    } else {
        let moved: Function = semel.durable("checkout", checkout)?.formerly("checkout")?.formerly("POST /route")?;
        let in_front = idempotent.recovery(Recovery::default().on_failure(OnFailure::Retry))?;
        app.route("/route", post(call_function).with_state(moved.clone()))
            .route("/carts/{name}/checkout", post(call_function).layer(in_front).with_state(placing))
            .route("/run", post(call_function).with_state(moved))
    };
    Ok(axum::serve(TcpListener::bind(format!("127.0.0.1:{port}")).await?, app.with_state(semel)).await?)
}
