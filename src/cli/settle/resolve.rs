//! `semel resolve`: records a person's verdict on one record, or on many from a file.

mod dry_run;
mod lost;
mod plan_file;

use clap::{ArgGroup, Args};
use semel_core::{json::Json, limits::CHECK_AGAIN_MS};
use semel_runtime::{
    clock::{Clock, SystemClock},
    entropy,
};
use semel_storage::backup::manifest::time_text;

use super::{
    confirm, requests,
    subject::{self, Subject},
    view::{self, Naming},
};
use crate::cli::shared::{
    answer::note,
    args::{Connection, Members, OutcomeDetails, RecordName, decimal, evidence_text, local_actor, read_input},
    call::Node,
    failure::Failure,
    show,
};

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("verdict"),
    group = ArgGroup::new("file_options").args(dry_run::NEED_FILE).multiple(true).requires("file")
        .conflicts_with_all(["operation", "apply"]),
    override_usage = "semel resolve [OPTIONS] --evidence <TEXT> <--completed [FILE|-]|--no-effect|--unknown> <OP> <KEY>
       semel resolve [OPTIONS] --evidence <TEXT> <OP> <KEY> --declined [JSON]
       semel resolve [OPTIONS] --evidence <TEXT> <VERDICT> <LABEL> [--step <NAME>]
       semel resolve [OPTIONS] --evidence <TEXT> --file <CSV>
       semel resolve [OPTIONS] --apply <PLAN>",
    after_help = "Examples:
  semel resolve order=1234 --step ship --completed shipment.json \\
      --evidence 'the carrier lists it'
  semel resolve order=1234 --step ship --completed shipment.json --correct \\
      --evidence 'the tracking number was missing'
  semel resolve newsletter 2030-01 --principal anonymous --step mail/7 \\
      --completed --evidence 'the provider lists it'
  semel resolve charge order-7 --completed receipt.json --status 201 \\
      --evidence 'provider ledger, line 7'
  semel resolve charge order-7 --no-effect \\
      --evidence 'the provider has no such charge'
  semel resolve charge order-7 --unknown \\
      --check-again-at 2030-01-31T12:00:00Z --evidence 'provider is down'

  # an export from `semel list --csv`, with its verdicts filled in
  semel resolve --file held.csv --evidence 'see the ledger'
  # the provider's export: these completed, and the rest did not happen
  semel resolve --file ran.csv --match downstream_key=reference \\
      --ran status=paid --ignore status=fee \\
      --completed body.json --status 201 --rest-no-effect --rows 5 \\
      --since 2030-01-31T09:00Z --as-of 2030-01-31T12:00Z --evidence 'statement'
  semel resolve --apply ran.csv.plan")]
