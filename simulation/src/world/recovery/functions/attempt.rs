//! Claims a call, and plays the process that runs the attempt.

use std::{
    cell::{Cell, RefCell, RefMut},
    rc::Rc,
};

use serde_json::{Value, json};
use tokio::task::spawn_local;

use super::{Case, FUNCTION, Functions, careless, decode, driver, encode, number, pause};
use crate::{
    calls::Journal,
    handlers::{Outcome, Variant},
};

/// How often a report without an answer is sent again in the background.
const REPORTS_MAX: u32 = 3;

/// What came of a call's claim.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reply {
    Done(Outcome),
    /// Another attempt is running, or has just failed.
    Busy,
    /// The call waits for an outcome.
    Waiting,
    Freed,
    Pending,
}

pub struct Attempt {
    pub functions: Rc<Functions>,
    pub case: Rc<Case>,
    pub claim: Value,
    pub grant: Value,
    pub variant: Variant,
    /// The place of its journal in the call's books.
    place: usize,
    /// Its process has died, and reports nothing.
    pub is_dead: Cell<bool>,
    /// It no longer renews its leases.
    pub has_stalled: Cell<bool>,
    /// The keys of the steps that it has reached.
    pub reached: RefCell<Vec<Value>>,
}

impl Attempt {
    /// Sends a claim, and runs the handler if it is granted.
    pub async fn run(functions: Rc<Functions>, case: Rc<Case>, claim: Value) -> Reply {
        case.ended_after.set(None);
        let sent_at = functions.shop.now();
        let grant = functions.shop.post("claim", claim.clone()).await.unwrap_or_default();
        match grant["answer"].as_str() {
            Some("new") => Self::new(functions, case, claim, grant).run_handler(sent_at).await,
            Some("completed") => {
                case.note_answer(&grant, &grant["outcome"]);
                Reply::Done(decode(&grant["outcome"]))
            }
            Some("in_progress") => {
                if (claim["keep"] == true || claim["start"] == true) && !grant["feature_level"].is_null() {
                    case.note_promise(&grant);
                }
                if grant["waiting"].is_null() { Reply::Busy } else { Reply::Waiting }
            }
            _ => Reply::Pending,
        }
    }

    fn new(functions: Rc<Functions>, case: Rc<Case>, claim: Value, grant: Value) -> Rc<Self> {
        let (variant, place) = (functions.variant_for(&case), case.call.borrow().journals.len());
        let source = if grant["kept_request"].is_null() || claim["supports"].is_null() { &claim } else { &grant };
        let [arguments, context] = ["kept_request", "context"].map(|name| source[name].as_str().map(str::to_owned));
        let journal = Journal { granted_at: number(&grant["index"]), arguments, context, ..Journal::default() };
        case.call.borrow_mut().journals.push(journal);
        case.call.borrow_mut().variants.insert(variant);
        let (is_dead, has_stalled, reached) = Default::default();
        Rc::new(Self { functions, case, claim, grant, variant, place, is_dead, has_stalled, reached })
    }

    async fn run_handler(self: Rc<Self>, sent_at: u64) -> Reply {
        // A call whose first step fails reaches a worker only if its caller dies first.
        if self.case.outage_from == 1 && self.grant["attempt"] == 1 {
            self.risk_process(2).await;
        }
        let is_careless = self.case.call.borrow().is_careless;
        let reply = if is_careless { careless::run(&self).await } else { driver::run(&self, sent_at).await };
        if self.has_result() {
            self.case.reached_after_result.replace(Some(self.reached.take()));
        }
        reply
    }

    /// Whether the request has its result, and only optional steps are left.
    pub fn has_result(&self) -> bool {
        self.grant["nested"] == true
    }

    pub fn owner(&self) -> Value {
        json!({"record": self.claim["record"], "fence": self.grant["fence"]})
    }

    pub fn journal(&self) -> RefMut<'_, Journal> {
        RefMut::map(self.case.call.borrow_mut(), |call| &mut call.journals[self.place])
    }

    /// True one time in `odds` while the call is in trouble.
    pub fn is_unlucky(&self, odds: u64) -> bool {
        self.functions.is_in_trouble(&self.case) && self.functions.shop.one_in(odds)
    }

    /// One time in `odds`, the process dies here, or stalls until another attempt can have taken over.
    pub async fn risk_process(&self, odds: u64) {
        let shop = &self.functions.shop;
        if !self.is_unlucky(odds) {
            return;
        }
        if shop.one_in(3) {
            self.has_stalled.set(true);
            pause(FUNCTION.lease_ms + shop.draw(0..3_000)).await;
        } else {
            self.is_dead.set(true);
        }
    }

    pub fn report_later(&self, method: &'static str, report: Value) {
        let functions = Rc::clone(&self.functions);
        spawn_local(async move {
            for _ in 0..REPORTS_MAX {
                pause(2_000).await;
                if functions.shop.ask_validly(method, report.clone()).await.is_some() {
                    return;
                }
            }
        });
    }
}

/// The completion of a call or a step, with the proof of its grant.
pub fn completion(claim: &Value, grant: &Value, outcome: Outcome) -> Value {
    json!({
        "record": claim["record"],
        "fence": grant["fence"],
        "outcome": encode(outcome),
        "claim": claim,
        "proof": grant["proof"],
    })
}

/// A step's completion as a later write carries it.
pub fn carried(completion: &Value) -> Value {
    ["record", "fence", "outcome", "receipt_fence"].map(|name| (name, completion[name].clone())).into_iter().collect()
}

pub fn release(mut owner: Value) -> Value {
    owner["evidence"] = "nothing has changed".into();
    owner
}

pub fn suspension(mut owner: Value) -> Value {
    (owner["in_flight"], owner["ended"]) = (true.into(), true.into());
    owner
}
