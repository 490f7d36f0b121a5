//! The configuration of a proxy: one TOML file, checked whole before anything starts.

mod callers;
mod flags;
mod proxy_table;
pub(crate) mod review;
mod route_table;
mod statements;
mod value;

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use semel_core::limits;
pub use semel_runtime::duration;
use semel_runtime::{text_file, tls::TlsFiles};
use serde::Deserialize;

pub use self::flags::Flags;
use self::{proxy_table::ProxyTable, value::Wrong};
use crate::{
    engine::ownership::Ownership,
    protocol::{router::Routes, who::Sources},
    server::connect::Protocol,
};

/// Everything that a proxy can be told in its file.
#[derive(Clone, Debug)]
pub struct Config {
    /// Whose requests are.
    pub who: Sources,
    /// Who is asked whether a request may pass.
    pub auth_url: Option<String>,
    /// What requests go to the service in; those of gRPC, in HTTP/2 always.
    pub upstream: Protocol,
    /// Largest answer whose body is recorded, bytes.
    pub outcome_bytes_max: usize,
    /// What stands before a problem's name in its `type`.
    pub problem_base: Option<String>,
    /// The certificates of the proxy's own port; none: it isn't encrypted.
    pub tls: Option<TlsFiles>,
    /// How long what runs may go on after a signal to end.
    pub drain_timeout: Duration,
    /// The routes.
    pub routes: Routes,
}

/// Why there is no configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file can't be read.
    #[error("{}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// What the system says.
        source: io::Error,
    },
    /// Larger than any configuration.
    #[error("{}: larger than {} bytes", path.display(), limits::PROXY_CONFIG_BYTES_MAX)]
    TooLarge {
        /// The file.
        path: PathBuf,
    },
    /// Not TOML, an unknown key, or a value of the wrong type.
    #[error("{place}: {reason}")]
    Shape {
        /// File and line.
        place: String,
        /// What is wrong.
        reason: String,
    },
    /// A value that breaks its rule.
    #[error("{place}: `{key}` {reason}")]
    Value {
        /// File and line.
        place: String,
        /// The key.
        key: &'static str,
        /// What it must be.
        reason: String,
    },
    /// A setting that has no default is missing. The text shows what to add.
    #[error("{0}")]
    Missing(String),
}

impl Config {
    /// Reads the file, if there is one. `flags` override its `[proxy]` table.
    ///
    /// # Errors
    /// [`ConfigError`], with file, line and key.
    pub fn load(path: Option<&Path>, flags: &Flags) -> Result<Self, ConfigError> {
        let config = match path {
            Some(path) => Self::parse_with(path, &Self::read(path)?, flags)?,
            None => Self::parse_with(Path::new(""), "", flags)?,
        };
        statements::missing(&config, path).map_or(Ok(config), |text| Err(ConfigError::Missing(text)))
    }

    fn read(path: &Path) -> Result<String, ConfigError> {
        let unreadable = |source| ConfigError::Read { path: path.to_owned(), source };
        if fs::metadata(path).map_err(unreadable)?.len() > limits::PROXY_CONFIG_BYTES_MAX {
            return Err(ConfigError::TooLarge { path: path.to_owned() });
        }
        text_file::read(path).map_err(unreadable)
    }

    /// For tests: reads this text of a file of that name, and doesn't ask for missing settings.
    pub fn parse(path: &Path, text: &str) -> Result<Self, ConfigError> {
        Self::parse_with(path, text, &Flags::default())
    }

    fn parse_with(path: &Path, text: &str, flags: &Flags) -> Result<Self, ConfigError> {
        let text = text.trim_start_matches('\u{feff}');
        let place_in = |text: &str, offset: usize| {
            let before = &text[..text.floor_char_boundary(offset)];
            let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
            format!("{}, line {}, column {column}", path.display(), before.split('\n').count())
        };
        let text = &duration::to_numbers(text)
            .map_err(|(at, reason)| ConfigError::Shape { place: place_in(text, at), reason })?;
        let place = |offset| place_in(text, offset);
        let file: File = toml::from_str(text).map_err(|error| {
            let at = text.floor_char_boundary(error.span().map_or(0, |span| span.start));
            ConfigError::Shape { place: place(at), reason: text_file::toml_reason(text, &error) }
        })?;
        let Some(table) = file.proxy else { return Self::parse_with(path, "[proxy]", flags) };
        table.check(flags).map_err(|Wrong { at, key, reason }| ConfigError::Value {
            place: at.map_or_else(|| "the command line".to_owned(), place),
            key,
            reason,
        })
    }

    /// Declares that the store is an embedded node.
    pub fn set_own_store(&mut self, is_embedded: bool) {
        self.routes.server.has_own_store = is_embedded;
    }

    /// Leaves the tenant to the store unless the file names one. That is the token's, and without tokens `default`.
    pub fn default_to_token_tenant(&mut self) {
        self.routes.server.uses_token_tenant = !self.routes.server.has_tenant;
    }

    pub(crate) fn ownership(&self, upstream: &str) -> Ownership {
        let mut settings = vec![upstream.trim_end_matches('/').to_owned()];
        settings.extend(self.routes.server.resolvers.iter().map(|resolver| resolver.url.clone()));
        for (route, _) in self.routes.iter() {
            settings.extend(route.pattern.iter().map(ToString::to_string).chain(route.operation.clone()));
        }
        Ownership::new(settings, self.routes.server.has_own_store)
    }

    /// The services that records are marked with, for the start-up banner.
    pub fn services(&self, upstream: &str) -> String {
        let automatic = self.ownership(upstream);
        let names = self.routes.iter().map(|(_, rules)| rules.recovery.service.as_deref().unwrap_or(automatic.name()));
        Vec::from_iter(BTreeSet::from_iter(names)).join(", ")
    }

    /// Who can get a recorded response, for the start-up banner.
    pub fn isolation(&self) -> String {
        review::isolation(self)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    proxy: Option<ProxyTable>,
}

#[cfg(test)]
mod tests;
