//! The test harness that runs scenario lines on the state machine. After every line it checks that the entry survives
//! the codec, a replica that applies the decoded bytes has the same state (R10), the state's invariants hold (R8, R12),
//! neither time nor position has decreased (R11), and the reference model agrees.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use semel_core::id::{ClusterId, Fence, KeyedHash, Position, Tenant, Time, Uuid};
use sha2::{Digest, Sha256};

use super::{answer, compare, line::Line};
use crate::{
    codec::{
        self, Entry, Logged,
        flat::{CallOptions, EachClaim, FlatOptions},
    },
    data::{
        self, Answer, Applied, Basis, Blob, Cancellation, Claim, ClaimAnswer, Command, Deed, ExpiredClaims,
        FeatureRaised, Fingerprints, Forget, Identities, Identity, Init, Investigate, KeyedDigest, LapseRule, Leads,
        Limits, LostReport, LowEntropyKeys, Name, NameOwner, NodeRetired, Noted, OnFailure, OutcomeDetails, Oversize,
        OwnerAction, OwnerCommand, OwnerOption, Patch, Policy, PolicyPatch, PolicySet, ProposedOutcome, ProposedPoint,
        QuarantineEnded, Reconciler, RecordRef, RecoveryPatch, Request, Resolve, ResolverOptions, Restored, Sealed,
        SearchTerm, StepOf, TenantOpened, Token, Verdict, Wrapped, WritesEnded,
    },
    driver::{MemoryState, apply, check},
    model::Model,
    rules::{
        State,
        index::{queue, search},
        key::read,
        restore,
    },
};

/// Cluster time at the start of a scenario, ms: far enough from zero to count back from.
pub(crate) const START_MS: u64 = 1_767_225_600_000;

/// How a world sweeps: what is answered must not depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sweeps {
    /// By its entries alone, with the limit of the scenario.
    AsTold,
    /// Never: every reading is derived.
    Never,
    /// Everything that is due is written down before each line.
    Eagerly,
}

/// A state with its replica and the names that a scenario knows things by.
pub(crate) struct World {
    pub state: MemoryState,
    replica: MemoryState,
    /// None once its answers may differ: it takes reservations to be swept in time.
    model: Option<Model>,
    sweeps: Sweeps,
    /// Positions of the record commands, in order: what a scenario counts by.
    commands: Vec<Position>,
    /// Positions of the grants of each record.
    own: BTreeMap<RecordRef, Vec<Position>>,
    /// Each head as it was when its encoding was last checked.
    checked: BTreeMap<RecordRef, Arc<data::Head>>,
    pub names: Names,
    /// The encoded entries.
    pub log: Vec<bytes::Bytes>,
    told: usize,
}

/// Hashes back to the words of the scenario.
#[derive(Default)]
pub(crate) struct Names {
    pub keys: BTreeMap<KeyedHash, String>,
    pub attempts: BTreeMap<Uuid, String>,
}

impl World {
    /// A formed cluster; `limits` changes some of the numbers that apply uses.
    pub(crate) fn new(sweeps: Sweeps, limits: Option<&Line>) -> Self {
        let (state, replica) = (MemoryState::default(), MemoryState::default());
        let mut model = Model::default();
        model.is_always_swept = sweeps == Sweeps::Eagerly;
        let mut world = Self {
            state,
            replica,
            model: Some(model),
            sweeps,
            commands: Vec::new(),
            own: BTreeMap::new(),
            checked: BTreeMap::new(),
            names: Names::default(),
            log: Vec::new(),
            told: 0,
        };
        let mut numbers = Limits::default();
        if let Some(line) = limits {
            set_limits(&mut numbers, line);
        }
        if sweeps == Sweeps::Never {
            numbers.swept_per_entry_max = 0;
        }
        let init = Init {
            lineage_id: Default::default(),
            cluster_id: Default::default(),
            cluster_name: "scenario".into(),
            downstream_secret: wrapped(),
            feature_level: 1,
            limits: numbers,
            policy: Policy::default(),
            first_token: Some(token()),
        };
        world.entry(world.time(0), vec![Logged::from(Command::Init(&init))]);
        world
    }

    /// Raises the feature level. Unlike a line, this opens no tenant.
    pub(crate) fn raise(&mut self, level: u32) {
        self.entry(self.state.globals().time, vec![Logged::from(Command::FeatureRaised(&FeatureRaised { level }))]);
    }

    /// A time of the scenario as cluster time.
    pub(crate) fn time(&self, ms: i64) -> Time {
        Time(START_MS.checked_add_signed(ms).expect("scenarios stay near their start"))
    }

