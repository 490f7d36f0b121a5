//! Property tests: random commands are compared with the reference model, by every answer, each record and its history,
//! and after a full sweep the counters too. The same commands must give the same answers without a sweep, and when
//! batched into entries that each sweep one record, with a dump and reload halfway. Most commands run at the current feature
//! level, and the others at an older one, as in an old log.
//!
//! A failure prints its commands as a scenario. Add that to `testscripts/` in the form that `scripts.rs` describes.

use std::panic;

use proptest::{prelude::*, test_runner::TestCaseError};

use super::{
    line::Line,
    world::{Sweeps, World, is_command},
};
use crate::data::FEATURE_LEVEL;

/// Cases in a normal run; `PROPTEST_CASES` asks for more.
const CASES: u32 = 96;

/// What a generated line is made from.
type Seed = (u8, u8, [u8; 8], u8);

fn pick<'a>(seed: u8, of: &[&'a str]) -> &'a str {
    of[usize::from(seed) % of.len()]
}

/// The current feature level in three cases of four, and otherwise one from `oldest` on.
fn level(oldest: u32) -> impl Strategy<Value = u32> {
    prop_oneof![3 => Just(FEATURE_LEVEL), 1 => oldest..FEATURE_LEVEL]
}

/// Steps of time that meet the deadlines of the lengths below exactly, one before and one after.
const STEPS_MS: [i64; 16] = [0, 0, 0, 0, 0, 1, 1, 998, 999, 1000, 1000, 2000, 3000, 4999, 5000, 10_000];

const METHODS: [&str; 9] = [
    " on_failure=resend resend_for=30s",
    " on_failure=resend resend_for=30s service=pay",
    " on_failure=resend resend_for=12s staged",
    " on_failure=resend",
    " on_failure=retry",
    " on_failure=retry service=ship",
    " on_failure=receipt",
    " on_failure=hold",
    " never_retake",
];

/// The first nine need level 5, and the others level 6.
const NAMES: [&str; 14] = [
    "",
    "",
    " names=KEY,b",
    " names=a,KEY",
    " names=KEY,content window=3s",
    " names=b,content window=3s within=x",
    " names=KEY,c shared former_fp=2:z",
    " names=refund/KEY,charge/KEY",
    " names=a,KEY read_only",
    " names=KEY,refund/KEY renamed",
    " names=KEY,content user=ann",
    " names=KEY,content user=bob",
    " names=a,c readable=a",
    " names=KEY,c readable=c",
];

/// These need level 9. A cancellation may have the first three.
const HASHED_NAMES: [&str; 7] = [
    " names=KEY hashed=KEY",
    " names=KEY,c hashed=c",
    " names=KEY,c hashed=KEY readable=c",
    " names=b,c hashed=b readable=c",
    " names=c,b hashed=b readable=c",
    " names=c,b rehashed=b",
    " names=KEY,b shared user=ann",
];

struct Writer {
    now: i64,
    commands: u64,
    quotas: bool,
    restores: bool,
    raised: bool,
    /// The feature level so far.
    level: u32,
    /// Whether claims have several names.
    names: bool,
    /// Whether most claims are a request with steps, or its steps.
    steps: bool,
    lines: Vec<Line>,
}

impl Writer {
    fn line(&mut self, (verb, key, more, step): &Seed) {
        // A request must live long enough to start steps.
        let stays = self.steps && !step.is_multiple_of(3);
        self.now += if stays { 0 } else { STEPS_MS[usize::from(*step) % STEPS_MS.len()] };
        if self.level >= 10 && !stays && more[6] % 4 == 0 {
            self.lines.push(Line::parse(&format!(
                "stopped for={} at={}ms",
                pick(more[6] / 4, &["1s", "4s", "1h"]),
                self.now
            )));
        }
        let has_steps = self.steps && self.level >= 6;
        let key = pick(*key, if has_steps { &["a", "a", "s", "s", "t"] } else { &["a", "a", "a", "b", "b", "c"] });
        let mut text = self.body(*verb, key, more);
        if !has_steps {
            text.push_str(pick(more[7], &["", "", "", "", "", " op=refund", " tenant=globex"]));
        }
        text.push_str(&format!(" at={}ms", self.now));
        let line = Line::parse(&text);
        self.commands += u64::from(line.is_record_command());
        self.lines.push(line);
    }

    fn fence(&self, seed: u8) -> String {
        match seed % 10 {
            0 => "fence=other".into(),
            1 if self.commands > 6 => format!("fence={}", 1 + u64::from(seed) % (self.commands - 5)),
            2 | 3 if self.level >= 5 => "fence=before".into(),
            _ => "fence=own".into(),
        }
    }

    fn version(&self, seed: u8) -> String {
        match seed % 8 {
            0 => "version=other".into(),
            1 if self.commands > 6 => format!("version={}", 1 + u64::from(seed) % (self.commands - 5)),
            _ => "version=now".into(),
        }
    }

