//! Reading and changing policies.

use std::{borrow::Cow, fmt::Display};

use semel_core::{
    id::{KeyedHash, Position, Tenant},
    refusal::{Code, Refusal},
};
use semel_records::{
    data::{Answer, Command, Effective, LapseRule, Overrides, Patch, Policy, PolicySet},
    rules::{State, admin::policy::effective_recovery},
};
use semel_storage::encryption::{Field, Subject};

use crate::{
    auth::{Caller, Method},
    service::{
        answer::PolicyAnswer,
        replica::{Replica, log::Log, mismatch},
        request::{GetPolicyRequest, SetPolicyRequest},
    },
};

pub(crate) async fn get_policy(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: GetPolicyRequest,
) -> Result<PolicyAnswer, Refusal> {
    let tenant = caller.authorize_policy(Method::GetPolicy, request.tenant.as_ref(), request.operation.as_ref())?;
    replica.log.barrier().await?;
    replica.judge(caller, Some(&tenant))?;
    let operation = match (&request.operation, replica.names_of(&tenant)?) {
        (Some(operation), Some(names)) => Some(names.operation(operation)),
        _ => None,
    };
    let effective = replica.policy(&tenant, operation);
    Ok(policy_answer(replica, &tenant, operation, effective, replica.position()))
}

pub(crate) async fn set_policy(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: SetPolicyRequest,
) -> Result<PolicyAnswer, Refusal> {
    let tenant = caller.authorize_policy(Method::SetPolicy, request.tenant.as_ref(), request.operation.as_ref())?;
    let names = replica.names_or_open(&tenant).await?;
    let operation = request.operation.as_ref().map(|operation| names.operation(operation));
    let changes = changes(&request);
    let detail = match &request.operation {
        Some(operation) => format!("{operation}: {changes}"),
        None => changes,
    };
    let actor = names.cipher().seal(Field::AuditActor, Subject::Audit, caller.actor(None).as_bytes().to_vec());
    let set = PolicySet {
        tenant: tenant.clone(),
        operation,
        patch: request.patch,
        actor,
        detail: names.cipher().seal(Field::AuditDetail, Subject::Audit, detail.into_bytes()),
    };
    let applied = replica.propose_by(caller, Command::PolicySet(Cow::Owned(set), request.recovery).into()).await?;
    // The answer is read from the local state, and a follower may be behind.
    if applied.answer.is_ok() && replica.position() < applied.index {
        let detail = "the policy was changed but could not be read back; send the request again";
        replica.log.barrier().await.map_err(|_| Refusal::new(Code::ResultUnknown, detail))?;
    }
    match applied.answer? {
        Answer::Policy(effective) => Ok(policy_answer(replica, &tenant, operation, *effective, applied.index)),
        other => Err(mismatch(&other)),
    }
}

fn policy_answer(
    replica: &Replica<impl Log>,
    tenant: &Tenant,
    operation: Option<KeyedHash>,
    effective: Effective,
    index: Position,
) -> PolicyAnswer {
    let state = replica.records.read();
    let level = state.policy(tenant, operation);
    let overrides = level.map_or_else(Overrides::default, |level| level.overrides.clone());
    PolicyAnswer {
        // A stored `retake` shows among the overrides, but has no effect.
        policy: Policy { on_lapse: LapseRule::Hold, ..effective.policy },
        overrides,
        index,
        recovery: effective_recovery(&*state, tenant, operation),
        recovery_overrides: state.recovery_policy(tenant, operation),
    }
}

/// The changes as text, for the audit log.
fn changes(SetPolicyRequest { patch, recovery, .. }: &SetPolicyRequest) -> String {
    fn text(name: &str, patch: Patch<impl Display>) -> String {
        match patch {
            Patch::Keep => String::new(),
            Patch::Clear => format!("{name} = default"),
            Patch::Set(value) => format!("{name} = {value}"),
        }
    }
    let mut changes = vec![
        patch.text(),
        text("on_failure", recovery.on_failure),
        text("resend_for_s", recovery.resend_for_s),
        text("attempts_max", recovery.attempts_max),
        text("key_time", recovery.key_time),
    ];
    changes.retain(|change| !change.is_empty());
    changes.join(", ")
}
