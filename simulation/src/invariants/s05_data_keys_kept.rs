//! S5 of `storage::encryption`: a data key is removed only when no stored field is encrypted with it.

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
        for key in dump.keys() {
            let Ok(StoreKey::Head(record)) = StoreKey::decode(key) else { continue };
            let head = state.load(&record).expect("the dump has this head");
            let keys = state.key_table().data.get(&Some(record.tenant.clone()));
            for (place, field) in reseal::fields(&state, &record, &head) {
                // Key 0 stands for plaintext.
                if field.key_id != 0 && !keys.is_some_and(|keys| keys.keys.iter().any(|key| key.id == field.key_id)) {
                    return Err(broken(format!("{place:?} of {record:?} needs the data key {}", field.key_id)));
                }
            }
        }
    }
    Ok(())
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
}
