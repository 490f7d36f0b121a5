use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use proptest::prelude::*;
use semel_core::id::{Fence, Operation, Principal, hex};
use semel_records::data::Blob;

use super::*;
use crate::encryption::tests::{LINEAGE, bytes, golden, key, record, tenant};

const FIELDS: [Field; 3] = [Field::Id, Field::Fingerprints, Field::Actor];
const UUID: &str = "00112233-4455-6677-8899-aabbccddeeff";

fn cipher(of: &str) -> Cipher {
    Cipher::new(LINEAGE, Some(tenant(of)), 1, [(1, key())], Arc::default())
}

fn identity(principal: &str, operation: &str, key: &str) -> RecordId {
    RecordId {
        tenant: tenant("acme"),
        principal: Principal::parse(principal).unwrap(),
        operation: Operation::parse(operation).unwrap(),
        key: id::Key::parse(key).unwrap(),
    }
}

fn opened(cipher: &Cipher, sealed: &Sealed) -> [Vec<u8>; 3] {
    FIELDS.map(|field| cipher.open(field, record(0x22), sealed).unwrap().to_vec())
}

#[test]
fn bundles_made_by_libsodium_open() {
    for (name, key) in [("uuid", UUID), ("text", "order-7")] {
        let (id, golden) = (identity("user", "pay", key), golden());
        assert_eq!(hex(&pack(&id, &[1, 0], b"caller")), golden[&format!("plain bundle {name}")]);
        let sealed = Sealed { key_id: 1, bytes: Blob(bytes(&golden[&format!("sealed bundle {name}")]).into()) };
        assert_eq!(opened(&cipher("acme"), &sealed), [id.joined(), vec![1, 0], b"caller".to_vec()]);
    }
}

#[test]
fn a_bundle_decrypts_only_if_unchanged_unmoved_and_not_shredded() {
    let (own, id) = (cipher("acme"), identity("", "pay", UUID));
    let sealed_by = |cipher| seal(cipher, record(1), &id, b"prints", b"caller");
    let (sealed, other, null) = (sealed_by(&own).unwrap(), cipher("other"), Cipher::null());
    assert_ne!(sealed, sealed_by(&own).unwrap());
    assert_eq!([sealed_by(&other), sealed_by(&null)], [None, None]);
    for field in [Field::Labels, Field::Reason, Field::Evidence, Field::AuditActor] {
        assert!(own.open(field, record(1), &sealed).is_err());
    }
    for field in FIELDS {
        assert!(own.open(field, record(1), &sealed).is_ok());
        assert!(own.open(field, record(2), &sealed).is_err() && other.open(field, record(1), &sealed).is_err());
        assert!(own.open_fenced(field, record(1), Fence(1), &sealed).is_err());
        for at in 0..sealed.len() {
            let mut changed = sealed.bytes.0.to_vec();
            changed[at] ^= 1;
            assert!(own.open(field, record(1), &Sealed { key_id: 1, bytes: Blob(changed.into()) }).is_err());
        }
    }
    own.destroy();
    assert!(FIELDS.iter().all(|field| own.open(*field, record(1), &sealed).is_err()));
}

#[test]
fn a_single_field_is_not_taken_for_a_bundle() {
    let unreadable = Arc::new(AtomicU64::new(0));
    let cipher = Cipher::new(LINEAGE, Some(tenant("acme")), 1, [(1, key())], Arc::clone(&unreadable));
    let plaintext = pack(&identity("", "pay", UUID), b"prints", b"caller");
    for field in FIELDS {
        let sealed = cipher.seal(field, record(1), plaintext.clone());
        assert_eq!(cipher.open(field, record(1), &sealed).unwrap(), plaintext);
    }
    assert_eq!(unreadable.load(Ordering::Relaxed), 0);
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn every_field_round_trips(
        principal in "[a-z]{0,128}",
        operation in "[!-~]{1,100}",
        key in "[ -~]{1,255}|[0-9a-fA]{8}(-[0-9a-f]{4}){3}[-0][0-9a-g]{12}",
        fingerprints: Vec<u8>,
        actor: Vec<u8>,
    ) {
        prop_assume!(Operation::parse(&operation).is_ok());
        let (cipher, id) = (cipher("acme"), identity(&principal, &operation, &key));
        let sealed = seal(&cipher, record(0x22), &id, &fingerprints, &actor).unwrap();
        prop_assert_eq!(opened(&cipher, &sealed), [id.joined(), fingerprints, actor]);
    }

    #[test]
    fn any_plaintext_gives_all_fields_or_none(
        plaintext in prop::collection::vec(prop_oneof![4 => 0..3_u8, 1 => 250..=255_u8, 1 => any::<u8>()], 0..60),
    ) {
        let found = FIELDS.iter().filter_map(|field| extract(*field, &tenant("acme"), &plaintext)).count();
        prop_assert!(found == 0 || found == FIELDS.len());
    }
}
