//! The recovery settings of `claim` and `run`, and what the store says will happen to a record next.

use clap::Args;
use semel_client::OnFailure;
use semel_core::json::Json;

use super::{
    args::{Members, duration_s},
    failure::Failure,
    requests::{Part, needs_older_sdk, steps_of, waits_until},
    show,
};

#[derive(Debug, Args)]
#[command(next_help_heading = "Recovery")]
pub(super) struct Recovery {
    /// What follows a failure or crash. hold: the key is blocked until it is resolved. resend: it can run again at
    /// once, for a provider that honours the downstream key. retry: it can run again once the attempt has ended, for
    /// work that is harmless to repeat. Default: the policy's, else hold.
    #[arg(long, value_name = "METHOD")]
    pub(super) on_failure: Option<OnFailure>,
    /// With --on-failure resend: how long the provider remembers an idempotency key, less a margin, e.g. 23h.
    #[arg(long, value_name = "DURATION", value_parser = duration_s)]
    pub(super) resend_for: Option<u32>,
    /// The service that the record belongs to. Only its resolvers are asked about it.
    #[arg(long, env = "SEMEL_SERVICE", value_name = "NAME")]
    service: Option<String>,
    /// Store the request until the key is settled, so that a resolver can finish the work.
    #[arg(long)]
    pub(super) keep_request: bool,
}

impl Recovery {
    /// An empty variable counts as unset.
    pub(super) fn service(&self) -> Option<&str> {
        self.service.as_deref().filter(|name| !name.is_empty())
    }

    /// Rejects the combinations that no policy can make valid.
    pub(super) fn validate(&self) -> Result<(), Failure> {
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
    pub(super) fn write(&self, claim: &mut Members) {
        claim.opt_text("on_failure", self.on_failure.map(OnFailure::as_str));
        claim.opt_number("resend_for_s", self.resend_for);
        claim.opt_text("service", self.service());
    }
}

/// What happens to a record next, for a table. Empty unless its last attempt has failed or it waits.
pub(super) fn next_step(record: &Json) -> String {
    let member = |name| show::member(record, name);
    let has_held_step = steps_of(record).iter().any(|step| Part::of(step) == Part::NeedsPerson);
    match (member("state").as_str(), member("next").as_str()) {
        _ if !matches!(member("held").as_str(), "" | "step") => format!("held: {}", member("held")),
        _ if member("held") == "step" || has_held_step => "resolve a step".to_owned(),
        _ if member("waits_for") == "person" && !member("lapses").is_empty() => {
            format!("tried rarely: {} attempts have died", member("lapses"))
        }
        (_, "retry") if member("durable") == "true" && member("next_at").is_empty() => {
            "waits for a call inside it".to_owned()
        }
        _ if let Some(until) = waits_until(record) => format!("waits until {until}"),
        (_, "retry") if needs_older_sdk(record) => "finish by hand or with 0.6.0's SDK".to_owned(),
        (_, "retry") if member("waits_for") == "person" => "held: no retry has come".to_owned(),
        ("completed", _) if member("durable") == "true" => "a worker runs a step".to_owned(),
        (_, "retry") if member("durable") == "true" => format!("a worker from {}", member("next_at")),
        // Under `hold`, only an optional step that never ran gets another attempt.
        (_, "retry") if member("has_steps") == "true" || member("on_failure") == "hold" => {
            format!("go on from {}", member("next_at"))
        }
        (_, "resolve") if member("has_steps") == "true" => "resolve a step".to_owned(),
        (_, "retry") => format!("{} from {}", member("on_failure"), member("next_at")),
        ("indeterminate", _) => "resolve".to_owned(),
        _ if member("reason") == "abandoned" => "resolve".to_owned(),
        _ => String::new(),
    }
}
