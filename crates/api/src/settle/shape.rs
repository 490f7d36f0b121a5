//! What an operation's keys look like. A lost request has no record to compare its key with, so only the other keys can
//! show that a spreadsheet has changed it.

use std::collections::BTreeMap;

use super::cell::{self, DIGITS_KEPT, is_digits};

/// One example of each kind of key.
#[derive(Default)]
pub(super) struct Shapes {
    /// The keys of only digits, by length.
    numbers: BTreeMap<usize, String>,
    /// A number with a leading zero.
    padded: Option<String>,
    /// The keys with letters, by [`case`].
    cases: BTreeMap<[bool; 2], String>,
    /// A number with more digits than a spreadsheet keeps.
    precise: Option<String>,
    has_text: bool,
}

/// Whether a key has lower-case and upper-case letters.
fn case(key: &str) -> [bool; 2] {
    [key.contains(char::is_lowercase), key.contains(char::is_uppercase)]
}

fn is_padded(number: &str) -> bool {
    number.len() > 1 && number.starts_with('0')
}

/// The digits of a number that a spreadsheet turns into zeros.
fn tail(number: &str) -> &str {
    number.trim_start_matches('0').get(DIGITS_KEPT..).unwrap_or_default()
}

impl Shapes {
    pub(super) fn add(&mut self, key: &str) {
        self.has_text |= !is_digits(key);
        if is_digits(key) {
            self.numbers.entry(key.len()).or_insert_with(|| key.to_owned());
            if tail(key).contains(|digit| digit != '0') {
                self.precise.get_or_insert_with(|| key.to_owned());
            }
            if is_padded(key) {
                self.padded.get_or_insert_with(|| key.to_owned());
            }
        } else if case(key) != [false; 2] {
            self.cases.entry(case(key)).or_insert_with(|| key.to_owned());
        }
    }

    /// How a key differs from all others, and one of those.
    pub(super) fn difference(&self, key: &str, may_be_rounded: bool) -> Option<(&'static str, &str)> {
        if case(key) != [false; 2] {
            let other = self.cases.values().next().filter(|_| !self.cases.contains_key(&case(key)))?;
            return Some(("letter case", other));
        }
        let shortest = self.numbers.values().next()?;
        if !is_digits(key) {
            return (!self.has_text && is_digits(&cell::skeleton(key))).then_some(("number format", shortest));
        }
        let is_round = may_be_rounded && !tail(key).is_empty() && tail(key).bytes().all(|digit| digit == b'0');
        if let Some(precise) = self.precise.as_ref().filter(|_| is_round) {
            return Some(("precision", precise));
        }
        // A counter without leading zeros gets longer, but never shorter.
        let is_odd = self.padded.is_some() || is_padded(key) || key.len() < shortest.len();
        let other = self.padded.as_ref().unwrap_or(shortest);
        (is_odd && !self.numbers.contains_key(&key.len())).then_some(("number of digits", other))
    }
}
