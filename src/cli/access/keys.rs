//! `semel keys`: the keys that everything is sealed under.

use std::{path::PathBuf, sync::Arc};

use clap::{Args, Subcommand};
use semel_core::{json::Json, limits};
use semel_storage::{
    disk::OsDisk,
    encryption::{
        Keychain,
        key_file::{KeyFileError, KeySource, generate},
    },
};

use crate::cli::shared::{
    answer::print,
    args::{AdminConnection, Connection, Members},
    call::Node,
    endpoints,
    failure::Failure,
    standing::Standing,
};

#[derive(Debug, Subcommand)]
pub(crate) enum KeysCommand {
    /// Generate a key-encryption key and add it to a key file.
    Generate(Generate),
    /// Check that a key file has every key that a data directory needs. The `install` script of `semel setup` runs this.
    #[command(hide = true, after_help = "Example: semel keys check seal.keys --data-dir /var/lib/semel")]
    Check {
        /// The key file.
        file: PathBuf,
        /// The node's data directory.
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
    },
    /// Show the encryption keys, which nodes have them, and rotation progress.
    #[command(after_help = "Example: semel keys status --json

Keep a key in the key file at least until its state is `unused` and no exported key ring needs it. Re-encryption \
progress is shown when the leader is reachable.")]
    Status {
        #[command(flatten)]
        connection: AdminConnection,
    },
    /// Rotate the key-encryption key or the data keys.
    #[command(after_help = "Examples:
  # add a key, and hand it out: semel setup --renew, or copy it and send SIGHUP
  semel keys generate --out seal.keys
  semel keys rotate
  semel keys rotate --to 7
  # existing records are re-encrypted in the background
  semel keys rotate --data --tenant acme

Every voter and learner must have the key. Rotation continues in the background, also across leader changes. `semel \
keys status` shows its progress.")]
    Rotate {
        /// Id of the key to rotate to. Default: the highest id.
        #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u32).range(1..), conflicts_with = "data")]
        to: Option<u32>,
        /// Rotate data keys instead of the key-encryption key.
        #[arg(long)]
        data: bool,
        /// Rotate only this tenant's data key. Default: every tenant's and the cluster's.
        #[arg(long, value_name = "TENANT", requires = "data")]
        tenant: Option<String>,
        #[command(flatten)]
        connection: AdminConnection,
    },
    /// Turn on encryption at rest for an existing cluster.
    #[command(after_help = "Example:
  semel keys enable   # after adding [seal] to every node's configuration

New data is encrypted immediately and existing records in the background. Older logs, snapshots and backups stay \
unencrypted.")]
    Enable {
        #[command(flatten)]
        connection: AdminConnection,
    },
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  semel keys generate --out seal.keys
  semel keys generate --out seal.keys --id 7

Copy the file to every node and set [seal] key_file. A new cluster uses the key with the highest id. Keep a copy \
away from the data disks: without this file, the encrypted data can't be recovered.")]
pub(crate) struct Generate {
    /// Key file to create or add to.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Id of the new key; ids can't be reused. Default: the next id.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    id: Option<u32>,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

impl KeysCommand {
    pub(crate) fn run(self) -> Result<(), Failure> {
        match self {
            KeysCommand::Generate(command) => command.run(),
            KeysCommand::Check { file, data_dir } => Ok(check(file, data_dir)?),
            KeysCommand::Status { connection } => status(&connection.connection()),
            KeysCommand::Rotate { to, data, tenant, connection } => {
                let mut members = Members::default();
                members.opt_number("to", to);
                members.flag("data", data);
                members.opt_text("tenant", tenant.as_deref());
                operate(&connection.connection(), "/v1/admin/keys/rotate", &members.json())
            }
            KeysCommand::Enable { connection } => {
                operate(&connection.connection(), "/v1/admin/keys/enable", &Members::default().json())
            }
        }
    }
}

fn check(file: PathBuf, data_dir: PathBuf) -> anyhow::Result<()> {
    let keys = Keychain::read(Some(KeySource::File(file)), Arc::new(OsDisk), data_dir)?;
    anyhow::ensure!(!keys.lacked_key_at_start(), "the file lacks a key that is in use; see `semel keys status`");
    Ok(())
}

/// Asks an operators' port, and prints what came of it.
pub(crate) fn operate(connection: &Connection, path: &str, request: &Json) -> Result<(), Failure> {
    let connection = &endpoints::best(connection);
    let answer = Node::of(connection)?.post(path, request, limits::CLUSTER_CHANGE_MS)?;
    print(connection, &answer);
    Ok(())
}

/// Asks the leader, where it is known and can be reached.
fn status(connection: &Connection) -> Result<(), Failure> {
    let request = Members::default().json();
    let path = "/v1/admin/keys/status";
    let connection = &endpoints::best(connection);
    if let Ok(Some(endpoint)) = Standing::leader_endpoint(connection) {
        let leader = Connection { endpoint, timeout: 0, ..connection.clone() };
        if let Ok(answer) = Node::of(&leader)?.post(path, &request, 0) {
            print(connection, &answer);
            return Ok(());
        }
    }
    operate(connection, path, &request)
}

impl Generate {
    fn run(self) -> Result<(), Failure> {
        match generate(&self.out, self.id) {
            Ok(id) => {
                match self.json {
                    true => println!("{}", serde_json::json!({"path": self.out.to_string_lossy(), "id": id})),
                    false => println!("wrote key {id} to {}", self.out.display()),
                }
                Ok(())
            }
            Err(error @ (KeyFileError::Taken { .. } | KeyFileError::Exposed { .. })) => {
                Err(Failure::Usage(error.to_string()))
            }
            Err(error) => Err(Failure::Failed(error.into())),
        }
    }
}