    fn body(&mut self, verb: u8, key: &str, more: &[u8; 8]) -> String {
        let fence = self.fence(more[0]);
        let version = self.version(more[0]);
        let lease = pick(more[1], &["", " lease=1s", " lease=2s", " lease=5s", " lease=0s"]);
        let recovers = |options: &[&'static str]| if self.level >= 5 { pick(more[4], options) } else { "" };
        let resolver =
            recovers(&["", "", " services=*", " services=pay resend", " services=* resend", " basis=receipt"]);
        let in_flight = recovers(&["", " in_flight", " in_flight ended"]);
        let details = if self.level >= 7 {
            pick(more[5], &["", "", " refusal", " receipt=own", " receipt=own", " receipt=lost"])
        } else {
            ""
        };
        match verb % 32 {
            14 if self.level >= 8 && self.restores && more[0] > 200 => "all-recorded".into(),
            14 | 27 if self.level >= 7 && self.restores && more[0] > 127 => "trust-receipts".into(),
            9 | 10 if self.level >= 6 && !["s", "t"].contains(&key) => {
                let all = if self.level >= 9 && more[2] > 127 { &HASHED_NAMES[..3] } else { &NAMES[..4] };
                let names = if self.names { pick(more[1], all) } else { "" };
                format!("claim {key}{} fp=none cancel", names.replace("KEY", key))
            }
            0..=10 => self.claim(key, more),
            11 | 12 => format!("begin {key} {fence}{lease}"),
            13 => format!("renew {key} {fence}{lease}"),
            14 => format!("checkpoint {key} {fence} point={}", pick(more[1], &["p", "q"])),
            15..=17 => {
                format!("complete {key} {fence}{details} body={}", pick(more[1], &["x", "x", "y", "*60", "*2000"]))
            }
            18 if self.level >= 6 && more[2] > 127 => format!("release {key} {fence} evidence=log ended"),
            18 => format!("release {key} {fence}{}", pick(more[1], &[" evidence=log", " evidence=log", ""])),
            19 | 20 => format!("suspend {key} {fence}{in_flight}{}", pick(more[1], &["", " reason=lost"])),
            21 | 22 => {
                let version = pick(more[2], &["", "", &version]).to_owned();
                format!("investigate {key}{lease}{resolver} by={} {version}", pick(more[3], &["ana", "bob"]))
            }
            23..=25 => {
                let verdict = pick(
                    more[1],
                    &["completed body=x", "no_effect", "no_effect", "unknown check_at=9s", "completed body=*60"],
                );
                let request = pick(more[2], &["", "", " request=r1", " request=r2"]);
                format!(
                    "resolve {key} {version} by={} verdict={verdict}{request}{resolver}",
                    pick(more[3], &["ana", "bob"])
                )
            }
            26 => format!("forget {key}"),
            27 => "tick".into(),
            28 => self.policy(more),
            29 if self.restores => match more[0] % 4 {
                0 => "end-doubt".into(),
                1 => format!("restored gap_end={}ms", self.now - 30_000),
                2 => format!("restored kept={}ms", self.now - 1_000),
                _ => "restored".into(),
            },
            30 if self.level >= 6 => {
                format!(
                    "clocks {}",
                    pick(more[0], &["least=0s most=0s", "least=3s most=3s", "least=-2s most=0s", "least=0s most=9s"])
                )
            }
            31 if self.level >= 6 => {
                format!("{}{details} report={}", self.claim(key, more), pick(more[0], &["own", "before", "1"]))
            }
            _ => self.claim(key, more),
        }
    }

    fn claim(&self, key: &str, more: &[u8; 8]) -> String {
        if self.steps && self.level >= 6 && !more[7].is_multiple_of(12) {
            return self.claim_with_steps(key, more);
        }
        let first_sent = match more[5] % 12 {
            0 => format!(" first_sent={}ms", self.now - 9_999),
            1 => format!(" first_sent={}ms", self.now - 10_001),
            2 => format!(" first_sent={}ms", self.now - 1),
            3 => format!(" first_sent={}ms", self.now + 1),
            _ => String::new(),
        };
        let rule = match self.level {
            5.. if more[3] > 80 => pick(more[3], &METHODS),
            _ => pick(more[3], &["", "", " staged", " on_lapse=retake", " on_lapse=retake staged", " on_lapse=hold"]),
        };
        let names = match self.level {
            _ if !self.names || ["s", "t"].contains(&key) => "",
            9.. if more[6] > 170 => pick(more[5] / 12, &HASHED_NAMES),
            6.. => pick(more[5] / 12, &NAMES),
            _ => pick(more[5] / 12, &NAMES[..9]),
        };
        [
            format!("claim {key}{}", names.replace("KEY", key)),
            pick(more[0], &["", "", "", "", " fp=b", " fp=1:a,2:z", " fp=2:z"]).into(),
            pick(more[1], &["", "", " id=x", " id=y"]).into(),
            pick(more[2], &[" lease=1s", " lease=2s", " lease=5s", ""]).into(),
            rule.into(),
            pick(more[4], &["", "", " replay=5s evidence=10s", " evidence=10s", " labels=l"]).into(),
            first_sent,
            pick(more[6], &["", "", "", "", "", "", "", " not_after=8s"]).into(),
        ]
        .concat()
    }

    fn claim_with_steps(&self, key: &str, more: &[u8; 8]) -> String {
        let part = match key {
            "a" if self.level >= 7 && more[4] > 170 => {
                format!("steps keep=cart runner={}", pick(more[4], &["caller", "caller", "worker"]))
            }
            "a" if self.names => format!("steps{}", pick(more[3], &["", " names=a,b renamed", " within=x"])),
            "a" => "steps".to_owned(),
            _ => {
                let method = pick(more[3], &["hold", "hold", "receipt", "receipt", "resend resend_for=30s"]);
                format!("of=a {} on_failure={method}{}", self.fence(more[5]), pick(more[6], &["", "", " optional"]))
            }
        };
        let request = pick(more[0], &["", "", "", "", "", "", "", " fp=b"]);
        format!("claim {key} {part}{request}{}{}", pick(more[1], &["", "", " id=x"]), pick(more[2], &[" lease=1s", ""]))
    }

    fn policy(&mut self, more: &[u8; 8]) -> String {
        let mut fields = vec![
            "effect_ms_max=3s",
            "effect_ms_max=none",
            "lease_ms_default=2s",
            "expired_claims=run_as_new",
            "expired_claims=none",
            "on_lapse=retake",
            "on_lapse=none",
            "outcome_bytes_max=50 oversize=digest_only",
            "outcome_bytes_max=50 oversize=none",
            "replay_s=6s",
            "op=charge replay_s=4s",
        ];
        if !self.raised {
            fields.extend(["evidence_s=20s", "evidence_s=9s", "evidence_s=5s"]);
        }
        if self.level >= 5 {
            fields.extend([
                "on_failure=resend resend_for_s=20s",
                "resend_for_s=9s",
                "on_failure=none",
                "attempts_max=2",
                "op=refund on_failure=retry",
                "op=refund on_failure=hold",
            ]);
        }
        if self.quotas {
            fields.extend(["records_max=2", "records_max=none", "op=refund records_max=1", "indeterminate_max=1"]);
        }
        let field = pick(more[0], &fields);
        // A second raise is remembered more strictly than need be: scenarios tell of it.
        self.raised |= field.starts_with("evidence");
        format!("policy {field}")
    }
}

/// Lines, and whether their answers depend on the sweep: what is due still counts for a quota, and a reservation that
/// has not been swept applies again if its record comes back. Below level 7, the sweep also changes how another request
/// is refused once a request with steps has completed despite a pending cancellation.
fn lines() -> impl Strategy<Value = (bool, Vec<Line>)> {
    let seed = (any::<u8>(), any::<u8>(), any::<[u8; 8]>(), any::<u8>());
    let levels = prop_oneof![
        4 => Just((FEATURE_LEVEL, FEATURE_LEVEL)),
        1 => (1..FEATURE_LEVEL, Just(FEATURE_LEVEL)),
        1 => prop::sample::select(vec![(1, 4), (5, 6), (6, 7), (7, 7)]),
    ];
    (any::<[bool; 4]>(), levels, prop::collection::vec(seed, 1..60), 0..40_usize).prop_map(
        |([quotas, restores, names, steps], (level, upgraded), seeds, upgrade)| {
            let names = names && level >= 5;
            let effect = if level >= 5 { " effect_ms_max=3s" } else { "" };
            let policy = format!("policy replay_s=5s evidence_s=10s indeterminate_max=99{effect}");
            let lines = [format!("raise level={level}"), format!("{policy} tenant=globex"), policy];
            let lines = lines.iter().map(|line| Line::parse(line)).collect();
            let mut writer =
                Writer { now: 0, commands: 0, quotas, restores, raised: false, level, names, steps, lines };
            if restores && steps && level >= 7 && upgrade % 2 == 0 {
                writer.lines.push(Line::parse("restored kept=0s"));
            }
            // The cluster is upgraded at the start, on the way, or never.
            for (index, seed) in seeds.iter().enumerate() {
                if index == upgrade {
                    writer.level = upgraded;
                    writer.lines.push(Line::parse(&format!("raise level={upgraded}")));
                }
                writer.line(seed);
            }
            let has_cancel = writer.lines.iter().any(|line| line.words.iter().any(|word| word == "cancel"));
            (quotas || names || (level < 7 && restores && steps && has_cancel), writer.lines)
        },
    )
}

/// Attempts at one request, whose steps mostly end at once, so that long paths arise.
fn attempts() -> impl Strategy<Value = (bool, Vec<Line>)> {
    (any::<[bool; 3]>(), level(7), prop::collection::vec(any::<[u8; 6]>(), 1..30)).prop_map(
        |([is_durable, restores, edits], level, seeds)| {
            let runners: &[_] =
                if is_durable { &["caller", "caller", "worker"] } else { &["", "", "", "", "", "", "caller"] };
            let claim =
                |seed| format!("claim a steps keep=cart runner={} ", pick(seed, runners)).replace("runner= ", "");
            let mut lines = vec![
                format!("raise level={level}"),
                "policy replay_s=5s evidence_s=10s effect_ms_max=1s attempts_max=2".to_owned(),
                claim(0),
            ];
            let mut now = 0;
            for [verb, key, how, ending, wait, rare] in seeds.iter().copied() {
                let step = pick(key, &["s", "t", "u"]);
                let kind = if edits && rare < 40 { how } else { seeds[0][usize::from(key % 3) + 1] };
                let kind = pick(
                    kind,
                    &[
                        "hold",
                        "receipt",
                        "retry",
                        "resend resend_for=60s",
                        "hold optional",
                        "resend resend_for=60s optional",
                        "retry optional",
                    ],
                );
                let text = match verb % 16 {
                    0..=3 if kind == "retry" || rare % 16 == 0 => {
                        let more = pick(ending, &["", "", " body=other", " after=s", " after_read=t"]);
                        format!("claim {step} of=a on_failure={kind} result{more}")
                    }
                    0..=7 => {
                        let end = [
                            "complete",
                            "complete",
                            "complete",
                            "release evidence=log",
                            "release evidence=log",
                            "suspend",
                            "renew",
                        ];
                        format!(
                            "claim {step} of=a on_failure={kind}{}; {} {step} fence=own{}",
                            if rare > 230 { " after=s" } else { "" },
                            pick(ending, &end),
                            if pick(ending, &end) == "complete" && rare % 3 == 0 { " refusal" } else { "" }
                        )
                    }
                    8 | 9 => format!("suspend a fence=own; {}", claim(how)),
                    10 | 11 => claim(how),
                    12 => format!("complete a fence={}", pick(how, &["own", "own", "own refusal", "before"])),
                    13 => format!(
                        "resolve {step} version=now verdict={}",
                        pick(how, &["no_effect", "completed", "completed refusal"])
                    ),
                    14 if restores && level >= 9 && rare >= 176 => {
                        pick(how, &["trust-calls", "restored kept=0s; trust-calls"]).to_owned()
                    }
                    14 if restores && level >= 8 && rare < 64 => "end-doubt; all-recorded".to_owned(),
                    14 if restores => {
                        pick(how, &["restored kept=0s", "restored kept=0s", "end-doubt", "trust-receipts"]).to_owned()
                    }
                    _ => pick(
                        how,
                        &[
                            "continue a",
                            "stop a version=2; continue a version=4",
                            "stop a version=now; continue a version=now",
                            "suspend a fence=own; continue a; skip a",
                            "stop a",
                            "claim a fp=none cancel",
                            "forget a",
                            "complete s fence=before",
                            "resolve a version=now verdict=completed",
                        ],
                    )
                    .to_owned(),
                };
                now += match (verb % 16, wait) {
                    (10 | 11, 250..) => 86_400_000,
                    (10 | 11, 235..) => 61_000,
                    (10 | 11 | 13, _) => [0, 1_000, 5_000, 7_000][usize::from(wait % 4)],
                    (_, 210..) => 2_000,
                    _ => 0,
                };
                lines.extend(text.split(';').map(|line| format!("{line} at={now}ms")));
            }
            (false, lines.iter().map(|line| Line::parse(line)).collect())
        },
    )
}

/// Attempts by old and new SDKs at a call `a`, which has the calls `b` and `c` inside it. It may date from level 7.
fn nested_calls() -> impl Strategy<Value = (bool, Vec<Line>)> {
    const STEPS: [&str; 9] = [
        "s on_failure=receipt",
        "t on_failure=retry",
        "u on_failure=resend resend_for=60s",
        "v on_failure=retry optional",
        "w on_failure=hold optional",
        "l link=b",
        "l link=b",
        "m link=c inside=s",
        "n link=remote inside=t",
    ];
    const RARE: [&str; 12] = [
        "continue a",
        "skip a",
        "stop b",
        "claim a fp=none cancel",
        "claim b fp=none cancel",
        "suspend a fence=before",
        "complete u fence=before",
        "resolve a version=now verdict=completed",
        "claim s of=a on_failure=resend",
        "claim u of=a on_failure=hold",
        "claim k of=b link=a; suspend b fence=own",
        "restored kept=0s; end-doubt",
    ];
    (any::<[u8; 4]>(), prop::collection::vec(any::<[u8; 5]>(), 1..40)).prop_map(|(plan, seeds)| {
        let start = [
            "RAISE; claim a steps runner=caller supports=calls",
            "RAISE; claim a steps runner=caller supports=calls context=x",
            "raise level=7; claim a steps runner=caller; claim v of=a on_failure=retry optional; RAISE",
        ];
        let start = pick(plan[3], &start).replace("RAISE", &format!("raise level={FEATURE_LEVEL}"));
        let start = format!("policy effect_ms_max=1s; {start}");
        let (mut lines, mut now) = (start.split(';').map(Line::parse).collect::<Vec<_>>(), 0);
        for [verb, key, how, more, wait] in seeds {
            let step = pick(plan[usize::from(key % 3)], &STEPS);
            let (name, inner) = (&step[..1], pick(key, &["b", "b", "c"]));
            let options = pick(more, &["", "supports=calls,context", "supports=calls,context", "context=y promise"]);
            let claim = format!("claim a steps runner={} {options}", pick(how, &["caller", "worker"]));
            let end = pick(how, &["complete", "complete", "release evidence=log", "suspend", "renew"]);
            let text = match verb % 16 {
                0..=5 => format!("claim {step} of=a; {end} {name} fence=own"),
                6 | 7 => format!("claim {inner} steps runner=caller; {end} {inner} fence=own"),
                8 | 9 => format!(
                    "suspend a fence=own in_flight {}; {claim}",
                    pick(key, &["", "ending=keep", "ending=hand_over", "ending=hold"])
                ),
                10..=12 => claim,
                13 => "complete a fence=own".to_owned(),
                14 => format!("resolve {name} version=now verdict={}", pick(how, &["no_effect", "completed"])),
                _ => pick(how, &RARE).to_owned(),
            };
            now += match (verb % 16, wait) {
                (10..=12, _) => [1, 5, 5, 12, 30, 7_200][usize::from(wait % 6)],
                (_, 220..) => 2,
                _ => 0,
            };
            lines.extend(text.split(';').map(|line| Line::parse(&format!("{line} at={now}s"))));
        }
        (false, lines)
    })
}

/// Two outer calls with short windows, whose links, inner calls and released steps end in any order.
fn outlived_windows() -> impl Strategy<Value = Vec<Line>> {
    const ACTS: [&str; 30] = [
        "claim a steps runner=caller supports=calls",
        "claim a steps runner=worker supports=calls",
        "claim c steps runner=caller supports=calls",
        "claim l of=a link=b",
        "claim l of=a link=b; claim b steps runner=caller",
        "claim l of=a link=c",
        "claim m of=c link=b",
        "claim c steps runner=caller supports=calls; claim m of=c link=b",
        "claim b steps runner=caller; complete b fence=own",
        "claim b steps runner=caller; claim w of=b on_failure=hold optional; complete b fence=own",
        "claim old steps runner=caller; claim old names=b,old steps runner=caller promise",
        "complete b fence=own",
        "complete c fence=own",
        "complete old fence=own",
        "complete w fence=own",
        "complete l fence=own",
        "complete l fence=before",
        "complete m fence=own",
        "release l fence=own evidence=log",
        "release m fence=own evidence=log; suspend c fence=own",
        "claim s of=a on_failure=hold; release s fence=own evidence=log",
        "claim t of=a on_failure=retry; release t fence=own evidence=log",
        "suspend a fence=own ending=keep",
        "resolve s version=now verdict=completed refusal",
        "resolve t version=now verdict=completed",
        "resolve l version=now verdict=completed refusal",
        "resolve a version=now verdict=completed",
        "complete a fence=own; skip a",
        "forget b",
        "restored kept=0s; end-doubt",
    ];
    (any::<u8>(), prop::collection::vec(any::<[u8; 2]>(), 1..30)).prop_map(|(windows, seeds)| {
        let windows = pick(windows, &["replay_s=20s evidence_s=40s", "replay_s=0s evidence_s=0s"]);
        let start = format!("raise level={FEATURE_LEVEL}; policy effect_ms_max=1s {windows}; {}", ACTS[0]);
        let (mut lines, mut now) = (start.split(';').map(Line::parse).collect::<Vec<_>>(), 0);
        for [act, wait] in seeds {
            let text = pick(act, &ACTS);
            now += if text.starts_with("claim a") {
                [5, 20, 60][usize::from(wait % 3)]
            } else {
                u64::from(wait / 240) * 20
            };
            lines.extend(text.split(';').map(|line| Line::parse(&format!("{line} at={now}s"))));
        }
        lines
    })
}

/// Attempts at a call `a` whose steps have checks and waits, with wakes, verdicts and late successes among them.
fn later_outcomes() -> impl Strategy<Value = (bool, Vec<Line>)> {
    const STEPS: [&str; 9] = [
        "s on_failure=hold settles_after=10s",
        "s on_failure=hold settles_after=10s",
        "t on_failure=retry",
        "u on_failure=resend resend_for=60s settles_after=10s",
        "v on_failure=resend resend_for=60s",
        "w on_failure=hold optional settles_after=3s",
        "x on_failure=retry optional",
        "l link=b",
        "m link=b inside=t",
    ];
    const ENDS: [&str; 16] = [
        "complete",
        "complete checked",
        "complete checked refusal",
        "complete refusal",
        "release checked evidence=asked",
        "release checked evidence=asked",
        "release evidence=log later=20s",
        "release evidence=log later=20d",
        "release evidence=log pause=8s",
        "suspend",
        "suspend later=20s",
        "suspend in_flight later=1h",
        "suspend in_flight pause=8s",
        "suspend in_flight person",
        "release evidence=log pause=1h",
        "renew",
    ];
    const RARE: [&str; 18] = [
        "continue a",
        "continue a",
        "stop a",
        "claim a fp=none cancel",
        "renew a fence=own labels=one wakes=one",
        "renew a fence=own labels=two wakes=one,two",
        "complete a fence=own labels=three wakes=three",
        "suspend a fence=own in_flight person",
        "suspend a fence=own in_flight ended pause=8s",
        "renew a fence=own labels=order",
        "renew a fence=own labels=order",
        "complete a fence=own",
        "complete a fence=own",
        "resolve a version=now verdict=no_effect",
        "claim s of=a on_failure=hold",
        "claim b steps runner=caller; suspend b fence=own in_flight ending=keep",
        "claim b steps runner=caller; complete b fence=own",
        "restored kept=0s; end-doubt",
    ];
    (any::<[u8; 3]>(), prop::collection::vec(any::<[u8; 5]>(), 1..40)).prop_map(|(plan, seeds)| {
        let start = format!(
            "policy effect_ms_max=1s; raise level={FEATURE_LEVEL}; claim a steps runner=caller supports=calls,later"
        );
        let (mut lines, mut now) = (start.split(';').map(Line::parse).collect::<Vec<_>>(), 0);
        for [verb, key, how, more, wait] in seeds {
            let step = pick(plan[usize::from(key % 3)], &STEPS);
            let (name, supports) = (&step[..1], if more < 20 { "calls" } else { "calls,later" });
            let claim = format!("claim a steps runner={} supports={supports}", pick(how, &["caller", "worker"]));
            let (end, options) = pick(how, &ENDS).split_once(' ').unwrap_or((pick(how, &ENDS), ""));
            let ending = pick(key, &["wait data=url", "wait", "keep"]);
            let text = match verb % 16 {
                0..=5 => format!("claim {step} of=a; {end} {name} fence=own {options}"),
                6 | 7 => format!("suspend a fence=own in_flight ending={ending}"),
                8 => "wake a".to_owned(),
                9..=12 => claim,
                13 if how % 2 == 0 => format!("complete {name} fence=before"),
                13 => format!("resolve {name} version=now verdict={}", pick(more, &["no_effect", "completed"])),
                _ => pick(how, &RARE).to_owned(),
            };
            now += match (verb % 16, wait) {
                (9..=12, _) => [1, 1, 5, 12, 12, 30, 70, 20 * 86_400][usize::from(wait % 8)],
                (_, 230..) => 2,
                _ => 0,
            };
            lines.extend(text.split(';').map(|line| Line::parse(&format!("{line} at={now}s"))));
        }
        (false, lines)
    })
}

/// Attempts at a call `a` that report what they have reached, and bring the results and the waits of their reads.
fn replays() -> impl Strategy<Value = Vec<Line>> {
    const ACTS: [&str; 14] = [
        "renew a fence=own reached=s,t,u,v,w,x,y,l,m",
        "renew a fence=own reached=s,t,u,v,w,x,y,l,m",
        "renew a fence=own reached=t",
        "renew a fence=own reached=s,y",
        "renew a fence=before reached=s,t",
        "claim t of=a on_failure=retry result",
        "claim t of=a on_failure=retry result body=other",
        "claim y of=a on_failure=retry result after_read=t",
        "claim t of=a on_failure=retry later=20s",
        "claim t of=a on_failure=retry later=20s; suspend a fence=own in_flight ending=wait",
        "claim y of=a on_failure=retry later=5s after=s; suspend a fence=own in_flight ending=wait",
        "resolve t version=now verdict=completed",
        "complete a fence=own",
        "complete a fence=own; suspend a fence=own; skip a",
    ];
    let attempts = prop_oneof![3 => later_outcomes(), 1 => nested_calls()];
    (attempts, prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..24)).prop_map(|((_, mut lines), seeds)| {
        let start = 1 + lines.iter().rposition(|line| line.verb == "raise").expect("the level is raised");
        for (place, act) in seeds {
            let place = start + place.index(lines.len() - start + 1);
            let at = lines[place - 1].value("at").map_or(String::new(), |at| format!("at={at}"));
            lines.splice(place..place, pick(act, &ACTS).split(';').map(|line| Line::parse(&format!("{line} {at}"))));
        }
        lines
    })
}

