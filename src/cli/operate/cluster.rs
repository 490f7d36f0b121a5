//! `semel cluster`: initializes a cluster, changes its members and shows its status. Any node accepts these commands,
//! and forwards to the leader what only that can do.

mod catch_up;
mod init;
mod joining;

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use catch_up::CatchUp;
use clap::{Args, Subcommand};
use joining::Joining;
pub(crate) use joining::{check_founders, refuse_replaced_tokens};
use semel_core::{
    id::Time,
    json::{Json, Number},
    limits,
};
use semel_storage::progress::Jobs;

use crate::cli::shared::{
    answer::print,
    args::{AdminConnection, Connection, Members},
    call::Node,
    endpoints,
    failure::Failure,
    jobs,
    standing::Standing,
};

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Initialize a cluster. Safe to repeat with the same nodes.
    #[command(after_help = "Examples:
  semel cluster init --node 1=10.0.0.1:7172,10.0.0.1:7171
  semel cluster init --admin-endpoint http://10.0.0.1:7173 \\
      --node 1=10.0.0.1:7172,10.0.0.1:7171 \\
      --node 2=10.0.0.2:7172,10.0.0.2:7171 --node 3=10.0.0.3:7172,10.0.0.3:7171
  # also create the first admin token
  semel cluster init --admin-token-file admin.token \\
      --node 1=10.0.0.1:7172,10.0.0.1:7171

A backup in a directory must have a file named semel-backup, which shows that its disk is mounted. Without --wait, every node must already be running. Of two concurrent attempts, at most one succeeds.")]
    Init(init::Init),
    /// Show each node's role, replication lag, disk space, clock offset and release.
    #[command(after_help = "Example: semel cluster status --json")]
    Status {
        #[command(flatten)]
        connection: AdminConnection,
    },
    /// Add a node as a non-voting learner. It must be running and not in a cluster.
    #[command(after_help = "Example:
  # then: semel cluster promote 4
  semel cluster add 4=10.0.0.4:7172,10.0.0.4:7171")]
    Add {
        /// The node, as ID=PEER_ADDRESS,CLIENT_ADDRESS. Node ids can't be reused.
        #[arg(value_name = "ID=PEER,CLIENT", value_parser = member)]
        node: Member,
        /// Wait until the node has caught up and serves, for as long as it makes progress.
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        connection: AdminConnection,
    },
    /// Promote a learner to a voter once it has caught up.
    #[command(after_help = "Example: semel cluster promote 4

Waits as long as the node makes progress, or until --timeout if you give one.")]
    Promote {
        /// Node id.
        #[arg(value_name = "ID")]
        id: u64,
        #[command(flatten)]
        connection: AdminConnection,
    },
    /// Remove a node permanently. Its process exits, and its id can't be reused.
    #[command(after_help = "Example: semel cluster remove 2")]
    Remove {
        #[command(flatten)]
        which: Forcible,
        #[command(flatten)]
        connection: AdminConnection,
    },
    /// Rebuild a node that lost its disk, optionally on another machine.
    #[command(after_help = "Examples:
  semel cluster replace 2
  semel cluster replace 2 --node 2=10.0.0.9:7172,10.0.0.9:7171

The node needs the cluster's encryption keys and static tokens. Existing data on it is moved aside, not deleted. \
Returns once the node serves, and waits as long as it makes progress, or until --timeout if you give one. The replacement continues if you interrupt this command.")]
    Replace {
        #[command(flatten)]
        which: Forcible,
        /// The node's new addresses.
        #[arg(long, value_name = "ID=PEER,CLIENT", value_parser = member)]
        node: Option<Member>,
        #[command(flatten)]
        connection: AdminConnection,
    },
    /// Change the addresses of members, which keep their disks.
    #[command(after_help = "Examples:
  semel cluster set-address 2=10.0.0.9:7172,10.0.0.9:7171
  semel cluster set-address 1=10.1.0.1:7172,10.1.0.1:7171 \\
      2=10.1.0.2:7172,10.1.0.2:7171 3=10.1.0.3:7172,10.1.0.3:7171

