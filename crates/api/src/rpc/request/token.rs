//! What is asked about tokens.

use semel_core::{limits, refusal::Refusal};
use semel_proto::v1;

use super::{Checked, cursor, filled, missing, page_size, tenant, time};
use crate::{
    auth::{Permission, Permissions, TokenText, caller::Operations, token::parse_id},
    service::request::{CreateTokenRequest, Lasts, ListTokensRequest, RevokeTokenRequest, Statement},
};

fn permissions(words: &[String]) -> Checked<Permissions> {
    let rule = || {
        Refusal::invalid(
            "permissions must be one or more of claim, finish, reconcile, read_outcomes, administer; or only cluster",
        )
    };
    Permissions::parse(words).ok_or_else(rule)
}

impl TryFrom<v1::CreateTokenRequest> for CreateTokenRequest {
    type Error = Refusal;

    fn try_from(message: v1::CreateTokenRequest) -> Checked<Self> {
        let permissions = permissions(&message.permissions)?;
        let operations = match &message.operations[..] {
            // The cluster's own has no records, and so no operations either.
            [] if permissions == Permissions::of(&[Permission::Cluster]) => Operations::any(),
            // Nobody is given everything for having named nothing.
            [] => {
                return Err(Refusal::invalid("operations must have 1 to 32 patterns; [\"*\"] matches all operations"));
            }
            patterns => Operations::parse(patterns.iter().map(String::as_str))
                .map_err(|error| Refusal::invalid(format!("operations: {error}")))?,
        };
        let lasts = match (message.ttl_s, time("expires_at", message.expires_at)?) {
            (Some(_), Some(_)) => return Err(Refusal::invalid("set either ttl_s or expires_at, not both")),
            (None, Some(at)) => Lasts::Until(at),
            (Some(seconds), None) => Lasts::For(seconds),
            (None, None) => Lasts::For(limits::TOKEN_TTL_S_DEFAULT),
        };
        // What it is not is told without quoting it.
        let bad = || {
            Refusal::invalid(
                "token must be `semel_`, 16 base32 characters, `.` and 52 base32 characters; omit it \
                 to have one generated",
            )
        };
        let token = filled(message.token).map(|text| TokenText::parse(text.as_bytes()).ok_or_else(bad)).transpose()?;
        Ok(Self {
            tenant: tenant(message.tenant)?,
            operations,
            permissions,
            lasts,
            note: filled(message.note).map(|note| Statement::parse("note", note)).transpose()?,
            token,
        })
    }
}

impl TryFrom<v1::ListTokensRequest> for ListTokensRequest {
    type Error = Refusal;

    fn try_from(message: v1::ListTokensRequest) -> Checked<Self> {
        let (page_size, cursor) = (page_size(message.page_size), cursor(message.cursor)?);
        Ok(Self { tenant: tenant(message.tenant)?, page_size, cursor })
    }
}

impl TryFrom<v1::RevokeTokenRequest> for RevokeTokenRequest {
    type Error = Refusal;

    fn try_from(message: v1::RevokeTokenRequest) -> Checked<Self> {
        if message.token_id.is_empty() {
            return Err(missing("token_id"));
        }
        let bad = || Refusal::invalid("token_id must be the 16 characters between `semel_` and the dot");
        let token_id = parse_id(&message.token_id).ok_or_else(bad)?;
        Ok(Self { token_id, reason: Statement::parse("reason", message.reason)? })
    }
}
