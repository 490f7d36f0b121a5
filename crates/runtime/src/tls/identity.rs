//! Extracts identities and fingerprints from X.509 certificates.

use rustls::pki_types::CertificateDer;
use semel_core::id::{NodeId, Time, hex, parse_decimal};
use sha2::{Digest, Sha256};
use x509_parser::{extensions::GeneralName, parse_x509_certificate};

use super::{TlsError, certificates, unfit};
use crate::net::CertificateIdentity;

/// The SHA-256 fingerprint of each certificate of a PEM text, in its order. There is at least one.
///
/// # Errors
/// [`TlsError::Pem`], which names `what`.
pub fn fingerprints(what: &str, text: &[u8]) -> Result<Vec<String>, TlsError> {
    Ok(certificates(what, text)?.iter().map(fingerprint).collect())
}

pub(super) fn fingerprint(certificate: &CertificateDer<'_>) -> String {
    hex(&Sha256::digest(certificate))
}

/// The subject alternative names and expiry of a chain's leaf certificate.
pub(super) fn shown(chain: &[CertificateDer<'_>]) -> Result<CertificateIdentity, TlsError> {
    let unreadable = |reason: &str| unfit("the certificate", reason);
    let leaf = chain.first().ok_or_else(|| unreadable("there is none"))?;
    let (_, leaf) = parse_x509_certificate(leaf).map_err(|_| unreadable("it can't be read"))?;
    let (mut uris, mut names) = (Vec::new(), Vec::new());
    if let Some(alternative) =
        leaf.subject_alternative_name().map_err(|_| unreadable("its subject alternative names can't be parsed"))?
    {
        for name in &alternative.value.general_names {
            match name {
                GeneralName::URI(uri) => uris.push((*uri).to_owned()),
                GeneralName::DNSName(name) => names.push((*name).to_owned()),
                _ => {}
            }
        }
    }
    let not_after = u64::try_from(leaf.validity().not_after.timestamp()).unwrap_or(0);
    Ok(CertificateIdentity { uris, names, not_after: Time(not_after.saturating_mul(1000)) })
}

/// The subject of a chain's first certificate, like `subject:CN=billing`.
pub(super) fn subject_uri(chain: &[CertificateDer<'_>]) -> Option<String> {
    let (_, leaf) = parse_x509_certificate(chain.first()?).ok()?;
    Some(format!("subject:{}", leaf.subject()))
}

/// The URI that names a node of a cluster.
pub(super) fn node_uri(cluster_name: &str, node: NodeId) -> String {
    format!("semel://{cluster_name}/node/{node}")
}

/// The node of this cluster that a certificate names. It must have exactly one URI, in the form of [`node_uri`].
pub(super) fn node_of(shown: &CertificateIdentity, cluster_name: &str) -> Option<NodeId> {
    let [uri] = &shown.uris[..] else { return None };
    let id = uri.strip_prefix("semel://")?.strip_prefix(cluster_name)?.strip_prefix("/node/")?;
    parse_decimal(id).filter(|id| *id > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_named_by_exactly_one_uri() {
        let named = |uris: &[&str]| {
            let uris = uris.iter().map(|uri| (*uri).to_owned()).collect();
            node_of(&CertificateIdentity { uris, names: Vec::new(), not_after: Time(0) }, "prod")
        };
        assert_eq!(named(&[&node_uri("prod", 12)]), Some(12));
        for other in [
            "semel://prod/node/0",
            "semel://prod/node/01",
            "semel://prod/node/-1",
            "semel://prod/node/1/",
            "semel://prod/client/1",
            "semel://prod2/node/1",
            "semel://pro/node/1",
            "SEMEL://prod/node/1",
            "semel://prod/node/",
            "semel://prod/node/18446744073709551616",
        ] {
            assert_eq!(named(&[other]), None, "{other}");
        }
        assert_eq!(named(&[]), None);
        assert_eq!(named(&["semel://prod/node/1", "semel://prod/node/1"]), None);
        assert_eq!(named(&["semel://prod/node/1", "https://example.org"]), None);
    }
}
