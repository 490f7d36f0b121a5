//! The configuration file: every key once, with its type, its default and its documentation.

use semel_core::limits;
use serde::Deserialize;

use super::{
    PlacementSettings, ReceiptSettings,
    by_name::{Setting, Table, dotted},
    serve_log,
};

/// A key as it is documented.
#[derive(Clone, Debug)]
pub struct KeyText {
    /// Its name.
    pub name: &'static str,
    /// Its documentation, a line each.
    pub doc: &'static [&'static str],
    /// Its value as TOML; none where there is none by default.
    pub value: Option<String>,
    /// What stands in for a value in the printed file where there is none.
    pub example: String,
}

/// A value as TOML.
pub(super) trait Toml {
    fn toml(&self) -> Option<String>;
}

impl Toml for String {
    fn toml(&self) -> Option<String> {
        Some(toml::Value::String(self.clone()).to_string())
    }
}

impl Toml for Option<String> {
    fn toml(&self) -> Option<String> {
        self.as_ref().and_then(Toml::toml)
    }
}

impl Toml for Option<Vec<String>> {
    fn toml(&self) -> Option<String> {
        let words = self.as_ref()?.iter().cloned().map(toml::Value::String);
        Some(toml::Value::Array(words.collect()).to_string())
    }
}

impl Toml for bool {
    fn toml(&self) -> Option<String> {
        Some(self.to_string())
    }
}

impl Toml for Vec<String> {
    fn toml(&self) -> Option<String> {
        Some(toml::Value::from(self.clone()).to_string())
    }
}

impl Toml for Option<u64> {
    fn toml(&self) -> Option<String> {
        self.map(|number| number.to_string())
    }
}

impl Toml for u64 {
    fn toml(&self) -> Option<String> {
        Some(self.to_string())
    }
}

