use std::{borrow::Cow, sync::Arc};

use proptest::prelude::*;
use semel_core::id::{Fence, KeyedHash, Position, Uuid};

use super::*;
use crate::{
    codec::{self, Logged, size},
    data::{
        self, Answer, Blob, Claim, ClaimOptions, Command, DataKey, DataKeyAdded, FeatureRaised, Fingerprints,
        Investigate, OnFailure, OwnerAction, OwnerCommand, ProposedOutcome, ProposedPoint, Reconciler, ResealedToken,
        Terms, Token, TokenCreated,
    },
    rules::admin::sealing::tests::*,
};

fn field(key_id: u32, byte: u8, bytes: usize) -> Sealed {
    Sealed { key_id, bytes: Blob(vec![byte; bytes].into()) }
}

fn record() -> RecordRef {
    RecordRef { tenant: acme(), operation: KeyedHash([1; 16]), record: KeyedHash([2; 16]) }
}

fn claim() -> Logged {
    Command::Claim(
        Claim {
            record: record(),
            id: field(1, 1, 60),
            fingerprints: Fingerprints { keyed: vec![(1, [3; 32])], sealed: field(1, 2, 70) },
            attempt_id: Uuid([4; 16]),
            lease_ms: Some(60_000),
            staged: false,
            on_lapse: None,
            first_sent_at: None,
            labels: Some(field(1, 3, 50)),
            replay_s: None,
            evidence_s: None,
            not_after: None,
            actor: field(1, 4, 45),
        }
        .into(),
    )
    .into()
}

fn owner(world: &World, action: OwnerAction) -> Logged {
    let fence = world.state.load(&record()).and_then(|head| head.grant().map(|grant| grant.fence()));
    let (fence, actor) = (fence.unwrap_or(Fence(1)), field(1, 5, 45));
    Command::Owner(Cow::Owned(OwnerCommand { record: record(), fence, action, actor }), None).into()
}

/// A record that has all that a record can have, one after the other, and at last the second data key.
fn lived(what: u8, body: usize) -> World {
    let mut world = World::new();
    world.ask(init()).unwrap();
    world.ask(opened(3, 30)).unwrap();
    world.ask(claim()).unwrap();
    let point = ProposedPoint { sealed: field(1, 6, 80), digest: [1; 32], data_bytes: 3 };
    world.ask(owner(&world, OwnerAction::Checkpoint(point))).unwrap();
    // A row with who came with a fence that is none.
    let stale =
        OwnerCommand { record: record(), fence: Fence(1), action: OwnerAction::Begin(None), actor: field(1, 15, 45) };
    world.ask(Command::Owner(Cow::Owned(stale), None).into()).unwrap_err();
    match what {
        0 => {}
        1 => {
            world.ask(owner(&world, OwnerAction::Suspend(Some(field(1, 7, 55))))).unwrap();
            let by = Reconciler { actor: field(1, 8, 45), digest: [1; 32] };
            let asked = Investigate { record: record(), lease_ms: Some(60_000), version: None, by };
            world.ask(Command::Investigate(Cow::Owned(asked), Default::default()).into()).unwrap();
        }
        2 => {
            let outcome =
                ProposedOutcome { meta: field(1, 9, 65), body: field(1, 10, body), digest: [9; 32], body_bytes: 7 };
            world.ask(owner(&world, OwnerAction::Complete(outcome))).unwrap();
        }
        _ => drop(world.ask(owner(&world, OwnerAction::Release(Some(field(1, 11, 55))))).unwrap()),
    }
    let key = DataKey { id: 2, key: wrapped(1, 9) };
    let (actor, detail) = (field(1, 12, 40), field(1, 13, 40));
    world
        .ask(Command::DataKeyAdded(&DataKeyAdded { of: Some(acme()), key, keys_max: 9, actor, detail }).into())
        .unwrap();
    world
}

/// All of its fields under data key 2, each longer by so many bytes.
fn resealed(world: &World, longer: usize) -> ResealedRecord {
    let head = world.state.load(&record()).unwrap();
    let fields = fields(&world.state, &record(), &head).into_iter().map(|(place, old)| {
        let new = field(2, old.bytes.0[0] + 100, old.len() + longer);
        Replacement::of(place, &old, new)
    });
    ResealedRecord { record: record(), version: head.version, fields: fields.collect() }
}

fn ask(world: &mut World, resealed: ResealedRecord) -> Result<Answer, Refusal> {
    world.ask(Command::Resealed(&Resealed::Record(resealed)).into())
}

