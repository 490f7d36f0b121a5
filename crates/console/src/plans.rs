//! The plans of dry runs: kept in this node's memory, shown, and applied in the background.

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
    id::{Operation, RecordId, Tenant, Uuid},
    limits,
    refusal::{Code, Refusal},
};
use semel_runtime::{entropy, task::spawn};
use tokio::time::Instant;

use super::{
    Answer, Console,
    content::HIDDEN,
    form::Form,
    html::{hidden, operation, prose, table, titled_link},
    page::{Page, error},
    resolve::{planned, statement},
    session::Session,
    to, units,
};

/// Plans on a node, and of one tenant.
const PLANS_MAX: [usize; 2] = [16, 4];
/// How long a plan is kept after it was made or last applied.
const KEPT: Duration = Duration::from_secs(limits::CONSOLE_PENDING_S);
/// Verdicts in flight. They share the log's syncs.
pub(super) const CALLS_MAX: usize = 128;
/// Records that a list shows on one page.
const SHOWN_MAX: usize = 200;

struct Kept {
    id: String,
    tenant: Tenant,
    by: String,
    title: String,
    plan: Plan,
    /// The same for every attempt at an entry, so that resuming changes nothing twice.
    request_ids: Vec<Uuid>,
    progress: Mutex<Progress>,
}

#[derive(Clone)]
struct Progress {
    used: Instant,
    is_running: bool,
    /// The verdicts before this one have their answer. Those on lost requests come last.
    done: usize,
    refused: usize,
    /// Each with its key and operation.
    first_refusals: Vec<([Html; 2], Refusal)>,
    /// Why it ended early.
    stopped: Option<Refusal>,
}

/// Oldest first.
#[derive(Default)]
pub(super) struct Plans(Mutex<Vec<Arc<Kept>>>);

