//! Creates, checks, revokes and removes API tokens.

use std::sync::Arc;

use semel_core::{
    id::{Position, Time},
    refusal::{Code, Refusal},
};

use super::{audit, tenant::open_tenant};
use crate::{
    data::{Answer, AuditKind, Token, TokenCreated, TokenRevoked, TokensDropped},
    rules::state::State,
};

/// What is said of a token that there is not.
pub const NO_SUCH_TOKEN: &str = "there is no token of this id";

/// The token to revoke. R9: another tenant's is treated like one that does not exist.
pub(crate) fn target(state: &impl State, revoked: &TokenRevoked) -> Option<Arc<Token>> {
    state.token(&revoked.id).filter(|token| revoked.tenant.is_none() || token.tenant == revoked.tenant)
}

/// The one refusal of whatever is no good credential.
pub fn unauthenticated() -> Refusal {
    Refusal::new(Code::Unauthenticated, "send a valid token as `Authorization: Bearer TOKEN`")
}

/// Refuses what is asked in the name of a token that is none any more.
pub(crate) fn judge(state: &impl State, id: &[u8; 10], now: Time) -> Result<(), Refusal> {
    let is_good = state.token(id).is_some_and(|token| token.is_good(now));
    if is_good { Ok(()) } else { Err(unauthenticated()) }
}

pub(crate) fn create(
    state: &mut impl State,
    created: &TokenCreated,
    at: Position,
    now: Time,
) -> Result<Answer, Refusal> {
    let asked = &created.token;
    if let Some(tenant) = &asked.tenant {
        open_tenant(state, tenant)?;
    }
    if let Some(known) = state.token(&asked.id) {
        let same = |token: &Token| (token.hash, token.tenant.clone(), token.permissions, token.scope.clone());
        // A repeat is asked for a little later, and so for a little longer: what was made stays as it is.
        return match same(&known) == same(asked) {
            true => Ok(Answer::Token(known)),
            false => Err(Refusal::new(
                Code::WrongState,
                "a token with this id already exists, with a different secret or scope",
            )),
        };
    }
    let (of_tenant, total) = state.count_tokens(asked.tenant.as_ref());
    if of_tenant >= created.tenant_max as usize || total >= created.total_max as usize {
        let detail = "the token limit is reached; expired and revoked tokens stop counting after 30 days";
        return Err(Refusal::new(Code::QuotaExceeded, detail));
    }
    let token = Token { created_at: now, created: at, revoked_at: None, ..asked.clone() };
    state.put_token(token.clone());
    let note = audit::Note {
        kind: AuditKind::TokenCreated,
        record: None,
        actor: Some(&created.actor),
        detail: Some(&created.detail),
    };
    audit::append(state, token.tenant.as_ref(), at, now, note);
    Ok(Answer::Token(Arc::new(token)))
}

pub(crate) fn revoke(
    state: &mut impl State,
    revoked: &TokenRevoked,
    at: Position,
    now: Time,
) -> Result<Answer, Refusal> {
    let known = target(state, revoked).ok_or_else(|| Refusal::new(Code::NotFound, NO_SUCH_TOKEN))?;
    if known.revoked_at.is_some() {
        return Ok(Answer::Token(known));
    }
    let token = Token { revoked_at: Some(now), ..(*known).clone() };
    state.put_token(token.clone());
    let note = audit::Note {
        kind: AuditKind::TokenRevoked,
        record: None,
        actor: Some(&revoked.actor),
        detail: Some(&revoked.reason),
    };
    audit::append(state, token.tenant.as_ref(), at, now, note);
    Ok(Answer::Token(Arc::new(token)))
}

pub(crate) fn drop_ended(state: &mut impl State, dropped: &TokensDropped, now: Time) -> Result<Answer, Refusal> {
    for id in &dropped.ids {
        let ends = state.token(id).and_then(|token| token.ends());
        if ends.is_some_and(|ends| ends < dropped.ended_before && ends <= now) {
            state.remove_token(id);
        }
    }
    Ok(Answer::Done)
}

#[cfg(test)]
mod tests;
