//! `semel continue` and `semel stop`: an operator's decisions on a request with steps.

use anyhow::anyhow;
use clap::Args;
use semel_api::service::held::triage::Action;
use semel_core::{json::Json, limits, refusal::Code};
use semel_runtime::entropy;

use super::{
    confirm,
    requests::{is_item, name_of},
    subject::{Subject, arguments},
    view,
};
use crate::cli::shared::{
    answer::{note, records_of},
    args::{Connection, Members, RecordName, decimal, own_words},
    call::Node,
    failure::Failure,
    show,
};

pub(crate) const CONTINUE_HELP: &str = "Examples:
  semel continue order=1234 --reason 'the provider is back'
  semel continue checkout --reason 'no step undoes the mail'
  semel continue newsletter 2030-01 --principal anonymous \\
      --unknown-items hold --reason 'restored'

If a call has its result, it may be held because a later step may have undone an optional one. This command then lets \
workers retry that step. With only a function's name, it does so for all such calls of the function, and continues no others.

If the request has diverged, --skip-steps skips the steps that its code no longer reaches. Their effects stay. A step that \
was only renamed runs again under its new name: a renamed charge charges a second time. To avoid that, deploy the old \
name instead. If you skip a fallback, the step that it replaced may run too.

After a restore, nobody knows which items of a step, such as the mails of a newsletter, ran after the backup. Such a call \
goes on only with --unknown-items. With run, every unknown item runs, so those that ran in the gap run a second time. With \
hold, each is held until you settle it, as with `semel resolve --file`. With only a function's name, the decision covers \
all its calls that wait for it, and no others.";

pub(crate) const STOP_HELP: &str = "Example:
  semel stop order=1234 --reason 'suspected fraud'

A step that is already running may still finish, and nothing is undone. `semel continue` lets the call go on.";

#[derive(Debug, Args)]
pub(crate) struct Steer {
    #[command(flatten)]
    record: Subject,
    /// Why. Stored in the record's history and the audit log.
    #[arg(long, value_name = "TEXT", value_parser = own_words)]
    reason: String,
    /// The version that `semel get` showed. Fail if the request has changed since in a way that matters.
    #[arg(long, value_name = "N", value_parser = decimal)]
    version: Option<u64>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Args)]
pub(crate) struct Continue {
    /// Go on even if that skips steps that have or may have taken effect.
    #[arg(long)]
    skip_steps: bool,
    /// After a restore: run the items that may have run in its gap, or hold each of them.
    #[arg(long, value_name = "DECISION", value_parser = ["run", "hold"], conflicts_with = "skip_steps")]
    unknown_items: Option<String>,
    #[command(flatten)]
    decision: Steer,
}

/// How a call goes on.
#[derive(Clone, Copy, Default)]
struct Way<'a> {
    skip_steps: bool,
    unknown_items: Option<&'a str>,
}

impl Way<'_> {
    fn sequel(self) -> &'static str {
        match self.unknown_items {
            Some("run") => "A worker runs the unknown items. Those that ran in the gap run a second time.",
            Some(_) => {
                "A worker holds each unknown item. Once `semel get` shows `items held`, settle them with `semel resolve \
                 --file`. See docs/operations/restore.md."
            }
            None => "It goes on with its next attempt.",
        }
    }
}

impl Continue {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let way = Way { skip_steps: self.skip_steps, unknown_items: self.unknown_items.as_deref() };
        let Subject { operation, key, principal, .. } = &self.decision.record;
        if key.is_none() && principal.is_none() && !operation.contains('=') && !way.skip_steps {
            if self.decision.version.is_some() {
                return Err(Failure::Usage(
                    "--version belongs to one call; add its key, or give one of its labels".into(),
                ));
            }
            return match way.unknown_items {
                Some(_) => self.decision.decide_unknown_items(way),
                None => self.decision.retry_optional_steps(),
            };
        }
        self.decision.send("/v1/continue", way, |view| match show::member(view, "group").as_str() {
            "held" => format!(
                "You have continued {}, but it is still held. {}",
                full_name(view),
                show::member(view, "summary")
            ),
            _ => format!("You have continued {}. {}", full_name(view), way.sequel()),
        })
    }
}

fn full_name(view: &Json) -> String {
    show::member(view, "full_name")
}

/// Whether a record is a call that waits for `--unknown-items`.
fn has_unknown_items(record: &Json) -> bool {
    show::elements(record, "actions").contains(&Action::HoldItems.as_str().into())
}

impl Steer {
    pub(crate) fn stop(self) -> Result<(), Failure> {
        self.send("/v1/stop", Way::default(), |view| {
            format!(
                "You have stopped {}. No further step starts until `semel continue`. Nothing was undone.",
                full_name(view)
            )
        })
    }

