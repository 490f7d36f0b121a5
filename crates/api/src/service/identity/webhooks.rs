//! Cancellation and the keys of webhooks, which the proxy and the middleware store as `ID@SCOPE`.
//!
//! A caller knows only the event's id, and no scope can be derived from that. So a cancellation is refused where an
//! operation's keys have scopes. Before the first delivery nothing shows that, so deliveries look for a cancellation of
//! their event too.

use semel_core::id::Key;
use semel_records::{
    data::{Identity, RecordRef},
    rules::{State, key::read},
};

/// `subscriber_digest_digits` in `conformance/http/rules.json`.
const SCOPE_DIGITS: usize = 16;

/// The event's id, if the key has a scope.
pub(crate) fn event_of(key: &Key) -> Option<Key> {
    let (event, scope) = key.as_str().rsplit_once('@')?;
    let is_scope = scope.len() == SCOPE_DIGITS && scope.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    is_scope.then(|| Key::parse(event).ok())?
}

/// Adds the names under which a delivery finds a cancellation of its event. It finds no other record under them, because
/// that could be another subscriber's.
pub(crate) fn list_event(state: &impl State, event: &RecordRef, all: &mut Vec<Identity>) {
    let head = state.load(event);
    let holders =
        head.as_ref().map_or_else(Vec::new, |head| read::holders(state, &event.tenant, head, state.globals().time));
    let elsewhere = holders.iter().filter(|(_, head)| head.terms.is_barred).map(|(record, _)| record);
    // A free name is listed for a cancellation that enters the log before this claim.
    let here = head.is_none_or(|head| head.grant().is_none() || head.terms.is_barred).then_some(event);
    for record in here.into_iter().chain(elsewhere) {
        let listed = Identity { reserve: false, shared: true, ..Identity::current(record) };
        if all.iter().all(|known| known.name != listed.name) {
            all.push(listed);
        }
    }
}
