//! How a client is set up.

use std::{
    env,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use semel_core::id::ClusterId;
use semel_runtime::{
    clock::Clock,
    tls::{Pem, Trust},
};

use crate::{
    Client, Error, Event, check_service,
    transport::{
        connector::Connector,
        credential::{Authorization, Token},
        options::{Options, Wall},
    },
};

/// Sets up a [`Client`].
///
/// ```no_run
/// # mod semel { pub use {semel_client::{self as client, Client}, semel_core::fingerprint, semel_proto as proto}; }
/// # async fn example() -> Result<(), semel::client::Error> {
/// use std::time::Duration;
///
/// let semel = semel::Client::builder()
///     .endpoint("http://127.0.0.1:7171")
///     .endpoint("http://127.0.0.1:7181")
///     .tenant("acme")
///     .deadline(Duration::from_secs(5))
///     .connect()
///     .await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default)]
#[must_use = "nothing happens before connect"]
pub struct Builder {
    endpoints: Vec<String>,
    insecure_plaintext: bool,
    cluster_id: Option<ClusterId>,
    token: Option<Token>,
    connector: Connector,
    authorities: Option<Pem>,
    certificate: Option<[Pem; 2]>,
    pub(super) options: Options,
}

impl Builder {
    /// Starts from the environment variables that the command line reads. Empty variables count as unset.
    ///
    /// | Variable | Meaning |
    /// | --- | --- |
    /// | `SEMEL_ENDPOINT` | Comma-separated nodes. Default: `http://127.0.0.1:7171`. |
    /// | `SEMEL_TOKEN` | A token, or `@FILE` for a [`token_file`](Self::token_file). |
    /// | `SEMEL_TENANT` | The default [`tenant`](Self::tenant). |
    /// | `SEMEL_SERVICE` | The [`service`](Self::service). |
    /// | `SEMEL_CA` | The path of a CA bundle. Default: the system's root certificates. |
    /// | `SEMEL_CERT`, `SEMEL_KEY` | The paths of a client certificate and its key. |
    /// | `SEMEL_FOLLOW_RESTORES` | `true` or `false`: see [`follow_restores`](Self::follow_restores). |
    ///
    /// The files are read again when they change.
    ///
    /// # Errors
    /// [`Error::Configuration`] if a certificate file can't be read, or a value is invalid.
    pub fn from_env() -> Result<Self, Error> {
        Self::from_variables(|name| env::var_os(name).map(|value| value.to_string_lossy().into_owned()))
    }

    /// Like [`from_env`](Self::from_env), with the values from elsewhere. The command line passes its flags.
    #[doc(hidden)]
    pub fn from_variables(lookup: impl Fn(&str) -> Option<String>) -> Result<Self, Error> {
        let value = |name| lookup(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty());
        let file = |option| value(option).map(|path| read_pem(option, path.as_ref())).transpose();
        let mut builder =
            Self::default().endpoint(value("SEMEL_ENDPOINT").as_deref().unwrap_or("http://127.0.0.1:7171"));
        builder.options.tenant = value("SEMEL_TENANT");
        builder.options.service = value("SEMEL_SERVICE");
        builder.options.follow_restores =
            match value("SEMEL_FOLLOW_RESTORES").map(|text| text.to_lowercase()).as_deref() {
                Some("1" | "true" | "yes" | "on") => true,
                Some("0" | "false" | "no" | "off") | None => false,
                Some(_) => return Err(Error::setting("SEMEL_FOLLOW_RESTORES", "expected true or false")),
            };
        builder.authorities = file("SEMEL_CA")?;
        builder.token = value("SEMEL_TOKEN").map(|token| match token.strip_prefix('@') {
            Some(path) => Token::File(path.into()),
            None => Token::Text(token),
        });
        match (file("SEMEL_CERT")?, file("SEMEL_KEY")?) {
            (Some(cert), Some(key)) => Ok(Self { certificate: Some([cert, key]), ..builder }),
            (None, None) => Ok(builder),
            _ => {
                Err(Error::Configuration { option: "SEMEL_CERT", problem: "set it together with SEMEL_KEY".to_owned() })
            }
        }
    }

    /// Adds a node, or a comma-separated list, such as `http://127.0.0.1:7171`. With several, the client fails over.
    pub fn endpoint(mut self, endpoint: impl Into<String>) -> Self {
        self.endpoints.push(endpoint.into());
        self
    }

    /// Adds several nodes.
    pub fn endpoints<E: Into<String>>(mut self, endpoints: impl IntoIterator<Item = E>) -> Self {
        self.endpoints.extend(endpoints.into_iter().map(Into::into));
        self
    }

    /// The bearer token. It determines the tenant.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = Some(Token::Text(token.into()));
        self
    }

    /// A file that holds the token. It is read again while the client runs, so the token can be renewed.
    pub fn token_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.token = Some(Token::File(path.into()));
        self
    }

    /// The default tenant. With a token, it must be the token's.
    pub fn tenant(mut self, tenant: impl Into<String>) -> Self {
        self.options.tenant = Some(tenant.into());
        self
    }

    /// The default principal: the end user or account that keys belong to.
    pub fn principal(mut self, principal: impl Into<String>) -> Self {
        self.options.principal = Some(principal.into());
        self
    }

    /// The name of this application. It marks the client's records, so that only its own resolvers are asked about
    /// them. It is stored unencrypted.
    pub fn service(mut self, name: impl Into<String>) -> Self {
        self.options.service = Some(name.into());
        self
    }

    /// Time limit for a call, including retries but not a wait for another owner. Default: 15 s.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.options.deadline = deadline;
        self
    }

    /// Time limit for one try of a call. Default: 5 s.
    pub fn attempt_deadline(mut self, attempt: Duration) -> Self {
        self.options.attempt = attempt;
        self
    }

    /// How long `complete`, `release` and `suspend` wait for the server before they go on in the background. Default: 60 s.
    pub fn report_deadline(mut self, report: Duration) -> Self {
        self.options.report = report;
        self
    }

    /// How long [`Client::close`] waits. Default: 30 s.
    pub fn drain_timeout(mut self, drain: Duration) -> Self {
        self.options.drain = drain;
        self
    }

    /// New claims fail as `unavailable` while this many reports are queued. Default: 10,000.
    pub fn reports_max(mut self, reports: usize) -> Self {
        self.options.reports_max = reports.max(1);
        self
    }

    /// The same for the size of the queued reports. Default: 64 MiB.
    pub fn report_bytes_max(mut self, bytes: usize) -> Self {
        self.options.report_bytes_max = bytes.max(1);
        self
    }

    /// Moves to a cluster that was restored from the known one, and never back, instead of failing with
    /// [`Error::ClusterChanged`]. Default: false.
    pub fn follow_restores(mut self, follow: bool) -> Self {
        self.options.follow_restores = follow;
        self
    }

    /// Adds a hook for metrics. It must not block. If it panics, that is logged and ignored.
    pub fn on_event(mut self, hook: impl Fn(&Event) + Send + Sync + 'static) -> Self {
        self.options.telemetry.hooks.push(Arc::new(hook));
        self
    }

    /// Opens the `tracing` spans `semel.run` and `semel.call`, at level info. Default: false.
    pub fn spans(mut self, enabled: bool) -> Self {
        self.options.telemetry.has_spans = enabled;
        self
    }

    /// Supplies the W3C `traceparent` for each store call. Default: that of the request which the layer is handling,
    /// or of [`with_traceparent`](crate::with_traceparent).
    pub fn traceparent(mut self, current: impl Fn() -> Option<String> + Send + Sync + 'static) -> Self {
        self.options.telemetry.trace_sources.push(Arc::new(current));
        self
    }

    /// Carries a context to every attempt of a [durable function](crate::Client::durable), also to a worker's.
    ///
    /// `capture` runs in the caller's task, and returns up to 8 KiB as JSON. The first caller's value is stored,
    /// encrypted like the input. `restore` gets it with each attempt, which it must await.
    ///
    /// ```
    /// tokio::task_local!(static TENANT: String);
    ///
    /// let semel = semel_client::Client::builder()
    ///     .context(|| TENANT.try_get().ok(), |tenant, attempt| TENANT.scope(tenant, attempt));
    /// ```
    #[cfg(feature = "serde")]
    pub fn context<C, F>(
        mut self,
        capture: impl Fn() -> Option<C> + Send + Sync + 'static,
        restore: impl Fn(C, std::pin::Pin<Box<dyn Future<Output = ()> + Send>>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        C: serde::Serialize + serde::de::DeserializeOwned,
        F: Future<Output = ()> + Send + 'static,
    {
        self.options.context = Some(crate::values::context::ContextHook::new(capture, restore));
        self
    }

    /// The cluster to trust. Default: the first that answers successfully. See [`Client::trust_cluster`].
    pub fn cluster_id(mut self, id: ClusterId) -> Self {
        self.cluster_id = Some(id);
        self
    }

    /// Allows sending the token unencrypted to other machines. Anyone on the network path can then read it.
    pub fn insecure_plaintext(mut self) -> Self {
        self.insecure_plaintext = true;
        self
    }

    /// The CA bundle (PEM) for verifying `https://` nodes. Default: the system's root certificates.
    pub fn ca(mut self, authorities: impl Into<Vec<u8>>) -> Self {
        self.authorities = Some(Pem::from(authorities.into()));
        self
    }

    /// The client certificate and its private key (PEM), for mutual TLS.
    pub fn certificate(mut self, cert: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        self.certificate = Some([cert.into(), key.into()].map(Pem::from));
        self
    }

    /// Like [`ca`](Self::ca), from a file. New connections use what it holds by then.
    ///
    /// # Errors
    /// [`Error::Configuration`] if it can't be read.
    pub fn ca_file(mut self, path: impl AsRef<Path>) -> Result<Self, Error> {
        self.authorities = Some(read_pem("ca", path.as_ref())?);
        Ok(self)
    }

    /// Like [`certificate`](Self::certificate), from files. New connections use what they hold by then.
    ///
    /// # Errors
    /// [`Error::Configuration`] if one can't be read.
    pub fn certificate_files(mut self, cert: impl AsRef<Path>, key: impl AsRef<Path>) -> Result<Self, Error> {
        self.certificate = Some([read_pem("cert", cert.as_ref())?, read_pem("key", key.as_ref())?]);
        Ok(self)
    }

    /// The wall clock. Default: the system's. Leases always use the monotonic clock.
    #[doc(hidden)]
    pub fn clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.options.wall = Wall(clock);
        self
    }

    /// The network that connections are made over. Default: the system's.
    #[cfg(feature = "server")]
    #[doc(hidden)]
    pub fn net(mut self, net: Arc<dyn semel_runtime::net::Net>) -> Self {
        self.connector.net = Some(net);
        self
    }

    /// Connects to the first node that can be reached.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if no node can be reached, [`Error::Configuration`] if a setting is invalid.
    pub async fn connect(self) -> Result<Client, Error> {
        let client = self.connect_lazy()?;
        client.reach().await?;
        Ok(client)
    }

    /// Returns a client that connects on first use, for services that may start before Semel.
    ///
    /// # Errors
    /// [`Error::Configuration`] if a setting is invalid.
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    pub fn connect_lazy(mut self) -> Result<Client, Error> {
        self.options.service.as_deref().map_or(Ok(()), check_service)?;
        let endpoints = self.endpoints.iter().flat_map(|list| list.split(',')).map(str::trim);
        let endpoints: Vec<String> = endpoints.filter(|endpoint| !endpoint.is_empty()).map(str::to_owned).collect();
        let has_https = endpoints.iter().any(|endpoint| endpoint.to_ascii_lowercase().starts_with("https://"));
        let uses_tls = has_https || self.authorities.is_some();
        if !uses_tls && self.certificate.is_some() {
            return Err(wrong_ca("a client certificate needs an https:// endpoint"));
        }
        let trust = uses_tls.then(|| Trust::renewing(self.authorities, self.certificate));
        let trust =
            trust.transpose().map_err(|error| wrong_ca(&error.to_string()))?.map(|trust| trust.speaking(&[b"h2"]));
        // A client with a token or with TLS never follows a leader to a plaintext address on another machine.
        let plaintext_anywhere = self.insecure_plaintext || (self.token.is_none() && trust.is_none());
        let authorization = self.token.take().map(Authorization::new).transpose();
        self.options.authorization =
            authorization.map_err(|problem| Error::Configuration { option: "token", problem })?;
        let connector = self.connector.with_trust(trust);
        Client::start(&endpoints, plaintext_anywhere, connector, self.cluster_id, self.options)
    }
}

fn read_pem(option: &'static str, path: &Path) -> Result<Pem, Error> {
    Pem::read(path).map_err(|error| Error::setting(option, format!("could not read {}: {error}", path.display())))
}

fn wrong_ca(problem: &str) -> Error {
    Error::Configuration { option: "ca", problem: problem.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_token_never_leaves_the_machine_in_plaintext() {
        let with = |token: bool| {
            let builder = Client::builder().endpoint("http://192.0.2.7:7171");
            if token { builder.token("semel_secret") } else { builder }
        };
        assert!(matches!(with(true).connect_lazy(), Err(Error::Configuration { .. })));
        assert!(with(true).insecure_plaintext().connect_lazy().is_ok());
        assert!(with(false).connect_lazy().is_ok());
    }

    #[test]
    fn a_token_is_shown_nowhere() {
        let authorization = Authorization::Fixed("Bearer semel_hidden".parse().unwrap());
        let builder = Client::builder().token("semel_hidden");
        assert!(!format!("{authorization:?} {builder:?}").contains("hidden"));
    }
}
