//! The tower layer's test application for the HTTP conformance suite. conformance/http/README.md has its protocol.

use std::{collections::HashMap, convert::Infallible, env, fs, path::Path, sync::Arc, time::Duration};

use anyhow::{Context, Result, bail};
use axum::{
    Router,
    body::{Body, Bytes},
    extract::{DefaultBodyLimit, Request},
    http::{HeaderMap, HeaderName, request},
    response::Response,
    serve::ListenerExt,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use semel::{
    Client,
    proxy::{
        Door, IdempotencyLayer, Settings,
        engine::{self, Who},
        layer::{ErrorFormat, KeySource, Options, Recovery, Upgrade},
        route::KeyRule,
    },
};
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tower::ServiceExt;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Script {
    id: String,
    hold: Option<String>,
    throw: bool,
    stream: bool,
    status: u16,
    headers: Vec<(String, String)>,
    body: String,
}

async fn handle(headers: HeaderMap, body: Bytes) -> Response {
    let header = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or("-");
    let script: Script = serde_json::from_str(header("x-script")).expect("a valid script");
    let digest = semel::id::hex(&Sha256::digest(body));
    println!("effect {} {digest} {} {}", script.id, header("semel-downstream-key"), header("semel-attempt"));
    while script.hold.as_ref().is_some_and(|path| Path::new(path).exists()) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(!script.throw, "the script asks for a panic");
    let mut bytes = Bytes::from(STANDARD.decode(script.body).expect("base64"));
    let body = if script.stream {
        Body::from_stream(tokio_stream::iter([bytes.split_to(bytes.len() / 2), bytes].map(Ok::<_, Infallible>)))
    } else {
        Body::from(bytes)
    };
    let latin1 = |text: String| Vec::from_iter(text.chars().map(|c| u8::try_from(c).expect("one byte each")));
    let headers = script.headers.into_iter();
    let response = headers.fold(Response::builder(), |response, (name, value)| response.header(name, latin1(value)));
    response.status(script.status).body(body).expect("a valid response")
}

fn key_source(value: &Value) -> Option<KeySource> {
    let (kind, name) = value.as_object()?.iter().next()?;
    let name = name.as_str()?.to_owned();
    match kind.as_str() {
        "json" => Some(KeySource::Json(name)),
        "form" => Some(KeySource::Form(name)),
        "query" => Some(KeySource::Query(name)),
        _ => name.parse().ok().map(KeySource::Header),
    }
}

fn with_option(options: Options, key: &str, value: &Value) -> Result<Options> {
    let (names, statuses) = (Vec::<String>::deserialize(value), Vec::<u16>::deserialize(value));
    let seconds = u64::deserialize(value).map(Duration::from_secs);
    Ok(match (key, value.as_str().unwrap_or_default()) {
        ("operation", name) => options.operation(name),
        ("preset", name) => options.preset(name),
        ("upgrade", "read") => options.upgrade(Upgrade::Read),
        ("upgrade", "done") => options.upgrade(Upgrade::Done),
        ("key", "required") => options.key(KeyRule::Required),
        ("errors", "stripe") => options.errors(ErrorFormat::Stripe),
        ("fingerprint", "none") => options.fingerprint(false),
        ("hash_principal", _) => options.hash_principal(bool::deserialize(value)?),
        ("key_from", _) => {
            let parts = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
            options.key_from(parts.iter().map(key_source).collect::<Option<Vec<_>>>().context("key_from")?)
        }
        ("formerly", _) => options.formerly(names?),
        ("methods", _) => options.methods(names?),
        ("key_headers", _) => options.key_headers(names?),
        ("subscriber_headers", _) => options.subscriber_headers(names?),
        ("fingerprint_headers", _) => options.fingerprint_headers(names?),
        ("fingerprint_without", _) => options.fingerprint_without(names?),
        ("credential_headers", _) => options.credential_headers(names?),
        ("ignore_cookies", _) => options.ignore_cookies(names?),
        ("record_headers", _) => options.record_headers(names?),
        ("release", _) => options.release(statuses?),
        ("record_statuses", _) => options.record_statuses(statuses?),
        ("in_flight_statuses", _) => options.in_flight_statuses(statuses?),
        ("duplicate_window", _) => options.duplicate_window(seconds?),
        ("lease_s", _) => options.lease(seconds?),
        ("replay_s", _) => options.replay(seconds?),
        ("evidence_s", _) => options.evidence(seconds?),
        ("wait_s", _) => options.wait(seconds?),
        ("wait_ms_max", _) => options.wait_max(seconds? / 1000),
        ("expired_status", _) => options.expired_status(u16::deserialize(value)?),
        ("body_bytes_max", _) => options.body_bytes_max(usize::deserialize(value)?),
        _ => bail!("unknown option {key} = {value}"),
    })
}

fn read(source: &Value, head: &request::Parts) -> Option<String> {
    head.headers.get(source["header"].as_str()?)?.to_str().ok().map(str::to_owned)
}

fn layer(profile: Value) -> Result<IdempotencyLayer> {
    let (mut settings, mut options, mut recovery) = (Settings::default(), Options::default(), Recovery::default());
    for (key, value) in profile.as_object().context("a profile is an object")? {
        let text = String::deserialize(value);
        match key.as_str() {
            "tenant" | "principal" => {}
            "problem_base" => settings.naming.base = text?,
            "outcome_bytes_max" => settings.outcome_bytes_max = usize::deserialize(value)?,
            "on_failure" => recovery = recovery.on_failure(text?.parse()?),
            "resend_for_s" => recovery = recovery.resend_for(Duration::from_secs(u64::deserialize(value)?)),
            "service" => recovery = recovery.service(text?),
            "keep_request" => recovery = recovery.keep_request(bool::deserialize(value)?),
            "keep_anonymous" => recovery = recovery.keep_anonymous(bool::deserialize(value)?),
            "keep_headers" => {
                let names = Vec::<String>::deserialize(value)?.into_iter().map(HeaderName::try_from);
                recovery = recovery.keep_headers(names.collect::<Result<Vec<_>, _>>()?);
            }
            _ => options = with_option(options, key, value)?,
        }
    }
    let mut store = engine::patience(Client::builder().endpoint(env::var("SEMEL_ENDPOINT")?));
    // `who` is for callers that depend on the request. A fixed principal is the client's, and all callers share it.
    let fixed = profile["principal"]["fixed"].as_str();
    if let Some(name) = fixed {
        store = store.principal(semel::id::hex(&Sha256::digest(name)));
    }
    let mut layer = IdempotencyLayer::new(Door::new(store.connect_lazy()?, settings));
    if fixed.is_some() || profile["principal"] == "shared" {
        layer = layer.shared();
    }
    if ["tenant", "principal"].iter().any(|option| profile[option]["header"].is_string()) {
        layer = layer.who(move |head| {
            Ok(Who { tenant: read(&profile["tenant"], head), principal: read(&profile["principal"], head) })
        });
    }
    Ok(layer.options(options)?.recovery(recovery)?)
}

#[tokio::main]
async fn main() -> Result<()> {
    let profiles: HashMap<String, Value> = serde_json::from_slice(&fs::read(env::var("CONFORMANCE_PROFILES")?)?)?;
    let mut apps = HashMap::new();
    for (name, profile) in profiles {
        let app: Router = Router::new().fallback(handle).layer(DefaultBodyLimit::disable());
        apps.insert(name.into_bytes(), app.layer(layer(profile)?));
    }
    let apps = Arc::new(apps);
    let by_profile = move |request: Request| apps[request.headers()["x-profile"].as_bytes()].clone().oneshot(request);
    let port = env::var("CONFORMANCE_PORTS")?.trim_start_matches("axum=").parse()?;
    let listener =
        tokio::net::TcpListener::bind(("127.0.0.1", port)).await?.tap_io(|socket| drop(socket.set_nodelay(true)));
    Ok(axum::serve(listener, Router::new().fallback(by_profile)).await?)
}
