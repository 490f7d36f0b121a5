//! Tokens from a file: TOML, one `[[token]]` each. Hashed as soon as they are read; the text is kept nowhere.
//!
//! ```toml
//! [[token]]
//! name = "billing"                               # optional; shown in the history as file:billing
//! token = "a-long-random-text-of-16-to-256-characters"
//! tenant = "acme"
//! operations = ["POST /v1/*"]                    # default: all
//! permissions = ["claim", "reconcile", "read_outcomes", "administer"]
//!
//! [[token]]                                      # for the cluster itself: no tenant, no records
//! token = "another-long-random-text"
//! permissions = ["cluster"]
//! ```

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use semel_core::{id::hex, limits};
use semel_runtime::text_file;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use subtle::{Choice, ConditionallySelectable, ConstantTimeEq};

use super::{
    caller::{Caller, Credential},
    grant::{Grant, GrantError},
    token::{TokenKey, TokenText},
};

const NAME_BYTES_MAX: usize = 64;
/// Readings count from 1, so a caller with this one is looked up again at its next use.
const NO_READING: u64 = 0;

/// Why a token file can't be used. Names the entry by its place, never quotes a token.
#[derive(Debug, thiserror::Error)]
pub enum TokenFileError {
    /// It can't be read.
    #[error("{}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// What the system says.
        source: io::Error,
    },
    /// It isn't TOML of this shape.
    #[error("the token file, line {line}: {reason}")]
    Shape {
        /// Where.
        line: usize,
        /// What is wrong; the words of the parser, without the file's text.
        reason: String,
    },
    /// More entries than allowed.
    #[error("the token file has more than {} tokens", limits::FILE_TOKENS_MAX)]
    TooMany,
    /// A token outside the rule.
    #[error(
        "token {entry} of the token file: a token is {} to {} printable characters without spaces",
        limits::FILE_TOKEN_BYTES_MIN,
        limits::FILE_TOKEN_BYTES_MAX
    )]
    Token {
        /// Its place, from 1.
        entry: usize,
    },
    /// The same token twice: whose call would it be?
    #[error("token {entry} of the token file is the same as token {first}")]
    Twice {
        /// Its place, from 1.
        entry: usize,
        /// The place of the other.
        first: usize,
    },
    /// What it is to be allowed is outside the rules.
    #[error("token {entry} of the token file: {source}")]
    Grant {
        /// Its place, from 1.
        entry: usize,
        /// What is wrong.
        source: GrantError,
    },
}

impl TokenFileError {
    /// The file can't be read.
    pub(super) fn unread(path: &Path, source: io::Error) -> Self {
        Self::Read { path: path.to_owned(), source }
    }
}

/// The tokens of one reading of the file.
pub struct TokenFile {
    reading: u64,
    entries: Vec<Entry>,
    summary: String,
    has_random_token: bool,
}

struct Entry {
    digest: [u8; 32],
    caller: Caller,
    is_named: bool,
}

// Digests of tokens aren't shown: a short token could be guessed from them.
impl std::fmt::Debug for TokenFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "TokenFile({} tokens, reading {})", self.entries.len(), self.reading)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FileText {
    #[serde(default)]
    token: Vec<EntryText>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EntryText {
    name: Option<toml::Spanned<String>>,
    token: String,
    tenant: Option<String>,
    #[serde(default = "every_operation")]
    operations: Vec<String>,
    permissions: Vec<String>,
}

impl EntryText {
    fn is_from_setup(&self) -> bool {
        let rest = self.token.strip_prefix("static_");
        rest.is_some_and(|rest| TokenText::parse(format!("semel_{rest}").as_bytes()).is_some())
    }

    /// What the entry means, whatever its spelling.
    fn canonical(&self) -> String {
        let [operations, permissions] = [&self.operations, &self.permissions].map(|list| {
            let mut sorted = list.clone();
            sorted.sort();
            sorted.join("\t")
        });
        let name = self.name.as_ref().map_or("", |name| name.get_ref().as_str());
        [name, &self.token, self.tenant.as_deref().unwrap_or_default(), &operations, &permissions, ""].join("\n")
    }
}

fn every_operation() -> Vec<String> {
    vec!["*".to_owned()]
}

impl TokenFile {
    /// Reads the file; `reading` tells this reading from the ones before.
    ///
    /// # Errors
    /// [`TokenFileError`]; then nothing of the file is used.
    pub fn read(path: &Path, reading: u64) -> Result<Self, TokenFileError> {
        let text = text_file::read_tokens(path).map_err(|source| TokenFileError::unread(path, source))?;
        Self::parse(&text, reading)
    }