    /// The number of the record command at a position, as scenarios count.
    pub(crate) fn label(&self, position: Position) -> String {
        match self.commands.iter().position(|command| *command == position) {
            Some(index) => (index + 1).to_string(),
            // A number that no command had when it was named.
            None => (u64::MAX - position.0).to_string(),
        }
    }

    /// A fence or version: a number, `own` (the last grant of this key), `before` (the one before that), `now` (the
    /// record's version), `lost` (one from the last gap) or `other` (none of these).
    fn position(&self, line: &Line, name: &str) -> Option<Position> {
        let grant = |back| self.own.get(&reference(line, line.key()))?.iter().rev().nth(back).copied();
        match line.value(name)? {
            "own" => return Some(grant(0).unwrap_or(Position(1))),
            "before" => return Some(grant(1).unwrap_or(Position(1))),
            "now" => {
                let head = self.state.load(&reference(line, line.key()));
                return Some(head.map_or(Position(1), |head| head.version));
            }
            "lost" => return Some(Position(self.state.globals().fence_floor.0.saturating_sub(1))),
            "other" => return Some(Position(1)),
            "none" => return Some(Position(0)),
            _ => {}
        }
        let number = line.number(name)?;
        let known = usize::try_from(number).ok().and_then(|number| self.commands.get(number.checked_sub(1)?));
        // A number that no command has yet: above everything that was granted.
        Some(known.copied().unwrap_or(Position(u64::MAX - number)))
    }

    /// Runs one line.
    pub(crate) fn run(&mut self, line: &Line) -> String {
        self.run_entry(std::slice::from_ref(line)).remove(0)
    }

    /// Runs lines that share one entry, each after those before it.
    pub(crate) fn run_entry(&mut self, lines: &[Line]) -> Vec<String> {
        let at = lines[0].ms("at").map_or(self.state.globals().time, |ms| self.time(ms));
        let swept_max = self.state.globals().formed.as_ref().map(|formed| formed.limits.swept_per_entry_max);
        if swept_max < Some(Limits::default().swept_per_entry_max)
            && lines.iter().any(|line| line.value("names").is_some())
        {
            self.model = None;
        }
        // Nothing sweeps while the cluster is stopped.
        if lines[0].verb != "stopped" {
            self.sweep_eagerly(at);
        }
        lines.iter().for_each(|line| self.open(line));
        if !is_command(&lines[0]) {
            self.entry(at, Vec::new());
            self.check();
            return lines.iter().map(|line| self.read(line)).collect();
        }
        let first = self.commands.len();
        let commands = lines.iter().enumerate().map(|(index, line)| self.logged(line, first + index + 1, at)).collect();
        let applied = self.entry(at, commands);
        self.check();
        for (line, applied) in lines.iter().zip(&applied) {
            if line.is_record_command() {
                self.commands.push(applied.index);
            }
            if let Ok(Answer::Claim(ClaimAnswer::New { head, .. })) = &applied.answer {
                let grants = self.own.entry(reference(line, line.key())).or_default();
                grants.extend(
                    head.grant().map(|grant| grant.granted.position).filter(|fence| grants.last() != Some(fence)),
                );
            }
        }
        applied.iter().map(|applied| answer::of(self, applied)).collect()
    }

    /// With the flag `repeated`, the line's command was lost, and is repeated from the backup. The model has no bars.
    fn logged(&mut self, line: &Line, number: usize, at: Time) -> Logged {
        let all = match line.verb.as_str() {
            "resume-claims" => return Command::ClaimsResumed(&()).into(),
            "unreadable" => vec![data::Revocation::Unknown],
            _ if line.flag("repeated") => {
                crate::rules::restore::revocation::of_command(self.command(line, number).command(), at)
            }
            _ => return self.command(line, number),
        };
        self.model = None;
        Logged::from(Command::RevocationsRepeated(&data::RevocationsRepeated {
            floor: self.state.globals().fence_floor,
            all,
        }))
    }

    fn sweep_eagerly(&mut self, at: Time) {
        if self.sweeps != Sweeps::Eagerly {
            return;
        }
        self.entry(at, Vec::new());
        while !self.state.due(self.state.globals().time, 1).is_empty() {
            self.entry(at, Vec::new());
        }
        self.model.iter().for_each(|model| compare::counters(model, &self.state));
    }

    /// A tenant is opened by the first line that names it.
    fn open(&mut self, line: &Line) {
        let tenant = tenant(line.tenant());
        if line.verb != "open" && self.state.tenant(&tenant).is_none() {
            let opened = TenantOpened { tenant, index_key: wrapped() };
            self.entry(self.state.globals().time, vec![Logged::from(Command::TenantOpened(&opened))]);
        }
    }

