//! The answer of `POST /v1/admin/upgrade/status`, which `semel doctor` reads.

use std::time::Duration;

use semel_api::service::admin::upgrade::RequestGroup;
use semel_core::{json::Json, limits, refusal::Refusal};

use super::calls::NodeCalls;

pub(super) async fn status(calls: &NodeCalls) -> Result<Json, Refusal> {
    let found = calls.service.upgrade_status(Duration::from_millis(limits::UPGRADE_SEARCH_MS.into())).await?;
    Ok(Json::object([
        ("requests_with_steps", Json::Array(found.requests_with_steps.iter().map(group).collect())),
        ("partial", Json::Bool(found.is_partial)),
    ]))
}

fn group(RequestGroup { tenant, operation, state, count }: &RequestGroup) -> Json {
    Json::object([
        ("tenant", tenant.as_str().into()),
        ("operation", operation.as_str().into()),
        ("state", state.as_str().into()),
        ("count", (*count).into()),
    ])
}
