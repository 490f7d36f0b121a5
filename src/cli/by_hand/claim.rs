//! `semel claim`, and the commands that the key's owner then gives with its fence.

use clap::Args;
use semel_core::{
    id::Uuid,
    json::{Json, Number},
};
use semel_runtime::entropy;

use crate::cli::shared::{
    answer::{ask, note, print},
    args::{
        Connection, Members, OutcomeDetails, RecordName, decimal, duration_ms, duration_s, evidence_text,
        evidence_window_s, pair, read_input, read_json, uuid,
    },
    call::Node,
    failure::Failure,
    recovery::Recovery,
    show, stored_name, suggest,
};

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  semel claim 'POST /v1/charges' order-7 --request order-7.json --lease 30s
  echo '{\"amount\":100}' | semel claim charge order-7 --request - --staged
  # wait for the current owner to finish
  semel claim charge order-7 --request order-7.json --wait 10s
  semel claim charge order-7 --on-failure resend --resend-for 23h

--on-failure also takes receipt, for code that commits a receipt together with its effect. The claim also blocks the \
name that middleware, the proxy and durable functions give the key, so --principal takes the user's id for all of them.")]
pub(crate) struct Claim {
    #[command(flatten)]
    record: RecordName,
    /// JSON file with the request to fingerprint, or - for standard input. Default: null.
    #[arg(long, value_name = "FILE|-", conflicts_with = "fingerprint")]
    request: Option<String>,
    /// The request's fingerprint, scheme 1: 64 hex digits, as `semel fingerprint` prints it.
    #[arg(long, value_name = "HEX", conflicts_with = "keep_request")]
    fingerprint: Option<String>,
    /// JSON pointer to exclude from the fingerprint, e.g. /client_ts. Can be repeated.
    #[arg(long, value_name = "POINTER", conflicts_with = "fingerprint")]
    ignore: Vec<String>,
    /// Lease duration. Default: set by the policy.
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    lease: Option<u32>,
    /// How long to wait if another owner is in progress.
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    wait: Option<u32>,
    /// Promise to call `semel begin` before the effect. If the lease expires before that, the key is free again.
    #[arg(long)]
    staged: bool,
    /// Attempt id. Reuse it to retry a claim whose response was lost. Default: a random UUID.
    #[arg(long, value_name = "UUID", value_parser = uuid)]
    attempt: Option<Uuid>,
    /// Label to help a later investigation. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    label: Vec<(String, String)>,
    /// When the request was first sent (RFC 3339). A request older than the evidence window does not run.
    #[arg(long, value_name = "TIME")]
    first_sent_at: Option<String>,
    /// When the request was created (RFC 3339). After a restore, it can prove that the request is new.
    #[arg(long, value_name = "TIME")]
    created_at: Option<String>,
    /// Replay window: how long after completion retries get the outcome.
    #[arg(long, value_name = "DURATION", value_parser = duration_s)]
    replay: Option<u32>,
    /// Evidence window: how long after completion the key can't run again.
    #[arg(long, value_name = "DURATION", value_parser = evidence_window_s)]
    evidence: Option<u32>,
    /// Refuse the claim if it can't be recorded within this time.
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    ttl: Option<u32>,
    #[command(flatten)]
    recovery: Recovery,
    #[command(flatten)]
    connection: Connection,
}

impl Claim {
    pub(crate) fn body(&self, attempt: Uuid) -> Result<Json, Failure> {
        self.recovery.validate()?;
        let mut members = Members::of(&self.record);
        match &self.fingerprint {
            Some(digest) => {
                let scheme = Json::Number(Number::parse("1").expect("a number"));
                let fingerprint = Json::object([("scheme", scheme), ("digest", Json::String(digest.clone()))]);
                members.value("fingerprints", Json::Array(vec![fingerprint]));
            }
            None => {
                let request = self.request.as_deref().map_or(Ok(Json::Null), read_json)?;
                members.opt_text("kept_request", self.recovery.keep_request.then(|| request.to_text()).as_deref());
                members.value("request", request);
            }
        }
        stored_name::reserve_other_spellings(&self.record, &mut members);
        members.texts("ignore", &self.ignore);
        members.text("attempt_id", &attempt.hyphenated());
        members.opt_number("lease_ms", self.lease);
        members.opt_number("wait_ms", self.wait);
        members.flag("staged", self.staged);
        members.pairs("labels", &self.label)?;
        members.opt_text("first_sent_at", self.first_sent_at.as_deref());
        members.opt_text("created_at", self.created_at.as_deref());
        members.opt_number("replay_s", self.replay);
        members.opt_number("evidence_s", self.evidence);
        members.opt_number("ttl_ms", self.ttl);
        self.recovery.write(&mut members);
        Ok(members.json())
    }