/// Attempts of those kinds at a call, with a restore among them, and later the statement that the call stood still.
fn trusted_calls() -> impl Strategy<Value = Vec<Line>> {
    (prop_oneof![3 => later_outcomes(), 1 => nested_calls()], any::<[prop::sample::Index; 2]>()).prop_map(
        |((_, mut lines), places)| {
            let mut places = places.map(|place| 1 + place.index(lines.len()));
            places.sort_unstable();
            lines.insert(places[1], Line::parse("trust-calls"));
            lines.insert(places[0], Line::parse("restored kept=0s"));
            lines
        },
    )
}

/// Attempts at a step whose items end in every way, with verdicts, stops, restores and decisions among them.
fn items() -> impl Strategy<Value = Vec<Line>> {
    const ATTEMPT: &str = "claim a steps runner=worker supports=calls,later lease=1m; claim mail of=a each lease=1m";
    const CLAIMS: [&str; 6] = [
        "limit=1 on_failure=hold",
        "limit=1 on_failure=hold",
        "limit=2 on_failure=hold",
        "limit=2 on_failure=resend resend_for=10m",
        "staged on_failure=hold; begin KEY fence=own",
        "staged on_failure=hold",
    ];
    const ENDS: [&str; 9] = [
        "complete KEY fence=own",
        "complete KEY fence=own refusal",
        "release KEY fence=own evidence=refused",
        "release KEY fence=own evidence=refused",
        "suspend KEY fence=own in_flight",
        "suspend KEY fence=own in_flight",
        "suspend KEY fence=own in_flight person",
        "suspend KEY fence=own in_flight later=1m",
        "tick",
    ];
    const OTHERS: [&str; 16] = [
        "resolve KEY version=now verdict=completed",
        "resolve KEY version=now verdict=completed refusal",
        "resolve KEY version=now verdict=no_effect",
        "resolve KEY version=now verdict=no_effect services=*",
        "release mail fence=own evidence=held later=1h; suspend a fence=own ending=wait",
        "suspend mail fence=own in_flight person; suspend a fence=own",
        "complete mail fence=own; complete a fence=own",
        "stop a",
        "continue a",
        "run-items a",
        "hold-items a",
        "restored kept=0s",
        "end-doubt",
        "trust-calls",
        "due a",
        "get mail",
    ];
    prop::collection::vec(any::<[u8; 5]>(), 1..30).prop_map(|seeds| {
        let first = "claim a steps runner=caller supports=calls,later promise lease=1m; claim mail of=a each lease=1m";
        let (mut story, mut now_ms) = (format!("raise level={FEATURE_LEVEL}; {first}"), 0);
        for [kind, key, claim, end, pause] in seeds {
            now_ms += [0, 0, 0, 0, 1, 1_999, 2_000, 70_000][usize::from(pause % 8)];
            let lines = match kind % 8 {
                0..=3 => format!("claim KEY item_of=mail lease=5s {}; {}", pick(claim, &CLAIMS), pick(end, &ENDS)),
                4 => pick(end, &ENDS).to_owned(),
                5 => ATTEMPT.to_owned(),
                _ => format!("{}; {ATTEMPT}", pick(end, &OTHERS)),
            };
            story += &format!("; tick at={now_ms}ms; {}", lines.replace("KEY", &format!("i{}", key % 6)));
        }
        story.split(';').map(Line::parse).collect()
    })
}

