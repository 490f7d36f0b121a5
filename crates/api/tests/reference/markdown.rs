//! The generated tables of the reference pages.

use semel_api::{auth::Method, http::client::routes};
use serde_json::Value;

use crate::{
    descriptors::{Descriptors, short},
    openapi::permissions,
    schemas::is_required,
};

pub(crate) fn http(document: &Value) -> String {
    let mut text =
        "\n## Routes\n\n".to_owned() + &header(&["Route", "Request", "Response", "Permission", "Description"]);
    for (method, verb, path) in routes() {
        let operation = &document["paths"][path][verb.to_lowercase()];
        let [request, response] = [&operation["requestBody"], &operation["responses"]["200"]].map(|body| {
            body["content"]["application/json"].get("schema").map_or("see [Watch](#watch)".to_owned(), type_name)
        });
        let about = description(operation).lines().next().unwrap();
        text += &format!("| `{verb} {path}` | {request} | {response} | {} | {about} |\n", permissions(method));
    }
    text += "\n## Types\n\nMembers in bold are required in a request, or always present and not null in a response.\n";
    for (name, schema) in document["components"]["schemas"].as_object().unwrap() {
        text += &format!("\n### {name}\n\n{}\n", description(schema));
        let Some(members) = schema["properties"].as_object() else { continue };
        text += &format!("\n{}", header(&["Member", "Type", "Description"]));
        let (certain, optional): (Vec<_>, Vec<_>) = members.iter().partition(|(name, member)| {
            is_required(schema, name) && !member["anyOf"].is_array() && !member["type"].is_array()
        });
        for (bold, members) in [("**", certain), ("", optional)] {
            for (name, member) in members {
                text += &format!("| {bold}`{name}`{bold} | {} | {} |\n", type_name(member), description(member));
            }
        }
    }
    text
}

pub(crate) fn grpc(proto: &Descriptors) -> String {
    let mut text =
        "\n## Methods\n\n".to_owned() + &header(&["Method", "Request", "Response", "Permission", "Description"]);
    let message = |name, streams| format!("{}`{}`", if streams { "stream of " } else { "" }, short(name));
    for rpc in proto.rpcs() {
        let request = message(rpc.method.input_type(), rpc.method.client_streaming());
        let response = message(rpc.method.output_type(), rpc.method.server_streaming());
        let needs = permissions(Method::of_grpc(&rpc.path).unwrap());
        text += &format!("| `{}` | {request} | {response} | {needs} | {} |\n", short(&rpc.path), rpc.comment);
    }
    text
}

fn header(columns: &[&str]) -> String {
    format!("| {} |\n|{}\n", columns.join(" | "), " --- |".repeat(columns.len()))
}

fn description(element: &Value) -> &str {
    element["description"].as_str().unwrap()
}

fn type_name(schema: &Value) -> String {
    let schema = schema["anyOf"].get(0).unwrap_or(schema);
    if let Some((_, name)) = schema["$ref"].as_str().and_then(|path| path.rsplit_once('/')) {
        return format!("[{name}](#{})", name.to_lowercase());
    }
    match schema["type"].get(0).unwrap_or(&schema["type"]).as_str() {
        Some("array") => format!("array of {}", type_name(&schema["items"])),
        name => name.unwrap_or("any JSON").to_owned(),
    }
}
