//! `semel forget`: erases a stored outcome early.

use clap::Args;

use crate::cli::shared::{
    answer::ask,
    args::{Connection, Members, RecordName},
    failure::Failure,
    stored_name,
};

#[derive(Debug, Args)]
#[command(after_help = "Example: semel forget 'POST /v1/charges' order-7 --reason 'erasure request 4711'")]
pub(crate) struct Forget {
    #[command(flatten)]
    record: RecordName,
    /// Why it is erased. Stored in the record's history.
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

impl Forget {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let mut members = Members::of(&stored_name::find(&self.connection, self.record)?);
        members.opt_text("reason", self.reason.as_deref());
        ask(&self.connection, "/v1/forget", &members.json())
    }
}