impl Plans {
    fn current(&self) -> parking_lot::MutexGuard<'_, Vec<Arc<Kept>>> {
        let mut all = self.0.lock();
        all.retain(|kept| {
            let progress = kept.progress.lock();
            progress.is_running || progress.used.elapsed() < KEPT
        });
        all
    }

    /// A tenant's new plan displaces only its own oldest.
    fn add(&self, new: Kept) -> Result<(), Refusal> {
        let mut all = self.current();
        let own = all.iter().filter(|kept| kept.tenant == new.tenant).count();
        if all.len() >= PLANS_MAX[0] || own >= PLANS_MAX[1] {
            let oldest = all.iter().position(|kept| kept.tenant == new.tenant && !kept.progress.lock().is_running);
            let full =
                || Refusal::new(Code::RateLimited, "this node keeps too many plans; use another node or the CLI");
            all.remove(oldest.ok_or_else(full)?);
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

    /// The key and operation of a verdict.
    fn cells(&self, at: usize) -> [Html; 2] {
        match self.plan.entries.get(at) {
            Some(entry) => [link(&self.plan, &entry.id), operation(&entry.id.operation)],
            None => lost_cells(&self.plan.lost[at - self.plan.entries.len()]),
        }
    }

    fn address(&self) -> String {
        Form::default().link("/console/plan", &[], &[("tenant", self.tenant.as_str()), ("id", &self.id)])
    }
}

impl<C: Calls, O: Observed> Console<C, O> {
    /// Returns the address of the plan's page.
    pub(super) fn keep_plan(&self, session: &Session, form: &Form, plan: Plan) -> Result<String, Refusal> {
        let progress = Progress {
            used: Instant::now(),
            is_running: false,
            done: 0,
            refused: 0,
            first_refusals: Vec::new(),
            stopped: None,
        };
        let kept = Kept {
            id: entropy::uuid().hyphenated(),
            tenant: session.caller.tenant(Self::tenant(session, form)?.as_ref())?,
            by: session.caller.actor(None).to_owned(),
            title: format!("{}: {}", form.file().map_or("", |(name, _)| name), form.text("evidence").trim()),
            request_ids: (0..plan.verdicts()).map(|_| entropy::uuid()).collect(),
            plan,
            progress: Mutex::new(progress),
        };
        let address = kept.address();
        self.plans.add(kept).map(|()| address)
    }

    fn find_plan(&self, session: &Session, form: &Form) -> Result<Arc<Kept>, Refusal> {
        let all = self.plans.current();
        let found = all.iter().find(|kept| kept.id == form.text("id") && kept.is_for(&session.caller));
        let detail =
            "this node has no such plan; it keeps one for an hour, and not across a restart. Repeat the dry run";
        found.cloned().ok_or_else(|| Refusal::new(Code::NotFound, detail))
    }

    /// The tenant's recent plans, which an operator can confirm or resume.
    pub(super) fn plan_list(&self, session: &Session, form: &Form) -> Result<Html, Refusal> {
        let tenant = Self::tenant(session, form)?;
        let all = self.plans.current();
        let own = all.iter().rev().filter(|kept| Some(&kept.tenant) == tenant.as_ref() && kept.is_for(&session.caller));
        let row = |kept: &Arc<Kept>| {
            let progress = kept.progress.lock();
            [
                html! { div.prose { a href=(kept.address()) { (kept.title) } } },
                prose(&kept.by),
                html! { (count(progress.done - progress.refused)) " of " (count(kept.plan.verdicts())) },
            ]
        };
        let rows: Vec<_> = own.map(row).collect();
        Ok(html! { @if !rows.is_empty() { (table(["Recent plan", "Made by", "Applied"], rows)) } })
    }

    pub(super) fn show_plan(&self, session: &Session, form: &Form, page: &mut Page) -> Result<(), Refusal> {
        let kept = self.find_plan(session, form)?;
        let (progress, total) = (kept.progress.lock().clone(), kept.plan.verdicts());
        let has_begun = progress.is_running || progress.done > 0 || progress.stopped.is_some();
        page.heading(if has_begun { "Settling from a file" } else { "Dry run" });
        page.push(html! { p.hint.prose { (kept.title) " (" (kept.by) ")" } });
        if progress.is_running {
            page.refresh(1);
        }
        if has_begun {
            page.push(report(&progress, total));
        }
        let shows_contents = kept.shows_contents(&session.caller);
        page.push(summary(&kept.plan, shows_contents));
        let [completed, no_effect, _] = kept.plan.totals().map(count);
        page.push(html! {
            form.inline method="post" action="/console/plan" {
                (hidden("csrf", &session.csrf))
                (hidden("id", &kept.id))
                @if total == 0 {
                    span.notice { "There is nothing to apply." }
                } @else if progress.is_running || progress.done == total {
                } @else if self.two_person && session.caller.actor(None) == kept.by {
                    span.notice { "A second person must apply this plan. They find it under Settle, on this node, for an hour." }
                } @else if has_begun {
                    button { "Resume" }
                } @else {
                    button {
                        "Apply: complete " (completed) " and free " (no_effect)
                        @if !kept.plan.lost.is_empty() { ", and record " (count(kept.plan.lost.len())) " lost" }
                    }
                }
                a href=(form.link("/console/queue", &["tenant"], &[])) { "Back to the queue" }
            }
        });
        page.push(details(&kept.plan, shows_contents, form, form.number("skip")?.unwrap_or(0)));
        Ok(())
    }

    /// Starts or resumes a plan.
    pub(super) fn apply_plan(self: &Arc<Self>, session: &Session, form: &Form) -> Answer {
        let kept = self.find_plan(session, form)?;
        if self.two_person && session.caller.actor(None) == kept.by {
            return Err(Refusal::new(Code::WrongState, "you cannot apply your own plan; ask a second person"));
        }
        let mut progress = kept.progress.lock();
        if !std::mem::replace(&mut progress.is_running, true) {
            progress.stopped = None;
            let (this, kept, caller) = (Arc::clone(self), Arc::clone(&kept), Arc::clone(&session.caller));
            // It ends with the plan, or at the first call that the node can't serve.
            spawn(async move {
                let stopped = this.run_plan(&kept, &caller).await.err();
                let mut progress = kept.progress.lock();
                (progress.is_running, progress.stopped, progress.used) = (false, stopped, Instant::now());
            });
        }
        Ok(to(&kept.address()))
    }

    async fn run_plan(&self, kept: &Kept, caller: &Caller) -> Result<(), Refusal> {
        let (first, total) = (kept.progress.lock().done, kept.plan.verdicts());
        for start in (first..total).step_by(CALLS_MAX) {
            let (caller, chunk) = (self.auth.judge_again(caller)?, start..total.min(start + CALLS_MAX));
            let calls: Vec<_> = chunk.clone().map(|at| self.apply_verdict(kept, &caller, at)).collect();
            let results = join_all(calls).await;
            let mut progress = kept.progress.lock();
            for (at, result) in chunk.zip(results) {
                if let Err(refusal) = result {
                    if !is_final(&refusal) {
                        return Err(refusal);
                    }
                    progress.refused += 1;
                    if progress.first_refusals.len() < SHOWN_MAX {
                        progress.first_refusals.push((kept.cells(at), refusal));
                    }
                }
                progress.done += 1;
            }
        }
        Ok(())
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

fn lost_cells(lost: &Lost) -> [Html; 2] {
    [prose(lost.key.as_str()), operation(&lost.operation)]
}

fn count(number: usize) -> String {
    units::count(number as u64)
}

fn report(progress: &Progress, total: usize) -> Html {
    let refusals = progress
        .first_refusals
        .iter()
        .map(|([key, operation], refusal)| [key.clone(), operation.clone(), error(refusal)]);
    html! {
        div.card.refused[progress.refused > 0 || progress.stopped.is_some()] role="status" {
            strong {
                @if progress.is_running { "Running. " } @else if progress.done < total { "Stopped. " } @else { "Finished. " }
            }
            "Applied " (count(progress.done - progress.refused)) " of " (count(total)) " verdicts."
            @if progress.refused > 0 { " Refused, and not changed: " (count(progress.refused)) "." }
            @if let Some(refusal) = &progress.stopped { (error(refusal)) }
            progress value=(progress.done) max=(total) aria-hidden="true" {}
        }
        @if progress.refused > 0 { (table(["Key", "Operation", "Refused"], refusals)) }
    }
}

fn link(plan: &Plan, id: &RecordId) -> Html {
    titled_link(id, plan.title(id))
}

fn summary(plan: &Plan, shows_contents: bool) -> Html {
    let groups = plan.groups.iter().map(|(group, counts)| {
        let [completed, no_effect, held] = counts.map(|number| html! { (count(number)) });
        [prose(&group.to_string()), completed, no_effect, held]
    });
    let kinds =
        plan.kinds.iter().map(|(rows, kind, meaning)| [prose(kind), html! { (count(rows)) }, prose(meaning.text())]);
    let notes = if shows_contents { plan.notes() } else { plan.general_notes() };
    html! {
        @if plan.problem_count > 0 {
            div.card.refused role="alert" {
                strong { "No key is freed until these rows are corrected (" (count(plan.problem_count)) ")" }
                ul {
                    @for (line, problem) in &plan.problems {
                        li.prose { "Line " (line) ": " (if shows_contents { problem } else { HIDDEN }) }
                    }
                }
            }
        }
        @if let Some(warning) = &plan.warning { div.card.refused role="alert" { (warning) } }
        p id="rows" { "Rows: " strong { (count(plan.rows)) } ", of which " strong { (count(plan.unmatched)) } " match no held record." }
        @if plan.kinds.iter().next().is_some() { div id="kinds" { (table(["Kind of row", "Rows", "Meaning"], kinds)) } }
        @for note in notes { p { (note) } }
        div id="totals" { (table(["Operation", "Completed", "No effect", "Stay held"], groups)) }
    }
}

/// Every record of the plan, with what happens to it. Each list is shown from its row `skip` on.
fn details(plan: &Plan, shows_contents: bool, form: &Form, skip: usize) -> Html {
    let (completed, freed): (Vec<_>, Vec<_>) = plan.entries.iter().partition(|entry| entry.outcome.is_some());
    let end = skip.saturating_add(SHOWN_MAX);
    let longest = plan.left.values().map(Vec::len).chain([completed.len(), freed.len(), plan.lost.len()]).max();
    let heading = |text: &str, all: usize| {
        html! { h2 { (text) @if all > SHOWN_MAX { " (" (count(skip + 1)) " to " (count(end.min(all))) " of " (count(all)) ")" } } }
    };
    let replay = |entry: &&Entry| match entry.replay().filter(|_| shows_contents) {
        Some((status, body)) => [link(plan, &entry.id), html! { (status) }, html! { code.prose { (body) } }],
        None => [link(plan, &entry.id), html! {}, html! { span.hint { (HIDDEN) } }],
    };
    let named = |entry: &&Entry| [link(plan, &entry.id), operation(&entry.id.operation)];
    html! {
        @if plan.left.values().any(|records| records.len() > skip) { h2 { "Stay held" } }
        @for (why, records) in plan.left.iter().filter(|(_, records)| records.len() > skip) {
            details.card {
                summary { strong { (count(records.len())) } ": " (why.text()) }
                @for id in records.iter().take(end).skip(skip) { (link(plan, id)) }
            }
        }
        @if completed.len() > skip {
            (heading("Completed", completed.len()))
            div id="completed" { (table(["Key", "Status", "Result"], completed.iter().take(end).skip(skip).map(replay))) }
        }
        @if plan.lost.len() > skip {
            (heading("Lost requests", plan.lost.len()))
            (table(["Key", "Operation"], plan.lost.iter().take(end).skip(skip).map(lost_cells)))
        }
        @if freed.len() > skip {
            (heading("No effect", freed.len()))
            div id="freed" { (table(["Key", "Operation"], freed.iter().take(end).skip(skip).map(named))) }
        }
        @if longest > Some(end) {
            p { a rel="next" href=(form.link("/console/plan", &["tenant", "id"], &[("skip", &end.to_string())])) { "Next page" } }
        }
    }
}