pub(crate) struct Resolve {
    /// The operation, e.g. "POST /v1/charges". Without KEY: a label of the request, e.g. order=1234.
    #[arg(value_name = "OP|LABEL", required_unless_present_any = ["file", "apply"], requires = "verdict")]
    operation: Option<String>,
    /// The idempotency key.
    #[arg(value_name = "KEY")]
    key: Option<String>,
    /// Settle this step of the request. With --file, --operation then names the function or route.
    #[arg(long, value_name = "NAME", conflicts_with = "apply")]
    step: Option<String>,
    /// Tenant. Default: the token's tenant, or `default` without authentication.
    #[arg(long, env = "SEMEL_TENANT")]
    tenant: Option<String>,
    /// The end user or account that the key belongs to.
    #[arg(long)]
    principal: Option<String>,
    /// The effect happened. Takes the outcome's body from a file, or from standard input with -. With --file,
    /// {{COLUMN}} in the body or a header stands for the row's value. An item has no result, so it needs no file.
    #[arg(long, value_name = "FILE|-", group = "verdict")]
    completed: Option<Option<String>>,
    /// For a step, an item or a durable function: it was refused for good, as a card is declined. The code gets `Declined` with
    /// this JSON as its data, or with null.
    #[arg(long, value_name = "JSON", group = "verdict", num_args = 0..=1, default_missing_value = "null", value_parser = json_text,
        conflicts_with_all = ["file", "check_again_at", "basis", "status", "content_type", "header", "valid_until"])]
    declined: Option<String>,
    /// With --completed or --declined: replace the value that an earlier verdict gave this step. That works until the
    /// next step begins.
    #[arg(long, conflicts_with_all = ["no_effect", "unknown", "file", "apply", "service"])]
    correct: bool,
    /// The effect did not happen and can't any more. Frees the key. An optional step of a durable function stays
    /// open until a worker has run it.
    #[arg(long, group = "verdict")]
    no_effect: bool,
    /// The outcome is still unknown.
    #[arg(long, group = "verdict")]
    unknown: bool,
    /// With --unknown: when to check again (RFC 3339). Default: in an hour.
    #[arg(long, value_name = "TIME", conflicts_with_all = ["completed", "no_effect"])]
    check_again_at: Option<String>,
    /// With --no-effect: you committed a fence row and found no receipt. receipt frees a record that promised one,
    /// without a wait; adopted_receipt also frees one that declared no method, after the usual wait.
    #[arg(long, value_parser = ["receipt", "adopted_receipt"], conflicts_with_all = ["completed", "unknown"])]
    basis: Option<String>,
    /// Settle only a record of this service, named as in `semel list`. Can be repeated.
    #[arg(long, value_name = "NAME")]
    service: Vec<String>,
    /// How you know. Stored in the record's history.
    #[arg(long, value_name = "TEXT", value_parser = evidence_text, required_unless_present = "apply")]
    evidence: Option<String>,
    /// Fail unless the record has this version. Default: its current version.
    #[arg(long, value_name = "N", value_parser = decimal)]
    version: Option<u64>,
    /// Your name in the record's history. Default: the local user. With a token, the token is recorded.
    #[arg(long)]
    actor: Option<String>,
    #[command(flatten)]
    many: dry_run::FromFile,
    #[command(flatten)]
    outcome: OutcomeDetails,
    #[command(flatten)]
    connection: Connection,
}

fn json_text(text: &str) -> Result<String, &'static str> {
    Json::parse(text.as_bytes())
        .map(|_| text.to_owned())
        .map_err(|_| r#"it must be JSON, such as '{"code": "card_declined"}'"#)
}

/// The outcome that the SDKs record for `Declined`.
fn declined(data: &str) -> Result<Json, Failure> {
    let details = OutcomeDetails {
        status: 422,
        content_type: Some("application/json".to_owned()),
        header: vec![("semel-declined".to_owned(), "true".to_owned())],
        valid_until: None,
    };
    details.json(Some(data.into()))
}

impl Resolve {
    /// The record that gets the verdict.
    fn record(&self) -> Result<RecordName, Failure> {
        let (operation, key) = (self.operation.clone().unwrap_or_default(), self.key.clone());
        let subject = Subject { operation, key, tenant: self.tenant.clone(), principal: self.principal.clone() };
        subject.find(&self.connection, self.step.as_deref())
    }

    /// A forgotten `--step` must not make a step's result that of its request.
    fn check(&self, node: &Node, record: &Json) -> Result<(), Failure> {
        if self.key.is_none() && record.member("has_steps").is_some() && self.only_step(record).is_none() {
            return Err(Failure::Usage(format!(
                "say with --step which step this is about: {}. To end the whole request by hand, name it in full: {}",
                view::of(node, record)?.map(|view| show::member(&view, "steps")).unwrap_or_default(),
                subject::arguments(record)
            )));
        }
        if self.completed == Some(None) && !requests::is_item(record) {
            return Err(Failure::Usage(
                "--completed needs a file with the result, or - for standard input; only an item needs none".into(),
            ));
        }
        Ok(())
    }

