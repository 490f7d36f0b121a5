//! Keys from bodies and queries, and the presets for webhooks and JSON-RPC.

use semel_proto::v1::State;
use semel_testkit::{Answer, Asked, Setting, Upstream, until, wire::gzip};

fn post() -> Asked {
    Asked::post("/orders")
}

#[tokio::test]
async fn keys_come_from_json_forms_and_queries() {
    let json = r#"{"data":[{"id":"a,\u0020b"}]}"#;
    let parts = "--x\r\nContent-Disposition: form-data; name=\"id\"\r\n\r\na, b\r\n--x--\r\n";
    for (source, same, invalid) in [
        (
            "json = '/data/0/id'",
            [post().json(json), post().line("Content-Encoding", "gzip").body(gzip(json))],
            [r#"{"data":[{"id":1,"id":2}]}"#, r#"{"data":[{"id":[]}]}"#, r#"{"data":"#].map(|text| post().json(text)),
        ),
        (
            "form = 'id'",
            [post().form("n=1&id=a%2C+b"), post().line("Content-Type", "multipart/form-data; boundary=x").body(parts)],
            ["id=1&id=2", "id=", "id=%0A"].map(|text| post().form(text)),
        ),
        (
            "query = 'id'",
            [Asked::post("/orders?id=a,+b"), Asked::post("/orders?try=2&id=a,%20b").key("ignored")],
            ["/orders?id=1&id=2", "/orders?id", "/orders?id=%FF"].map(Asked::post),
        ),
    ] {
        let settings = format!("key_from = {{ {source} }}\nkey = 'required'\nfingerprint = 'none'");
        let setting = Setting::routed(&settings, Upstream::counting().await).await;
        for asked in same {
            assert_eq!(setting.ask(asked.clone()).await.text(), "order 1", "{source}");
            assert_eq!(setting.ask(asked.line("Authorization", "other")).await.status, 422);
        }
        assert_eq!(setting.state("a, b").await, Some(State::Completed));
        for asked in invalid {
            assert_eq!(setting.ask(asked).await.problem("code"), "key_invalid", "{source}");
        }
        assert_eq!(setting.ask(post().json("{}")).await.problem("code"), "key_missing");
    }
}

/// A preset, and the headers and body of a delivery. `EVENT` differs between events, `TRY` between attempts.
const DELIVERIES: [(&str, &str, &str); 10] = [
    ("stripe-webhook", "Stripe-Signature: t=TRY", r#"{"data":{"id":"ch_1"},"id":"evt_EVENT","pending_webhooks":TRY}"#),
    ("github-webhook", "X-GitHub-Delivery: EVENT\nX-Hub-Signature-256: TRY", "{}"),
    ("standard-webhooks", "webhook-id: EVENT\nsvix-id: EVENT\nwebhook-timestamp: TRY\nwebhook-signature: TRY", "{}"),
    ("standard-webhooks", "svix-id: EVENT", "{}"),
    ("shopify-webhook", "X-Shopify-Event-Id: e\nX-Shopify-Webhook-Id: EVENT\nX-Shopify-Hmac-Sha256: TRY", "{}"),
    ("shopify-webhook", "X-Shopify-Event-Id: e\nX-Shopify-Topic: orders/EVENT", "{}"),
    ("slack-events", "X-Slack-Retry-Num: TRY\nX-Slack-Signature: TRY", r#"{"event_id":"EvEVENT"}"#),
    ("twilio", "I-Twilio-Idempotency-Token: EVENT\nX-Twilio-Signature: TRY", "CallSid=CA1"),
    ("twilio", "", "MessageSid=SMEVENT"),
    ("twilio", "", "MessageSid=SM1&MessageStatus=EVENT"),
];

#[tokio::test]
async fn each_event_is_delivered_once_and_a_rejected_delivery_does_not_block_it() {
    for (preset, headers, body) in DELIVERIES {
        let upstream = Upstream::new(|call| Answer::of(if call == 1 { 400 } else { 200 }, "", call.to_string())).await;
        let setting = Setting::routed(&format!("preset = '{preset}'\nrelease = [400]"), upstream).await;
        for (event, attempt, call) in [("a", "1", "1"), ("a", "2", "2"), ("a", "3", "2"), ("b", "3", "3")] {
            let [headers, body] = [headers, body].map(|text| text.replace("EVENT", event).replace("TRY", attempt));
            let reply = setting.ask(post().headers(&headers).body(&body)).await;
            assert_eq!(reply.text(), call, "{preset} {headers} {body}");
            if !reply.is_replay() {
                assert!(setting.upstream.last().ends_with(&body));
                for (name, value) in headers.lines().filter_map(|line| line.split_once(": ")) {
                    assert_eq!(setting.upstream.last_fields(name), [value]);
                }
            }
        }
    }
}

#[tokio::test]
async fn slack_requests_without_an_event_pass_and_late_duplicates_are_acknowledged() {
    let setting = Setting::routed("preset = 'slack-events'\nreplay_s = 1", Upstream::counting().await).await;
    for body in [r#"{"type":"url_verification","challenge":"c"}"#, "command=%2Fdeploy"].repeat(2) {
        assert!(!setting.ask(post().body(body)).await.is_replay());
        assert!(setting.upstream.last().ends_with(body));
    }
    let event = || setting.ask(post().json(r#"{"event_id":"Ev1"}"#));
    assert_eq!(event().await.status, 201);
    until("the replay window ends", async || event().await.status != 201).await;
    assert_eq!((event().await.status, setting.upstream.calls()), (200, 5));
}

#[tokio::test]
async fn each_subscriber_gets_an_event_once_despite_a_redirect_and_a_new_password() {
    let upstream = Upstream::new(|call| Answer::of(if call == 1 { 301 } else { 200 }, "", call.to_string())).await;
    let setting = Setting::routed("preset = 'github-webhook'\nrelease = [301]", upstream).await;
    for (query, headers, call) in [
        ("", "", "1"),
        ("", "", "2"),
        ("?attempt=2", "Cookie: lb=1", "2"),
        ("?app=b", "", "3"),
        ("", "X-GitHub-Hook-ID: 7", "4"),
        // a:1, a:2 and b:1.
        ("", "Authorization: Basic YTox", "5"),
        ("", "Authorization: Basic YToy", "5"),
        ("", "Authorization: Basic Yjox", "6"),
    ] {
        let delivery = Asked::post(&format!("/orders{query}")).line("X-GitHub-Delivery", "e").headers(headers);
        assert_eq!(setting.ask(delivery).await.text(), call, "{query} {headers}");
    }
}

fn call(id: &str, amount: u32) -> String {
    let params =
        format!(r#"{{"name":"pay","arguments":[{amount}],"_meta":{{"idempotencyKey":"k","progressToken":{id}}}}}"#);
    format!(r#"{{"jsonrpc":"2.0","id":{id},"method":"tools/call","params":{params}}}"#)
}

#[tokio::test]
async fn a_json_rpc_replay_carries_the_id_that_asked() {
    let response = |id: &str| format!(r#"{{"result":{{"id":1,"total":1.50}},"id":{id},"jsonrpc":"2.0"}}"#);
    let events = format!("data: {{\"id\":9,\"method\":\"ping\"}}\r\n\r\nid: 4\r\ndata: {}\r\n\r\n", response("1"));
    for (answer, before, after) in [
        (Answer::of(200, "Content-Type: application/json\r\n", response("1")), "", ""),
        (Answer::of(200, "Content-Encoding: gzip\r\n", gzip(response("1"))), "", ""),
        (Answer::of(200, "Content-Type: text/event-stream\r\n", events), "event: message\ndata: ", "\n\n"),
    ] {
        let upstream =
            Upstream::these(vec![Answer::of(404, "", "unknown session"), answer, Answer::of(200, "", "tools")]).await;
        let setting = Setting::routed("preset = 'json-rpc'", upstream).await;
        let ask = |id: &str, amount| setting.ask(post().line("Mcp-Session-Id", id).json(&call(id, amount)));
        assert_eq!((ask("0", 5).await.status, ask("1", 5).await.status), (404, 200));
        for id in ["2", r#""a\"b""#, "9007199254740993"] {
            assert_eq!(ask(id, 5).await.text(), format!("{before}{}{after}", response(id)));
        }
        assert_eq!(ask("3", 6).await.status, 422);
        assert_eq!(setting.ask(post().json(&format!("[{}]", call("4", 5)))).await.problem("code"), "key_invalid");
        assert_eq!(setting.ask(post().json(r#"{"id":1,"method":"tools/list"}"#)).await.text(), "tools");
    }
}
