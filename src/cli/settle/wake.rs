//! `semel wake`: makes calls that wait for an outcome look again now.

use clap::Args;

use crate::cli::shared::{
    answer::{note, print},
    args::{Connection, Members, RecordName, pair},
    call::Node,
    failure::Failure,
    show,
};

#[derive(Debug, Args)]
#[command(
    override_usage = "semel wake [OPTIONS] <OP> <KEY>\n       semel wake [OPTIONS] --label <NAME=VALUE>",
    after_help = "Examples:
  semel wake checkout 5d0c7a9e-41f3 --principal 42
  semel wake --label intent=pi_3Nk

Prints how many open calls it has found, and exits with 0 even if there are none. A wake carries no message: the step \
asks its provider again. It never releases a held or stopped call."
)]
pub(crate) struct Wake {
    /// The function's name.
    #[arg(value_name = "OP", requires = "key", required_unless_present = "label")]
    operation: Option<String>,
    /// The call's key.
    #[arg(value_name = "KEY")]
    key: Option<String>,
    /// Instead of OP and KEY: every call with exactly this label.
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair, conflicts_with_all = ["operation", "principal", "formerly"])]
    label: Option<(String, String)>,
    /// Tenant. Default: the token's tenant, or `default` without authentication.
    #[arg(long, env = "SEMEL_TENANT")]
    tenant: Option<String>,
    /// The end user or account that the key belongs to.
    #[arg(long)]
    principal: Option<String>,
    /// An earlier name of the operation. Can be repeated.
    #[arg(long, value_name = "OP")]
    formerly: Vec<String>,
    #[command(flatten)]
    connection: Connection,
}

impl Wake {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let Self { operation, key, label, tenant, principal, formerly, connection } = self;
        let mut members = Members::default();
        if let Some((operation, key)) = operation.zip(key) {
            members.value("record", RecordName { operation, key, tenant, principal }.json());
            members.texts("formerly", &formerly);
            // A person may have copied a hashed id from a record.
            members.flag("stored_principal", true);
        } else {
            members.opt_text("tenant", tenant.as_deref());
            members.pairs("labels", label.as_slice())?;
        }
        let answer = Node::of(&connection)?.post("/v1/wake", &members.json(), 0)?;
        print(&connection, &answer);
        if show::member(&answer.json, "woken") == "0" {
            note(&connection, "No call was woken. It may have ended or be held; look for it with `semel find`.");
        }
        Ok(())
    }
}
