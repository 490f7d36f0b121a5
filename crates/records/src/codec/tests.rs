//! Fuzzes the extension slot, starting from what the stories of each level have stored.

use super::{
    head::{Head, Stored, pack_head},
    keys::{recovery_policy_key, recovery_policy_level},
    slot::split,
};
use crate::{
    data::{Blob, Grant, Sealed},
    rules::State,
    spec::{
        recovery::{story, story_of_level_6, story_of_level_7, story_of_level_8, story_of_level_9, story_of_level_10},
        world::World,
    },
};

fn packed_heads(world: &World) -> Vec<Head> {
    world.state.heads_after(None, usize::MAX).iter().map(|(_, head)| pack_head(head)).collect()
}

fn grant(head: &Head) -> Option<&Grant> {
    match &head.stored {
        Stored::InProgress(grant) | Stored::Indeterminate((grant, _)) | Stored::Completed((grant, _)) => Some(grant),
        Stored::Trace(_) => None,
    }
}

#[test]
fn fuzz_extensions() {
    let heads = packed_heads(&story());
    let field = heads.iter().find_map(|head| grant(head)?.labels.clone()).unwrap();
    let reserved = heads.iter().find(|head| split(&head.id).is_some()).unwrap().id.bytes.0.to_vec();
    let mut good = vec![reserved, field.bytes.0.to_vec(), format!("recovery/acme/{}", "0f".repeat(16)).into_bytes()];
    for head in [story_of_level_6(), story_of_level_7(), story_of_level_8(), story_of_level_9(), story_of_level_10()]
        .iter()
        .flat_map(packed_heads)
    {
        let slot = grant(&head).map_or(Some(&head.id), |grant| grant.labels.as_ref());
        good.extend(slot.filter(|slot| slot.key_id == field.key_id).map(|slot| slot.bytes.0.to_vec()));
    }
    semel_fuzz::Target { name: "extensions", good, words: &[], cases: 4000 }.run(
        |_| {},
        |bytes| {
            if let Some((extension, content)) = split(&Sealed { bytes: Blob(bytes.to_vec().into()), ..field }) {
                assert_eq!(split(&extension.attach(content.as_ref())), Some((extension, content)));
                return true;
            }
            let Ok((tenant, operation)) = recovery_policy_level(&String::from_utf8_lossy(bytes)) else { return false };
            assert_eq!(&recovery_policy_key(&tenant, operation).encode()[1..], bytes);
            true
        },
    );
}
