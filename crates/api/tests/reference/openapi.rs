//! The OpenAPI document: one operation for each route of the client port.

use std::collections::BTreeMap;

use semel_api::{
    auth::{Method, Permission, permission::Needs},
    http::client::routes,
};
use semel_core::refusal::Code;
use serde_json::{Value, json};

use crate::{
    constraints,
    descriptors::{Descriptors, short},
    json_only,
    schemas::{Direction, Schemas, reference},
};

pub(crate) fn permissions(method: Method) -> String {
    let Needs::AnyOf(needed) = method.needs() else { return "that of each command".to_owned() };
    let names = Permission::ALL.into_iter().filter(|one| needed.has(*one)).map(|one| format!("`{}`", one.as_str()));
    names.collect::<Vec<_>>().join(" or ")
}

pub(crate) fn document(proto: &Descriptors) -> Value {
    let mut schemas = Schemas { proto, named: BTreeMap::new() };
    json_only::add_to(&mut schemas);
    let mut paths = json!({});
    for (method, verb, path) in routes() {
        paths[path][verb.to_lowercase()] = operation(&mut schemas, method);
    }
    let mut named = json!(schemas.named);
    named.sort_all_objects();
    let policy_fields = named["Policy"]["properties"].as_object().unwrap().keys().cloned().collect();
    named["SetPolicyRequest"]["properties"]["remove"]["items"]["enum"] = policy_fields;
    let mut document = json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Semel",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "A replicated idempotency store. Claim a key, perform the effect only if the answer is \
                `new`, then record the outcome. Length limits count UTF-8 bytes. Write integers without a \
                fraction or exponent.",
            "license": {"name": env!("CARGO_PKG_LICENSE"), "identifier": env!("CARGO_PKG_LICENSE")},
        },
        "servers": [{"url": "/"}],
        "security": [{"token": []}, {}],
        "paths": paths,
        "components": {"schemas": named, "securitySchemes": {"token": {
            "type": "http",
            "scheme": "bearer",
            "description": "A Semel token or a JWT. Not needed with a client certificate or in development mode.",
        }}},
    });
    for (status, codes) in errors() {
        document["components"]["responses"][format!("Error{status}")] = json!({
            "description": format!("`{}`", codes.join("`, `")),
            "headers": {"Retry-After": {"description": "Seconds to wait, if retryable.", "schema": {"type": "integer"}}},
            "content": {"application/problem+json": {"schema": reference("Problem")}},
        });
    }
    document.sort_all_objects();
    document
}

/// A node's error codes by HTTP status. The proxy's codes follow them in the table.
fn errors() -> BTreeMap<u16, Vec<&'static str>> {
    let mut errors = BTreeMap::<_, Vec<_>>::new();
    for code in Code::ALL.iter().take_while(|code| **code != Code::KeyMissing) {
        errors.entry(code.http()).or_default().push(code.as_str());
    }
    errors
}

fn operation(schemas: &mut Schemas<'_>, method: Method) -> Value {
    let (name, grpc) = (method.as_str(), method.grpc());
    let proto = schemas.proto;
    let (comment, mut operation) = match (method, proto.rpcs().find(|rpc| rpc.path == grpc)) {
        (Method::Audit, _) => {
            ("Reads a page of an audit log.".to_owned(), call(reference("AuditRequest"), reference("AuditAnswer")))
        }
        (Method::WatchIndeterminate, Some(rpc)) => (rpc.comment, watch(schemas)),
        (_, Some(rpc)) => {
            let request = schemas.message(short(rpc.method.input_type()), Direction::Request);
            (rpc.comment, call(request, schemas.message(short(rpc.method.output_type()), Direction::Response)))
        }
        (_, None) => panic!("{method:?} has no RPC; describe it in json_only.rs"),
    };
    operation["operationId"] = (name[..1].to_lowercase() + &name[1..]).into();
    operation["summary"] = comment.split('.').next().into();
    operation["description"] = format!("{comment}\n\nPermission: {}.", permissions(method)).into();
    for status in errors().keys() {
        operation["responses"][status.to_string()] = json!({"$ref": format!("#/components/responses/Error{status}")});
    }
    operation
}

fn call(request: Value, response: Value) -> Value {
    json!({
        "requestBody": {"required": true, "content": {"application/json": {"schema": request}}},
        "responses": {"200": {"description": "Success.", "content": {"application/json": {"schema": response}}}},
    })
}

fn watch(schemas: &mut Schemas<'_>) -> Value {
    schemas.message("WatchGone", Direction::Response);
    schemas.message("WatchRequest", Direction::Request);
    let mut request = schemas.named.remove("WatchRequest").unwrap();
    request.sort_all_objects();
    let parameters = request["properties"].as_object().unwrap().iter().map(|(name, member)| {
        let mut schema = member["anyOf"].get(0).cloned().unwrap_or_else(|| constraints::field("WatchRequest", name));
        schema["type"] = "string".into();
        json!({"name": name, "in": "query", "description": member["description"], "schema": schema})
    });
    json!({"parameters": Value::from_iter(parameters), "responses": {"200": {
        "description": "An endless stream of server-sent events: `reset`, `indeterminate` (a Record) and `gone` (a \
            WatchGone). If it fails, the last event is `refused` (a Refused).",
        "content": {"text/event-stream": {}},
    }}})
}
