//! Mutated inputs for the decoders. An ordinary test runs a fixed number of edits that proptest draws, the same for the
//! same `SEMEL_FUZZ_SEED`. `scripts/fuzz` runs the same tests under libFuzzer, which is guided by coverage.
//!
//! Both start from a target's good inputs and from those in `crates/fuzz/inputs`.
#![warn(unreachable_pub)]

#[cfg_attr(feature = "libfuzzer", path = "guided.rs")]
#[cfg_attr(not(feature = "libfuzzer"), path = "sampled.rs")]
mod engine;

use std::{
    fs,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    path::Path,
    time::{Duration, Instant},
};

/// No input may take longer, however slow the machine.
const INPUT_SECONDS_MAX: u64 = 20;

/// The inputs that are kept under this name.
fn kept(name: &str) -> Vec<Vec<u8>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("inputs").join(format!("{name}.hex"));
    let text = fs::read_to_string(path).unwrap_or_default();
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    lines.filter(|line| !line.is_empty()).map(|line| hex::decode(line).expect("hex digits")).collect()
}

fn seed() -> u64 {
    std::env::var("SEMEL_FUZZ_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1)
}

/// A decoder, and what it is fed.
pub struct Target {
    /// Its name, which is that of its file of kept inputs.
    pub name: &'static str,
    /// Inputs that it takes.
    pub good: Vec<Vec<u8>>,
    /// Words that mean something to it.
    pub words: &'static [&'static str],
    /// How many inputs an ordinary test makes.
    pub cases: u64,
}

impl Target {
    /// Feeds it. `takes` panics where something is wrong, and says whether the input was good; `mend` may repair a checksum,
    /// so that what stands behind it is reached. Under libFuzzer this ends the process, so a test has one target.
    pub fn run(self, mend: impl Fn(&mut Vec<u8>), mut takes: impl FnMut(&[u8]) -> bool) {
        let mut pool = self.good.clone();
        assert!(!pool.is_empty(), "{}: it has to begin with something", self.name);
        for good in &pool {
            assert!(feed(self.name, good, &mut takes), "{}: a good input: {}", self.name, hex::encode(good));
        }
        for mut input in kept(self.name).into_iter().chain(kept(&format!("reached/{}", self.name))) {
            feed(self.name, &input, &mut takes);
            // libFuzzer keeps an input as it was before the repair.
            let unmended = input.clone();
            mend(&mut input);
            if input != unmended {
                feed(self.name, &input, &mut takes);
            }
            pool.push(input);
        }
        engine::run(&self, pool, &mend, &mut |input| feed(self.name, input, &mut takes));
    }
}

/// Feeds one input. Where that panics the input is shown, to be kept.
fn feed(name: &str, input: &[u8], takes: &mut impl FnMut(&[u8]) -> bool) -> bool {
    let began = Instant::now();
    let taken = catch_unwind(AssertUnwindSafe(|| takes(input))).unwrap_or_else(|panic| {
        eprintln!("crates/fuzz/inputs/{name}.hex should keep this input:\n{}", hex::encode(input));
        resume_unwind(panic);
    });
    let took = began.elapsed();
    assert!(took < Duration::from_secs(INPUT_SECONDS_MAX), "{name}: {took:?} for {}", hex::encode(input));
    taken
}

/// What a reader comes to that works in steps and waits for nothing.
pub fn finished<T>(reader: impl Future<Output = T>) -> T {
    let mut reader = std::pin::pin!(reader);
    loop {
        if let Some(read) = futures_util::FutureExt::now_or_never(reader.as_mut()) {
            return read;
        }
    }
}

#[cfg(not(feature = "libfuzzer"))]
#[test]
fn the_same_seed_makes_the_same_inputs_and_what_breaks_is_found() {
    let run = || {
        let mut seen = Vec::new();
        let target = Target { name: "fuzz-itself", good: vec![b"abcdef".to_vec()], words: &["key"], cases: 200 };
        target.run(
            |_| {},
            |input| {
                seen.push(input.to_vec());
                input.len() < 100
            },
        );
        seen
    };
    let seen = run();
    assert!(seen == run() && seen.len() == 201);
    assert!(seen.iter().any(|input| input.windows(3).any(|word| word == b"key")));
    let broken = catch_unwind(|| {
        let target = Target { name: "fuzz-itself", good: vec![vec![0, 0, 0, 1, 7]], words: &[], cases: 20_000 };
        target.run(
            |_| {},
            |input| {
                let Some((length, rest)) = input.split_first_chunk::<4>() else { return false };
                // As a decoder that believes a length.
                let length = u32::from_be_bytes(*length) as usize;
                length < 1000 && rest[..length].len() == length
            },
        );
    });
    assert!(broken.is_err(), "a length that is believed is found");
}
