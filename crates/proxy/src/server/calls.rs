//! Reads the requests of the `json-rpc` and `graphql` presets, where the body decides whether a key is needed.

use std::sync::Arc;

use http::request;
use hyper::body::Incoming;

use crate::{
    engine::Door,
    protocol::{
        body::Spooled,
        call::Call,
        encoding::Content,
        graphql::keys::{self, Operation},
        key_source::Message,
        problem::Problem,
        route_rules::Rules,
        rules,
        selection::{self, Keyed, Selection, Sent},
    },
    server::persisted_queries,
};

enum BodyKey {
    Found(Sent),
    NotNeeded,
    /// With the reason, if it is not obvious.
    Missing(Option<String>),
}

/// Like [`Door::read`]. It completes `call` even if the request is refused, so that the error can refer to it.
pub(super) async fn read(
    engine: &Door,
    selection: &Selection<'_>,
    head: &request::Parts,
    keyed: Option<Keyed>,
    incoming: &mut Incoming,
    call: &mut Call,
) -> Result<(Option<Keyed>, Spooled), Problem> {
    let body = engine.spool(selection.route, incoming).await?;
    let (rules, headers, uri) = (Arc::clone(selection.rules), head.headers.clone(), head.uri.clone());
    let (from_head, has_key) = (call.clone(), keyed.is_some());
    let parse = move |content: Content<'_>| {
        let mut call = from_head.clone();
        call.read_request(content.decoded.unwrap_or_default())?;
        let search = || {
            let body = content.decoded.ok_or_else(|| Problem::of(rules::PROBLEM_KEY_BAD_CODING))?;
            let query = uri.query().unwrap_or_default();
            body_key(&call, &rules, Message { headers: &headers, query, body, needs_key: false })
        };
        let found = if has_key { Ok(BodyKey::NotNeeded) } else { search() };
        Ok((call, found))
    };
    let found;
    (*call, found) = engine.parsers().run(&head.headers, &body.bytes, selection.route.body_bytes_max, parse).await?;
    let with = |sent| selection.keyed(&head.method, &head.headers, sent);
    let keyed = match found? {
        BodyKey::NotNeeded => keyed,
        BodyKey::Found(sent) => with(Some(sent))?,
        BodyKey::Missing(None) => with(None)?,
        BodyKey::Missing(Some(reason)) => with(None).map_err(|problem| problem.advising(&reason))?,
    };
    Ok((keyed.map(|keyed| Keyed { call: Some(call.clone()), ..keyed }), body))
}

fn body_key(call: &Call, rules: &Rules, message: Message<'_>) -> Result<BodyKey, Problem> {
    if let Some(sent) = selection::source_key(rules, message)? {
        return Ok(BodyKey::Found(sent));
    }
    Ok(match call {
        Call::JsonRpc(call) if call.needs_no_key(message.body) => BodyKey::NotNeeded,
        Call::JsonRpc(_) => BodyKey::Missing(None),
        Call::GraphQl(_) => {
            let argument = rules.key_argument.as_deref().unwrap_or(keys::DEFAULT_ARGUMENT);
            match keys::operation(message, argument, &*persisted_queries::CACHE)? {
                Operation::ReadOnly => BodyKey::NotNeeded,
                Operation::Keyed(key) => BodyKey::Found(key.into()),
                Operation::Unkeyed(reason) => BodyKey::Missing(Some(reason)),
            }
        }
    })
}
