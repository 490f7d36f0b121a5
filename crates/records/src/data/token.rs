//! API tokens, and the arguments of their commands.

use bincode::{Decode, Encode};
use semel_core::id::{Position, Tenant, Time};

use super::fields::Sealed;

/// A token's record (its secret is stored nowhere).
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Token {
    /// 10 random bytes.
    pub id: [u8; 10],
    /// HMAC of id and secret under the token key.
    pub hash: [u8; 32],
    /// Its tenant; none for a cluster token.
    pub tenant: Option<Tenant>,
    /// Bits 0–4: claim, reconcile, read_outcomes, administer, cluster.
    pub permissions: u8,
    /// When it was made.
    pub created_at: Time,
    /// When it ends.
    pub expires_at: Option<Time>,
    /// When it was revoked.
    pub revoked_at: Option<Time>,
    /// Where it was made.
    pub created: Position,
    /// Operations, note and maker, sealed.
    pub scope: Sealed,
}

impl Token {
    /// When it ends, or has ended; none where it never does by itself.
    pub fn ends(&self) -> Option<Time> {
        [self.revoked_at, self.expires_at].into_iter().flatten().min()
    }

    /// Whether it counts at this moment.
    pub fn is_good(&self, now: Time) -> bool {
        self.ends().is_none_or(|ends| now < ends)
    }
}

/// Makes a token. Its numbers come along, so that every replica judges by the same.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TokenCreated {
    /// The token; when and where it was made is filled in when this is applied.
    pub token: Token,
    /// Tokens that its tenant (for a cluster token: the cluster) may have.
    pub tenant_max: u32,
    /// Tokens that there may be at all.
    pub total_max: u32,
    /// Who, sealed.
    pub actor: Sealed,
    /// What it may, as JSON text, sealed: for the audit trail.
    pub detail: Sealed,
}

/// Ends a token at once.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TokenRevoked {
    /// Its id.
    pub id: [u8; 10],
    /// Only a token of this tenant; none: of whomever.
    pub tenant: Option<Tenant>,
    /// Who, sealed.
    pub actor: Sealed,
    /// Why, sealed.
    pub reason: Sealed,
}

/// Removes tokens that have ended long ago.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TokensDropped {
    /// Their ids; what has not ended before that time stays.
    pub ids: Vec<[u8; 10]>,
    /// Before when they must have ended.
    pub ended_before: Time,
}