/// Declares a table of the file: the struct that it is read into, its defaults and its documentation.
macro_rules! table {
    ($(#[doc = $about:literal])* $Name:ident {
        $($(#[doc = $doc:literal])* $key:ident: $Type:ty = $default:expr, $example:expr;)*
    } $($(#[doc = $sub_doc:literal])* [$sub:ident]: $Sub:ty;)*) => {
        $(#[doc = $about])*
        #[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        pub struct $Name {
            $($(#[doc = $doc])* pub $key: $Type,)*
            $($(#[doc = $sub_doc])* pub $sub: $Sub,)*
        }

        impl Default for $Name {
            fn default() -> Self {
                Self { $($key: $default,)* $($sub: <$Sub>::default(),)* }
            }
        }

        impl Table for $Name {
            fn by_name(&mut self, table: &str) -> Vec<(String, &mut dyn Setting)> {
                let keys = [$((dotted(table, stringify!($key)), &mut self.$key as &mut dyn Setting),)*];
                keys.into_iter()$(.chain(self.$sub.by_name(&dotted(table, stringify!($sub)))))*.collect()
            }
        }

        impl $Name {
            /// The names of its keys.
            pub const KEYS: &'static [&'static str] = &[$(stringify!($key),)*];

            /// Its keys as documented, with these values.
            pub fn keys(&self) -> Vec<KeyText> {
                vec![$(KeyText {
                    name: stringify!($key),
                    doc: &[$($doc,)*],
                    value: self.$key.toml(),
                    example: $example.into(),
                },)*]
            }
        }
    };
}

pub(super) use table;

table! {
    /// The file as a whole.
    Settings {
        /// Id of this node: 1 or more, and unique in the cluster. The id of a removed node can't be reused.
        node_id: u64 = 1, "1";
        /// Replace `node_id` by the number that ends the host name, plus `node_id_offset`: semel-0 is node 1.
        node_id_from_hostname: bool = false, "";
        /// Added to the host name's number. Use 0 if the hosts are numbered from 1.
        node_id_offset: u64 = 1, "";
        /// Host name for `node_id_from_hostname` and for the placeholders `{hostname}` and `{ordinal}`, which paths and
        /// addresses may contain, like `{node_id}`. Default: the system's.
        hostname: Option<String> = None, "\"semel-0\"";
        /// Directory for the log, snapshots and store. Only one process can use it at a time.
        data_dir: String = "./semel-data".to_owned(), "";
        /// Cluster name, used in certificates. It is the same on all nodes and fixed at initialization.
        cluster_name: String = "semel".to_owned(), "";
        /// Client port (gRPC and HTTP/JSON). Beyond loopback it needs [tls.client] or --insecure-plaintext-clients.
        listen: String = "127.0.0.1:7171".to_owned(), "";
        /// Peer port, for other nodes only. Beyond loopback it needs [tls.peer] or --insecure-plaintext-peers.
        peer_listen: String = "127.0.0.1:7172".to_owned(), "";
        /// Admin port: console, metrics, health checks and cluster commands. Beyond loopback it needs [tls.admin] or
        /// --insecure-plaintext-admin.
        admin_listen: String = "127.0.0.1:7173".to_owned(), "";
        /// Address advertised to clients. Default: `listen`.
        advertise: Option<String> = None, "\"127.0.0.1:7171\"";
        /// Address advertised to other nodes. Default: `peer_listen`.
        peer_advertise: Option<String> = None, "\"127.0.0.1:7172\"";
        /// Admin address shown in the cluster's status. Default: `admin_listen`, with the host of this node's peer
        /// address in place of a wildcard.
        admin_advertise: Option<String> = None, "\"127.0.0.1:7173\"";
        /// Storage engine: "fjall" or "sled". The store can be rebuilt from the log and snapshots.
        store: String = "fjall".to_owned(), "";
        /// Log filter, as `tracing` directives. SEMEL_LOG overrides it. Reloaded on SIGHUP.
        log: Option<String> = None, format!("\"{}\"", serve_log());
        /// Log format: "text", or "json" for one object per line.
        log_format: String = "text".to_owned(), "";
    }
    /// Timing of consensus.
    [raft]: RaftSettings;
    /// What this node does at most.
    [limits]: LimitSettings;
    /// Who may call.
    [auth]: AuthSettings;
    /// The console on the operators' port.
    [console]: ConsoleSettings;
    /// What is measured.
    [metrics]: MetricsSettings;
    /// Encryption.
    [tls]: TlsSettings;
    /// Sealing of what is stored.
    [seal]: SealSettings;
    /// Continuous backup.
    [backup]: BackupSettings;
    /// Zones and the preferred leader.
    [placement]: PlacementSettings;
    /// Clean-up of receipts.
    [receipts]: ReceiptSettings;
}

table! {
    /// Timing of consensus. The defaults suit round trips of up to 300 ms between nodes.
    RaftSettings {
        /// Leader heartbeat interval in ms. Keep it well above the time of a slow fsync.
        heartbeat_ms: u64 = limits::HEARTBEAT_MS_DEFAULT, "";
        /// Minimum election timeout in ms. Timeouts are random, and at least three quarters of the maximum.
        election_ms_min: u64 = limits::ELECTION_MS_MIN_DEFAULT, "";
        /// Maximum election timeout in ms. Keep it above five round trips between nodes.
        election_ms_max: u64 = limits::ELECTION_MS_MAX_DEFAULT, "";
        /// After a restart, wait for every voter instead of a majority, so that a rolled-back disk is noticed before
        /// it votes. While one voter is down, no other node can restart.
        wait_for_all_members: bool = false, "";
    }
}

table! {
    /// What this node does at most. None of these is part of the replicated state; nodes may differ.
    LimitSettings {
        /// Size of a write-ahead log segment in bytes, at least 1 MiB. Segments are preallocated.
        wal_segment_bytes: u64 = limits::WAL_SEGMENT_BYTES_DEFAULT, "";
        /// Take a snapshot when the log is larger than this many bytes, the last snapshot and 3/4 of the store. At least 4 MiB.
        snapshot_log_bytes: u64 = limits::SNAPSHOT_LOG_BYTES_DEFAULT, "";
        /// Disk space reserved for Raft, in bytes. With less free space, writes fail with `unavailable`. 0 means four
        /// log segments.
        disk_reserve_bytes: u64 = 0, "";
        /// Time in ms after which a proposed command that has not been applied returns `result_unknown`.
        propose_timeout_ms: u64 = limits::PROPOSE_TIMEOUT_MS_DEFAULT, "";
        /// Hours between the starts of integrity checks (scrubs) of the log and snapshots. The first runs at start-up.
        /// A damaged log is reported with its file and offset, and a damaged snapshot is replaced. The store is not
        /// checked, because it can be rebuilt. Deleted data is cleaned up at the same interval, and leaves the disk within
        /// two intervals.
        scrub_hours: u64 = limits::SCRUB_HOURS_DEFAULT, "";
        /// Maximum open connections on the client port, and on the admin port. Further connections are closed.
        connections_max: u64 = limits::CONNECTIONS_DEFAULT, "";
        /// Maximum open connections from one IPv4 address or IPv6 /64 network.
        connections_per_address_max: u64 = limits::CONNECTIONS_PER_ADDRESS_DEFAULT, "";
        /// Close a connection after this many seconds without a request.
        idle_timeout_s: u64 = limits::IDLE_TIMEOUT_S_DEFAULT, "";
        /// Failed authentications allowed per second from one address, with bursts of ten times as many. Further
        /// failures get `rate_limited`. Valid credentials are always accepted.
        authentication_failures_per_s: u64 = limits::AUTHENTICATION_FAILURES_DEFAULT as u64, "";
        /// Close a client connection that has not authenticated within this many ms. At a connection limit, the oldest
        /// unauthenticated connection is closed first.
        unauthenticated_timeout_ms: u64 = limits::UNAUTHENTICATED_TIMEOUT_MS_DEFAULT, "";
        /// TLS handshake timeout in ms.
        handshake_timeout_ms: u64 = limits::HANDSHAKE_TIMEOUT_MS_DEFAULT, "";
        /// Maximum concurrent TLS handshakes per port. Beyond it, the oldest is dropped.
        handshakes_max: u64 = limits::HANDSHAKES_DEFAULT, "";
        /// Time allowed for receiving a request's headers, in ms.
        head_timeout_ms: u64 = limits::HEAD_TIMEOUT_MS, "";
        /// Maximum size of a request's headers in bytes. Larger requests get 431.
        head_bytes_max: u64 = limits::HEAD_BYTES_MAX as u64, "";
        /// Maximum number of request headers. Requests with more get 431.
        head_fields_max: u64 = limits::HEAD_FIELDS_MAX as u64, "";
        /// Reject a request whose body stalls for this many ms. Does not apply to sessions.
        body_idle_timeout_ms: u64 = limits::BODY_IDLE_MS, "";
        /// Maximum concurrent requests on one HTTP/2 connection. Further requests wait at the client.
        streams_per_connection_max: u64 = limits::STREAMS_PER_CONNECTION_MAX as u64, "";
        /// Rate limit per token, certificate or JWT subject, in requests per second on each node. Each item of a batch
        /// or session counts. Excess requests get `rate_limited`. Default: unlimited.
        token_requests_per_s: Option<u64> = None, "1000";
        /// Rate limit per tenant, counted in the same way. Default: unlimited.
        tenant_requests_per_s: Option<u64> = None, "10000";
        /// Throttle a busy tenant to this many requests per second while a quieter tenant is active, to protect the
        /// quieter one's latency. 16777216 turns throttling off. Default: 1000 per CPU.
        flood_requests_per_s: Option<u64> = None, "16000";
    }
}

table! {
    /// Who may call. Tokens of the log (`semel token`) need nothing here.
    AuthSettings {
        /// TOML file of static tokens, reloaded when it changes. Each `[[token]]` has `token`, `tenant`, `operations`
        /// and `permissions`: any of claim, finish, reconcile, read_outcomes and administer, or only cluster, without a tenant.
        /// An optional `name` identifies it in the history.
        token_file: Option<String> = None, "\"/etc/semel/tokens.toml\"";
    }
    /// Callers that show a JSON Web Token.
    [jwt]: JwtSettings;
    /// Callers that show a certificate.
    [certificate]: Vec<CertificateSettings>;
    /// Identity providers.
    [issuer]: Vec<semel_api::auth::jwt::IssuerSettings>;
}

table! {
    /// Callers that show a JSON Web Token of somebody else's: signed by one of these keys, with `exp`, `iat` and `sub`.
    JwtSettings {
        /// JSON Web Key Set with Ed25519 (EdDSA), P-256 (ES256) or RSA (RS256) public keys, each with a `kid`. Reloaded
        /// when it changes; removing a key invalidates its tokens.
        jwks_file: Option<String> = None, "\"/etc/semel/jwks.json\"";
        /// Required value of `iss`.
        issuer: Option<String> = None, "\"https://issuer.example\"";
        /// Value that `aud` must equal or contain.
        audience: Option<String> = None, "\"semel\"";
        /// The claim that names the tenant.
        tenant_claim: String = "semel_tenant".to_owned(), "";
        /// The claim with the list of permissions: claim, finish, reconcile, read_outcomes, administer.
        permissions_claim: String = "semel_permissions".to_owned(), "";
        /// The claim with the list of allowed operation patterns.
        operations_claim: String = "semel_operations".to_owned(), "";
        /// Maximum age of a token in seconds since `iat`, regardless of `exp`.
        age_max_s: u64 = limits::JWT_AGE_S_DEFAULT, "";
    }
}

/// A caller that shows a certificate instead of a token: by its URI or by its DNS name, whole and exact.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CertificateSettings {
    /// A URI among its subject alternative names.
    pub uri: Option<String>,
    /// Or a DNS name among them.
    pub dns: Option<String>,
    /// Whose records. None: the cluster's, with the permission `cluster`.
    pub tenant: Option<String>,
    /// Patterns of operations.
    #[serde(default = "every_operation")]
    pub operations: Vec<String>,
    /// What it may.
    pub permissions: Vec<String>,
}

fn every_operation() -> Vec<String> {
    vec!["*".to_owned()]
}

impl CertificateSettings {
    fn print(&self) -> String {
        let mut text = "\n[[auth.certificate]]\n".to_owned();
        for (name, value) in [("uri", &self.uri), ("dns", &self.dns), ("tenant", &self.tenant)] {
            text += &value.toml().map_or_else(String::new, |value| format!("{name} = {value}\n"));
        }
        for (name, value) in [("operations", &self.operations), ("permissions", &self.permissions)] {
            text += &value.toml().map_or_else(String::new, |value| format!("{name} = {value}\n"));
        }
        text
    }
}

/// How a caller with a certificate is described, in the printed file.
const CERTIFICATE_EXAMPLE: &str = "
# Client certificate authentication. The port's `ca` must have issued it, and one of its names must match exactly.
# [[auth.certificate]]
# uri = \"semel://semel/client/billing\"    # or dns = \"billing.example\"
# tenant = \"acme\"
# operations = [\"*\"]
# permissions = [\"claim\"]
";

table! {
    /// The console on the operators' port: http://ADMIN_LISTEN/console.
    ConsoleSettings {
        /// Host names that browsers use for the console, besides loopback and `admin_listen`.
        hosts: Vec<String> = Vec::new(), "";
        /// Require a second person to confirm each resolution.
        two_person: bool = false, "";
    }
}

table! {
    /// What is measured: http://ADMIN_LISTEN/metrics.
    MetricsSettings {
        /// Export per-tenant metrics. /metrics then needs a credential with the `cluster` permission.
        tenant_labels: bool = false, "";
    }
}

table! {
    /// Encryption: TLS 1.3, on each port that has a certificate. `semel certs` makes a set of one's own.
    TlsSettings {
        /// How often to check the certificate files for changes, in seconds. SIGHUP reloads them immediately.
        reload_s: u64 = limits::RELOAD_S_DEFAULT, "";
        /// Maximum connection age in seconds, with 10% jitter. Requests then have 30 s to finish.
        connection_age_max_s: u64 = limits::CONNECTION_AGE_S_DEFAULT, "";
    }
    /// The clients' port.
    [client]: ListenerTlsSettings;
    /// The other nodes' port. Both ends show a certificate that names a node: semel://CLUSTER_NAME/node/NODE_ID.
    [peer]: ListenerTlsSettings;
    /// The operators' port.
    [admin]: ListenerTlsSettings;
}

table! {
    /// The certificates of one port, PEM.
    ListenerTlsSettings {
        /// Certificate chain (PEM). Without it, the port does not use TLS.
        cert: Option<String> = None, "\"/etc/semel/certs/node-1-client.pem\"";
        /// Private key (PEM), with mode 0600, 0400 or 0440, or 0640 if root owns it.
        key: Option<String> = None, "\"/etc/semel/certs/node-1-client-key.pem\"";
        /// CA bundle for verifying client certificates. The peer port requires one, and it must differ from the
        /// clients' CA.
        ca: Option<String> = None, "\"/etc/semel/certs/clients-ca.pem\"";
        /// Certificate revocation list (PEM).
        crl: Option<String> = None, "\"/etc/semel/certs/clients.crl\"";
        /// Whether a client certificate is "optional" or "required" when `ca` is set.
        client_certificate: String = "optional".to_owned(), "";
        /// Allow this port to listen beyond loopback without TLS.
        insecure_plaintext: bool = false, "";
    }
}

table! {
    /// Sealing: keys, outcomes and all that callers say are encrypted before they reach the log, the store, snapshots and
    /// backups. All nodes alike, one of the two. `semel keys generate` writes a key file.
    SealSettings {
        /// Key file from `semel keys generate`, reloaded on SIGHUP. It needs the same mode as a TLS key. Without
        /// it, the encrypted data can't be recovered.
        key_file: Option<String> = None, "\"/etc/semel/seal.keys\"";
        /// Program and arguments that print a key file, for use with a KMS. Runs at start-up and on SIGHUP, without a
        /// shell, with only PATH set, for at most 30 s.
        key_command: Option<Vec<String>> = None, "[\"/usr/bin/unwrap\", \"semel\"]";
    }
}

table! {
    /// Continuous backup.
    BackupSettings {
        /// Where the leader uploads snapshots and the log: s3://BUCKET/PREFIX, or a directory that all nodes share. S3
        /// credentials come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Default: no continuous backup.
        url: Option<String> = None, "\"s3://backups/semel\"";
        /// Where the leader keeps the current key ring. Required with `[seal]`. It must be outside `url`, in storage
        /// that keeps no deleted versions.
        keyring_url: Option<String> = None, "\"s3://keyrings/semel\"";
        /// URL of an S3-compatible server. Default: AWS_ENDPOINT_URL, or Amazon S3.
        endpoint: Option<String> = None, "\"https://s3.example\"";
        /// Region of the bucket. Default: AWS_REGION, or us-east-1.
        region: Option<String> = None, "\"eu-west-1\"";
        /// Ask the EC2 instance metadata service for credentials if the AWS_* variables provide none.
        instance_credentials: bool = false, "";
        /// Longest time between snapshots while records change, in seconds, at most 7 days. One is taken sooner if the
        /// log outgrows the last one. Deleted outcomes stay in the backup for this time plus `retention_s`.
        snapshot_interval_s: u64 = 21_600, "";
        /// How far back a restore can go, in seconds, at most 35 days. Older objects are deleted.
        retention_s: u64 = 172_800, "";
    }
}

impl Settings {
    /// The tables with their keys and documentation, in the order of the file. The first has no name.
    pub(super) fn tables(&self) -> Vec<(&'static str, &'static str, Vec<KeyText>)> {
        vec![
            ("", "", self.keys()),
            ("raft", "Raft timing. The defaults suit round trips of up to 300 ms between nodes.", self.raft.keys()),
            (
                "limits",
                "Resource limits of this node. They are not replicated and may differ between nodes.",
                self.limits.keys(),
            ),
            ("auth", "Authentication. Tokens created with `semel token` need no configuration.", self.auth.keys()),
            ("auth.jwt", "JWT authentication. Set jwks_file, issuer and audience together.", self.auth.jwt.keys()),
            ("console", "The web console, at /console on the admin port.", self.console.keys()),
            ("metrics", "Prometheus metrics, at /metrics on the admin port.", self.metrics.keys()),
            ("tls", "TLS, on each port that has a certificate. `semel certs` generates certificates.", self.tls.keys()),
            ("tls.client", "TLS on the client port.", self.tls.client.keys()),
            (
                "tls.peer",
                "Mutual TLS on the peer port. Each certificate has the URI semel://CLUSTER_NAME/node/NODE_ID.",
                self.tls.peer.keys(),
            ),
            ("tls.admin", "TLS on the admin port.", self.tls.admin.keys()),
            (
                "seal",
                "Encryption at rest. Set key_file or key_command, with the same keys on all nodes.",
                self.seal.keys(),
            ),
            (
                "backup",
                "Continuous backup, with the same settings on all nodes.",
                super::backup::redacted(&self.backup).keys(),
            ),
            ("placement", "Zones and the preferred leader.", self.placement.keys()),
            ("receipts", "Clean-up of the receipts in applications' databases.", self.receipts.keys()),
        ]
    }

    /// The file that says exactly this, with every key explained.
    pub fn print(&self) -> String {
        let mut text = String::from(
            "# Semel node configuration: semel serve --config FILE\n# Omitted keys keep their \
                 defaults. Flags and SEMEL_* variables override this file.\n",
        );
        for (name, about, keys) in self.tables() {
            text += &print_table(name, about, keys);
            if name == "auth" {
                text += CERTIFICATE_EXAMPLE;
                self.auth.certificate.iter().for_each(|certificate| text += &certificate.print());
                text += &super::jwt::print_issuers(&self.auth.issuer);
            }
        }
        text
    }
}

fn print_table(name: &str, about: &str, keys: Vec<KeyText>) -> String {
    let mut text = String::new();
    if !name.is_empty() {
        text += &format!("\n# {about}\n[{name}]\n");
    }
    for key in keys {
        text.push('\n');
        key.doc.iter().for_each(|line| text += &format!("#{line}\n"));
        text += &match &key.value {
            Some(value) => format!("{} = {value}\n", key.name),
            None => format!("# {} = {}\n", key.name, key.example),
        };
    }
    text
}
