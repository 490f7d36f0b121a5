//! The serde attributes that give the messages their form in the HTTP API.

use protox::prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};
use tonic_prost_build::Config;

/// The fields of `ClaimAnswer` up to this number depend on the kind of answer, and `json::claim` writes them.
const CLAIM_KIND_FIELDS: u32 = 22;

/// Derives `Deserialize` for what requests contain and `Serialize` for what answers contain.
pub(crate) fn derive_json(schema: &DescriptorPool, config: &mut Config) {
    let (mut read, mut written) = (Vec::new(), Vec::new());
    for service in schema.services() {
        for method in service.methods().filter(|method| method.name() != "Session") {
            // The items of a batch are read one by one, and other methods have their messages too.
            if method.name() != "Batch" {
                add_with_parts(method.input(), &mut read);
            }
            add_with_parts(method.output(), &mut written);
        }
    }
    for message in &read {
        let options = match message.name() {
            "Fingerprint" => "deny_unknown_fields",
            "Outcome" => r#"try_from = "crate::json::SentOutcome""#,
            _ => "default, deny_unknown_fields",
        };
        config.message_attribute(
            path(message.full_name()),
            with_json(&format!("derive(serde::Deserialize), serde({options})")),
        );
    }
    for message in &written {
        config.type_attribute(path(message.full_name()), with_json("derive(serde::Serialize)"));
    }
    config.message_attribute(".semel.v1.ClaimAnswer", with_json(r#"serde(remote = "Self")"#));
    config.message_attribute(".semel.v1.ItemAnswer", with_json("serde(transparent)"));
    config.enum_attribute(".semel.v1.ItemAnswer.answer", with_json(r#"serde(rename_all = "snake_case")"#));

    for message in schema.all_messages().filter(|message| read.contains(message) || written.contains(message)) {
        for field in message.fields() {
            let options = [conversion(&field), omission(&field)].into_iter().flatten();
            for option in options {
                config.field_attribute(path(field.full_name()), with_json(&format!("serde({option})")));
            }
        }
    }
    for words in schema.all_enums().filter(|words| words.package_name() == "semel.v1") {
        let words_path = path(words.full_name());
        config.field_attribute(format!("{words_path}.{}", words.default_value().name()), with_json("serde(skip)"));
        config.enum_attribute(&words_path, with_json("derive(serde::Deserialize, serde::Serialize)"));
        config.enum_attribute(&words_path, with_json(r#"serde(rename_all = "snake_case")"#));
    }
}

/// An attribute that applies only with the feature `json` of `semel-proto`. The client builds without it.
fn with_json(attribute: &str) -> String {
    format!(r#"#[cfg_attr(feature = "json", {attribute})]"#)
}

fn path(full_name: &str) -> String {
    format!(".{full_name}")
}

fn add_with_parts(message: MessageDescriptor, all: &mut Vec<MessageDescriptor>) {
    if message.package_name() == "semel.v1" && !message.is_map_entry() && !all.contains(&message) {
        all.push(message.clone());
        let parts = message.fields().filter_map(|field| field.kind().as_message().cloned());
        parts.for_each(|part| add_with_parts(part, all));
    }
}

/// The adapter in `json::field`, for a field that JSON carries as a string.
fn conversion(field: &FieldDescriptor) -> Option<String> {
    let adapter = match (field.full_name(), field.kind()) {
        ("semel.v1.Leader.id", _) => return None,
        ("semel.v1.Fingerprint.digest", _) => "Digest".to_owned(),
        ("semel.v1.ClaimRequest.request", _) => "Utf8".to_owned(),
        (_, Kind::Uint64) => "Decimal".to_owned(),
        (_, Kind::Bytes) => "Base64".to_owned(),
        (_, Kind::Enum(words)) => format!("Word::<crate::v1::{}>", words.name()),
        (_, Kind::Message(part)) if part.full_name() == "google.protobuf.Timestamp" => "Rfc3339".to_owned(),
        _ => return None,
    };
    Some(format!(r#"with = "crate::json::field::{adapter}""#))
}

/// A field without a value is null. One whose comment says "Omitted if unset." is left out instead.
fn omission(field: &FieldDescriptor) -> Option<String> {
    if field.parent_message().name() == "ClaimAnswer" && field.number() <= CLAIM_KIND_FIELDS {
        return Some("skip".to_owned());
    }
    let file = field.parent_file();
    let locations = &file.file_descriptor_proto().source_code_info.as_ref()?.location;
    let comment = locations.iter().find(|location| location.path == field.path())?.leading_comments();
    let is_unset = match field {
        _ if field.is_map() => "std::collections::BTreeMap::is_empty",
        _ if field.is_list() => "Vec::is_empty",
        _ if field.supports_presence() => "Option::is_none",
        _ => return None,
    };
    let comment = comment.split_whitespace().collect::<Vec<_>>().join(" ");
    comment.contains("Omitted if unset.").then(|| format!(r#"skip_serializing_if = "{is_unset}""#))
}
