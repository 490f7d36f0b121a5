//! Routes with steps in the tower layer.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{Extension, Router, body::Body, extract::State, routing::post};
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use semel_client::{
    Client, Declined, KeyStatus, OnFailure, Outcome, StepError, StepFailure, Steps, receipts::Receipts,
};
use semel_proxy::{
    Door, IdempotencyLayer, Settings,
    engine::Who,
    layer::{Options, Recovery},
};
use semel_testkit::{
    TestNode,
    shop::{Shop, connect},
};
use tower::ServiceExt;

/// A checkout that fails once, at the point that a test chooses.
#[derive(Default)]
struct Checkout {
    /// Without one, the order is a `once` step.
    database: Option<String>,
    fails_at: Mutex<&'static str>,
    charges: Mutex<Vec<String>>,
    effects: Mutex<Vec<&'static str>>,
}

impl Checkout {
    fn fail_at(&self, point: &'static str) {
        *self.fails_at.lock().unwrap() = point;
    }

    fn pass(&self, point: &str) -> Result<(), StepFailure> {
        let mut fails_at = self.fails_at.lock().unwrap();
        if *fails_at == point { Err(std::mem::take(&mut *fails_at).into()) } else { Ok(()) }
    }

    fn act(&self, effect: &'static str) -> Result<(), StepFailure> {
        self.effects.lock().unwrap().push(effect);
        self.pass(effect)
    }

    fn take_effects(&self) -> Vec<&'static str> {
        std::mem::take(&mut self.effects.lock().unwrap())
    }

    async fn order(&self, steps: &Steps) -> Result<(), StepError> {
        let Some(url) = &self.database else { return steps.once("order", async || self.act("order")).await };
        let (receipts, mut db) = (Receipts::default(), connect(url).await);
        let order = steps.transaction("order", &receipts, &mut db, async |transaction| {
            transaction.batch_execute("INSERT INTO orders DEFAULT VALUES").await?;
            self.pass("order")
        });
        order.await
    }

    async fn run(&self, steps: &Steps) -> Result<(), StepFailure> {
        self.pass("start")?;
        self.order(steps).await?;
        self.pass("after order")?;
        let charge = steps.resend("charge", Duration::from_hours(1), async |key| {
            self.charges.lock().unwrap().push(key);
            self.pass("charge")
        });
        charge.await?;
        self.pass("after charge")?;
        steps.optional().once("mail", async || self.act("mail")).await?;
        self.pass("end")
    }
}

async fn checkout(State(checkout): State<Arc<Checkout>>, Extension(steps): Extension<Steps>) -> StatusCode {
    assert!(checkout.pass("panic").is_ok());
    if checkout.pass("refusal").is_err() {
        return StatusCode::CONFLICT;
    }
    if checkout.pass("throttle").is_err() {
        return StatusCode::TOO_MANY_REQUESTS;
    }
    checkout.run(&steps).await.map_or(StatusCode::INTERNAL_SERVER_ERROR, |()| StatusCode::CREATED)
}

fn plain(client: &Client) -> IdempotencyLayer {
    IdempotencyLayer::new(Door::new(client.clone(), Settings::default()))
}

fn options() -> Options {
    Options::default().steps(["POST /checkout"])
}

fn app(client: &Client, state: &Arc<Checkout>) -> Router {
    let layer = plain(client).who(|head| {
        Ok(Who { tenant: None, principal: head.headers.get("x-user").map(|user| user.to_str().unwrap().to_owned()) })
    });
    let layer = layer.options(options()).unwrap().recovery(Recovery::default().keep_request(true)).unwrap();
    let routes =
        Router::new().route("/checkout", post(checkout)).route("/other", post(async || StatusCode::BAD_GATEWAY));
    routes.layer(layer).with_state(Arc::clone(state))
}

async fn send(app: &Router, path: &str, headers: &[(&str, &str)]) -> (u16, String) {
    let request = headers.iter().fold(Request::post(path), |request, (name, value)| request.header(*name, *value));
    let response = app.clone().oneshot(request.body(Body::from("tea")).unwrap()).await.unwrap();
    (response.status().as_u16(), String::from_utf8(response.collect().await.unwrap().to_bytes().into()).unwrap())
}

