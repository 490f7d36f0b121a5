//! The `[receipts]` table.

use std::collections::BTreeSet;

use semel_core::id::{IdError, Tenant};
use serde::Deserialize;

use super::{
    ConfigError, Source,
    by_name::{Setting, Table, dotted},
    settings::{KeyText, Toml, table},
};

table! {
    /// Clean-up of the receipts in applications' databases.
    ReceiptSettings {
        /// Tenants whose receipt tables hold no other tenant's receipts. Once the cluster has several tenants, only
        /// these can delete old receipts with their own credentials. Use the same list on every node.
        tenants_with_own_table: Vec<String> = Vec::new(), "";
    }
}

/// The checked `receipts.tenants_with_own_table`.
pub fn tenants_with_own_table(source: &Source) -> Result<BTreeSet<Tenant>, ConfigError> {
    let invalid = |why: IdError| source.value("receipts.tenants_with_own_table", &format!("is invalid: {why}"));
    source
        .settings
        .receipts
        .tenants_with_own_table
        .iter()
        .map(|name| Tenant::parse(name.trim()).map_err(invalid))
        .collect()
}
