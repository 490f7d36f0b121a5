//! `semel health`: a liveness or readiness probe for images without curl.

use std::time::Duration;

use anyhow::anyhow;
use clap::Args;

use crate::cli::shared::{
    args::{AdminConnection, Connection},
    call::Node,
    client::millis,
    failure::Failure,
    show,
};

const TIMEOUT_MS_DEFAULT: u32 = 5000;

#[derive(Debug, Args)]
#[command(
    mut_arg("timeout", |arg| arg.help("How long to wait for the response. Default: 5s")),
    mut_arg("token", |arg| arg.hide(true)),
    mut_arg("insecure_plaintext_admin", |arg| arg.hide(true)),
    after_help = "Examples:
  semel health
  semel health --ready --admin-endpoint https://node-1:7173 --ca clients-ca.pem

Requests /healthz or /readyz once, without a token. Exits with 0 if the check passes and with 1 if not, as container \
health checks expect. For a proxy, pass its --metrics-listen address. `semel doctor` checks a whole cluster."
)]
pub(crate) struct Health {
    /// Check that the node can accept a claim, and not only that it responds.
    #[arg(long)]
    ready: bool,
    #[command(flatten)]
    connection: AdminConnection,
}

impl Health {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let connection = Connection { token: None, ..self.connection.connection_for(TIMEOUT_MS_DEFAULT) };
        let node = Node::of(&connection)?.within(millis(connection.timeout).max(Duration::from_secs(1)));
        let (path, passed) = if self.ready { ("/readyz", "ready") } else { ("/healthz", "ok") };
        let problem = node.get_text(path).err().map(|failure| failure.summary());
        if connection.json {
            println!("{}", show::json(&serde_json::json!({"ok": problem.is_none(), "detail": problem}).to_string()));
        } else if problem.is_none() {
            println!("{passed}");
        }
        problem.map_or(Ok(()), |problem| Err(anyhow!(problem).into()))
    }
}
