//! Finds values that a retry has lost, such as one that a step had left in a variable.

use std::collections::BTreeMap;

use super::{Evidence, Finding, Verdict, attempts::difference};
use crate::{
    call::Call,
    exchange::{Exchange, HttpCall},
    reply::Reply,
};

type Fields = BTreeMap<String, String>;

/// How languages write a variable that was never set.
const BLANKS: [&str; 8] = ["", "null", "None", "undefined", "<nil>", "NaN", "[]", "{}"];
/// How the names of numbers end that depend on the request alone. Others may count attempts or time.
const AMOUNTS: [&str; 4] = ["amount", "total", "price", "quantity"];

fn is_blank(value: &str) -> bool {
    BLANKS.contains(&value.trim_matches('"'))
}

/// The response and the accepted HTTP calls, each with its name in a finding.
fn messages(reply: &Reply, exchanges: &[Exchange]) -> Vec<(String, Fields)> {
    let accepted = exchanges.iter().filter(|own| own.is_accepted_call());
    let calls =
        accepted.filter_map(|own| Some((format!("{} at {}", own.label, own.dependency), own.http.clone()?.fields)));
    calls.chain([(format!("the response {}", reply.status()), HttpCall::json_fields(reply.body()))]).collect()
}

/// For each message, the fields that are set whenever nothing fails, with the value if it never changes.
#[derive(Clone, Default)]
pub(crate) struct Usual(BTreeMap<String, BTreeMap<String, Option<String>>>);

impl Usual {
    pub(crate) fn learn(&mut self, reply: &Reply, exchanges: &[Exchange]) {
        for (message, mut fields) in messages(reply, exchanges) {
            fields.retain(|_, value| !is_blank(value) && value.parse::<bool>().is_err());
            let all = || fields.iter().map(|(name, value)| (name.clone(), Some(value.clone()))).collect();
            self.0.entry(message).or_insert_with(all).retain(|name, constant| {
                constant.take_if(|constant| Some(&*constant) != fields.get(name));
                fields.contains_key(name)
            });
        }
    }
}

pub(super) fn compare(evidence: &Evidence) -> Option<Finding> {
    let Evidence { calls, profile, ending, .. } = evidence;
    // A handler may do without the value of a failed dependency or optional step.
    let has_no_result = |claim: &Call| {
        claim.got("indeterminate")
            || claim.got("in_progress")
            || calls.iter().any(|call| call.is_failure() && call.ends(claim))
    };
    if evidence.scenario.fails_a_dependency()
        || evidence.attempts() < 2
        || calls.iter().filter(|call| call.details.is_optional).any(has_no_result)
    {
        return None;
    }
    let detail = messages(ending.reply(), evidence.exchanges).into_iter().find_map(|(message, fields)| {
        let (name, constant) = profile.usual.0.get(&message)?.iter().find(|(name, constant)| {
            let is_amount = AMOUNTS.iter().any(|end| name.to_ascii_lowercase().ends_with(end));
            let number = |text: &String| text.trim_matches('"').parse::<f64>().ok();
            let differs =
                |value| is_amount && constant.as_ref().is_some_and(|constant| number(constant) != number(value));
            fields.get(*name).is_none_or(|value| is_blank(value) || differs(value))
        })?;
        let was = constant.clone().unwrap_or_else(|| "set".to_owned());
        Some(format!("{message} is unlike that of a plain run: {}", difference(name, Some(&was), fields.get(name))))
    })?;
    Some(Finding::new(Verdict::Changed, detail).because(
        "A retry doesn't run finished steps again, so it lacks what they have put into variables, and a read outside \
         the steps sees their effects. Return the value from a step, and use that result.",
    ))
}
