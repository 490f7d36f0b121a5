//! Loads a listener's certificates at start-up, and hot-reloads them. If a reload fails, the previous certificates stay
//! in use.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::Resumption,
    pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime, pem::PemObject},
    server::{NoServerSessionStorage, WebPkiClientVerifier, danger::ClientCertVerifier},
    time_provider::TimeProvider,
};
use semel_core::id::{NodeId, Time};
use tokio::sync::watch;

use super::{TlsError, certificates, identity, peers::AnyName, private_key, provider, unfit, versions, without_bom};
use crate::{clock::Clock, key_permissions, net::CertificateIdentity};

/// The paths of a listener's PEM files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate chain, leaf first.
    pub cert: PathBuf,
    /// The leaf certificate's private key.
    pub key: PathBuf,
    /// The CA bundle for verifying client certificates. Without it, none are requested.
    pub ca: Option<PathBuf>,
    /// The certificate revocation lists.
    pub crl: Option<PathBuf>,
    /// Whether a certificate must be presented.
    pub asked: Asked,
}

/// Whether a client must present a certificate, if a CA bundle is configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asked {
    /// The client may present one.
    Optional,
    /// The client must present one.
    Required,
}

/// The parsed contents of the files.
struct Loaded {
    texts: Vec<Vec<u8>>,
    server: Arc<ServerConfig>,
    /// The configuration for outgoing connections with the same certificate. Only a peer port has one.
    client: Option<Arc<ClientConfig>>,
    verifier: Option<Arc<dyn ClientCertVerifier>>,
    expiries: Vec<(&'static str, Time)>,
    peer_cas: Option<PeerCas>,
}

/// The CA bundle of a peer port, by fingerprints. Two nodes can connect if each trusts an issuer of the other.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerCas {
    /// Every CA in the bundle.
    pub trusted: Vec<String>,
    /// The CAs in the bundle that issued this node's certificate.
    pub issuers: Vec<String>,
}

impl PeerCas {
    /// `at` is a time at which the chain is valid, so that an expired certificate still has its issuer.
    fn of(bundle: &[CertificateDer<'static>], chain: &[CertificateDer<'_>], at: Time) -> Self {
        let has_issued = |ca: &&CertificateDer<'static>| {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates([(*ca).clone()]);
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider().into()).build();
            let at = UnixTime::since_unix_epoch(Duration::from_millis(at.0));
            verifier.is_ok_and(|verifier| verifier.verify_client_cert(&chain[0], &chain[1..], at).is_ok())
        };
        Self {
            trusted: bundle.iter().map(identity::fingerprint).collect(),
            issuers: bundle.iter().filter(has_issued).map(identity::fingerprint).collect(),
        }
    }
}

/// The kind of port that a set of certificates serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// For clients and operators: HTTP/1.1 or HTTP/2, with client certificates only if configured.
    Listener,
    /// For other nodes: HTTP/2 with mutual TLS.
    Peer {
        /// The cluster's name.
        cluster_name: String,
        /// This node.
        node: NodeId,
    },
}

/// A listener's current certificates.
pub struct Certificates {
    files: TlsFiles,
    role: Role,
    is_for_proxy: bool,
    clock: Arc<dyn Clock>,
    current: ArcSwap<Loaded>,
    /// Updated on every reload, which makes open connections check their peer's certificate again.
    readings: watch::Sender<Reading>,
    failures: AtomicU64,
}

/// How many reloads there have been, and how many of them changed something.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Reading {
    pub times: u64,
    pub changes: u64,
}

/// The reload under which a connection's certificate was verified, and a subscription to later reloads.
pub(super) struct Readings {
    pub judged: Reading,
    pub later: watch::Receiver<Reading>,
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Certificates({})", self.files.cert.display())
    }
}

/// Adapts the node's wall clock to rustls.
struct Wall(Arc<dyn Clock>);

impl fmt::Debug for Wall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Wall")
    }
}

impl TimeProvider for Wall {
    fn current_time(&self) -> Option<UnixTime> {
        Some(unix(&*self.0))
    }
}

fn unix(clock: &dyn Clock) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(clock.wall().0))
}

impl TlsFiles {
    /// The paths of all configured files.
    fn paths(&self) -> impl Iterator<Item = &Path> {
        [Some(&self.cert), Some(&self.key), self.ca.as_ref(), self.crl.as_ref()]
            .into_iter()
            .flatten()
            .map(PathBuf::as_path)
    }

    fn read(&self) -> Result<Vec<Vec<u8>>, TlsError> {
        let of = |path: &Path| {
            let failed = |source| TlsError::Read { path: path.to_owned(), source };
            self.judge(path, &fs::metadata(path).map_err(failed)?)?;
            fs::read(path).map_err(failed)
        };
        self.paths().map(of).collect()
    }

    /// Like `read`, but asynchronous.
    async fn read_again(&self) -> Result<Vec<Vec<u8>>, TlsError> {
        let mut texts = Vec::new();
        for path in self.paths() {
            let failed = |source| TlsError::Read { path: path.to_owned(), source };
            self.judge(path, &tokio::fs::metadata(path).await.map_err(failed)?)?;
            texts.push(tokio::fs::read(path).await.map_err(failed)?);
        }
        Ok(texts)
    }

