//! `semel dev`: one node in this process, or several real ones: a parent that starts each as a process of its own over a
//! directory of its own, forms their cluster once, and tells what becomes of them (`layout`, `child`, `parent`,
//! `watching`).

mod child;
mod layout;
mod parent;
mod watching;

use std::{net::SocketAddr, path::Path};

use anyhow::Context;
use clap::Args;
use layout::{Layout, Node};
use semel_api::auth::TokenText;
use semel_core::{id::NodeId, limits};
use semel_node::{
    Node as Running,
    config::{Access, Config, Exposure, Forming, MemberAt, NodeLimits, Overrides, Purpose, Source},
    local_address,
};
use semel_storage::encryption::key_file::{KeySource, generate};
use watching::Way;

use crate::cli::{
    access::{
        certs::{self, NodeHosts},
        token::kept_or_drawn,
    },
    operate::node::{self, NodeFlags},
    shared::{args::ENDPOINT_DEFAULT, failure::Failure, logging, suggest},
};

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  semel dev
  semel dev --data-dir /tmp/semel --listen 127.0.0.1:9000
  semel dev --nodes 3
  semel dev --auth     # then, in another terminal:
  semel token create --token @semel-dev/admin.token --tenant acme \\
      --permission claim
  semel dev --tls      # then, in another terminal:
  semel list --endpoint https://127.0.0.1:7171 \\
      --ca semel-dev/certs/clients-ca.pem
  # encryption at rest; the key is in semel-dev/seal.keys
  semel dev --sealed
  semel dev --secure   # all three
  semel dev --node 2   # restart one node of the local cluster

Needs no configuration. Authentication is off, so it listens on loopback only. Ctrl-C stops it, and its data is kept \
for the next start. Set SEMEL_LOG=debug for more logging.

A node's peer port is its client port + 1, and its admin port + 2. With --nodes 3, each node is a separate process. \
Node 1 uses the --listen port, node 2 that port + 10, and node 3 that port + 20. nodes.json in the data directory \
lists process ids and addresses. Nodes that exit are restarted only with --respawn.")]
pub(crate) struct Dev {
    #[command(flatten)]
    flags: NodeFlags,
    /// Allow listening beyond loopback without authentication.
    #[arg(long)]
    insecure_no_authentication: bool,
    /// Use TLS on all ports, with certificates generated in DATA_DIR/certs.
    #[arg(long)]
    tls: bool,
    /// Require tokens. The first admin token is written to DATA_DIR/admin.token.
    #[arg(long)]
    auth: bool,
    /// Encrypt data at rest with the key in DATA_DIR/seal.keys, which is generated for a new data directory.
    #[arg(long)]
    sealed: bool,
    /// Short for --auth --tls --sealed.
    #[arg(long)]
    secure: bool,
    /// Number of nodes, each in its own process.
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=limits::DEV_NODES_MAX))]
    nodes: u64,
    /// Restart nodes that exit.
    #[arg(long, requires = "nodes")]
    respawn: bool,
    /// Run only this node of an existing local cluster.
    #[arg(long, value_name = "I", conflicts_with_all = ["nodes", "respawn"], value_parser = clap::value_parser!(u64).range(1..))]
    node: Option<u64>,
    /// Exit when this process exits.
    #[arg(long, hide = true, requires = "node", value_name = "PID")]
    parent: Option<u32>,
}

/// Has the log start with small segments that grow with use. The disk reserve stays as it is.
pub(crate) fn with_small_log(mut config: Config) -> Config {
    if config.limits.wal_segment_bytes == limits::WAL_SEGMENT_BYTES_DEFAULT {
        config.limits.disk_reserve = Some(config.limits.disk_reserve_bytes());
        config.limits.wal_segment_bytes = semel_storage::wal::Options::GROWING;
    }
    config
}

/// Puts the peer and admin ports after the client port, unless they are given. They stay on loopback.
fn with_following_ports(mut overrides: Overrides) -> Overrides {
    let Some(listen) = overrides.listen.clone() else { return overrides };
    let Some(port) = listen.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok()) else { return overrides };
    let ip = listen.parse::<SocketAddr>().ok().map(|address| address.ip()).filter(|ip| ip.is_loopback());
    let after = |distance| {
        // With port 0, the system picks one.
        let port = port.checked_add(distance).filter(|_| port != 0).unwrap_or(0);
        SocketAddr::new(ip.unwrap_or([127, 0, 0, 1].into()), port).to_string()
    };
    overrides.peer_listen.get_or_insert_with(|| after(1));
    overrides.admin_listen.get_or_insert_with(|| after(2));
    overrides
}

