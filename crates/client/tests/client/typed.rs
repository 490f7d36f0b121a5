//! Typed requests across a deploy that adds fields.

use semel_client::{Done, Former, Import, Operation, Verdict};
use semel_core::fingerprint::Fingerprint;
use semel_testkit::TestNode;
use serde::{Deserialize, Serialize};

#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Before {
    cents: u32,
    coupon: Option<String>,
    lines: Vec<Line>,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Line {
    count: u8,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct After {
    cents: u32,
    coupon: Option<String>,
    lines: Vec<GiftLine>,
    tip: Option<u32>,
    #[serde(default)]
    options: Options,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct GiftLine {
    count: u8,
    #[serde(default)]
    is_gift: bool,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Options {
    note: String,
    tags: Vec<String>,
}

pub(crate) fn before() -> Before {
    Before { lines: vec![Line { count: 1 }, Line::default()], ..Before::default() }
}

pub(crate) fn after() -> After {
    After { lines: vec![GiftLine { count: 1, is_gift: false }, GiftLine::default()], ..After::default() }
}

async fn run(operation: Result<Operation, semel_client::Error>) -> &'static str {
    match operation.unwrap().run(async |_| Verdict::completed(200, "")).await.unwrap() {
        Done::Ran(_) => "ran",
        Done::Replayed(_) => "replayed",
        Done::Conflict(_) => "conflict",
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn an_added_empty_field_is_no_conflict_in_either_direction() {
    let node = TestNode::start().await;
    let client = node.client().await;
    let pay = |key| client.operation("pay").key(key);
    assert_eq!(run(pay("up").request_value(&before())).await, "ran");
    assert_eq!(run(pay("up").request_value(&after())).await, "replayed");
    assert_eq!(run(pay("down").request_value(&after())).await, "ran");
    assert_eq!(run(pay("down").request_value(&before())).await, "replayed");
    for other in [After { tip: Some(0), ..after() }, After { coupon: Some(String::new()), ..after() }] {
        assert_eq!(run(pay("up").request_value(&other)).await, "conflict");
    }
}

#[tokio::test]
async fn records_with_only_scheme_1_and_former_requests_still_match() {
    let node = TestNode::start().await;
    let client = node.client().await;
    let pay = |key| client.operation("pay").key(key);
    let old = r#"{"cents":0,"lines":[{"count":1},{"count":0}]}"#;
    assert_eq!(run(Ok(pay("old").request_json(old))).await, "ran");
    assert_eq!(run(pay("old").request_value(&after())).await, "replayed");
    assert_eq!(run(client.operation("pay.v2").key("old").formerly("pay").request_value(&after())).await, "replayed");
    let rows = [(pay("old").request_value(&after()).unwrap(), ())];
    let summary = Import::new(&client).run(rows, async |_, _| Verdict::completed(200, ""), |_, _| {}).await;
    assert_eq!(summary.unwrap().skipped, 1);

    assert_eq!(run(pay("new").request_value(&before())).await, "ran");
    let json = serde_json::to_string(&before()).unwrap();
    assert_eq!(run(Ok(pay("new").request_json(json.clone()))).await, "replayed");
    let former = Former::from("pay").fingerprint(Fingerprint::json_text(json).unwrap());
    assert_eq!(run(client.operation("pay.v2").key("new").formerly(former).request_value(&7)).await, "replayed");
}
