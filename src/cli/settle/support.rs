//! The commands that answer a customer's question: find a request, tell what became of a key, cancel it.

use anyhow::anyhow;
use clap::Args;
use semel_api::service::{read::search::FOUND_MAX, view::advice::settling_order};
use semel_core::json::Json;

use super::{
    requests::{self, Table},
    view::{self, Naming},
};
use crate::cli::shared::{
    answer::records_of,
    args::{Connection, Members, RecordName},
    call::Node,
    failure::Failure,
    show,
};

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  # a label's value, or an id in the response's Location
  semel find 1234
  # the idempotency key of a user's request
  semel find 5d0c7a9e-41f3 --principal 42

Exits with 1 if nothing is found.")]
pub(crate) struct Find {
    /// A label's value, an id in a Location header, an idempotency key, or a downstream key or its UUID.
    #[arg(value_name = "TEXT", required = true)]
    text: Vec<String>,
    /// Tenant. Default: the token's tenant, or `default` without authentication.
    #[arg(long, env = "SEMEL_TENANT")]
    tenant: Option<String>,
    /// The user whose idempotency key TEXT is. Without it, such a key needs a scan.
    #[arg(long)]
    principal: Option<String>,
    /// If the index has no match, read every record. That can take minutes.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Find {
    /// Prints the requests of these records, and the commands for the one that needs a person.
    fn print(&self, node: &Node, records: &[Json], is_whole: bool) -> Result<(), Failure> {
        let mut table = Table::default();
        table.add_found(node, records)?;
        table.print();
        let is_held =
            |view: &&Json| show::member(view, "group") == "held" || show::member(view, "status") == "items_held";
        if let [held] = table.views.iter().filter(is_held).collect::<Vec<_>>()[..] {
            // Only the label that was searched for is known to name no other request.
            let text = self.text.join("=");
            let is_searched =
                |label: &String| *label == text || label.split_once('=').is_some_and(|(_, value)| value == text);
            let label = held.member("record").and_then(|record| requests::labels(record).into_iter().find(is_searched));
            let label = label.filter(|_| is_whole && table.views.len() == 1);
            Naming { tenant: self.tenant.as_deref(), label: label.as_deref() }.advise(&self.connection, held);
        }
        Ok(())
    }

    pub(crate) fn run(self) -> Result<(), Failure> {
        let (node, pages) = (Node::of(&self.connection)?, if self.all { usize::MAX } else { 1 });
        let (records, is_whole) =
            search(&node, &self.text.join(" "), self.tenant.as_deref(), self.principal.as_deref(), pages)?;
        let count = records.len();
        if self.connection.json {
            println!("{}", show::json(&Json::object([("records", Json::Array(records))]).to_text()));
        } else if count > 0 {
            self.print(&node, &records, is_whole)?;
        }
        match (count, is_whole) {
            (0, true) => return Err(anyhow!("no record matches").into()),
            (0, false) => return Err(anyhow!("no indexed record matches; add --all to read the others too").into()),
            (FOUND_MAX.., _) => eprintln!("\nOnly {FOUND_MAX} matches are shown. Search for a more specific value."),
            (_, false) => eprintln!("\nNot every record was read. Add --all to look for more."),
            (_, true) => {}
        }
        Ok(())
    }
}

/// The records on the first pages of a search, and whether there is no further page.
pub(crate) fn search(
    node: &Node,
    text: &str,
    tenant: Option<&str>,
    principal: Option<&str>,
    pages: usize,
) -> Result<(Vec<Json>, bool), Failure> {
    let (mut records, mut cursor) = (Vec::new(), None);
    for _ in 0..pages {
        let mut members = Members::default();
        members.text("text", text);
        members.opt_text("tenant", tenant);
        members.opt_text("principal", principal);
        members.opt_text("cursor", cursor.as_deref());
        let page = node.post("/v1/find", &members.json(), 0)?.json;
        let is_new = |one: &&Json| records.iter().all(|known: &Json| known.member("record") != one.member("record"));
        records.extend(records_of(&page).iter().filter(is_new).cloned().collect::<Vec<_>>());
        cursor = page.member("cursor").and_then(Json::as_str).map(str::to_owned);
        if cursor.is_none() || records.len() >= FOUND_MAX {
            break;
        }
    }
    Ok((records, cursor.is_none()))
}

