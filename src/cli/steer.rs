//! `semel continue` and `semel stop`: an operator's decisions on a request with steps.

use clap::Args;
use semel_core::json::Json;
use semel_runtime::entropy;

use super::{
    args::{Connection, Members},
    call::Node,
    failure::Failure,
    records::{note, print},
    show,
    subject::Subject,
    view,
};

pub(super) const CONTINUE_HELP: &str = "Example:
  semel continue order=1234 --reason 'the provider is back'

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

    /// Sends the decision, and explains the view that it leaves.
    fn send(self, path: &str, skip_steps: bool, explain: impl FnOnce(&Json) -> String) -> Result<(), Failure> {
        let (node, name) = (Node::of(&self.connection)?, self.record.find(&self.connection, None)?);
        let mut members = Members::of(&name);
        members.text("reason", &self.reason);
        members.flag("skip_steps", skip_steps);
        members.text("request_id", &entropy::uuid().hyphenated());
        print(&self.connection, &node.post(path, &members.json(), 0)?);
        if let Ok(Some(view)) = view::of(&node, &Members::of(&name).json()) {
            note(&self.connection, &explain(&view));
        }
        Ok(())
    }
}