    fn judge(&self, path: &Path, found: &fs::Metadata) -> Result<(), TlsError> {
        let is_exposed = path == self.key && !key_permissions::are_private(found);
        if is_exposed { Err(TlsError::Exposed { path: path.to_owned() }) } else { Ok(()) }
    }

    /// Checks that no CA is trusted for both clients and nodes.
    ///
    /// # Errors
    /// [`TlsError::SharedAuthority`], or the error from reading the files.
    pub fn check_apart(client: &TlsFiles, peer: &TlsFiles) -> Result<(), TlsError> {
        let (Some(of_clients), Some(of_peers)) = (&client.ca, &peer.ca) else { return Ok(()) };
        let read = |path: &PathBuf| {
            let text = fs::read(path).map_err(|source| TlsError::Read { path: path.clone(), source })?;
            certificates(&path.display().to_string(), &text)
        };
        let (one, other) = (read(of_clients)?, read(of_peers)?);
        if one.iter().any(|certificate| other.contains(certificate)) {
            return Err(TlsError::SharedAuthority { client: of_clients.clone(), peer: of_peers.clone() });
        }
        Ok(())
    }
}

impl Certificates {
    /// Reads the files.
    ///
    /// # Errors
    /// [`TlsError`] if the files are unusable, so that start-up fails immediately.
    pub fn read(files: TlsFiles, role: Role, clock: Arc<dyn Clock>) -> Result<Arc<Self>, TlsError> {
        Self::open(files, role, false, clock)
    }

    /// Reads the files for the proxy's port, which also accepts TLS 1.2.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    pub fn read_for_proxy(files: TlsFiles, clock: Arc<dyn Clock>) -> Result<Arc<Self>, TlsError> {
        Self::open(files, Role::Listener, true, clock)
    }

    fn open(files: TlsFiles, role: Role, is_for_proxy: bool, clock: Arc<dyn Clock>) -> Result<Arc<Self>, TlsError> {
        let loaded = load(&files, &role, is_for_proxy, &clock, files.read()?)?;
        let current = ArcSwap::from_pointee(loaded);
        let (readings, _) = watch::channel(Reading::default());
        Ok(Arc::new(Self { files, role, is_for_proxy, clock, current, readings, failures: AtomicU64::new(0) }))
    }

    /// Reloads the files. Returns whether the certificates changed.
    ///
    /// # Errors
    /// [`TlsError`] if the files are unusable. The previous certificates stay in use.
    pub async fn reload(&self) -> Result<bool, TlsError> {
        let changed = self.files.read_again().await.and_then(|texts| self.replace(texts));
        match &changed {
            Ok(true) => tracing::info!(cert = %self.files.cert.display(), "reloaded the certificates"),
            Ok(false) => {}
            Err(error) => {
                self.failures.fetch_add(1, Ordering::Relaxed);
                tracing::error!(%error, "could not reload the certificates; the previous ones stay in use");
            }
        }
        let has_changed = matches!(changed, Ok(true));
        self.readings.send_modify(|reading| {
            reading.times += 1;
            reading.changes += u64::from(has_changed);
        });
        changed
    }

    fn replace(&self, texts: Vec<Vec<u8>>) -> Result<bool, TlsError> {
        if self.current.load().texts == texts {
            return Ok(false);
        }
        self.current.store(Arc::new(load(&self.files, &self.role, self.is_for_proxy, &self.clock, texts)?));
        Ok(true)
    }

    /// When the `cert` and the `ca` in use expire: a chain with its first certificate to expire, a bundle with its last.
    pub fn expiries(&self) -> Vec<(&'static str, Time)> {
        self.current.load().expiries.clone()
    }

    /// The CAs in use, if this is a peer port.
    pub fn peer_cas(&self) -> Option<PeerCas> {
        self.current.load().peer_cas.clone()
    }

    /// The number of failed reloads.
    pub fn reload_failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    /// The identity in a client's certificate. The proxy must tell all its callers apart, so on its port a certificate
    /// without subject alternative names is identified by its subject.
    pub(super) fn shown(&self, chain: &[CertificateDer<'_>]) -> Result<CertificateIdentity, TlsError> {
        let mut shown = identity::shown(chain)?;
        if self.is_for_proxy && shown.names.is_empty() && shown.uris.is_empty() {
            shown.uris.extend(identity::subject_uri(chain));
        }
        Ok(shown)
    }

    pub(super) fn role(&self) -> &Role {
        &self.role
    }

    pub(super) fn server(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current.load().server)
    }

    pub(super) fn client(&self) -> Option<Arc<ClientConfig>> {
        self.current.load().client.clone()
    }

    /// Call this before [`server`](Self::server) or [`client`](Self::client), so that a reload between the two calls
    /// still triggers a new check.
    pub(super) fn readings(&self) -> Readings {
        let mut later = self.readings.subscribe();
        let judged = *later.borrow_and_update();
        Readings { judged, later }
    }

    /// Whether a certificate that was valid at the handshake is still valid. Its signatures are verified again only if
    /// the files have changed.
    pub(super) fn holds(&self, chain: &[CertificateDer<'_>], shown: &CertificateIdentity, files_changed: bool) -> bool {
        if shown.not_after < self.clock.wall() {
            return false;
        }
        if !files_changed {
            return true;
        }
        let Some((leaf, rest)) = chain.split_first() else { return false };
        let current = self.current.load();
        current
            .verifier
            .as_ref()
            .is_some_and(|verifier| verifier.verify_client_cert(leaf, rest, unix(&*self.clock)).is_ok())
    }
}

