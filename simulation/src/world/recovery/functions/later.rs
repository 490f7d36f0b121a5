//! Outcomes that arrive later: a provider's look-up for checks, payments that a webhook confirms, and callers who poll.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use semel_client::protocol::Finding;
use serde_json::{Value, json};
use tokio::task::spawn_local;

use super::{Case, Functions, attempt::Attempt, step::Reached};
use crate::{
    calls::Check,
    handlers::{Kind, Outcome, Step},
    orders::{CLOCK_SLACK_MS, TENANT},
    world::recovery::{Shop, id, pause},
};

/// What a check declares, ms. It is longer than a step's lease and `effect_ms_max` together.
pub const SETTLES_AFTER_MS: u64 = 8_000;
/// A wait that outlasts the run, so that only a wake or an inner call can end it, ms.
pub const LONG_WAIT_MS: u64 = 7 * 24 * 3_600_000;
pub const SHORT_WAIT_MS: u64 = 2_500;
const POLLS_MAX: usize = 4;

/// The circumstances of a call that uses checks and waits.
pub struct Later {
    /// Its callers may leave it to a worker.
    pub may_start: bool,
    /// Its webhooks name a label. Otherwise they name its key.
    has_label: bool,
    /// How long it takes until a step's request has taken effect and the look-up shows that, ms.
    lags: RefCell<BTreeMap<Step, u64>>,
    payments: RefCell<BTreeMap<Step, Payment>>,
}

#[derive(Clone, Copy)]
struct Payment {
    ends_at: u64,
    /// Otherwise it is lost, and the step has to poll.
    has_webhook: bool,
}

impl Case {
    pub fn has_check(&self, step: Step) -> bool {
        self.later.is_some() && matches!(step.kind, Kind::Once | Kind::Resend) && !step.number.is_multiple_of(4)
    }

    /// Whether a step's provider forgets its key within the run, so that only the check can settle it afterwards.
    pub fn has_short_key_life(&self, step: Step) -> bool {
        self.has_check(step) && step.kind == Kind::Resend && !step.number.is_multiple_of(2)
    }

    /// Whether a step reads a payment that ends later.
    pub fn is_payment(&self, step: Step) -> bool {
        self.later.is_some() && step.kind == Kind::Retry && !step.number.is_multiple_of(3)
    }

    /// The value of the label `intent` by which a payment's webhooks find the call, if they use one. Each payment has its own.
    fn intent(&self, step: Step) -> Option<String> {
        self.later.as_ref()?.has_label.then(|| format!("intent-{}-{}-{}", self.argument, step.number, step.item))
    }

    /// Adds that label to a payment's claim. Some handlers have already given its name another value.
    pub fn add_labels(&self, step: Step, step_of: &mut Value) {
        let Some(intent) = self.intent(step).filter(|_| self.is_payment(step)) else { return };
        step_of["labels"] = json!({"intent": intent});
        if self.argument.is_multiple_of(2) {
            step_of["labels"]["intent"] = "sent".into();
            step_of["replaced_labels"] = json!([{"name": "intent", "value": intent}]);
        }
    }
}

impl Later {
    pub fn draw(shop: &Shop, is_inner: bool) -> Self {
        let (lags, payments) = Default::default();
        Self { may_start: !is_inner && shop.one_in(3), has_label: shop.one_in(2), lags, payments }
    }

    /// Runs a step's check, and leaves in the step what that has found. It never lies, but the look-up lags.
    pub async fn check(&self, attempt: &Attempt, step: &mut Reached, terms: Check) -> Finding {
        let (shop, id) = (&attempt.functions.shop, step.reach.step);
        attempt.case.call.borrow_mut().checks.push(terms);
        let lag_ms = *self
            .lags
            .borrow_mut()
            .entry(id)
            .or_insert_with(|| shop.choose(&[0, 3_000, SETTLES_AFTER_MS - CLOCK_SLACK_MS]));
        let shown = attempt.case.call.borrow().first_run(id).filter(|run| run.at + lag_ms <= shop.now());
        step.outcome = shown.map_or(Outcome::Failed, |run| run.outcome);
        pause(shop.choose(&[5, 80, 1_200])).await;
        attempt.risk_process(4).await;
        let finding = match step.outcome {
            _ if attempt.is_unlucky(4) => shop.choose(&[Finding::Later, Finding::Undecided]),
            Outcome::Value(_) => Finding::Found,
            Outcome::Declined(_) => Finding::Refused,
            Outcome::Failed => Finding::NotFound,
        };
        step.later_ms = (finding != Finding::Undecided).then_some(SHORT_WAIT_MS);
        finding
    }

    /// For how long a step asks to wait, unless its payment has ended.
    pub fn wait_ms(&self, attempt: &Attempt, step: Step) -> Option<u64> {
        let Attempt { functions, case, .. } = attempt;
        let shop = &functions.shop;
        let payment = *self.payments.borrow_mut().entry(step).or_insert_with(|| {
            // The shortest end while the attempt runs, even before it has stored its label.
            let (takes_ms, has_webhook) = (shop.choose(&[1, 100, 400, 2_000, 6_000]), !shop.one_in(4));
            if has_webhook {
                spawn_local(send_webhooks(Rc::clone(functions), Rc::clone(case), step, takes_ms));
            }
            Payment { ends_at: shop.now() + takes_ms, has_webhook }
        });
        (shop.now() < payment.ends_at).then_some(if payment.has_webhook { LONG_WAIT_MS } else { SHORT_WAIT_MS })
    }
}

/// Delivers a webhook until a cluster has taken the wake, even one that is then lost. Some also come too early, or twice.
async fn send_webhooks(functions: Rc<Functions>, case: Rc<Case>, step: Step, takes_ms: u64) {
    let shop = &functions.shop;
    let wake = match case.intent(step) {
        Some(intent) => json!({"tenant": TENANT, "labels": {"intent": intent}}),
        None => json!({"record": id(&case.call.borrow().name)}),
    };
    if shop.one_in(4) {
        shop.post("wake", wake.clone()).await;
    }
    pause(takes_ms).await;
    for _ in 0..shop.choose(&[1, 1, 1, 2]) {
        shop.insist("wake", wake.clone()).await;
    }
}

/// Asks for a call's result by its key, as its caller and as another user.
pub async fn poll(functions: Rc<Functions>, case: Rc<Case>) {
    let shop = &functions.shop;
    for _ in 0..POLLS_MAX {
        pause(shop.draw(0..4_000)).await;
        let mut ask = json!({"record": id(&case.call.borrow().name), "wait_ms": shop.choose(&[0, 500])});
        let own = shop.post("result", ask.clone()).await.unwrap_or_default();
        ask["record"]["principal"] = "stranger".into();
        let foreign = shop.post("result", ask).await;
        // In a quarantine, every unknown key gets this answer.
        let is_unknown =
            |answer: &Value| functions.has_restores() && answer["reason"] == "restored" && answer["held"].is_null();
        assert!(foreign.as_ref().is_none_or(is_unknown), "R39: a user sees another's call: {foreign:?}");
        let data = own["waiting"]["data"].as_str();
        assert!(data.is_none_or(|data| data == case.argument.to_string()), "R39: a wait has another call's data");
        if own["answer"] == "completed" {
            return case.note_answer(&own, &own["outcome"]);
        }
    }
}
