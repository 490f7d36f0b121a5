//! Configurations that are taken, and what is said of those that aren't.

use http::Method;
use proptest::prelude::*;

use super::*;
use crate::protocol::{route::KeyRule, who::Source};

fn parse(text: &str) -> Result<Config, ConfigError> {
    Config::parse(Path::new("proxy.toml"), text)
}

const WHOLE: &str = r#"
[proxy]
tenant = { header = "X-Tenant" }
principal = { jwt_claim = "sub" }
auth_url = "http://127.0.0.1:9000/auth"
outcome_bytes_max = 1048576
body_bytes_max = 16777216
wait_ms_max = 30000
problem_base = "https://example.org/problems/"
drain_timeout_s = 10

[[proxy.route]]
match = "POST /orders/{id}"
operation = "order.update"
key = "required"
key_headers = ["Idempotency-Key", "X-Idempotency-Key", "idempotency-key"]
fingerprint_headers = ["X-Session-Id"]
fingerprint_without = ["/client_ts"]
release = [503]
lease_s = 30
replay_s = 86400
evidence_s = 2592000
upstream_timeout_s = 60
record_headers = ["X-Request-Id"]
body_bytes_max = 1000
wait_ms_max = 10
expired_status = 422
"#;

#[test]
fn every_key_is_read() {
    let config = parse(WHOLE).unwrap();
    let route = config.routes.find(&Method::POST, "/orders/7");
    assert_eq!(route.operation.as_deref(), Some("order.update"));
    assert_eq!((route.key, route.key_headers.len()), (KeyRule::Required, 2));
    assert_eq!((route.release.as_slice(), route.body_bytes_max, route.expired_status), (&[503][..], 1000, 422));
    assert_eq!(config.routes.find(&Method::POST, "/other").expired_status, 410);
    assert_eq!(config.drain_timeout, Duration::from_secs(10));
    assert_eq!(config.who.principal, Some(Source::JwtClaim("sub".to_owned())));
}

#[test]
fn a_setting_for_calls_or_gateways_that_cannot_work_is_refused() {
    for (settings, advice) in [
        ("input_required = 'release'", "needs preset"),
        ("preset = 'json-rpc'\ninput_required = 'yes'", "must be \"record\""),
        ("key_argument = 'id'", "needs preset"),
        ("preset = 'graphql'\nkey_argument = '$id'", "a name from the schema"),
        ("upstream_key_header = 'X-Idempotency-Key'", "a new name"),
        ("upstream_key_header = 'Content-Length'", "a new name"),
    ] {
        let error = parse(&format!("[[proxy.route]]\nmatch = 'POST /'\n{settings}")).unwrap_err().to_string();
        assert!(error.contains(advice), "{error}");
    }
}

#[test]
fn an_empty_file_is_the_defaults() {
    let config = parse("").unwrap();
    assert_eq!(config.who, Sources::default());
    assert_eq!(config.outcome_bytes_max, 1 << 20);
    let route = config.routes.find(&Method::POST, "/");
    assert_eq!(
        (route.key, route.wait_max, route.body_bytes_max),
        (KeyRule::Optional, Duration::from_secs(30), 16 << 20)
    );
}

