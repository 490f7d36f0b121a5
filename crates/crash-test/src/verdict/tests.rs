use proptest::prelude::*;

use super::*;
use crate::{
    call::{Answer, Details, Record, Side},
    exchange::{HttpCall, Site, http_label},
    profile::PlacedEffect,
    scenario::Fault,
    steps::StepKind,
};

/// Each step of the checkout has one effect.
const STEPS: [(&str, StepKind, &str); 3] = [
    ("order", StepKind::Transaction, "receipt"),
    ("charge", StepKind::Resend, "resend"),
    ("mail", StepKind::Once, "hold"),
];

fn post(at: Instant, path: &str, key: &str, body: &str) -> Exchange {
    let (head, ()) = http::Request::post(path).header("Idempotency-Key", key).body(()).unwrap().into_parts();
    let http = Some(HttpCall { status: Some(201), ..HttpCall::new(&head, body.as_bytes()) });
    Exchange {
        at,
        dependency: "provider".to_owned(),
        label: http_label(&head),
        http,
        is_delivered: true,
        is_answered: true,
        is_declined: false,
    }
}

fn profile(now: Instant) -> Profile {
    let steps = STEPS.map(|(name, kind, _)| NamedStep { name: name.to_owned(), kind, is_optional: false });
    let effect = |step: NamedStep| PlacedEffect { name: format!("{}s", step.name), places: vec![Place::In(step)] };
    let usual = [post(now, "/charges", "k", "")];
    let (effects, sites) = (steps.clone().map(effect).into(), Site::common(&usual, &usual));
    Profile { effects, sites, has_steps: true, steps: steps.into(), ..Profile::default() }
}

/// Judges the events of a checkout, which are separated by semicolons. A 5xx means that the client gave up.
fn judged(events: &str, runs: [u8; 3], status: u16) -> Finding {
    let (mut calls, mut exchanges, mut unsettled) = (Vec::new(), Vec::<Exchange>::new(), Vec::new());
    let (mut at, mut calm_since, mut scenario) = (Instant::now(), None, Scenario::KillBeforeResponse);
    let record = |name| Record::new("", "", name, "key");
    for event in ["claim checkout"].into_iter().chain(events.split("; ")) {
        at += Duration::from_millis(1);
        match event.splitn(3, ' ').collect::<Vec<_>>()[..] {
            ["restart"] => calm_since = Some(at),
            ["outage"] => scenario = Scenario::Exchange(Fault::Drop(Side::After), String::new()),
            ["unanswered"] => exchanges.last_mut().unwrap().is_answered = false,
            [path, key, body] if path.starts_with('/') => exchanges.push(post(at, path, key, body)),
            [state @ ("held" | "diverged"), name] => unsettled.push(Unsettled {
                record: record(name),
                is_held: true,
                has_steps: name == "checkout",
                is_step: name != "checkout",
                is_diverged: state == "diverged",
                reason: String::new(),
            }),
            [name, operation, ref reason @ ..] => {
                let step = STEPS.iter().find(|step| step.0 == operation && name == "claim");
                let (word, on_failure) =
                    (if name == "claim" { "new" } else { "ok" }, step.map(|step| step.2.to_owned()));
                let answer =
                    Answer { word: word.to_owned(), on_failure, has_steps: step.is_none(), ..Answer::default() };
                let details = Details {
                    step_of: step.map(|_| record("checkout")),
                    reason: reason.first().map(ToString::to_string),
                    ..Details::default()
                };
                calls.push(Call {
                    at,
                    name: name.to_owned(),
                    record: Some(record(operation)),
                    details,
                    answer: Some(answer),
                });
            }
            _ => panic!("{event} is no event"),
        }
    }
    let reply = Reply(Some(http::Response::builder().status(status).body(Default::default()).unwrap()));
    let ending = if status >= 500 { Ending::GaveUp(reply, Duration::ZERO) } else { Ending::Final(reply) };
    judge(&Evidence {
        scenario: &scenario,
        profile: &profile(at),
        runs: &runs.map(f64::from),
        ending: &ending,
        answers: &[],
        reference: None,
        calls: &calls,
        exchanges: &exchanges,
        unsettled: &unsettled,
        has_other_records: true,
        calm_since,
    })
}

