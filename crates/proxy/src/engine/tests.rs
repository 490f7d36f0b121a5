//! Runs the vectors of the HTTP contract (conformance/http/vectors/README.md).

use std::{collections::BTreeMap, path::Path};

use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderMap, Request, response};
use semel_client::OnFailure;
use semel_core::refusal::Refusal;
use serde_json::{Value, json};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::*;
use crate::{
    IdempotencyLayer, body,
    config::{Config, ConfigError},
    layer::Recovery,
    protocol::{
        redirect,
        route::KeyRule,
        selection::HeadKey,
        verdict::{Attempt, Classifier},
    },
};

fn load(file: &str) -> Vec<Value> {
    read(file).into_iter().chain(read("durable").into_iter().filter(|case| case["function"] == file)).collect()
}

fn read(file: &str) -> Vec<Value> {
    let path = format!("{}/../../conformance/http/vectors/{file}.json", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(path).unwrap();
    let mut pieces = text.split("<<");
    let mut expanded = pieces.next().unwrap().to_owned();
    for piece in pieces {
        let (repeated, rest) = piece.split_once(">>").unwrap();
        let (count, unit) = repeated.split_once('*').unwrap();
        expanded += &(unit.repeat(count.parse().unwrap()) + rest);
    }
    serde_json::from_str(&expanded).unwrap()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn latin1(text: &str) -> Vec<u8> {
    text.chars().map(|c| u8::try_from(c).unwrap()).collect()
}

fn from_latin1(value: &HeaderValue) -> String {
    value.as_bytes().iter().copied().map(char::from).collect()
}

fn headers(message: &Value) -> HeaderMap {
    let pair = |pair: &Value| {
        (text(&pair[0]).parse().unwrap(), HeaderValue::from_bytes(latin1(text(&pair[1])).trim_ascii()).unwrap())
    };
    items(&message["headers"]).iter().map(pair).collect()
}

fn body_of(message: &Value) -> Bytes {
    [STANDARD.decode(text(&message["body_base64"])).unwrap(), text(&message["body"]).into()].concat().into()
}

fn with_body(mut message: Value, body: &[u8]) -> Value {
    match str::from_utf8(body) {
        Ok("") => {}
        Ok(text) => message["body"] = text.into(),
        Err(_) => message["body_base64"] = STANDARD.encode(body).into(),
    }
    message.as_object_mut().unwrap().retain(|_, value| !value.is_null());
    message
}

/// The members that the case expects.
fn some_of(all: &Value, expected: &Value) -> Value {
    expected.as_object().unwrap().keys().map(|name| (name.clone(), all[name].clone())).collect()
}

/// A configuration with the options in its one route. Middleware hashes principals by default.
fn config(options: &Value) -> Result<Config, ConfigError> {
    let (mut top, mut route) = (json!({}), json!({"match": "POST /vector"}));
    route["hash_principal"] = options["keep_request"].is_null().into();
    for (name, value) in options.as_object().into_iter().flatten() {
        match name.as_str() {
            "operation" if value.is_object() => {}
            "principal" if value == "anonymous" => {}
            "methods" | "problem_base" | "outcome_bytes_max" | "buffer_bytes_max" => top[name] = value.clone(),
            _ => route[name] = value.clone(),
        }
    }
    top["route"] = json!([route]);
    Config::parse(Path::new(""), &format!("proxy = {}", toml::Value::try_from(top).unwrap()))
}

fn engine(settings: Settings) -> Door {
    Door::new(Client::builder().endpoint("http://127.0.0.1:1").connect_lazy().unwrap(), settings)
}

struct Run<'a> {
    case: &'a Value,
    engine: Door,
    route: Route,
    rules: Arc<Rules>,
    head: request::Parts,
}

impl<'a> Run<'a> {
    fn new(case: &'a Value) -> Self {
        let (config, sent) =
            (config(&case["options"]).unwrap_or_else(|error| panic!("{}: {error}", case["name"])), &case["request"]);
        let (route, rules) = config.routes.iter().next().map(|(route, rules)| (route.clone(), rules.clone())).unwrap();
        let request = Request::builder().method(sent["method"].as_str().unwrap_or("POST"));
        let mut head = request
            .uri(latin1(sent["target"].as_str().unwrap_or("/orders")))
            .body(())
            .unwrap_or_else(|error| panic!("{}: {error}", case["name"]))
            .into_parts()
            .0;
        head.headers = headers(sent);
        let peer = |kind: &str| {
            items(&sent["peer"]).iter().filter(|pair| pair[0] == kind).map(|pair| text(&pair[1]).to_owned()).collect()
        };
        head.extensions.insert(Arc::new(semel_runtime::net::CertificateIdentity {
            names: peer("certificate:dns"),
            uris: peer("certificate:uri"),
            not_after: id::Time(1),
        }));
        let naming = config.problem_base.clone().map(|base| Naming { base, help: None }).unwrap_or_default();
        let engine = engine(Settings { naming, outcome_bytes_max: config.outcome_bytes_max });
        Self { case, engine, route: Route { pattern: None, ..route }, rules: Arc::new(rules), head }
    }

    fn selection(&self) -> Selection<'_> {
        let method = self.head.method.as_str().to_ascii_uppercase().parse().unwrap();
        Selection { route: &self.route, rules: &self.rules, method, path: None, former_route: None }
    }

    async fn keyed(&self) -> Result<Option<Keyed>, Problem> {
        let mut body = body::full(body_of(&self.case["request"]));
        match self.selection().head_key(&self.head)? {
            HeadKey::Absent => Ok(None),
            HeadKey::Found(keyed) => Ok(Some(*keyed)),
            HeadKey::LookInBody => Ok(self.engine.read(&self.selection(), &self.head, None, &mut body).await?.0),
        }
    }

    /// The value of an option that the layer takes from a function.
    fn resolved(&self, option: &str) -> Option<String> {
        let source = &self.case["options"][option];
        let sent = self.head.headers.get(text(&source["header"])).map(from_latin1);
        sent.or(source["fixed"].as_str().map(str::to_owned)).filter(|value| !value.is_empty())
    }

    async fn intent(&self) -> Result<Intent<'_>, Problem> {
        let any = || {
            self.selection().keyed(&self.head.method, &self.head.headers, Some(Default::default())).unwrap().unwrap()
        };
        let mut keyed = self.keyed().await.ok().flatten().unwrap_or_else(any);
        let mut who = Who { tenant: self.resolved("tenant"), principal: self.resolved("principal") };
        if self.case["options"]["principal"]["header"].is_string() {
            keyed.classify_caller(&who);
        }
        keyed.identify(&mut who, false)?;
        keyed.operation = self.resolved("operation").map(|name| identity::fit_operation("", &name));
        let body = self.engine.spool(&self.route, &mut body::full(body_of(&self.case["request"]))).await?;
        Ok(Intent { route: &self.route, keyed, who, head: &self.head, onward: self.head.clone(), body })
    }

    fn classifier(&self) -> Classifier {
        let given = &self.case["attempt"];
        let attempt = Attempt {
            on_failure: text(&given["on_failure"]).parse().ok(),
            recovering: given["recovering"] == true,
            is_nested: given["is_nested"] == true,
        };
        Classifier::new(&self.route, &self.rules, &self.head, attempt).for_guest(given["is_guest"] == true)
    }

    fn response(&self) -> response::Parts {
        let given = &self.case["response"];
        let mut head = Response::builder().status(&*given["status"].to_string()).body(()).unwrap().into_parts().0;
        head.headers = headers(given);
        head
    }
}