    /// Reads this text.
    ///
    /// # Errors
    /// [`TokenFileError`].
    pub fn parse(text: &str, reading: u64) -> Result<Self, TokenFileError> {
        let file: FileText = toml::from_str(text).map_err(|error| TokenFileError::Shape {
            line: error.span().map_or(0, |span| line_of(text, span.start)),
            reason: text_file::toml_reason(text, &error),
        })?;
        if file.token.len() > limits::FILE_TOKENS_MAX {
            return Err(TokenFileError::TooMany);
        }
        let mut entries: Vec<Entry> = Vec::with_capacity(file.token.len());
        for (at, text) in file.token.iter().enumerate() {
            let entry = Entry::parse(text, at + 1, reading)?;
            if let Some(first) = entries.iter().position(|other| other.digest == entry.digest) {
                return Err(TokenFileError::Twice { entry: at + 1, first: first + 1 });
            }
            entries.push(entry);
        }
        check_names(text, &file.token)?;
        let mut canonical: Vec<String> = file.token.iter().map(EntryText::canonical).collect();
        canonical.sort();
        let summary = Sha256::new().chain_update(b"semel-token-file-v1").chain_update(canonical.concat()).finalize();
        let has_random_token = file.token.iter().any(EntryText::is_from_setup);
        Ok(Self { reading, entries, summary: hex(&summary[..8]), has_random_token })
    }

    /// One digest of all entries, in any order. Only a right guess of every token at once can be checked against it.
    pub fn summary(&self) -> &str {
        &self.summary
    }

    /// Whether `semel setup` drew one of the tokens. Then nobody can make that guess.
    pub fn has_random_token(&self) -> bool {
        self.has_random_token
    }

    /// The actor of each entry, in the order of the file.
    pub(super) fn actors(&self, key: Option<&TokenKey>) -> Vec<String> {
        self.entries.iter().map(|entry| entry.caller(key).actor.to_string()).collect()
    }

    /// The caller of the token with this digest, under a name that does not depend on its place in the file.
    pub(super) fn caller(&self, digest: &[u8; 32], key: Option<&TokenKey>) -> Option<Caller> {
        self.entry(digest).map(|entry| entry.caller(key))
    }

    /// How many tokens there are.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Which reading of the file this is.
    pub fn reading(&self) -> u64 {
        self.reading
    }

    /// The caller of this token. Takes the same time wherever it stands, and where it doesn't.
    pub fn find(&self, token: &[u8]) -> Option<&Caller> {
        self.entry(&digest(token)).map(|entry| &entry.caller)
    }

    fn entry(&self, digest: &[u8; 32]) -> Option<&Entry> {
        let mut found = u32::MAX;
        for (at, entry) in (0u32..).zip(&self.entries) {
            let same: Choice = entry.digest.ct_eq(digest);
            found.conditional_assign(&at, same);
        }
        self.entries.get(found as usize)
    }
}

impl Entry {
    fn parse(text: &EntryText, entry: usize, reading: u64) -> Result<Self, TokenFileError> {
        let length = limits::FILE_TOKEN_BYTES_MIN..=limits::FILE_TOKEN_BYTES_MAX;
        if !length.contains(&text.token.len()) || !text.token.bytes().all(|b| (0x21..=0x7e).contains(&b)) {
            return Err(TokenFileError::Token { entry });
        }
        let grant = Grant::parse(text.tenant.as_deref(), &text.operations, &text.permissions);
        let grant = grant.map_err(|source| TokenFileError::Grant { entry, source })?;
        let digest = digest(text.token.as_bytes());
        let name = text.name.as_ref().map_or_else(|| entry.to_string(), |name| name.get_ref().clone());
        let caller = grant.into_caller(format!("file:{name}"), Credential::File { digest, reading });
        Ok(Self { digest, caller, is_named: text.name.is_some() })
    }

    /// A token without a name gets one from the cluster's key. A node that is in no cluster yet can only number it.
    fn caller(&self, key: Option<&TokenKey>) -> Caller {
        let mut caller = self.caller.clone();
        match key {
            _ if self.is_named => {}
            Some(key) => caller.actor = format!("file:{}", key.static_name(&self.digest)).into(),
            None => caller.credential = Some(Credential::File { digest: self.digest, reading: NO_READING }),
        }
        caller
    }
}

/// A name starts with a letter, because older histories call tokens by their number.
fn check_names(text: &str, entries: &[EntryText]) -> Result<(), TokenFileError> {
    let mut seen = BTreeSet::new();
    for spanned in entries.iter().filter_map(|entry| entry.name.as_ref()) {
        let name = spanned.get_ref();
        let is_valid = name.len() <= NAME_BYTES_MAX
            && name.starts_with(|c: char| c.is_ascii_alphabetic())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "._@-".contains(c));
        let reason = if !is_valid {
            format!("a name starts with a letter, and has at most {NAME_BYTES_MAX} letters, digits and . _ @ -")
        } else if !seen.insert(name) {
            "another token has this name".to_owned()
        } else {
            continue;
        };
        return Err(TokenFileError::Shape { line: line_of(text, spanned.span().start), reason });
    }
    Ok(())
}

/// Hashed under a name of its own, so that the digest is of use nowhere else.
pub(super) fn digest(token: &[u8]) -> [u8; 32] {
    Sha256::new().chain_update(b"semel-file-token-v1").chain_update(token).finalize().into()
}

/// The line, from 1, of the byte at this offset.
pub(crate) fn line_of(text: &str, offset: usize) -> usize {
    text.as_bytes().iter().take(offset).filter(|b| **b == b'\n').count() + 1
}