    /// That a request had no effect says the same of its only step. Every other verdict on a request means something
    /// else for a step: after `--completed`, a worker would run the steps that a person has just done by hand.
    fn only_step<'a>(&self, request: &'a Json) -> Option<&'a Json> {
        let [step] = show::elements(request, "steps") else { return None };
        let is_held =
            |record| show::member(record, "state") == "indeterminate" && show::member(record, "waits_for") == "person";
        (self.no_effect && is_held(request) && is_held(step)).then_some(step)
    }

    fn body(&self, record: &RecordName, version: &str) -> Result<Json, Failure> {
        let mut members = Members::of(record);
        members.text("version", version);
        match &self.completed {
            Some(path) => {
                let body = path.as_deref().map_or_else(|| Ok(b"null".to_vec()), read_input)?;
                if self.step.is_some() && body.is_empty() {
                    return Err(Failure::Usage(
                        "the result is empty; give what the step returned as JSON, or null if it returns nothing"
                            .into(),
                    ));
                }
                members.text("verdict", "completed");
                members.value("outcome", self.outcome.json(Some(body))?);
            }
            None if let Some(data) = &self.declined => {
                members.text("verdict", "completed");
                members.value("outcome", declined(data)?);
            }
            None if self.no_effect => members.text("verdict", "no_effect"),
            None => members.text("verdict", "unknown"),
        }
        let again = match &self.check_again_at {
            None if self.unknown => Some(time_text(SystemClock::default().wall().plus_ms(CHECK_AGAIN_MS))),
            at => at.clone(),
        };
        members.opt_text("check_again_at", again.as_deref());
        members.text("actor", &self.actor.clone().unwrap_or_else(local_actor));
        members.opt_text("evidence", self.evidence.as_deref());
        members.opt_text("basis", self.basis.as_deref());
        members.flag("correct", self.correct);
        members.texts("services", &self.service);
        // Asked again after a break, it gets the first answer.
        members.text("request_id", &entropy::uuid().hyphenated());
        Ok(members.json())
    }

    pub(crate) fn run(self) -> Result<(), Failure> {
        if let Some(path) = &self.many.file {
            return dry_run::run(&self, path);
        }
        if let Some(path) = &self.many.apply {
            return plan_file::apply(path, self.actor, &self.connection);
        }
        let (node, mut record) = (Node::of(&self.connection)?, self.record()?);
        let mut request = None;
        let version = match self.version {
            Some(version) if self.key.is_some() && self.completed != Some(None) => version.to_string(),
            given => {
                let found = node.post("/v1/get", &Members::of(&record).json(), 0)?.json;
                self.check(&node, &found)?;
                let mut version = show::member(&found, "version");
                let mut given = given.map(|version| version.to_string());
                if let Some(step) = self.only_step(&found) {
                    // The person has seen the request, whose version says nothing about its step's.
                    given.take_if(|given| *given == version);
                    record = requests::name_of(step, "record");
                    version = show::member(&node.post("/v1/get", &Members::of(&record).json(), 0)?.json, "version");
                } else if found.member("has_steps").is_some() {
                    request = Some(found);
                }
                given.unwrap_or(version)
            }
        };
        // A key that was freed has no name any more.
        let subject = if self.connection.json { String::new() } else { confirm::full_name(&node, &record) };
        let mut answer = node.post("/v1/resolve", &self.body(&record, &version)?, 0).inspect_err(|failure| {
            // The commands for its held steps.
            if let (Failure::Refused { .. }, Some(request)) = (failure, &request)
                && let Ok(Some(view)) = view::of(&node, request)
            {
                Naming { tenant: self.tenant.as_deref(), label: None }.advise(&self.connection, &view);
            }
        })?;
        if let (Some(_), Json::Object(members)) = (&self.declined, &mut answer.json) {
            members.push(("outcome_kind".to_owned(), "refusal".into()));
        }
        let is_queued = self.no_effect && show::member(&answer.json, "state") == "indeterminate";
        confirm::print(&self.connection, &node, &record, answer);
        let sequel = if is_queued { " This optional step stays open until a worker has run it." } else { "" };
        note(&self.connection, &format!("Recorded for {subject}: {}.{sequel}", self.finding()));
        Ok(())
    }

    fn finding(&self) -> &'static str {
        match self {
            Self { correct: true, .. } => "its value is corrected",
            Self { declined: Some(_), .. } => "it was refused",
            Self { no_effect: true, .. } => "it had no effect",
            Self { unknown: true, .. } => "its outcome is still unknown",
            _ => "it took effect",
        }
    }
}
