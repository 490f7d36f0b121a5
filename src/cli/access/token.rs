//! Tokens: made, listed, ended.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use anyhow::Context;
use clap::{Args, Subcommand};
use semel_api::auth::TokenText;
use semel_core::json::Json;

use crate::cli::shared::{
    answer::{ask, print},
    args::{Connection, Members, duration_s},
    call::Node,
    failure::Failure,
};

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token. Its secret is shown only once.
    #[command(after_help = "Examples:
  semel token create --tenant acme --permission claim \\
      --operation 'POST /v1/*' --out acme.token
  semel token create --tenant acme --permission reconcile \\
      --permission read_outcomes --ttl 30d --note 'night shift'

Your own token (--token) needs the `administer` permission for the tenant, or `cluster`.")]
    Create(Create),
    /// Show what a configuration grants to a JWT, or why it rejects it.
    Check(super::token_check::Check),
    /// List tokens, without their secrets.
    #[command(after_help = "Example: semel token list --tenant acme")]
    List {
        /// Tenant. Default: the token's tenant, or all tenants for a `cluster` token.
        #[arg(long, env = "SEMEL_TENANT")]
        tenant: Option<String>,
        /// Tokens per page.
        #[arg(long)]
        page_size: Option<u32>,
        /// Cursor returned by the previous page.
        #[arg(long)]
        cursor: Option<String>,
        #[command(flatten)]
        connection: Connection,
    },
    /// Revoke a token immediately on every node.
    #[command(after_help = "Example: semel token revoke gaytemzugu3doobz --reason 'left the company'")]
    Revoke {
        /// Token id: the part between `semel_` and the dot.
        #[arg(value_name = "ID")]
        id: String,
        /// Reason, recorded in the audit log.
        #[arg(long)]
        reason: String,
        #[command(flatten)]
        connection: Connection,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Create {
    /// Tenant of the new token. Default: your token's tenant, or none with `--permission cluster`.
    #[arg(long, env = "SEMEL_TENANT")]
    tenant: Option<String>,
    /// Allowed operation; a trailing * matches any suffix. Can be repeated. Default: all.
    #[arg(long = "operation", value_name = "PATTERN")]
    operations: Vec<String>,
    /// Permission: claim, finish, reconcile, read_outcomes or administer (can be repeated), or only cluster.
    #[arg(long = "permission", value_name = "P", required = true)]
    permissions: Vec<String>,
    /// Lifetime, at most 366d. Default: 90d.
    #[arg(long, value_name = "DURATION", value_parser = duration_s)]
    ttl: Option<u32>,
    /// Description, shown by `semel token list`.
    #[arg(long, value_name = "TEXT")]
    note: Option<String>,
    /// Write the token to this new file instead of printing it.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    connection: Connection,
}

impl TokenCommand {
    pub(crate) fn run(self) -> Result<(), Failure> {
        match self {
            TokenCommand::Create(create) => create.run(),
            TokenCommand::Check(check) => check.run(),
            TokenCommand::List { tenant, page_size, cursor, connection } => {
                let mut members = Members::default();
                members.opt_text("tenant", tenant.as_deref());
                members.opt_number("page_size", page_size);
                members.opt_text("cursor", cursor.as_deref());
                ask(&connection, "/v1/token/list", &members.json())
            }
            TokenCommand::Revoke { id, reason, connection } => {
                let mut members = Members::default();
                members.text("token_id", &id);
                members.text("reason", &reason);
                ask(&connection, "/v1/token/revoke", &members.json())
            }
        }
    }
}

impl Create {
    fn run(self) -> Result<(), Failure> {
        // Drawn here, and written down before it is asked for: a lost answer loses no token, and asking again is harmless.
        let token = TokenText::draw();
        if let Some(out) = &self.out {
            keep(out, &token).with_context(|| out.display().to_string())?;
        }
        let mut members = Members::default();
        let list = |items: &[String]| Json::Array(items.iter().map(|item| item.as_str().into()).collect());
        members.opt_text("tenant", self.tenant.as_deref());
        match &self.operations[..] {
            [] if self.permissions == ["cluster"] => {}
            [] => members.value("operations", list(&["*".to_owned()])),
            patterns => members.value("operations", list(patterns)),
        }
        members.value("permissions", list(&self.permissions));
        members.opt_number("ttl_s", self.ttl);
        members.opt_text("note", self.note.as_deref());
        members.text("token", &token.reveal());
        let asked = Node::of(&self.connection).and_then(|node| node.post("/v1/token/create", &members.json(), 0));
        let mut answer = match (asked, &self.out) {
            (Ok(answer), _) => answer,
            (Err(failure), Some(out)) => {
                // A refusal made no token; of an answer that was lost, the file is what is left.
                let made_none = match &failure {
                    Failure::Refused { problem, .. } => {
                        problem.member("effect").and_then(Json::as_str) != Some("unknown")
                    }
                    failure => matches!(failure, Failure::Usage(_) | Failure::Unavailable { .. }),
                };
                if made_none {
                    let _ = fs::remove_file(out);
                }
                return Err(failure);
            }
            (Err(failure), None) => return Err(failure),
        };
        if self.out.is_some() {
            answer.hide("token");
        }
        print(&self.connection, &answer);
        Ok(())
    }
}

/// Writes a token into a new file that its owner alone can read.
pub(crate) fn keep(path: &Path, token: &TokenText) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(format!("{}\n", token.reveal()).as_bytes())?;
    file.sync_all()
}

/// The token of a file; a new one, written to it, where there is no such file.
pub(crate) fn kept_or_drawn(path: &Path) -> Result<TokenText, Failure> {
    match semel_runtime::text_file::read_tokens(path) {
        Ok(text) => TokenText::parse(text.trim().as_bytes())
            .ok_or_else(|| Failure::Usage(format!("{} does not contain a Semel token", path.display()))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let token = TokenText::draw();
            keep(path, &token).with_context(|| path.display().to_string())?;
            Ok(token)
        }
        Err(error) => Err(Failure::Failed(anyhow::Error::new(error).context(path.display().to_string()))),
    }
}
