//! The plans of dry runs: kept in this node's memory, and applied in the background.

mod page;
mod progress;

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use maud::{Html, html};
use parking_lot::Mutex;
use semel_api::{
    auth::{Caller, Method},
    http::admin::Observed,
    service::{Calls, cancel::key_status::KeyRequest},
    settle::{Entry, Lost, Outcome, Plan, Recording},
};
use semel_core::{
    id::{Operation, Tenant, Time, Uuid},
    limits,
    refusal::{Code, Refusal},
};
use semel_runtime::{entropy, task::spawn};
use tokio::time::Instant;

use self::progress::{Progress, Stage};
use super::{
    Answer, Console,
    content::HIDDEN,
    form::Form,
    html::sentence,
    resolve::{planned, statement},
    session::Session,
    to,
};

/// Plans on a node, and of one tenant.
const PLANS_MAX: [usize; 2] = [16, 4];
/// How long a plan is kept after it was made or last applied.
const KEPT: Duration = Duration::from_secs(limits::CONSOLE_PENDING_S);
/// Verdicts in flight. They share the log's syncs.
pub(super) const CALLS_MAX: usize = 128;

/// An answer that a plan was made with, in words. Names are in backticks.
pub(super) struct Input {
    pub name: &'static str,
    pub text: String,
    /// Whether it shows what requests will replay.
    pub is_content: bool,
}

/// What a plan was made from.
pub(super) struct Origin {
    /// The id of the file, which may be gone.
    pub upload: String,
    pub answers: Arc<Form>,
    pub inputs: Vec<Input>,
}

struct Kept {
    id: String,
    tenant: Tenant,
    by: String,
    made_at: Time,
    origin: Origin,
    plan: Plan,
    /// The same for every attempt at an entry, so that resuming changes nothing twice.
    request_ids: Vec<Uuid>,
    used: Mutex<Instant>,
    progress: Mutex<Progress>,
}

/// Oldest first.
#[derive(Default)]
pub(super) struct Plans(Mutex<Vec<Arc<Kept>>>);

impl Plans {
    fn current(&self) -> parking_lot::MutexGuard<'_, Vec<Arc<Kept>>> {
        let mut all = self.0.lock();
        all.retain(|kept| matches!(kept.progress.lock().stage, Stage::Running) || kept.used.lock().elapsed() < KEPT);
        all
    }

    /// Those of a tenant that a caller may see.
    fn of(&self, tenant: &Tenant, caller: &Caller) -> Vec<Arc<Kept>> {
        self.current().iter().filter(|kept| kept.tenant == *tenant && kept.is_for(caller)).cloned().collect()
    }

    fn find(&self, id: &str, caller: &Caller) -> Option<Arc<Kept>> {
        self.current().iter().find(|kept| kept.id == id && kept.is_for(caller)).cloned()
    }

    /// A new plan displaces only one of its tenant that nobody is waiting for: one with nothing left to apply, or else
    /// an earlier dry run of its author, unless a second person has to apply that.
    fn add(&self, new: Kept, two_person: bool) -> Result<(), Refusal> {
        let mut all = self.current();
        let own = all.iter().filter(|kept| kept.tenant == new.tenant).count();
        if all.len() >= PLANS_MAX[0] || own >= PLANS_MAX[1] {
            let worth = |kept: &Kept| match kept.progress.lock().stage {
                _ if kept.tenant != new.tenant => None,
                Stage::Withdrawn { .. } => Some(0),
                Stage::Waiting if kept.plan.verdicts() == 0 => Some(0),
                Stage::Finished => Some(1),
                Stage::Waiting if kept.by == new.by && !two_person => Some(2),
                Stage::Waiting | Stage::Running | Stage::Interrupted(_) => None,
            };
            let least = all.iter().enumerate().filter_map(|(at, kept)| Some((worth(kept)?, at))).min();
            let detail = if own == 0 {
                "this node keeps too many plans; use another node or the CLI".to_owned()
            } else {
                format!(
                    "there is no room for another plan, and none of the {own} open ones is dropped to make it; have one \
                     applied or withdraw one under “Recent plans”, and repeat the dry run"
                )
            };
            all.remove(least.ok_or_else(|| Refusal::new(Code::RateLimited, detail))?.1);
        }
        all.push(Arc::new(new));
        Ok(())
    }
}