    fn entry(&mut self, time: Time, commands: Vec<Logged>) -> Vec<Applied> {
        let entry = Entry { time, commands: commands.into_iter().map(Arc::new).collect() };
        let bytes = codec::encode(&entry);
        let decoded: Entry = codec::decode(&bytes).expect("an encoded entry decodes");
        assert_eq!(decoded, entry);
        for command in &entry.commands {
            assert_eq!(Logged::from(command.command()), **command, "a command survives its conversions");
        }
        let before = (self.state.globals().time, self.state.globals().position);
        self.log.push(bytes);
        let applied = apply(&mut self.state, &entry);
        assert_eq!(apply(&mut self.replica, &decoded), applied, "R10: replicas answer alike");
        let after = (self.state.globals().time, self.state.globals().position);
        assert!(after.0 >= before.0 && after.1 > before.1, "R11: {before:?} then {after:?}");
        assert!(self.state == self.replica, "R10: replicas hold the same");
        self.model.iter_mut().for_each(|model| compare::entry(model, &self.state, &entry, &applied));
        applied
    }

    /// The whole state passes its check (R8, R12).
    fn check(&mut self) {
        if let Err(error) = check::check(self.state.dump()) {
            panic!("{error}");
        }
        for (record, head) in self.state.heads_after(None, usize::MAX) {
            if self.checked.insert(record, head.clone()).as_ref() == Some(&head) {
                continue;
            }

            assert_eq!(codec::decode(&codec::encode(&head)).ok(), Some(head), "a head survives its encoding");
        }
    }

    /// Replicas have byte-equal dumps (R10): at the end, for in between their parts are compared.
    pub(crate) fn end(&self) {
        assert!(self.state.dump() == self.replica.dump(), "R10: replicas have equal dumps");
    }

    /// Puts a state that was read back from the dump in the place of this one.
    pub(crate) fn restart_from_dump(&mut self) {
        let dump = self.state.dump();
        self.state = MemoryState::load(&dump).expect("a dump reads back");
        assert!(self.state.dump() == dump, "a state that was read back has the same dump");
        // What was told before is not told again by a state that was read back.
        self.replica.events.clear();
        self.told = 0;
    }

    fn read(&mut self, line: &Line) -> String {
        let now = self.state.globals().time;
        let record = || reference(line, line.key());
        match line.verb.as_str() {
            "tick" => "ok".to_owned(),
            "get" => answer::view(self, read::head(&self.state, &record(), now).as_deref(), &record(), now),
            "find" => {
                let entries = self.state.heads_after(None, usize::MAX);
                let entries = entries.iter().filter(|(at, _)| at.operation == search::INDEX);
                let entries = entries.filter(|(at, _)| search::term_of(at) == term(line.key()));
                let found = entries.flat_map(|(at, head)| search::found(&self.state, at, head, now));
                let mut keys: Vec<_> = found.map(|(record, _)| self.names.keys[&record.record].clone()).collect();
                keys.sort();
                format!("found keys={}", if keys.is_empty() { "none".to_owned() } else { keys.join(",") })
            }
            "index" => {
                let heads = self.state.heads_after(None, usize::MAX);
                format!("index entries={}", heads.iter().filter(|(at, _)| at.operation == search::INDEX).count())
            }
            "due" => answer::due(self, &record(), now),
            "call" => answer::call(self, &record(), now),
            "steps" => answer::steps(self, &record()),
            "history" => answer::history(self, &record(), now),
            "counters" => {
                let operation = line.value("op").map(|_| operation(line));
                let counters = self.state.counters(&tenant(line.tenant()), operation);
                format!(
                    "counters records={} in_progress={} indeterminate={} waiting={}",
                    counters.records,
                    counters.in_progress,
                    counters.indeterminate,
                    queue::waiting_calls(&self.state, &tenant(line.tenant()))
                )
            }
            "audit" => answer::audit(self, (!line.flag("cluster")).then(|| tenant(line.tenant())).as_ref()),
            "list" => answer::list(self, line.key()),
            "events" => {
                let events = answer::events(self, self.told);
                self.told = self.state.events.len();
                events
            }
            verb => panic!("unknown verb {verb}"),
        }
    }

