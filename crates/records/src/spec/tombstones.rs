//! What feature level 4 stores. The scenarios and the model check that its answers are unchanged.

use std::sync::Arc;

use semel_core::{
    id::{KeyedHash, hex},
    refusal::Code,
};

use super::{
    bytes::{is_golden, story, value_survives},
    line::Line,
    world::{Sweeps, World, reference},
};
use crate::{
    codec::{self, Entry, Logged, keys},
    data::{Command, QuarantineEnded, Restored, Sealed},
    driver::{apply, check::check},
    rules::{State, index::expiry, replay::migration::MIGRATION, restore},
};

fn run(world: &mut World, lines: &str) {
    for line in lines.split(';') {
        world.run(&Line::parse(line.trim()));
    }
}

/// Completes records with a replay window of 10 s. Every other body is too large for its head.
fn complete(world: &mut World, records: usize) {
    for n in 0..records {
        let (key, body) = (format!("k{n} tenant={}", ["acme", "b", "globex"][n % 3]), [300, 3000][n % 2]);
        run(world, &format!("claim {key} replay=10s evidence=1h; complete {key} fence=own body=*{body}"));
    }
}

fn bodies(world: &World) -> usize {
    world.state.dump().values().filter(|value| value.windows(20).any(|bytes| bytes == [b'x'; 20])).count()
}

fn is_idle(world: &World) -> bool {
    world.state.due(world.state.globals().time, 1).is_empty()
}

fn sweeping(max: u32) -> World {
    World::new(Sweeps::AsTold, Some(&Line::parse(&format!("limits swept_per_entry_max={max}"))))
}

/// The story of format 1, upgraded, with compact records of every kind.
pub(super) fn upgraded_story() -> World {
    let mut world = story();
    run(&mut world, "raise level=4; end-doubt; policy op=charge records_max=none");
    run(&mut world, "claim full staged lease=2s replay=1s fp=1:a,2:b labels=l; checkpoint full fence=own at=9s");
    run(&mut world, "complete full fence=own at=11s; claim plain replay=1s; complete plain fence=own");
    assert!(world.run(&Line::parse("forget full at=20s")).starts_with("expired"));
    world
}

fn change_restore(entry: &mut Entry, change: impl FnOnce(&mut Restored)) {
    let Command::Restored(mut restored, gap_start) = entry.commands[0].command() else { panic!("not a restore") };
    change(restored.to_mut());
    entry.commands[0] = Arc::new(Command::Restored(restored, gap_start).into());
}

#[test]
fn compact_records_keep_their_bytes() {
    let mut migrating = sweeping(4);
    run(&mut migrating, "claim a; raise level=4");
    let rows = upgraded_story().state.dump().into_iter().chain(migrating.state.dump());
    let rows = rows.filter(|(key, _)| [keys::HEADS, keys::DEADLINES].contains(&key[0]));
    let rows = rows.inspect(|(key, value)| value_survives(key, value));
    is_golden("tombstones.hex", &rows.map(|(key, value)| format!("{} {}", hex(&key), hex(&value))).collect::<Vec<_>>());
}

#[test]
fn bodies_are_deleted_in_bounded_steps_when_the_replay_window_ends() {
    let mut world = sweeping(4);
    run(&mut world, "raise level=4");
    complete(&mut world, 6);
    let before = world.state.globals().total;
    for (at, left) in [("9999ms", 6), ("10s", 2), ("10s", 0)] {
        run(&mut world, &format!("tick at={at}"));
        assert_eq!(bodies(&world), left);
    }
    let after = world.state.globals().total;
    assert_eq!((after.records, before.bytes - after.bytes), (6, 3 * (303 + 3003)));
    assert!(is_idle(&world));
    run(&mut world, "tick at=1h; tick");
    assert_eq!(world.state.globals().total, Default::default());
}

#[test]
fn older_records_migrate_in_bounded_steps_across_restarts() {
    let mut world = sweeping(8);
    complete(&mut world, 7);
    for (line, left) in
        [("raise level=3 at=1m", 7), ("raise level=4", 5), ("raise level=5", 3), ("tick", 1), ("tick", 0)]
    {
        run(&mut world, line);
        world.restart_from_dump();
        assert_eq!((bodies(&world), is_idle(&world)), (left, left % 7 == 0), "{line}");
    }
}

#[test]
fn a_migrated_outcome_stays_until_its_replay_window_ends() {
    let mut world = sweeping(100);
    complete(&mut world, 4);
    run(&mut world, "raise level=4; tick at=9999ms");
    assert_eq!(bodies(&world), 4);
    run(&mut world, "tick at=10s");
    assert_eq!(bodies(&world), 0);
}

#[test]
fn the_check_finds_a_lost_migration_and_an_outcome_deleted_early() {
    let mut world = sweeping(4);
    complete(&mut world, 3);
    run(&mut world, "raise level=4");
    let mut dump = world.state.dump();
    dump.retain(|_, value| *value != codec::encode(&MIGRATION));
    assert!(check(dump).unwrap_err().to_string().starts_with("R14"));

    let (record, later) = (reference(&Line::parse("get k0"), "k0"), world.time(10_000));
    let head = world.state.load(&record).unwrap();
    expiry::shrink(&mut world.state, &record, &head, later);
    assert!(check(world.state.dump()).unwrap_err().to_string().starts_with("R13"));
}

#[test]
fn a_running_cluster_in_quarantine_keeps_its_retired_nodes_and_stays_read_only() {
    let mut world = sweeping(4);
    run(&mut world, "raise level=4; retire node=9; end-writes");
    let mut restored = world.state.clone();
    run(&mut world, "restored");
    let globals = world.state.globals();
    assert!(globals.quarantine.is_some() && globals.retired.contains(&9) && world.state.ended().is_some());

    let mut entry: Entry = codec::decode(world.log.last().unwrap()).unwrap();
    change_restore(&mut entry, |restored| restored.cluster_id.0 = [1; 16]);
    apply(&mut restored, &entry);
    assert!(restored.globals().retired.is_empty() && restored.ended().is_none());
}

#[test]
fn the_quarantine_ends_only_when_every_record_of_the_backup_is_marked() {
    let mut world = sweeping(4);
    run(&mut world, "raise level=4; claim a staged");
    let mut state = world.state.clone();
    run(&mut world, "restored");
    let [mut claim, mut restore] = [2, 1].map(|n| codec::decode::<Entry>(&world.log[world.log.len() - n]).unwrap());
    for n in 1..=restore::RECORDS_MAX as u128 {
        let Command::Claim(mut request) = claim.commands[0].command() else { panic!("not a claim") };
        request.claim.to_mut().record.record = KeyedHash(n.to_le_bytes());
        claim.commands[0] = Arc::new(Command::Claim(request).into());
        apply(&mut state, &claim);
    }
    change_restore(&mut restore, |restored| restored.first_position.0 += state.globals().position.0);
    apply(&mut state, &restore);
    let commands =
        vec![Arc::new(Logged::from(Command::QuarantineEnded(&QuarantineEnded { actor: Sealed::default() })))];
    let end = Entry { time: restore.time, commands };
    assert_eq!(apply(&mut state, &end).remove(0).answer.unwrap_err().code, Code::Unavailable);
    assert_eq!((state.globals().total.in_progress, state.globals().quarantine.is_some()), (1, true));
    apply(&mut state, &end).remove(0).answer.unwrap();
    assert_eq!((state.globals().total.in_progress, state.globals().quarantine), (0, None));
}
