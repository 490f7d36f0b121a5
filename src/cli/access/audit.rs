//! `semel audit`: what was done, row by row, as each chain proves it.

use std::{
    io::{self, Write},
    path::PathBuf,
};

use clap::Subcommand;
use semel_core::json::Json;

use crate::cli::{
    shared::{
        args::{Connection, Members},
        call::Node,
        failure::Failure,
        show,
    },
    tools::verify,
};

#[derive(Debug, Subcommand)]
pub(crate) enum AuditCommand {
    /// Export an audit log as JSON lines.
    #[command(after_help = "Examples:
  semel audit export --tenant acme > acme.audit
  semel audit export --tenant acme --from 1200
  semel verify audit acme.audit

Each line is one row of a hash chain: `row` holds the stored bytes, `hash` is their SHA-256, and the next row \
repeats it as `previous`. The last line is the head. Store its hash elsewhere: `semel verify audit FILE --head HASH` \
then detects truncation. With a `cluster` token and no --tenant, this exports the cluster's audit log.")]
    Export {
        /// Tenant to export. Default: the token's tenant, or the cluster's log for a `cluster` token.
        #[arg(long, env = "SEMEL_TENANT")]
        tenant: Option<String>,
        /// Sequence number of the first row to export.
        #[arg(long = "from", value_name = "SEQ", default_value_t = 1)]
        from_seq: u64,
        #[command(flatten)]
        connection: Connection,
    },
    /// Check a file of the daily export, and print it with its encrypted fields in plain text.
    #[command(after_help = "Example: semel audit decrypt rows.audit --keys seal.keys --keyring semel.ring")]
    Decrypt {
        /// A file from `audit/` at the backup's URL.
        file: PathBuf,
        /// The cluster's key file.
        #[arg(long, value_name = "FILE")]
        keys: PathBuf,
        /// The `.ring` file from the backup's key ring URL.
        #[arg(long, value_name = "FILE")]
        keyring: PathBuf,
    },
}

/// One page of a tenant's audit log, or of the token's own.
pub(crate) fn page(node: &Node, tenant: Option<&str>, from_seq: u64) -> Result<Json, Failure> {
    let mut members = Members::default();
    members.opt_text("tenant", tenant);
    members.text("from_seq", &from_seq.to_string());
    members.number("page_size", semel_core::limits::PAGE_SIZE_MAX);
    Ok(node.post("/v1/audit", &members.json(), 0)?.json)
}

impl AuditCommand {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let (tenant, mut from_seq, connection) = match self {
            Self::Export { tenant, from_seq, connection } => (tenant, from_seq, connection),
            Self::Decrypt { file, keys, keyring } => return verify::audit::decrypt(&file, &keys, &keyring),
        };
        let node = Node::of(&connection)?;
        let mut out = io::stdout().lock();
        loop {
            let page = page(&node, tenant.as_deref(), from_seq)?;
            if let Some(Json::Array(rows)) = page.member("events") {
                for row in rows {
                    writeln!(out, "{}", show::json(&row.to_text())).map_err(anyhow::Error::new)?;
                }
            }
            let next = page.member("next_seq").and_then(Json::as_str).and_then(|text| text.parse().ok());
            match next {
                Some(next) => from_seq = next,
                None => {
                    let head = page.member("head").cloned().unwrap_or(Json::Null);
                    writeln!(out, "{}", show::json(&Json::object([("head", head)]).to_text()))
                        .map_err(anyhow::Error::new)?;
                    return Ok(());
                }
            }
        }
    }
}
