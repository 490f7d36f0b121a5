//! Loads an issuer's key set from a file, from a URL, or by OpenID Connect discovery.

use std::path::{Path, PathBuf};

use semel_core::limits::JWKS_BYTES_MAX;
use semel_runtime::blocking_pool;

#[cfg(feature = "jwks-url")]
use super::server::Server;
use super::{file::read_file, limits::FETCH_TIMEOUT, settings::IssuerSettings};
use crate::auth::jwks::{KeySet, Origin};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeySource {
    File(PathBuf),
    #[cfg(feature = "jwks-url")]
    Server(Server),
}

impl KeySource {
    /// Validates the settings and the files that they name, without using the network.
    pub(super) fn parse(settings: &IssuerSettings) -> Result<Self, String> {
        let Some(path) = &settings.jwks_file else {
            #[cfg(feature = "jwks-url")]
            return Server::parse(settings).map(Self::Server);
            #[cfg(not(feature = "jwks-url"))]
            return Err("this build cannot fetch keys from a URL; set `jwks_file`".to_owned());
        };
        if settings.jwks_url.is_some() || settings.ca_file.is_some() || settings.bearer_token_file.is_some() {
            return Err("`jwks_file` can't be combined with `jwks_url`, `ca_file` or `bearer_token_file`".to_owned());
        }
        read_keys(path)?;
        Ok(Self::File(path.clone()))
    }

    pub(super) async fn fetch(&self) -> Result<KeySet, String> {
        let fetch = async {
            match self.clone() {
                Self::File(path) => {
                    blocking_pool::run(move || read_keys(&path)).await.map_err(|error| error.to_string())?
                }
                #[cfg(feature = "jwks-url")]
                Self::Server(server) => server.fetch().await,
            }
        };
        let timed_out = |_| format!("timed out after {} s", FETCH_TIMEOUT.as_secs());
        tokio::time::timeout(FETCH_TIMEOUT, fetch).await.map_err(timed_out)?
    }
}

fn read_keys(path: &Path) -> Result<KeySet, String> {
    let keys = read_file(path, JWKS_BYTES_MAX).map_err(Into::into).and_then(|text| KeySet::parse(&text, Origin::File));
    keys.map_err(|error| format!("`jwks_file` {}: {error}", path.display()))
}
