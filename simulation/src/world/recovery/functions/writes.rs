//! Turns the protocol's writes into requests to the store, and the store's answers into the protocol's.

use std::{
    cell::{Cell, RefCell, RefMut},
    collections::BTreeMap,
    rc::Rc,
};

use semel_client::protocol::{Answer, CallEnding, Subject, Verb, Write};
use serde_json::{Value, json};

use super::{
    attempt::{Attempt, carried, completion, release, suspension},
    decode, encode,
    interpreter::Reach,
    later::SHORT_WAIT_MS,
    step::Reached,
};
use crate::{
    calls::Entry,
    handlers::{Kind, Outcome, Step},
    world::recovery::{number, record_in},
};

pub struct Writes {
    attempt: Rc<Attempt>,
    /// The handler's.
    pub outcome: Cell<Outcome>,
    /// The store has said that the call waits.
    pub is_waiting: Cell<bool>,
    steps: RefCell<BTreeMap<Step, Reached>>,
    /// The store has refused a step in a way that no retry of this code can change.
    has_conflict: Cell<bool>,
}

impl Writes {
    pub fn new(attempt: Rc<Attempt>) -> Self {
        let (is_waiting, steps, has_conflict) = Default::default();
        Self { attempt, outcome: Cell::new(Outcome::Failed), is_waiting, steps, has_conflict }
    }

    /// The steps in one of the grant's lists.
    pub fn listed(&self, list: &str) -> Vec<Step> {
        let step_of = |id| self.attempt.case.call.borrow().steps.get(&record_in(&json!({"record": id}))?).copied();
        let ids = self.attempt.grant[list].as_array().into_iter().flatten().map(|it| it.get("record").unwrap_or(it));
        ids.map(|id| step_of(id).expect("R54: a grant has only the call's own steps")).collect()
    }

    /// Prepares a step's claim. Now and then, faulty code gives another kind to a step that has been sent.
    pub fn reach(&self, reach: Reach) {
        let mut step = Reached::new(&self.attempt, reach);
        let Attempt { functions, case, .. } = &*self.attempt;
        let is_known = case.call.borrow().first_run(reach.step).is_some() && !functions.has_restores();
        if is_known && reach.step.kind == Kind::Resend && !reach.step.is_optional && self.attempt.is_unlucky(3) {
            step.claim.as_object_mut().expect("a claim is an object").remove("settles_after_ms");
            (step.claim["on_failure"], step.claim["resend_for_s"]) = ("receipt".into(), Value::Null);
        }
        self.steps.borrow_mut().insert(reach.step, step);
    }

