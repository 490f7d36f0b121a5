//! Translates protobuf messages into the JSON Schemas of their HTTP form.

use std::collections::BTreeMap;

use prost_types::{
    FieldDescriptorProto,
    field_descriptor_proto::{Label, Type},
};
use serde_json::{Value, json};

use crate::{
    constraints,
    descriptors::{Descriptors, ENUM, MEMBER, MESSAGE, short},
    json_only,
};

/// Messages used in both directions. Their request form has the suffix `Input`.
const TWO_WAY: [&str; 4] = ["RecordId", "Fingerprint", "Outcome", "Policy"];
/// Marks a field that a response leaves out instead of sending null.
const OMITTED: &str = "Omitted if unset.";

/// A request may omit members and must not add any. A response lists every member, and later releases may add more.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Direction {
    Request,
    Response,
}

pub(crate) struct Schemas<'a> {
    pub(crate) proto: &'a Descriptors,
    pub(crate) named: BTreeMap<String, Value>,
}

impl Schemas<'_> {
    /// Adds a message and everything it refers to, and returns a reference to it.
    pub(crate) fn message(&mut self, name: &str, direction: Direction) -> Value {
        let is_request = direction == Direction::Request;
        let title = if is_request && TWO_WAY.contains(&name) { format!("{name}Input") } else { name.to_owned() };
        if !self.named.contains_key(&title) {
            let mut schema = self.object(name, direction);
            merge(&mut schema, json_only::members(&title));
            if is_request {
                merge(&mut schema, constraints::message(name));
                schema = request_object(schema);
            }
            self.named.insert(title.clone(), schema);
        }
        reference(&title)
    }

    fn object(&mut self, name: &str, direction: Direction) -> Value {
        let proto = self.proto;
        let at = proto.file.message_type.iter().position(|message| message.name() == name).unwrap();
        let mut schema = json!({"type": "object", "description": proto.comment(&[MESSAGE, at])});
        let mut required = Vec::new();
        for (number, field) in proto.file.message_type[at].field.iter().enumerate() {
            let comment = proto.comment(&[MESSAGE, at, MEMBER, number]);
            let mut member = self.field(name, field, direction);
            if direction == Direction::Request {
                merge(&mut member, constraints::field(name, field.name()));
            } else if field.proto3_optional() {
                member = nullable(member);
                // A claim's answer has only the members of its kind, and a marked member appears only if set.
                required.extend((name != "ClaimAnswer" && !comment.contains(OMITTED)).then_some(field.name()));
            } else if field.oneof_index.is_none() && !comment.contains(OMITTED) {
                required.push(field.name());
            }
            member["description"] = comment.into();
            schema["properties"][field.name()] = member;
        }
        if !required.is_empty() {
            schema["required"] = required.into();
        }
        schema
    }

    fn field(&mut self, message: &str, field: &FieldDescriptorProto, direction: Direction) -> Value {
        let type_name = short(field.type_name());
        // The entry of a map is nested in its message.
        let is_map =
            type_name.ends_with("Entry") && self.proto.file.message_type.iter().all(|it| it.name() != type_name);
        let single = json_only::representation(message, field.name()).unwrap_or_else(|| match field.r#type() {
            Type::String => json!({"type": "string"}),
            Type::Bool => json!({"type": "boolean"}),
            Type::Int32 => json!({"type": "integer", "format": "int32", "minimum": i32::MIN, "maximum": i32::MAX}),
            Type::Uint32 => uint32(),
            Type::Uint64 => reference("Uint64"),
            Type::Bytes => reference("Base64"),
            Type::Enum => self.enumeration(type_name),
            Type::Message if type_name == "Timestamp" => reference("Timestamp"),
            Type::Message if is_map => json!({"type": "object", "additionalProperties": {"type": "string"}}),
            Type::Message => self.message(type_name, direction),
            other => panic!("{other:?} has no JSON mapping"),
        });
        if field.label() == Label::Repeated && !is_map { array(single) } else { single }
    }

    fn enumeration(&mut self, name: &str) -> Value {
        let proto = self.proto;
        let at = proto.file.enum_type.iter().position(|found| found.name() == name).unwrap();
        let values = &proto.file.enum_type[at].value;
        let prefix = values[0].name().strip_suffix("UNSPECIFIED").unwrap();
        let (mut words, mut description) = (Vec::new(), proto.comment(&[ENUM, at]) + "\n");
        for (number, value) in values.iter().enumerate().skip(1) {
            let word = value.name()[prefix.len()..].to_lowercase();
            description += &format!("\n- `{word}`: {}", proto.comment(&[ENUM, at, MEMBER, number]));
            words.push(word);
        }
        self.named.insert(name.to_owned(), json!({"type": "string", "enum": words, "description": description}));
        reference(name)
    }
}

pub(crate) fn reference(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

pub(crate) fn uint32() -> Value {
    json!({"type": "integer", "format": "int64", "minimum": 0, "maximum": u32::MAX})
}

pub(crate) fn array(items: Value) -> Value {
    json!({"type": "array", "items": items})
}

pub(crate) fn nullable(mut schema: Value) -> Value {
    if schema["$ref"].is_string() || schema["enum"].is_array() {
        let description = schema.as_object_mut().unwrap().remove("description");
        schema = json!({"anyOf": [schema, {"type": "null"}]});
        merge(&mut schema, json!({"description": description}));
    } else if schema["type"].is_string() {
        schema["type"] = json!([schema["type"], "null"]);
    }
    schema
}

pub(crate) fn is_required(schema: &Value, member: &str) -> bool {
    schema["required"].as_array().is_some_and(|names| names.contains(&member.into()))
}

/// Rejects unknown members, and allows null for optional ones.
pub(crate) fn request_object(mut schema: Value) -> Value {
    for (name, member) in schema["properties"].as_object().unwrap().clone() {
        if !is_required(&schema, &name) {
            schema["properties"][name] = nullable(member);
        }
    }
    schema["additionalProperties"] = false.into();
    schema
}

/// Merges objects recursively. Null removes a member.
pub(crate) fn merge(target: &mut Value, patch: Value) {
    match (target, patch) {
        (Value::Object(target), Value::Object(patch)) => {
            for (name, value) in patch {
                match value {
                    Value::Null => drop(target.remove(&name)),
                    value => merge(target.entry(name).or_insert(Value::Null), value),
                }
            }
        }
        (target, patch) => *target = patch,
    }
}