/// A call whose step `s` has got its value from a verdict, with corrections among everything else that may follow.
fn corrections() -> impl Strategy<Value = Vec<Line>> {
    const BEFORE: [&str; 6] = [
        "get a",
        "claim t of=a on_failure=hold; complete t fence=own",
        "claim t of=a on_failure=hold; release t fence=own evidence=log",
        "claim u of=a on_failure=resend resend_for=1h",
        "claim w of=a on_failure=retry optional; release w fence=own evidence=log",
        "claim l of=a link=b; claim b steps runner=caller",
    ];
    const STEPS: [&str; 5] = [
        "on_failure=hold; suspend s fence=own",
        "on_failure=hold; release s fence=own evidence=log",
        "on_failure=receipt; suspend s fence=own",
        "on_failure=retry; suspend s fence=own in_flight person",
        "link=remote; suspend s fence=own",
    ];
    const ACTS: [&str; 34] = [
        "correct s version=now body=right",
        "correct s version=now body=right",
        "correct s version=now body=*5000 terms=large",
        "correct s version=now body=other refusal",
        "correct s version=now body=again request=same",
        "correct s version=other",
        "correct t version=now",
        "correct a version=now",
        "claim a steps runner=worker supports=calls,later; claim s of=a on_failure=hold",
        "claim a steps runner=worker supports=calls,later; claim s of=a on_failure=hold; suspend a fence=own",
        "suspend a fence=own in_flight ending=keep",
        "suspend a fence=own in_flight ending=hold",
        "complete a fence=own",
        "complete s fence=own",
        "claim r of=a on_failure=retry result",
        "claim r of=a on_failure=retry",
        "claim a steps runner=worker supports=calls,later; claim s of=a on_failure=hold; claim r of=a on_failure=retry; \
         suspend r fence=own; suspend a fence=own",
        "claim a steps runner=worker supports=calls,later; claim s of=a on_failure=hold; claim r of=a on_failure=retry; \
         suspend a fence=own; correct s version=now body=read",
        "complete r fence=own",
        "complete r fence=before",
        "resolve r version=now verdict=no_effect",
        "claim t of=a on_failure=hold",
        "claim t of=a on_failure=hold; release t fence=own evidence=log",
        "claim u of=a on_failure=resend resend_for=1h; complete u fence=own",
        "claim w of=a on_failure=retry optional; suspend w fence=own",
        "resolve t version=now verdict=no_effect",
        "resolve t version=now verdict=completed",
        "resolve a version=now verdict=completed",
        "stop a",
        "continue a",
        "restored kept=0s; end-doubt",
        "trust-calls",
        "restored moved; end-doubt",
        "policy outcome_bytes_max=100",
    ];
    (any::<[u8; 4]>(), prop::collection::vec(any::<[u8; 2]>(), 1..16)).prop_map(|([before, step, end, by], seeds)| {
        let start = format!(
            "raise level={FEATURE_LEVEL}; policy effect_ms_max=1s; claim a steps runner=caller supports=calls,later; {}; \
             claim s of=a {}; {} a fence=own; resolve s version=now verdict=completed {} at=2s",
            pick(before, &BEFORE),
            pick(step, &STEPS),
            pick(end, &["suspend", "suspend", "renew"]),
            pick(by, &["", "", "", "body=*5000", "refusal", "services=*", "receipt=own"]),
        );
        let (mut lines, mut now) = (start.split(';').map(Line::parse).collect::<Vec<_>>(), 2);
        for [act, wait] in seeds {
            now += [0, 1, 5, 40][usize::from(wait % 4)];
            lines.extend(pick(act, &ACTS).split(';').map(|line| Line::parse(&format!("{line} at={now}s"))));
        }
        lines
    })
}