    pub fn step(&self, id: Step) -> RefMut<'_, Reached> {
        RefMut::map(self.steps.borrow_mut(), |steps| steps.get_mut(&id).expect("the step has been reached"))
    }

    pub fn queue(&self, write: &Write<Step>) {
        let (method, body) = self.request(write);
        self.attempt.report_later(method, body);
    }

    pub async fn send(&self, write: &Write<Step>) -> Answer {
        if let (Subject::Step(id), Verb::Replay) = (write.subject, write.verb) {
            let place = self.listed("results").iter().position(|step| *step == id).expect("the grant has its result");
            let outcome = &self.attempt.grant["results"][place]["outcome"];
            return self.claim_answered(id, json!({"answer": "completed", "outcome": outcome}));
        }
        let (attempt, (method, body)) = (&self.attempt, self.request(write));
        if attempt.is_dead.get() {
            return Answer::Lost;
        }
        let Some(answer) = attempt.functions.shop.ask_validly(method, body.clone()).await else { return Answer::Lost };
        match (write.subject, write.verb) {
            _ if !answer["code"].is_null() => return Answer::Refused,
            (Subject::Step(id), Verb::Claim) => return self.claim_answered(id, answer),
            (_, Verb::Renew) => return Answer::Leased(answer["lease_ms"].as_u64().unwrap_or(0)),
            (Subject::Step(id), verb) => {
                attempt.journal().entries.push(Entry::Reported(id));
                if verb == Verb::ReleaseChecked {
                    let reach = self.step(id).reach;
                    self.reach(reach);
                }
            }
            (Subject::Call, Verb::Suspend(_)) if answer["state"] == "absent" => return Answer::Freed,
            (Subject::Call, Verb::Suspend(ending)) => {
                if !answer["waiting"].is_null() {
                    self.is_waiting.set(true);
                    attempt.case.waited_at.update(|at| at.or(Some(number(&answer["index"]))));
                }
                attempt.case.note_promise(&answer);
                if ending == Some(CallEnding::Hold) || self.has_conflict.get() {
                    self.look_for_hold(ending).await;
                }
            }
            (Subject::Call, _) => {
                attempt.case.note_answer(&answer, &body["outcome"]);
                attempt.journal().has_completed = true;
            }
        }
        Answer::Recorded
    }

    fn claim_answered(&self, id: Step, answer: Value) -> Answer {
        let (mut step, ms) = (self.step(id), |name| answer[name].as_u64().unwrap_or(0));
        self.has_conflict.update(|had| had || answer["held"] == "method_changed");
        match (answer["answer"].as_str(), answer["held"].as_str()) {
            (Some("new"), _) => {
                step.grant = answer.clone();
                Answer::Leased(ms("lease_ms"))
            }
            (Some("completed"), _) => {
                step.outcome = decode(&answer["outcome"]);
                if matches!(step.outcome, Outcome::Declined(_)) { Answer::Refusal } else { Answer::Result }
            }
            (Some("in_progress"), _) => Answer::InProgress(ms("retry_after_ms")),
            (Some("indeterminate"), held) if !matches!(held, Some("diverged" | "stopped")) => Answer::Held,
            _ => Answer::Refused,
        }
    }

    /// Books it if the store shows a call as finishing by itself although this code can't finish it.
    async fn look_for_hold(&self, ending: Option<CallEnding>) {
        let ask = json!({"record": self.attempt.claim["record"]});
        let record = self.attempt.functions.shop.post("get", ask).await.unwrap_or_default();
        // A claim that arrives after its attempt's lease changes nothing, so only the next attempt's conflict holds the call.
        let is_known = ending == Some(CallEnding::Hold) || record["since"].as_str() < record["lease_deadline"].as_str();
        if is_known && record["state"] == "indeterminate" && record["held"].is_null() {
            self.attempt.journal().unheld_at = Some(number(&record["index"]));
        }
    }

    fn request(&self, write: &Write<Step>) -> (&'static str, Value) {
        let (attempt, steps) = (&*self.attempt, self.steps.borrow());
        let step = if let Subject::Step(id) = write.subject { Some(&steps[&id]) } else { None };
        let mut owner = step.map_or_else(|| attempt.owner(), Reached::owner);
        let (method, mut body) = match (write.verb, step) {
            (Verb::Claim, _) => ("claim", step.expect("the protocol claims only steps").claim.clone()),
            (Verb::Replay, _) => unreachable!("a replay sends nothing"),
            (Verb::Begin, _) => ("begin", owner),
            (Verb::Renew, _) => ("renew", owner),
            (Verb::Complete | Verb::CompleteChecked, Some(step)) => ("complete", step.completion(attempt)),
            (Verb::Complete | Verb::CompleteChecked, None) => {
                ("complete", completion(&attempt.claim, &attempt.grant, self.outcome.get()))
            }
            (Verb::Release | Verb::ReleaseChecked, _) => ("release", release(owner)),
            (Verb::Suspend(ending), _) => {
                owner["ending"] = ending.map(word).into();
                ("suspend", suspension(owner))
            }
        };
        match (write.verb, step.map(|step| step.later_ms)) {
            (Verb::CompleteChecked | Verb::ReleaseChecked, _) => body["checked"] = true.into(),
            (Verb::Release | Verb::Suspend(_), Some(Some(ms))) => body["later_ms"] = ms.into(),
            (Verb::Release, _) if attempt.case.later.is_some() && attempt.is_unlucky(4) => {
                body["retry_after_ms"] = SHORT_WAIT_MS.into();
            }
            (Verb::Suspend(Some(CallEnding::Wait)), _) => body["data"] = attempt.case.argument.to_string().into(),
            _ => {}
        }
        if let Some(id) = write.after {
            body["after"] = carried(&steps[&id].completion(attempt));
        }
        if !write.reads.is_empty() {
            body["reads"] = write.reads.iter().map(|id| read(&steps[id])).collect();
        }
        if let Some(waiting) = write.reads.last().map(|id| &steps[id]).filter(|read| read.later_ms.is_some()) {
            for name in ["labels", "replaced_labels"] {
                body[name] = waiting.claim["step_of"][name].clone();
            }
        }
        if !write.reached.is_empty() {
            body["reached"] = write.reached.iter().map(|id| steps[id].claim["record"].clone()).collect();
        }
        (method, body)
    }
}

fn read(Reached { claim, outcome, later_ms, .. }: &Reached) -> Value {
    let outcome = later_ms.is_none().then(|| encode(*outcome));
    json!({"record": claim["record"], "fingerprints": claim["fingerprints"], "outcome": outcome, "later_ms": later_ms})
}

fn word(ending: CallEnding) -> &'static str {
    match ending {
        CallEnding::Keep => "keep",
        CallEnding::HandOver => "hand_over",
        CallEnding::Hold => "hold",
        CallEnding::Wait => "wait",
        CallEnding::NeedsPerson => unreachable!("no handler asks for a person"),
    }
}