#[test]
fn what_is_wrong_is_said_with_its_line_and_key() {
    let route = |line: &str| format!("[[proxy.route]]\nmatch = \"POST /a\"\n{line}\n");
    let top = |line: &str| format!("[proxy]\n{line}\n");
    let public_webhook = |line: &str, more: &str| {
        let route = format!("match = 'POST /hook', preset = 'stripe-webhook', auth = false{more}");
        format!("auth_url = 'http://127.0.0.1:9000'\n{line}\nroute = [{{ {route} }}]")
    };
    for (text, wanted) in [
        (top("listen = 1"), "proxy.toml, line 2, column 1: unknown field `listen`"),
        ("[proxi]".to_owned(), "proxy.toml, line 1, column 2: unknown field"),
        ("[[proxy.route]]\nkey = \"required\"".to_owned(), "missing field `match`"),
        (route("key = 'always'"), "line 3, column 7: `key` must be \"required\""),
        (route("release = [200]"), "line 3, column 11: `release` has a status"),
        (route("release = ['OK']"), "like \"RESOURCE_EXHAUSTED\""),
        (route("release = [503]\nin_flight_statuses = [503]"), "in another status list"),
        (route("record_headers = ['Set-Cookie']"), "`record_headers` has set-cookie"),
        (route("key_headers = []"), "`key_headers` is empty"),
        (route("key_headers = ['a b']"), "`key_headers` has \"a b\""),
        (route("replay_s = 10\nevidence_s = 5"), "line 4, column 14: `evidence_s`"),
        (route("upstream_timeout_s = 0"), "`upstream_timeout_s` must be from 1"),
        (route("fingerprint_without = ['x']"), "`fingerprint_without` is invalid"),
        (route("expired_status = 200"), "`expired_status` must be from 400"),
        (route("operation = ''"), "`operation` is invalid"),
        (route("") + &route(""), "`match` is the same as in an earlier route"),
        (route("key = 'ignore'").replace("/a", "/a/:id"), "parameters as {id}"),
        (route("key_from = { json = 'id' }"), "like { json = \"/id\" }"),
        (route("key_from = { json = '/id', form = 'id' }"), "`key_from` must be one of"),
        (route("key_from = '/id'"), "`key_from` must be one of"),
        (route("preset = 'stripe'"), "\"stripe-webhook\" or"),
        (route("preset = 'twilio'\nkey = 'ignore'"), "can't be \"ignore\""),
        (route("fingerprint = 'none'\nfingerprint_headers = ['a']"), "has no effect"),
        (route("on_failure = 'resend'"), "like resend_for = \"23h\""),
        (route("resend_for = '1h'"), "needs on_failure = \"resend\""),
        (route("resend_for = 24"), "with a unit"),
        (route("service = 'my shop'"), "without spaces"),
        (route("keep_headers = ['X-Api-Key']"), "may hold a credential"),
        (route("keep_headers = ['Accept']"), "needs keep_request"),
        (route("on_failure = 'retake'"), "must be \"hold\" or \"retry\""),
        (route("errors = 'json'"), "must be \"problem\" or \"stripe\""),
        (route("resolver_url = '/resolve'"), "must be an http:// or https:// URL"),
        (route("resolver_secret = 's'"), "needs a `resolver_url`"),
        (top("outcome_bytes_max = 99999999"), "`outcome_bytes_max` must be from 1 to"),
        (top("tenant = { jwt_claim = 'org' }"), "set an `auth_url`"),
        (top("tenant = { client_certificate = true }"), "needs `ca`"),
        (top("tls = { cert = 'c', key = 'k', client_certificate = 'required' }"), "needs a `ca`"),
        (top("upgrade =\u{a0}'read'"), "no-break"),
        (top("tenant = {}"), "`tenant` must be one of"),
        (top("tenant = { fixed = 'A B' }"), "`tenant` is invalid"),
        (top("principal = 'Authorization'"), "must be one of \"shared\""),
        (top("principal = { header = 'a', hash = 'yes' }"), "hash = true"),
        (top("principal = { header = 'a', secret = 'yes' }"), "secret = true"),
        (top("principal = { header = 'a', secret = true, hash = false }"), "secret = true"),
        (top("principal = { header = 'a', secret = true }\nhash_principal = false"), "a secret"),
        (top("principal = { fixed = 'a', secret = true }"), "secret = true"),
        (top("tenant = { header = 'a', secret = true }"), "must be one of"),
        (top("route = [{ match = 'POST /login', auth = false }]"), "needs key = \"ignore\""),
        (top("route = [{ match = 'POST /a/{*rest}', key = 'ignore', auth = false }]"), "without parameters"),
        (top(&public_webhook("principal = { jwt_claim = 'sub' }", "")), "leaves tokens unverified"),
        (top(&public_webhook("tenant = { jwt_claim = 'org' }", "")), "leaves tokens unverified"),
        (top(&public_webhook("", ", principal = { jwt_claim = 'sub', hash = true }")), "leaves tokens unverified"),
        (top(&public_webhook("", ", keep_request = true")), "only the requests of known callers"),
        (top("trusted_proxies = ['10.0.0.0/33']"), "CIDR"),
        (top("cors_origins = ['example.com']"), "https://app.example.com"),
        (top("upstream_host = 'http://a'"), "\"preserve\""),
    ] {
        let said = parse(&text).unwrap_err().to_string();
        assert!(said.contains(wanted), "{text}\n{said}");
    }
}

