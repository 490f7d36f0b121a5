//! Compares the HTTP calls of a request's attempts: a repeat must have the same key and the same content.

use std::collections::BTreeSet;

use super::{Evidence, Finding, Verdict};
use crate::{
    exchange::{Exchange, HttpCall},
    steps::{Place, StepKind},
};

/// The most differing fields that are shown, and how much of each value.
const FIELDS_MAX: usize = 4;
const VALUE_CHARS_MAX: usize = 64;

pub(super) fn compare(evidence: &Evidence) -> Option<Finding> {
    let is_harmless = |exchange: &Exchange| {
        let places = Place::at(exchange.at, evidence.calls);
        exchange.is_read() || places.iter().filter_map(Place::step).any(|step| step.kind == StepKind::Retry)
    };
    let delivered = evidence.exchanges.iter().filter(|own| own.is_delivered && !is_harmless(own));
    let keyed: Vec<_> =
        delivered.filter_map(|own| Some((own, own.http.as_ref().filter(|call| call.key.is_some())?))).collect();
    keyed.iter().enumerate().find_map(|(at, (exchange, call))| {
        let accepted = keyed[..at].iter().filter(|(own, _)| own.is_like(exchange) && own.is_accepted_call());
        compare_with(&accepted.map(|(_, call)| *call).collect::<Vec<_>>(), exchange, call, evidence)
    })
}

fn compare_with(earlier: &[&HttpCall], exchange: &Exchange, call: &HttpCall, evidence: &Evidence) -> Option<Finding> {
    let what = format!("{} got {} again", exchange.dependency, exchange.label);
    let place = match evidence.profile.has_steps {
        true => format!(" {}", Place::join(&Place::at(exchange.at, evidence.calls))),
        false => String::new(),
    };
    if let Some(first) = earlier.iter().find(|own| own.key == call.key) {
        let differences = Some(differences(first, call)).filter(|found| !found.is_empty())?;
        let detail = format!("{what} with the same key and other content: {}", differences.join("; "));
        return Some(Finding::new(Verdict::Changed, detail).because(format!(
            "The call{place} uses a value that differs between attempts. Make each id, time and read in an earlier \
             step, and use that step's result."
        )));
    }
    // A request may make several such calls, each with a key of its own. Of a call on another path, that is unknown.
    let usual = evidence.profile.sites.iter().filter(|site| site.is_like(exchange)).count();
    let keys: BTreeSet<_> = earlier.iter().map(|own| &own.key).collect();
    let first =
        earlier.iter().min_by_key(|own| differences(own, call).len()).filter(|_| usual > 0 && keys.len() >= usual)?;
    let mut differences = differences(first, call);
    differences.insert(0, difference("the key", first.key.as_ref(), call.key.as_ref()));
    Some(Finding::new(Verdict::Changed, format!("{what} with another key: {}", differences.join("; "))).because(format!(
        "The call{place} has a new idempotency key when it is repeated. Send the downstream key, which a resend step \
         passes to its function, and keep the step's name and id the same in every attempt."
    )))
}

fn differences(first: &HttpCall, second: &HttpCall) -> Vec<String> {
    let names: BTreeSet<_> = first.fields.keys().chain(second.fields.keys()).collect();
    let values = names.into_iter().map(|name| (name, first.fields.get(name), second.fields.get(name)));
    values.filter(|(_, was, is)| was != is).take(FIELDS_MAX).map(|(name, was, is)| difference(name, was, is)).collect()
}

/// Long values are cut to where they begin to differ.
pub(super) fn difference(name: &str, was: Option<&String>, is: Option<&String>) -> String {
    let [was, is] = [was, is].map(|value| value.map_or("absent", String::as_str));
    let common = was.chars().zip(is.chars()).take_while(|(one, other)| one == other).count();
    let skipped = common.saturating_sub(VALUE_CHARS_MAX / 2);
    let [was, is] = [was, is].map(|value| {
        let mut rest = value.chars().skip(skipped);
        let shown: String = rest.by_ref().take(VALUE_CHARS_MAX).collect();
        format!("{}{shown}{}", if skipped > 0 { "…" } else { "" }, rest.next().map_or("", |_| "…"))
    });
    format!("{name} was {was}, then {is}")
}
