//! What feature levels 5 to 10 store. The scenarios check their answers.

use semel_core::id::hex;

use super::{
    bytes::is_golden,
    line::Line,
    world::{Sweeps, World},
};
use crate::{
    codec::{self, Entry},
    data::Revocation,
    rules::{State, restore::revocation},
};

/// Commands with every kind of extension.
const EXTENDED: [&str; 9] = [
    "policy attempts_max=9 key_time=true",
    "policy op=charge on_failure=resend resend_for_s=1d",
    "claim a op=charge service=payments keep=the-request labels=order",
    "suspend a op=charge fence=own in_flight ended at=1s",
    "claim a op=charge resend_for=1h",
    "investigate a op=charge services=pay*, resend at=9s",
    "claim b on_failure=receipt created=2s",
    "resolve b verdict=no_effect version=now basis=receipt at=20s",
    "claim new names=new,old fp=1:weak,2:a kept_scheme=1 former_fp=weak shared window=9s never_retake within=outer",
];

pub(crate) fn story() -> World {
    let mut world = World::new(Sweeps::AsTold, None);
    for line in ["raise level=5"].iter().chain(&EXTENDED) {
        world.run(&Line::parse(line));
    }
    world
}

/// Commands that write every value of level 6. Most of those from the seventh on have its extensions.
const PROVEN: [&str; 17] = [
    "raise level=6",
    "claim a on_failure=resend resend_for=1h",
    "claim a on_failure=resend resend_for=1h lease=1m at=5s",
    "complete a fence=before body=waits",
    "claim one names=one,content window=9s",
    "restored kept=5s at=6s",
    "clocks least=-1s most=2s",
    "claim new op=pay names=pay/new,charge/old renamed",
    "claim hex names=hex,hashed readable=hex",
    "claim ann names=ann,anonymous user=ann",
    "claim lost report=1 body=proven",
    "claim order steps",
    "claim mail of=order on_failure=hold optional",
    "end-doubt",
    "claim found terms=order labels=order",
    "complete found fence=own terms=id labels=id",
    "claim late cancel",
];

pub(crate) fn story_of_level_6() -> World {
    let mut world = World::new(Sweeps::AsTold, None);
    PROVEN.iter().for_each(|line| drop(world.run(&Line::parse(line))));
    world
}

#[test]
fn level_6_keeps_its_bytes_and_stops_older_releases() {
    let mut world = story_of_level_6();
    world.restart_from_dump();
    let rows = world.state.dump().into_iter().map(|(key, value)| format!("{} {}", hex(&key), hex(&value)));
    is_golden("proof.hex", &world.log.iter().map(|entry| hex(entry)).chain(rows).collect::<Vec<_>>());
    let commands = world.log.iter().flat_map(|entry| codec::decode::<Entry>(entry).unwrap().commands);
    let unknown: Vec<_> = commands.filter(|command| codec::encode(command)[1] == 30).collect();
    let levels: Vec<_> = unknown.iter().map(|command| command.feature_level()).collect();
    assert_eq!(levels, [&[1][..], &[6; 10]].concat(), "the raise, and the commands that need it");
    assert_eq!(world.state.dump()[b"\x0aglobals".as_slice()][0], 3, "a version that 0.3.0 rejects");
}

/// Writes every value of level 7.
pub(crate) fn story_of_level_7() -> World {
    let mut world = World::new(Sweeps::AsTold, None);
    let mut run = |lines: &[&str]| lines.iter().for_each(|line| drop(world.run(&Line::parse(line))));
    run(&["raise level=7", "claim freed", "resolve freed verdict=no_effect version=now at=1h"]);
    (0..17).for_each(|number| run(&[&format!("claim n{number} names=n{number},old shared")]));
    run(&["restored moved", "end-doubt", "restored kept=1h", "trust-receipts"]);
    run(&["claim new steps", "claim row of=new on_failure=receipt", "complete row fence=own receipt=own"]);
    run(&["claim mail of=lost on_failure=hold report=lost refusal"]);
    run(&["end-doubt", "claim call steps runner=caller keep=cart", "claim read of=call on_failure=retry"]);
    run(&[
        "complete read fence=own",
        "claim pay of=call on_failure=hold after=read",
        "release pay fence=own evidence=no",
    ]);
    run(&[
        "claim call steps runner=worker at=1h+5s",
        "complete call fence=own",
        "suspend call fence=own",
        "stop call version=other",
    ]);
    run(&["claim quick steps runner=caller", "claim price of=quick on_failure=retry result"]);
    world
}

#[test]
fn level_7_keeps_its_bytes_and_stops_older_releases() {
    let mut world = story_of_level_7();
    world.restart_from_dump();
    let rows = world.state.dump().into_iter().map(|(key, value)| format!("{} {}", hex(&key), hex(&value)));
    is_golden("evidence.hex", &world.log.iter().map(|entry| hex(entry)).chain(rows).collect::<Vec<_>>());
    let commands = world.log.iter().flat_map(|entry| codec::decode::<Entry>(entry).unwrap().commands);
    let levels: Vec<_> =
        commands.filter(|command| codec::encode(command)[1] == 31).map(|command| command.feature_level()).collect();
    assert_eq!(levels, [&[1][..], &[7; 10]].concat(), "the raise, and the commands that need it");
    assert_eq!(world.state.dump()[b"\x0aglobals".as_slice()][0], 4, "a version that 0.4.0 rejects");
}

