//! The entry points of the Rust SDK: `compat_shop PORT`. See ../README.md.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    env,
    error::Error,
    sync::Mutex,
};

use axum::{
    Router,
    extract::{Request, State},
    http::{StatusCode, request::Parts},
    routing::{any, post},
};
use semel::{
    Client,
    client::{Builder, Done, Durable, Import, Operation, Verdict, message_key},
    proxy::{IdempotencyLayer, engine::Who, layer::Options},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::net::TcpListener;
use tower::ServiceExt;

type Failure = Box<dyn Error + Send + Sync>;

#[derive(Deserialize)]
struct Call {
    entry: String,
    operation: String,
    key: String,
    principal: Option<String>,
    request: Value,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Invoice<Set> {
    request: Value,
    cents: u64,
    note: Option<String>,
    count: u32,
    tags: Set,
}

impl<Set: Default + FromIterator<String>> Invoice<Set> {
    fn of(request: Value) -> Self {
        let tags = ["tea", "cup", "Pot", "é", "10", "9"].into_iter().map(str::to_owned).collect();
        Self { request, cents: 1 << 63, tags, ..Self::default() }
    }
}

type Function = Durable<Invoice<HashSet<String>>, String>;
type Wide = Durable<(Invoice<HashSet<String>>, u128), String>;

/// A client registers each name once.
static FUNCTIONS: Mutex<Vec<(String, Function)>> = Mutex::new(Vec::new());

fn effect() -> String {
    let order = format!("{:08x}", getrandom::u32().expect("the system has random bytes"));
    println!("order {order}");
    order
}

fn function(semel: &Client, name: &str, formerly: &[&str]) -> Result<Function, Failure> {
    let mut functions = FUNCTIONS.lock().expect("nothing panics under the lock");
    if let Some((_, function)) = functions.iter().find(|(known, _)| known == name) {
        return Ok(function.clone());
    }
    let function = semel.durable(name, async |steps, _| Ok(steps.once("order", async || Ok(effect())).await?))?;
    let function: Function = formerly.iter().try_fold(function, |function, name| function.formerly(name))?;
    functions.push((name.to_owned(), function.clone()));
    Ok(function)
}

/// Its input has a set in a random order, beside an integer of more than 64 bits.
fn wide(semel: &Client) -> Result<Wide, Failure> {
    static WIDE: Mutex<Option<Wide>> = Mutex::new(None);
    let mut known = WIDE.lock().expect("nothing panics under the lock");
    let function = match known.take() {
        Some(function) => function,
        None => semel.durable("wide", async |steps, _| Ok(steps.once("order", async || Ok(effect())).await?))?,
    };
    Ok(known.insert(function).clone())
}

async fn run(operation: Operation) -> Result<String, Failure> {
    match operation.run(async |_| Verdict::completed(201, effect())).await? {
        Done::Ran(outcome) | Done::Replayed(outcome) => Ok(String::from_utf8(outcome.body.unwrap_or_default().into())?),
        other => Err(format!("{other:?}").into()),
    }
}

async fn call(semel: &Client, body: &str) -> Result<String, Failure> {
    let Call { entry, operation, key, principal, request } = serde_json::from_str(body)?;
    let named = |name: &str| principal.iter().fold(semel.operation(name).key(&key), Operation::principal);
    let (plain, user) = (named(&operation).request_json(request.to_string()), principal.as_deref());
    let user = user.unwrap_or("anonymous");
    Ok(match entry.as_str() {
        "run" => run(plain).await?,
        "ignoring" => run(plain.ignore("/z/1")).await?,
        "binary" => run(plain.key(message_key([key.as_bytes(), &[0xff]].concat()))).await?,
        "renamed" => run(named("order.place").request_json(request.to_string()).formerly(operation)).await?,
        "typed" => {
            let typed = named(&operation).request_value(&Invoice::<BTreeSet<String>>::of(request))?;
            typed.run_value(async |_| Ok(effect())).await?
        }
        "consumer" => format!("{:?}", plain.consume(async |_| Verdict::completed(200, effect())).await),
        "import" => {
            let import = Import::new(semel);
            let summary =
                import.run([(plain, ())], async |(), _| Verdict::completed(200, effect()), |(), _| ()).await?;
            summary.is_complete().to_string()
        }
        "durable" => function(semel, &operation, &[])?.call(&key, user, Invoice::of(request)).await?,
        "wide" => wide(semel)?.call(&key, user, (Invoice::of(request), u128::MAX)).await?,
        "moved" => {
            let moved = function(semel, "order.moved", &["order.submit", "POST /Carts/"])?;
            moved.call(&key, user, Invoice::of(request)).await?
        }
        _ => return Err(format!("unknown entry point {entry}").into()),
    })
}

async fn serve_call(State(semel): State<Client>, body: String) -> Result<String, (StatusCode, String)> {
    // The futures of `run` and `Import` with async closures are not known to be `Send`.
    let runtime = tokio::runtime::Handle::current();
    let result = tokio::task::block_in_place(|| runtime.block_on(call(&semel, &body)));
    result.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}

fn user(head: &Parts) -> Option<String> {
    let header = head.headers.get("x-user")?.as_bytes();
    url::form_urlencoded::parse(header).next().map(|(user, _)| user.into_owned())
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let port = env::args().nth(1).ok_or("expected PORT")?;
    let layer = IdempotencyLayer::connect(Builder::from_env()?)?;
    let plain = layer.clone().options(Options::default().credential_headers(["Authorization"]).release([401]))?;
    let protect = |layer| Router::new().route("/{*path}", any(async || effect())).layer(layer);
    let apps: HashMap<&str, Router> = HashMap::from([
        ("layer-user", protect(layer.clone().who(|head| Ok(Who { tenant: None, principal: user(head) })))),
        ("layer-shared", protect(layer.clone().shared().options(Options::default().release([401]))?)),
        ("nested", Router::new().nest("/customers", protect(plain.clone())).merge(protect(plain))),
    ]);
    let by_key = move |request: Request| {
        let key = request.headers()["idempotency-key"].to_str().expect("the keys are ASCII");
        apps[key.trim_matches('"').split('.').next().unwrap_or_default()].clone().oneshot(request)
    };
    let calls = post(serve_call).with_state(Builder::from_env()?.connect_lazy()?);
    let app = Router::new().route("/call", calls).fallback(by_key);
    Ok(axum::serve(TcpListener::bind(format!("127.0.0.1:{port}")).await?, app).await?)
}