Start the nodes at their new addresses first. If a majority has moved, name them all in one command.")]
    SetAddress {
        /// A member and its new addresses, as ID=PEER_ADDRESS,CLIENT_ADDRESS.
        #[arg(required = true, value_name = "ID=PEER,CLIENT", value_parser = member)]
        nodes: Vec<Member>,
        #[command(flatten)]
        connection: AdminConnection,
    },
    /// Transfer leadership to another node.
    #[command(after_help = "Example: semel cluster transfer 3")]
    Transfer {
        /// Node id.
        #[arg(value_name = "ID")]
        id: u64,
        #[command(flatten)]
        connection: AdminConnection,
    },
    /// End the quarantine after a restore or a disk rollback: unknown keys can be claimed again.
    ///
    /// Do this only when no request that the old cluster handled after the backup can still be retried, or when you have
    /// recorded them all. It prints which unknown requests stay held, and until when.
    #[command(after_help = "Example: semel cluster end-quarantine")]
    EndQuarantine {
        /// State that every request which had an effect in the gap is now resolved or continued.
        ///
        /// The calls that have waited for their first effect then go on as new ones. If the statement is false, a `once`
        /// step can run twice. It covers all tenants and can't be withdrawn. You can also make it after the quarantine.
        #[arg(long)]
        all_recorded: bool,
        #[command(flatten)]
        connection: AdminConnection,
    },
    /// State that the applications' receipts are complete, so that new requests with steps run after a restore.
    ///
    /// You state that no application database has lost or cleaned up a receipt since the gap's start, which `semel cluster
    /// status` shows, and that handlers which begin with a transaction did so then too and let its error end them. A request
    /// whose first step is a transaction that finds no receipt then counts as new, also if it is already held.
    /// You also state that every call of such a durable function begins with the same transaction, whatever it has read.
    ///
    /// If the statement is false, a `once` step can run twice. It covers all tenants and can't be withdrawn. The next
    /// restore with a gap resets it.
    #[command(after_help = "Example: semel cluster trust-receipts")]
    TrustReceipts {
        #[command(flatten)]
        connection: AdminConnection,
    },
    /// State that the calls of the backup stood still in the gap, so that they go on after a restore.
    ///
    /// You state that no call of a durable function that is open in the backup has sent a step other than a `retry` step,
    /// has finished, or was cancelled or resolved in the gap, which `semel cluster status` shows. The calls that were
    /// waiting or only started then go on, also if they are already held.
    ///
    /// If the statement is false, a `once` step can run twice. It covers all tenants and can't be withdrawn. The next
    /// restore with a gap resets it.
    #[command(after_help = "Example: semel cluster trust-calls")]
    TrustCalls {
        #[command(flatten)]
        connection: AdminConnection,
    },
    /// Let claims run although the nodes could not read their backup, or could not repeat a lost cancellation.
    ///
    /// `semel doctor` says why claims wait. If a disk is an old copy, the requests that it lacks can run again, and so can
    /// a key whose cancellation you have not repeated. The audit log records this decision.
    #[command(after_help = "Example: semel cluster resume-claims")]
    ResumeClaims {
        #[command(flatten)]
        connection: AdminConnection,
    },
    /// Make a superseded or copied cluster the active one. The other cluster at its `backup.url` stops serving.
    ///
    /// This cluster lacks the other's writes, so it goes into quarantine. Nothing changes if it is already active.
    #[command(after_help = "Example: semel cluster take-over")]
    TakeOver {
        #[command(flatten)]
        connection: AdminConnection,
    },
    /// Confirm that the nodes' clocks are right after a stop of over three days, so that the cluster serves again.
    ///
    /// Check the date first. Every lease and window that has ended by that time ends for good, and its key can run again.
    /// If the clocks are wrong, correct them instead: the cluster then serves with all of its keys.
    #[command(after_help = "Example: semel cluster confirm-time 2026-01-31T09:30:00Z")]
    ConfirmTime {
        /// The current time (RFC 3339). It must be within 15 minutes of the nodes' clocks.
        #[arg(value_name = "TIME", value_parser = super::restore::moment)]
        time: Time,
        #[command(flatten)]
        connection: AdminConnection,
    },
    /// Take and verify a snapshot, then compact the log.
    ///
    /// Requests have priority, so millions of records take minutes on a busy node. The snapshot continues if you
    /// interrupt this command.
    #[command(after_help = "Example: semel cluster snapshot 2")]
    Snapshot {
        /// Node id. Default: the node at --admin-endpoint.
        #[arg(value_name = "ID")]
        id: Option<u64>,
        #[command(flatten)]
        connection: AdminConnection,
    },
}