/// Writes every value of level 8.
pub(crate) fn story_of_level_8() -> World {
    let mut world = World::new(Sweeps::AsTold, None);
    let lines = [
        "raise level=8",
        "claim outer steps runner=caller keep=cart supports=calls context=tenant",
        "claim mail of=outer on_failure=hold optional",
        "suspend mail fence=own",
        "claim link of=outer link=inner inside=read",
        "claim inner steps runner=caller trace=parent",
        "claim inner steps runner=caller promise",
        "suspend link fence=own",
        "suspend outer fence=own in_flight ending=hand_over",
        "suspend inner fence=own in_flight ending=hold",
        "claim inner steps runner=worker at=1s",
        "suspend inner fence=own in_flight ending=keep",
        "claim inner steps runner=worker at=2s",
        "claim inner steps runner=worker at=9s",
        "claim order steps runner=caller supports=later",
        "claim ship of=order on_failure=hold settles_after=1s",
        "suspend ship fence=own in_flight pause=1s",
        "suspend order fence=own in_flight ending=keep",
        "claim order steps runner=worker supports=later at=11s",
        "claim ship of=order on_failure=hold settles_after=1s",
        "release ship fence=own checked evidence=asked",
        "claim ship of=order on_failure=hold settles_after=1s",
        "suspend ship fence=own in_flight later=1h",
        "suspend order fence=own in_flight ending=wait data=url",
        "wake order",
        "claim refused steps runner=caller",
        "claim grant of=refused on_failure=retry optional",
        "claim paid of=refused on_failure=retry result refusal",
        "continue refused version=other",
        "restored kept=11s at=12s",
        "end-doubt",
        "all-recorded",
    ];
    lines.iter().for_each(|line| drop(world.run(&Line::parse(line))));
    world
}

#[test]
fn level_8_keeps_its_bytes_and_stops_older_releases() {
    let mut world = story_of_level_8();
    world.restart_from_dump();
    let rows = world.state.dump().into_iter().map(|(key, value)| format!("{} {}", hex(&key), hex(&value)));
    is_golden("progress.hex", &world.log.iter().map(|entry| hex(entry)).chain(rows).collect::<Vec<_>>());
    let commands = world.log.iter().flat_map(|entry| codec::decode::<Entry>(entry).unwrap().commands);
    let levels: Vec<_> =
        commands.filter(|command| codec::encode(command)[1] == 32).map(|command| command.feature_level()).collect();
    assert_eq!(levels, [&[1][..], &[8; 20]].concat(), "the raise, and the commands that need it");
    assert_eq!(world.state.dump()[b"\x0aglobals".as_slice()][0], 5, "a version that 0.5.0 rejects");
}

/// Writes every value of level 9.
pub(crate) fn story_of_level_9() -> World {
    let mut world = World::new(Sweeps::AsTold, None);
    let lines = [
        "raise level=9",
        "claim plain",
        "note deed=guard_overridden",
        "claim hash names=hash hashed=hash",
        "claim hash2 names=hash2,hash hashed=hash2 readable=hash cancel",
        "claim other names=other,other2 rehashed=other2",
        "claim call steps runner=caller wakes=order",
        "renew call fence=own labels=payment wakes=payment",
        "claim approve of=call on_failure=retry",
        "suspend approve fence=own in_flight person",
        "claim order steps runner=caller supports=calls",
        "claim ship of=order on_failure=hold",
        "suspend ship fence=own",
        "suspend order fence=own",
        "resolve ship version=now verdict=completed body=wrong",
        "correct ship version=now body=right terms=parcel",
        "restored kept=0s",
        "claim a cancel repeated names=a,b",
        "stop c repeated",
        "forget plain repeated",
        "unreadable",
        "resume-claims",
        "claim mailing steps runner=caller",
        "claim mail of=mailing each",
        "claim ann item_of=mail staged on_failure=resend resend_for=1d",
        "complete ann fence=own refusal",
        "claim call steps runner=caller supports=calls promise",
        "end-doubt",
        "restored kept=0s",
        "trust-calls",
        "claim call steps runner=worker supports=calls",
        "end-doubt",
        "claim cart steps runner=caller supports=calls,later",
        "claim paid of=cart on_failure=retry later=1m",
        "suspend cart fence=own in_flight ending=wait",
        "claim cart steps runner=caller supports=calls,later",
        "renew cart fence=own reached=paid",
    ];
    lines.iter().for_each(|line| drop(world.run(&Line::parse(line))));
    world
}