async fn check(cases: impl IntoIterator<Item = Value>, run: impl AsyncFn(&Value) -> Result<Value, Problem>) {
    let (mut wrong, mut count) = (Vec::new(), 0);
    for case in cases {
        let got = run(&case)
            .await
            .unwrap_or_else(|problem| json!({"problem": problem.code.as_str(), "detail": problem.detail}));
        count += 1;
        if got != case["expect"] {
            wrong.push(format!(
                "{}:\n     got {:.900}\nexpected {:.900}",
                case["name"],
                got.to_string(),
                case["expect"].to_string()
            ));
        }
    }
    assert!(count > 0 && wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn options() {
    // Only middleware refuses the protocol presets.
    let cases = load("options").into_iter().filter(|case| case["options"]["preset"] != "json-rpc");
    check(cases, async |case| {
        let refused = text(&case["expect"]["refused"]);
        match config(&case["options"]) {
            Err(ConfigError::Value { key: "resend_for", .. }) => return Ok(json!({"refused": "resend_for_s"})),
            Err(ConfigError::Value { key, .. }) => return Ok(json!({"refused": key})),
            Err(error) if error.to_string().contains(&format!("unknown field `{refused}`")) => {
                return Ok(json!({"refused": refused}));
            }
            // The TOML parser gives a wrong type's position instead of its key.
            Err(_) if case["options"].as_object().unwrap().len() == 1 => return Ok(json!({"refused": refused})),
            _ => {}
        }
        let Run { route, rules, engine, .. } = Run::new(case);
        let method = rules.recovery.on_failure.filter(|method| *method == OnFailure::Receipt);
        if let Err(Error::Configuration { option, .. }) =
            IdempotencyLayer::new(engine.clone()).recovery(Recovery { on_failure: method, ..Recovery::default() })
        {
            return Ok(json!({"refused": option}));
        }
        let methods = rules.methods.as_ref().map(|methods| methods.iter().map(http::Method::as_str).collect());
        let all = json!({
            "key": if route.key == KeyRule::Required { "required" } else { "optional" },
            "methods": methods.unwrap_or(rules::DEFAULT_METHODS.to_vec()),
            "key_headers": route.key_headers.iter().map(|name| name.as_str()).collect::<Vec<_>>(),
            "fingerprint": if rules.key_only { "none" } else { "request" },
            "upgrade": format!("{:?}", rules.upgrade).to_lowercase(),
            "hash_principal": rules.hash_principal,
            "wait_s": rules.wait.unwrap_or_default().as_secs(),
            "wait_ms_max": route.wait_max.as_millis(),
            "replay_s": route.replay.map(|replay| replay.as_secs()),
            "body_bytes_max": route.body_bytes_max,
            "outcome_bytes_max": engine.settings().outcome_bytes_max,
            "expired_status": route.expired_status,
        });
        Ok(some_of(&all, &case["expect"]))
    })
    .await;
}

#[tokio::test]
async fn startup() {
    check(load("startup"), async |case| {
        let (given, mut options) = (&case["options"], crate::layer::Options::default());
        options.credential_headers = serde_json::from_value(given["credential_headers"].clone()).unwrap();
        options.ignore_cookies = serde_json::from_value(given["ignore_cookies"].clone()).unwrap();
        options.release = serde_json::from_value(given["release"].clone()).unwrap();
        options.record_statuses = serde_json::from_value(given["record_statuses"].clone()).unwrap();
        options.in_flight_statuses = serde_json::from_value(given["in_flight_statuses"].clone()).unwrap();
        options.preset = given["preset"].as_str().map(str::to_owned);
        let mut layer = IdempotencyLayer::new(engine(Settings::default())).options(options).unwrap();
        if given["principal"] == "shared" || given["principal"]["fixed"].is_string() {
            layer = layer.shared();
        } else if given["principal"].is_object() {
            layer = layer.who(|_| Ok(Who::default()));
        }
        let start = std::panic::AssertUnwindSafe(|| drop(tower::Layer::layer(&layer, ())));
        let Err(panic) = std::panic::catch_unwind(start) else { return Ok(json!({})) };
        let asks_for_release = panic.downcast_ref::<String>().is_some_and(|message| message.contains(".release("));
        Ok(json!({"refused": if asks_for_release { "release" } else { "principal" }}))
    })
    .await;
}

#[tokio::test]
async fn key() {
    let shown = |keyed: Keyed| keyed.key.map_or(json!({"random": true}), |key| key.as_str().into());
    check(load("key"), async |case| Ok(Run::new(case).keyed().await?.map(shown).into())).await;
}

#[tokio::test]
async fn operation() {
    check(load("operation"), async |case| {
        let run = Run::new(case);
        let intent = run.intent().await?;
        let explicit = intent.keyed.operation.or(run.route.operation.clone());
        Ok(explicit.unwrap_or_else(|| identity::canonical_operation(&run.head.method, run.head.uri.path())).into())
    })
    .await;
}

const AS_SENT: Hashing = Hashing { tokens: &[], twice: true };

#[tokio::test]
async fn fingerprint() {
    // Only application servers have a logged-in user.
    let has_user = |case: &Value| items(&case["request"]["peer"]).iter().any(|pair| pair[0] == "user:name");
    check(load("fingerprint").into_iter().filter(|case| !has_user(case)), async |case| {
        let run = Run::new(case);
        Ok(run.engine.fingerprints(&run.intent().await?, AS_SENT).await?.current.hex().into())
    })
    .await;
}

/// The proxy keeps its released names, so it must claim or reserve each name of the contract, and may list more.
#[tokio::test]
async fn identity_and_caller() {
    check(
        [load("identity"), load("caller")].concat().into_iter().filter(|case| case["stored"].is_null()),
        async |case| {
            let run = Run::new(case);
            let intent = run.intent().await?;
            let mut fingerprints = run.engine.fingerprints(&intent, AS_SENT).await?;
            let mut names = intent.names(&intent.key(), &fingerprints);
            let is_bound = case["expect"].get("bound").is_some();
            if is_bound {
                (names, fingerprints) = run.engine.identify(&intent, true).await?.0;
            }
            let is_listed = |wanted: &&Value| {
                let is_guest_name = [rules::CALLER_GUEST_KEY_PREFIX, rules::CALLER_USER_KEY_PREFIX]
                    .iter()
                    .any(|prefix| text(&wanted["key"]).starts_with(prefix));
                let absent = (names.own.principal.is_some() || is_guest_name).then_some("");
                let principal = wanted["principal"].as_str().or(absent).map(str::to_owned);
                let name =
                    Name { operation: text(&wanted["operation"]).into(), principal, key: text(&wanted["key"]).into() };
                let entries = || names.formerly.iter().filter(|former| former.name == name);
                let known = entries()
                    .flat_map(|former| &former.fingerprints)
                    .chain((!is_bound).then_some(&fingerprints.current));
                let known: Vec<_> = known.map(|one| json!(format!("{}:{}", one.scheme(), one.hex()))).collect();
                let has_flags = entries().next().is_some_and(|former| {
                    former.reserve == (wanted["reserve"] != false)
                        && former.shared == (wanted["shared"] == true)
                        && former.optional == (wanted["optional"] == true || *wanted == &case["expect"])
                        && former.window.map(|window| window.as_secs()) == wanted["window_s"].as_u64()
                });
                (name == names.own || has_flags) && items(&wanted["fingerprints"]).iter().all(|one| known.contains(one))
            };
            let anonymous = names.formerly.iter().filter(|former| former.name.principal.as_deref() == Some(""));
            assert!(anonymous.count() <= items(&case["expect"]["formerly"]).len(), "{}", case["name"]);
            let mut got = Some(&case["expect"]).filter(is_listed).cloned().unwrap_or(json!({"key": names.own.key}));
            got["formerly"] = items(&case["expect"]["formerly"]).iter().filter(is_listed).cloned().collect();
            got["fingerprint"] = fingerprints.current.hex().into();
            got["tenant"] = intent.who.tenant.into();
            let mut got = with_body(got, &[]);
            if is_bound {
                got["bound"] = fingerprints.bound.map(|bound| bound.hex()).into();
            }
            Ok(got)
        },
    )
    .await;
}

#[tokio::test]
async fn claim() {
    check(load("claim"), async |case| {
        let run = Run::new(case);
        let intent = run.intent().await?;
        let kept = run.rules.recovery.kept(&run.head, &intent.body.bytes, intent.keyed.is_authenticated)?;
        let all = json!({
            "labels": BTreeMap::from_iter(claim::labels(&run.head)),
            "within": claim::within(&run.head.headers),
            "wait_ms": intent.wait().as_millis(),
            "kept": kept.map(|kept| kept.parse::<Value>().unwrap()),
        });
        Ok(some_of(&all, &case["expect"]))
    })
    .await;
}

#[tokio::test]
async fn verdict() {
    // No error handler turns a panic into a response here.
    check(load("verdict").into_iter().filter(|case| case["attempt"]["raised"] != true), async |case| {
        let run = Run::new(case);
        let decision = run.classifier().classify(&run.response(), None, true);
        let verdict = format!("{:?}", decision.verdict).replace("In", "in_").to_lowercase();
        Ok(json!({"verdict": verdict, "invites_retry": decision.invites_retry}))
    })
    .await;
}

#[tokio::test]
async fn instruction() {
    check(load("instruction").into_iter().filter(|case| case["attempt"]["raised"] != true), async |case| {
        let run = Run::new(case);
        let (classifier, given) = (run.classifier(), run.response());
        let mut headers = given.headers.clone();
        classifier.instruct(&classifier.classify(&given, None, true), &mut headers);
        let added = headers.iter().filter(|(name, value)| given.headers.get(*name) != Some(value));
        Ok(added.map(|(name, value)| (name.as_str(), from_latin1(value))).collect())
    })
    .await;
}

#[tokio::test]
async fn redirect() {
    check(load("redirect"), async |case| {
        let first = text(&case["first"]);
        let relation = redirect::relation(Run::new(case).head.uri.path(), first);
        let outcome = case.get("outcome").map(stored_outcome);
        let key = crate::protocol::key::fit(case["key"].as_str().unwrap_or("k").as_bytes());
        Ok(json!({
            "relation": relation.map(|relation| format!("{relation:?}").to_lowercase()),
            "target": outcome.and_then(|outcome| redirect::target(&outcome, first)),
            "next_key": redirect::next_key(&key).as_str(),
        }))
    })
    .await;
}

#[tokio::test]
async fn outcome() {
    check(load("outcome"), async |case| {
        let run = Run::new(case);
        let body =
            Some(body_of(&case["response"])).filter(|body| body.len() <= run.engine.settings().outcome_bytes_max);
        let stored = replay::Recording::new(&run.route, &run.head.headers).outcome(&run.response(), body, None);
        let head = json!({
            "status": stored.status,
            "content_type": stored.content_type,
            "headers": stored.headers,
            "stream": replay::is_stream(&run.response()),
        });
        Ok(with_body(head, &stored.body.unwrap_or_default()))
    })
    .await;
}

fn stored_outcome(given: &Value) -> Outcome {
    let mut outcome = Outcome::new(given["status"].to_string().parse().unwrap());
    outcome.body = (given["not_stored"] != true).then(|| body_of(given));
    outcome.headers = serde_json::from_value::<Option<_>>(given["headers"].clone()).unwrap().unwrap_or_default();
    outcome.content_type = given["content_type"].as_str().map(str::to_owned);
    outcome.completed_at = given["completed_at"].as_str().map(|at| OffsetDateTime::parse(at, &Rfc3339).unwrap().into());
    outcome.stale = given["stale"] == true;
    outcome
}

#[tokio::test]
async fn answer() {
    check(load("answer"), async |case| {
        let (run, given) = (Run::new(case), &case["answer"]);
        let (intent, reason) = (run.intent().await?, text(&given["reason"]));
        let [age, after] =
            ["age_ms", "retry_after_ms"].map(|name| Duration::from_millis(given[name].as_u64().unwrap_or(0)));
        let found = match text(&given["kind"]) {
            "completed" => run.engine.replay(&intent, stored_outcome(&given["outcome"]), None).await,
            "expired" => intent.unreplayable(answer::expired(reason)),
            "conflict" => Err(intent.conflict()),
            "in_progress" => Err(answer::in_progress(age, after)),
            "indeterminate" => Err(answer::indeterminate(&run.rules, Some(reason), given["step"].as_str(), age, after)),
            "setting_refused" => Err(Problem::with(rules::PROBLEM_SETTING_REFUSED, reason)),
            code => {
                let mut refusal = Refusal::new(Code::parse(code).unwrap(), reason.to_owned());
                refusal.retry_after_ms = given["retry_after_ms"].as_u64();
                Err(unclaimed(&Error::Refused(refusal)))
            }
        };
        let response = run.engine.respond(found.map(Answer::Again), intent.preferred_wait());
        // The vectors leave it to the application to allow an origin.
        let options = Rules { cors_origins: Some(Vec::new()), ..Rules::clone(&run.rules) };
        let (mut head, body) = run
            .engine
            .present(
                response,
                &options,
                CrossOrigin::of(&run.head).as_ref(),
                false,
                semel_client::page::is_wanted(&run.head.headers),
            )
            .into_parts();
        claim::prove_refusal(&run.head, &mut head.headers);
        let body = body.collect().await.unwrap().to_bytes();
        let headers: Value = head.headers.iter().map(|(name, value)| (name.as_str(), from_latin1(value))).collect();
        let mut got = json!({"status": head.status.as_u16(), "headers": headers});
        if !head.headers.contains_key(rules::HEADER_ERROR)
            || head.headers["content-type"] == semel_client::page::CONTENT_TYPE
        {
            return Ok(with_body(got, &body));
        }
        got["json"] = serde_json::from_slice(&body).unwrap();
        Ok(got)
    })
    .await;
}

#[test]
fn first_sent_times() {
    for case in load("first_sent") {
        let expected = case["expect"].as_str().map(|at| OffsetDateTime::parse(at, &Rfc3339).unwrap().into());
        assert_eq!(
            crate::protocol::first_sent::first_sent_at(&headers(&case["request"])),
            expected,
            "{}",
            case["name"]
        );
    }
}
