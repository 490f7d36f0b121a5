//! Tells whether an operation that has no records may be a slip for one that has.

/// Shorter names often differ in one letter on purpose.
const TYPO_CHARS_MIN: usize = 3;
/// A path with an id is another operation for each id, and seldom has this many records.
const SHARED_PATH_RECORDS_MIN: usize = 4;

/// The method, if there is one, and the letters and digits of the rest, all in lower case.
fn parts(operation: &str) -> (Option<String>, String) {
    let lower = operation.to_lowercase();
    let is_method = |word: &str| ["get", "post", "put", "patch", "delete"].contains(&word);
    let (method, rest) = lower.split_once(' ').filter(|(word, _)| is_method(word)).unzip();
    (method.map(str::to_owned), rest.unwrap_or(&lower).chars().filter(|c| c.is_alphanumeric()).collect())
}

/// If `given` differs from `used` only in case, punctuation, a missing method or one letter: how many records `used` needs
/// to be the likelier name.
pub(crate) fn records_to_suspect(given: &str, used: &str) -> Option<usize> {
    let may_have_id = used.matches('/').count() > 1;
    let ((method, given), (used_method, used)) = (parts(given), parts(used));
    let digits = |text: &str| text.matches(|c: char| c.is_ascii_digit()).collect::<String>();
    let is_typo =
        digits(&given) == digits(&used) && used.len() >= TYPO_CHARS_MIN && strsim::osa_distance(&given, &used) == 1;
    let resembles = (method.is_none() || method == used_method) && (given == used || is_typo);
    resembles.then_some(if is_typo && may_have_id { SHARED_PATH_RECORDS_MIN } else { 1 })
}
