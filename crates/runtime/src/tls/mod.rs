//! TLS 1.3 for every port and client, without early data or session resumption. The proxy also speaks TLS 1.2.
//!
//! - `dial`: client configuration.
//! - `files`: a listener's certificates, with hot reload.
//! - `identity`: the names in a certificate.
//! - `listener` and `peers`: TLS implementations of [`Listener`](crate::net::Listener) and [`Net`](crate::net::Net),
//!   which replace plain TCP transparently.
//! - `issue`: a minimal CA, for `semel certs`.

mod dial;
#[cfg(feature = "server")]
mod files;
#[cfg(feature = "server")]
mod identity;
#[cfg(feature = "server")]
pub mod issue;
#[cfg(feature = "server")]
mod listener;
#[cfg(feature = "server")]
mod peers;
mod renewal;
#[cfg(test)]
#[cfg(feature = "server")]
mod tests;

use std::{io, path::PathBuf};

pub use dial::{ClientStream, Trust};
#[cfg(feature = "server")]
pub use files::{Asked, Certificates, PeerCas, Role, TlsFiles};
#[cfg(feature = "server")]
pub use identity::fingerprints;
#[cfg(feature = "server")]
pub use listener::{Bounds, TlsListener};
#[cfg(feature = "server")]
pub use peers::TlsNet;
pub use renewal::Pem;
use rustls::{
    crypto::CryptoProvider,
    pki_types::{
        CertificateDer, PrivateKeyDer,
        pem::{self, PemObject},
    },
};

/// An error in setting up TLS.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file can't be read.
    #[error("{}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// Other users on this machine can read the private key.
    #[error("{}: the key can be read by group or others; use mode 0600, or 0440 to share it with its group", path.display())]
    Exposed {
        /// The file.
        path: PathBuf,
    },
    /// The input is not PEM, or lacks the expected item.
    #[error("{what} contains no {wanted} in PEM format")]
    Pem {
        /// Which file or argument.
        what: String,
        /// What was looked for.
        wanted: &'static str,
    },
    /// A certificate, key or CA is invalid, or doesn't match the others.
    #[error("{what}: {reason}")]
    Unfit {
        /// Which file or argument.
        what: String,
        /// Why.
        reason: String,
    },
    /// One CA is trusted for both clients and peers, so a certificate issued to a client could pass as a node's.
    #[error("{} and {} have a certificate in common: use separate CAs for clients and peers", client.display(), peer.display())]
    SharedAuthority {
        /// The CA bundle for clients.
        client: PathBuf,
        /// The CA bundle for peers.
        peer: PathBuf,
    },
}

/// The cryptography of every TLS connection. Records and tokens use `ring` too, so the binary has one such library.
#[allow(deprecated, reason = "rustls deprecates `ring` because it has no post-quantum key exchange")]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

fn versions(allows_tls12: bool) -> &'static [&'static rustls::SupportedProtocolVersion] {
    static VERSIONS: [&rustls::SupportedProtocolVersion; 2] = [&rustls::version::TLS13, &rustls::version::TLS12];
    if allows_tls12 { &VERSIONS } else { &VERSIONS[..1] }
}

/// Editors on Windows put a byte order mark in front of the first `-----BEGIN`.
fn without_bom(text: &[u8]) -> &[u8] {
    text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text)
}

/// The certificates of a PEM text, at least one.
fn certificates(what: &str, text: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(without_bom(text)).collect();
    let missing = || TlsError::Pem { what: what.to_owned(), wanted: "certificate" };
    found.ok().filter(|found| !found.is_empty()).ok_or_else(missing)
}

/// The key of a PEM text.
fn private_key(what: &str, text: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(without_bom(text)).map_err(|error| match error {
        pem::Error::NoItemsFound => TlsError::Pem { what: what.to_owned(), wanted: "private key" },
        // The parser's message could quote the key.
        _ => TlsError::Unfit { what: what.to_owned(), reason: "the private key can't be read".to_owned() },
    })
}

fn unfit(what: impl std::fmt::Display, reason: impl std::fmt::Display) -> TlsError {
    TlsError::Unfit { what: what.to_string(), reason: reason.to_string() }
}