/// A request that is open in a backup, and what is done with it during and after the quarantine.
fn restores() -> impl Strategy<Value = Vec<Line>> {
    (level(6), any::<[u8; 5]>(), prop::collection::vec(any::<u8>(), 1..12)).prop_map(
        |(level, [names, how, phase, step, end], seeds)| {
            let names = pick(names, &["", "names=a,content window=10m", "names=a,old/a renamed"]);
            let method = [
                "on_failure=resend resend_for=1h",
                "on_failure=receipt",
                "on_failure=retry",
                "",
                "steps",
                "steps",
                "steps keep=cart runner=caller",
            ];
            let claim = format!("claim a {names} {} {}", pick(how, &method), pick(phase, &["", "", "staged"]));
            let raise = format!("raise level={FEATURE_LEVEL}");
            let later = [
                &claim,
                &claim,
                "end-doubt",
                "end-doubt",
                "restored kept=0s",
                &raise,
                "suspend a fence=own",
                "continue a",
                "claim a fp=none cancel",
                "resolve t version=now verdict=completed",
                "resolve t version=now verdict=no_effect",
                "resolve s version=now verdict=completed",
                "resolve s version=now verdict=no_effect",
                "resolve s version=now verdict=no_effect services=*",
                "resolve a version=now verdict=completed",
                "resolve a version=now verdict=no_effect",
                "resolve a version=now verdict=no_effect services=*",
                "resolve a version=now verdict=no_effect basis=receipt",
            ];
            let mut lines = vec![
                // The service refuses a durable function below level 7.
                format!("raise level={}", if claim.contains("runner") { level.max(7) } else { level }),
                claim.clone(),
                format!("claim s of=a on_failure=resend resend_for=1h {}", pick(step, &["", "optional"])),
                pick(
                    step / 2,
                    &["get t", "get t", "claim t of=a on_failure=hold", "claim t of=a on_failure=hold optional"],
                )
                .to_owned(),
                format!("{} fence=own", pick(end, &["renew a", "suspend a", "complete s"])),
                "restored kept=0s at=1s".to_owned(),
            ];
            lines.extend(seeds.iter().zip(1..).map(|(seed, minute)| format!("{} at={minute}m", pick(*seed, &later))));
            lines.iter().map(|line| Line::parse(line)).collect()
        },
    )
}