#[derive(Debug, Args)]
struct KeyName {
    #[command(flatten)]
    record: RecordName,
    /// An earlier name of the operation. Can be repeated.
    #[arg(long, value_name = "OP")]
    formerly: Vec<String>,
    #[command(flatten)]
    connection: Connection,
}

impl KeyName {
    /// Sends the call, prints its answer and returns it.
    fn ask(&self, path: &str, reason: Option<&str>) -> Result<Json, Failure> {
        let mut members = Members::of(&self.record);
        members.texts("formerly", &self.formerly);
        members.opt_text("reason", reason);
        // A person may have copied a hashed id from a record.
        members.flag("stored_principal", true);
        let node = Node::of(&self.connection)?;
        let answer = node.post(path, &members.json(), 0)?;
        let state = show::member(&answer.json, "state");
        if self.connection.json {
            println!("{}", show::json(&String::from_utf8_lossy(&answer.text)));
            return Ok(answer.json);
        }
        println!("{state}");
        if let Some(record @ Json::Object(_)) = answer.json.member("record").filter(|_| state != "cancelled") {
            let steps =
                record.member("steps").and_then(|_| view::of(&node, record).ok()?).map(|view| view::table(&view));
            print!("\n{}{}", show::answer(record), steps.unwrap_or_default());
        }
        Ok(answer.json)
    }
}

#[derive(Debug, Args)]
#[command(after_help = "Example: semel status 'POST /orders' 5d0c7a9e-41f3 --principal 42

Prints `not_started`, `in_progress`, `indeterminate` (the outcome is unknown), `completed` or `cancelled`. For a route,
give the request's method and path, and the user's id as your application knows it.")]
pub(crate) struct Status {
    #[command(flatten)]
    key: KeyName,
}

impl Status {
    pub(crate) fn run(self) -> Result<(), Failure> {
        self.key.ask("/v1/key-status", None).map(drop)
    }
}

#[derive(Debug, Args)]
#[command(after_help = "Example:
  semel cancel 'POST /orders' 5d0c7a9e --principal 42 --reason 'paid in cash'

Exits with 0 only if the key is cancelled. Otherwise it prints what has already happened. For a route, give the
request's method and path, and the user's id as your application knows it.")]
pub(crate) struct Cancel {
    /// Why, for the history and the audit log.
    #[arg(long)]
    reason: Option<String>,
    #[command(flatten)]
    key: KeyName,
}

/// What to do first, if this is a call of a durable function with an indeterminate step.
fn open_step_advice(record: &Json) -> Option<String> {
    let Json::Array(steps) = record.member("durable").and(record.member("steps"))? else { return None };
    let step = steps.iter().find(|step| show::member(step, "state") == "indeterminate")?;
    Some(settling_order(&show::member(step, "record.operation"), &show::member(step, "record.key")))
}

impl Cancel {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let answer = self.key.ask("/v1/cancel", self.reason.as_deref())?;
        let order = answer.member("record").and_then(open_step_advice);
        let why = match show::member(&answer, "state").as_str() {
            "cancelled" => return Ok(()),
            "completed" => "its request has run",
            "in_progress" => "its request is running; ask again when that has ended",
            _ if !show::member(&answer, "record.waiting").is_empty() => {
                "its call waits for an outcome, which may still come; `semel stop` holds it"
            }
            _ => order.as_deref().unwrap_or("its request may have taken effect; `semel get` shows what it waits for"),
        };
        Err(anyhow!("the key is not cancelled, because {why}").into())
    }
}
