//! JSON-RPC and MCP: what a response says about its call, the rounds of `input_required`, errors and replays.
//!
//! An MCP call that asks for input takes several requests with one key, and the tool may act in each. So each round has
//! its own record. A client that starts over gets the recorded questions, whose `requestState` leads it to the same
//! records again.
#![cfg_attr(not(feature = "server"), allow(dead_code, reason = "only the proxy has this preset"))]

use std::collections::BTreeMap;

use http::HeaderMap;
use semel_core::{id::hex, refusal::Code};
use serde_json::{
    Value, json,
    value::{RawValue, to_raw_value},
};
use sha2::{Digest, Sha256};

use crate::protocol::{
    bounds,
    call::{Reading, member, object, string},
    json_pointer::find,
    key::{self, Key},
    problem::Problem,
    words::Words,
};

pub(crate) const MCP_SESSION: &str = "mcp-session-id";
/// Marks an outcome as a question. Its value is the round that was answered with it.
pub(crate) const QUESTION_OF_ROUND: &str = "semel-question-of-round";
/// How much of a call's key starts the keys of its later rounds, so that operators find them.
const KEY_PREFIX_BYTES_MAX: usize = 180;

/// Levels of `_meta` that are searched for a host's own ids. Scheme 3 depends on it.
const META_DEPTH_MAX: usize = 4;

const CONNECTION_CLOSED: i64 = -32000;
const REQUEST_TIMEOUT: i64 = -32001;
const HEADER_MISMATCH: i64 = -32020;
const MISSING_CLIENT_CAPABILITY: i64 = -32021;
const UNSUPPORTED_PROTOCOL_VERSION: i64 = -32022;
const URL_ELICITATION_REQUIRED: i64 = -32042;
const INVALID_PARAMS: i64 = -32602;
const REQUEST_CANCELLED: i64 = -32800;

#[derive(Clone, Debug, Default)]
pub(crate) struct Call {
    /// The source text of the `id`. Notifications and batches have none.
    pub id: Option<Vec<u8>>,
    pub is_tool_call: bool,
    is_mcp: bool,
    /// The digest of `requestState`, if the request answers a question.
    state: Option<String>,
}

impl Call {
    pub(crate) fn new(headers: &HeaderMap) -> Self {
        let is_mcp = headers.contains_key("mcp-protocol-version") || headers.contains_key(MCP_SESSION);
        Self { is_mcp, ..Self::default() }
    }

    pub(crate) fn read_request(&mut self, request: &[u8]) -> Result<(), Problem> {
        self.id = id(request)?;
        let method = string(request, "/method");
        self.is_tool_call = method.as_deref() == Some("tools/call");
        let may_ask = matches!(method.as_deref(), Some("tools/call" | "prompts/get" | "resources/read"));
        let has = |pointer| member(request, pointer).is_some();
        if may_ask && (has("/params/requestState") || has("/params/inputResponses")) {
            self.state = Some(state_digest(request, "/params/requestState"));
        }
        Ok(())
    }

    /// Whether this is an MCP message that clients send by themselves, so that nobody could give it a key.
    pub(crate) fn needs_no_key(&self, request: &[u8]) -> bool {
        match string(request, "/method") {
            Some(method) if method == "initialize" => member(request, "/params/protocolVersion").is_some(),
            Some(method) => self.is_mcp && method != "tools/call",
            None => self.is_mcp && member(request, "/result").or(member(request, "/error")).is_some(),
        }
    }

    pub(crate) fn continues(&self) -> bool {
        self.state.is_some()
    }

    pub(crate) fn round(&self) -> &str {
        self.state.as_deref().unwrap_or("first")
    }

    /// The key of this round's record, given that of the call's first round.
    pub(crate) fn round_key(&self, first: &str) -> Option<Key> {
        let digest = Sha256::new().chain_update(self.state.as_ref()?).chain_update(first).finalize();
        let prefix = first.get(..KEY_PREFIX_BYTES_MAX).unwrap_or(first);
        key::verbatim(format!("{prefix}:round:{}", hex(&digest)).into_bytes()).ok()
    }

    pub(crate) fn read_response(&self, is_events: bool, response: &[u8]) -> Reading {
        match &self.id {
            None => Reading::Plain,
            Some(id) if is_events => response_event(response, id).map_or(Reading::Unfinished, |one| self.read(&one)),
            Some(_) if self.is_mcp && response.is_empty() => Reading::Unfinished,
            Some(_) => self.read(response),
        }
    }

    fn read(&self, response: &[u8]) -> Reading {
        if let Some(error) = member(response, "/error") {
            return self.read_error(error);
        }
        if string(response, "/result/resultType").is_some_and(|kind| kind == "input_required") {
            // With its state unchanged the server has not accepted the answer, and the next one belongs to this round.
            let asks_again = self.state == Some(state_digest(response, "/result/requestState"));
            return if asks_again { Reading::Rejected } else { Reading::Question };
        }
        if member(response, "/result/isError") == Some(b"true") { Reading::Error } else { Reading::Plain }
    }