impl Dev {
    pub(crate) fn run(mut self) -> Result<(), Failure> {
        let all = self.secure;
        (self.auth, self.tls, self.sealed) = (self.auth || all, self.tls || all, self.sealed || all);
        let dir = self.flags.data_dir.get_or_insert_with(|| "./semel-dev".to_owned()).clone();
        let layout = Layout::new(dir);
        match self.node {
            Some(id) => self.run_member(&layout, id),
            None if self.nodes > 1 => self.run_parent(layout),
            None => {
                let known = layout.nodes()?.len();
                if known > 0 {
                    return Err(cluster_is_here(&layout, known));
                }
                let config = self.config(with_following_ports(self.flags.overrides(None)))?;
                self.make_certs(&layout, &[(config.node_id, config.listen.to_string())])?;
                self.make_keys(&layout)?;
                let config = Config { first_token: self.first_token(&layout)?, ..self.secured(&layout, config) };
                let _ = logging::init(&semel_node::config::dev_log(), logging::Format::Text);
                node::open_many_files();
                node::run(config, node::AtHangup::Stop, welcome)
            }
        }
    }

    fn exposure(&self) -> Exposure {
        let said = self.flags.exposure(self.insecure_no_authentication || self.auth);
        // Its own certificates are on every port.
        Exposure {
            plaintext_clients: said.plaintext_clients || self.tls,
            plaintext_peers: said.plaintext_peers || self.tls,
            plaintext_admin: said.plaintext_admin || self.tls,
            ..said
        }
    }

    fn config(&self, overrides: Overrides) -> Result<Config, Failure> {
        Ok(with_small_log(Source::default().with(overrides).check(Purpose::Dev, self.exposure())?))
    }

