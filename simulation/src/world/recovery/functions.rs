//! Calls of durable functions with generated handlers (R44 to R62).
//!
//! This file has the callers and the worker. Unlike the rest of the shop, they go on after the faults until every call has
//! ended or is held.
//!
//! | Module | Job |
//! | --- | --- |
//! | `attempt` | Claims a call, and plays its process |
//! | `interpreter`, `step` | Run a handler, and play the providers of its steps |
//! | `driver`, `writes` | Carry out the actions of the client library's protocol |
//! | `later` | Plays look-ups, payments that end later, and their webhooks |
//! | `careless` | Runs an attempt without that protocol |
//! | `on_call`, `exposure` | Play the operator, and say which calls a restore concerns |

mod attempt;
mod careless;
mod driver;
mod exposure;
mod interpreter;
mod later;
mod on_call;
mod step;
mod trusted;
mod writes;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    rc::Rc,
};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::task::spawn_local;

use self::{
    attempt::{Attempt, Reply},
    exposure::Span,
    later::Later,
    trusted::Statement,
};
use super::{Operation, PAY, Shop, fingerprints, id, number, pause, text};
use crate::{
    calls::Call,
    fault::FaultKind,
    handlers::{self, Outcome, Step, Variant},
    log::Log,
    orders::{NEW_SCHEME, TENANT},
    world::restores::Shelf,
};

const FUNCTION: Operation = Operation { name: "function", lease_ms: 3_000, ..PAY };
/// The operation of every step. Their keys tell them apart.
const STEP: Operation = Operation { name: "function-step", lease_ms: 1_500, ..PAY };
const LINK: Operation = Operation { name: "semel.call", ..STEP };
/// The operation of inner calls in a run with idle hours, which both of its windows end within.
const SHORT_LIVED: Operation = Operation { name: "short-lived-function", ..FUNCTION };
const SHORT_WINDOW_S: u32 = 1_800;
const SUPPORTS: [&str; 4] = ["calls", "context", "later", "replays"];
/// So few that a provider's outage would use them up.
const STEP_ATTEMPTS_MAX: u32 = 2;
/// How often a caller that retries sends its request.
const CLAIMS_MAX: usize = 6;
/// For how long after its start a call meets failing providers and dying processes, ms.
const TROUBLE_MS: u64 = 6_000;
/// The same for a call with checks, so that those meet trouble too.
const LATER_TROUBLE_MS: u64 = 12_000;
/// Within this time after the faults, every call has ended or is held, ms. A worker's backoff takes up to a third of it.
const SETTLE_MS: u64 = 180_000;

/// What the tasks of this workload share.
pub struct Functions {
    shop: Shop,
    shelf: Rc<Shelf>,
    cases: RefCell<Vec<Rc<Case>>>,
    statement: Statement,
}

/// A call, and the circumstances that were drawn for it.
struct Case {
    /// Its place among the cases, which is also the function's argument.
    argument: usize,
    call: RefCell<Call>,
    started_at: u64,
    span: Cell<Span>,
    /// The providers fail every step from this number on, while the call is in trouble.
    outage_from: u32,
    /// While it is in trouble, attempts may run the other version of the handler, and read another value.
    changes: bool,
    /// What they run otherwise.
    variant: Variant,
    has_context: bool,
    /// Set if it uses checks and waits.
    later: Option<Later>,
    /// The log position at which the store first said that it waits.
    waited_at: Cell<Option<u64>>,
    /// How many callers are sending it.
    callers: Cell<u32>,
    /// Once it is held, the operator leaves it so.
    is_neglected: bool,
    was_stopped: Cell<bool>,
    was_continued: Cell<bool>,
    /// The keys of the steps that the last attempt after its result has claimed.
    reached_after_result: RefCell<Option<Vec<Value>>>,
    /// How many losses there had been when the operator saw that it has ended.
    ended_after: Cell<Option<u64>>,
}

impl Functions {
    pub fn new(shop: Shop, shelf: Rc<Shelf>, log: Log) -> Self {
        shop.rng.replace(shop.setting.options.rng("functions"));
        shop.stays_open.set(shop.setting.options.functions > 0);
        Self { shop, shelf, cases: RefCell::default(), statement: Statement::new(log) }
    }

