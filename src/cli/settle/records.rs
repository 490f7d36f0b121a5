//! `semel get`, `list` and `history`: the commands that read records.

use std::{
    collections::BTreeMap,
    io::{self, Write},
};

use anyhow::Context;
use clap::Args;
use semel_api::settle::{self, Held, Selection};
use semel_core::json::Json;
use semel_runtime::clock::{Clock, SystemClock};

use super::{
    queue::{self, Filters},
    requests::{self, Counts, Table},
    subject::Subject,
    view::{self, Naming},
};
use crate::cli::shared::{
    answer::{note, print, records_of},
    args::{Connection, Members, duration_ms},
    call::{Answer, Node},
    failure::Failure,
    show, stored_name,
};

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  semel get 'POST /v1/charges' order-7
  semel get order=1234 --details
  semel get order=1234 --step mail/373
  semel get 'POST /v1/charges' order-7 --with-outcome --json \\
      | jq -r .outcome.body | base64 -d")]
pub(crate) struct Get {
    #[command(flatten)]
    record: Subject,
    /// A step of that request or of a call inside it, by its name. One in a loop, or an item, is NAME/ID.
    #[arg(long, value_name = "NAME")]
    step: Option<String>,
    /// Include the recorded outcome, or the kept request of an unfinished one.
    #[arg(long)]
    with_outcome: bool,
    /// Show every field, step and event, and not only a summary.
    #[arg(long, conflicts_with = "json")]
    details: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Get {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let (tenant, label) =
            (self.record.tenant.clone(), self.record.key.is_none().then(|| self.record.operation.clone()));
        let mut members = Members::of(&self.record.find(&self.connection, self.step.as_deref())?);
        members.flag("with_outcome", self.with_outcome);
        let node = Node::of(&self.connection)?;
        let answer = node.post("/v1/get", &members.json(), 0)?;
        if self.connection.json {
            print(&self.connection, &answer);
            return Ok(());
        }
        let view = view::of(&node, &answer.json)?.context("the key has just been freed; see `semel history`")?;
        let naming = Naming { tenant: tenant.as_deref(), label: label.as_deref().filter(|_| self.step.is_none()) };
        if self.details {
            naming.tell_all(&view, &answer.json);
        } else {
            let names = ["kept_request", "waiting", "outcome"].into_iter().filter(|_| self.with_outcome);
            let contents = Json::object(names.filter_map(|name| Some((name, answer.json.member(name)?.clone()))));
            naming.tell(&view, &show::answer(&contents));
        }
        Ok(())
    }
}

/// The most pages that `list` reads in search of other records than the items of calls that it shows.
const ITEM_PAGES_MAX: usize = 100;

/// The words of a state.
const STATES: [&str; 4] = ["in_progress", "indeterminate", "completed", "expired"];

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  semel list --state indeterminate --older 10m   # unfinished requests
  semel list --operation 'POST /v1/charges' --all --json
  semel list --count                             # what is held, and why
  semel list --needs-person --csv > held.csv     # for `semel resolve --file`")]
pub(crate) struct List {
    /// Tenant. Default: the token's tenant, or `default` without authentication.
    #[arg(long, env = "SEMEL_TENANT")]
    tenant: Option<String>,
    /// Only records of this principal.
    #[arg(long)]
    principal: Option<String>,
    /// Only records in this state.
    #[arg(long, value_parser = STATES)]
    state: Option<String>,
    /// Only what needs a person, the oldest first. That is fast however many other requests are open.
    #[arg(long)]
    needs_person: bool,
    /// Only records of this operation.
    #[arg(long, value_name = "OP")]
    operation: Option<String>,
    /// Only records of this service. '' means those without one, and a trailing * matches any suffix. Can be repeated.
    #[arg(long, value_name = "NAME")]
    service: Vec<String>,
    /// Only records that have been in their state for longer than this.
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    older: Option<u32>,
    #[command(flatten)]
    filters: Filters,
    /// Count the requests of all pages by operation, service and reason, or with --json the records. The default state is
    /// then `indeterminate`.
    #[arg(long, conflicts_with_all = ["csv", "cursor"])]
    count: bool,
    /// Write all pages as CSV, with a column for verdicts. The default state is then `indeterminate`.
    #[arg(long, conflicts_with_all = ["json", "cursor"])]
    csv: bool,
    /// Print a row for each record, also for each step, with its fence and version. `semel resolve` takes its OP and KEY.
    #[arg(long, conflicts_with_all = ["count", "csv", "json"])]
    records: bool,
    /// Records per page, at most 1000.
    #[arg(long, default_value_t = 100)]
    page_size: u32,
    /// Cursor returned by the previous page.
    #[arg(long)]
    cursor: Option<String>,
    /// Fetch all pages. With --json, prints one page per line.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    connection: Connection,
}