    /// The certificates of these nodes, where they are wanted.
    fn make_certs(&self, layout: &Layout, nodes: &[(NodeId, String)]) -> Result<(), Failure> {
        if !self.tls {
            return Ok(());
        }
        let hosts = |listen: &str| {
            let host = listen.rsplit_once(':').map_or(listen, |(host, _)| host);
            let mut hosts = vec![host.trim_start_matches('[').trim_end_matches(']').to_owned()];
            hosts.extend(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
            hosts
        };
        let nodes: Vec<_> = nodes.iter().map(|(id, listen)| NodeHosts { id: *id, hosts: hosts(listen) }).collect();
        certs::for_dev(&layout.certs(), &nodes)
    }

    fn secured(&self, layout: &Layout, mut config: Config) -> Config {
        if self.tls {
            config.tls = certs::settings(&layout.certs(), config.node_id, config.tls);
        }
        if self.sealed {
            config.seal = Some(KeySource::File(layout.seal_keys()));
        }
        if self.auth && config.access == Access::Open {
            config.access = Access::Closed;
        }
        config
    }

    /// The key that everything is sealed under, where that is wanted.
    fn make_keys(&self, layout: &Layout) -> Result<(), Failure> {
        let is_made = |id: u64| layout.node_dir(id).join("seal.json").exists();
        // What is sealed already is sealed under a key that isn't here: another one would only hide that.
        let is_sealed = layout.dir().join("seal.json").exists() || (1..=limits::DEV_NODES_MAX).any(is_made);
        if !self.sealed || layout.seal_keys().exists() || is_sealed {
            return Ok(());
        }
        std::fs::create_dir_all(layout.dir()).with_context(|| layout.dir().display().to_string())?;
        generate(&layout.seal_keys(), None).context("the encryption key")?;
        Ok(())
    }

    /// The token of whoever runs this, where tokens are wanted.
    fn first_token(&self, layout: &Layout) -> Result<Option<TokenText>, Failure> {
        if !self.auth {
            return Ok(None);
        }
        std::fs::create_dir_all(layout.dir()).with_context(|| layout.dir().display().to_string())?;
        kept_or_drawn(&layout.admin_token()).map(Some)
    }

    /// The settings of one of several nodes.
    fn member_config(&self, layout: &Layout, node: &Node, all: &[Node]) -> Result<Config, Failure> {
        let flags = &self.flags;
        let named = [
            ("--peer-listen", &flags.peer_listen),
            ("--admin-listen", &flags.admin_listen),
            ("--advertise", &flags.advertise),
            ("--peer-advertise", &flags.peer_advertise),
        ];
        if let Some((flag, _)) = named.iter().find(|(_, value)| value.is_some()) {
            return Err(Failure::Usage(format!(
                "{flag} works only with one node; a cluster derives its ports from --listen"
            )));
        }
        let at = |node: &Node| MemberAt { peer: local_address(&node.peer_listen), client: local_address(&node.listen) };
        let members = all.iter().map(|node| (node.id, at(node))).collect();
        let config = self.config(Overrides {
            data_dir: Some(layout.node_dir(node.id).display().to_string()),
            listen: Some(node.listen.clone()),
            peer_listen: Some(node.peer_listen.clone()),
            admin_listen: Some(node.admin_listen.clone()),
            ..flags.overrides(Some(node.id))
        })?;
        // The nodes share one disk.
        let disk_reserve = Some(limits::DISK_RESERVE_SEGMENTS * limits::DEV_WAL_SEGMENT_BYTES);
        let limits = NodeLimits { disk_reserve, ..config.limits };
        Ok(self.secured(layout, Config { forming: Forming::OnInit, members, limits, ..config }))
    }

    fn run_parent(self, layout: Layout) -> Result<(), Failure> {
        if layout.is_single() {
            let text =
                format!("{} holds a single node's data; use another --data-dir for a cluster", layout.dir().display());
            return Err(Failure::Usage(text));
        }
        let known = layout.nodes()?;
        if !known.is_empty() && known.len() as u64 != self.nodes {
            return Err(cluster_is_here(&layout, known.len()));
        }
        let base = self.flags.listen.clone().unwrap_or_else(|| DEV_LISTEN.to_owned());
        let nodes = (1..=self.nodes).map(|id| Node::at(&base, id)).collect::<Result<Vec<_>, _>>()?;
        for node in &nodes {
            self.member_config(&layout, node, &nodes)?;
        }
        let listening: Vec<_> = nodes.iter().map(|node| (node.id, node.listen.clone())).collect();
        self.make_certs(&layout, &listening)?;
        self.make_keys(&layout)?;
        let ca = self.tls.then(|| certs::clients_ca(&layout.certs()).display().to_string());
        let way = Way { ca, first_token: self.first_token(&layout)? };
        parent::run(layout, nodes, |id| self.arguments(id, &base), self.respawn, way)
    }

    /// What a child is told: everything that the parent was told, and which node it is.
    fn arguments(&self, id: u64, base: &str) -> Vec<String> {
        let mut arguments = vec!["dev".to_owned()];
        let mut add = |flag: &str, value: &str| arguments.extend([flag.to_owned(), value.to_owned()]);
        add("--node", &id.to_string());
        add("--parent", &std::process::id().to_string());
        add("--listen", base);
        let given = [
            ("--data-dir", &self.flags.data_dir),
            ("--store", &self.flags.store),
            ("--token-file", &self.flags.token_file),
        ];
        for (flag, value) in given {
            if let Some(value) = value {
                add(flag, value);
            }
        }
        let switches = [
            ("--insecure-plaintext-clients", self.flags.insecure_plaintext_clients),
            ("--insecure-plaintext-peers", self.flags.insecure_plaintext_peers),
            ("--insecure-plaintext-admin", self.flags.insecure_plaintext_admin),
            ("--insecure-no-authentication", self.insecure_no_authentication),
            ("--tls", self.tls),
            ("--auth", self.auth),
            ("--sealed", self.sealed),
        ];
        arguments.extend(switches.iter().filter(|(_, is_on)| *is_on).map(|(flag, _)| (*flag).to_owned()));
        arguments
    }

    /// One node of a cluster, in this process: for the parent, or for whoever starts a dead one again.
    fn run_member(self, layout: &Layout, id: u64) -> Result<(), Failure> {
        if let Some(parent) = self.parent {
            child::end_with_parent(parent)?;
        }
        let known = layout.nodes()?;
        let Some(listed) = known.iter().find(|node| node.id == id) else {
            let dir = layout.dir().display();
            let text =
                format!("there is no node {id} in {dir}; create a cluster with `semel dev --nodes 3 --data-dir {dir}`");
            return Err(Failure::Usage(text));
        };
        let node = match &self.flags.listen {
            Some(base) => Node::at(base, id)?,
            None => listed.clone(),
        };
        let config = self.member_config(layout, &node, &known)?;
        let _ = logging::init(&semel_node::config::dev_log(), logging::Format::Text);
        node::open_many_files();
        if self.parent.is_some() {
            return node::run(config, node::AtHangup::Stop, |_, _| {});
        }
        let noted = node::run(config, node::AtHangup::Stop, |_, running| {
            let pid = std::process::id();
            match layout.set_pid(id, Some(pid)) {
                Ok(()) => {
                    println!(
                        "node {id} is running: client port {}, admin port {}",
                        running.listen(),
                        running.admin_listen()
                    )
                }
                Err(_) => eprintln!("semel: could not update nodes.json"),
            }
        });
        layout.change(|nodes| {
            let own = nodes.iter_mut().find(|node| node.id == id && node.pid == Some(std::process::id()));
            own.into_iter().for_each(|node| node.pid = None);
        })?;
        noted
    }
}

const DEV_LISTEN: &str = "127.0.0.1:7171";

fn cluster_is_here(layout: &Layout, nodes: usize) -> Failure {
    let dir = layout.dir().display();
    Failure::Usage(format!(
        "{dir} holds a cluster of {nodes} nodes; start it with --nodes {nodes}, or use another --data-dir"
    ))
}

fn welcome(config: &Config, node: &Running) {
    let (listen, admin, data) = (node.listen(), node.admin_listen(), config.data_dir.display());
    let scheme = if config.tls.client.is_some() { "https" } else { "http" };
    let admin_scheme = if config.tls.admin.is_some() { "https" } else { "http" };
    // The commands are for another terminal, which may be in another directory.
    let absolute =
        |path: &Path| suggest::shell_path(&std::path::absolute(path).as_deref().unwrap_or(path).to_string_lossy());
    let (semel, url) = (suggest::program(), format!("{scheme}://{}", local_address(&listen.to_string())));
    let mut flags = if url == ENDPOINT_DEFAULT { String::new() } else { format!(" --endpoint {url}") };
    if let Some(ca) = config.tls.client.as_ref().and_then(|files| files.ca.as_ref()) {
        flags += &format!(" --ca {}", absolute(ca));
    }
    let (mut who, mut first) = ("no authentication".to_owned(), String::new());
    if config.first_token.is_some() {
        let [admin, own] = ["admin.token", "acme.token"].map(|name| config.data_dir.join(name));
        who = format!("tokens required (the admin token is in {})", admin.display());
        // The admin token makes others, and claims nothing itself.
        if !own.exists() {
            first = format!(
                "Make a token:\n\n  {semel} token create{flags} --token @{} --tenant acme --permission claim --permission reconcile --out {}\n\n",
                absolute(&admin),
                absolute(&own)
            );
        }
        flags += &format!(" --token @{}", absolute(&own));
    }
    // The SDKs' test kits, also released ones, take the address from `clients URL`. Keep that word.
    // No page of the manual may use this operation, or its reader would meet a conflict.
    println!(
        "semel dev: one node, {who}. Data directory: {data}

  clients    {scheme}://{listen}    gRPC and HTTP/JSON
  operators  {admin_scheme}://{admin}    admin port: /console /metrics /healthz /readyz /v1/status

{first}Try this twice. The second time it replays the first date, and runs nothing:

  {semel} run try-semel key-1{flags} -- date

Ctrl-C stops it. The data is kept.",
    );
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        dev: Dev,
    }

