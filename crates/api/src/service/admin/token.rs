//! Making, listing and ending tokens.

use std::sync::Arc;

use semel_core::{
    id::{Position, Tenant, Time},
    limits,
    refusal::{Code, Refusal},
};
use semel_records::{
    codec::Logged,
    data::{Answer, Command, Token, TokenCreated, TokenRevoked},
    rules::{State, admin::closing::is_closed},
};
use semel_storage::encryption::{Cipher, Field, Keychain, Subject};

use crate::{
    auth::{
        Caller, Method, Permission, Permissions, Scope, TokenText,
        caller::{OPEN_TENANT, forbidden},
        scope::TokenScope,
        token::{TokenKey, id_text, parse_id},
    },
    service::{
        answer::{ListTokensAnswer, TokenAnswer, TokenInfo},
        replica::{Replica, cursor, log::Log, mismatch},
        request::{CreateTokenRequest, Lasts, ListTokensRequest, RevokeTokenRequest},
    },
};

/// The key of tokens of a cluster with this secret.
pub fn token_key(keys: &Keychain, state: &impl State) -> Option<TokenKey> {
    let wrapped = &state.globals().formed.as_ref()?.downstream_secret;
    let secret = keys.downstream(state, wrapped).ok()?;
    Some(TokenKey::of(secret.as_ref().map_or(&wrapped.bytes.0[..], |key| &key.reveal()[..])))
}

fn info(cipher: &Cipher, token: &Token, now: Time) -> Result<TokenInfo, Refusal> {
    let unreadable = || Refusal::new(Code::Internal, "this node cannot decrypt the token's scope");
    let TokenScope { operations, note, created_by } =
        TokenScope::open(&token.scope, token.id, cipher).ok_or_else(unreadable)?;
    let state = match token.revoked_at {
        Some(_) => "revoked",
        None if token.is_good(now) => "active",
        None => "expired",
    };
    Ok(TokenInfo {
        token_id: id_text(&token.id),
        tenant: token.tenant.clone(),
        permissions: Permissions::of_bits(token.permissions),
        operations,
        note,
        created_by,
        created_at: token.created_at,
        expires_at: token.expires_at,
        revoked_at: token.revoked_at,
        state,
    })
}

pub(crate) async fn create_token(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: CreateTokenRequest,
) -> Result<TokenAnswer, Refusal> {
    let CreateTokenRequest { tenant, operations, permissions, lasts, note, token } = request;
    let mut tenant = caller.authorize_tokens(Method::CreateToken, tenant.as_ref())?;
    if !caller.may_give(&operations, permissions) {
        return Err(forbidden());
    }
    let is_cluster = permissions == Permissions::of(&[Permission::Cluster]);
    if tenant.is_none() && !is_cluster && *caller.scope() == Scope::Open {
        tenant = Some(Tenant::parse(OPEN_TENANT).expect("a valid tenant"));
    }
    if is_cluster != tenant.is_none() || (permissions.has(Permission::Cluster) && !is_cluster) {
        let detail = "permissions: `cluster` cannot be combined with other permissions or a tenant; the \
             others require a tenant";
        return Err(Refusal::invalid(detail));
    }
    let now = replica.log.time().await?;
    let expires_at = expiry(lasts, now)?;
    if let Some(tenant) = &tenant {
        replica.names_or_open(tenant).await?;
    }
    let token = token.unwrap_or_else(TokenText::draw);
    let key = token_key(replica.tenants.keys(), &*replica.records.read());
    let key =
        key.ok_or_else(|| Refusal::new(Code::Unavailable, "the cluster is not initialized; run `semel cluster init`"))?;
    let actor = caller.actor(None);
    let scope = TokenScope {
        operations: operations.texts().map(|text| text.into_owned()).collect(),
        note: note.map(|note| note.as_str().to_owned()),
        created_by: actor.to_owned(),
    };
    let cipher = replica.tenants.cipher(tenant.as_ref())?;
    // Apply compares sealed bytes, and no two sealings are alike: a repeat brings those that are kept.
    let kept = known_token(replica, &token.id).await?.filter(|known| known.tenant == tenant);
    let kept = kept.filter(|known| TokenScope::open(&known.scope, token.id, &cipher).as_ref() == Some(&scope));
    let words: Vec<&str> = permissions.words().collect();
    let detail = format!("token {}: {} for {}", id_text(&token.id), words.join(", "), scope.operations.join(", "));
    let created = TokenCreated {
        token: Token {
            id: token.id,
            hash: token.hash(&key),
            tenant,
            permissions: permissions.bits(),
            created_at: now,
            expires_at: Some(expires_at),
            revoked_at: None,
            created: Position::default(),
            scope: kept.map_or_else(|| scope.seal(token.id, &cipher), |known| known.scope.clone()),
        },
        tenant_max: limits::TOKENS_PER_TENANT_MAX,
        total_max: limits::TOKENS_MAX,
        actor: cipher.seal(Field::AuditActor, Subject::Audit, actor.as_bytes().to_vec()),
        detail: cipher.seal(Field::AuditDetail, Subject::Audit, detail.into_bytes()),
    };
    let (answer, index) = token_answer(replica, caller, Command::TokenCreated(&created).into()).await?;
    Ok(TokenAnswer { info: answer, token: Some(token), index })
}

