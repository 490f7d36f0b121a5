//! `semel investigate`: reserves a held request while a person finds out what happened.

use clap::Args;
use semel_core::json::Json;

use crate::cli::{
    settle::{confirm, requests::name_of, subject::Subject, view},
    shared::{
        answer::note,
        args::{Connection, Members, RecordName, decimal, duration_ms, local_actor},
        call::Node,
        failure::Failure,
        show::{elements, member},
    },
};

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  semel investigate 'POST /v1/charges' order-7 --lease 5m
  semel investigate order=1234 --step ship --lease 5m

Without --step, it reserves the request and each of its held steps.")]
pub(crate) struct Investigate {
    #[command(flatten)]
    record: Subject,
    /// Reserve only this step of the request.
    #[arg(long, value_name = "NAME")]
    step: Option<String>,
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
        let Self { record, step, lease, actor, version, service, resend, connection } = self;
        let (node, name) = (Node::of(&connection)?, record.find(&connection, step.as_deref())?);
        let actor = actor.unwrap_or_else(local_actor);
        let reservation = |name: &RecordName| {
            let mut members = Members::of(name);
            members.opt_number("lease_ms", lease);
            members.text("actor", &actor);
            members.texts("services", &service);
            members
        };
        let mut members = reservation(&name);
        if let Some(version) = version {
            members.value("version", Json::u64_text(version));
        }
        members.flag("resend", resend);
        let answer = node.post("/v1/investigate", &members.json(), 0)?;
        let held = answer.json.clone();
        confirm::print(&connection, &node, &name, answer);
        // A verdict is about a step, so the reservation of its request alone would keep nobody away.
        let view = if held.member("has_steps").is_some() { view::of(&node, &held)? } else { None };
        let entries = view.iter().flat_map(|view| elements(view, "entries"));
        let mut reserved = vec![confirm::full_name(&node, &name)];
        for step in entries.filter(|it| member(it, "kind") == "step" && member(it, "status") == "needs_a_person") {
            node.post("/v1/investigate", &reservation(&name_of(step, "record")).json(), 0)?;
            reserved.push(member(step, "full_name"));
        }
        note(&connection, &format!("You have reserved {}.", reserved.join(", and ")));
        Ok(())
    }
}