    pub(crate) fn run(self) -> Result<(), Failure> {
        let body = self.body(self.attempt.unwrap_or_else(entropy::uuid))?;
        let answer = Node::of(&self.connection)?.post("/v1/claim", &body, self.wait.unwrap_or(0))?;
        print(&self.connection, &answer);
        let member = |name| show::member(&answer.json, name);
        let command = |verb, flags: &str| suggest::about(verb, &self.record, flags, &self.connection);
        let next = match member("answer").as_str() {
            "new" => {
                let fence = member("fence");
                // A recovering attempt is begun from its grant, but `begin` still checks the resend window.
                let recovering = member("recovering") == "true";
                let must_begin = member("phase") == "staged" || recovering && self.staged;
                let next = command(if must_begin { "begin" } else { "complete" }, &format!(" --fence {fence}"));
                let earlier = if recovering { "An earlier attempt may have taken effect. " } else { "" };
                format!("{earlier}You own the key until the lease expires. Next: {next}")
            }
            "in_progress" => {
                "Another attempt is in progress, or the next is not due yet. Retry later, or use --wait 10s.".to_owned()
            }
            "completed" => "Already completed. Use this outcome and don't run the request again.".to_owned(),
            "conflict" => {
                "This key was used for a different request, which may have taken effect. To retry it, send it \
                     unchanged. Use another key only for a request that should take effect as well."
                    .to_owned()
            }
            "indeterminate" => format!(
                "The outcome is unknown. Don't run the request again. To see how to settle it: {}",
                command("get", "")
            ),
            "expired" if member("reason") == "cancelled" => "The key was cancelled. Don't run the request.".to_owned(),
            "expired" => {
                "The key has expired: there is no outcome to replay, and the request must not run again.".to_owned()
            }
            _ => return Ok(()),
        };
        note(&self.connection, &next);
        Ok(())
    }
}

/// Declares a command that an owner gives with its fence.
macro_rules! owner_command {
    ($Name:ident $path:literal $help:literal {
        $($(#[$attribute:meta])* $field:ident: $Type:ty,)*
    } |$this:ident, $members:ident| $fill:block) => {
        #[derive(Debug, Args)]
        #[command(after_help = $help)]
        pub(crate) struct $Name {
            #[command(flatten)]
            record: RecordName,
            /// The fence returned by the claim.
            #[arg(long, value_name = "N", value_parser = decimal)]
            fence: u64,
            $($(#[$attribute])* $field: $Type,)*
            #[command(flatten)]
            connection: Connection,
        }

        impl $Name {
            pub(crate) fn body(&self) -> Result<Json, Failure> {
                let $this = self;
                let mut $members = Members::of(&self.record);
                $members.value("fence", Json::u64_text(self.fence));
                $fill
                Ok($members.json())
            }

            pub(crate) fn run(mut self) -> Result<(), Failure> {
                self.record = stored_name::find(&self.connection, self.record)?;
                ask(&self.connection, $path, &self.body()?)
            }
        }
    };
}

owner_command! {
    Begin "/v1/begin" "Example: semel begin 'POST /v1/charges' order-7 --fence 42" {
        /// Extend the lease to this long from now.
        #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
        lease: Option<u32>,
    } |this, members| { members.opt_number("lease_ms", this.lease); }
}

owner_command! {
    Renew "/v1/renew" "Example: semel renew 'POST /v1/charges' order-7 --fence 42 --lease 1m" {
        /// New lease duration, counted from now. Default: the previous duration.
        #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
        lease: Option<u32>,
    } |this, members| { members.opt_number("lease_ms", this.lease); }
}

owner_command! {
    Checkpoint "/v1/checkpoint"
        "Example:
  semel checkpoint charge order-7 --fence 42 --name authorized \\
      --data authorization.json" {
        /// Name of the checkpoint.
        #[arg(long)]
        name: String,
        /// File with the data needed to resume, or - for standard input.
        #[arg(long, value_name = "FILE|-")]
        data: Option<String>,
    } |this, members| {
        members.text("name", &this.name);
        members.opt_bytes("data", this.data.as_deref().map(read_input).transpose()?.as_deref());
    }
}

owner_command! {
    Complete "/v1/complete" "Examples:
  semel complete charge order-7 --fence 42 --status 201 --body receipt.json \\
      --content-type application/json
  semel complete charge order-7 --fence 42 --status 303 \\
      --header location=/charges/7" {
        /// The body of the outcome: a file, or - for standard input.
        #[arg(long, value_name = "FILE|-")]
        body: Option<String>,
        /// A label to add, such as the provider's id. Can be repeated.
        #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
        label: Vec<(String, String)>,
        #[command(flatten)]
        outcome: OutcomeDetails,
    } |this, members| {
        let body = this.body.as_deref().map(read_input).transpose()?;
        members.value("outcome", this.outcome.json(body)?);
        members.pairs("labels", &this.label)?;
    }
}

owner_command! {
    Release "/v1/release" "Example:
  semel release charge order-7 --fence 42 --evidence 'the card was never sent'" {
        /// How you know that no effect happened. Required once the record was begun.
        #[arg(long, value_name = "TEXT", value_parser = evidence_text)]
        evidence: Option<String>,
    } |this, members| { members.opt_text("evidence", this.evidence.as_deref()); }
}

owner_command! {
    Suspend "/v1/suspend" "Example:
  semel suspend charge order-7 --fence 42 --in-flight --reason 'timed out'" {
        /// Why the outcome is unknown. Returned to later claims.
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        /// The request may still take effect, as after any error or time-out. Delays a --no-effect verdict by
        /// effect_ms_max.
        #[arg(long)]
        in_flight: bool,
        /// Like --in-flight, but your own code has stopped, so --on-failure retry need not wait for it.
        #[arg(long)]
        ended: bool,
    } |this, members| {
        members.opt_text("reason", this.reason.as_deref());
        members.flag("in_flight", this.in_flight || this.ended);
        members.flag("ended", this.ended);
    }
}