impl Kept {
    /// A plan shows keys, also those of its steps' requests, so only someone who could have made it sees it.
    fn is_for(&self, caller: &Caller) -> bool {
        let groups = self.plan.groups.keys().map(|group| &group.operation);
        let mut operations = groups.chain(self.plan.lost.iter().map(|lost| &lost.operation)).peekable();
        let mut requests = self.plan.groups.keys().map(|group| &group.step_of).filter(|name| !name.is_empty());
        caller.permit(Method::Resolve).is_ok()
            && caller.tenant(Some(&self.tenant)).is_ok()
            && (caller.allows_every_operation()
                || caller.actor(None) == self.by
                || operations.peek().is_some()
                    && operations.all(|operation| caller.allows(operation))
                    && requests.all(|name| Operation::parse(name).is_ok_and(|name| caller.allows(&name))))
    }

    /// Whether a caller sees the outcomes, and the values of the file that they are made of.
    fn shows_contents(&self, caller: &Caller) -> bool {
        caller.actor(None) == self.by || caller.permit(Method::GetOutcome).is_ok()
    }

    /// What people call it.
    fn name(&self) -> String {
        format!("Plan {}", &self.id[..6])
    }

    fn inputs(&self, session: &Session) -> impl Iterator<Item = (&'static str, Html)> {
        let shows_contents = self.shows_contents(&session.caller);
        self.origin.inputs.iter().map(move |input| {
            let is_shown = shows_contents || !input.is_content;
            (
                input.name,
                if is_shown {
                    sentence(&input.text)
                } else {
                    html! { span.hint { (HIDDEN) } }
                },
            )
        })
    }

    /// Does nothing to a plan that is running or has ended.
    fn withdraw(&self, caller: &Caller, at: Time) {
        let mut progress = self.progress.lock();
        if progress.is_open() {
            progress.stage = Stage::Withdrawn { by: caller.actor(None).to_owned(), at };
        }
    }

    fn address(&self) -> String {
        Form::default().link("/console/plan", &[], &[("tenant", self.tenant.as_str()), ("id", &self.id)])
    }
}

impl<C: Calls, O: Observed> Console<C, O> {
    /// Returns the address of the plan's page.
    pub(super) fn keep_plan(
        &self,
        session: &Session,
        form: &Form,
        plan: Plan,
        origin: Origin,
    ) -> Result<String, Refusal> {
        let kept = Kept {
            id: entropy::uuid().hyphenated(),
            tenant: session.caller.tenant(Self::tenant(session, form)?.as_ref())?,
            by: session.caller.actor(None).to_owned(),
            made_at: self.node.time(),
            origin,
            request_ids: (0..plan.verdicts()).map(|_| entropy::uuid()).collect(),
            used: Mutex::new(Instant::now()),
            progress: Mutex::new(Progress::new(plan.verdicts())),
            plan,
        };
        let corrected = form.given("withdraw").and_then(|_| self.waiting_plan(session, form.text("corrects")));
        if let Some(corrected) = corrected {
            corrected.withdraw(&session.caller, kept.made_at);
        }
        let address = kept.address();
        self.plans.add(kept, self.two_person).map(|()| address)
    }

    fn find_plan(&self, session: &Session, form: &Form) -> Result<Arc<Kept>, Refusal> {
        let detail = "this node has no such plan; it keeps one for an hour, and not across a restart. If the plan was \
                      being applied, some of its verdicts may be in effect. Upload the file again: that is safe, because \
                      a dry run plans only the requests that are still held";
        self.plans.find(form.text("id"), &session.caller).ok_or_else(|| Refusal::new(Code::NotFound, detail))
    }

    /// A plan that has verdicts, and that nobody has begun to apply.
    fn waiting_plan(&self, session: &Session, id: &str) -> Option<Arc<Kept>> {
        let is_waiting =
            |kept: &Arc<Kept>| matches!(kept.progress.lock().stage, Stage::Waiting) && kept.plan.verdicts() > 0;
        self.plans.find(id, &session.caller).filter(is_waiting)
    }

    pub(super) fn name_if_waiting(&self, session: &Session, id: &str) -> Option<String> {
        self.waiting_plan(session, id).map(|kept| kept.name())
    }

    /// The form from which the user has made this plan.
    pub(super) fn answers_of(&self, session: &Session, id: &str) -> Option<Arc<Form>> {
        let kept = self.plans.find(id, &session.caller).filter(|kept| kept.by == session.caller.actor(None))?;
        Some(Arc::clone(&kept.origin.answers))
    }