impl List {
    fn state(&self) -> Option<&str> {
        self.state.as_deref().or((self.csv || (self.count && !self.needs_person)).then_some("indeterminate"))
    }

    fn query(&self) -> Members {
        self.query_for(self.state(), self.needs_person)
    }

    fn query_for(&self, state: Option<&str>, needs_person: bool) -> Members {
        let mut members = Members::default();
        members.opt_text("tenant", self.tenant.as_deref());
        members.opt_text("principal", self.principal.as_deref());
        members.opt_text("state", state);
        if needs_person {
            members.value("needs_person", Json::Bool(true));
        }
        members.opt_text("operation", self.operation.as_deref());
        members.texts("services", &self.service);
        members.opt_number("older_than_ms", self.older);
        members
    }

    fn body(&self, cursor: Option<&str>) -> Json {
        let mut members = self.query();
        members.number("page_size", self.page_size);
        members.opt_text("cursor", cursor);
        members.json()
    }

    /// The held calls that a worker is trying right now, and abandoned records. A list of indeterminate records lacks both.
    fn held_and_running(&self, node: &Node, selection: &Selection) -> Result<Vec<Json>, Failure> {
        let (mut found, mut cursor) = (Vec::new(), None);
        while self.state() == Some("indeterminate") && !self.needs_person && self.cursor.is_none() {
            let mut query = self.query_for(Some("in_progress"), true);
            query.opt_text("cursor", cursor.as_deref());
            let mut page = node.post("/v1/list", &query.json(), 0)?;
            narrow(&mut page, selection)?;
            let is_lacking = |it: &&Json| it.member("durable").is_some() || show::member(it, "reason") == "abandoned";
            found.extend(records_of(&page.json).iter().filter(is_lacking).cloned());
            cursor = page.json.member("cursor").and_then(Json::as_str).map(str::to_owned);
            if cursor.is_none() {
                break;
            }
        }
        Ok(found)
    }

    fn count_requests(mut self, node: &Node, selection: &Selection) -> Result<(), Failure> {
        self.page_size = semel_core::limits::PAGE_SIZE_MAX;
        let (mut counts, mut cursor) = (Counts::default(), None);
        self.held_and_running(node, selection)?.iter().for_each(|record| counts.add(record));
        loop {
            let mut page = node.post("/v1/list", &self.body(cursor.as_deref()), 0)?;
            narrow(&mut page, selection)?;
            records_of(&page.json).iter().for_each(|record| counts.add(record));
            cursor = page.json.member("cursor").and_then(Json::as_str).map(str::to_owned);
            if cursor.is_none() {
                counts.print();
                return Ok(());
            }
        }
    }

    /// The rows of `--csv`. In the queue, a step goes by the operation and principal of its request too.
    fn exported(mut self, node: &Node, selection: &Selection) -> Result<Vec<Held>, Failure> {
        if !self.needs_person {
            return queue::all(node, || self.query(), |record| selection.includes(record));
        }
        let (operation, principal) = (queue::operation(self.operation.take().as_deref())?, self.principal.take());
        let is_wanted = |it: &Held| selection.includes(it) && it.belongs_to(operation.as_ref(), principal.as_deref());
        Ok(settle::to_settle(&queue::all(node, || self.query(), is_wanted)?))
    }