    fn read_error(&self, error: &[u8]) -> Reading {
        let says = |pointer, text| string(error, pointer).as_deref() == Some(text);
        match member(error, "/code").and_then(|code| serde_json::from_slice(code).ok()) {
            Some(REQUEST_CANCELLED) => Reading::Unfinished,
            // The Python SDK before version 2 gives it the code 0.
            _ if says("/message", "Request cancelled") => Reading::Unfinished,
            // Outside MCP each server has its own meaning for the codes below.
            _ if !self.is_mcp => Reading::Error,
            Some(CONNECTION_CLOSED) if says("/message", "Connection closed") => Reading::Unfinished,
            Some(REQUEST_TIMEOUT) => Reading::Unfinished,
            Some(
                HEADER_MISMATCH | MISSING_CLIENT_CAPABILITY | UNSUPPORTED_PROTOCOL_VERSION | URL_ELICITATION_REQUIRED,
            ) => Reading::Rejected,
            Some(INVALID_PARAMS) if says("/data/reason", "invalid_request_state") => Reading::Rejected,
            _ => Reading::Error,
        }
    }

    /// A problem as a JSON-RPC error. Its own members stay at the top too, where the HTTP contract has them.
    pub(crate) fn error(&self, problem: &Value) -> (&'static str, Vec<u8>) {
        let mut response = problem.clone();
        response["jsonrpc"] = "2.0".into();
        response["id"] = Value::Null;
        response["error"] = json!({ "code": problem["status"], "message": problem["detail"], "data": problem });
        let text = response.to_string().into_bytes();
        let content_type = if self.is_mcp { "application/json" } else { "application/problem+json" };
        (content_type, self.id.as_ref().and_then(|id| with_id(&text, id)).unwrap_or(text))
    }
}

fn state_digest(message: &[u8], pointer: &str) -> String {
    hex(&Sha256::digest(string(message, pointer).unwrap_or_default()))
}

/// The request of the first round, given that of a later one.
pub(crate) fn opening_request(request: &[u8]) -> Option<Vec<u8>> {
    let mut params = object(member(request, "/params")?)?;
    params.remove("requestState");
    params.remove("inputResponses");
    let params = to_raw_value(&params).ok()?;
    let mut request = object(request)?;
    request.insert("params".to_owned(), &params);
    serde_json::to_vec(&request).ok()
}

/// A tool call without the ids and times that its host puts into `_meta`, and changes with every attempt.
pub(crate) fn without_host_ids(request: &[u8]) -> Option<Vec<u8>> {
    let mut params = object(member(request, "/params")?)?;
    let meta = callers_only(params.remove("_meta")?, META_DEPTH_MAX);
    params.extend(meta.as_deref().map(|meta| ("_meta".to_owned(), meta)));
    let params = to_raw_value(&params).ok()?;
    let mut request = object(request)?;
    request.insert("params".to_owned(), &params);
    serde_json::to_vec(&request).ok()
}

/// Drops strings, numbers and `null`, except under a name that may tell callers apart. None if nothing is left.
fn callers_only(value: &RawValue, depth_left: usize) -> Option<Box<RawValue>> {
    let text = value.get().as_bytes();
    if !matches!(text, [b'{' | b'[' | b't' | b'f', ..]) {
        return None;
    }
    let Some(members) = object(text).filter(|_| depth_left > 0) else { return Some(value.to_owned()) };
    let keep = |(name, value): (String, &RawValue)| {
        let names_caller = name != "progressToken" && Words::of(name.rsplit('/').next()?).names_caller();
        let kept = if names_caller { value.to_owned() } else { callers_only(value, depth_left - 1)? };
        Some((name, kept))
    };
    let kept: BTreeMap<_, _> = members.into_iter().filter_map(keep).collect();
    (!kept.is_empty()).then(|| to_raw_value(&kept).expect("its members are JSON"))
}

/// The source text of a call's `id`.
fn id(request: &[u8]) -> Result<Option<Vec<u8>>, Problem> {
    match find(request, "/id").ok().flatten() {
        Some(id) if id.len() > bounds::RPC_ID_BYTES_MAX || matches!(id, [b'{' | b'[', ..]) => {
            let limit = bounds::RPC_ID_BYTES_MAX;
            let detail = format!("the JSON-RPC id must be a number or a string of at most {limit} bytes");
            Err(Problem::new(Code::InvalidArgument, detail))
        }
        id => Ok(id.map(<[u8]>::to_vec)),
    }
}

/// The response with another `id`, and every other byte as it was. `None` if the message is not a response.
pub(crate) fn with_id(message: &[u8], id: &[u8]) -> Option<Vec<u8>> {
    if find(message, "/method").ok()?.is_some() {
        return None;
    }
    let old = find(message, "/id").ok()??;
    let start = old.as_ptr().addr() - message.as_ptr().addr();
    Some([&message[..start], id, &message[start + old.len()..]].concat())
}

/// The same for server-sent events. Only the response is kept: progress, requests to the client and event ids belong to
/// the first call.
pub(crate) fn events_with_id(stream: &[u8], id: &[u8]) -> Option<Vec<u8>> {
    Some([b"event: message\ndata: ", &response_event(stream, id)?[..], b"\n\n"].concat())
}

fn response_event(stream: &[u8], id: &[u8]) -> Option<Vec<u8>> {
    let stream = std::str::from_utf8(stream).ok()?.replace("\r\n", "\n").replace('\r', "\n");
    stream.split("\n\n").find_map(|event| {
        // A line break in JSON is white space.
        let data: String = event.lines().filter_map(|line| line.strip_prefix("data:")).collect();
        with_id(data.trim().as_bytes(), id)
    })
}

#[cfg(test)]
mod tests;