#[track_caller]
fn check(events: &str, runs: [u8; 3], status: u16, verdict: Verdict, words: &str) {
    let finding = judged(events, runs, status);
    let text = format!("{} {}", finding.detail, finding.cause.unwrap_or_default());
    assert!(finding.verdict == verdict && text.contains(words), "{:?}: {text}", finding.verdict);
}

#[test]
fn only_an_interrupted_once_may_be_held() {
    check("claim mail; restart; held checkout; held mail", [1, 1, 0], 409, Verdict::Held, "mail is held");
    check("outage; claim mail; suspend mail; held mail", [1, 1, 1], 409, Verdict::Held, "mail is held");
    check("restart; claim mail; suspend mail KeyError; held mail", [1, 1, 0], 409, Verdict::Stuck, "KeyError");
    check("claim charge; restart; held charge", [1, 1, 0], 409, Verdict::Stuck, "window");
    check(
        "claim order; complete order; suspend checkout; held checkout",
        [1, 0, 0],
        409,
        Verdict::Stuck,
        "after `order`",
    );
}

#[test]
fn a_retry_that_never_runs_proves_nothing() {
    check("claim order; restart", [1, 0, 0], 503, Verdict::Undecided, "--wait");
    check("claim order; restart", [1, 0, 0], 401, Verdict::Undecided, "--login");
    check("claim checkout; claim checkout; claim charge; suspend charge", [1, 0, 0], 500, Verdict::Stuck, "`charge`");
}

#[test]
fn a_diverged_request_fails() {
    let reason = "diverged: the code reached its end without the step `order`, which an earlier attempt has started";
    check(&format!("suspend checkout {reason}"), [1, 0, 0], 503, Verdict::Stuck, "the step `order`");
    check("diverged checkout", [1, 0, 0], 409, Verdict::Stuck, "another path");
}

#[test]
fn a_held_step_excuses_only_its_own_effect() {
    let events = "claim charge; complete charge; claim mail; held mail";
    check(events, [1, 1, 0], 201, Verdict::Held, "mails did not happen");
    check(events, [1, 0, 0], 201, Verdict::Lost, "without charges");
}

#[test]
fn a_refusal_fails_while_a_charge_stands() {
    check("outage; claim order; complete order; claim charge", [1, 0, 0], 402, Verdict::Once, "refused");
    check("outage; claim charge; /charges k 1; unanswered", [1, 1, 0], 402, Verdict::Partial, "step `charge`");
    check("outage; claim charge; /charges k 1; unanswered", [1, 0, 0], 402, Verdict::Partial, "POST /charges");
    check("outage; claim charge; /charges k 1; claim mail", [1, 1, 0], 400, Verdict::Partial, "charges took effect");
    check("outage; claim charge; /charges k 1; /refunds r 1", [1, 1, 0], 400, Verdict::Once, "refused");
    check("claim order; restart", [1, 0, 0], 400, Verdict::Partial, "orders took effect");
}

#[test]
fn a_repeat_is_explained_by_its_step() {
    check("claim order; claim checkout; claim order", [2, 1, 1], 201, Verdict::Twice, "not rolled back");
    check("claim charge; claim checkout; claim charge", [1, 2, 1], 201, Verdict::Twice, "step of its own");
    check("outage; claim mail", [1, 1, 3], 201, Verdict::Twice, "retry loop");
    check("outage; claim mail; release mail; claim mail", [1, 1, 2], 201, Verdict::Twice, "reported no effect");
}

#[test]
fn a_difference_between_attempts_is_shown() {
    check("claim charge; /charges a 1; /charges b 1", [1; 3], 201, Verdict::Changed, "the key was a, then b");
    let events = r#"claim charge; /charges k {"a":[{"id":1}]}; /charges k {"a":[{"id":2}]}"#;
    check(events, [1; 3], 201, Verdict::Changed, "a[0].id was 1, then 2");
    check("/orders/1/pay k 1; /orders/2/pay k 1", [1; 3], 201, Verdict::Changed, "the path was /orders/1/pay");
}

proptest! {
    #[test]
    fn values_count_as_a_difference_but_their_order_does_not(one in "[aé]{0,90}", more in "[bé]{0,1}") {
        let events = format!(r#"/charges?a&b k {{"n":1,"s":"{one}"}}; /charges?b&a k {{ "s": "{one}{more}", "n": 1 }}"#);
        let expected = if more.is_empty() { Verdict::Once } else { Verdict::Changed };
        check(&events, [1; 3], 201, expected, &more);
    }
}