/// A node, and whether what protects the cluster is to be passed by.
#[derive(Debug, Args)]
pub(crate) struct Forcible {
    /// Node id.
    #[arg(value_name = "ID")]
    id: u64,
    /// Proceed even if too few live members would remain, or the old disk was seen recently.
    #[arg(long)]
    force: bool,
}

impl Forcible {
    fn members(&self) -> Members {
        let mut members = id_member(self.id);
        members.flag("force", self.force);
        members
    }
}

/// A member as it is named.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    id: u64,
    peer: String,
    client: String,
}

/// `ID=PEER,CLIENT`.
pub(crate) fn member(text: &str) -> Result<Member, String> {
    let rule = || "expected ID=PEER_ADDRESS,CLIENT_ADDRESS, such as 1=10.0.0.1:7172,10.0.0.1:7171".to_owned();
    let (id, addresses) = text.split_once('=').ok_or_else(rule)?;
    let (peer, client) = addresses.split_once(',').ok_or_else(rule)?;
    let id = semel_core::id::parse_decimal(id).filter(|id| *id > 0).ok_or_else(rule)?;
    let is_address = |text: &str| text.rsplit_once(':').is_some_and(|(h, p)| !h.is_empty() && p.parse::<u16>().is_ok());
    if !is_address(peer) || !is_address(client) || client.contains(',') {
        return Err(rule());
    }
    Ok(Member { id, peer: peer.to_owned(), client: client.to_owned() })
}

impl Member {
    /// Its id.
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// Where clients reach it.
    pub(crate) fn client(&self) -> &str {
        &self.client
    }

    /// As a request names it, by its id.
    pub(crate) fn json(&self) -> Json {
        Json::object([("peer", self.peer.as_str().into()), ("client", self.client.as_str().into())])
    }

    fn members(&self) -> Members {
        let mut members = id_member(self.id);
        members.text("peer", &self.peer);
        members.text("client", &self.client);
        members
    }
}

fn id_member(id: u64) -> Members {
    let mut members = Members::default();
    let number = Number::parse(&id.to_string()).expect("an integer is a JSON number");
    members.value("id", Json::Number(number));
    members
}

