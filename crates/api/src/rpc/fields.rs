//! How many fields a message has, those of the messages within it too: counted before any of them is made.

use std::{collections::HashMap, sync::LazyLock};

use foldhash::fast::RandomState;
use prost::{
    Message,
    encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field},
};
use prost_types::{FileDescriptorSet, field_descriptor_proto::Type};
use semel_core::limits;
use semel_proto::DESCRIPTOR;

/// Asked for every field of a message, and filled by the schema alone: a cheap hash is enough.
type Map<K, V> = HashMap<K, V, RandomState>;

/// Of each message of the schema by its full name, which fields are messages, and of what name.
static PARTS: LazyLock<Map<String, Map<u32, String>>> = LazyLock::new(|| {
    let schema = FileDescriptorSet::decode(DESCRIPTOR).expect("the build has encoded it");
    let messages = schema.file.into_iter().flat_map(|file| {
        let package = file.package.unwrap_or_default();
        file.message_type.into_iter().map(move |message| (format!("{package}.{}", message.name()), message.field))
    });
    let parts = messages.map(|(name, fields)| {
        let of_message = fields.into_iter().filter(|field| field.r#type() == Type::Message).filter_map(|field| {
            let name = field.type_name?.trim_start_matches('.').to_owned();
            Some((u32::try_from(field.number?).ok()?, name))
        });
        (name, of_message.collect())
    });
    parts.collect()
});

/// Whether a message of this name has more fields than it may. None: it is no message, and what stands behind the fault was not
/// counted.
pub(super) fn are_too_many(name: &str, message: &[u8]) -> Option<bool> {
    let mut left = limits::MESSAGE_ALL_FIELDS_MAX;
    has_too_many(name, message, &mut left)
}

fn has_too_many(name: &str, mut rest: &[u8], left: &mut usize) -> Option<bool> {
    let parts = PARTS.get(name);
    let mut own = limits::MESSAGE_FIELDS_MAX;
    while !rest.is_empty() {
        if own == 0 || *left == 0 {
            return Some(true);
        }
        (own, *left) = (own - 1, *left - 1);
        let (tag, wire) = decode_key(&mut rest).ok()?;
        let part = parts.and_then(|parts| parts.get(&tag)).filter(|_| wire == WireType::LengthDelimited);
        let Some(part) = part else {
            skip_field(wire, tag, &mut rest, DecodeContext::default()).ok()?;
            continue;
        };
        let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
        let (within, after) = rest.split_at_checked(length)?;
        if has_too_many(part, within, left)? {
            return Some(true);
        }
        rest = after;
    }
    Some(false)
}

#[cfg(test)]
mod tests {
    use prost::Name;
    use semel_proto::v1;

    use super::*;

    fn of_ignore(count: usize) -> v1::ClaimRequest {
        v1::ClaimRequest { ignore: vec![String::new(); count], ..Default::default() }
    }

    fn batch(claims: usize, ignore: usize) -> v1::BatchRequest {
        let item = v1::Item { command: Some(v1::item::Command::Claim(of_ignore(ignore))) };
        v1::BatchRequest { items: vec![item; claims] }
    }

    fn is_refused<M: Message + Name>(message: &M) -> bool {
        are_too_many(&M::full_name(), &message.encode_to_vec()).unwrap()
    }

    #[test]
    fn fields_count_at_every_depth() {
        let most = limits::MESSAGE_FIELDS_MAX;
        assert!(!is_refused(&of_ignore(most)) && is_refused(&of_ignore(most + 1)));
        assert!(!is_refused(&batch(1, most)) && is_refused(&batch(1, most + 1)));
        // Each few, and too many together.
        let each = limits::MESSAGE_ALL_FIELDS_MAX / 256 - 2;
        assert!(!is_refused(&batch(256, each)) && is_refused(&batch(257, each)));
        let item = v1::SessionItem { item: batch(1, most + 1).items.pop(), ..Default::default() };
        assert!(is_refused(&v1::SessionRequest { items: vec![item] }));
        // The largest batch that anybody needs.
        assert!(!is_refused(&batch(limits::BATCH_ITEMS_MAX, 100)));
    }

    #[test]
    fn a_field_that_nobody_knows_hides_nothing() {
        let name = v1::BatchRequest::full_name();
        let many = [0x0a, 0].repeat(limits::MESSAGE_FIELDS_MAX + 1);
        // A group, and the beginning of one that never ends.
        assert_eq!(are_too_many(&name, &[&[0x93, 0x07, 0x94, 0x07][..], &many].concat()), Some(true));
        assert_eq!(are_too_many(&name, &[&[0x93, 0x07][..], &many].concat()), None);
        // A part that says it is longer than it is.
        assert_eq!(are_too_many(&name, &[&[0x0a, 0xff, 0xff, 0x7f][..], &many].concat()), None);
    }
}
