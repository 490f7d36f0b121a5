//! Maps subjects and claims to permissions and operations.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{
    claims::{Claims, is_scope},
    error::JwtError,
    limits::EXPLAINED_CLAIMS_MAX,
    settings::RuleSettings,
};
use crate::auth::{
    caller::Operations,
    permission::{Permission, Permissions},
};

/// Claims that must each have one of the listed values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Conditions(Vec<(String, Vec<Value>)>);

impl Conditions {
    pub(super) fn parse(table: Option<&BTreeMap<String, Value>>) -> Result<Self, String> {
        let conditions = table.into_iter().flatten().map(|(name, value)| Ok((name.clone(), values(name, value)?)));
        conditions.collect::<Result<_, _>>().map(Self)
    }

    /// The first claim that doesn't match.
    pub(super) fn mismatch(&self, claims: &Claims) -> Option<&str> {
        self.0.iter().find(|(name, wanted)| !claims.has_any(name, wanted)).map(|(name, _)| name.as_str())
    }
}

/// A setting that is one value or a list of alternatives.
pub(super) fn values(name: &str, setting: &Value) -> Result<Vec<Value>, String> {
    let all = setting.as_array().cloned().unwrap_or_else(|| vec![setting.clone()]);
    if all.is_empty() || all.iter().any(|one| one == "" || one.is_null()) {
        return Err(format!("`{name}` must not be empty"));
    }
    if all.iter().any(|one| one.is_object() || one.is_array()) {
        return Err(format!(
            "`{name}` must be a value or a list of values; name a nested claim like \"/realm_access/roles\""
        ));
    }
    if is_scope(name) && all.iter().filter_map(Value::as_str).any(|scope| scope.contains(' ')) {
        return Err(format!("`{name}` must be one scope without spaces, or a list of alternatives"));
    }
    Ok(all)
}

/// Each of these permissions on each of these operations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Access {
    pub permissions: Permissions,
    pub operations: Operations,
}

impl Access {
    /// Adds from `other` what fits. A plain union would extend one rule's permissions to the other's operations.
    pub(super) fn merge(self, other: Self) -> Self {
        match (other.permissions.cover(self.permissions), other.operations.cover(&self.operations)) {
            (true, true) => other,
            (false, true) => Self { permissions: self.permissions.with(other.permissions), ..self },
            (true, false) => {
                let patterns: BTreeSet<_> = self.operations.texts().chain(other.operations.texts()).collect();
                let both = Operations::parse(patterns.iter().map(|pattern| &**pattern));
                Self { permissions: self.permissions, operations: both.unwrap_or_else(|_| self.operations.clone()) }
            }
            (false, false) => self,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Rule {
    subject: Option<String>,
    conditions: Conditions,
    access: Access,
}

impl Rule {
    pub(super) fn parse(settings: &RuleSettings) -> Result<Self, String> {
        let conditions = Conditions::parse(settings.claims.as_ref())?;
        match settings.subject.as_deref() {
            None if conditions.0.is_empty() => {
                return Err("set `subject` or `claims`; `subject = \"*\"` matches every token".to_owned());
            }
            Some(subject) if subject.is_empty() || subject.strip_suffix('*').unwrap_or(subject).contains('*') => {
                return Err("`subject` must not be empty, and may have `*` only at its end".to_owned());
            }
            _ => {}
        }
        let permissions = Permissions::parse(&settings.permissions)
            .filter(|all| !all.has(Permission::Cluster))
            .ok_or("`permissions` must be one or more of claim, finish, reconcile, read_outcomes and administer")?;
        let operations = match &settings.operations {
            Some(all) => {
                Operations::parse(all.iter().map(String::as_str)).map_err(|why| format!("`operations`: {why}"))?
            }
            None => Operations::any(),
        };
        let access = Access { permissions, operations };
        Ok(Self { subject: settings.subject.clone(), conditions, access })
    }

    /// The first claim that doesn't match.
    fn mismatch(&self, subject: &str, claims: &Claims) -> Option<&str> {
        let matches =
            |pattern: &str| pattern.strip_suffix('*').map_or(pattern == subject, |start| subject.starts_with(start));
        if self.subject.as_deref().is_none_or(matches) { self.conditions.mismatch(claims) } else { Some("sub") }
    }
}

/// What the matching rules grant together.
pub(super) fn access(rules: &[Rule], subject: &str, claims: &Claims) -> Result<Access, JwtError> {
    let matching = rules.iter().filter(|rule| rule.mismatch(subject, claims).is_none());
    matching.map(|rule| rule.access.clone()).reduce(Access::merge).ok_or_else(|| {
        let names: BTreeSet<_> = rules.iter().filter_map(|rule| rule.mismatch(subject, claims)).collect();
        let found: Vec<_> = names.iter().take(EXPLAINED_CLAIMS_MAX).map(|name| claims.describe(name)).collect();
        JwtError::NoRule(found.join(", "))
    })
}