    pub(super) fn command(&mut self, line: &Line, number: usize) -> Logged {
        match line.verb.as_str() {
            "claim" => Logged::from(self.claim(line, number)),
            "investigate" => {
                let investigate = Investigate {
                    record: self.record(line),
                    lease_ms: line.length_ms("lease"),
                    version: self.position(line, "version"),
                    by: reconciler(line),
                };
                Logged::from(Command::Investigate(Cow::Owned(investigate), resolver(line)))
            }
            "resolve" => Logged::from(Command::Resolve(
                Cow::Owned(self.resolve(line, number)),
                resolver(line),
                self.details(line),
            )),
            "correct" => {
                let resolve = self.resolve(&Line::parse(&format!("{line} verdict=completed")), number);
                Logged::from(Command::Correct(Cow::Owned(resolve), self.details(line).unwrap_or_default()))
            }
            verb if let Some(steering) = data::Steering::parse(verb) => {
                let version = line.value("version").unwrap_or("none");
                let line = Line::parse(&format!("{line} version={version} verdict=unknown check_at=0s"));
                Logged::from(Command::Steer(Cow::Owned(self.resolve(&line, number)), steering))
            }
            "wake" => Logged::from(Command::Wake(&self.record(line))),
            "forget" => Logged::from(Command::Forget(&Forget {
                record: self.record(line),
                actor: actor(line),
                reason: line.value("reason").map(sealed),
            })),
            "policy" => Logged::from(self.policy(line)),
            "restored" => {
                let gap = self.state.globals().formed.as_ref().expect("formed").limits.restore_position_gap;
                let least = self.state.globals().position.0 + 2 + gap;
                let restored = Restored {
                    cluster_id: ClusterId([u8::from(line.flag("new_cluster")); 16]),
                    first_position: Position(least - u64::from(line.flag("low"))),
                    gap_end: line.ms("gap_end").map(|ms| self.time(ms)),
                    actor: actor(line),
                };
                if line.flag("moved") {
                    return Command::Moved(Cow::Owned(restored), None).into();
                }
                Logged::from(restore::command(self.state.globals(), restored, line.ms("kept").map(|ms| self.time(ms))))
            }
            "end-doubt" => Logged::from(Command::QuarantineEnded(&QuarantineEnded { actor: actor(line) })),
            "retire" => {
                let node_id = line.number("node").expect("a node's id");
                Logged::from(Command::NodeRetired(&NodeRetired { node_id }))
            }
            "raise" => {
                let level = line.number("level").and_then(|level| u32::try_from(level).ok());
                Logged::from(Command::FeatureRaised(&FeatureRaised { level: level.expect("a level") }))
            }
            "note" => Logged::from(Command::Noted(&Noted {
                deed: Deed::parse(line.value("deed").expect("a deed")).expect("a deed that there is"),
                actor: actor(line),
                detail: sealed("{}"),
            })),
            verb @ ("trust-receipts" | "all-recorded") => {
                let noted = Cow::Owned(Noted { deed: Deed::BackupMade, actor: actor(line), detail: sealed("{}") });
                let statement = if verb == "all-recorded" { Command::AllRecorded } else { Command::ReceiptsTrusted };
                Logged::from(statement(noted))
            }
            "trust-calls" => {
                Command::CallsTrusted(&data::CallsTrusted { actor: actor(line), detail: sealed("{}") }).into()
            }
            "clocks" => {
                let leads =
                    Leads { least_ms: line.ms("least").expect("a lead"), most_ms: line.ms("most").expect("a lead") };
                Logged::from(Command::ClocksRead(leads))
            }
            "stopped" => {
                Command::ClusterStopped(&data::ClusterStopped { ms: line.ms("for").expect("a length").unsigned_abs() })
                    .into()
            }
            "end-writes" => Logged::from(Command::WritesEnded(&WritesEnded { actor: actor(line) })),
            "open" => Logged::from(Command::TenantOpened(&TenantOpened {
                tenant: tenant(line.tenant()),
                index_key: wrapped(),
            })),
            _ => {
                let owner = OwnerCommand {
                    record: self.record(line),
                    fence: Fence(self.position(line, "fence").expect("an owner's command names a fence").0),
                    action: owner_action(line),
                    actor: actor(line),
                };
                Logged::from(Command::Owner(Cow::Owned(owner), self.owner_option(line)))
            }
        }
    }

    fn owner_option(&self, line: &Line) -> Option<OwnerOption> {
        let later = line.length_ms("later").map(|ms| data::Delay { ms, is_wait: true });
        if let Some(steps) = line.value("reached") {
            Some(OwnerOption::Reached(steps.split(',').map(|step| Name::of(&reference(line, step))).collect()))
        } else if let Some(word) = line.value("ending") {
            let ending = data::CallEnding::parse(word).expect("keep, hand_over, hold or wait");
            Some(OwnerOption::CallEnded(ending, line.value("data").map(sealed)))
        } else if let Some(delay) = later.or(line.length_ms("pause").map(|ms| data::Delay { ms, is_wait: false })) {
            Some(OwnerOption::Delayed(delay, line.flag("ended")))
        } else if line.flag("person") {
            Some(OwnerOption::NeedsPerson)
        } else if line.flag("checked") {
            Some(OwnerOption::Checked(line.flag("refusal")))
        } else {
            line.flag("ended").then_some(OwnerOption::Ended).or(self.details(line).map(OwnerOption::Details))
        }
    }