fn load(
    files: &TlsFiles,
    role: &Role,
    allows_tls12: bool,
    clock: &Arc<dyn Clock>,
    texts: Vec<Vec<u8>>,
) -> Result<Loaded, TlsError> {
    let text = |path: &Path| {
        let at = files.paths().position(|known| known == path).expect("it is one of the files");
        (path.display().to_string(), texts[at].as_slice())
    };
    let (cert_name, cert_text) = text(&files.cert);
    let (key_name, key_text) = text(&files.key);
    let chain = certificates(&cert_name, cert_text)?;
    let key = || private_key(&key_name, key_text);
    if let Role::Peer { cluster_name, node } = role {
        let named = identity::shown(&chain).map_err(|error| unfit(&cert_name, error))?;
        if identity::node_of(&named, cluster_name) != Some(*node) {
            let wanted = identity::node_uri(cluster_name, *node);
            return Err(unfit(&cert_name, format!("the certificate must name exactly one URI, {wanted}")));
        }
    }
    let not_after = |one: &CertificateDer<'_>| Some(identity::shown(std::slice::from_ref(one)).ok()?.not_after);
    let valid_until = chain.iter().filter_map(not_after).min();
    let (mut expiries, mut peer_cas) = (Vec::from_iter(valid_until.map(|at| ("cert", at))), None);
    if let Some((name, bundle)) = files.ca.as_deref().map(text) {
        let bundle = certificates(&name, bundle)?;
        expiries.extend(bundle.iter().filter_map(not_after).max().map(|at| ("ca", at)));
        peer_cas = valid_until.filter(|_| *role != Role::Listener).map(|at| PeerCas::of(&bundle, &chain, at));
    }
    let verifier = match &files.ca {
        Some(ca) => Some(verifier(files, text(ca), files.crl.as_ref().map(|crl| text(crl)))?),
        None => None,
    };
    let server = ServerConfig::builder_with_details(provider().into(), Arc::new(Wall(Arc::clone(clock))))
        .with_protocol_versions(versions(allows_tls12))
        .map_err(|error| unfit("TLS", error))?;
    let server = match &verifier {
        Some(verifier) => server.with_client_cert_verifier(Arc::clone(verifier)),
        None => server.with_no_client_auth(),
    };
    let mut server = server.with_single_cert(chain.clone(), key()?).map_err(|error| unfit(&cert_name, error))?;
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    server.max_early_data_size = 0;
    server.alpn_protocols = match role {
        Role::Listener => vec![b"h2".to_vec(), b"http/1.1".to_vec()],
        Role::Peer { .. } => vec![b"h2".to_vec()],
    };
    let client = match (role, &verifier) {
        (Role::Peer { .. }, Some(verifier)) => {
            let config = ClientConfig::builder_with_details(provider().into(), Arc::new(Wall(Arc::clone(clock))))
                .with_protocol_versions(&[&rustls::version::TLS13])
                .map_err(|error| unfit("TLS", error))?
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(AnyName::new(Arc::clone(verifier))));
            let mut config = config.with_client_auth_cert(chain, key()?).map_err(|error| unfit(&cert_name, error))?;
            config.resumption = Resumption::disabled();
            config.alpn_protocols = vec![b"h2".to_vec()];
            config.enable_sni = false;
            Some(Arc::new(config))
        }
        _ => None,
    };
    Ok(Loaded { texts: texts.clone(), server: Arc::new(server), client, verifier, expiries, peer_cas })
}

fn verifier(
    files: &TlsFiles,
    (ca_name, ca): (String, &[u8]),
    crl: Option<(String, &[u8])>,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(&ca_name, ca)? {
        roots.add(certificate).map_err(|error| unfit(&ca_name, error))?;
    }
    let mut builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider().into());
    if let Some((name, text)) = crl {
        let lists: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(without_bom(text)).collect();
        let lists = lists.ok().filter(|lists| !lists.is_empty());
        let lists = lists.ok_or(TlsError::Pem { what: name, wanted: "list of revoked certificates" })?;
        // Reject the certificates that a list names. A CA without a list is taken to have revoked nothing.
        builder = builder.with_crls(lists).only_check_end_entity_revocation().allow_unknown_revocation_status();
    }
    if files.asked == Asked::Optional {
        builder = builder.allow_unauthenticated();
    }
    builder.build().map_err(|error| unfit(&ca_name, error))
}
