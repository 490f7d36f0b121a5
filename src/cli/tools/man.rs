//! `semel man`: generates the man pages that packages install.

use std::{fs, path::PathBuf};

use anyhow::Context;
use clap::{Args, Command};

use crate::cli::shared::failure::Failure;

#[derive(Debug, Args)]
#[command(after_help = "Example: semel man --out /usr/local/share/man/man1")]
pub(crate) struct Man {
    /// Output directory, created if missing.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

impl Man {
    pub(crate) fn run(self, root: Command) -> Result<(), Failure> {
        let written =
            fs::create_dir_all(&self.out).and_then(|()| clap_mangen::generate_to(with_variables(root), &self.out));
        Ok(written.with_context(|| format!("could not write the man pages to {}", self.out.display()))?)
    }
}

/// Names each flag's environment variable in its description.
fn with_variables(command: Command) -> Command {
    command.mut_subcommands(with_variables).mut_args(|arg| match (arg.get_env(), arg.get_help()) {
        (Some(variable), Some(help)) => {
            let help = format!("{help} [env: {}]", variable.display());
            arg.help(help)
        }
        _ => arg,
    })
}
