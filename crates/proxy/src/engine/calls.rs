//! The engine's steps for JSON-RPC, MCP and GraphQL: reading a response's body, and following an MCP call's rounds.

use http::HeaderMap;
use semel_client::Outcome;

use crate::{
    engine::parsers::Parsers,
    protocol::{
        call::{Call, Reading},
        encoding::Content,
        identity,
        json_rpc::QUESTION_OF_ROUND,
        replay, rules,
        selection::Keyed,
    },
};

/// Reads the response to one call.
pub(super) struct Reader {
    call: Call,
    releases_questions: bool,
}

impl Reader {
    pub(super) fn of(keyed: &Keyed) -> Option<Self> {
        // After a recorded question, one that is not recorded would let two clients reach different last rounds.
        let releases_questions = keyed.rules.releases_questions && !keyed.is_later_round;
        keyed.call.clone().map(|call| Self { call, releases_questions })
    }

    /// Also marks the outcome if it is a question. A body that can't be read leaves the verdict to the status.
    pub(super) async fn read(&self, parsers: &Parsers, headers: &HeaderMap, outcome: &mut Outcome) -> Reading {
        // With a 202 the response comes over another connection.
        let is_readable = replay::is_stored(outcome) && outcome.status != 202;
        let Some(body) = outcome.body.as_ref().filter(|_| is_readable) else { return Reading::Plain };
        let is_events = identity::media_type(headers).is_some_and(|kind| kind == "text/event-stream");
        let call = self.call.clone();
        let read = move |content: Content<'_>| Ok(content.decoded.map(|body| call.read_response(is_events, body)));
        let reading = parsers.run(headers, body, rules::LIMIT_DECODED_REPLAY_BYTES, read).await;
        match (reading.ok().flatten().unwrap_or(Reading::Plain), self.call.json_rpc()) {
            (Reading::Question, _) if self.releases_questions => Reading::Rejected,
            (Reading::Question, Some(call)) => {
                outcome.headers.insert(QUESTION_OF_ROUND.to_owned(), call.round().to_owned());
                Reading::Question
            }
            (reading, _) => reading,
        }
    }
}

/// The record to claim instead, if the one under `first_key` holds a question and this request continues that call.
pub(super) fn later_round(keyed: &Keyed, first_key: &str, outcome: &Outcome) -> Option<Keyed> {
    let call = keyed.call.as_ref()?.json_rpc()?;
    if keyed.is_later_round || outcome.headers.get(QUESTION_OF_ROUND)? == call.round() {
        return None;
    }
    let key = Some(call.round_key(first_key)?);
    Some(Keyed { key, former_key: None, former_route: None, is_later_round: true, ..keyed.clone() })
}