/// Lines of any of these kinds.
pub(super) fn any_lines() -> impl Strategy<Value = Vec<Line>> {
    let others = prop_oneof![4 => lines(), 2 => attempts(), 1 => nested_calls(), 1 => later_outcomes()];
    prop_oneof![4 => others.prop_map(|(_, lines)| lines), 1 => restores()]
}

fn failed(mode: &str, told: &[Line], problem: &str) -> TestCaseError {
    let story: Vec<_> = told.iter().map(Line::to_string).collect();
    TestCaseError::fail(format!("{mode}\n{}\n{problem}", story.join("\n")))
}

fn same(got: &str, wanted: &str, mode: &str, told: &[Line]) -> Result<(), TestCaseError> {
    if got == wanted { Ok(()) } else { Err(failed(mode, told, &format!("    swept {wanted}\n    here  {got}"))) }
}

/// One line after the other. Returns each answer, and then its record with its history.
fn told_in_full(lines: &[Line], sweeps: Sweeps) -> Result<Vec<[String; 2]>, TestCaseError> {
    let mut world = World::new(sweeps, None);
    let mut answers = Vec::new();
    for (index, line) in lines.iter().enumerate() {
        let run = panic::AssertUnwindSafe(|| {
            let answer = world.run(line);
            let of =
                |verb| Line::parse(&format!("{verb} {} tenant={} op={}", line.key(), line.tenant(), line.operation()));
            let reads = ["get", "history"].into_iter().filter(|_| line.is_record_command());
            [answer, reads.map(|verb| world.run(&of(verb))).collect()]
        });
        answers.push(panic::catch_unwind(run).map_err(|problem| {
            failed(
                &format!("{sweeps:?}"),
                &lines[..=index],
                problem.downcast_ref::<String>().map_or("", String::as_str),
            )
        })?);
    }
    world.end();
    Ok(answers)
}

