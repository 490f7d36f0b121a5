//! `semel serve`, and running one node in this process until a signal ends it.

pub(crate) mod single;

use std::{path::PathBuf, time::Duration};

use anyhow::Context;
use clap::{Args, ValueEnum};
use semel_core::limits;
use semel_node::{
    Node, NodeError,
    config::{self, Config, ConfigError, Environment, Exposure, Overrides, Purpose, Source, check_portable, serve_log},
};
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::shared::{
    failure::Failure,
    logging::{self, Format, LogFlags},
    systemd,
    variables::Plain,
};

/// What both commands can be told.
#[derive(Debug, Args)]
pub(crate) struct NodeFlags {
    /// Data directory.
    #[arg(long, env = "SEMEL_DATA_DIR", value_name = "DIR")]
    pub(crate) data_dir: Option<String>,
    /// Address of the client port (gRPC and HTTP/JSON).
    #[arg(long, env = "SEMEL_LISTEN", value_name = "HOST:PORT")]
    pub(crate) listen: Option<String>,
    /// Address of the peer port, for traffic between nodes.
    #[arg(long, env = "SEMEL_PEER_LISTEN", value_name = "HOST:PORT")]
    pub(crate) peer_listen: Option<String>,
    /// Address of the admin port (console, metrics, health checks and cluster commands).
    #[arg(long, env = "SEMEL_ADMIN_LISTEN", value_name = "HOST:PORT")]
    pub(crate) admin_listen: Option<String>,
    /// Address advertised to clients.
    #[arg(long, env = "SEMEL_ADVERTISE", value_name = "HOST:PORT")]
    pub(crate) advertise: Option<String>,
    /// Address advertised to other nodes.
    #[arg(long, env = "SEMEL_PEER_ADVERTISE", value_name = "HOST:PORT")]
    pub(crate) peer_advertise: Option<String>,
    /// Storage engine: fjall or sled.
    #[arg(long, env = "SEMEL_STORE", value_name = "ENGINE")]
    pub(crate) store: Option<String>,
    /// TOML file of static access tokens.
    #[arg(long, env = "SEMEL_TOKEN_FILE", value_name = "FILE")]
    pub(crate) token_file: Option<String>,
    /// Allow the client port to listen beyond loopback without TLS.
    #[arg(long)]
    pub(crate) insecure_plaintext_clients: bool,
    /// Allow the peer port to listen beyond loopback without TLS.
    #[arg(long)]
    pub(crate) insecure_plaintext_peers: bool,
    /// Allow the admin port to listen beyond loopback without TLS.
    #[arg(long)]
    pub(crate) insecure_plaintext_admin: bool,
}

impl NodeFlags {
    pub(crate) fn overrides(&self, node_id: Option<u64>) -> Overrides {
        Overrides {
            node_id,
            data_dir: self.data_dir.clone(),
            listen: self.listen.clone(),
            peer_listen: self.peer_listen.clone(),
            admin_listen: self.admin_listen.clone(),
            advertise: self.advertise.clone(),
            peer_advertise: self.peer_advertise.clone(),
            store: self.store.clone(),
            token_file: self.token_file.clone(),
        }
    }

