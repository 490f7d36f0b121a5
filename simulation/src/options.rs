//! The options that a seed selects: sizes, latencies, and a subset of the faults, each with its own rate. This is swarm
//! testing: a fault that is always on hides the bugs that need it off. The options print as one line, so that a run can
//! be repeated with fewer faults.

use std::{collections::BTreeMap, fmt, str::FromStr};

use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};

use crate::fault::FaultKind;

/// Simulated time of the phase with faults, ms.
const DURATION_MS: (u64, u64) = (20_000, 60_000);
/// How many operations the clients do in all.
const OPERATIONS: (u32, u32) = (300, 1_200);
/// How many generated handlers are called beside the recovery workload.
const FUNCTIONS: u16 = 6;
/// How many mailings a third of those runs have.
const MAILINGS: u16 = 3;
/// The round trips of the one seed in sixteen that spans regions, ms.
const WAN_MS: [u64; 3] = [280, 140, 70];
/// The faults that a single node must survive without peers.
const SINGLE_NODE_FAULTS: [FaultKind; 9] = [
    FaultKind::Freeze,
    FaultKind::ClockJump,
    FaultKind::ClockStrobe,
    FaultKind::Crash,
    FaultKind::SlowDisk,
    FaultKind::ClientDeath,
    FaultKind::DuplicateRequest,
    FaultKind::ExpiryBurst,
    FaultKind::HotKey,
];

/// The stops of the whole cluster: a repair, a night, a weekend, and one that needs a confirmation.
const IDLE_HOURS: [u8; 4] = [2, 14, 62, 100];

/// All that a run depends on: the same options are the same run, byte for byte.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Where all randomness comes from.
    pub seed: u64,
    /// Members of the cluster, 1, 3 or 5.
    pub nodes: u8,
    /// Clients at once.
    pub clients: u16,
    /// Keys that all clients fight for.
    pub hot_keys: u16,
    /// Keys that are rarely met.
    pub cold_keys: u16,
    /// Tenants.
    pub tenants: u8,
    /// Reconcilers at once.
    pub reconcilers: u8,
    /// The phase with faults, simulated ms.
    pub duration_ms: u64,
    /// How many operations the clients do in all, at most.
    pub operations: u32,
    /// Least time that a message takes, ms.
    pub latency_min_ms: u64,
    /// Longest time that a message takes, delay spikes apart, ms.
    pub latency_max_ms: u64,
    /// The longest round trip that distance adds between two nodes, ms. 0: they are in one place.
    pub wan_ms: u64,
    /// Whether the recovery workload also sends requests with steps.
    pub checkouts: bool,
    /// Whether cancellations race requests.
    pub cancels: bool,
    /// Whether the shop's people make mistakes, and repeat shipments after a restore.
    pub mistakes: bool,
    /// Whether their mistakes include names that resemble another request's.
    pub lookalikes: bool,
    /// How many generated handlers are called.
    pub functions: u16,
    /// Whether some of them use checks and waits.
    pub later: bool,
    /// Whether the operator states after a restore that the backup's calls stood still, if that is true.
    pub trust_calls: bool,
    /// How many calls have a step with items.
    pub mailings: u16,
    /// For how long the cluster is switched off when the faults end.
    pub idle_hours: u8,
    /// Whether those hours have really passed. Otherwise the clocks are wrong at the start, and are corrected soon after.
    pub idle_is_real: bool,
    /// The faults, with their rates.
    pub faults: BTreeMap<FaultKind, u32>,
}

/// A text that is no options.
#[derive(Debug, thiserror::Error)]
#[error("no options: {part:?} {problem}")]
pub struct NoOptions {
    part: String,
    problem: &'static str,
}

/// The randomness of one purpose of one seed. Purposes do not disturb each other: without one fault, the others stay as
/// they were, which is what makes shrinking work.
pub fn rng(seed: u64, purpose: &str) -> SmallRng {
    // FNV-1a, which is the same in every version of the compiler.
    let name = purpose
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
    SmallRng::seed_from_u64(seed.rotate_left(32) ^ name)
}

