//! What a credential that a file describes may do: its tenant, operations and permissions, checked together.

use semel_core::id::{IdError, Tenant};

use super::{
    caller::{Caller, Credential, Operations, PatternError, Scope},
    permission::{Permission, Permissions},
};

/// Why a description is none.
#[derive(Debug, thiserror::Error)]
pub enum GrantError {
    /// A tenant outside the rule.
    #[error("{0}")]
    Tenant(#[from] IdError),
    /// Operations outside the rule.
    #[error("operations: {0}")]
    Operations(#[from] PatternError),
    /// A word that is no permission, or none at all.
    #[error("permissions are one or more of claim, finish, reconcile, read_outcomes, administer; or cluster")]
    Permissions,
    /// `cluster` stands alone, without tenant; everything else has a tenant.
    #[error("`cluster` cannot be combined with other permissions or a tenant; the others require a tenant")]
    Scope,
}

/// What may be done, and in whose name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Grant {
    pub scope: Scope,
    pub operations: Operations,
    pub permissions: Permissions,
}

impl Grant {
    /// The caller that has this grant through `credential`.
    pub(super) fn into_caller(self, actor: String, credential: Credential) -> Caller {
        let Self { scope, operations, permissions } = self;
        Caller { scope, actor: actor.into(), operations, permissions, credential: Some(credential) }
    }

    /// The grant of these words.
    pub(crate) fn parse(
        tenant: Option<&str>,
        operations: &[String],
        permissions: &[String],
    ) -> Result<Self, GrantError> {
        let permissions = Permissions::parse(permissions).ok_or(GrantError::Permissions)?;
        let scope = match tenant {
            Some(_) if permissions.has(Permission::Cluster) => return Err(GrantError::Scope),
            Some(tenant) => Scope::Tenant(Tenant::parse(tenant)?),
            None if permissions == Permissions::of(&[Permission::Cluster]) => Scope::Cluster,
            None => return Err(GrantError::Scope),
        };
        Ok(Self { scope, operations: Operations::parse(operations.iter().map(String::as_str))?, permissions })
    }
}