#[test]
fn files_from_windows_and_every_table_syntax_are_read() {
    let windows = format!("\u{feff}{}", WHOLE.replace('\n', "\r\n"));
    assert_eq!(parse(&windows).unwrap().who, parse(WHOLE).unwrap().who);
    for text in ["[proxy.principal]\nheader = 'X-User'", "[proxy]\nprincipal.header = 'X-User'"] {
        assert_eq!(parse(text).unwrap().who.principal, Some(Source::Header("x-user".parse().unwrap())));
    }
}

#[test]
fn risky_settings_are_warned_about() {
    let warnings = |text: &str| review::warnings(&parse(&format!("[proxy]\n{text}")).unwrap()).concat();
    assert!(warnings("principal = { header = 'X-Api-Key' }").contains("secret = true"));
    assert!(warnings("route = [{ match = 'PSOT /a' }]").contains("unusual method"));
    assert!(warnings("route = [{ match = 'POST /{*rest}' }, { match = 'POST /a' }]").contains("hidden"));
    assert!(warnings("on_failure = 'retry'\nupstream_timeout_s = 90").contains("effect_ms_max"));
    assert!(warnings("route = [{ match = 'POST /a', principal.header = 'X-Api-Key' }]").contains("secret = true"));
    assert!(warnings("on_failure = 'resend'\nresend_for = '65s'").contains("may take 65 s"));
    assert!(warnings("route = [{ match = 'POST /a', preset = 'twilio' }]").contains("nothing settles"));
    assert_eq!(
        warnings("route = [{ match = 'POST /a', preset = 'twilio', on_failure = 'resend', resend_for = '66s' }]"),
        ""
    );
    assert_eq!(warnings("principal = { header = 'X-User' }"), "");
    assert_eq!(warnings("principal = { header = 'Authorization', hash = true }"), "");
}

proptest! {
    #[test]
    fn any_text_is_a_configuration_or_refused(text in "[ -~\n]{0,80}", cut in 0..WHOLE.len(), with in "[ -~\n]{0,3}") {
        let _ = parse(&text);
        let _ = parse(&format!("{}{with}{}", &WHOLE[..cut], &WHOLE[cut..]));
    }
}

fn missing(text: &str, flags: &Flags) -> String {
    let path = Path::new("proxy.toml");
    let config = Config::parse_with(path, &format!("[proxy]\n{text}"), flags).unwrap();
    statements::missing(&config, Some(path)).unwrap_or_default()
}

#[test]
fn each_missing_statement_is_asked_for() {
    for (text, wanted) in [
        ("", "credential_headers release"),
        ("release = [401]\ncredential_headers = []", "credential_headers"),
        ("principal = 'shared'\nroute = [{ match = 'POST /a', release = [429] }]", "release"),
        ("release = [401]\nroute = [{ match = 'POST /a', preset = 'twilio', release = [403] }]", "credential_headers"),
        (
            "release = [401]\nprincipal = 'shared'\nroute = [{ match = 'POST /a', principal = 'none' }]",
            "credential_headers",
        ),
        ("release = [401]\nprincipal.header = 'X-User'", "trusted_proxies"),
        ("release = [401]\nprincipal = { header = 'X-Jwt-Sub', hash = true }\ntrusted_proxies = []", "trusted_proxies"),
        (
            "release = [401]\nprincipal = 'shared'\nroute = [{ match = 'POST /a', tenant.header = 'X-Shop' }]",
            "trusted_proxies",
        ),
        ("release = [401]\nprincipal.header = 'X-User'\ntrusted_proxies = ['::1']", ""),
        ("release = [401]\nprincipal = { header = 'X-Token', hash = true, secret = false }", "trusted_proxies"),
        (
            "release = [401]\nprincipal = { header = 'X-Badge', secret = true }\ntenant.header = 'X-Shop'",
            "trusted_proxies",
        ),
        ("release = [401, 403]\nprincipal = { header = 'X-Badge', secret = true }", ""),
    ] {
        let said = missing(text, &Flags::default());
        let asked = ["credential_headers", "release", "trusted_proxies"].into_iter();
        let asked: Vec<_> = asked.filter(|key| said.contains(&format!("\n    {key} = "))).collect();
        assert_eq!(asked.join(" "), wanted, "{text}\n{said}");
    }
}