async fn buy(app: &Router, key: &str) -> (u16, String) {
    send(app, "/checkout", &[("idempotency-key", key), ("x-user", "42")]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn a_checkout_finishes_after_a_failure_at_each_point() {
    let shop = Shop::open().await;
    let state = Arc::new(Checkout { database: Some(shop.url.clone()), ..Checkout::default() });
    let app = app(&shop.client, &state);
    for (point, orders) in
        ["panic", "start", "order", "after order", "charge", "after charge", "mail", "end"].into_iter().zip(1..)
    {
        state.fail_at(point);
        assert_eq!(buy(&app, point).await.0 == 201, point == "mail", "{point}");
        semel_testkit::until(point, async || buy(&app, point).await.0 == 201).await;
        let mut charges = std::mem::take(&mut *state.charges.lock().unwrap());
        charges.dedup();
        assert_eq!(
            (shop.count("orders").await, charges.len(), state.take_effects()),
            (orders, 1, vec!["mail"]),
            "{point}"
        );
    }
}

#[tokio::test]
async fn no_response_frees_or_ends_a_request_that_is_half_done() {
    let node = TestNode::start().await;
    let state = Arc::default();
    let app = app(&node.store().client(), &state);
    for (point, status) in [("after order", 500), ("throttle", 429), ("refusal", 503)] {
        state.fail_at(point);
        assert_eq!(buy(&app, "k").await.0, status);
    }
    assert_eq!((buy(&app, "k").await.0, state.take_effects()), (201, vec!["order", "mail"]));

    state.fail_at("order");
    assert_eq!(buy(&app, "held").await.0, 500);
    let (status, problem) = buy(&app, "held").await;
    assert!(status == 409 && problem.contains("its step `order`"), "{problem}");
}

#[tokio::test]
async fn only_the_listed_routes_are_strict_and_run_again() {
    let node = TestNode::start().await;
    let (client, state) = (node.store().client(), Arc::default());
    let app = app(&client, &state);
    let (key, user) = (("idempotency-key", "k"), ("x-user", "42"));
    assert_eq!([send(&app, "/checkout", &[key]).await.0, send(&app, "/checkout", &[user]).await.0], [401, 400]);
    assert!(state.take_effects().is_empty());
    for (account, status) in [("a", 201), ("b", 422)] {
        assert_eq!(send(&app, "/checkout", &[key, user, ("stripe-account", account)]).await.0, status);
    }
    assert_eq!([send(&app, "/other", &[key]).await.0, send(&app, "/other", &[key]).await.0], [502, 409]);

    let refusal = |layer: Result<IdempotencyLayer, semel_client::Error>| layer.err().unwrap().to_string();
    assert!(refusal(plain(&client).options(options())).contains("who()"));
    assert!(refusal(plain(&client).shared().options(Options::default().steps(["/checkout"]))).contains("a method"));
    let anonymous = plain(&client).options(options().anonymous(true)).unwrap();
    assert!(refusal(anonymous.recovery(Recovery::default().on_failure(OnFailure::Retry))).contains("each step"));
}

#[tokio::test]
async fn a_route_that_moves_to_steps_runs_no_key_again() {
    let node = TestNode::start().await;
    let (client, state) = (node.store().client(), Arc::default());
    let old = |status: StatusCode| Router::new().route("/checkout", post(async move || status)).layer(plain(&client));
    let new = app(&client, &state);
    for (key, first, retry) in [("done", StatusCode::OK, 200), ("failed", StatusCode::BAD_GATEWAY, 409)] {
        assert_eq!([buy(&old(first), key).await.0, buy(&new, key).await.0], [first.as_u16(), retry]);
    }
    assert!(state.take_effects().is_empty());
    // The old code counts the user's header as a credential, so it refuses the retry instead of replaying it.
    assert_eq!([buy(&new, "new").await.0, buy(&old(StatusCode::OK), "new").await.0], [201, 422]);
}

#[tokio::test]
async fn an_abandoned_request_is_finished_for_its_user() {
    let node = TestNode::start().await;
    let (client, state) = (node.store().client(), &Arc::default());
    let app = app(&client, state);
    state.fail_at("after order");
    assert_eq!(buy(&app, "k").await.0, 500);
    let finish = |left: semel_client::Abandoned, steps| async move {
        state.run(&steps).await?;
        Ok(Outcome::new(201).body([left.principal().unwrap().into_bytes(), left.body().unwrap()].concat()))
    };
    assert_eq!(client.finish("POST /checkout", finish).await.unwrap(), 0, "the caller's retries go first");
    semel_testkit::until("a pass finishes it", async || {
        client.finish_older_than("POST /Checkout/", Duration::ZERO, finish).await.unwrap() == 1
    })
    .await;
    assert_eq!((buy(&app, "k").await, state.take_effects()), ((201, "42tea".to_owned()), vec!["order", "mail"]));
}

#[tokio::test]
async fn a_cancel_before_the_first_step_gets_its_410_however_the_handler_goes_on() {
    async fn route(State(client): State<Client>, Extension(steps): Extension<Steps>, then: String) -> StatusCode {
        let status = client.operation("POST /checkout").key(&then).principal("").cancel("paid in cash").await;
        assert_eq!(status.unwrap(), KeyStatus::Cancelled);
        if then.starts_with("step") {
            let error = steps.once::<(), _>("mail", async || panic!("the step ran")).await.unwrap_err();
            assert!(matches!(error, StepError::Semel { source: semel_client::Error::Cancelled, .. }), "{error}");
        }
        then[then.len() - 3..].parse().unwrap()
    }
    let node = TestNode::start().await;
    let client = node.store().client();
    let layer = plain(&client).options(options().anonymous(true)).unwrap();
    let app = Router::new().route("/checkout", post(route)).layer(layer).with_state(client.clone());
    for then in ["step-500", "step-201", "step-401", "none-500", "none-201", "none-401"] {
        for _ in ["first", "retry"] {
            let request = Request::post("/checkout").header("idempotency-key", then).body(Body::from(then)).unwrap();
            assert_eq!(app.clone().oneshot(request).await.unwrap().status(), 410, "{then}");
        }
    }

    let job = || client.operation("job").key("k");
    let ran = job().request_json("1").run_steps(async |steps| {
        job().cancel("").await?;
        Ok(steps.once::<(), _>("mail", async || panic!("the step ran")).await?)
    });
    let error = ran.await.unwrap_err();
    assert!(matches!(error, StepError::NoOutcome { .. }) && error.to_string().contains("cancelled"), "{error}");
}

#[tokio::test]
async fn a_refusal_is_recorded_and_a_403_after_an_effect_warns_of_it() {
    let node = TestNode::start().await;
    let route = async |Extension(steps): Extension<Steps>, card: String| {
        let pay = async || if card == "good" { Ok(()) } else { Err(Declined::new("card").into()) };
        steps.once("charge", pay).await.map(|()| StatusCode::FORBIDDEN)
    };
    let layer = plain(&node.store().client()).options(options().anonymous(true)).unwrap();
    let app = Router::new().route("/checkout", post(route)).layer(layer);
    for (card, status, header) in
        [("good", 403, "semel-effect"), ("bad", 422, "x-should-retry"), ("bad", 422, "idempotent-replayed")]
    {
        let request = Request::post("/checkout").header("idempotency-key", card).body(Body::from(card)).unwrap();
        let response = app.clone().oneshot(request).await.unwrap();
        assert!(response.status() == status && response.headers().contains_key(header), "{response:?}");
    }
}

#[tokio::test]
async fn a_route_that_moves_to_a_durable_function_runs_no_key_again() {
    let node = TestNode::start().await;
    let (client, state) = (node.store().client(), Arc::default());
    let (old, oldest) =
        (app(&client, &state), Router::new().route("/checkout", post(async || ())).layer(plain(&client)));
    state.fail_at("after order");
    assert_eq!([buy(&old, "open").await.0, buy(&old, "done").await.0, buy(&oldest, "plain").await.0], [500, 201, 200]);
    state.take_effects();

    let checkout = Arc::clone(&state);
    let function = client.durable("checkout", async move |steps, _: String| checkout.run(&steps).await);
    let function = function.unwrap().formerly("POST /Checkout/").unwrap();
    let route =
        async move |headers: http::HeaderMap, cart: String| function.call(&headers["idempotency-key"], 42, cart).await;
    let new = Router::new().route("/checkout", post(route));
    for key in ["open", "done"] {
        assert_eq!((buy(&new, key).await.0, state.take_effects()), (422, vec![]), "{key}");
    }
    assert_eq!([buy(&new, "new").await.0, buy(&old, "new").await.0], [200, 422]);
    assert_eq!(state.take_effects(), ["order", "mail"]);
    assert_eq!((buy(&new, "plain").await.0, state.take_effects()), (422, vec![]));
}
