//! Which MCP tool calls count as the same. `tests/interop` has the real SDKs.

use semel_testkit::{Answer, Asked, Setting, Upstream};
use serde_json::{Value, json};

async fn proxy(settings: &str) -> Setting {
    let answer =
        |call| Answer::of(200, "Content-Type: application/json\r\n", json!({"id": 1, "result": call}).to_string());
    Setting::routed(&format!("preset = 'json-rpc'\n{settings}"), Upstream::new(answer).await).await
}

fn checkout(meta: Value) -> Asked {
    let mut params = json!({"name": "checkout", "arguments": {}, "_meta": meta});
    params.as_object_mut().unwrap().retain(|_, value| !value.is_null());
    Asked::post("/orders").json(&json!({"id": 1, "method": "tools/call", "params": params}).to_string())
}

/// The number of the effect whose result the call gets.
async fn effect(setting: &Setting, call: Asked) -> u64 {
    let reply = setting.ask(call).await;
    serde_json::from_slice::<Value>(&reply.body).unwrap()["result"]
        .as_u64()
        .unwrap_or_else(|| panic!("{}", reply.text()))
}

#[tokio::test]
async fn a_hosts_ids_do_not_make_another_call_but_its_users_do() {
    let setting = proxy("duplicate_window = 600").await;
    for (meta, expected) in [
        (json!({"claudecode/toolUseId": "a"}), 1),
        (json!({"claudecode/toolUseId": "b", "progressToken": 2}), 1),
        (json!({"com.keycorp/call": {"turn": 7, "sent_at": "noon"}}), 1),
        (Value::Null, 1),
        (json!({"openai/subject": "ann", "id": 1}), 2),
        (json!({"openai/subject": "ann", "id": 2}), 2),
        (json!({"openai/subject": "bob", "id": 1}), 3),
        (json!({"context": {"uid": 1, "turn": 1}}), 4),
        (json!({"context": {"uid": 2, "turn": 1}}), 5),
        (json!({"dryRun": true}), 6),
    ] {
        assert_eq!(effect(&setting, checkout(meta.clone())).await, expected, "{meta}");
    }
}

#[tokio::test]
async fn sessions_separate_only_callers_without_credentials_and_keys() {
    let setting = proxy("duplicate_window = 600").await;
    for (headers, expected) in [
        ("Mcp-Session-Id: a", 1),
        ("Mcp-Session-Id: b", 2),
        ("Mcp-Session-Id: a", 1),
        ("Mcp-Session-Id: c\nIdempotency-Key: k", 3),
        ("Mcp-Session-Id: d\nIdempotency-Key: k", 3),
        ("Mcp-Session-Id: e\nAuthorization: Bearer ann", 4),
        ("Mcp-Session-Id: f\nAuthorization: Bearer ann", 4),
    ] {
        assert_eq!(effect(&setting, checkout(Value::Null).headers(headers)).await, expected, "{headers}");
    }
}

#[tokio::test]
async fn every_attempt_gives_its_receipt_the_records_fingerprint() {
    let answers = vec![Answer::of(500, "", ""), Answer::of(200, "", r#"{"id":1,"result":2}"#)];
    let setting = Setting::routed("preset = 'json-rpc'\non_failure = 'receipt'", Upstream::these(answers).await).await;
    let attempt =
        async |id| setting.ask(checkout(json!({"callId": id})).key("k").line("Prefer", "wait=20")).await.status;
    assert_eq!(attempt(1).await, 500);
    let first = setting.upstream.last_fields("semel-fingerprint");
    semel_testkit::until("the second attempt", async || attempt(2).await == 200).await;
    assert_eq!(setting.upstream.last_fields("semel-fingerprint"), first);
}

#[tokio::test]
async fn a_call_runs_once_it_has_the_scope_or_capability_that_it_lacked() {
    let scope = "WWW-Authenticate: Bearer error=\"insufficient_scope\", scope=\"orders\"\r\n";
    for (refusal, calls) in [
        (Answer::of(403, scope, ""), 2),
        (Answer::of(400, "", r#"{"id":1,"error":{"code":-32021}}"#), 2),
        (Answer::of(403, "", ""), 1),
    ] {
        let upstream = Upstream::these(vec![refusal, Answer::of(200, "", r#"{"id":1,"result":2}"#)]).await;
        let setting = Setting::routed("preset = 'json-rpc'", upstream).await;
        for token in ["narrow", "wide", "wide"] {
            let headers = format!("Mcp-Protocol-Version: 2026-07-28\nAuthorization: Bearer {token}");
            setting.ask(checkout(Value::Null).key("k").headers(&headers)).await;
        }
        assert_eq!(setting.upstream.calls(), calls);
    }
}