proptest! {
    #[test]
    fn no_name_makes_a_header_a_secret(name in "([a-z]{1,6}-)?(authorization|api-key|apikey|token|secret|user|[a-z]{1,6})") {
        let said = |flag| missing(&format!("release = [401]\nprincipal = {{ header = '{name}', {flag} = true }}"), &Flags::default());
        let advice = format!("principal = {{ header = \"{name}\", secret = true }}");
        assert!(said("hash").contains("trusted_proxies = ") && said("hash").contains(&advice), "{}", said("hash"));
        assert_eq!(said("secret"), "");
    }
}

#[test]
fn flags_answer_too_and_are_asked_for_without_a_file() {
    let said = Config::load(None, &Flags::default()).unwrap_err().to_string();
    assert!(said.contains("--credential-headers Authorization") && said.contains("--release 401"), "{said}");
    let flags = |words: &str| Flags {
        shared: true,
        release: Some(words.split(',').map(str::to_owned).collect()),
        ..Flags::default()
    };
    let release = |words| {
        Ok::<_, ConfigError>(Config::load(None, &flags(words))?.routes.find(&Method::POST, "/").release.clone())
    };
    assert_eq!(release("401, permission_denied").unwrap(), [401, 7]);
    for (words, advice) in [("none", "--release 401 "), ("429", "--release 401,429 ")] {
        assert!(release(words).unwrap_err().to_string().contains(advice), "{words}");
    }
    assert!(release("none,403").is_err() && release("200").is_err());
    assert!(Config::parse_with(Path::new(""), "proxy.principal.header = 'X-User'", &flags("none")).is_err());
}

#[test]
fn each_route_must_say_what_a_401_means_and_how_a_webhook_refuses() {
    let route = |top: &str, own: &str| format!("{top}\nroute = [{{ match = 'POST /a', {own} }}]");
    let (auth_url, hook) = ("release = []\nauth_url = 'http://127.0.0.1:9000'", "preset = 'twilio'");
    for (text, wanted) in [
        ("release = []".to_owned(), &["release = [401] ", "in_flight_statuses = [401]"][..]),
        ("release = [429, 'PERMISSION_DENIED']".to_owned(), &["release = [401, 429, \"PERMISSION_DENIED\"]"]),
        ("release = ['UNAUTHENTICATED']".to_owned(), &[]),
        ("release = []\nin_flight_statuses = [401]".to_owned(), &[]),
        (route("release = [401]", "release = [422]"), &["/a", "release = [401, 422]"]),
        (route("release = [401]", "release = [422], in_flight_statuses = [401]"), &[]),
        (route("release = [401]", "release = [422], key = 'ignore'"), &[]),
        (route("release = []\nin_flight_statuses = [401]", "in_flight_statuses = [409]"), &["/a"]),
        (route(auth_url, "release = [422]"), &[]),
        (route(auth_url, hook), &["/a", "release = [400, 404]"]),
        (route("release = [400, 401]", hook), &["/a", "release = [400, 404]"]),
        (route("release = [401]", &format!("{hook}, release = []")), &["release = [400, 404]"]),
        (route("release = [401]", &format!("{hook}, release = [403]")), &[]),
    ] {
        let said = missing(&format!("principal = 'shared'\n{text}"), &Flags::default());
        assert_eq!(said.is_empty(), wanted.is_empty(), "{text}\n{said}");
        assert!(wanted.iter().all(|part| said.contains(part)), "{text}\n{said}");
    }
    let inherited = missing(&route("principal = 'shared'\nrelease = []", "key = 'required'"), &Flags::default());
    assert!(!inherited.contains("/a"), "{inherited}");
}

#[test]
fn a_route_inherits_the_statements_that_fit_it() {
    let config = parse(
        "[proxy]\nrelease = [403, 429]\ncredential_headers = ['Authorization', 'Cookie', 'X-Remote-Uid']\nroute = [
            { match = 'POST /plain' },
            { match = 'POST /user', principal.header = 'X-User', release = [] },
            { match = 'POST /recorded', record_statuses = [403] },
        ]",
    );
    let config = config.unwrap();
    let found = config.routes.iter().map(|(route, rules)| (route.release.clone(), rules.credential_headers.len()));
    assert_eq!(Vec::from_iter(found), [(vec![403, 429], 3), (vec![], 3), (vec![429], 3), (vec![403, 429], 3)]);
}
