//! `semel investigate`: reserves an indeterminate record while a person finds out what happened.

use clap::Args;
use semel_core::json::Json;

use crate::cli::shared::{
    answer::ask,
    args::{Connection, Members, RecordName, decimal, duration_ms, local_actor},
    failure::Failure,
    stored_name,
};

#[derive(Debug, Args)]
#[command(after_help = "Example: semel investigate 'POST /v1/charges' order-7 --lease 5m")]
pub(crate) struct Investigate {
    #[command(flatten)]
    record: RecordName,
    /// How long to reserve the record. Default: the policy's lease.
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    lease: Option<u32>,
    /// Your name in the record's history. Default: the local user. With a token, the token is recorded.
    #[arg(long)]
    actor: Option<String>,
    /// Fail unless the record has this version.
    #[arg(long, value_name = "N", value_parser = decimal)]
    version: Option<u64>,
    /// Fail unless the record belongs to this service, named as in `semel list`. Can be repeated.
    #[arg(long, value_name = "NAME")]
    service: Vec<String>,
    /// Announce that you may send the request again. Do so only within the answer's resend_ms_left.
    #[arg(long)]
    resend: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Investigate {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let mut members = Members::of(&stored_name::find(&self.connection, self.record)?);
        members.opt_number("lease_ms", self.lease);
        members.text("actor", &self.actor.unwrap_or_else(local_actor));
        if let Some(version) = self.version {
            members.value("version", Json::u64_text(version));
        }
        members.texts("services", &self.service);
        members.flag("resend", self.resend);
        ask(&self.connection, "/v1/investigate", &members.json())
    }
}
