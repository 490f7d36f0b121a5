//! `semel tenant`: the end of one.

use clap::{Args, Subcommand};
use semel_core::id::Uuid;
use semel_runtime::entropy;

use super::keys::operate;
use crate::cli::shared::{
    args::{AdminConnection, Members, uuid},
    failure::Failure,
};

#[derive(Debug, Subcommand)]
pub(crate) enum TenantCommand {
    /// Permanently close a tenant and destroy its encryption keys. This can't be undone.
    #[command(after_help = "Example:
  semel tenant shred acme --confirm acme --reason 'contract ended'
  semel tenant status acme
  # overwrite the previously exported key ring
  semel backup --out backups/monday --keyring keys/semel.ring

All requests for the tenant are rejected from now on, and its name can't be reused. Its keys are deleted from every \
node, and their copies in logs, snapshots and stores are erased in the background. Older backups can still be read \
with an older key ring, so overwrite your exported key ring.")]
    Shred(Shred),
    /// Show the progress of shredding a tenant on each node.
    #[command(after_help = "Example: semel tenant status acme")]
    Status {
        /// The tenant.
        #[arg(value_name = "TENANT")]
        tenant: String,
        #[command(flatten)]
        connection: AdminConnection,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Shred {
    /// The tenant.
    #[arg(value_name = "TENANT")]
    tenant: String,
    /// The tenant's name again, to confirm.
    #[arg(long, value_name = "TENANT")]
    confirm: String,
    /// Reason, recorded in the cluster's audit log.
    #[arg(long)]
    reason: String,
    /// Accept that logs and backups from before encryption was turned on stay readable.
    #[arg(long)]
    older_copies_stay: bool,
    /// Request id, for retrying this command. Default: a random UUID.
    #[arg(long, value_name = "UUID", value_parser = uuid)]
    request_id: Option<Uuid>,
    #[command(flatten)]
    connection: AdminConnection,
}

impl TenantCommand {
    pub(crate) fn run(self) -> Result<(), Failure> {
        match self {
            TenantCommand::Shred(shred) => shred.run(),
            TenantCommand::Status { tenant, connection } => {
                let mut members = Members::default();
                members.text("tenant", &tenant);
                operate(&connection.connection(), "/v1/admin/tenant/status", &members.json())
            }
        }
    }
}

impl Shred {
    fn run(self) -> Result<(), Failure> {
        let Self { tenant, confirm, reason, older_copies_stay, request_id, connection } = self;
        let mut members = Members::default();
        members.text("tenant", &tenant);
        members.text("confirm", &confirm);
        members.text("reason", &reason);
        members.text("request_id", &request_id.unwrap_or_else(entropy::uuid).hyphenated());
        members.flag("older_copies_stay", older_copies_stay);
        operate(&connection.connection(), "/v1/admin/tenant/shred", &members.json())
    }
}