    fn details(&self, line: &Line) -> Option<OutcomeDetails> {
        let details = OutcomeDetails {
            search: terms(line),
            wakes: wakes(line),
            labels: line.value("labels").map(sealed),
            receipt: self.position(line, "receipt").map(|at| Fence(at.0)),
            is_refusal: line.flag("refusal"),
        };
        (details != OutcomeDetails::default()).then_some(details)
    }

    fn record(&mut self, line: &Line) -> RecordRef {
        let record = reference(line, line.key());
        self.names.keys.insert(record.record, line.key().to_owned());
        record
    }

    fn claim(&mut self, line: &Line, number: usize) -> Command<'static> {
        let id = line.value("id").map_or_else(|| format!("drawn-{number}"), str::to_owned);
        self.names.attempts.insert(uuid(&id), id.clone());
        let after = line.value("after").map(|step| (step, step)).or(line.value("after_read").zip(line.value("of")));
        let flat = FlatOptions {
            on_failure: line
                .value("on_failure")
                .map(on_failure)
                .or((line.flag("steps") || line.flag("each") || line.value("link").is_some())
                    .then_some(OnFailure::Retry)),
            has_steps: line.flag("steps"),
            step_of: line.value("of").map(|request| self.step_of(line, request)),
            resend_for_s: line.length_s("resend_for"),
            service: line.value("service").map(str::to_owned),
            request: line.value("keep").map(sealed),
            never_retake: line.flag("never_retake"),
            identities: identities(line),
            created_at: line.ms("created").map(|ms| self.time(ms)),
            search: terms(line),
            wakes: wakes(line),
            runner: line.value("runner").map(|word| data::Runner::parse(word).expect("caller or worker")),
            after: after.map(|(step, owner)| {
                let fence = self.own.get(&reference(line, owner)).and_then(|grants| grants.last());
                (Name::of(&reference(line, step)), Fence(fence.map_or(0, |at| at.0)))
            }),
            result: line.flag("result").then(|| outcome(line).into()),
            later_ms: line.length_ms("later"),
            call: call_options(line),
            each: match line.value("item_of").map(|step| self.step_of(line, step)) {
                Some(step) => Some(match line.value("limit") {
                    Some(limit) => EachClaim::Item(step.request, step.fence, limit.parse().expect("a number")),
                    None => EachClaim::StagedItem(step.request, step.fence),
                }),
                None => line.flag("each").then_some(EachClaim::Step),
            },
        };
        let claim = Claim {
            record: self.record(line),
            id: sealed(&format!("{} {} {}", line.tenant(), line.operation(), line.key())),
            fingerprints: fingerprints(line.value("fp").unwrap_or("a")),
            attempt_id: uuid(&id),
            lease_ms: line.length_ms("lease"),
            staged: line.flag("staged"),
            on_lapse: line.value("on_lapse").map(|word| LapseRule::parse(word).expect("hold or retake")),
            first_sent_at: line.ms("first_sent").map(|ms| self.time(ms)),
            labels: line.value("labels").map(sealed),
            replay_s: line.length_s("replay"),
            evidence_s: line.length_s("evidence"),
            not_after: line.ms("not_after").map(|ms| self.time(ms)),
            actor: actor(line),
        };
        let (options, kind) = flat.clone().parse();
        assert_eq!(FlatOptions::new(options.clone(), kind.clone()), flat, "the line mixes two kinds of claim");
        let request = Request::new(claim, options, kind);
        if let Some(fence) = self.position(line, "report") {
            let lost =
                line.value("of").filter(|_| data::Feature::LateEvidence.is_on(self.state.globals())).map(|key| {
                    let record = reference(line, key);
                    self.names.keys.insert(record.record, key.to_owned());
                    let id = sealed(&format!("{} {} {key}", line.tenant(), line.operation()));
                    Claim { record, id, ..(*request.claim).clone() }
                });
            let report = LostReport {
                fence: Fence(fence.0),
                outcome: outcome(line),
                is_refusal: line.flag("refusal"),
                request: lost,
            };
            Command::LateReport(request, report.into())
        } else if line.flag("cancel") {
            Command::Cancel(request, Cancellation { actor: actor(line), evidence: sealed("cancelled") }.into())
        } else {
            Command::Claim(request)
        }
    }

    /// The request of a step. `fence` is the request's, by default that of its last grant.
    fn step_of(&self, line: &Line, request: &str) -> StepOf {
        let fence = line.value("fence").unwrap_or("own");
        let of = Line::parse(&format!("get {request} tenant={} op={} fence={fence}", line.tenant(), line.operation()));
        let fence = Fence(self.position(&of, "fence").expect("it has a fence").0);
        StepOf { request: Name::of(&reference(line, request)), fence, is_optional: line.flag("optional") }
    }

    fn resolve(&mut self, line: &Line, number: usize) -> Resolve {
        let verdict = match line.value("verdict").expect("a verdict") {
            "completed" => Verdict::Completed(outcome(line)),
            "no_effect" => Verdict::NoEffect(()),
            _ => Verdict::Unknown(self.time(line.ms("check_at").expect("unknown names a time to check again"))),
        };
        Resolve {
            record: self.record(line),
            version: self.position(line, "version").expect("a verdict names a version"),
            verdict,
            by: reconciler(line),
            evidence: sealed(line.value("evidence").unwrap_or("ledger")),
            request_id: uuid(&line.value("request").map_or_else(|| format!("request-{number}"), str::to_owned)),
        }
    }

    fn policy(&self, line: &Line) -> Command<'static> {
        let (mut patch, mut recovery) = Default::default();
        for (name, value) in &line.values {
            self.patch(&mut patch, &mut recovery, line, name, value);
        }
        let operation = line.value("op").map(|_| operation(line));
        let set =
            PolicySet { tenant: tenant(line.tenant()), operation, patch, actor: actor(line), detail: sealed("patch") };
        Command::PolicySet(Cow::Owned(set), recovery)
    }

    fn patch(&self, patch: &mut PolicyPatch, recovery: &mut RecoveryPatch, line: &Line, name: &str, value: &str) {
        fn set<T>(value: &str, parse: impl FnOnce(&str) -> T) -> Patch<T> {
            if value == "none" { Patch::Clear } else { Patch::Set(parse(value)) }
        }
        let length_ms = |_: &str| line.length_ms(name).expect("a length");
        let length_s = |_: &str| line.length_s(name).expect("a length");
        let small = |text: &str| text.parse::<u32>().expect("a number");
        // `now` is what is counted now: a quota can be set to exactly that.
        let counted = self.state.counters(&tenant(line.tenant()), line.value("op").map(|_| operation(line)));
        let quota = |now: u64| {
            move |text: &str| match text.strip_prefix("now") {
                Some(more) => now.checked_add_signed(more.parse().unwrap_or(0)).expect("a quota is no negative number"),
                None => text.parse().expect("a number"),
            }
        };
        match name {
            "lease_ms_default" => patch.lease_ms_default = set(value, length_ms),
            "lease_ms_max" => patch.lease_ms_max = set(value, length_ms),
            "wait_ms_max" => patch.wait_ms_max = set(value, length_ms),
            "effect_ms_max" => patch.effect_ms_max = set(value, length_ms),
            "replay_s" => patch.replay_s = set(value, length_s),
            "evidence_s" => patch.evidence_s = set(value, length_s),
            "replay_s_max" => patch.replay_s_max = set(value, length_s),
            "evidence_s_max" => patch.evidence_s_max = set(value, length_s),
            "outcome_bytes_max" => patch.outcome_bytes_max = set(value, small),
            "checkpoint_bytes_max" => patch.checkpoint_bytes_max = set(value, small),
            "key_bytes_min" => patch.key_bytes_min = set(value, small),
            "claims_per_s" => patch.claims_per_s = set(value, small),
            "on_lapse" => patch.on_lapse = set(value, |word| LapseRule::parse(word).expect("hold or retake")),
            "oversize" => patch.oversize = set(value, |word| Oversize::parse(word).expect("reject or digest_only")),
            "expired_claims" => {
                patch.expired_claims = set(value, |word| ExpiredClaims::parse(word).expect("reject or run_as_new"));
            }
            "low_entropy_keys" => {
                patch.low_entropy_keys = set(value, |word| LowEntropyKeys::parse(word).expect("allow, warn or refuse"));
            }
            "records_max" => patch.records_max = set(value, quota(counted.records)),
            "bytes_max" => patch.bytes_max = set(value, quota(counted.bytes)),
            "indeterminate_max" => patch.indeterminate_max = set(value, quota(counted.indeterminate)),
            "on_failure" => recovery.on_failure = set(value, on_failure),
            "resend_for_s" => recovery.resend_for_s = set(value, length_s),
            "attempts_max" => recovery.attempts_max = set(value, small),
            "key_time" => recovery.key_time = set(value, |word| word == "true"),
            "at" | "tenant" | "op" | "by" => {}
            unknown => panic!("no field {unknown} in a policy"),
        }
    }
}

