use std::{cell::RefCell, collections::HashMap};

use proptest::prelude::*;

use super::{
    keys::{Documents, Known, Operation},
    *,
};
use crate::protocol::key_source::Message;

#[derive(Default)]
struct Seen(RefCell<HashMap<String, Known>>);

impl Documents for Seen {
    fn get(&self, wanted: &str) -> Option<Known> {
        self.0.borrow().get(wanted).cloned()
    }

    fn insert(&self, text: &str, known: Known) {
        self.0.borrow_mut().insert(hash(text), known);
    }
}

/// The key, or what stands in its place.
fn key_of(request: &Value, query: &str, known: &Seen) -> String {
    let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, "application/json".parse().unwrap())]);
    let body = &request.to_string().into_bytes();
    match keys::operation(Message { headers: &headers, query, body, needs_key: false }, "key", known) {
        Ok(Operation::Keyed(key)) => key.as_str().to_owned(),
        Ok(Operation::ReadOnly) => "read-only".to_owned(),
        Ok(Operation::Unkeyed(_)) => "unkeyed".to_owned(),
        Err(problem) => problem.code().as_str().to_owned(),
    }
}

#[test]
fn the_key_is_that_of_the_operation_that_runs() {
    let deep = format!("{}{}", "{a".repeat(10_000), "}".repeat(10_000));
    let deep_value = format!("{{a(b: {})}}", "[{c:".repeat(10_000));
    for (document, expected) in [
        ("{ mutation(key: 1) }", "read-only"),
        ("query Q { a } mutation M { pay }", "read-only"),
        ("query A { a } mutation M { pay(key: 1) }", "unkeyed"),
        ("mutation A { pay(key: 1) } mutation Q { pay(key: 2) }", "2"),
        ("\u{feff}# query\n,mutation { pay(key: # 1\n \"a\\u0062\" , n: 1) }", "ab"),
        (r#"mutation { key: pay(note: "key: 1") }"#, "unkeyed"),
        ("mutation($v: ID = 1) { pay(key: $v) }", "given"),
        ("mutation($w: ID = 1) { pay(key: $w) }", "1"),
        ("mutation($w: In = {key: 3}) { pay(input: $w) }", "3"),
        ("mutation($list: [In]) { bank { pay(all: $list) } }", "inner"),
        ("mutation { ...F } fragment F on M { ...F pay(key: 4) } fragment G on M { pay(key: 5) }", "4"),
        ("mutation { a: pay(key: 1) b: pay(key: 2) }", "key_invalid"),
        ("mutation { pay(key: [1]) }", "key_invalid"),
        ("mutation { pay(key: null) }", "unkeyed"),
        ("query {", "unkeyed"),
        (&deep, "unkeyed"),
        (&deep_value, "unkeyed"),
    ] {
        let variables = json!({ "v": "given", "list": [{ "key": "inner" }], "key": "undeclared" });
        let request = json!({ "query": document, "operationName": "Q", "variables": variables });
        assert_eq!(key_of(&request, "", &Seen::default()), expected, "{document:.80}");
    }
}

#[test]
fn the_url_cannot_turn_a_query_into_a_mutation() {
    let request = json!({ "query": "query Q { a } mutation M { pay }", "operationName": "Q" });
    let queries = ["operationName=Q", "operationName=M", "query=mutation%7Bpay%7D"];
    assert_eq!(queries.map(|query| key_of(&request, query, &Seen::default())), ["read-only", "unkeyed", "unkeyed"]);
}

#[test]
fn a_document_is_not_known_by_a_wrong_hash() {
    let (known, extensions) = (Seen::default(), json!({ "persistedQuery": { "sha256Hash": "other" } }));
    assert_eq!(key_of(&json!({ "query": "{a}", "extensions": extensions }), "", &known), "read-only");
    assert_eq!(key_of(&json!({ "extensions": extensions }), "", &known), "key_missing");
    assert!(known.get(&hash("{a}")).is_some());
}

#[test]
fn a_short_request_makes_the_proxy_parse_little() {
    let known = Seen::default();
    for (start, fields, expected) in [
        ("query", 100_000, ["read-only", "read-only"]),
        ("mutation", 1000, ["unkeyed", "key_missing"]),
        ("query Q { a } mutation", 10_000, ["key_missing", "key_missing"]),
        ("query (", 10_000, ["key_missing", "key_missing"]),
    ] {
        let text = format!("{start} {{ {} }}", "a ".repeat(fields));
        let by_hash = json!({ "extensions": { "persistedQuery": { "sha256Hash": hash(&text) } } });
        key_of(&json!({ "query": text, "extensions": by_hash["extensions"] }), "", &known);
        assert_eq!([1, 40].map(|size| key_of(&json!(vec![&by_hash; size]), "", &known)), expected, "{start}");
        assert_eq!(known.get(&hash(&text)) == Some(Known::ReadOnly), start == "query");
    }
}

#[test]
fn the_normal_form_never_changes() {
    let request = br#"{"query":"abc","operationName":null,"variables":{"n":0.10000000000000000001}}"#;
    let hash = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    let expected = format!(r#"{{"query":"{hash}","variables":{{"n":0.10000000000000000001}}}}"#);
    assert_eq!(normalized(request), Some(expected.into_bytes()));
}

#[test]
fn only_an_error_before_execution_frees_a_key() {
    let error = |code: &str, path: Value| json!([{ "extensions": { "code": code }, "path": path }]);
    let miss = json!({ "errors": [{ "message": "PersistedQueryNotFound" }], "data": null });
    for (response, expected) in [
        (json!([miss, miss]), Reading::Rejected),
        (json!([miss, { "data": {} }]), Reading::Error),
        (json!({ "errors": [] }), Reading::Plain),
        (json!({ "errors": [{ "message": "oops" }] }), Reading::Error),
        (json!({ "errors": error("UNAUTHENTICATED", Value::Null) }), Reading::Rejected),
        (json!({ "errors": error("UNAUTHENTICATED", Value::Null), "data": null }), Reading::Error),
        (json!({ "errors": error(NOT_FOUND[1], json!(["pay"])), "data": null }), Reading::Error),
        (json!({ "errors": error("INTERNAL_SERVER_ERROR", json!(["pay"])) }), Reading::Crashed),
        (json!({ "errors": error("INTERNAL_SERVER_ERROR", json!(["pay", "receipt"])) }), Reading::Plain),
    ] {
        assert_eq!(read_response(response.to_string().as_bytes()), expected, "{response}");
    }
}

proptest! {
    #[test]
    fn nothing_after_a_mutation_makes_it_read_only(rest in r#"([{}()\[\]:$"\\#@!=é\n ]|\.\.\.|key|query|fragment|on|1){0,24}"#) {
        let request = json!({ "query": format!("mutation {{ pay{rest}") });
        prop_assert_ne!(key_of(&request, "", &Seen::default()), "read-only");
    }

    #[test]
    fn a_literal_and_a_variable_give_the_same_key(key in "[!-~]{1,40}") {
        let literal = json!({ "query": format!("mutation {{ pay(key: {}) }}", json!(key)) });
        let variable = json!({ "query": "mutation($k: ID) { pay(key: $k) }", "variables": { "k": key } });
        for request in [literal, variable] {
            prop_assert_eq!(&key_of(&request, "", &Seen::default()), &key);
        }
    }
}