    pub fn calls(&self) -> Vec<Call> {
        self.cases.borrow().iter().map(|case| case.call.borrow().clone()).collect()
    }

    pub fn is_running(&self) -> bool {
        self.shop.stays_open.get()
    }

    /// Sets the policy that every backup must hold.
    pub async fn prepare(&self) {
        if let Some(replay_s) = self.shop.setting.options.lasting_replay_s() {
            // Outcomes are read again after that time.
            let policy = json!({"replay_s": replay_s});
            self.shop.insist("policy/set", json!({"tenant": TENANT, "policy": policy})).await;
            let policy = json!({"replay_s": SHORT_WINDOW_S, "evidence_s": SHORT_WINDOW_S});
            self.shop.set_policy(Some(SHORT_LIVED.name), policy).await;
        }
        let policy = json!({"effect_ms_max": STEP.effect_ms_max, "attempts_max": STEP_ATTEMPTS_MAX});
        self.shop.set_policy(Some(STEP.name), policy).await;
    }

    /// Returns when every call is settled, or the time for that is up.
    pub async fn run(self: Rc<Self>) {
        let shop = &self.shop;
        spawn_local(Rc::clone(&self).place_calls());
        spawn_local(Rc::clone(&self).work());
        let mut deadline = u64::MAX;
        while shop.now() < deadline {
            pause(shop.draw(1_000..3_000)).await;
            let is_healed = !(shop.setting.is_faulty)();
            if is_healed {
                deadline = deadline.min(shop.now() + SETTLE_MS);
            }
            on_call::trust_receipts(&self).await;
            self.statement.consider(&self).await;
            let cases = self.cases.borrow().clone();
            join_all(cases.iter().map(|case| on_call::attend(&self, case))).await;
            if is_healed
                && cases.len() == self.cases.borrow().len()
                && cases.iter().all(|case| case.call.borrow().unsettled.is_none())
            {
                break;
            }
        }
        shop.stays_open.set(false);
    }

    /// Starts the calls early enough that most are over when the faults end.
    async fn place_calls(self: Rc<Self>) {
        let (shop, options) = (&self.shop, &self.shop.setting.options);
        for _ in 0..options.functions {
            pause(shop.draw(0..1 + options.duration_ms * 5 / 4 / u64::from(options.functions))).await;
            if !(shop.setting.is_faulty)() {
                return;
            }
            spawn_local(Rc::clone(&self).call(self.add_case(false)));
        }
    }

    /// The call that a link stands for.
    fn inner(&self, outer: &Case, link: Step) -> Rc<Case> {
        let place = *outer.call.borrow_mut().inner.entry(link).or_insert_with(|| self.add_case(true).argument);
        Rc::clone(&self.cases.borrow()[place])
    }

    fn add_case(&self, is_inner: bool) -> Rc<Case> {
        let (shop, argument) = (&self.shop, self.cases.borrow().len());
        let has_restores = self.has_restores();
        let is_careless = !is_inner && shop.one_in(3);
        // A restore or a `continue` makes the store forget an error. Only an SDK ends the attempt then.
        let catches_errors = if is_careless { !has_restores } else { shop.one_in(3) };
        let has_links = !is_careless && !is_inner && !has_restores && shop.one_in(2);
        let handler = handlers::generate(&mut shop.rng.borrow_mut(), self.may_trust_receipts(), has_links);
        let operation = if is_inner { self.inner_operation() } else { FUNCTION };
        // Without a user, `result` refuses a key that can be guessed.
        let name = operation.record(format!("call-{argument}-{}", &super::users::hash(&argument.to_string())[..32]));
        let losses_before = self.shelf.backups_left.borrow().len();
        let began_in_quarantine = losses_before > 0 && !self.shelf.is_sure.get();
        let case = Rc::new(Case {
            argument,
            call: RefCell::new(Call { name, handler, is_careless, catches_errors, ..Call::default() }),
            started_at: shop.now(),
            span: Cell::new(Span { losses_before, began_in_quarantine, finished_at: None }),
            outage_from: if shop.one_in(4) { shop.choose(&[1, 1, 2, 3]) } else { u32::MAX },
            changes: shop.one_in(2),
            variant: self.draw_variant(),
            has_context: !is_careless && shop.one_in(2),
            later: (shop.setting.options.later && !is_careless && shop.one_in(2)).then(|| Later::draw(shop, is_inner)),
            waited_at: Cell::default(),
            callers: Cell::default(),
            is_neglected: (is_careless && catches_errors) || (!is_inner && shop.one_in(8)),
            was_stopped: Cell::default(),
            was_continued: Cell::default(),
            reached_after_result: RefCell::default(),
            ended_after: Cell::default(),
        });
        self.cases.borrow_mut().push(Rc::clone(&case));
        case
    }