    /// Makes sure that nobody applies a plan, or the rest of an interrupted one.
    pub(super) fn withdraw_plan(&self, session: &Session, form: &Form) -> Answer {
        let kept = self.find_plan(session, form)?;
        kept.withdraw(&session.caller, self.node.time());
        if matches!(kept.progress.lock().stage, Stage::Running | Stage::Finished) {
            let detail = "it is too late to withdraw this plan, because somebody has applied it; reload its page";
            return Err(Refusal::new(Code::WrongState, detail));
        }
        Ok(to(&kept.address()))
    }

    /// Starts or resumes a plan.
    pub(super) fn apply_plan(self: &Arc<Self>, session: &Session, form: &Form) -> Answer {
        let kept = self.find_plan(session, form)?;
        if self.two_person && session.caller.actor(None) == kept.by {
            return Err(Refusal::new(Code::WrongState, "you cannot apply your own plan; ask a second person"));
        }
        let mut progress = kept.progress.lock();
        if let Stage::Withdrawn { by, .. } = &progress.stage {
            let detail = format!("{} has withdrawn this plan, so it can't be applied", session.people.name(by));
            return Err(Refusal::new(Code::WrongState, detail));
        }
        if progress.is_open() {
            progress.stage = Stage::Running;
            let (this, kept, caller) = (Arc::clone(self), Arc::clone(&kept), Arc::clone(&session.caller));
            // It ends with the plan, or at the first call that the node can't serve.
            spawn(async move {
                let stage = this.run_plan(&kept, &caller).await.map_or_else(Stage::Interrupted, |()| Stage::Finished);
                *kept.used.lock() = Instant::now();
                kept.progress.lock().stage = stage;
            });
        }
        Ok(to(&kept.address()))
    }

    async fn run_plan(&self, kept: &Kept, caller: &Caller) -> Result<(), Refusal> {
        let unanswered = kept.progress.lock().unanswered();
        for places in unanswered.chunks(CALLS_MAX) {
            let caller = self.auth.judge_again(caller)?;
            let calls = Vec::from_iter(places.iter().map(|at| self.send_verdict(kept, &caller, *at)));
            // Every answer counts, also one that comes after a failure.
            join_all(calls).await.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    async fn send_verdict(&self, kept: &Kept, caller: &Caller, at: usize) -> Result<(), Refusal> {
        let before = kept.progress.lock().send(at);
        let answer = self.apply_verdict(kept, caller, at).await;
        kept.progress.lock().take(at, before, answer)
    }

    async fn apply_verdict(&self, kept: &Kept, caller: &Caller, at: usize) -> Result<(), Refusal> {
        let by = caller.actor(None);
        let signed = |evidence: &str| match by == kept.by {
            true => statement(evidence.to_owned()),
            false => statement(format!("{evidence} (found by {}) (confirmed by {by})", kept.by)),
        };
        let entry = match kept.plan.entries.get(at) {
            Some(entry) => entry.clone(),
            None => {
                let lost = &kept.plan.lost[at - kept.plan.entries.len()];
                let request = KeyRequest { reason: Some(signed(&lost.evidence)?), ..key_request(&kept.tenant, lost) };
                let mut next = Recording::Ask;
                loop {
                    next = match next {
                        Recording::Ask => next.after(self.calls.key_status(caller, request.clone()).await?.into()),
                        Recording::Cancel => next.after(self.calls.cancel(caller, request.clone()).await?.into()),
                        Recording::Resolve(id, version) => {
                            let (outcome, evidence) = (Some(Outcome::default()), lost.evidence.clone());
                            break Entry { id, version, outcome, evidence };
                        }
                        Recording::Done => return Ok(()),
                        Recording::Refused(why) => return Err(Refusal::new(Code::WrongState, why)),
                    };
                }
            }
        };
        self.calls.resolve(caller, planned(&entry, signed(&entry.evidence)?, kept.request_ids[at])).await?;
        self.pending.end(&entry.id, entry.version);
        Ok(())
    }
}

/// Whether a refusal concerns one key, and would not repeat for every other.
pub(super) fn is_final(refusal: &Refusal) -> bool {
    !matches!(refusal.code.http(), 401 | 429 | 500..)
}

pub(super) fn key_request(tenant: &Tenant, lost: &Lost) -> KeyRequest {
    KeyRequest {
        tenant: Some(tenant.clone()),
        principal: Some(lost.principal.clone()),
        is_stored_principal: true,
        operations: vec![lost.operation.to_string()],
        key: lost.key.clone(),
        reason: None,
    }
}