/// Commands of one moment on different records share an entry; the state is read back from its dump half way.
fn told_in_entries(lines: &[Line], wanted: &[[String; 2]]) -> Result<(), TestCaseError> {
    let limits = Line::parse("limits swept_per_entry_max=1");
    let mut world = World::new(Sweeps::AsTold, Some(&limits));
    let steps: Vec<_> = lines.iter().filter(|line| line.value("of").is_some()).map(Line::key).collect();
    let mut from = 0;
    while from < lines.len() {
        if from > lines.len() / 2 {
            world.restart_from_dump();
        }
        let mut to = from + 1;
        while to < lines.len() && to - from < 4 && shares(&lines[from..to], &lines[to], &steps) {
            to += 1;
        }
        let got = world.run_entry(&lines[from..to]);
        for (offset, got) in got.iter().enumerate() {
            same(got, &wanted[from + offset][0], "in entries", &lines[..=from + offset])?;
        }
        from = to;
    }
    world.end();
    Ok(())
}

fn shares(entry: &[Line], line: &Line, steps: &[&str]) -> bool {
    let record = |line: &Line| (line.tenant().to_owned(), line.operation().to_owned(), line.key().to_owned());
    let command = |line: &Line| is_command(line) && line.is_record_command();
    command(line)
        && line.value("of").is_none()
        // An investigation's answer is shown with its outlook, which is read from the steps after the whole entry.
        && !entry.iter().any(|before| before.verb == "investigate")
        // A step's command changes its request, whose version a later line would have read too early.
        && !entry.iter().any(|before| command(before) && steps.contains(&before.key()))
        && entry
            .iter()
            .all(|before| command(before) && before.value("at") == line.value("at") && record(before) != record(line))
}