    fn inner_operation(&self) -> Operation {
        if self.shop.setting.options.idle_hours > 0 { SHORT_LIVED } else { FUNCTION }
    }

    /// Whether the operator may state that receipts are complete, which includes that all of a call's paths begin alike.
    fn may_trust_receipts(&self) -> bool {
        let options = &self.shop.setting.options;
        options.has(FaultKind::Restore) && (options.has(FaultKind::HandlerFailure) || options.seed.is_multiple_of(2))
    }

    fn has_restores(&self) -> bool {
        self.shop.setting.options.has(FaultKind::Restore)
    }

    fn draw_variant(&self) -> Variant {
        Variant { version: self.shop.choose(&[0, 1]), outside: self.shop.choose(&[0, 1]) }
    }

    /// The variant of a new attempt. In a call that changes, the first one runs the version that does not stay.
    fn variant_for(&self, case: &Case) -> Variant {
        let differs =
            case.changes && self.is_in_trouble(case) && (case.call.borrow().variants.is_empty() || self.shop.one_in(4));
        if differs { Variant { version: 1 - case.variant.version, ..self.draw_variant() } } else { case.variant }
    }

    fn is_in_trouble(&self, case: &Case) -> bool {
        let lasts_ms = if case.later.is_some() { LATER_TROUBLE_MS } else { TROUBLE_MS };
        (self.shop.setting.is_faulty)() && self.shop.now() < case.started_at + lasts_ms
    }

    /// Half of the callers never retry. The others also repeat their request after a restore.
    async fn call(self: Rc<Self>, case: Rc<Case>) {
        let (shop, losses) = (&self.shop, self.shelf.losses.get());
        let retries = shop.one_in(2);
        if shop.one_in(5) {
            spawn_local(on_call::stop(Rc::clone(&self), Rc::clone(&case)));
        }
        if !case.call.borrow().is_careless && shop.one_in(4) {
            // A double click.
            spawn_local(Rc::clone(&self).send(Rc::clone(&case), false));
        }
        if case.later.is_some() {
            spawn_local(later::poll(Rc::clone(&self), Rc::clone(&case)));
        }
        Rc::clone(&self).send(Rc::clone(&case), retries).await;
        while retries && (shop.setting.is_faulty)() {
            pause(1_000).await;
            if self.shelf.losses.get() != losses && !self.shelf.is_waiting.get() {
                self.send(case, retries).await;
                return;
            }
        }
    }

    async fn send(self: Rc<Self>, case: Rc<Case>, retries: bool) -> Reply {
        let mut reply = Reply::Pending;
        case.callers.update(|count| count + 1);
        for _ in 0..CLAIMS_MAX {
            // Each request has another default argument and another context. The fingerprint covers neither.
            let (mut claim, default) = (self.claim_of(&case), self.shop.draw(0..1_000));
            claim["kept_request"] = json!([case.argument, default]).to_string().into();
            claim["context"] = case.has_context.then(|| default.to_string()).into();
            if case.later.as_ref().is_some_and(|later| later.may_start && !self.shop.one_in(3)) {
                claim["start"] = true.into();
            }
            reply = Attempt::run(Rc::clone(&self), Rc::clone(&case), claim.clone()).await;
            if reply == Reply::Busy && claim["start"].is_null() && !case.call.borrow().is_careless {
                claim["keep"] = true.into();
                reply = Attempt::run(Rc::clone(&self), Rc::clone(&case), claim).await;
            }
            if matches!(reply, Reply::Done(_)) || !retries || !(self.shop.setting.is_faulty)() {
                break;
            }
            pause(self.shop.choose(&[50, 600, 2_500])).await;
        }
        case.callers.update(|count| count - 1);
        reply
    }

