//! Validates the calls that find a request, tell what became of a key, or cancel it.

use semel_core::{id::Key, refusal::Refusal};
use semel_proto::v1;

use super::{Checked, bad_id, cursor, filled, missing, reason, tenant};
use crate::service::{
    cancel::key_status::{FORMERLY_MAX, KeyRequest},
    read::search::{FIND_BYTES_MAX, FindRequest},
};

/// A route's path and a user's id may be longer than a record's operation and principal, which hold their digests.
const NAME_BYTES_MAX: usize = 8 << 10;

fn bounded(field: &str, text: &str, max: usize) -> Checked<()> {
    if text.len() > max {
        return Err(Refusal::invalid(format!("{field} is {} bytes long; at most {max} are allowed", text.len())));
    }
    Ok(())
}

pub(super) fn check_formerly(formerly: &[String]) -> Checked<()> {
    if formerly.len() > FORMERLY_MAX {
        let count = formerly.len();
        return Err(Refusal::invalid(format!("formerly has {count} entries; at most {FORMERLY_MAX} are allowed")));
    }
    Ok(())
}

pub(super) fn key_request(
    record: Option<v1::RecordId>,
    formerly: Vec<String>,
    is_stored: Option<bool>,
) -> Checked<KeyRequest> {
    let record = record.ok_or_else(|| missing("record"))?;
    check_formerly(&formerly)?;
    let operations: Vec<_> = std::iter::once(record.operation).chain(formerly).collect();
    operations.iter().try_for_each(|text| bounded("an operation", text, NAME_BYTES_MAX))?;
    bounded("record.principal", record.principal.as_deref().unwrap_or_default(), NAME_BYTES_MAX)?;
    let key = Key::parse(&record.key).map_err(bad_id)?;
    let (tenant, principal) = (tenant(record.tenant)?, record.principal);
    Ok(KeyRequest { tenant, principal, is_stored_principal: is_stored == Some(true), operations, key, reason: None })
}

impl TryFrom<v1::StatusRequest> for KeyRequest {
    type Error = Refusal;

    fn try_from(m: v1::StatusRequest) -> Checked<Self> {
        key_request(m.record, m.formerly, m.stored_principal)
    }
}

impl TryFrom<v1::CancelRequest> for KeyRequest {
    type Error = Refusal;

    fn try_from(m: v1::CancelRequest) -> Checked<Self> {
        Ok(Self { reason: reason(m.reason)?, ..key_request(m.record, m.formerly, m.stored_principal)? })
    }
}

impl TryFrom<v1::FindRequest> for FindRequest {
    type Error = Refusal;

    fn try_from(m: v1::FindRequest) -> Checked<Self> {
        if m.text.is_empty() {
            return Err(Refusal::invalid("text is required; give a label's value, a key or a downstream key"));
        }
        bounded("text", &m.text, FIND_BYTES_MAX)?;
        let principal = filled(m.principal);
        bounded("principal", principal.as_deref().unwrap_or_default(), NAME_BYTES_MAX)?;
        Ok(Self { tenant: tenant(m.tenant)?, text: m.text, principal, cursor: cursor(m.cursor)?, scans: true })
    }
}
