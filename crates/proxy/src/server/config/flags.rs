//! The settings that the command line can give.

use toml::Value;

use super::value::{Wrong, status};
use crate::protocol::{options::Options, recovery::Recovery};

/// Settings from the command line, which override the `[proxy]` table.
#[derive(Clone, Debug, Default)]
pub struct Flags {
    /// How keys recover.
    pub recovery: Recovery,
    /// `--credential-headers`.
    pub credential_headers: Option<Vec<String>>,
    /// `--shared`.
    pub shared: bool,
    /// `--release`: statuses by number or gRPC name, or only `none`.
    pub release: Option<Vec<String>>,
}

impl Flags {
    pub(super) fn options(&self) -> Result<Options, Wrong> {
        let parse = |word: &String| {
            status(&word.trim().parse().map_or_else(|_| Value::String(word.trim().to_owned()), Value::Integer))
        };
        let release = self.release.as_deref().map(|words| match words {
            [only] if only == "none" => Ok(Vec::new()),
            _ => words.iter().map(parse).collect(),
        });
        let release = release.transpose().map_err(|reason| Wrong { at: None, key: "release", reason })?;
        Ok(Options { credential_headers: self.credential_headers.clone(), release, ..Options::default() })
    }
}