    /// Passes on each record that needs a person.
    fn for_each_held(&self, node: &Node, mut take: impl FnMut(&Json) -> Result<(), Failure>) -> Result<(), Failure> {
        let mut cursor = None;
        loop {
            let mut query = Members::default();
            query.opt_text("tenant", self.record.tenant.as_deref());
            query.flag("needs_person", true);
            query.number("page_size", limits::PAGE_SIZE_MAX);
            query.opt_text("cursor", cursor.as_deref());
            let page = node.post("/v1/list", &query.json(), 0)?.json;
            records_of(&page).iter().try_for_each(&mut take)?;
            cursor = page.member("cursor").and_then(Json::as_str).map(str::to_owned);
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// Continues one of many calls, unless it has changed since it was read.
    fn continue_as_read(&self, node: &Node, call: &Json, way: Way<'_>) -> Result<bool, Failure> {
        let body = decision(&name_of(call, "record"), &self.reason, way, Some(show::member(call, "version")));
        match node.post("/v1/continue", &body, 0) {
            Err(failure) if failure.is(Code::VersionChanged) => {
                note(&self.connection, &format!("Left out, because it has just changed: {}", arguments(call)));
                Ok(false)
            }
            answer => answer.map(|_| true),
        }
    }

    fn print_count(&self, count: u32, sequel: &str) {
        match self.connection.json {
            true => println!("{}", show::json(&Json::object([("continued", count.into())]).to_text())),
            false => println!("continued  {count}"),
        }
        note(&self.connection, sequel);
    }

    /// Gives the decision to every call of a function that waits for it. One that somebody has stopped, or that is held
    /// for another reason too, must be named, because the decision would end that hold as well.
    fn decide_unknown_items(self, way: Way<'_>) -> Result<(), Failure> {
        let (node, function, mut count) = (Node::of(&self.connection)?, &self.record.operation, 0);
        self.for_each_held(&node, |call| {
            let is_restored = show::member(call, "held") == "restored";
            if show::member(call, "record.operation") == *function && is_restored && has_unknown_items(call) {
                count += u32::from(self.continue_as_read(&node, call, way)?);
            }
            Ok(())
        })?;
        if count == 0 {
            return Err(anyhow!(
                "no call of the function {function:?} is held only for its unknown items; to continue another call, \
                 add its key, or give one of its labels, such as order=1234"
            )
            .into());
        }
        self.print_count(count, way.sequel());
        Ok(())
    }

    /// Continues every call of a function that has its result, and is held only for its optional steps.
    fn retry_optional_steps(self) -> Result<(), Failure> {
        let (node, operation) = (Node::of(&self.connection)?, &self.record.operation);
        let (mut count, mut is_undecided) = (0, false);
        self.for_each_held(&node, |record| {
            is_undecided |= show::member(record, "record.operation") == *operation && has_unknown_items(record);
            // A call that has its result is listed through its open steps.
            if show::member(record, "step_of.operation") != *operation || is_item(record) {
                return Ok(());
            }
            let name = name_of(record, "step_of");
            let call = node.post("/v1/get", &Members::of(&name).json(), 0)?.json;
            let awaits_it =
                [("state", "completed"), ("held", "step")].iter().all(|(name, is)| show::member(&call, name) == *is)
                    && show::elements(&call, "actions").contains(&"continue".into())
                    && show::elements(&call, "steps").iter().all(|step| step.member("needs_person").is_none());
            if awaits_it {
                count += u32::from(self.continue_as_read(&node, &call, Way::default())?);
            }
            Ok(())
        })?;
        if count == 0 && is_undecided {
            return Err(anyhow!(
                "a restore may have lost which items of {operation:?} have run; add `--unknown-items run` if those may \
                 run twice, or `--unknown-items hold` to settle each of them"
            )
            .into());
        }
        if count == 0 {
            return Err(anyhow!(
                "no call of the function {operation:?} has its result and is held for an optional step; to continue \
                 another call, add its key, or give one of its labels, such as order=1234"
            )
            .into());
        }
        self.print_count(
            count,
            "Workers retry their optional steps. One that may have taken effect still needs a verdict.",
        );
        Ok(())
    }

    /// Sends the decision, and explains the view that it leaves.
    fn send(self, path: &str, way: Way<'_>, explain: impl FnOnce(&Json) -> String) -> Result<(), Failure> {
        let (node, name) = (Node::of(&self.connection)?, self.record.find(&self.connection, None)?);
        let body = decision(&name, &self.reason, way, self.version.map(|version| version.to_string()));
        confirm::print(&self.connection, &node, &name, node.post(path, &body, 0)?);
        if let Ok(Some(view)) = view::of(&node, &Members::of(&name).json()) {
            note(&self.connection, &explain(&view));
        }
        Ok(())
    }
}

fn decision(name: &RecordName, reason: &str, way: Way<'_>, version: Option<String>) -> Json {
    let mut members = Members::of(name);
    members.text("reason", reason);
    members.opt_text("version", version.as_deref());
    members.flag("skip_steps", way.skip_steps);
    members.opt_text("unknown_items", way.unknown_items);
    members.text("request_id", &entropy::uuid().hyphenated());
    members.json()
}
