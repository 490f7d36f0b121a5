//! The answer of `POST /v1/admin/upgrade/status`, which `semel doctor` reads.

use std::time::Duration;

use semel_api::service::admin::upgrade::{PolicyOf, RequestGroup};
use semel_core::{id::Tenant, json::Json, limits, refusal::Refusal};

use super::calls::NodeCalls;

pub(super) async fn status(calls: &NodeCalls) -> Result<Json, Refusal> {
    let found = calls.service.upgrade_status(Duration::from_millis(limits::UPGRADE_SEARCH_MS.into())).await?;
    Ok(Json::object([
        ("retake_policies", Json::Array(found.retake_policies.iter().map(policy).collect())),
        ("requests_with_steps", Json::Array(found.requests_with_steps.iter().map(group).collect())),
        ("partial", Json::Bool(found.is_partial)),
    ]))
}

/// A tenant's policy has no `operation`. It is null if the name is unknown.
fn policy((tenant, of): &(Tenant, PolicyOf)) -> Json {
    let operation = match of {
        PolicyOf::Tenant => None,
        PolicyOf::Operation(name) => Some(("operation", name.as_str().into())),
        PolicyOf::UnknownOperation => Some(("operation", Json::Null)),
    };
    Json::object([("tenant", tenant.as_str().into())].into_iter().chain(operation))
}

fn group(RequestGroup { tenant, operation, state, count }: &RequestGroup) -> Json {
    Json::object([
        ("tenant", tenant.as_str().into()),
        ("operation", operation.as_str().into()),
        ("state", state.as_str().into()),
        ("count", (*count).into()),
    ])
}
