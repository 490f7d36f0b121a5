//! Tests that need no node; the others are in `crates/node/tests`.

use std::sync::Arc;

use semel_core::{
    fingerprint::Fingerprint,
    id::{Key, LineageId, Operation, Principal, Tenant, Uuid},
};
use semel_records::{
    codec::{self, Logged},
    data,
};
use semel_storage::encryption::{self, Cipher, Field};

use super::{
    command::draft::Draft,
    replica::{Target, names::Names},
    request::{ClaimRecovery, ClaimRequest, Labels, Payload, RecordName},
};
use crate::auth::Caller;

#[test]
fn nothing_of_a_draft_is_proposed_in_clear() {
    assert_encrypted(false);
    assert_encrypted(true);
}

fn assert_encrypted(may_bundle: bool) {
    let tenant = Tenant::parse("acme").unwrap();
    let cipher = Cipher::new(
        LineageId([1; 16]),
        Some(tenant.clone()),
        1,
        [(1, encryption::key::Key::generate())],
        Arc::default(),
    );
    let names = Arc::new(Names::of(tenant.clone(), &[3; 32], &[7; 32], Arc::new(cipher)));
    let labels = Labels::parse([("order".to_owned(), "for-nobody".to_owned())].into()).unwrap();
    let record = RecordName {
        tenant: None,
        principal: Principal::parse("").unwrap(),
        operation: Operation::parse("charge").unwrap(),
        key: Key::parse("k").unwrap(),
    };
    let request = ClaimRequest {
        record,
        fingerprints: vec![Fingerprint::json_text("1").unwrap()],
        attempt_id: Some(Uuid([5; 16])),
        lease_ms: Some(60_000),
        wait_ms: 0,
        staged: false,
        on_lapse: None,
        labels,
        first_sent_at: None,
        replay_s: None,
        evidence_s: None,
        ttl_ms: None,
        recovery: ClaimRecovery { kept_request: Some(Payload("[\"kept-secret\"]".into())), ..ClaimRecovery::default() },
    };
    let caller = Caller::open();
    let target = Target::under(Arc::clone(&names), request.record.clone().within(tenant));
    let sealed = Draft::of(&target, Vec::new(), &request, None, None).sealed_as(&caller, &target, may_bundle);
    let (claim, proposed) = (sealed.claim.clone(), codec::encode(&Logged::from(data::Command::Claim(sealed))));
    assert!(!String::from_utf8_lossy(&proposed).contains("kept-secret"));
    for (field, sealed, clear) in [
        (Field::Id, &claim.id, &target.joined[..]),
        (Field::Fingerprints, &claim.fingerprints.sealed, request.fingerprints[0].digest()),
        (Field::Labels, claim.labels.as_ref().unwrap(), b"for-nobody"),
        (Field::Actor, &claim.actor, caller.actor(None).as_bytes()),
    ] {
        let sealed = if may_bundle && field != Field::Labels { &claim.id } else { sealed };
        let shows = |bytes: &[u8]| bytes.windows(clear.len()).any(|window| window == clear);
        assert!(!shows(&proposed) && shows(&names.open(field, &claim.record, sealed).unwrap()), "{field:?}");
    }
}
