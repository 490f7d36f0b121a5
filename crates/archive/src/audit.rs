//! Exported audit logs. They are stored beside the backups, and retention never deletes them.

use std::fmt;

use anyhow::Result;
use semel_core::id::Tenant;

use super::{Catalog, Store};

/// The last row of an exported file, which is also its name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LastRow {
    /// Its sequence number.
    pub seq: u64,
    /// Its hash in hex.
    pub hash: String,
}

/// The exported files of one audit log.
pub struct Exports(Store);

impl Exports {
    /// The files of a tenant's log, or of the cluster's own.
    pub fn of(catalog: &Catalog, tenant: Option<&Tenant>) -> Self {
        let log = tenant.map_or("cluster".to_owned(), |tenant| format!("tenant-{}", tenant.as_str()));
        Self(catalog.root.child("audit").child(catalog.cluster_id).child(log))
    }

    /// The newest exported row.
    pub fn last(&self) -> Result<Option<LastRow>> {
        let rows = self.0.list(None, |object| {
            let (seq, hash) = object.name.strip_suffix(".audit")?.split_once('-')?;
            Some(LastRow { seq: seq.parse().ok()?, hash: hash.to_owned() })
        })?;
        Ok(rows.into_iter().max())
    }

    /// Stores a file that ends with this row.
    pub fn add(&self, last: &LastRow, text: String) -> Result<()> {
        self.0.create_directory()?;
        self.0.put(&format!("{:020}-{}.audit", last.seq, last.hash), text.into_bytes())
    }
}

impl fmt::Display for Exports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