#[test]
fn level_9_keeps_its_bytes_and_stops_older_releases() {
    let mut world = story_of_level_9();
    world.restart_from_dump();
    let rows = world.state.dump().into_iter().map(|(key, value)| format!("{} {}", hex(&key), hex(&value)));
    is_golden("level-9.hex", &world.log.iter().map(|entry| hex(entry)).chain(rows).collect::<Vec<_>>());
    let commands = world.log.iter().flat_map(|entry| codec::decode::<Entry>(entry).unwrap().commands);
    let levels: Vec<_> =
        commands.filter(|command| codec::encode(command)[1] == 33).map(|command| command.feature_level()).collect();
    assert_eq!(levels, [1, 9, 9, 9, 9, 9, 9, 9, 9, 9, 9, 9], "the raise, and the commands that need it");
    assert_eq!(world.state.dump()[b"\x0aglobals".as_slice()][0], 6, "a version that 0.6.0 rejects");
}

/// Writes every value of level 10.
pub(crate) fn story_of_level_10() -> World {
    let mut world = World::new(Sweeps::AsTold, None);
    let lines = [
        "raise level=10",
        "claim a replay=1m evidence=1h",
        "complete a fence=own",
        "stopped for=8h at=8h",
        "claim mailing steps runner=caller",
        "claim mail of=mailing each",
        "claim ann item_of=mail limit=4 on_failure=hold",
        "release ann fence=own evidence=refused",
        "run-items mailing",
    ];
    lines.iter().for_each(|line| drop(world.run(&Line::parse(line))));
    world
}

#[test]
fn level_10_keeps_its_bytes_and_stops_older_releases() {
    let mut world = story_of_level_10();
    world.restart_from_dump();
    let rows = world.state.dump().into_iter().map(|(key, value)| format!("{} {}", hex(&key), hex(&value)));
    is_golden("level-10.hex", &world.log.iter().map(|entry| hex(entry)).chain(rows).collect::<Vec<_>>());
    let commands = world.log.iter().flat_map(|entry| codec::decode::<Entry>(entry).unwrap().commands);
    let unknown = commands.filter(|command| codec::encode(command)[1] >= 40);
    let levels = Vec::from_iter(unknown.map(|command| command.feature_level()));
    assert_eq!(levels, [1, 10, 10, 10], "the raise, the stop, the item and the decision");
    assert_eq!(world.state.dump()[b"\x0aglobals".as_slice()][0], 7, "a version that 0.7.0 rejects");
}

#[test]
fn an_erasure_that_a_restore_repeats_reaches_a_waiting_report() {
    let mut world = World::new(Sweeps::AsTold, None);
    PROVEN[..4].iter().for_each(|line| drop(world.run(&Line::parse(line))));
    let is_stored =
        |world: &World| world.state.dump().values().any(|value| value.windows(5).any(|text| text == b"waits"));
    assert!(is_stored(&world));
    let erasure = Revocation::Outcome(super::world::reference(&Line::parse("get a"), "a"), world.state.globals().time);
    assert!(revocation::carry_forward(&mut world.state, &erasure));
    assert!(!is_stored(&world));
    crate::driver::check::check(world.state.dump()).unwrap();
}

#[test]
fn extensions_keep_their_bytes() {
    let mut world = story();
    world.restart_from_dump();
    let rows = world.state.dump().into_iter().map(|(key, value)| format!("{} {}", hex(&key), hex(&value)));
    is_golden("recovery.hex", &world.log.iter().map(|entry| hex(entry)).chain(rows).collect::<Vec<_>>());
}

#[test]
fn the_start_of_a_gap_keeps_its_bytes_until_the_quarantine_ends() {
    let mut world = story();
    world.run(&Line::parse("restored kept=20s at=1m"));
    let entry = world.log.last().unwrap().clone();
    assert_eq!(codec::decode::<Entry>(&entry).unwrap().commands[0].feature_level(), 5);
    world.restart_from_dump();
    let key = b"\x0agap-start".as_slice();
    is_golden("gap.hex", &[hex(&entry), format!("{} {}", hex(key), hex(&world.state.dump()[key]))]);
    world.run(&Line::parse("end-doubt"));
    assert!(!world.state.dump().contains_key(key));
}

#[test]
fn extended_commands_need_feature_level_5() {
    for entry in story().log.iter().rev().take(EXTENDED.len()) {
        let command = (*codec::decode::<Entry>(entry).unwrap().commands[0]).clone();
        assert_eq!(command.feature_level(), 5, "{command:?}");
        assert_eq!(codec::encode(&command)[1], 29, "a tag that older releases reject");
        assert_eq!(command.by_token([1; 10]).feature_level(), 5);
    }
}

#[test]
fn completion_deletes_the_request_and_expiry_the_service() {
    let stored = |world: &World| {
        ["the-request", "payments"]
            .map(|text| world.state.dump().values().any(|value| String::from_utf8_lossy(value).contains(text)))
    };
    let mut world = story();
    assert_eq!(stored(&world), [true, true]);
    world.run(&Line::parse("complete a op=charge fence=own"));
    assert_eq!(stored(&world), [false, true]);
    world.run(&Line::parse("tick at=2d"));
    assert_eq!(stored(&world), [false, false]);
}
