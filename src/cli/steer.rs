//! `semel continue` and `semel stop`: an operator's decisions on a request with steps.

use anyhow::anyhow;
use clap::Args;
use semel_core::{json::Json, limits};
use semel_runtime::entropy;

use super::{
    args::{Connection, Members, RecordName},
    call::Node,
    failure::Failure,
    records::{note, print, records_of},
    requests::name_of,
    show,
    subject::Subject,
    view,
};

pub(super) const CONTINUE_HELP: &str = "Examples:
  semel continue order=1234 --reason 'the provider is back'
  semel continue checkout --reason 'no step undoes the mail'

If a call has its result, it may be held because a later step may have undone an optional one. This command then lets \
workers retry that step. With only a function's name, it does so for all such calls of the function, and continues no others.

If the request has diverged, --skip-steps skips the steps that its code no longer reaches. Their effects stay. A step that \
was only renamed runs again under its new name: a renamed charge charges a second time. To avoid that, deploy the old \
name instead. If you skip a fallback, the step that it replaced may run too.";

pub(super) const STOP_HELP: &str = "Example:
  semel stop order=1234 --reason 'suspected fraud'

A step that is already running may still finish, and nothing is undone. `semel continue` lets the call go on.";

#[derive(Debug, Args)]
pub(super) struct Steer {
    #[command(flatten)]
    record: Subject,
    /// Why. Stored in the record's history and the audit log.
    #[arg(long, value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Args)]
pub(super) struct Continue {
    /// Go on even if that skips steps that have or may have taken effect.
    #[arg(long)]
    skip_steps: bool,
    #[command(flatten)]
    decision: Steer,
}

impl Continue {
    pub(super) fn run(self) -> Result<(), Failure> {
        let Subject { operation, key, principal, .. } = &self.decision.record;
        if key.is_none() && principal.is_none() && !operation.contains('=') && !self.skip_steps {
            return self.decision.retry_optional_steps();
        }
        self.decision.send("/v1/continue", self.skip_steps, |view| match show::member(view, "group").as_str() {
            "held" => format!("It is still held. {}", show::member(view, "summary")),
            _ => "It goes on with its next attempt.".to_owned(),
        })
    }
}

impl Steer {
    pub(super) fn stop(self) -> Result<(), Failure> {
        self.send("/v1/stop", false, |_| {
            "No further step starts until `semel continue`. Nothing was undone.".to_owned()
        })
    }

    /// Continues every call of a function that has its result, and is held only for its optional steps.
    fn retry_optional_steps(self) -> Result<(), Failure> {
        let (node, Subject { operation, tenant, .. }) = (Node::of(&self.connection)?, &self.record);
        let (mut cursor, mut count) = (None, 0_u32);
        loop {
            let mut query = Members::default();
            query.opt_text("tenant", tenant.as_deref());
            query.flag("needs_person", true);
            query.number("page_size", limits::PAGE_SIZE_MAX);
            query.opt_text("cursor", cursor.as_deref());
            let page = node.post("/v1/list", &query.json(), 0)?.json;
            // A call that has its result is listed through its open steps.
            let steps = records_of(&page).iter().filter(|it| show::member(it, "step_of.operation") == *operation);
            for name in steps.map(|step| name_of(step, "step_of")) {
                let call = node.post("/v1/get", &Members::of(&name).json(), 0)?.json;
                let awaits_it = [("state", "completed"), ("held", "step")]
                    .iter()
                    .all(|(name, is)| show::member(&call, name) == *is)
                    && show::elements(&call, "actions").contains(&"continue".into())
                    && show::elements(&call, "steps").iter().all(|step| step.member("needs_person").is_none());
                if awaits_it {
                    node.post("/v1/continue", &decision(&name, &self.reason, false), 0)?;
                    count += 1;
                }
            }
            cursor = page.member("cursor").and_then(Json::as_str).map(str::to_owned);
            if cursor.is_none() {
                break;
            }
        }
        if count == 0 {
            return Err(anyhow!(
                "no call of the function {operation:?} has its result and is held for an optional step; to continue \
                 another call, add its key, or give one of its labels, such as order=1234"
            )
            .into());
        }
        match self.connection.json {
            true => println!("{}", show::json(&Json::object([("continued", count.into())]).to_text())),
            false => println!("continued  {count}"),
        }
        note(
            &self.connection,
            "Workers retry their optional steps. One that may have taken effect still needs a verdict.",
        );
        Ok(())
    }

    /// Sends the decision, and explains the view that it leaves.
    fn send(self, path: &str, skip_steps: bool, explain: impl FnOnce(&Json) -> String) -> Result<(), Failure> {
        let (node, name) = (Node::of(&self.connection)?, self.record.find(&self.connection, None)?);
        print(&self.connection, &node.post(path, &decision(&name, &self.reason, skip_steps), 0)?);
        if let Ok(Some(view)) = view::of(&node, &Members::of(&name).json()) {
            note(&self.connection, &explain(&view));
        }
        Ok(())
    }
}

fn decision(name: &RecordName, reason: &str, skip_steps: bool) -> Json {
    let mut members = Members::of(name);
    members.text("reason", reason);
    members.flag("skip_steps", skip_steps);
    members.text("request_id", &entropy::uuid().hyphenated());
    members.json()
}