#[test]
fn a_kept_request_is_encrypted_with_the_current_key_and_follows_a_rotation() {
    let keeping = |key_id| {
        let logged = claim();
        let Command::Claim(claim) = logged.command() else { unreachable!() };
        let request = Some(field(key_id, 20, 90));
        let options = ClaimOptions { on_failure: Some(OnFailure::Retry), request, ..Default::default() };
        Logged::from(Command::Claim(data::Request::new(claim.claim.into_owned(), options, data::Kind::Key)))
    };
    let mut world = World::new();
    world.ask(init()).unwrap();
    world.ask(opened(3, 30)).unwrap();
    assert_eq!(world.ask(keeping(0)).unwrap_err().code, Code::Unavailable);
    world.ask(keeping(1)).unwrap();
    let head = |world: &World| world.state.load(&record()).unwrap();
    let before = Terms::clone(&head(&world).terms);

    let (key, actor, detail) = (DataKey { id: 2, key: wrapped(1, 9) }, field(1, 12, 40), field(1, 13, 40));
    world
        .ask(Command::DataKeyAdded(&DataKeyAdded { of: Some(acme()), key, keys_max: 9, actor, detail }).into())
        .unwrap();
    let replacements = resealed(&world, 3);
    ask(&mut world, replacements).unwrap();
    assert_eq!(*head(&world).terms, Terms { request: Some(field(2, 120, 93)), ..before });
    assert_eq!(head(&world).grant().unwrap().labels, Some(field(2, 103, 53)));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..ProptestConfig::default() })]

    /// In every state of a record all of its fields are replaced, and nothing else is: neither version nor any place in an index.
    #[test]
    fn all_fields_are_replaced_and_nothing_that_can_be_seen(what in 0..4_u8, large: bool, longer in 0..60_usize) {
        let mut world = lived(what, if large { 5000 } else { 50 });
        let before = world.state.load(&record()).unwrap();
        let rows = |world: &World, prefix: u8| {
            world.state.dump().into_keys().filter(|key| key[0] == prefix).collect::<Vec<_>>()
        };
        let places = [3, 4, 6].map(|prefix| rows(&world, prefix));
        let events = world.state.events.len();
        let all = resealed(&world, longer);
        let least = if what == 3 { 3 } else { 6 };
        prop_assert!(all.fields.len() >= least);
        ask(&mut world, all.clone()).unwrap();
        let after = world.state.load(&record()).unwrap();
        prop_assert_eq!((after.version, after.cleared, after.rows), (before.version, before.cleared, before.rows));
        prop_assert!(fields(&world.state, &record(), &after).iter().all(|(_, field)| field.key_id == 2));
        prop_assert_eq!(places, [3, 4, 6].map(|prefix| rows(&world, prefix)));
        prop_assert_eq!(world.state.events.len(), events, "nobody is told of a change");
        // Said again, it is no longer so.
        prop_assert_eq!(ask(&mut world, all).unwrap_err().code, Code::VersionChanged);
    }
}

#[test]
fn a_tombstone_is_re_encrypted_and_never_gets_its_outcome_back() {
    use crate::{codec::Entry, driver::apply};
    for body in [50, 5000] {
        let mut world = lived(2, body);
        world.ask(Command::FeatureRaised(&FeatureRaised { level: 4 }).into()).unwrap();
        let with_outcome = resealed(&world, 7);
        let time = world.state.globals().time.plus_s(2 * 86_400);
        apply(&mut world.state, &Entry { time, commands: Vec::new() });
        let without = resealed(&world, 7);
        assert_eq!(without.fields.len() + 2, with_outcome.fields.len());
        assert_eq!(ask(&mut world, with_outcome).unwrap_err().code, Code::VersionChanged);
        ask(&mut world, without).unwrap();
        let head = world.state.load(&record()).unwrap();
        assert!(fields(&world.state, &record(), &head).iter().all(|(_, field)| field.key_id == 2));
        assert_eq!(world.state.body(&record()), None);
    }
}

#[test]
fn what_changed_meanwhile_is_left_alone() {
    for (what, spoil) in [
        (0, (|all: &mut ResealedRecord| all.version = Position(1)) as fn(&mut ResealedRecord)),
        (0, |all| all.fields[0].was = 0),
        (0, |all| all.fields[1].told = Blob(vec![9; 24].into())),
        (2, |all| all.fields.last_mut().unwrap().told = Blob(vec![9; 24].into())),
        (0, |all| all.fields[0].place = Place::Reason(())),
        (0, |all| all.fields[0].place = Place::RowDetail(0)),
        (0, |all| all.fields[0].place = Place::RowActor(63)),
        (1, |all| all.fields[0].place = Place::OutcomeBody(())),
    ] {
        let mut world = lived(what, 5000);
        let mut all = resealed(&world, 7);
        spoil(&mut all);
        let before = world.state.dump();
        assert_eq!(ask(&mut world, all.clone()).unwrap_err().code, Code::VersionChanged, "{all:?}");
        let after = world.state.dump();
        let changed = before.iter().filter(|(key, value)| after.get(*key) != Some(value)).count();
        assert_eq!((changed, before.len()), (1, after.len()), "the small state alone");
    }
    // Under an older key it is refused, as anything new is.
    let mut world = lived(0, 50);
    let mut all = resealed(&world, 7);
    all.fields[0].field.key_id = 1;
    assert_eq!(ask(&mut world, all).unwrap_err().code, Code::Unavailable);
}

