//! `semel token check`: what a configuration grants to a JWT, or why it rejects it.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use semel_api::auth::jwt;
use semel_node::config::{Environment, Overrides, Source};
use semel_runtime::clock::{Clock, SystemClock};

use crate::cli::shared::{call::secret, failure::Failure, show};

#[derive(Debug, Args)]
#[command(after_help = "Example: semel token check --config semel.toml @access.token

Needs no running node. It fetches the issuer's keys and uses this machine's clock. Exits with 1 if the token is rejected.")]
pub(crate) struct Check {
    /// The JWT, or @FILE to read it from a file.
    #[arg(value_name = "JWT")]
    jwt: String,
    /// The node's configuration file (TOML). SEMEL_* variables override it, as for `semel serve`.
    #[arg(long, env = "SEMEL_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Print the grant as JSON.
    #[arg(long)]
    json: bool,
}

impl Check {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let source = self.config.as_deref().map_or_else(|| Ok(Source::default()), Source::read)?;
        let source = Environment::new(std::env::vars_os()).resolve(source, Overrides::default())?;
        let (rules, issuers) = semel_node::config::token_rules(&source)?;
        if rules.is_none() && issuers.is_empty() {
            let text = "no issuer is configured; pass --config with a file that has [[auth.issuer]] or [auth.jwt]";
            return Err(Failure::Usage(text.to_owned()));
        }
        let token = secret(&self.jwt)?;
        let token = token.strip_prefix("Bearer ").unwrap_or(&token);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.context("could not start the async runtime")?;
        let grant = runtime.block_on(jwt::explain(rules, &issuers, token, SystemClock::default().wall()));
        // A name lookup that hangs must not outlast the timeout.
        runtime.shutdown_background();
        let grant = grant.map_err(anyhow::Error::msg)?;
        if self.json {
            println!("{}", show::json(&grant.to_text()));
        } else {
            print!("{}", show::answer(&grant));
        }
        Ok(())
    }
}