#[cfg(test)]
mod tests {
    use semel_core::id::Tenant;

    use super::*;
    use crate::auth::{Method, Scope};

    const ONE: &str = "0123456789abcdef";

    fn entry(token: &str, rest: &str) -> String {
        format!("[[token]]\ntoken = \"{token}\"\n{rest}\n")
    }

    fn reason(text: &str) -> String {
        TokenFile::parse(text, 1).unwrap_err().to_string()
    }

    #[test]
    fn a_file_with_a_bom_and_crlf_is_accepted() {
        let text = format!("\u{feff}{}", entry(ONE, "permissions = [\"cluster\"]")).replace('\n', "\r\n");
        assert!(TokenFile::parse(&text, 1).unwrap().find(ONE.as_bytes()).is_some());
    }

    #[test]
    fn a_token_becomes_its_caller() {
        let text = entry(ONE, "tenant = \"acme\"\noperations = [\"POST *\"]\npermissions = [\"claim\"]")
            + &entry("fedcba9876543210", "permissions = [\"cluster\"]");
        let file = TokenFile::parse(&text, 1).unwrap();
        assert_eq!(file.len(), 2);
        let acme = file.find(ONE.as_bytes()).unwrap();
        assert_eq!(acme.scope(), &Scope::Tenant(Tenant::parse("acme").unwrap()));
        assert_eq!(acme.actor(Some("somebody else")), "file:1");
        assert!(acme.permit(Method::Claim).is_ok() && acme.permit(Method::List).is_err());
        let cluster = file.find(b"fedcba9876543210").unwrap();
        assert_eq!((cluster.scope(), cluster.actor(None)), (&Scope::Cluster, "file:2"));
        for other in ["", "0123456789abcde", "0123456789abcdeF", "0123456789abcdef0"] {
            assert!(file.find(other.as_bytes()).is_none(), "{other}");
        }
    }

    #[test]
    fn what_is_wrong_is_named_by_its_place() {
        let good = "tenant = \"a\"\npermissions = [\"claim\"]";
        assert!(reason(&entry("short", good)).contains("token 1 "));
        assert!(reason(&entry("with a space inside", good)).contains("printable"));
        assert!(reason(&(entry(ONE, good) + &entry(ONE, good))).contains("same as token 1"));
        assert!(reason(&entry(ONE, "tenant = \"A\"\npermissions = [\"claim\"]")).contains("lower-case"));
        assert!(reason(&entry(ONE, "tenant = \"a\"\npermissions = [\"all\"]")).contains("permissions are"));
        assert!(reason(&entry(ONE, "tenant = \"a\"\npermissions = []")).contains("permissions are"));
        assert!(reason(&entry(ONE, "tenant = \"a\"\npermissions = [\"cluster\"]")).contains("cannot be combined"));
        assert!(reason(&entry(ONE, "permissions = [\"claim\"]")).contains("require a tenant"));
        assert!(reason(&entry(ONE, "permissions = [\"cluster\", \"claim\"]")).contains("cannot be combined"));
        let unknown = reason(&entry(ONE, "tenant = \"a\"\npermisions = [\"claim\"]"));
        assert!(unknown.contains("line 4") && unknown.contains("permisions"), "{unknown}");
        assert!(TokenFile::parse("", 1).unwrap().is_empty());
    }

    /// A token, and a file of them: never a panic, and never a word of what it holds in what is said.
    #[test]
    fn fuzz_tokens() {
        use semel_fuzz::Target;

        use crate::auth::TokenText;

        const SECRET: &str = "abcdefghijklmnop-planted";
        let good = vec![
            entry(SECRET, "tenant = \"acme\"\noperations = [\"POST *\"]\npermissions = [\"claim\"]").into_bytes(),
            TokenText::draw().reveal().into_bytes(),
        ];
        let words =
            &["[[token]]\n", "token = ", "name = \"a\"\n", "permissions = [\"cluster\"]\n", "\"", "[", "semel_", "."];
        Target { name: "tokens", good, words, cases: 3000 }.run(
            |_| {},
            |bytes| {
                let is_text = TokenText::parse(bytes).is_some_and(|token| token.reveal().as_bytes() == bytes);
                let file = std::str::from_utf8(bytes).map(|text| TokenFile::parse(text, 1));
                if let Ok(Err(error)) = &file {
                    assert!(!error.to_string().contains("abcdefghijklmnop"), "{error}");
                }
                is_text || matches!(file, Ok(Ok(_)))
            },
        );
    }

    #[test]
    fn nothing_shows_a_token() {
        let file = TokenFile::parse(&entry(ONE, "permissions = [\"cluster\"]"), 1).unwrap();
        assert_eq!(format!("{file:?}"), "TokenFile(1 tokens, reading 1)");
        assert!(!format!("{:?}", file.find(ONE.as_bytes()).unwrap()).contains("0123"));
        // A line that doesn't parse is the likeliest place for a token to be quoted.
        let broken = format!("[[token]]\ntoken = {ONE}\n");
        assert!(!reason(&broken).contains(ONE), "{}", reason(&broken));
    }
}
