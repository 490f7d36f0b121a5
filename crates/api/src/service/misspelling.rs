//! Tells whether an operation that has no records may be a slip for one that has.

/// Shorter names often differ in one letter on purpose.
const TYPO_CHARS_MIN: usize = 6;

/// The method, if there is one, and the letters and digits of the rest, all in lower case.
fn parts(operation: &str) -> (Option<String>, String) {
    let lower = operation.to_lowercase();
    let is_method = |word: &str| ["get", "post", "put", "patch", "delete"].contains(&word);
    let (method, rest) = lower.split_once(' ').filter(|(word, _)| is_method(word)).unzip();
    (method.map(str::to_owned), rest.unwrap_or(&lower).chars().filter(|c| c.is_alphanumeric()).collect())
}

/// Whether `given` differs from `used` only in case, punctuation, a missing method or one letter.
pub(super) fn resembles(given: &str, used: &str) -> bool {
    let ((method, given), (used_method, used)) = (parts(given), parts(used));
    // A path with an id, in decimal or hex, is another operation for each id.
    let has_id = given.contains(|c: char| c.is_ascii_digit()) || used.contains(|c: char| c.is_ascii_digit());
    let is_typo = !has_id && used.len() >= TYPO_CHARS_MIN && strsim::osa_distance(&given, &used) == 1;
    (method.is_none() || method == used_method) && (given == used || is_typo)
}
