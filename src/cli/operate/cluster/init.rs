//! `semel cluster init`.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::anyhow;
use clap::Args;
use semel_core::{id::Time, json::Json, limits, refusal::Obstacle};
use semel_raft::{FormError, NodeRole};
use semel_runtime::clock::{Clock, SystemClock};
use semel_storage::backup::manifest::parse_time;

use super::{Member, RETRY_PAUSE, check_founders, member, node_list};
use crate::cli::{
    access::token::kept_or_drawn,
    shared::{
        answer::print,
        args::{AdminConnection, Connection},
        call::{Answer, Node},
        endpoints,
        failure::Failure,
        show,
    },
};

/// The default of `--timeout` with `--wait`.
const WAIT_MS_DEFAULT: u32 = 600_000;

#[derive(Debug, Args)]
pub(crate) struct Init {
    /// A member, as ID=PEER_ADDRESS,CLIENT_ADDRESS. Repeat for each node.
    #[arg(long = "node", required = true, value_name = "ID=PEER,CLIENT", value_parser = member)]
    nodes: Vec<Member>,
    /// Create a token with the `cluster` permission in this file. An existing file's token is reused.
    /// Required unless the nodes' configuration has tokens or other credentials.
    #[arg(long, value_name = "FILE")]
    admin_token_file: Option<PathBuf>,
    /// Wait until all nodes are up, for 10 minutes or --timeout. Succeeds if they already are a cluster, unless
    /// this node has lost its data.
    #[arg(long)]
    wait: bool,
    /// After this time (RFC 3339), only check that a cluster exists. Keeps a rerun from replacing a lost cluster with an empty one.
    #[arg(long, value_name = "TIME", value_parser = time)]
    not_after: Option<Time>,
    /// Create an empty cluster even if the backup URL holds another cluster's backup, can't be read or is not set up.
    #[arg(long)]
    ignore_backup: bool,
    /// Create the cluster even if the nodes have no encryption key. It then stores callers' data as plain text.
    #[arg(long, env = "SEMEL_ALLOW_UNENCRYPTED")]
    allow_unencrypted: bool,
    /// Create the cluster even if the nodes have no continuous backup. Nothing then notices if it replaces a lost one.
    #[arg(long, env = "SEMEL_NO_BACKUP")]
    no_backup: bool,
    #[command(flatten)]
    connection: AdminConnection,
}

fn time(text: &str) -> Result<Time, &'static str> {
    parse_time(text.trim()).ok_or("expected an RFC 3339 time, such as 2030-01-31T12:00:00Z")
}

impl Init {
    pub(super) fn run(self) -> Result<(), Failure> {
        let connection =
            self.connection.connection_for(if self.wait { WAIT_MS_DEFAULT } else { limits::CLUSTER_CHANGE_MS });
        let mut request = node_list(&self.nodes)?;
        request.flag("wait", self.wait);
        request.flag("ignore_backup", self.ignore_backup);
        request.flag("allow_unencrypted", self.allow_unencrypted);
        request.flag("no_backup", self.no_backup);
        check_founders(&self.nodes, &BTreeSet::new(), &connection)?;
        let new_token_file = self.admin_token_file.as_deref().filter(|path| !path.exists());
        if let Some(path) = &self.admin_token_file {
            request.text("token", &kept_or_drawn(path)?.reveal());
        }
        let request = request.json();
        let until = Instant::now() + Duration::from_millis(connection.timeout.into());
        let mut last_reason = None;
        let (answer, connection) = loop {
            let once = endpoints::first(&Connection { timeout: 0, ..connection.clone() });
            let failure = match attempt(&once, &request, self.not_after) {
                Ok(answer) => break (answer, once),
                Err(failure) => failure,
            };
            let reason = retry_reason(&failure, self.wait).filter(|_| Instant::now() < until);
            let Some(reason) = reason else { return Err(failure) };
            if self.wait && last_reason.as_ref() != Some(&reason) {
                eprintln!("semel: waiting: {}", show::printable(&reason.replace('\n', "; ")));
            }
            last_reason = Some(reason);
            std::thread::sleep(RETRY_PAUSE);
        };
        print(&connection, &answer);
        if self.wait {
            wait_for_backup_check(&connection, until)?;
        }
        let existed = answer.json.member("created") == Some(&Json::Bool(false));
        // An attempt whose response was lost may have created the cluster with the new token.
        let is_unused = |path: &&Path| existed && (last_reason.is_none() || rejects_token(&connection, path));
        let Some(path) = new_token_file.filter(is_unused) else { return Ok(()) };
        let _ = std::fs::remove_file(path);
        let text =
            format!("the cluster is already initialized with a different token; {} was not created", path.display());
        if !self.wait {
            return Err(anyhow!(text).into());
        }
        eprintln!("semel: {}", show::printable(&text));
        Ok(())
    }
}

fn attempt(connection: &Connection, request: &Json, not_after: Option<Time>) -> Result<Answer, Failure> {
    let node = Node::of(connection)?;
    if not_after.is_none_or(|deadline| SystemClock::default().wall() <= deadline) {
        return node.post("/v1/admin/init", request, limits::CLUSTER_CHANGE_MS);
    }
    let status = node.get("/v1/status")?.json;
    if show::member(&status, "role") == "unformed" {
        let text = "the --not-after deadline has passed and this node is in no cluster; if the cluster lost its \
                    disks, run `semel restore`";
        return Err(anyhow!(text).into());
    }
    if show::member(&status, "role") == NodeRole::WaitingForReplace.as_str() {
        return Err(anyhow!(FormError::WaitingForReplace).into());
    }
    let cluster_id = status.member("cluster_id").cloned().unwrap_or(Json::Null);
    let json = Json::object([("cluster_id", cluster_id), ("created", Json::Bool(false))]);
    Ok(Answer { text: json.to_text().into(), json })
}

/// A new cluster is ready once it has checked its backup. An existing one may be unready for good, so only that counts.
fn wait_for_backup_check(connection: &Connection, until: Instant) -> Result<(), Failure> {
    let node = Node::of(connection)?;
    while let Some(failure) =
        node.get_text("/readyz").err().filter(|why| why.obstacle() == Some(Obstacle::CheckingBackup))
    {
        if Instant::now() >= until {
            return Err(failure);
        }
        std::thread::sleep(RETRY_PAUSE);
    }
    Ok(())
}

/// What to wait for, if another attempt may succeed.
fn retry_reason(failure: &Failure, wait: bool) -> Option<String> {
    match failure {
        Failure::Unavailable { problem, .. } => Some(show::member(problem, "detail")),
        Failure::Refused { problem, .. } if wait && show::member(problem, "code") == "result_unknown" => {
            Some(show::member(problem, "detail"))
        }
        Failure::Unreachable(reason) if wait => Some(reason.clone()),
        _ => None,
    }
}

fn rejects_token(connection: &Connection, file: &Path) -> bool {
    let connection = Connection { token: Some(format!("@{}", file.display())), ..connection.clone() };
    let status = Node::of(&connection).and_then(|node| node.get("/v1/status"));
    matches!(status, Err(Failure::Refused { problem, .. }) if show::member(&problem, "code") == "unauthenticated")
}