    #[test]
    fn with_certificates_and_tokens_it_may_be_reached_from_other_machines() {
        let refused = |flags: &[&str]| {
            let line = [&["dev", "--listen", "192.0.2.7:7171"][..], flags].concat();
            let dev = Line::try_parse_from(line).expect("a command line").dev;
            let source = Source::default().with(dev.flags.overrides(None));
            source.check(Purpose::Dev, dev.exposure()).err().map(|error| error.to_string()).unwrap_or_default()
        };
        assert!(refused(&["--auth"]).contains("pass --tls, or pass --insecure-plaintext-clients"));
        assert!(refused(&["--tls"]).contains("pass --auth, or --insecure-no-authentication"));
        assert_eq!(refused(&["--tls", "--auth"]), "");
    }

    #[test]
    fn no_new_key_is_made_over_a_lost_one() {
        let dev = Line::try_parse_from(["dev", "--sealed"]).expect("a command line").dev;
        for sealed in ["seal.json", "node-2/seal.json"] {
            let dir = tempfile::tempdir().expect("a directory");
            let layout = Layout::new(dir.path());
            dev.make_keys(&layout).expect("a new directory");
            let first = std::fs::read(layout.seal_keys()).expect("a key");
            dev.make_keys(&layout).expect("a key that is there");
            assert_eq!(std::fs::read(layout.seal_keys()).expect("the same"), first);
            std::fs::create_dir_all(layout.node_dir(2)).expect("a directory");
            std::fs::write(dir.path().join(sealed), "{}").expect("what tells of the key");
            std::fs::remove_file(layout.seal_keys()).expect("it is lost");
            dev.make_keys(&layout).expect("that is for the node to say");
            assert!(!layout.seal_keys().exists(), "{sealed}");
        }
    }
}
