//! Stops and continues requests with steps. The rules are in [`semel_core::records::rules::functions`].

use std::borrow::Cow;

use semel_core::{
    id::{Position, Time, Uuid},
    records::{
        codec,
        data::{Command, Feature, Resolve, Steering, Verdict},
    },
    refusal::{Code, Refusal},
};
use semel_runtime::entropy;
use semel_storage::seal::Field;

use super::{
    Log,
    answer::OwnerAnswer,
    owner::changed,
    reconcile::{known, reconciler},
    replica::Replica,
    request::{RecordName, Statement},
};
use crate::auth::{Caller, Method};

/// An operator's decision on a request. The fields are described in `records.proto`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SteerRequest {
    pub(crate) record: RecordName,
    pub(crate) reason: Statement,
    pub(crate) request_id: Option<Uuid>,
}

/// What a person can do about a request with this `held`. None for a word that this release doesn't know.
pub fn way_out(held: &str) -> Option<&'static str> {
    Some(match held {
        "step" => "One of its steps may have taken effect. Find out, and settle that step with `semel resolve`.",
        "diverged" => {
            "Its code no longer reaches a step of an earlier attempt. Deploy code that does, or skip that step with \
             `semel continue`. A step that was only renamed then runs again under its new name."
        }
        "stopped" => "An operator has stopped it. Run `semel continue` to let it go on.",
        "overdue" => "It has not finished within a day. Fix the cause, and then run `semel continue`.",
        "restored" => {
            "A restore may have lost an attempt that read other values, or that told its caller of a failure. Check its \
             effects. Then settle it with `semel resolve`, or let it go on with `semel continue`."
        }
        "other_name" => {
            "It may have run under another name before a restore. Find out, and settle it with `semel resolve`."
        }
        _ => return None,
    })
}

/// What a server without durable functions answers.
pub(super) fn unsupported() -> Refusal {
    Refusal::new(Code::NotFound, "this server has no durable functions")
}

impl<L: Log> Replica<L> {
    /// Rejects the named feature until every node supports it.
    pub(super) async fn require_functions(&self, feature: &str) -> Result<(), Refusal> {
        if self.supports(Feature::Functions).await? {
            return Ok(());
        }
        Err(Refusal::invalid(format!("this cluster does not support {feature} yet; upgrade every node to 0.5.0 first")))
    }
}

pub(super) async fn continue_request(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: SteerRequest,
) -> Result<OwnerAnswer, Refusal> {
    steer(replica, caller, request, Steering::Continue).await
}

pub(super) async fn stop_request(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: SteerRequest,
) -> Result<OwnerAnswer, Refusal> {
    steer(replica, caller, request, Steering::Stop).await
}

async fn steer(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: SteerRequest,
    steering: Steering,
) -> Result<OwnerAnswer, Refusal> {
    let id = replica.authorize(caller, Method::Resolve, request.record)?;
    replica.require_functions("continue and stop").await?;
    let target = known(replica, caller, id).await?;
    // The history and the audit log show it as a verdict, so the evidence says which decision it was.
    let word = if matches!(steering, Steering::Stop) { "stopped" } else { "continued" };
    let evidence = format!("{word}: {}", request.reason.as_str());
    let decision = Resolve {
        record: target.record.clone(),
        version: Position(0),
        verdict: Verdict::Unknown(Time(0)),
        by: reconciler(&target, caller.actor(None)),
        evidence: target.names.text(Field::Evidence, &target.record, &evidence),
        request_id: request.request_id.unwrap_or_else(entropy::uuid),
    };
    changed(replica.propose_by(caller, codec::pack(Command::Steer(Cow::Owned(decision), steering))).await?)
}