    pub(crate) fn exposure(&self, no_authentication: bool) -> Exposure {
        Exposure {
            plaintext_clients: self.insecure_plaintext_clients,
            plaintext_peers: self.insecure_plaintext_peers,
            plaintext_admin: self.insecure_plaintext_admin,
            no_authentication,
        }
    }
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  semel serve --print-config > semel.toml
  semel serve --config semel.toml
  # once, in another terminal
  semel cluster init --allow-unencrypted --no-backup \\
      --admin-token-file admin.token --node 1=127.0.0.1:7172,127.0.0.1:7171

Every key has a variable, such as SEMEL_TLS_PEER_CERT for tls.peer.cert, and with SEMEL_DATA_DIR no file is needed. \
Flags override variables, which override the file. Set SEMEL_LOG=debug for more logging. SIGHUP reloads the token file, \
certificates and the `log` setting. SIGTERM stops the node after in-flight requests finish. Requests need a token: \
create the first with `semel cluster init --admin-token-file`, and others with `semel token create`.")]
pub(crate) struct Serve {
    /// Configuration file (TOML).
    #[arg(long, env = "SEMEL_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Print the effective configuration with comments, and exit: with status 2 if it is invalid.
    #[arg(long)]
    print_config: bool,
    /// Run as the only node, from variables alone: it initializes and maintains itself. See
    /// docs/operations/containers.md.
    #[arg(long, env = "SEMEL_SINGLE_NODE", conflicts_with = "config", value_parser = Plain(clap::builder::BoolishValueParser::new()))]
    single_node: bool,
    /// Id of this node.
    #[arg(long, env = "SEMEL_NODE_ID", value_name = "N")]
    node_id: Option<u64>,
    #[command(flatten)]
    flags: NodeFlags,
    #[command(flatten)]
    log: LogFlags,
}

impl From<NodeError> for Failure {
    fn from(error: NodeError) -> Self {
        match error {
            // Files that the configuration names: as a wrong configuration. Nothing was opened or changed.
            error @ (NodeError::Keys(_) | NodeError::Tokens(_) | NodeError::KeySet(_) | NodeError::Tls(_)) => {
                Failure::Usage(error.to_string())
            }
            error => Failure::Failed(error.into()),
        }
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        Failure::Usage(error.to_string())
    }
}

impl Serve {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let source = self.config.as_deref().map_or_else(|| Ok(Source::default()), Source::read)?;
        let environment = Environment::new(std::env::vars_os());
        let misspellings = environment.misspellings();
        // Without a file, variables are the whole configuration, so a misspelt one is an error and not a warning.
        if self.config.is_none() && !misspellings.is_empty() {
            return Err(Failure::Usage(misspellings.join("\n")));
        }
        let mut source = environment.resolve(source, self.flags.overrides(self.node_id))?;
        let secrets = self.single_node.then(|| single::Secrets::read(source.settings())).transpose()?;
        if let Some(secrets) = &secrets {
            let environment = Environment::new(std::env::vars_os().chain(secrets.variables()));
            source = environment.resolve(Source::default(), self.flags.overrides(self.node_id))?;
        }
        let settings = source.settings();
        let format = self.log.log_format.or_else(|| Format::from_str(&settings.log_format, true).ok());
        let format = format.ok_or_else(|| Failure::Usage(r#"`log_format` must be "text" or "json""#.to_owned()))?;
        if self.print_config {
            print!("{}", config::print(&source));
            misspellings.iter().for_each(|message| eprintln!("semel: warning: {message}"));
            check_portable(&source)?;
            if let Err(error) = source.check(Purpose::Serve, self.flags.exposure(false)) {
                eprintln!("semel: warning: a node would not start here: {error}");
            }
            return Ok(());
        }
        if self.config.is_none() && self.flags.data_dir.is_none() {
            let text = "serve needs --config FILE or SEMEL_DATA_DIR; create a file with \
                        `semel serve --print-config > semel.toml`";
            return Err(Failure::Usage(text.to_owned()));
        }
        let config = source.check(Purpose::Serve, self.flags.exposure(false))?;
        if self.config.is_none() && config.seal.is_none() && std::env::var_os(single::KEY).is_some() {
            return Err(Failure::Usage(format!("{} is read only with SEMEL_SINGLE_NODE=true", single::KEY)));
        }
        let has_public_console = self.single_node && !config.console.hosts.is_empty();
        let start = async |config| match has_public_console {
            true => semel_node::start_with_public_console(config).await,
            false => Node::start(config).await,
        };
        let placement = config::placement(&source)?;
        let tenants_with_own_table = config::tenants_with_own_table(&source)?;
        let filter = logging::init(&settings.log.clone().unwrap_or_else(serve_log), format);
        misspellings.iter().for_each(|message| tracing::warn!("{message}"));
        keep_memory_off_the_disk();
        open_many_files();
        let file = self.config;
        run_with(
            start,
            config,
            AtHangup::Reload(Box::new(move || filter.read_again(file.as_deref()))),
            |config, node| {
                semel_node::place(node, placement);
                semel_node::set_tenants_with_own_table(node, tenants_with_own_table);
                let (listen, admin) = (node.listen(), node.admin_listen());
                tracing::info!(node_id = config.node_id, %listen, %admin, "serving");
                if let Some(secrets) = &secrets {
                    secrets.maintain(config, node);
                }
            },
        )
    }
}

/// What SIGHUP means: to a service, that its files have changed; to a command in a terminal, that the terminal is gone.
pub(crate) enum AtHangup {
    /// The node reads its files again; and whoever runs it, this.
    Reload(Box<dyn Fn()>),
    Stop,
}

/// Runs a node until SIGTERM or Ctrl-C: then it takes no more, answers what is in flight, and closes its files.
pub(crate) fn run(config: Config, at_hangup: AtHangup, started: impl FnOnce(&Config, &Node)) -> Result<(), Failure> {
    run_with(Node::start, config, at_hangup, started)
}

fn run_with(
    start: impl AsyncFnOnce(Config) -> Result<Node, NodeError>,
    config: Config,
    at_hangup: AtHangup,
    started: impl FnOnce(&Config, &Node),
) -> Result<(), Failure> {
    let runtime = tokio::runtime::Runtime::new().context("could not start the async runtime")?;
    let ended = runtime.block_on(async {
        // Listened to before the start: a signal during it ends the node too.
        let mut terminate = signal(SignalKind::terminate()).context("SIGTERM")?;
        let mut interrupt = signal(SignalKind::interrupt()).context("SIGINT")?;
        let mut hangup = signal(SignalKind::hangup()).context("SIGHUP")?;
        let signalled = async {
            tokio::select! {
                _ = terminate.recv() => "SIGTERM",
                _ = interrupt.recv() => "Ctrl-C",
            }
        };
        tokio::pin!(signalled);
        let node = tokio::select! {
            node = start(config.clone()) => node?,
            _ = &mut signalled => return Ok(()),
        };
        started(&config, &node);
        let status = format!("node {} listening on {}", config.node_id, node.listen());
        let hangups = async {
            while let (Some(()), AtHangup::Reload(read_again)) = (hangup.recv().await, &at_hangup) {
                tracing::info!("SIGHUP: reloading files");
                read_again();
                node.reload().await;
            }
        };
        let mut result = Ok(());
        let reason = tokio::select! {
            signal = signalled => signal,
            () = hangups => "SIGHUP",
            () = node.removed() => "this node was removed from its cluster",
            id = semel_node::missing_key(&node) => {
                let text = format!("encryption key {id} is missing and the cluster still needs it; put it back");
                result = Err(Failure::Usage(text));
                "an encryption key is missing"
            }
            never = systemd::supervise(&status, async || semel_node::ping(&node).await) => match never {},
        };
        systemd::stopping();
        tracing::info!(reason, "stopping");
        if tokio::time::timeout(Duration::from_millis(limits::NODE_STOP_MS), node.stop()).await.is_err() {
            tracing::warn!("shutdown timed out; all acknowledged writes are durable");
        }
        result
    });
    #[cfg(feature = "otel")]
    crate::cli::shared::traces::end();
    // A thread that hangs in the file system must not keep the process.
    runtime.shutdown_background();
    ended
}

/// A core dump would hold callers' outcomes and credentials.
pub(crate) fn keep_memory_off_the_disk() {
    use rustix::process::{Resource, Rlimit, setrlimit};
    if let Err(error) = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) }) {
        tracing::warn!(%error, "could not disable core dumps");
    }
}

/// Each connection is an open file, and shells allow few at first: what they allow at most is taken.
pub(crate) fn open_many_files() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
    {
        tracing::warn!(%error, ?current, ?maximum, "could not raise the open file limit");
    }
}
