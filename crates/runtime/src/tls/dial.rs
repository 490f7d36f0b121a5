//! TLS client configuration: the trusted CAs, and an optional client certificate.

use std::{
    fmt, io,
    sync::{Arc, Mutex, PoisonError},
};

use rustls::{ClientConfig, RootCertStore, client::Resumption, pki_types::ServerName};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use super::{
    TlsError, certificates, private_key, provider,
    renewal::{Pem, Renewal},
    unfit, versions,
};

/// An encrypted connection to a server whose name was checked.
pub type ClientStream<S> = tokio_rustls::client::TlsStream<S>;

/// The CAs that a client trusts, and its own certificate if it has one.
#[derive(Clone)]
pub struct Trust {
    config: Arc<ClientConfig>,
    /// The same with TLS 1.2 allowed. rustls fixes the versions when a configuration is built.
    with_tls12: Arc<ClientConfig>,
    allows_tls12: bool,
    renewal: Option<Arc<Mutex<Renewal>>>,
}

impl fmt::Debug for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Trust")
    }
}

impl Trust {
    /// Trusts only the CAs in the PEM text `authorities`. `shown` is an optional client certificate and its key, both
    /// PEM.
    ///
    /// # Errors
    /// [`TlsError`] if a certificate or the key is unusable.
    pub fn new(authorities: &[u8], shown: Option<(&[u8], &[u8])>) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        for certificate in certificates("the CA bundle", authorities)? {
            roots.add(certificate).map_err(|error| unfit("the CA bundle", error))?;
        }
        Self::of_roots(roots, shown)
    }

    /// Like [`new`](Self::new), with the system's root certificates. `SSL_CERT_FILE` and `SSL_CERT_DIR` override them.
    ///
    /// # Errors
    /// [`TlsError`] if the system has none, or the client certificate is unusable.
    pub fn system(shown: Option<(&[u8], &[u8])>) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        if roots.is_empty() {
            return Err(unfit("system root certificates", "none found; install ca-certificates or give a CA bundle"));
        }
        Self::of_roots(roots, shown)
    }

    /// Like [`new`](Self::new), or [`system`](Self::system) without authorities, but follows changes to the files.
    pub fn renewing(authorities: Option<Pem>, shown: Option<[Pem; 2]>) -> Result<Self, TlsError> {
        let renewal = Renewal::new(authorities, shown);
        let trust = renewal.build()?;
        Ok(Self { renewal: Some(Arc::new(Mutex::new(renewal))), ..trust })
    }

    fn of_roots(roots: RootCertStore, shown: Option<(&[u8], &[u8])>) -> Result<Self, TlsError> {
        let roots = Arc::new(roots);
        let build = |allows_tls12| -> Result<_, TlsError> {
            let config = ClientConfig::builder_with_provider(provider().into())
                .with_protocol_versions(versions(allows_tls12))
                .map_err(|error| unfit("TLS", error))?
                .with_root_certificates(Arc::clone(&roots));
            let mut config = match shown {
                None => config.with_no_client_auth(),
                Some((certificate, key)) => {
                    let chain = certificates("the certificate", certificate)?;
                    let key = private_key("the certificate's key", key)?;
                    config.with_client_auth_cert(chain, key).map_err(|error| unfit("the certificate", error))?
                }
            };
            config.resumption = Resumption::disabled();
            Ok(Arc::new(config))
        };
        Ok(Self { config: build(false)?, with_tls12: build(true)?, allows_tls12: false, renewal: None })
    }

    /// Returns a copy that also accepts TLS 1.2, for servers other than Semel's nodes.
    pub fn with_tls12(&self) -> Self {
        Self { config: Arc::clone(&self.with_tls12), allows_tls12: true, ..self.clone() }
    }

    /// The current rustls configuration, for libraries that do the handshake themselves.
    pub fn config(&self) -> Arc<ClientConfig> {
        let renewal = self.renewal.as_ref();
        let Some(latest) = renewal.and_then(|renewal| renewal.lock().unwrap_or_else(PoisonError::into_inner).latest())
        else {
            return Arc::clone(&self.config);
        };
        let mut config = Arc::unwrap_or_clone(if self.allows_tls12 { latest.with_tls12 } else { latest.config });
        config.alpn_protocols.clone_from(&self.config.alpn_protocols);
        Arc::new(config)
    }

    /// Returns a copy that offers only these ALPN protocols.
    pub fn speaking(&self, protocols: &[&[u8]]) -> Self {
        let offering = |config: &ClientConfig| {
            let mut config = config.clone();
            config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
            Arc::new(config)
        };
        Self { config: offering(&self.config), with_tls12: offering(&self.with_tls12), ..self.clone() }
    }

    /// Performs the TLS handshake on `stream`. The server's certificate must be valid for `host`, a DNS name or IP
    /// address.
    ///
    /// # Errors
    /// If the certificate doesn't match, or the handshake fails for another reason.
    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        host: &str,
        stream: S,
    ) -> io::Result<ClientStream<S>> {
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let name = ServerName::try_from(host).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        TlsConnector::from(self.config()).connect(name, stream).await
    }
}
