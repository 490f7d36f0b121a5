//! S5 of `storage::encryption`: a data key is removed only when no stored field is encrypted with it.

use semel_core::id::Tenant;
use semel_records::{
    codec::keys::StoreKey,
    driver::MemoryState,
    rules::{State, admin::reseal},
};

use super::{Broken, Checked, Evidence, Names};

pub fn check(evidence: &Evidence, _: &Names) -> Checked {
    for (node, position, dump) in &evidence.dumps {
        let broken = |detail| Broken::of("S5", None, format!("n{node} at position {position}: {detail}"));
        let state = MemoryState::load(dump).map_err(|error| broken(error.to_string()))?;
        for stored in dump.keys().filter_map(|key| StoreKey::decode(key).ok()) {
            let (owner, used) = keys_used(&state, &stored);
            let kept = state.key_table().data.get(&owner);
            // Key 0 stands for plaintext.
            let is_lost = |id: &u32| *id != 0 && !kept.is_some_and(|kept| kept.keys.iter().any(|key| key.id == *id));
            if let Some(id) = used.into_iter().find(is_lost) {
                return Err(broken(format!("{stored:?} needs the data key {id}")));
            }
        }
    }
    Ok(())
}

/// The data keys that a stored value is encrypted with, and their tenant (none for the cluster's own).
fn keys_used(state: &MemoryState, stored: &StoreKey) -> (Option<Tenant>, Vec<u32>) {
    match stored {
        StoreKey::Head(record) => {
            let head = state.load(record).expect("the dump has this head");
            let fields = reseal::fields(state, record, &head);
            (Some(record.tenant.clone()), fields.into_iter().map(|(_, field)| field.key_id).collect())
        }
        StoreKey::Token(id) => {
            let token = state.token(id).expect("the dump has this token");
            (token.tenant.clone(), vec![token.scope.key_id])
        }
        StoreKey::Audit(chain, sequence) => {
            let row = state.audit_row(chain.as_ref(), *sequence).expect("the dump has this row");
            (chain.clone(), row.actor.iter().chain(&row.detail).map(|field| field.key_id).collect())
        }
        _ => (None, Vec::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::made::{self, Made};

    #[test]
    fn a_field_without_its_key_is_found() {
        let checked = |key_id| {
            let (mut made, name) = (Made::new(), made::name("a"));
            made.claim(made::claim(&name, 1, 1), &name);
            let mut evidence = made.evidence();
            for (key, value) in &mut evidence.dumps[1].2 {
                if matches!(StoreKey::decode(key), Ok(StoreKey::Head(_))) {
                    let mut head: semel_records::data::Head = semel_records::codec::decode(value).expect("a head");
                    head.id.key_id = key_id;
                    *value = semel_records::codec::encode(&head);
                }
            }
            check(&evidence, &Names::default())
        };
        assert_eq!(checked(0), Ok(()));
        assert!(checked(4).is_err_and(|broken| broken.what == "S5" && broken.detail.starts_with("n2")));
    }

    #[test]
    fn an_audit_row_without_its_key_is_found() {
        let (mut made, name) = (Made::new(), made::name("a"));
        let fence = made.claim(made::claim(&name, 1, 1), &name).expect("a grant");
        made.complete(&name, fence, "paid");
        made.forget(&name);
        let mut evidence = made.evidence();
        assert_eq!(check(&evidence, &Names::default()), Ok(()));
        for (key, value) in &mut evidence.dumps[1].2 {
            if matches!(StoreKey::decode(key), Ok(StoreKey::Audit(..))) {
                let mut row: semel_records::data::AuditRow = semel_records::codec::decode(value).expect("a row");
                row.actor.iter_mut().for_each(|actor| actor.key_id = 4);
                *value = semel_records::codec::encode(&row);
            }
        }
        assert!(check(&evidence, &Names::default()).is_err_and(|broken| broken.detail.contains("Audit")));
    }
}