    /// Takes what is due, or waits for it at the store. Sometimes a second worker has got the same call, and claims it a little later.
    /// Some workers can neither restore a context nor let a step wait, and must not be granted a call that needs that.
    async fn work(self: Rc<Self>) {
        let shop = &self.shop;
        while self.is_running() {
            let wait_ms = if shop.one_in(3) { 900 } else { 0 };
            pause(1_000 - wait_ms).await;
            let supports = &SUPPORTS[..if shop.one_in(4) { 1 } else { SUPPORTS.len() }];
            let operations = BTreeSet::from([FUNCTION.name, self.inner_operation().name]);
            let ask = json!({"tenant": TENANT, "operations": operations, "limit": 32, "supports": supports, "wait_ms": wait_ms});
            let due = shop.post("due", ask).await.unwrap_or_default();
            for record in due["records"].as_array().into_iter().flatten() {
                let [argument, _]: [usize; 2] =
                    serde_json::from_str(&text(&record["kept_request"])).expect("two numbers");
                let case = Rc::clone(&self.cases.borrow()[argument]);
                let has_waited =
                    !self.has_restores() && case.waited_at.get().is_some_and(|at| at <= number(&due["index"]));
                if supports != SUPPORTS && (case.has_context || has_waited) {
                    // R80: such a worker gets the call only so that its claim lists it for a person.
                    assert!(
                        record["held"] != "unsupported",
                        "R80: a listed call is due for a worker that can't run it"
                    );
                    let mut claim = self.claim_of(&case);
                    (claim["resumes"], claim["supports"]) = (true.into(), supports.into());
                    let answer = shop.post("claim", claim).await.unwrap_or_default();
                    assert!(answer["answer"] != "new", "R52: a call is granted to a worker that can't run it");
                    continue;
                }
                assert_eq!(record["record"]["key"], case.call.borrow().name.key, "R48: a call has another's arguments");
                for delay_ms in [0].into_iter().chain(shop.one_in(6).then(|| shop.draw(0..1_500))) {
                    let (functions, case, mut claim) = (Rc::clone(&self), Rc::clone(&case), self.claim_of(&case));
                    (claim["resumes"], claim["fingerprints"]) = (true.into(), record["fingerprints"].clone());
                    if delay_ms > 0 && case.has_context && shop.one_in(2) {
                        claim["supports"] = Value::Null;
                    }
                    spawn_local(async move {
                        pause(delay_ms).await;
                        Attempt::run(functions, case, claim).await
                    });
                }
            }
        }
    }

    fn claim_of(&self, case: &Case) -> Value {
        let call = case.call.borrow();
        json!({
            "record": id(&call.name),
            "fingerprints": fingerprints(case.argument as u64, NEW_SCHEME),
            "attempt_id": self.shop.attempt_id(),
            "lease_ms": FUNCTION.lease_ms,
            "steps": true,
            "durable": true,
            "supports": (!call.is_careless).then_some(SUPPORTS),
        })
    }
}

impl Case {
    /// Books that the store has said in this answer that it keeps the call.
    fn note_promise(&self, answer: &Value) {
        self.call.borrow_mut().promises.push(number(&answer["index"]));
    }

    /// Books an outcome that this answer of the store has confirmed or shown.
    fn note_answer(&self, answer: &Value, outcome: &Value) {
        self.call.borrow_mut().answers.push((number(&answer["index"]), decode(outcome)));
    }
}

/// None for an error, which is not recorded.
fn encode(outcome: Outcome) -> Option<Value> {
    Some(match outcome {
        Outcome::Value(value) => json!({"status": 200, "headers": {"value": value.to_string()}}),
        Outcome::Declined(data) => {
            json!({"status": 422, "headers": {"value": data.to_string(), "semel-declined": "true"}})
        }
        Outcome::Failed => return None,
    })
}

fn decode(outcome: &Value) -> Outcome {
    let value = number(&outcome["headers"]["value"]);
    if outcome["headers"]["semel-declined"].is_null() { Outcome::Value(value) } else { Outcome::Declined(value) }
}
