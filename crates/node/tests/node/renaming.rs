//! Former identities on a real node: which record a call reaches, and with which credential and policy.

use serde_json::{Value, json};

use crate::{
    node::Running,
    recovery::assert_has,
    tokens::{Guarded, text},
};

fn record(operation: &str, key: &str) -> Value {
    json!({"operation": operation, "key": key})
}

fn old(key: &str) -> Value {
    json!({"record": record("old", key), "request": 1, "on_failure": "receipt", "lease_ms": 600_000})
}

fn renamed(key: &str) -> Value {
    let mut claim = old(key);
    (claim["record"], claim["formerly"]) = (record("new", key), json!([record("old", key)]));
    claim
}

fn completion(record: &Value, grant: &Value) -> Value {
    json!({"record": record, "fence": grant["fence"], "outcome": {"status": 201, "body_text": "paid"}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_key_is_recovered_under_its_former_name() {
    let node = Running::start().await;
    let first = node.call("claim", old("k")).await;
    node.call("suspend", json!({"record": record("old", "k"), "fence": first["fence"]})).await;
    let mut other_method = renamed("k");
    other_method["on_failure"] = "retry".into();
    assert_has(&node.call("claim", other_method).await, json!({"answer": "indeterminate", "held": "method_changed"}));
    let second = node.call("claim", renamed("k")).await;
    assert_has(&second, json!({"answer": "new", "attempt": 2, "downstream_key": first["downstream_key"]}));
    assert_eq!(node.call("complete", completion(&second["record"], &second)).await["state"], "completed");
    assert_eq!(node.call("get", json!({"record": record("new", "k")})).await["record"]["operation"], "old");
    node.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_code_gets_the_renamed_records_answer_but_never_owns_it() {
    let node = Running::start().await;
    let first = node.call("claim", renamed("k")).await;
    assert_has(&first, json!({"answer": "new", "record": null}));
    let mut nested = old("k");
    nested["within"] = first["attempt_id"].clone();
    assert_has(&node.call("claim", nested).await, json!({"answer": "new", "nested": true, "fence": first["fence"]}));
    node.call("suspend", json!({"record": record("new", "k"), "fence": first["fence"]})).await;
    assert_eq!(node.call("claim", old("k")).await["answer"], "indeterminate");

    let second = node.call("claim", renamed("k")).await;
    let mut waiting = old("k");
    waiting["wait_ms"] = 30_000.into();
    let completing = node.call("complete", completion(&record("new", "k"), &second));
    assert_eq!(tokio::join!(node.call("claim", waiting), completing).0["outcome"]["status"], 201);

    let items = [old("k"), renamed("other"), old("other"), old("k")].map(|claim| json!({"claim": claim}));
    let batch = node.call("batch", json!({"items": items})).await;
    let answers: Vec<_> = batch["items"].as_array().unwrap().iter().map(|item| &item["claim"]["answer"]).collect();
    assert_eq!(answers, ["completed", "new", "in_progress", "completed"], "{batch}");
    assert_eq!(node.call("forget", json!({"record": record("old", "k")})).await["state"], "expired");
    node.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_keep_the_former_name_while_only_it_has_a_policy() {
    let node = Running::start().await;
    for (operation, shown) in [("old", json!("old")), ("new", Value::Null)] {
        node.call("policy/set", json!({"operation": operation, "policy": {"effect_ms_max": 90_000}})).await;
        let granted = node.call("claim", renamed(operation)).await;
        assert_eq!((&granted["answer"], &granted["record"]["operation"]), (&json!("new"), &shown));
    }
    node.call("policy/set", json!({"operation": "old", "policy": {"on_failure": "retry"}})).await;
    let formerly = json!([{"operation": "old", "key": "k", "shared": true}]);
    let sibling =
        node.call("claim", json!({"record": record("sibling", "k"), "request": 1, "formerly": formerly})).await;
    assert_has(&sibling, json!({"answer": "new", "record": null, "on_failure": null}));
    node.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_name_outside_the_token_is_neither_read_nor_reserved() {
    let node = Guarded::with(|_| ()).await;
    let claim = async |covered: &str, body: &Value| {
        let scope = json!({"tenant": "acme", "operations": [covered], "permissions": ["claim"]});
        let token = node.create(&node.first, &scope.to_string()).await.1;
        node.post("/v1/claim", text(&token, "token"), &body.to_string()).await.1
    };
    let mut body = renamed("k");
    for covered in ["new", "old"] {
        assert_eq!(text(&claim(covered, &body).await, "code"), "forbidden");
    }
    body["formerly"][0]["optional"] = true.into();
    for covered in ["new", "old"] {
        assert_eq!(text(&claim(covered, &body).await, "answer"), "new");
    }
    assert_eq!(text(&claim("old", &old("k")).await, "answer"), "in_progress");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_without_a_principal_neither_owns_nor_replays_a_users_record() {
    let node = Running::start().await;
    let (anonymous, mut user) = (renamed("k"), renamed("k"));
    user["record"]["principal"] = "user-1".into();
    let first = node.call("claim", user.clone()).await;
    node.call("suspend", json!({"record": user["record"], "fence": first["fence"]})).await;
    assert_eq!(node.call("claim", anonymous.clone()).await["answer"], "indeterminate");
    let second = node.call("claim", user.clone()).await;
    node.call("complete", completion(&user["record"], &second)).await;
    assert_has(&node.call("claim", anonymous).await, json!({"answer": "conflict", "outcome": null}));
    assert_eq!(node.call("claim", user).await["answer"], "completed");
    node.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_gets_only_their_own_record_from_a_name_without_a_principal() {
    let node = Running::start().await;
    node.call("policy/set", json!({"operation": "old", "policy": {"effect_ms_max": 90_000}})).await;
    let [plain, with_credentials] = ["0", "1"].map(|digit| json!([{"scheme": 2, "digest": digit.repeat(64)}]));
    let as_user = async |key: &str| {
        let former = json!({"operation": "old", "key": key, "shared": true, "fingerprints": with_credentials});
        let name = json!({"operation": "new", "principal": "user-1", "key": key});
        node.call("claim", json!({"record": name, "fingerprints": plain, "formerly": [former]})).await
    };
    for (key, fingerprints, expected) in [("guest", &plain, "conflict"), ("own", &with_credentials, "completed")] {
        let grant = node.call("claim", json!({"record": record("old", key), "fingerprints": fingerprints})).await;
        node.call("complete", completion(&record("old", key), &grant)).await;
        assert_eq!(as_user(key).await["answer"], expected);
    }
    assert_has(&as_user("fresh").await, json!({"answer": "new", "record": null}));
    node.node.stop().await;
}
