//! A minimal certificate authority (CA), for development, tests and clusters that have no PKI.

use std::{net::IpAddr, time::Duration};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType,
};
use semel_core::id::Time;
use time::OffsetDateTime;
use x509_parser::parse_x509_certificate;

use super::{TlsError, certificates, unfit};

/// The validity period of a CA certificate.
const AUTHORITY: Duration = Duration::from_secs(3653 * 24 * 3600);
/// How far a certificate is backdated, to allow for clock skew.
const BEFORE: Duration = Duration::from_secs(3600);

/// A certificate and its key, PEM.
#[derive(Clone)]
pub struct Issued {
    /// The certificate.
    pub cert: String,
    /// Its key.
    pub key: String,
}

// Keeps the private key out of logs.
impl std::fmt::Debug for Issued {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Issued(secret)")
    }
}

/// The subject of a certificate.
#[derive(Clone, Debug, Default)]
pub struct Subject {
    /// The common name.
    pub name: String,
    /// The URI subject alternative name, if any.
    pub uri: Option<String>,
    /// The host's DNS names and IP addresses.
    pub hosts: Vec<String>,
}

/// A CA that can sign certificates.
pub struct Authority(Issuer<'static, KeyPair>);

fn failed(error: impl std::fmt::Display) -> TlsError {
    unfit("a certificate could not be made", error)
}

fn date(time: Time) -> Result<OffsetDateTime, TlsError> {
    OffsetDateTime::from_unix_timestamp(i64::try_from(time.0 / 1000).unwrap_or(i64::MAX)).map_err(failed)
}

fn params(name: &str, now: Time, lasts: Duration) -> Result<CertificateParams, TlsError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = date(now)? - BEFORE;
    params.not_after = date(now)? + lasts;
    Ok(params)
}

impl Authority {
    /// Generates a CA. Also returns its certificate and key, for the caller to store.
    ///
    /// # Errors
    /// [`TlsError`] if generating the key or certificate fails.
    pub fn draw(name: &str, now: Time) -> Result<(Self, Issued), TlsError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?;
        let mut params = params(name, now, AUTHORITY)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let cert = params.self_signed(&key).map_err(failed)?;
        let issued = Issued { cert: cert.pem(), key: key.serialize_pem() };
        Ok((Self(Issuer::new(params, key)), issued))
    }

    /// Loads a stored CA. If `kept.cert` is a bundle, the CA must be its first certificate.
    ///
    /// # Errors
    /// [`TlsError`] if the certificate or key is invalid, or they don't match.
    pub fn of(kept: &Issued) -> Result<Self, TlsError> {
        let unreadable = |error| unfit("the authority", error);
        let key = KeyPair::from_pem(&kept.key).map_err(unreadable)?;
        let bundle = certificates("the authority", kept.cert.as_bytes())?;
        let public = key.subject_public_key_info();
        if !parse_x509_certificate(&bundle[0]).is_ok_and(|(_, first)| first.public_key().raw == public) {
            return Err(unfit("the authority", "its key must be that of the file's first certificate"));
        }
        Ok(Self(Issuer::from_ca_cert_pem(&kept.cert, key).map_err(unreadable)?))
    }

    /// Issues a certificate for `subject` that expires `lasts` after `now`.
    ///
    /// # Errors
    /// [`TlsError`] if a name is invalid, or signing fails.
    pub fn certify(&self, subject: &Subject, now: Time, lasts: Duration) -> Result<Issued, TlsError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?;
        let mut params = params(&subject.name, now, lasts)?;
        for host in &subject.hosts {
            let name = match host.parse::<IpAddr>() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => SanType::DnsName(host.as_str().try_into().map_err(|error| unfit(host, error))?),
            };
            params.subject_alt_names.push(name);
        }
        if let Some(uri) = &subject.uri {
            params.subject_alt_names.push(SanType::URI(uri.as_str().try_into().map_err(|error| unfit(uri, error))?));
        }
        // Strict RFC 5280 verifiers want both key identifiers. rcgen writes the subject's only with basic constraints.
        params.use_authority_key_identifier_extension = true;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let cert = params.signed_by(&key, &self.0).map_err(failed)?;
        Ok(Issued { cert: cert.pem(), key: key.serialize_pem() })
    }
}