fn token() -> Token {
    Token {
        id: *b"first-tokn",
        hash: [9; 32],
        tenant: None,
        permissions: 16,
        created_at: Time(START_MS),
        expires_at: Some(Time(START_MS + 1)),
        revoked_at: None,
        created: Position(2),
        scope: sealed("*"),
    }
}

/// Whether a line is proposed, not read.
pub(crate) fn is_command(line: &Line) -> bool {
    const VERBS: [&str; 15] = [
        "stopped",
        "trust-calls",
        "resume-claims",
        "unreadable",
        "all-recorded",
        "clocks",
        "trust-receipts",
        "policy",
        "restored",
        "end-doubt",
        "end-writes",
        "open",
        "retire",
        "raise",
        "note",
    ];
    line.is_record_command() || VERBS.contains(&line.verb.as_str())
}

fn set_limits(limits: &mut Limits, line: &Line) {
    let small = |name: &str| line.number(name).map(|number| u32::try_from(number).expect("a limit fits 32 bits"));
    let set = |field: &mut u32, name| *field = small(name).unwrap_or(*field);
    set(&mut limits.swept_per_entry_max, "swept_per_entry_max");
    set(&mut limits.inline_body_bytes_max, "inline_body_bytes_max");
    set(&mut limits.tenants_max, "tenants_max");
    set(&mut limits.policies_per_tenant_max, "policies_per_tenant_max");
    let tiny = |name, or: u8| small(name).map_or(or, |number| u8::try_from(number).expect("a limit fits 8 bits"));
    limits.history_rows_max = tiny("history_rows_max", limits.history_rows_max);
    limits.resolves_kept = tiny("resolves_kept", limits.resolves_kept);
    limits.audit_s = line.length_s("audit_s").unwrap_or(limits.audit_s);
    limits.gap_skew_ms = line.length_ms("gap_skew_ms").unwrap_or(limits.gap_skew_ms);
}

