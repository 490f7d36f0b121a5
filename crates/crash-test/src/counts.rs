//! Counts effects with the user's commands.

use std::{ops::Sub, time::Duration};

use anyhow::{Context, Result, bail};
use tokio::time::{Instant, sleep};

use super::{
    process::Shell,
    settings::{HOOK_KEYS, Settings},
};

/// The pause between two readings of counts that are waited for.
const POLL: Duration = Duration::from_millis(100);
/// Usually the first two readings agree, so none is needed between them.
const FIRST_PAUSE_MAX: Duration = Duration::from_millis(250);
/// Counts are kept in millionths, so that sums of money can be compared exactly.
const SCALE: f64 = 1e6;

pub(super) struct Effect {
    pub name: String,
    pub command: String,
}

/// A number for each effect: its count, or a change of it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Counts(Vec<i128>);

impl Sub for &Counts {
    type Output = Counts;

    fn sub(self, earlier: Self) -> Counts {
        Counts(self.0.iter().zip(&earlier.0).map(|(now, then)| now - then).collect())
    }
}

impl Counts {
    pub(super) fn values(&self) -> impl Iterator<Item = f64> {
        self.0.iter().map(|value| *value as f64 / SCALE)
    }

    /// How many runs each change stands for, if one run changes the counts by `unit`.
    pub(super) fn runs(&self, unit: &Self) -> Vec<f64> {
        self.0.iter().zip(&unit.0).map(|(change, unit)| *change as f64 / *unit as f64).collect()
    }
}

pub(super) struct Counter<'a> {
    pub settings: &'a Settings,
    pub shell: Shell,
}

/// Counts that have stopped changing.
pub(super) struct Settled {
    pub counts: Counts,
    /// When they changed last, unless the first reading had them.
    pub changed_at: Option<Instant>,
}

impl Counter<'_> {
    pub(super) async fn read(&self) -> Result<Counts> {
        let readings = self.settings.effects.iter().map(async |Effect { name, command }| {
            let output = self.shell.output(command).await;
            let is_grep = output.is_err() && command.contains("grep -c");
            let hint = if is_grep {
                " (grep fails when it counts 0, so add `|| true`)"
            } else if HOOK_KEYS.contains(&&**name) {
                " (if that is the option, move it above [effect])"
            } else {
                ""
            };
            let counted = output.and_then(|output| parse(&output));
            counted.with_context(|| format!("can't count {name} with `{command}`{hint}"))
        });
        futures_util::future::try_join_all(readings).await.map(Counts)
    }

    /// Reads until the counts have not changed for `quiet`, and are complete or have had `patience` to become so.
    pub(super) async fn settle(
        &self,
        quiet: Duration,
        patience: Duration,
        mut is_complete: impl AsyncFnMut(&Counts) -> Result<bool>,
    ) -> Result<Settled> {
        let mut settled = Settled { counts: self.read().await?, changed_at: None };
        let started = Instant::now();
        let mut pause = quiet.clamp(POLL, FIRST_PAUSE_MAX);
        loop {
            sleep(std::mem::replace(&mut pause, POLL)).await;
            let (asked_at, counts) = (Instant::now(), self.read().await?);
            if counts != settled.counts {
                if started.elapsed() > self.settings.wait + patience {
                    bail!(self.moving(&(&counts - &settled.counts)));
                }
                settled = Settled { counts, changed_at: Some(Instant::now()) };
            } else if asked_at >= settled.changed_at.unwrap_or(started) + quiet
                && (asked_at >= started + patience || is_complete(&counts).await?)
            {
                return Ok(settled);
            }
        }
    }

    /// The error for counts that have changed without a request.
    pub(super) fn moving(&self, change: &Counts) -> String {
        let names = self.names(change.values().map(|value| value != 0.0));
        format!(
            "the count of {names} changes while no request is sent; count only what this request does, and stop \
             whatever else uses the same data"
        )
    }

    /// The names of the chosen effects.
    pub(super) fn names(&self, chosen: impl Iterator<Item = bool>) -> String {
        let effects = self.settings.effects.iter().zip(chosen).filter(|(_, is_chosen)| *is_chosen);
        effects.map(|(effect, _)| effect.name.as_str()).collect::<Vec<_>>().join(" and ")
    }

    pub(super) fn named(&self, change: &Counts) -> Vec<(String, f64)> {
        self.settings.effects.iter().map(|effect| effect.name.clone()).zip(change.values()).collect()
    }

    /// Such as `orders +1, stock -2`.
    pub(super) fn describe(&self, change: &Counts) -> String {
        self.named(change).iter().map(|(name, value)| format!("{name} {value:+}")).collect::<Vec<_>>().join(", ")
    }
}

/// Finds the one number in a command's output. Words around it are allowed, as from `wc -l FILE`.
fn parse(output: &str) -> Result<i128> {
    const COUNT_MAX: f64 = 1e15;
    let number = |word: &str| {
        let is_plain = word.bytes().all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte));
        word.parse::<f64>().ok().filter(|number| is_plain && number.abs() < COUNT_MAX)
    };
    let words = output.trim_start_matches('\u{feff}').split_whitespace().map(|word| word.trim_matches(['"', '|']));
    // `(1 row)` and `1,234` count as numbers here, so that neither is misread.
    let is_numeric = |word: &&str| word.contains(|c: char| c.is_ascii_digit()) && !word.contains(char::is_alphabetic);
    match words.filter(|word| number(word).is_some() || is_numeric(word)).map(number).collect::<Vec<_>>()[..] {
        [Some(number)] => Ok(number.trunc() as i128 * SCALE as i128 + (number.fract() * SCALE).round() as i128),
        _ if output.trim().is_empty() => bail!("it printed nothing; it must print one number, also if that is 0"),
        _ => bail!("it must print one number, such as 1234 or 19.90, but printed:\n{}", output.trim_end()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn one_number_is_found_and_anything_ambiguous_is_refused() {
        for output in ["3\n", "      3 outbox2.txt\r\n", "(integer) 3", "\"3\"", "count(*)\n3\n", "3.0", "3e0", "| 3 |"]
        {
            assert_eq!(parse(output).unwrap(), 3_000_000, "{output}");
        }
        assert_eq!(parse("59.699999999999996").unwrap(), parse("59.70").unwrap());
        for output in
            ["", "\n", "NULL", "nan", "inf", "1,234", "1 234", "3\n4\n", " count\n-----\n 3\n(1 row)\n", "1e99"]
        {
            assert!(parse(output).is_err(), "{output}");
        }
    }

    proptest! {
        #[test]
        fn a_count_is_read_exactly(count in -999_999_999_999_i64..999_999_999_999, space in "[ \t\r\n]{0,3}") {
            prop_assert_eq!(parse(&format!("{space}{count}{space}")).unwrap(), i128::from(count) * 1_000_000);
        }
    }

    #[test]
    fn fuzz_crash_test_count() {
        let (good, words) = (vec![b"  12 outbox\n".to_vec(), b"-19.90".to_vec()], &["e", "-", ".", "9999999999", " "]);
        semel_fuzz::Target { name: "crash_test_count", good, words, cases: 2000 }.run(
            |_| {},
            |input| {
                let is_count = parse(&String::from_utf8_lossy(input)).is_ok();
                assert!(!is_count || input.iter().any(u8::is_ascii_digit));
                is_count
            },
        );
    }
}
