//! Bodies of any bytes: refused, or a request within its bounds.

use semel_fuzz::Target;

use super::*;
use crate::service::request::*;

const GOOD: [&str; 6] = [
    r#"{"record":{"tenant":"t","principal":"p","operation":"o","key":"k"},"request":{"a":[1,"\u00e9"]},"lease_ms":1,"labels":{"a":"b"}}"#,
    r#"{"record":{"operation":"o","key":"k"},"fence":"7","outcome":{"status":200,"headers":{"etag":"x"},"body":"AAEC"}}"#,
    r#"{"items":[{"claim":{"record":{"operation":"o","key":"k"},"request":1}},{"get":{"record":{"operation":"o","key":"k"}}}]}"#,
    r#"{"tenant":"t","operation":"o","policy":{"replay_s":60,"evidence_s":null,"records_max":"5"}}"#,
    r#"{"record":{"operation":"o","key":"k"},"version":"7","verdict":"no_effect","evidence":"seen","request_id":"00112233-4455-6677-8899-aabbccddeeff"}"#,
    r#"{"operations":["*"],"permissions":["claim"],"ttl_s":60,"note":"n"}"#,
];
const WORDS: &[&str] = &[
    "\"record\":",
    "\"operation\":",
    "\"key\":",
    "\"fence\":",
    "\"request\":",
    "\"outcome\":",
    "\"items\":",
    "\"claim\":",
    "\"policy\":",
    "\"body\":",
    "null",
    "\"42\"",
    "\"2026-01-31T09:30:00Z\"",
    "\"hold\"",
    "{",
    "}",
    "[",
    "]",
    ",",
    "\"",
];

fn is_asked<M: DeserializeOwned, R: TryFrom<M, Error = Refusal>>(body: &[u8]) -> bool {
    request::<M, R>(body).is_ok()
}

#[test]
fn fuzz_http_json() {
    let good = GOOD.map(|text| text.as_bytes().to_vec()).to_vec();
    Target { name: "http-json", good, words: WORDS, cases: 3000 }.run(
        |_| {},
        |body| {
            let all = [
                claim(body).is_ok(),
                suspend(body).is_ok(),
                is_asked::<v1::BeginRequest, OwnerRequest>(body),
                is_asked::<v1::CheckpointRequest, OwnerRequest>(body),
                is_asked::<v1::CompleteRequest, OwnerRequest>(body),
                is_asked::<v1::ReleaseRequest, OwnerRequest>(body),
                is_asked::<v1::GetRequest, GetRequest>(body),
                is_asked::<v1::ListRequest, ListRequest>(body),
                is_asked::<v1::InvestigateRequest, InvestigateRequest>(body),
                is_asked::<v1::ResolveRequest, ResolveRequest>(body),
                is_asked::<v1::HistoryRequest, HistoryRequest>(body),
                set_policy(body).is_ok(),
                is_asked::<v1::CreateTokenRequest, CreateTokenRequest>(body),
                is_asked::<v1::RevokeTokenRequest, RevokeTokenRequest>(body),
                is_asked::<Audit, AuditRequest>(body),
                semel_fuzz::finished(async { crate::rpc::request::batch(batch(body).await?).await }).is_ok(),
            ];
            all.contains(&true)
        },
    );
}

#[test]
fn a_suspend_is_in_flight_only_if_it_says_so() {
    let read = |member: &str| suspend_of(format!("{{{member}}}").parse().unwrap()).map_err(|error| error.to_string());
    for (member, in_flight) in [("", false), (r#""in_flight":null"#, false), (r#""in_flight":true"#, true)] {
        assert_eq!(read(member).map(|suspend| suspend.in_flight), Ok(in_flight));
    }
    assert_eq!(read(r#""in_flight":1"#).err().unwrap(), "in_flight: true or false is required, not a number");
    assert_eq!(read(r#""inFlight":true"#).err().unwrap(), "inFlight: unknown field; did you mean in_flight?");
}