pub(crate) async fn revoke_token(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: RevokeTokenRequest,
) -> Result<TokenAnswer, Refusal> {
    let tenant = caller.authorize_tokens(Method::RevokeToken, None)?;
    // In the chain of whoever may revoke it; which one that is, is decided by the token where it is applied.
    let known = known_token(replica, &request.token_id).await?;
    // Another tenant's is as one that there is not.
    let known = known.filter(|token| tenant.is_none() || token.tenant == tenant);
    let of = known.as_ref().and_then(|token| token.tenant.as_ref());
    let detail = format!("token {}: {}", id_text(&request.token_id), request.reason.as_str());
    replica.judge(caller, of)?;
    let cipher = replica.tenants.cipher(of)?;
    let revoked = TokenRevoked {
        id: request.token_id,
        tenant,
        actor: cipher.seal(Field::AuditActor, Subject::Audit, caller.actor(None).as_bytes().to_vec()),
        reason: cipher.seal(Field::AuditDetail, Subject::Audit, detail.into_bytes()),
    };
    let (info, index) = token_answer(replica, caller, Command::TokenRevoked(&revoked).into()).await?;
    Ok(TokenAnswer { info, token: None, index })
}

/// A token, also where this node has not heard of it yet.
async fn known_token(replica: &Replica<impl Log>, id: &[u8; 10]) -> Result<Option<Arc<Token>>, Refusal> {
    if let Some(token) = replica.records.read().token(id) {
        return Ok(Some(token));
    }
    replica.log.barrier().await?;
    Ok(replica.records.read().token(id))
}

async fn token_answer(
    replica: &Replica<impl Log>,
    caller: &Caller,
    command: Logged,
) -> Result<(TokenInfo, Position), Refusal> {
    let applied = replica.propose_by(caller, command).await?;
    match applied.answer? {
        Answer::Token(token) => {
            let cipher = replica.tenants.cipher(token.tenant.as_ref())?;
            Ok((info(&cipher, &token, applied.now)?, applied.index))
        }
        other => Err(mismatch(&other)),
    }
}

pub(crate) async fn list_tokens(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: ListTokensRequest,
) -> Result<ListTokensAnswer, Refusal> {
    let tenant = caller.authorize_tokens(Method::ListTokens, request.tenant.as_ref())?;
    let after = request.cursor.as_deref().map(|text| parse_id(text).ok_or_else(cursor::invalid)).transpose()?;
    let asked = replica.log.barrier().await?;
    replica.judge(caller, tenant.as_ref())?;
    let state = replica.records.read();
    let keys = replica.tenants.keys();
    // Expired is what is refused by now, also where nothing was applied since.
    let (index, now) = (state.globals().position, asked.max(state.globals().time));
    let page = request.page_size as usize;
    let mut listed = state
        .tokens()
        .filter(|token| tenant.is_none() || token.tenant == tenant)
        // Nobody has keys to their scopes any more.
        .filter(|token| token.tenant.as_ref().is_none_or(|tenant| !is_closed(&*state, tenant)))
        .filter(|token| after.is_none_or(|after| token.id > after));
    let tokens = listed
        .by_ref()
        .take(page)
        .map(|token| {
            let cipher = keys.cipher(&*state, token.tenant.as_ref())?;
            info(&cipher, token, now)
        })
        .collect::<Result<Vec<_>, _>>()?;
    let cursor = listed.next().and_then(|_| tokens.last().map(|last| last.token_id.clone()));
    Ok(ListTokensAnswer { tokens, cursor, index })
}

fn expiry(lasts: Lasts, now: Time) -> Result<Time, Refusal> {
    let latest = now.plus_s(limits::TOKEN_TTL_S_MAX);
    let at = match lasts {
        Lasts::For(seconds) => now.plus_s(seconds),
        Lasts::Until(at) => at,
    };
    if at <= now || at > latest {
        return Err(Refusal::invalid("a token must expire between 1 s and 366 days from now (ttl_s, expires_at)"));
    }
    Ok(at)
}
