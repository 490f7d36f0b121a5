//! The recovery settings of `claim` and `run`.

use clap::Args;
use semel_client::OnFailure;

use super::{
    args::{Members, duration_s},
    failure::Failure,
};

#[derive(Debug, Args)]
#[command(next_help_heading = "Recovery")]
pub(crate) struct Recovery {
    /// What follows a failure or crash. hold: the key is held until somebody settles it. resend: it can run again at
    /// once, for a provider that honours the downstream key. retry: it can run again once the attempt has ended, for
    /// work that is harmless to repeat. Default: the policy's, else hold.
    #[arg(long, value_name = "METHOD")]
    pub(crate) on_failure: Option<OnFailure>,
    /// With --on-failure resend: how long the provider remembers an idempotency key, less a margin, e.g. 23h.
    #[arg(long, value_name = "DURATION", value_parser = duration_s)]
    pub(crate) resend_for: Option<u32>,
    /// The service that the record belongs to. Only its resolvers are asked about it.
    #[arg(long, env = "SEMEL_SERVICE", value_name = "NAME")]
    service: Option<String>,
    /// Store the request until the key is settled, so that a resolver can finish the work.
    #[arg(long)]
    pub(crate) keep_request: bool,
}

impl Recovery {
    /// An empty variable counts as unset.
    pub(crate) fn service(&self) -> Option<&str> {
        self.service.as_deref().filter(|name| !name.is_empty())
    }

    /// Rejects the combinations that no policy can make valid.
    pub(crate) fn validate(&self) -> Result<(), Failure> {
        match self.on_failure {
            Some(method) if (method == OnFailure::Resend) != self.resend_for.is_some() => Err(Failure::Usage(
                "--resend-for says how long the provider remembers a key; resend needs it, and no other method takes \
                 it. Write, for example: --on-failure resend --resend-for 23h"
                    .into(),
            )),
            _ => Ok(()),
        }
    }

    /// Adds all but the kept request to a claim.
    pub(crate) fn write(&self, claim: &mut Members) {
        claim.opt_text("on_failure", self.on_failure.map(OnFailure::as_str));
        claim.opt_number("resend_for_s", self.resend_for);
        claim.opt_text("service", self.service());
    }
}
