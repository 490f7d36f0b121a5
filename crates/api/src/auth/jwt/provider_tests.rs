//! Properties of the mapping, and the key cache's timing. tests/docs/test_identity_providers.py tests the whole.

use std::{cell::Cell, collections::BTreeSet, time::Duration};

use proptest::prelude::*;
use tokio::time::sleep;

use super::{issuer::Issuer, rules::Access, source::KeySource, *};
use crate::auth::{
    Permission, Permissions,
    caller::Operations,
    jwks::{KeySet, Origin},
};

const SECOND: Duration = Duration::from_secs(1);

fn settings(issuer: &str) -> IssuerSettings {
    let text = format!(
        "name = 'test'\nissuer = '{issuer}'\naudience = 'semel'\ntenant_claim = '/org/id'\ntenant_prefix = 'p-'\n\
         [[rule]]\nclaims = {{ scope = 'write' }}\npermissions = ['claim']"
    );
    toml::from_str(&text).unwrap()
}

fn provider() -> Provider {
    Provider::parse_all(&[settings("http://localhost")], None).unwrap().remove(0)
}

fn key_set(id: &'static str) -> Result<KeySet, String> {
    Ok(KeySet::parse(Issuer::set(&[&Issuer::new(id, 1)]).as_bytes(), Origin::Url).unwrap())
}

fn any_access() -> impl Strategy<Value = Access> {
    (1..16u8, prop::collection::vec(r"[ab]{1,2}\*?|\*", 1..3)).prop_map(|(bits, patterns)| Access {
        permissions: Permissions::of_bits(bits),
        operations: Operations::parse(patterns.iter().map(String::as_str)).unwrap(),
    })
}

proptest! {
    #[test]
    fn merged_rules_grant_all_of_the_first_and_nothing_that_no_rule_grants(
        rules in prop::collection::vec(any_access(), 1..5),
    ) {
        let merged = rules.iter().cloned().reduce(Access::merge).unwrap();
        for permission in Permission::ALL {
            for operation in ["a", "b", "aa", "ab", "ba", "bb", "abc", "c"] {
                let allows = |access: &Access| access.permissions.has(permission) && access.operations.allow(operation);
                let is_right = if allows(&merged) { rules.iter().any(allows) } else { !allows(&rules[0]) };
                prop_assert!(is_right);
            }
        }
    }
}

#[test]
fn different_values_get_different_tenant_names() {
    assert_eq!(tenants::escape("org_W30x|a.é"), "org_.w30x..7ca..2e..c3..a9");
    let mut values = BTreeSet::from([String::new()]);
    for _ in 0..5 {
        let longer: Vec<_> =
            values.iter().flat_map(|start| ".eE2_ ".chars().map(move |end| format!("{start}{end}"))).collect();
        values.extend(longer);
    }
    assert_eq!(values.iter().map(|value| tenants::escape(value)).collect::<BTreeSet<_>>().len(), values.len());
}

#[test]
fn long_subjects_stay_distinct() {
    let [one, two] = [1, 2].map(|end| provider().actor(&format!("{}{end}", "ä".repeat(100))));
    assert!(one != two && one.len() <= semel_core::limits::ACTOR_BYTES_MAX, "{one}");
}

#[test]
fn plaintext_beyond_loopback_must_be_allowed_explicitly() {
    let remote = settings("http://issuer.invalid");
    assert!(KeySource::parse(&remote).unwrap_err().contains("insecure_plaintext"));
    assert!(KeySource::parse(&IssuerSettings { insecure_plaintext: Some(true), ..remote }).is_ok());
}

#[tokio::test(start_paused = true)]
async fn the_cache_limits_fetches_and_outlasts_an_outage_for_a_bounded_time() {
    let (cache, fetches, published) = (KeyCache::new(1000 * SECOND), Cell::new(0), Cell::new(None));
    let fetch = || async {
        fetches.set(fetches.get() + 1);
        published.get().map_or(Err("down".to_owned()), key_set)
    };
    let finds = |id: &str| cache.find(id).ok().map(|key| key.is_some());
    let scenario = async {
        sleep(SECOND).await;
        assert_eq!(finds("one"), None, "down at start-up");
        published.set(Some("one"));
        sleep(5 * SECOND).await;
        let key = cache.find("one").unwrap().unwrap();
        fetches.set(0);
        sleep(600 * SECOND).await;
        assert_eq!(fetches.replace(0), 2, "periodic");
        for id in 0..1000 {
            assert_eq!(finds(&id.to_string()), None);
            sleep(SECOND / 20).await;
        }
        assert_eq!(fetches.get(), 10, "one fetch in 5 s");
        published.set(Some("two"));
        assert_eq!([finds("two"), finds("999")], [None, None], "retryable, although a fetch was recent");
        sleep(5 * SECOND).await;
        assert_eq!([finds("two"), finds("999")], [Some(true), Some(false)]);
        assert!(!cache.has(&key).unwrap());
        published.set(None);
        sleep(990 * SECOND).await;
        assert_eq!(finds("two"), Some(true));
        sleep(10 * SECOND).await;
        assert!(finds("two").is_none() && cache.has(&key).is_err());
    };
    tokio::select! {
        () = cache.keep_fresh("test", 300 * SECOND, fetch) => unreachable!("it never ends"),
        () = scenario => {}
    }
}

#[tokio::test(start_paused = true)]
async fn a_fetch_from_a_silent_server_times_out() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let source = KeySource::parse(&settings(&format!("http://{}", silent.local_addr().unwrap()))).unwrap();
    assert_eq!(source.fetch().await.unwrap_err(), "timed out after 10 s");
}

#[test]
fn fuzz_provider_claims() {
    let provider = provider();
    let claims = r#"{"aud":["semel"],"sub":"a","iat":1,"exp":9,"scope":"read write","org":{"id":"W3"}}"#;
    let good = vec![claims.into(), Issuer::set(&[&Issuer::new("one", 1)]).into_bytes()];
    let words = &["null", "[]", "1e99", "\\n", "\u{9b}", "\"nbf\":", "\"P-384\"", "\"RSA\""];
    semel_fuzz::Target { name: "provider-claims", good, words, cases: 2000 }.run(
        |_| {},
        |bytes| {
            let granted = serde_json::from_slice(bytes).map(|claims| provider.grant(&claims, Time(2000)));
            match &granted {
                Ok(Ok((grant, _))) => {
                    assert!(
                        matches!(&grant.scope, crate::auth::Scope::Tenant(name) if name.as_str().starts_with("p-"))
                    );
                    assert_eq!(grant.permissions, Permissions::of(&[Permission::Claim]));
                }
                Ok(Err(error)) => assert!(!error.to_string().contains(char::is_control), "{error:?}"),
                Err(_) => {}
            }
            matches!(granted, Ok(Ok(_))) || KeySet::parse(bytes, Origin::Url).is_ok_and(|keys| !keys.is_empty())
        },
    );
}
