//! Reading and changing policies.

use semel_core::{
    id::{KeyedHash, Position, Tenant},
    records::{
        answer::Answer,
        command::{Command, PolicySet},
        policy::{Effective, Overrides},
        state::State,
    },
    refusal::Refusal,
};
use semel_storage::seal::{Field, Subject};

use super::{
    Log,
    answer::PolicyAnswer,
    replica::{Replica, mismatch},
    request::{GetPolicyRequest, SetPolicyRequest},
};
use crate::auth::{Caller, Method};

pub(super) async fn get_policy(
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

pub(super) async fn set_policy(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: SetPolicyRequest,
) -> Result<PolicyAnswer, Refusal> {
    let tenant = caller.authorize_policy(Method::SetPolicy, request.tenant.as_ref(), request.operation.as_ref())?;
    let names = replica.names_or_open(&tenant).await?;
    let operation = request.operation.as_ref().map(|operation| names.operation(operation));
    let changes = request.patch.text();
    let detail = match &request.operation {
        Some(operation) => format!("{operation}: {changes}"),
        None => changes,
    };
    let set = PolicySet {
        tenant: tenant.clone(),
        operation,
        patch: request.patch,
        actor: names.cipher().seal(Field::AuditActor, Subject::Audit, caller.actor(None).as_bytes().to_vec()),
        detail: names.cipher().seal(Field::AuditDetail, Subject::Audit, detail.into_bytes()),
    };
    let applied = replica.propose_by(caller, Command::PolicySet(Box::new(set))).await?;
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
    let level = replica.records.read().policy(tenant, operation);
    let overrides = level.map_or_else(Overrides::default, |level| level.overrides.clone());
    PolicyAnswer { policy: effective.policy, overrides, index }
}