#[test]
fn a_tokens_scope_is_replaced_where_it_is_what_was_looked_at() {
    let mut world = World::new();
    world.ask(init()).unwrap();
    let token = Token {
        id: [1; 10],
        hash: [2; 32],
        tenant: None,
        permissions: 16,
        created_at: NOW,
        expires_at: None,
        revoked_at: None,
        created: Position::default(),
        scope: field(1, 3, 60),
    };
    let (actor, detail) = (field(1, 4, 40), field(1, 5, 40));
    let created = TokenCreated { token: token.clone(), tenant_max: 9, total_max: 9, actor, detail };
    world.ask(Command::TokenCreated(&created).into()).unwrap();
    let key = DataKey { id: 2, key: wrapped(1, 9) };
    let (actor, detail) = (field(1, 6, 40), field(1, 7, 40));
    world.ask(Command::DataKeyAdded(&DataKeyAdded { of: None, key, keys_max: 9, actor, detail }).into()).unwrap();
    let scope = Replacement::of(Place::Id(()), &token.scope, field(2, 8, 60));
    let resealed =
        |of, scope| Logged::from(Command::Resealed(&Resealed::Token(ResealedToken { id: [1; 10], of, scope })));
    let other = Replacement::of(Place::Id(()), &field(1, 9, 60), field(2, 8, 60));
    assert_eq!(world.ask(resealed(None, other)).unwrap_err().code, Code::VersionChanged);
    world.ask(resealed(None, scope.clone())).unwrap();
    assert_eq!(world.state.token(&[1; 10]).unwrap().scope, field(2, 8, 60));
    assert!(world.ask(resealed(Some(acme()), scope)).is_err(), "it is not that tenant's");
}

/// The bytes of the command in both of its forms.
#[test]
fn the_format_of_a_reseal_stays_as_it_is() {
    let mut world = lived(2, 40);
    world.log.clear();
    let all = resealed(&world, 3);
    ask(&mut world, all).unwrap();
    let scope = Replacement::of(Place::Id(()), &field(1, 9, 60), field(2, 8, 60));
    let token = ResealedToken { id: [1; 10], of: Some(acme()), scope };
    world.ask(Command::Resealed(&Resealed::Token(token)).into()).unwrap_err();
    world.is_golden("reseal.hex");
}

#[test]
fn a_bundle_is_stored_once_and_needs_feature_level_5() {
    let mut world = lived(2, 40);
    world.ask(Command::FeatureRaised(&FeatureRaised { level: 5 }).into()).unwrap();
    world.log.clear();
    let id = field(2, 101, 60);
    let mut all = resealed(&world, 0);
    for one in all.fields.iter_mut().filter(|one| matches!(one.place, Place::Fingerprints(()) | Place::Claimer(()))) {
        one.field = bundle::reference(&id);
    }
    let logged = claim();
    let Command::Claim(claim) = logged.command() else { unreachable!() };
    let mut claim = claim.claim.into_owned();
    let other = RecordRef { record: KeyedHash([3; 16]), ..record() };
    (claim.record, claim.id, claim.labels) = (other.clone(), id.clone(), None);
    (claim.fingerprints.sealed, claim.actor) = (bundle::reference(&id), bundle::reference(&id));
    assert_eq!(Logged::from(Command::Claim(claim.clone().into())).by_token([1; 10]).feature_level(), 5);
    for (record, command) in [
        (record(), Logged::from(Command::Resealed(&Resealed::Record(all)))),
        (other, Logged::from(Command::Claim(claim.into()))),
    ] {
        assert_eq!((command.feature_level(), codec::encode(&command)[1]), (5, 29));
        world.ask(command).unwrap();
        let head = world.state.load(&record).unwrap();
        let grant = head.grant().unwrap();
        assert_eq!([&head.id, &grant.fingerprints.sealed, &grant.actor], [&id; 3]);
        assert_eq!(codec::encode(&head).windows(id.len()).filter(|bytes| **bytes == id.bytes.0).count(), 1);
    }
    world.is_golden("bundle.hex");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_head_round_trips_whichever_fields_share_a_bundle(
        what in 0..3_u8,
        level in 3..=5_u32,
        key_id in 0..3_u32,
        contents in [0..2_u8, 0..2_u8, 0..2_u8],
    ) {
        let mut world = lived(what, 50);
        world.ask(Command::FeatureRaised(&FeatureRaised { level }).into()).unwrap();
        let with = |contents: [u8; 3]| {
            let mut head = Arc::unwrap_or_clone(world.state.load(&record()).unwrap());
            let grant = head.grant_mut().unwrap();
            let id;
            [id, grant.fingerprints.sealed, grant.actor] = contents.map(|byte| field(key_id, byte, 100));
            Head { id, ..head }
        };
        let (head, apart) = (with(contents), with([1, 2, 3]));
        let saved = 100 * contents[1..].iter().filter(|byte| key_id != 0 && **byte == contents[0]).count();
        prop_assert_eq!(codec::encode(&head).len() + saved, codec::encode(&apart).len());
        prop_assert_eq!(size::of_head(&head) + saved as u64, size::of_head(&apart));
        prop_assert_eq!(codec::decode::<Head>(&codec::encode(&head)).unwrap(), head);
    }
}