impl ClusterCommand {
    pub(crate) fn run(self) -> Result<(), Failure> {
        match self {
            ClusterCommand::Init(init) => init.run(),
            ClusterCommand::SetAddress { nodes, connection } => {
                change(&connection.connection(), "set_address", node_list(&nodes)?, limits::CLUSTER_CHANGE_MS)
            }
            ClusterCommand::Status { connection } => Standing::ask(&connection.connection()),
            ClusterCommand::Add { node, wait, connection } => {
                let plain = connection.clone().connection();
                Joining::new(node.id, Some(&node), &plain).check()?;
                change(&plain, "add", node.members(), limits::CLUSTER_CHANGE_MS)?;
                if wait { CatchUp::new(node.id, Some(&node), connection)?.wait() } else { Ok(()) }
            }
            ClusterCommand::Promote { id, connection } => {
                CatchUp::new(id, None, connection)?.change("promote", id_member(id))
            }
            ClusterCommand::Remove { which, connection } => {
                change(&connection.connection(), "remove", which.members(), limits::CLUSTER_CHANGE_MS)
            }
            ClusterCommand::Replace { which, node, connection } => {
                let mut members = which.members();
                if let Some(node) = &node {
                    if node.id != which.id {
                        return Err(Failure::Usage(
                            "a replaced node keeps its id; use the same id in --node".to_owned(),
                        ));
                    }
                    members.value("node", node.members().json());
                }
                CatchUp::new(which.id, node.as_ref(), connection)?.change("replace", members)
            }
            ClusterCommand::TakeOver { connection } => {
                change(&connection.connection(), "backup", super::backup::action("take_over"), 0)?;
                eprintln!(
                    "semel: restart the proxies and clients that used the other cluster: they never return to one they left"
                );
                Ok(())
            }
            ClusterCommand::Transfer { id, connection } => {
                change(&connection.connection(), "transfer", id_member(id), limits::CLUSTER_CHANGE_MS)
            }
            ClusterCommand::EndQuarantine { all_recorded, connection } => {
                let verb = if all_recorded { "all_recorded" } else { "end_doubt" };
                change(&connection.connection(), verb, Members::default(), 0)
            }
            ClusterCommand::TrustReceipts { connection } => {
                change(&connection.connection(), "trust_receipts", Members::default(), 0)
            }
            ClusterCommand::TrustCalls { connection } => {
                change(&connection.connection(), "trust_calls", Members::default(), 0)
            }
            ClusterCommand::ConfirmTime { time, connection } => {
                let mut members = Members::default();
                members.text("time", &time.text());
                change(&connection.connection(), "confirm_time", members, 0)
            }
            ClusterCommand::ResumeClaims { connection } => {
                change(&connection.connection(), "resume_claims", Members::default(), 0)
            }
            ClusterCommand::Snapshot { id, connection } => snapshot(id, &connection.connection()),
        }
    }
}

/// The `nodes` field of a request.
fn node_list(nodes: &[Member]) -> Result<Members, Failure> {
    if nodes.iter().map(Member::id).collect::<BTreeSet<_>>().len() != nodes.len() {
        return Err(Failure::Usage("each node needs a different id".to_owned()));
    }
    let mut members = Members::default();
    members.value("nodes", Json::object(nodes.iter().map(|node| (node.id.to_string(), node.json()))));
    Ok(members)
}

/// Asks for a change. One that is refused for now (another change, no leader) is asked for again until the
/// time is over; what keeps it back is told meanwhile.
fn change(connection: &Connection, verb: &str, members: Members, wait_ms: u32) -> Result<(), Failure> {
    let connection = &endpoints::best(connection);
    let once = Connection { timeout: 0, ..connection.clone() };
    let (node, path, request) = (Node::of(&once)?, format!("/v1/admin/{verb}"), members.json());
    let until = Instant::now() + Duration::from_millis(u64::from(connection.timeout));
    let wait_ms = if wait_ms == 0 { connection.timeout.max(limits::CLUSTER_CHANGE_MS) } else { wait_ms };
    let mut said = String::new();
    loop {
        let (why, failure) = match node.post(&path, &request, wait_ms) {
            Ok(answer) => {
                print(connection, &answer);
                return Ok(());
            }
            Err(failure @ Failure::Unavailable { .. }) => (failure.text(), failure),
            Err(failure) => return Err(failure),
        };
        if Instant::now() + RETRY_PAUSE >= until {
            return Err(failure);
        }
        if why != said {
            eprintln!("{why}");
            said = why;
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

/// The pause before a change that is refused for now is asked for again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

fn snapshot(id: Option<u64>, connection: &Connection) -> Result<(), Failure> {
    let connection = &if id.is_some() { endpoints::best(connection) } else { endpoints::first(connection) };
    let members = id.map_or_else(Members::default, id_member);
    // If the node's admin port is unknown, the one that was named may be it. If not, it says so.
    let endpoint = id.map(|id| Standing::admin_endpoint(id, connection)).transpose()?.flatten();
    let endpoint = endpoint.unwrap_or_else(|| connection.endpoint.clone());
    let node = Node::of(&Connection { endpoint, ..connection.clone() })?;
    print(connection, &jobs::snapshot(node, Jobs::SNAPSHOT, "/v1/admin/snapshot", members.json())?);
    Ok(())
}
