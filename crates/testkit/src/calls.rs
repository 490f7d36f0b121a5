//! Calls about the operation `charge.create`.

use semel_client::{Client, Found, Operation};
use semel_proto::v1;

/// One operation, by its key.
pub fn charge(client: &Client, key: &str) -> Operation {
    client.operation("charge.create").key(key).request_json(r#"{"amount":100}"#)
}

/// The record under this key.
pub async fn read(client: &Client, key: &str) -> v1::Record {
    client.get(v1::GetRequest { record: Some(id(key)), with_outcome: None }).await.unwrap()
}

/// The name of the record under this key.
pub fn id(key: &str) -> v1::RecordId {
    v1::RecordId { operation: "charge.create".to_owned(), key: key.to_owned(), ..v1::RecordId::default() }
}

/// The record's state, which may be `Absent`.
pub async fn state(client: &Client, key: &str) -> v1::State {
    match client.get(v1::GetRequest { record: Some(id(key)), with_outcome: None }).await {
        Err(error) if error.code() == Some(semel_core::refusal::Code::NotFound) => v1::State::Absent,
        record => record.unwrap().state(),
    }
}

/// Leaves the key indeterminate, with its request in flight.
pub async fn time_out(client: &Client, key: &str) {
    charge(client, key).run(async |_| semel_client::Verdict::unknown("timed out")).await.unwrap();
}

/// A claim with a short lease, for an owner that never comes back.
pub fn doomed_claim(key: &str) -> v1::ClaimRequest {
    let request = Some(r#"{"amount":100}"#.into());
    v1::ClaimRequest { record: Some(id(key)), request, lease_ms: Some(100), ..v1::ClaimRequest::default() }
}

/// Changes the tenant's policy.
pub async fn set_policy(client: &Client, policy: v1::Policy) {
    client.set_policy(v1::SetPolicyRequest { policy: Some(policy), ..Default::default() }).await.unwrap();
}

/// Sets how long a request can still take effect after its owner gave up.
pub async fn set_effect_ms_max(client: &Client, ms: u32) {
    set_policy(client, v1::Policy { effect_ms_max: Some(ms), ..v1::Policy::default() }).await;
}

/// The claim of a record that is free.
pub fn new(found: Found) -> semel_client::Claim {
    match found {
        Found::New(claim) => claim,
        other => panic!("it should be new, and is {other:?}"),
    }
}