fn owner_action(line: &Line) -> OwnerAction {
    let lease_ms = line.length_ms("lease");
    match line.verb.as_str() {
        "begin" => OwnerAction::Begin(lease_ms),
        "renew" => OwnerAction::Renew(lease_ms),
        "checkpoint" => {
            let text = expanded(line.value("point").unwrap_or("step"));
            let data_bytes = u32::try_from(text.len()).expect("small");
            OwnerAction::Checkpoint(ProposedPoint { sealed: sealed(&text), digest: digest("cp", &text), data_bytes })
        }
        "complete" => OwnerAction::Complete(outcome(line)),
        "release" => OwnerAction::Release(line.value("evidence").map(sealed)),
        "suspend" if line.flag("in_flight") => OwnerAction::SuspendInFlight(line.value("reason").map(sealed)),
        "suspend" => OwnerAction::Suspend(line.value("reason").map(sealed)),
        verb => panic!("unknown verb {verb}"),
    }
}

fn outcome(line: &Line) -> ProposedOutcome {
    let body = expanded(line.value("body").unwrap_or("done"));
    let body_bytes = u32::try_from(body.len()).expect("small");
    ProposedOutcome { meta: sealed("200"), digest: digest("oc", &body), body: sealed(&body), body_bytes }
}

/// `*N` is a text of N bytes.
fn expanded(text: &str) -> String {
    match text.strip_prefix('*') {
        Some(length) => "x".repeat(length.parse().expect("a length")),
        None => text.to_owned(),
    }
}

/// `link=KEY` names an inner call, and `link=remote` one that the store can't see.
fn call_options(line: &Line) -> CallOptions {
    let name = |key| Name::of(&reference(line, key));
    let supports = |word| line.value("supports").is_some_and(|words| words.contains(word));
    let origin = |text| data::Origin { sealed: sealed(text), has_context: line.value("context").is_some() };
    let link =
        |call| data::Link { call: (call != "remote").then(|| name(call)), inside: line.value("inside").map(name) };
    CallOptions {
        supports: data::Supports {
            calls: supports("calls"),
            context: supports("context") || line.value("context").is_some(),
            later: supports("later"),
        },
        origin: line.value("context").or(line.value("trace")).map(origin).map(Box::new),
        promises: line.flag("promise"),
        link: line.value("link").map(link).map(Box::new),
        settles_after_ms: line.length_ms("settles_after"),
        is_refusal: line.flag("result") && line.flag("refusal"),
    }
}

