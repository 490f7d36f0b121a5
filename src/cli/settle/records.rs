//! The commands for records, such as `claim`, `get`, `list` and `history`: their arguments, requests and output.

use std::{
    collections::BTreeMap,
    io::{self, Write},
};

use anyhow::Context;
use clap::Args;
use semel_api::settle::{self, Held, Selection};
use semel_core::{
    id::Uuid,
    json::{Json, Number},
};
use semel_runtime::{
    clock::{Clock, SystemClock},
    entropy,
};

use super::{
    queue::{self, Filters},
    requests::{self, Counts, Table},
    stored_name,
    subject::Subject,
    view::{self, Naming},
};
use crate::cli::shared::{
    args::{
        Connection, Members, OutcomeDetails, RecordName, decimal, duration_ms, duration_s, pair, read_input, read_json,
        uuid,
    },
    call::{Answer, Node},
    failure::Failure,
    recovery::Recovery,
    show,
};

/// Prints the answer: as it came, or for people.
pub(crate) fn print(connection: &Connection, answer: &Answer) {
    if connection.json {
        println!("{}", show::json(&String::from_utf8_lossy(&answer.text)));
    } else {
        print!("{}", show::answer(&answer.json));
    }
}

/// Asks once and prints the answer.
pub(crate) fn ask(connection: &Connection, path: &str, request: &Json) -> Result<(), Failure> {
    let answer = Node::of(connection)?.post(path, request, 0)?;
    print(connection, &answer);
    Ok(())
}

/// A comment for people, on stderr, so that stdout holds the answer alone.
pub(crate) fn note(connection: &Connection, text: &str) {
    if !connection.json {
        eprintln!("\n{}", show::printable(text));
    }
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  semel claim 'POST /v1/charges' order-7 --request order-7.json --lease 30s
  echo '{\"amount\":100}' | semel claim charge order-7 --request - --staged
  # wait for the current owner to finish
  semel claim charge order-7 --request order-7.json --wait 10s
  semel claim charge order-7 --on-failure resend --resend-for 23h

--on-failure also takes receipt, for code that commits a receipt together with its effect.")]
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
    #[arg(long, value_name = "DURATION", value_parser = duration_s)]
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
        let next = match member("answer").as_str() {
            "new" => {
                let fence = member("fence");
                // A recovering attempt is begun from its grant, but `begin` still checks the resend window.
                let recovering = member("recovering") == "true";
                let must_begin = member("phase") == "staged" || recovering && self.staged;
                let verb = if must_begin { "semel begin" } else { "semel complete" };
                let earlier = if recovering { "An earlier attempt may have taken effect. " } else { "" };
                format!("{earlier}You own the key until the lease expires. Next: {verb} OP KEY --fence {fence}")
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
            "indeterminate" => "The outcome is unknown. Don't run the request again. Check what happened, then: \
                     semel resolve OP KEY"
                .to_owned(),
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
        #[arg(long, value_name = "TEXT")]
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
    /// Include the recorded outcome, or the kept request of an open record.
    #[arg(long)]
    with_outcome: bool,
    /// Show every field, step and event of a request with steps, and not only a summary.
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
        let is_told = !self.connection.json && !self.details && view::has_story(&answer.json);
        if !is_told {
            print(&self.connection, &answer);
        }
        if self.connection.json {
            return Ok(());
        }
        let view = view::of(&node, &answer.json)?.context("the key has just been freed; see `semel history`")?;
        let naming = Naming { tenant: tenant.as_deref(), label: label.as_deref().filter(|_| self.step.is_none()) };
        if is_told {
            let names = ["kept_request", "waiting", "outcome"].into_iter().filter(|_| self.with_outcome);
            let contents = Json::object(names.filter_map(|name| Some((name, answer.json.member(name)?.clone()))));
            naming.tell(&view, &show::answer(&contents));
        } else if self.details {
            naming.tell_all(&self.connection, &view);
        } else {
            naming.advise(&self.connection, &view);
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
    /// then indeterminate.
    #[arg(long, conflicts_with_all = ["csv", "cursor"])]
    count: bool,
    /// Write all pages as CSV, with a column for verdicts. The default state is then indeterminate.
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

pub(crate) fn records_of(answer: &Json) -> &[Json] {
    show::elements(answer, "records")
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
        let paths = ["at", "index", "kind", "fence", "actor", "detail"];
        let rows: Vec<Vec<String>> =
            events.iter().map(|event| paths.iter().map(|path| show::member(event, path)).collect()).collect();
        print!("{}", show::table(&["AT", "INDEX", "KIND", "FENCE", "ACTOR", "DETAIL"], &rows));
        // A key that was freed has a history, but no record.
        if let Ok(Some(view)) = view::of(&node, &Members::of(&record).json()) {
            print!("{}", view::table(&view));
        }
        if let Some(cursor) = answer.json.member("cursor").and_then(Json::as_str) {
            note(&self.connection, &format!("More results: use --cursor {cursor}"));
        }
        Ok(())
    }
}
