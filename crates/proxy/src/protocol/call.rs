//! Calls of protocols that put the method and the outcome into the body: JSON-RPC, MCP and GraphQL.
#![cfg_attr(not(feature = "server"), allow(dead_code, reason = "only the proxy's presets make calls"))]

use std::collections::BTreeMap;

use http::{HeaderMap, HeaderValue, Response, header};
use serde_json::{Value, value::RawValue};

use crate::protocol::{
    body::{self, Body},
    graphql, json_pointer, json_rpc,
    problem::{Naming, Problem},
    route_rules::Traffic,
};

/// What has to be known about a request to read its response, or to answer in its place.
#[derive(Clone, Debug)]
pub(crate) enum Call {
    JsonRpc(json_rpc::Call),
    GraphQl(graphql::Call),
}

/// What the body of a response says about the call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    /// Nothing that the status doesn't say.
    Plain,
    /// The method answered with an error.
    Error,
    /// The server refused the call before it acted.
    Rejected,
    /// The method threw an exception.
    Crashed,
    /// The call was cancelled, or its response is missing.
    Unfinished,
    /// MCP's `input_required`: the client continues the call with another request.
    Question,
}

impl Call {
    /// As much as the headers say.
    pub(crate) fn new(traffic: Traffic, headers: &HeaderMap) -> Option<Self> {
        match traffic {
            Traffic::JsonRpc => Some(Self::JsonRpc(json_rpc::Call::new(headers))),
            Traffic::GraphQl => Some(Self::GraphQl(graphql::Call::new(headers))),
            Traffic::Api | Traffic::Webhook => None,
        }
    }

    pub(crate) fn read_request(&mut self, request: &[u8]) -> Result<(), Problem> {
        match self {
            Self::JsonRpc(call) => call.read_request(request)?,
            Self::GraphQl(call) => call.read_request(request),
        }
        Ok(())
    }

    pub(crate) fn json_rpc(&self) -> Option<&json_rpc::Call> {
        match self {
            Self::JsonRpc(call) => Some(call),
            Self::GraphQl(_) => None,
        }
    }

    /// The JSON that is fingerprinted, if it is not the request's own. FORMAT.md defines it.
    pub(crate) fn normalized(&self, request: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::JsonRpc(call) => call.continues().then(|| json_rpc::opening_request(request))?,
            Self::GraphQl(_) => graphql::normalized(request),
        }
    }

    /// Whether it is MCP's `tools/call`.
    pub(crate) fn is_tool_call(&self) -> bool {
        self.json_rpc().is_some_and(|call| call.is_tool_call)
    }

    /// The JSON that scheme 3 compares, if it is not the one that is fingerprinted.
    pub(crate) fn comparable(&self, request: &[u8]) -> Option<Vec<u8>> {
        self.is_tool_call().then(|| json_rpc::without_host_ids(request))?
    }

    pub(crate) fn read_response(&self, is_events: bool, response: &[u8]) -> Reading {
        match self {
            Self::JsonRpc(call) => call.read_response(is_events, response),
            Self::GraphQl(_) => graphql::read_response(response),
        }
    }

    /// Rewrites one of the proxy's own errors as an error of the protocol.
    pub(crate) fn present(&self, response: &mut Response<Body>, naming: &Naming) {
        let Some(problem) = response.extensions().get::<Problem>() else { return };
        let members: Value = serde_json::from_str(&problem.to_json(naming)).expect("a problem is JSON");
        let (content_type, text) = match self {
            Self::JsonRpc(call) => call.error(&members),
            Self::GraphQl(call) => call.error(&members),
        };
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        *response.body_mut() = body::full(text);
    }
}

/// The source text at a JSON pointer, unless it is `null` or the JSON is invalid.
pub(crate) fn member<'a>(json: &'a [u8], pointer: &str) -> Option<&'a [u8]> {
    json_pointer::find(json, pointer).ok()?.filter(|value| value != b"null")
}

/// The string at a JSON pointer.
pub(crate) fn string(json: &[u8], pointer: &str) -> Option<String> {
    serde_json::from_slice(member(json, pointer)?).ok()
}

/// The items of an array, or anything else by itself. `None` if it is invalid or has more than `items_max`.
pub(crate) fn items(json: &[u8], items_max: usize) -> Option<Vec<&[u8]>> {
    if !is_array(json) {
        return Some(vec![json]);
    }
    let mut items = Vec::new();
    let add = |_: Result<&str, usize>, item| items.extend((items.len() <= items_max).then_some(item));
    json_pointer::children(json_pointer::without_bom(json), add).ok()?;
    (items.len() <= items_max).then_some(items)
}

pub(crate) fn is_array(json: &[u8]) -> bool {
    json_pointer::without_bom(json).trim_ascii_start().starts_with(b"[")
}

/// The members of a small object with their source text, so that numbers keep every digit.
pub(crate) fn object(json: &[u8]) -> Option<BTreeMap<String, &RawValue>> {
    let (json, mut count) = (json_pointer::without_bom(json), 0);
    json_pointer::children(json, |_, _| count += 1).ok().filter(|()| count <= super::bounds::CALL_MEMBERS_MAX)?;
    serde_json::from_slice(json).ok().filter(|members: &BTreeMap<_, _>| members.len() == count)
}