fn reconciler(line: &Line) -> Reconciler {
    let by = line.value("by").unwrap_or("ops");
    Reconciler { actor: sealed(by), digest: digest("by", by) }
}

fn resolver(line: &Line) -> ResolverOptions {
    ResolverOptions {
        services: line.value("services").into_iter().flat_map(|list| list.split(',')).map(str::to_owned).collect(),
        resend: line.flag("resend"),
        basis: line.value("basis").map(|word| Basis::parse(word).expect("receipt or adopted_receipt")),
    }
}

fn on_failure(word: &str) -> OnFailure {
    OnFailure::parse(word).expect("hold, resend, retry or receipt")
}

fn actor(line: &Line) -> Sealed {
    sealed(line.value("by").unwrap_or("caller"))
}

fn sealed(text: &str) -> Sealed {
    Sealed::plain(text.as_bytes().to_vec())
}

/// `a` is a digest under scheme 1; `2:b,3:c` names schemes.
fn fingerprints(text: &str) -> Fingerprints {
    let pairs = text.split(',').map(|pair| pair.split_once(':').unwrap_or(("1", pair)));
    let keyed = pairs.map(|(scheme, name)| (scheme.parse().expect("a scheme"), digest("fp", name))).collect();
    Fingerprints { keyed, sealed: sealed(text) }
}

fn term(text: &str) -> SearchTerm {
    *hash(text).0.first_chunk().expect("10 of 16 bytes")
}

/// `terms=a,b` lists what finds the record.
fn terms(line: &Line) -> Vec<SearchTerm> {
    line.value("terms").into_iter().flat_map(|texts| texts.split(',')).map(term).collect()
}

fn wakes(line: &Line) -> Vec<SearchTerm> {
    line.value("wakes").into_iter().flat_map(|texts| texts.split(',')).map(term).collect()
}

/// `names=new,old` lists keys, each of the line's operation or as `OPERATION/KEY`. The other settings apply to all but the
/// first, `former_fp` to the last, and `readable`, `hashed` and `rehashed` to the key that each names.
fn identities(line: &Line) -> Identities {
    let identity = |(place, key): (usize, &str)| Identity {
        fingerprints: line
            .value("former_fp")
            .filter(|_| line.value("names").is_some_and(|keys| keys.ends_with(key)))
            .map_or_else(Vec::new, |text| fingerprints(text).keyed),
        reserve: place == 0 || !(line.flag("unreserved") || line.value("rehashed") == Some(key)),
        shared: place > 0 && line.flag("shared"),
        window_s: line.length_s("window").filter(|_| place > 0),
        owner: match line.value("user").filter(|_| place > 0) {
            _ if line.value("readable") == Some(key) => NameOwner::Readable,
            _ if line.value("hashed") == Some(key) => NameOwner::Hashed,
            _ if line.value("rehashed") == Some(key) => NameOwner::Rehashed,
            Some(user) => NameOwner::User(*hash(user).0.first_chunk().expect("8 of 16 bytes")),
            None => NameOwner::Named,
        },
        is_renamed: place > 0 && line.flag("renamed"),
        ..Identity::current(&reference(line, key))
    };
    Identities {
        all: line.value("names").into_iter().flat_map(|keys| keys.split(',')).enumerate().map(identity).collect(),
        within: line.value("within").map(uuid),
        kept_schemes: Vec::from_iter(line.value("kept_scheme").map(|scheme| scheme.parse().expect("a scheme"))),
        read_only: line.flag("read_only"),
    }
}

fn digest(kind: &str, text: &str) -> KeyedDigest {
    Sha256::digest(format!("{kind} {text}")).into()
}

fn hash(text: &str) -> KeyedHash {
    let digest: [u8; 32] = Sha256::digest(text).into();
    KeyedHash(digest[..16].try_into().expect("16 of 32 bytes"))
}

fn uuid(text: &str) -> Uuid {
    Uuid(hash(text).0)
}

pub(crate) fn tenant(name: &str) -> Tenant {
    Tenant::parse(name).expect("scenarios name good tenants")
}

fn operation(line: &Line) -> KeyedHash {
    hash(line.operation())
}

/// The record of a line.
pub(crate) fn reference(line: &Line, key: &str) -> RecordRef {
    let (operation, key) = key.split_once('/').unwrap_or((line.operation(), key));
    let whole = format!("{} {operation} {key}", line.tenant());
    RecordRef { tenant: tenant(line.tenant()), operation: hash(operation), record: hash(&whole) }
}

fn wrapped() -> Wrapped {
    Wrapped { wrapping_id: 0, bytes: Blob(vec![7; 32].into()) }
}
