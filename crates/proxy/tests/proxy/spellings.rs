//! One request in two spellings is one request; two different requests never are.

use semel_testkit::{Answer, Asked, Setting, Upstream, wire::gzip};

const OTHER_SPELLINGS: [&str; 11] = [
    "/orders/",
    "/Orders",
    "//orders",
    "/%6Frders",
    "/./orders",
    "/x/../orders",
    "/x/%2e%2e/orders",
    "/orders;v=1",
    "/orders.json",
    "/orders%2F",
    "/orders%20",
];

#[tokio::test]
async fn no_spelling_of_a_path_escapes_its_route() {
    for operation in ["", "operation = 'order.create'"] {
        let setting = Setting::routed(&format!("key = 'required'\n{operation}"), Upstream::counting().await).await;
        for path in OTHER_SPELLINGS {
            assert_eq!(setting.ask(Asked::post(path)).await.status, 400, "{path} without a key");
            for (first, second) in [("/orders", path), (path, "/orders"), (path, "/ORDERS/")] {
                let calls = setting.upstream.calls();
                let order = |path| setting.ask(Asked::post(path).key(&calls.to_string()));
                assert_eq!(order(first).await.status, 201);
                assert!(setting.upstream.last().starts_with(&format!("POST {first} ")));
                let retry = order(second).await;
                assert!(retry.is_replay() || retry.status == 422, "{first}, then {second}");
                assert!(order(first).await.is_replay(), "{first}");
                assert_eq!(setting.upstream.calls(), calls + 1);
            }
        }
        assert_eq!(setting.ask(Asked::new("post", "/orders")).await.status, 400);
    }
}

#[tokio::test]
async fn spellings_that_race_run_once() {
    let setting = Setting::routed("", Upstream::counting().await).await;
    let orders = OTHER_SPELLINGS.iter().chain(&["/orders"]).map(|path| setting.ask(Asked::post(path).key("k")));
    futures_util::future::join_all(orders).await;
    assert_eq!(setting.upstream.calls(), 1);
}

#[tokio::test]
async fn a_method_override_does_not_escape_a_route() {
    let setting =
        Setting::with("[[proxy.route]]\nmatch = 'PUT /a'\nkey = 'required'", Upstream::counting().await).await;
    let overridden = Asked::post("/a").line("X-HTTP-Method-Override", "PUT");
    assert_eq!(setting.ask(overridden.clone()).await.status, 400);
    assert_eq!(setting.ask(Asked::new("PUT", "/a").key("k")).await.status, 201);
    assert_eq!(setting.ask(overridden.key("k")).await.status, 422);
}

#[tokio::test]
async fn parameters_may_be_written_as_other_routers_write_them() {
    let forms = [":id", "<int:id>", "[id]", "*", "**", "{id}"];
    let route = |at: usize| format!("[[proxy.route]]\nmatch = 'POST /{at}/{}'\nkey = 'required'\n", forms[at]);
    let setting = Setting::with(&(0..forms.len()).map(route).collect::<String>(), Upstream::counting().await).await;
    for (at, form) in forms.iter().enumerate() {
        assert_eq!(setting.ask(Asked::post(&format!("/{at}/a"))).await.status, 400, "{form}");
        for (id, status, is_replay) in [("a", 201, false), ("b", 201, false), ("A", 422, false), ("%61", 201, true)] {
            let reply = setting.ask(Asked::post(&format!("/{at}/{id}")).key("k")).await;
            assert_eq!((reply.status, reply.is_replay()), (status, is_replay), "{form} {id}");
        }
    }
}

#[tokio::test]
async fn a_redirect_that_repeats_the_request_frees_its_key() {
    let answers = [307, 308, 201].map(|status| Answer::of(status, "Location: /orders\r\n", "")).to_vec();
    let setting = Setting::routed("", Upstream::these(answers.clone()).await).await;
    for (path, status) in [("/orders/", 307), ("/Orders", 308), ("/orders", 201), ("/orders", 201)] {
        assert_eq!(setting.ask(Asked::post(path).key("k")).await.status, status);
    }
    for (settings, path) in [("record_statuses = [307]", "/orders/"), ("", "/checkout")] {
        let setting = Setting::routed(settings, Upstream::these(answers.clone()).await).await;
        let status = async || setting.ask(Asked::post(path).key("k")).await.status;
        assert_eq!((status().await, status().await), (307, 307));
    }
}

