//! Tells whether a key that has no record may be a shortened or recased form of one that has.

use semel_core::id::is_guessable_key;

/// A shorter text starts or ends too many keys by chance.
const SHORTENED_BYTES_MIN: usize = 6;

/// What an operation's keys say about one that it lacks.
#[derive(Default)]
pub(crate) struct NearKeys {
    /// In lower case, without quotes or an ellipsis.
    given: String,
    has_one_case: bool,
    /// One of the user's keys is near it.
    has_match: bool,
    /// It has the form of the start of a random key: of any, and of one with a shared principal.
    starts_form: bool,
    starts_shared_form: bool,
    /// Some key is as long as it is.
    has_usual_length: bool,
    seen: usize,
    seen_with_both_cases: usize,
}

impl NearKeys {
    pub(crate) fn of(given: &str) -> Self {
        let given = given.trim_matches(['"', '.']);
        Self { given: given.to_ascii_lowercase(), has_one_case: cases(given) == 1, ..Self::default() }
    }

    /// Notes the form of any user's key.
    pub(crate) fn see_form(&mut self, key: &str) {
        self.seen += 1;
        self.seen_with_both_cases += usize::from(cases(key) == 2);
        self.has_usual_length |= key.len() == self.given.len();
        self.starts_form = self.starts_form || self.starts_form_of(key);
    }

    /// Compares it with a key of the same principal. If that `is_shared` by several people, as by all guests, only the
    /// form of a random key counts. Otherwise the answers would spell that key out to another of them.
    pub(crate) fn compare(&mut self, key: &str, is_shared: bool) {
        let (given, lower) = (self.given.as_str(), key.to_ascii_lowercase());
        self.has_match |= lower == given;
        if given.len() < SHORTENED_BYTES_MIN || given.len() >= key.len() {
            return;
        }
        if is_guessable_key(key) {
            self.has_match |= lower.starts_with(given) && cuts_word(&lower, given.len());
        } else if is_shared {
            self.starts_shared_form |= self.starts_form_of(key);
        } else {
            self.has_match |= lower.starts_with(given) || lower.ends_with(given);
        }
    }

    /// `is_partial`: the operation has further keys, which are taken to have the forms of those that were seen.
    pub(crate) fn may_be_meant(&self, is_partial: bool) -> bool {
        let looks_short = !self.has_usual_length && (self.starts_shared_form || (is_partial && self.starts_form));
        let looks_recased = is_partial && self.has_one_case && self.seen > 0 && self.seen_with_both_cases == self.seen;
        self.has_match || looks_short || looks_recased
    }

    /// Whether the key is random and longer, and starts with the same kinds of characters.
    fn starts_form_of(&self, key: &str) -> bool {
        let is_hex = key.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
        let is_digit = |byte: u8| if is_hex { byte.is_ascii_hexdigit() } else { byte.is_ascii_alphanumeric() };
        (SHORTENED_BYTES_MIN..key.len()).contains(&self.given.len())
            && self.given.bytes().zip(key.bytes()).all(|(a, b)| a == b || (is_digit(a) && is_digit(b)))
            && !is_guessable_key(key)
    }
}

/// In how many cases a text has letters.
fn cases(text: &str) -> usize {
    [char::is_ascii_lowercase, char::is_ascii_uppercase].iter().filter(|has| text.chars().any(|c| has(&c))).count()
}

/// Whether a key's first bytes end inside a word. `order-10` and `order-10-refund` are other keys than `order-100`.
fn cuts_word(key: &str, bytes: usize) -> bool {
    let (start, rest) = key.as_bytes().split_at(bytes);
    match (start.last(), rest.first()) {
        (Some(last), Some(next)) if last.is_ascii_alphanumeric() && next.is_ascii_alphanumeric() => {
            let word = rest.iter().take_while(|byte| byte.is_ascii_alphanumeric());
            !word.chain([last]).all(u8::is_ascii_digit)
        }
        _ => false,
    }
}