    pub(crate) fn run(self) -> Result<(), Failure> {
        let node = Node::of(&self.connection)?;
        let selection = self.filters.selection();
        if self.count && self.connection.json {
            return queue::count(&node, || self.query(), &selection);
        }
        if self.count {
            return self.count_requests(&node, &selection);
        }
        if self.csv {
            let listed_at = SystemClock::default().wall();
            let csv = settle::export(&self.exported(&node, &selection)?, listed_at);
            return match io::stdout().write_all(&csv).and_then(|()| io::stdout().flush()) {
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
                written => Ok(written.context("could not write the export")?),
            };
        }
        let mut cursor = self.cursor.clone();
        let mut table = Table::default();
        // A script that asks for the operation of a step or an inner call needs that record's own name.
        let is_own_row = self.records || (self.operation.is_some() && requests::is_piped());
        let (mut records_shown, mut pages) = (0, 0);
        loop {
            let mut answer = node.post("/v1/list", &self.body(cursor.as_deref()), 0)?;
            if selection != Selection::default() {
                narrow(&mut answer, &selection)?;
            }
            let next = answer.json.member("cursor").and_then(Json::as_str).map(str::to_owned);
            let (records, mut has_room) = (records_of(&answer.json), false);
            if self.connection.json {
                println!("{}", show::json(&String::from_utf8_lossy(&answer.text)));
            } else {
                let known = table.views.len();
                if is_own_row {
                    table.add(&node, records, true)?;
                } else {
                    // A mailing's items fill many pages, and must not hide the other requests.
                    let others = table.add_listed(&node, records)?;
                    (records_shown, pages) = (records_shown + others, pages + 1);
                    has_room =
                        others < records.len() && records_shown < self.page_size as usize && pages < ITEM_PAGES_MAX;
                }
                // A finished step doesn't make its request a finished one.
                let finished = self.state.as_ref().filter(|state| matches!(state.as_str(), "completed" | "expired"));
                let is_other =
                    |view: &mut Json| finished.is_some_and(|state| *state != show::member(view, "record.state"));
                table.views.extract_if(known.., is_other).for_each(drop);
            }
            // A page may be empty with a cursor: for people it is no answer.
            let done = next.is_none() || !self.all && !has_room && (!table.views.is_empty() || self.connection.json);
            cursor = next;
            if done {
                break;
            }
        }
        if self.records {
            table.print_records();
        } else if !self.connection.json {
            table.add(&node, &self.held_and_running(&node, &selection)?, is_own_row)?;
            table.print();
            // The summary of these reasons is the same for every request.
            let (undecided, others): (Vec<_>, Vec<_>) = table.views.iter().partition(|it| view::has_unknown_items(it));
            let held = others.into_iter().map(|view| (show::member(view, "record.held"), view));
            let held = held.filter(|(held, _)| !matches!(held.as_str(), "" | "step" | "inner_call"));
            for (held, view) in held.collect::<BTreeMap<_, _>>() {
                note(&self.connection, &format!("Held ({held}): {}", show::member(view, "summary")));
            }
            Naming { tenant: self.tenant.as_deref(), label: None }.advise_on_unknown_items(&undecided);
        }
        if let Some(cursor) = cursor {
            note(&self.connection, &format!("More results: use --cursor {cursor} or --all"));
        }
        Ok(())
    }
}

/// Removes the records that are not selected from a page.
fn narrow(page: &mut Answer, selection: &Selection) -> Result<(), Failure> {
    let mut selected = Vec::new();
    for record in records_of(&page.json) {
        selected.extend(selection.includes(&queue::held(record)?).then(|| record.clone()));
    }
    if let Json::Object(members) = &mut page.json
        && let Some((_, records)) = members.iter_mut().find(|(name, _)| name == "records")
    {
        *records = Json::Array(selected);
    }
    page.text = page.json.to_text().into();
    Ok(())
}

#[derive(Debug, Args)]
#[command(after_help = "Example: semel history 'POST /v1/charges' order-7")]
pub(crate) struct History {
    #[command(flatten)]
    record: Subject,
    /// A step of that request, by its name.
    #[arg(long, value_name = "NAME")]
    step: Option<String>,
    /// Cursor returned by the previous page.
    #[arg(long)]
    cursor: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

impl History {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let record = match self.step.as_deref() {
            None => stored_name::find_history(&self.connection, self.record.name(&self.connection)?)?,
            step => self.record.find(&self.connection, step)?,
        };
        let mut members = Members::of(&record);
        members.opt_text("cursor", self.cursor.as_deref());
        let node = Node::of(&self.connection)?;
        let answer = node.post("/v1/history", &members.json(), 0)?;
        if self.connection.json {
            print(&self.connection, &answer);
            return Ok(());
        }
        let events = show::elements(&answer.json, "events");
        // A key that was freed has a history, but no record.
        let view = view::of(&node, &Members::of(&record).json()).ok().flatten();
        // A history has the stored actors, and the view has the names of those who have decided something.
        let decisions = view.iter().flat_map(|view| show::elements(view, "events"));
        let names: Vec<_> =
            decisions.map(|event| ["actor", "actor_name"].map(|path| show::member(event, path))).collect();
        let row = |event: &Json| {
            let [at, index, kind, fence, actor, detail] =
                ["at", "index", "kind", "fence", "actor", "detail"].map(|path| show::member(event, path));
            let name =
                names.iter().find(|[known, name]| *known == actor && !name.is_empty()).map(|[_, name]| name.clone());
            vec![at, index, kind, fence, name.unwrap_or(actor), detail]
        };
        let rows: Vec<Vec<String>> = events.iter().map(row).collect();
        print!("{}", show::table(&["AT", "INDEX", "KIND", "FENCE", "ACTOR", "DETAIL"], &rows));
        if let Some(view) = &view {
            print!("{}", view::table(view));
        }
        if let Some(cursor) = answer.json.member("cursor").and_then(Json::as_str) {
            note(&self.connection, &format!("More results: use --cursor {cursor}"));
        }
        Ok(())
    }
}