impl Options {
    /// What this seed draws.
    pub fn draw(seed: u64) -> Self {
        let rng = &mut rng(seed, "options");
        let latency_min_ms = *[0, 1, 1, 2, 10].choose(rng).expect("not empty");
        let mut options = Self {
            seed,
            nodes: if rng.random_ratio(1, 4) { 5 } else { 3 },
            clients: rng.random_range(2..=12),
            hot_keys: rng.random_range(1..=4),
            cold_keys: rng.random_range(10..=200),
            tenants: rng.random_range(1..=3),
            reconcilers: rng.random_range(1..=3),
            duration_ms: rng.random_range(DURATION_MS.0..=DURATION_MS.1),
            operations: rng.random_range(OPERATIONS.0..=OPERATIONS.1),
            latency_min_ms,
            latency_max_ms: latency_min_ms + rng.random_range(1..=30),
            // From the seed's number, so that nothing else draws differently.
            wan_ms: if seed % 16 == 5 { WAN_MS[(seed / 16 % 3) as usize] } else { 0 },
            checkouts: true,
            cancels: true,
            mistakes: true,
            lookalikes: true,
            functions: 0,
            later: true,
            trust_calls: true,
            mailings: 0,
            idle_hours: 0,
            idle_is_real: true,
            faults: BTreeMap::new(),
        };
        // One run in sixteen is calm: what fails there fails without any fault.
        if rng.random_ratio(1, 16) {
            return options;
        }
        let percent = *[5, 10, 20, 35, 50].choose(rng).expect("not empty");
        for kind in FaultKind::ALL {
            let (from, to) = kind.rates();
            let rate = rng.random_range(from..=to);
            if rng.random_ratio(percent, 100) {
                options.faults.insert(*kind, rate);
            }
        }
        // One seed in sixteen runs a single node, whose clock no quorum can outvote. Half of them step it and half freeze it.
        let steps_only_clock = seed % 32 == 7;
        if seed % 16 == 7 {
            options.nodes = 1;
            options.faults.retain(|kind, _| SINGLE_NODE_FAULTS.contains(kind));
            let kind = if steps_only_clock { FaultKind::ClockJump } else { FaultKind::Freeze };
            options.faults.insert(kind, kind.rates().1);
        }
        // It adds a workload with keys of its own, so it hides no other fault and most runs can have it.
        if !seed.is_multiple_of(4) && !steps_only_clock {
            let (from, to) = FaultKind::HandlerFailure.rates();
            options.faults.insert(FaultKind::HandlerFailure, rng.random_range(from..=to));
            options.functions = FUNCTIONS;
            options.mailings = if seed.is_multiple_of(3) { MAILINGS } else { 0 };
        }
        // Two seeds in sixteen end with a stop, one of them without those workloads.
        if matches!(seed % 16, 4 | 11) {
            (options.idle_hours, options.idle_is_real) =
                (IDLE_HOURS[(seed / 16 % 4) as usize], seed / 64 % 2 == u64::from(seed % 16 == 4));
        }
        options
    }

    /// The rate of a kind, 0 where it is not enabled.
    pub fn rate(&self, kind: FaultKind) -> u32 {
        self.faults.get(&kind).copied().unwrap_or(0)
    }

    /// Whether a kind is enabled.
    pub fn has(&self, kind: FaultKind) -> bool {
        self.rate(kind) > 0
    }

    /// Whether at most one node's clock is wrong at a time, which the recovery workload assumes.
    pub fn keeps_right_clocks(&self) -> bool {
        self.has(FaultKind::HandlerFailure) || self.functions > 0 || self.mailings > 0
    }

    /// The replay window of outcomes that must outlast the run, if its stop may be longer than the default one, s.
    pub fn lasting_replay_s(&self) -> Option<u32> {
        (self.idle_hours > 0).then(|| (u32::from(self.idle_hours) + 48) * 3_600)
    }

    /// The randomness of one purpose of this run.
    pub fn rng(&self, purpose: &str) -> SmallRng {
        rng(self.seed, purpose)
    }
}

impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults: Vec<String> = self.faults.iter().map(|(kind, rate)| format!("{kind}:{rate}")).collect();
        write!(
            f,
            "seed={} nodes={} clients={} hot_keys={} cold_keys={} tenants={} reconcilers={} duration_ms={} \
             operations={} latency_ms={}-{} wan_ms={} checkouts={} cancels={} mistakes={} lookalikes={} \
             functions={} later={} trust_calls={} mailings={} idle_hours={} idle_is_real={} faults={}",
            self.seed,
            self.nodes,
            self.clients,
            self.hot_keys,
            self.cold_keys,
            self.tenants,
            self.reconcilers,
            self.duration_ms,
            self.operations,
            self.latency_min_ms,
            self.latency_max_ms,
            self.wan_ms,
            u8::from(self.checkouts),
            u8::from(self.cancels),
            u8::from(self.mistakes),
            u8::from(self.lookalikes),
            self.functions,
            u8::from(self.later),
            u8::from(self.trust_calls),
            self.mailings,
            self.idle_hours,
            u8::from(self.idle_is_real),
            if faults.is_empty() { "none".to_owned() } else { faults.join(",") },
        )
    }
}

/// Words in any order; what is not named is as the seed draws it.
impl FromStr for Options {
    type Err = NoOptions;