/// Sends each pair under a key of its own, in both orders. The second request is a replay or a conflict.
async fn compare(pairs: impl IntoIterator<Item = (Asked, Asked, bool)>) {
    let setting = Setting::before(Upstream::counting().await).await;
    for (one, other, is_same) in pairs {
        for (first, second) in [(one.clone(), other.clone()), (other, one)] {
            let key = setting.upstream.calls().to_string();
            let shown = String::from_utf8_lossy(&second.bytes()).into_owned();
            assert_eq!(setting.ask(first.key(&key)).await.status, 201);
            let retry = setting.ask(second.key(&key)).await;
            assert_eq!((retry.status, retry.is_replay()), (if is_same { 201 } else { 422 }, is_same), "{shown}");
        }
    }
}

#[tokio::test]
async fn forms_and_queries_are_compared_by_their_fields() {
    let pairs = [
        ("metadata[a]=1&metadata[b]=2", "metadata%5Bb%5D=2&metadata%5ba%5d=1", true),
        ("a=x+y&b=~", "b=%7E&a=x%20y&", true),
        ("t=1&z=0&t=2", "z=0&t=1&t=2", true),
        ("t=1&t=2", "t=2&t=1", false),
        ("rows[][x]=1&rows[][y]=2&rows[][x]=3", "rows[][x]=1&rows[][x]=3&rows[][y]=2", false),
        ("a[]=1&a[1]=2", "a[1]=2&a[]=1", false),
        ("a=1&a[b]=2", "a[b]=2&a=1", false),
        ("a=x+y", "a=x%2By", false),
        ("a=1&b=2", "a=1%26b%3D2", false),
        ("a=%FF", "a=%FE", false),
        ("a=%zz", "a=%25zz", false),
        ("a", "a=", false),
    ];
    let (form, query) = (|text| Asked::post("/a").form(text), |text| Asked::post(&format!("/a?{text}")));
    compare(pairs.into_iter().flat_map(|(a, b, same)| [(form(a), form(b), same), (query(a), query(b), same)])).await;
}

#[tokio::test]
async fn compression_escapes_and_part_order_do_not_make_another_request() {
    let post = || Asked::post("/a");
    let zipped = |json| post().headers("Content-Type: application/json\nContent-Encoding: gzip").body(gzip(json));
    let parts = |boundary: &str, fields: [(&str, &str); 2]| {
        let part = |(name, value)| {
            let headers = format!("Content-Disposition: form-data; name={name}\r\nContent-Transfer-Encoding: binary");
            format!("--{boundary}\r\n{headers}\r\n\r\n{value}\r\n")
        };
        let body = format!("{}--{boundary}--\r\n", fields.map(part).concat());
        post().line("Content-Type", &format!("multipart/form-data; boundary={boundary}")).body(body)
    };
    compare([
        (zipped(r#"{"a":1,"b":2}"#), post().json(r#"{"b":2,"a":1}"#), true),
        (zipped("[1]"), zipped("[2]"), false),
        (post().json("\u{feff}[1]"), post().json("[1.0]"), true),
        (Asked::post("/users/a%40b/%7e"), Asked::post("/users/a@b/~"), true),
        (parts("x", [("a", "1"), ("b", "2")]), parts("y", [("b", "2"), ("a", "1")]), true),
        (parts("x", [("a", "1"), ("a", "2")]), parts("x", [("a", "2"), ("a", "1")]), false),
        (post().form(r#"{"a":"x+y"}"#), post().form(r#"{"a":"x y"}"#), false),
        (post().line("X-HTTP-Method-Override", "DELETE"), post(), false),
    ])
    .await;
}
