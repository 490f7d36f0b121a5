//! `semel audit`: what was done, row by row, as each chain proves it.

use std::io::{self, Write};

use clap::Subcommand;
use semel_core::json::Json;

use super::{
    args::{Connection, Members},
    call::Node,
    failure::Failure,
    show,
};

#[derive(Debug, Subcommand)]
pub(super) enum AuditCommand {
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
}

impl AuditCommand {
    pub(super) fn run(self) -> Result<(), Failure> {
        let AuditCommand::Export { tenant, mut from_seq, connection } = self;
        let node = Node::of(&connection)?;
        let mut out = io::stdout().lock();
        loop {
            let mut members = Members::default();
            members.opt_text("tenant", tenant.as_deref());
            members.text("from_seq", &from_seq.to_string());
            members.number("page_size", semel_core::limits::PAGE_SIZE_MAX);
            let page = node.post("/v1/audit", &members.json(), 0)?.json;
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
