//! Validates environment variables that hold a path, an address or a secret.
//!
//! `docker run --env-file`, Kubernetes and the forms of hosting platforms pass on quotes and comments that a shell would
//! have removed. As part of a path they would name another directory, so they are refused.

const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')];

/// Returns the value without the white space around it. An error never repeats the value.
pub fn plain(text: &str) -> Result<&str, &'static str> {
    if text.split(char::is_whitespace).skip(1).any(|word| word.starts_with('#')) {
        return Err("the value ends with a comment; put the comment on a line of its own");
    }
    let text = text.trim_start_matches('\u{feff}').trim();
    if QUOTES.iter().any(|(open, close)| text.strip_prefix(*open).is_some_and(|rest| rest.ends_with(*close))) {
        return Err("the value is in quotes; remove them, because only a shell does that for you");
    }
    Ok(text)
}