#[test]
fn an_investigation_is_compared_before_its_step_completes() {
    let story = "raise level=7; claim a steps lease=1s at=0ms; claim s of=a lease=1s on_failure=hold at=0ms; tick at=1s; \
         investigate a by=ana services=* at=1s; complete s fence=own at=1s";
    let lines: Vec<_> = story.split(';').map(Line::parse).collect();
    told_in_entries(&lines, &told_in_full(&lines, Sweeps::Eagerly).unwrap()).unwrap();
}

#[test]
fn another_request_for_a_barred_key_depends_on_the_sweep_only_below_level_7() {
    for (level, unswept) in [(6, "conflict"), (7, "expired")] {
        let story = format!(
            "raise level={level}; policy replay_s=5s evidence_s=10s; claim a steps fp=b lease=1s at=0s; restored at=0s; \
             claim a fp=none cancel at=1s; complete a fence=own at=1s; claim a at=7s"
        );
        let lines: Vec<_> = story.split(';').map(Line::parse).collect();
        for (sweeps, wanted) in [(Sweeps::Eagerly, "expired"), (Sweeps::Never, unswept)] {
            let answers = told_in_full(&lines, sweeps).unwrap();
            assert!(answers[lines.len() - 1][0].starts_with(wanted), "level {level}, {sweeps:?}: {answers:?}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: std::env::var("PROPTEST_CASES").ok().and_then(|cases| cases.parse().ok()).unwrap_or(CASES),
        failure_persistence: None,
        max_shrink_iters: 3000,
        ..ProptestConfig::default()
    })]

    #[test]
    fn the_core_answers_as_the_contract_does((depends_on_sweep, lines) in prop_oneof![2 => lines(), 1 => attempts(), 1 => nested_calls(), 1 => later_outcomes()]) {
        let wanted = told_in_full(&lines, Sweeps::Eagerly)?;
        if !depends_on_sweep {
            for (index, (got, wanted)) in told_in_full(&lines, Sweeps::Never)?.iter().zip(&wanted).enumerate() {
                same(&got.join(" "), &wanted.join(" "), "never swept", &lines[..=index])?;
            }
            told_in_entries(&lines, &wanted)?;
        }
    }

    #[test]
    fn calls_inside_calls_are_answered_as_in_the_model((_, lines) in nested_calls()) {
        told_in_full(&lines, Sweeps::Eagerly)?;
    }

    #[test]
    fn what_an_open_call_needs_is_kept_as_in_the_model(lines in outlived_windows()) {
        prop_assert_eq!(told_in_full(&lines, Sweeps::Eagerly)?, told_in_full(&lines, Sweeps::Never)?);
    }

    #[test]
    fn checks_and_waits_are_answered_as_in_the_model((_, lines) in later_outcomes()) {
        told_in_full(&lines, Sweeps::Eagerly)?;
    }

    #[test]
    fn items_are_answered_as_in_the_model(lines in items()) {
        prop_assert_eq!(told_in_full(&lines, Sweeps::Eagerly)?, told_in_full(&lines, Sweeps::Never)?);
    }

    #[test]
    fn corrections_are_answered_as_in_the_model(lines in corrections()) {
        told_in_full(&lines, Sweeps::Eagerly)?;
    }

    #[test]
    fn replays_are_answered_as_in_the_model(lines in replays()) {
        told_in_full(&lines, Sweeps::Eagerly)?;
    }

    #[test]
    fn trusted_calls_are_answered_as_in_the_model(lines in trusted_calls()) {
        told_in_full(&lines, Sweeps::Eagerly)?;
    }

    #[test]
    fn a_restored_request_is_answered_as_in_the_model(lines in restores()) {
        told_in_full(&lines, Sweeps::Eagerly)?;
    }
}