    fn from_str(text: &str) -> Result<Self, NoOptions> {
        let wrong = |part: &str, problem| NoOptions { part: part.to_owned(), problem };
        let pairs: Vec<(&str, &str)> = text
            .split_whitespace()
            .map(|part| part.split_once('=').ok_or_else(|| wrong(part, "is not NAME=VALUE")))
            .collect::<Result<_, _>>()?;
        let seed = pairs.iter().find(|(name, _)| *name == "seed").ok_or_else(|| wrong(text, "names no seed"))?.1;
        let mut options = Options::draw(number(seed)?);
        for (name, value) in pairs {
            match name {
                "seed" => {}
                "nodes" => options.nodes = number(value)?,
                "clients" => options.clients = number(value)?,
                "hot_keys" => options.hot_keys = number(value)?,
                "cold_keys" => options.cold_keys = number(value)?,
                "tenants" => options.tenants = number(value)?,
                "reconcilers" => options.reconcilers = number(value)?,
                "duration_ms" => options.duration_ms = number(value)?,
                "operations" => options.operations = number(value)?,
                "latency_ms" => {
                    let (min, max) = value.split_once('-').ok_or_else(|| wrong(value, "is not MIN-MAX"))?;
                    (options.latency_min_ms, options.latency_max_ms) = (number(min)?, number(max)?);
                }
                "wan_ms" => options.wan_ms = number(value)?,
                "mistakes" => options.mistakes = number::<u8>(value)? != 0,
                "lookalikes" => options.lookalikes = number::<u8>(value)? != 0,
                "functions" => options.functions = number(value)?,
                "later" => options.later = number::<u8>(value)? != 0,
                "trust_calls" => options.trust_calls = number::<u8>(value)? != 0,
                "mailings" => options.mailings = number(value)?,
                "idle_hours" => options.idle_hours = number(value)?,
                "idle_is_real" => options.idle_is_real = number::<u8>(value)? != 0,
                "cancels" => options.cancels = number::<u8>(value)? != 0,
                "checkouts" => options.checkouts = number::<u8>(value)? != 0,
                "faults" => options.faults = faults(value)?,
                _ => return Err(wrong(name, "is no option")),
            }
        }
        Ok(options)
    }
}

fn number<N: FromStr>(text: &str) -> Result<N, NoOptions> {
    text.parse().map_err(|_| NoOptions { part: text.to_owned(), problem: "is no number of this size" })
}

fn faults(text: &str) -> Result<BTreeMap<FaultKind, u32>, NoOptions> {
    if text == "none" {
        return Ok(BTreeMap::new());
    }
    text.split(',')
        .map(|part| {
            let wrong = |problem| NoOptions { part: part.to_owned(), problem };
            let (word, rate) = part.split_once(':').ok_or_else(|| wrong("is not KIND:RATE"))?;
            Ok((FaultKind::parse(word).ok_or_else(|| wrong("is no kind of fault"))?, number(rate)?))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_seed_draws_the_same_each_time_and_its_line_is_read_back() {
        for seed in 0..200 {
            let options = Options::draw(seed);
            assert_eq!(options, Options::draw(seed));
            assert_eq!(options.to_string().parse::<Options>().unwrap(), options);
        }
    }

    #[test]
    fn a_few_seeds_enable_every_kind_and_leave_out_every_kind() {
        let drawn: Vec<Options> = (0..100).map(Options::draw).collect();
        for kind in FaultKind::ALL {
            assert!(drawn.iter().any(|options| options.has(*kind)), "{kind}");
            assert!(drawn.iter().any(|options| !options.has(*kind)), "{kind}");
        }
        let sizes: BTreeSet<u8> = drawn.iter().map(|options| options.nodes).collect();
        assert_eq!(sizes, BTreeSet::from([1, 3, 5]));
        assert!(drawn.iter().any(|options| options.faults.is_empty()));
    }

    #[test]
    fn what_a_line_does_not_name_is_as_the_seed_draws_it() {
        let options: Options = "seed=7 faults=crash:3".parse().unwrap();
        let drawn = Options::draw(7);
        assert_eq!((options.clients, options.rate(FaultKind::Crash)), (drawn.clients, 3));
        assert_eq!(options.faults.len(), 1);
        for wrong in ["nodes=3", "seed=x", "seed=1 nodes", "seed=1 faults=x:1", "seed=1 more=1"] {
            assert!(wrong.parse::<Options>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn purposes_have_randomness_of_their_own() {
        let draw = |purpose| rng(1, purpose).random::<u64>();
        assert_eq!(draw("crash"), draw("crash"));
        assert_ne!(draw("crash"), draw("loss"));
    }
}
