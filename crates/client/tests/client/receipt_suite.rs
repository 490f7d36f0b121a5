//! The interpreter of `conformance/receipts`, for tokio-postgres and the `Database` trait.

use std::{
    collections::BTreeMap,
    env,
    error::Error,
    fs, io, iter,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use semel_client::{
    CallError, Client, Done, Finding, OnFailure, Outcome, Reconciler, StepFailure, Steps, Verdict,
    receipts::{ReceiptError, Receipts},
};
use semel_proto::v1::State;
use semel_testkit::{
    TestNode,
    calls::{charge, read, state},
    shop::connect,
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_postgres::{Config, NoTls, SimpleQueryMessage, config::Host};

use crate::durable::Url;

type Failure = Box<dyn Error + Send + Sync>;

/// The function is an `AsyncFnOnce`, so these end as they do without Semel, and the caller retries.
const NOT_REPEATED: [&str; 3] = [
    "a deadlock is retried",
    "a transaction that always deadlocks is tried five times",
    "a serialization failure of the commit is retried",
];
/// No guard sees what the function wrote after its rollback, so the key never runs again.
const NEVER_RUNS_AGAIN: &str = "a rollback by the function is no success";

fn load(name: &str) -> Value {
    let path = format!("{}/../../conformance/receipts/{name}.json", env!("CARGO_MANIFEST_DIR"));
    fs::read_to_string(path).unwrap().parse().unwrap()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn allows(filter: &Value, name: &str) -> bool {
    filter.is_null() || list(filter).iter().any(|item| item == name)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}

async fn values(db: &tokio_postgres::Client, sql: &str) -> Result<Vec<String>, tokio_postgres::Error> {
    let first = |message| if let SimpleQueryMessage::Row(row) = message { row.get(0).map(str::to_owned) } else { None };
    Ok(db.simple_query(sql).await?.into_iter().filter_map(first).collect())
}

#[derive(Clone)]
struct Suite {
    url: String,
    client: Client,
    observer: Arc<tokio_postgres::Client>,
    events: Arc<Mutex<Vec<String>>>,
}

impl Suite {
    async fn with(test: impl AsyncFnOnce(Self, &TestNode)) {
        let server = env::var("SEMEL_TEST_POSTGRES").unwrap();
        let (admin, node) = (connect(&server).await, TestNode::start().await);
        let name = format!("suite_{}", semel_runtime::entropy::up_to(u32::MAX.into()));
        admin.batch_execute(&format!("CREATE DATABASE {name}")).await.unwrap();
        let url = format!("{server}?dbname={name}");
        let observer = Arc::new(connect(&url).await);
        let suite = Self { url, client: node.client().await, observer, events: Arc::default() };
        suite.schema("create").await;
        Receipts::default().create_table(&suite.observer).await.unwrap();
        Box::pin(test(suite, &node)).await;
        admin.batch_execute(&format!("DROP DATABASE {name} WITH (FORCE)")).await.unwrap();
    }

    async fn schema(&self, part: &str) {
        for sql in list(&load("schema")["postgresql"][part]) {
            self.observer.batch_execute(text(sql)).await.unwrap();
        }
        self.events.lock().unwrap().clear();
    }

    /// The rows and the events.
    async fn seen(&self) -> (Value, Value) {
        let rows = values(&self.observer, "SELECT name FROM items ORDER BY name").await.unwrap();
        (rows.into(), self.events.lock().unwrap().clone().into())
    }

    fn perform<'a>(
        &'a self,
        tx: &'a tokio_postgres::Client,
        actions: &'a Value,
    ) -> BoxFuture<'a, Result<String, Failure>> {
        let note = move |event: Vec<String>| self.events.lock().unwrap().push(event.concat());
        async move {
            for action in list(actions) {
                match (text(&action[0]), text(&action[1])) {
                    ("insert", name) => tx.batch_execute(&format!("INSERT INTO items VALUES ('{name}')")).await?,
                    ("sql", sql) => tx.batch_execute(sql).await?,
                    ("read", sql) => note(values(tx, sql).await?),
                    ("beside" | "outside", sql) => self.observer.batch_execute(sql).await?,
                    ("peek", _) => note(values(&self.observer, "SELECT count(*) FROM items").await?),
                    ("fail", _) => return Err(io::Error::other("planned failure").into()),
                    ("try", _) => drop(self.perform(tx, &action[1]).await.map_err(|_| note(vec!["caught".into()]))),
                    ("savepoint", _) => {
                        tx.batch_execute("SAVEPOINT own").await?;
                        let result = self.perform(tx, &action[1]).await;
                        tx.batch_execute(if result.is_ok() { "RELEASE own" } else { "ROLLBACK TO own" }).await?;
                        result?;
                    }
                    _ => panic!("unknown action {action}"),
                }
            }
            Ok("done".to_owned())
        }
        .boxed()
    }

    async fn step(self, steps: Steps, through_trait: bool, actions: Value) -> Result<String, StepFailure> {
        let (receipts, url) = (Receipts::default(), Url(self.url.clone()));
        Ok(if through_trait {
            steps
                .transaction_in("write", &receipts, &url, async move |tx| Ok(self.perform(tx, &actions).await?))
                .await?
        } else {
            let db = &mut connect(&url.0).await;
            steps
                .transaction("write", &receipts, db, async move |tx| Ok(self.perform(tx.client(), &actions).await?))
                .await?
        })
    }

    async fn run(
        &self,
        db: &mut tokio_postgres::Client,
        key: &str,
        request: u64,
        actions: &Value,
        value: &str,
    ) -> Result<String, Failure> {
        let (receipts, operation) = (Receipts::default(), charge(&self.client, key).request_json(request.to_string()));
        let outcome = Outcome::from_value(&value.to_owned());
        match receipts.run(operation, db, async |tx| self.perform(tx.client(), actions).await.map(|_| outcome)).await {
            Ok(Done::Ran(outcome) | Done::Replayed(outcome)) => Ok(outcome.value()?),
            Ok(Done::Conflict(_)) => Err("conflict".into()),
            Ok(Done::Indeterminate(_)) => Err("indeterminate".into()),
            Err(ReceiptError::Handler(error)) => Err(error),
            Err(ReceiptError::Database(error)) => Err(error.into()),
            other => Err(format!("{other:?}").into()),
        }
    }

    async fn call(
        self,
        node: &TestNode,
        (mode, through_trait): (&str, bool),
        key: &str,
        actions: Value,
    ) -> Result<String, Failure> {
        match mode {
            "bare" => {
                let mut db = connect(&self.url).await;
                let tx = db.transaction().await?;
                let value = self.perform(tx.client(), &actions).await?;
                Ok(tx.commit().await.map(|()| value)?)
            }
            "receipt" => self.run(&mut connect(&self.url).await, key, 1, &actions, "done").await,
            _ => {
                let function =
                    node.client().await.durable("f", move |steps, (): ()| self.step(steps, through_trait, actions))?;
                Ok(function.call(key, "ann", ()).await?)
            }
        }
    }

    /// A connection that breaks in place of the answer to a commit, and then clears the flag.
    async fn relayed(&self, loses_answer: Arc<AtomicBool>) -> tokio_postgres::Client {
        let config: Config = self.url.parse().unwrap();
        let Host::Tcp(host) = &config.get_hosts()[0] else { panic!("the URL must name a TCP host") };
        let server = TcpStream::connect((host.as_str(), config.get_ports()[0])).await.unwrap();
        let ((near, far), (mut answers, mut to_server)) = (tokio::io::duplex(4096), server.into_split());
        let (mut requests, mut to_client) = tokio::io::split(far);
        tokio::spawn(async move { tokio::io::copy(&mut requests, &mut to_server).await });
        tokio::spawn(async move {
            let mut bytes = Vec::with_capacity(4096);
            while answers.read_buf(&mut bytes).await? > 0 {
                if bytes.windows(7).any(|tag| tag == b"COMMIT\0") && loses_answer.swap(false, Ordering::SeqCst) {
                    break;
                }
                to_client.write_all(&bytes).await?;
                bytes.clear();
            }
            to_client.shutdown().await
        });
        let (db, connection) = config.connect_raw(near, NoTls).await.unwrap();
        tokio::spawn(connection);
        db
    }

    async fn resolve(&self) -> &'static str {
        let verdict = Mutex::new("not asked");
        let ask = async |record| {
            let finding = Receipts::default().resolve(&mut connect(&self.url).await, &record).await.unwrap();
            *verdict.lock().unwrap() = match finding {
                Finding::Completed { .. } => "completed",
                Finding::NoEffect { .. } => "no_effect",
                Finding::Unknown { .. } => "unknown",
            };
            Finding::unknown("not applied", Duration::from_secs(1))
        };
        Reconciler::new(&self.client, "test").pass(&ask).await.unwrap();
        *verdict.lock().unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn a_transaction_is_the_same_with_and_without_semel() {
    let modes = [("bare", false), ("receipt", false), ("durable", false), ("durable", true)];
    Suite::with(async |suite, node| {
        for (number, case) in list(&load("transactions")).iter().enumerate() {
            if !allows(&case["databases"], "postgresql") || !case["needs"].is_null() {
                continue;
            }
            let (name, mut suite, mut bare) = (text(&case["name"]), suite.clone(), None);
            if let Some(level) = case["isolation"].as_str() {
                suite.url =
                    format!("{}&options=-cdefault_transaction_isolation%3D{}", suite.url, level.replace(' ', "%5C%20"));
            }
            for mode in modes.into_iter().filter(|mode| allows(&case["modes"], mode.0)) {
                suite.schema("reset").await;
                let (key, is_bare) = (format!("{number}-{}-{}", mode.0, mode.1), mode.0 == "bare");
                let differs = !is_bare && !NOT_REPEATED.contains(&name);
                let want = |part: &str| {
                    case["with_semel"].get(part).filter(|_| differs).unwrap_or(&case["expect"][part]).clone()
                };
                let result = Box::pin(suite.clone().call(node, mode, &key, case["do"].clone())).await;
                let error = result.as_ref().err().map(|error| &**error as &(dyn Error + 'static));
                let root = iter::successors(error, |&error| error.source()).last().map(ToString::to_string);
                let is_as_bare = *bare.get_or_insert(root.clone()) == root;
                let fits = match text(&want("error")) {
                    "none" => result.as_ref().is_ok_and(|value| value == "done"),
                    "any" => result.is_err(),
                    "same" => result.is_err() && is_as_bare,
                    other => other == "as_bare" && is_as_bare,
                };
                assert!(fits, "{name}, {mode:?}: {result:?}");
                assert_eq!(suite.seen().await, (want("rows"), want("events")), "{name}, {mode:?}");
                if !is_bare {
                    let retry = Box::pin(suite.clone().call(node, mode, &key, json!([["insert", "retry"]]))).await;
                    assert_eq!(retry.is_ok(), name != NEVER_RUNS_AGAIN, "{name}, {mode:?}: {retry:?}");
                    let rows = if retry.is_ok() && want("rows") == json!([]) { json!(["retry"]) } else { want("rows") };
                    assert_eq!(suite.seen().await, (rows, want("events")), "{name}, {mode:?}");
                }
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn the_protocol_is_that_of_every_sdk() {
    Suite::with(async |mut suite, node| {
        for case in list(&load("protocol")).iter().filter(|case| allows(&case["databases"], "postgresql")) {
            suite.schema("reset").await;
            suite.client = node.store().client();
            let (client, loses_answer, mut grant) =
                (&suite.client, Arc::new(AtomicBool::new(false)), (String::new(), 0));
            for step in list(&case["steps"]) {
                let mut got = String::new();
                match text(&step["do"]) {
                    "run" => {
                        let actions: Value =
                            iter::once(json!(["insert", step["name"]])).chain(list(&step["then"]).to_vec()).collect();
                        let (db, request) =
                            (&mut suite.relayed(loses_answer.clone()).await, step["request"].as_u64().unwrap_or(1));
                        got = match suite
                            .run(db, "k", request, &actions, text(&step["name"]))
                            .await
                            .map_err(|error| error.to_string())
                        {
                            Err(error) if error != "conflict" && error != "indeterminate" => "error".into(),
                            Ok(answer) | Err(answer) => answer,
                        };
                        assert!(!loses_answer.load(Ordering::SeqCst));
                    }
                    "crash" => {
                        let (operation, crash) = (charge(client, "k").request_json("1"), Verdict::unknown("crashed"));
                        match text(&step["on_failure"]) {
                            "receipt" => operation
                                .on_failure(OnFailure::Receipt)
                                .run_with_receipt(async |_| crash)
                                .await
                                .unwrap(),
                            "hold" => operation.on_failure(OnFailure::Hold).run(async |_| crash).await.unwrap(),
                            other => panic!("unknown on_failure {other}"),
                        };
                        let record = read(client, "k").await;
                        grant = (record.downstream_key, record.fence);
                    }
                    "receipt" | "sql" => {
                        let sql = text(step.get("sql").unwrap_or(&load("schema")["postgresql"]["receipt"]))
                            .replace("{id}", &grant.0)
                            .replace("{fence}", &grant.1.to_string())
                            .replace("{fingerprint}", text(&step["fingerprint"]))
                            .replace("{outcome}", &hex(text(&step["outcome"]).as_bytes()));
                        got = values(&suite.observer, &sql).await.unwrap().concat();
                    }
                    "resolve" => got = suite.resolve().await.into(),
                    "state" => got = format!("{:?}", state(client, "k").await).to_lowercase(),
                    "lose_commit_answer" => loses_answer.store(true, Ordering::SeqCst),
                    "clean_up" => {
                        _ = Receipts::default()
                            .clean_up(client, &suite.observer, Duration::from_hours(24))
                            .await
                            .unwrap()
                    }
                    other => panic!("unknown step {other}"),
                }
                assert!(step["gives"].is_null() || step["gives"] == got, "{}: {step} gives {got}", case["name"]);
            }
            assert_eq!(suite.seen().await.0, case["rows"], "{}", case["name"]);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn only_a_definite_commit_error_frees_the_key() {
    Suite::with(async |suite, _| {
        let mut db = connect(&suite.url).await;
        for vector in list(&load("commit-errors")).iter().filter(|vector| vector["database"] == "postgresql") {
            let code = text(&vector["sqlstate"]);
            let actions = json!([["sql", format!("INSERT INTO at_commit VALUES ('SELECT fail(''{code}'')')")]]);
            suite.run(&mut db, code, 1, &actions, "").await.unwrap_err();
            assert_eq!(vector["definite"], state(&suite.client, code).await == State::Absent, "{vector}");
        }
    })
    .await;
}

/// The step lends no method that ends its transaction, so only SQL can do that.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn a_function_that_ends_its_transaction_never_has_its_rows_twice() {
    Suite::with(async |suite, node| {
        let cases = load("lending");
        let cases = list(&cases).iter().filter(|case| allows(&case["databases"], "postgresql"));
        let cases = cases.filter(|case| !case["do"].to_string().contains(r#"["end","#));
        for (case, through_trait) in cases.flat_map(|case| [(case, false), (case, true)]) {
            suite.schema("reset").await;
            let (store, script) = (node.store(), case["do"].to_string());
            let call = async |actions: Value| {
                let own = suite.clone();
                let function =
                    store.client().durable("f", move |steps, (): ()| own.step(steps, through_trait, actions));
                function.unwrap().call("k", "ann", ()).await
            };
            let (first, rows) = (call(case["do"].clone()).await, suite.seen().await.0);
            let again = call(json!([["insert", "retry"]])).await;
            assert_eq!(suite.seen().await.0, rows, "{script}");
            // After a ROLLBACK nothing shows whether the function has written more, so the call is held then too.
            if script.contains("fail") || script.contains("ROLLBACK") {
                assert!(matches!(first, Err(CallError::Pending(_))), "{script}: {first:?}");
                assert!(
                    matches!(&again, Err(CallError::Pending(it)) if it.held() == Some("code")),
                    "{script}: {again:?}"
                );
            } else {
                assert_eq!((first.unwrap(), list(&rows).len()), (again.unwrap(), script.matches("insert").count()));
            }
        }
    })
    .await;
}

#[tokio::test]
async fn scheme_4_matches_the_vectors() {
    #[derive(Default, PartialEq, serde::Serialize, serde::Deserialize)]
    #[serde(default)]
    struct Order {
        item: String,
        count: u32,
        gift: bool,
        note: Option<String>,
        tags: Vec<String>,
        extra: BTreeMap<String, u32>,
        address: Option<Address>,
    }
    #[derive(Default, PartialEq, serde::Serialize, serde::Deserialize)]
    #[serde(default)]
    struct Address {
        city: String,
        floor: u32,
    }

    let node = TestNode::start().await;
    let client = node.client().await;
    for vector in list(&load("scheme4")) {
        let (key, order): (_, Order) = (text(&vector["name"]), serde_json::from_value(vector["set"].clone()).unwrap());
        charge(&client, key).request_value(&order).unwrap().run(async |_| Verdict::completed(200, "")).await.unwrap();
        let stored = read(&client, key).await.fingerprints.into_iter().find(|one| one.scheme == 4).unwrap();
        assert_eq!(hex(&stored.digest), text(vector["released"].get("rust").unwrap_or(&vector["digest"])), "{key}");
    }
}
