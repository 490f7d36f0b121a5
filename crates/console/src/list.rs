//! The two lists of requests: the queue of unfinished ones, and the search over every state.

use futures_util::future::join_all;
use maud::{Markup, html};
use semel_api::{
    auth::{Caller, Method, Scope},
    http::admin::Observed,
    service::{
        Calls,
        answer::Record,
        held::triage::{Action, WaitsFor},
    },
    settle::Held,
};
use semel_core::{
    id::{Tenant, Time},
    limits,
    refusal::Refusal,
    services::selects,
};
use semel_records::data::StateWord;

use super::{
    Console, bulk,
    form::Form,
    history,
    html::{hidden, key_link, operation, reason, relative, request_link, state, state_of, table},
    page::Page,
    queue,
    recovery::next_step,
    requests::{Queue, request_id},
    resolve::is_abandoned,
    search::{Results, STATES, Search, names_exactly},
    session::Session,
    steps::{glance, is_open},
    units,
};

/// The query parameters that the link to the next page keeps.
const FILTERS: [&str; 11] =
    ["tenant", "q", "state", "operation", "principal", "older_than_ms", "service", "reason", "label", "since", "until"];
const ROWS: usize = limits::CONSOLE_PAGE_ROWS as usize;
/// The choices of the age filter, in ms.
const AGES: [u64; 5] = [60_000, 600_000, 3_600_000, 86_400_000, 604_800_000];

/// Which list is shown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum View {
    Queue,
    Records,
}

impl<C: Calls, O: Observed> Console<C, O> {
    pub(super) async fn list(
        &self,
        view: View,
        session: &Session,
        form: &Form,
        page: &mut Page,
    ) -> Result<(), Refusal> {
        let caller = &*session.caller;
        caller.permit(Method::List)?;
        let tenant = Self::tenant(session, form)?;
        let (title, path, state) = match view {
            View::Queue => ("Queue", "/console/queue", "indeterminate"),
            View::Records => ("Requests", "/console/records", form.text("state")),
        };
        let skip = form.number::<usize>("skip")?.unwrap_or(0);
        let (results, counted) = if view == View::Queue && form.given("q").or(form.given("cursor")).is_none() {
            let queue = self.open_requests(session, form).await?;
            let ids = queue.requests.iter().skip(skip).take(ROWS).map(|(id, _)| id).collect();
            (Results { records: self.read_all(caller, ids).await?, ..Results::default() }, Some(queue))
        } else {
            (self.search(session, form, state).await?, None)
        };
        let exact: Vec<_> = results.records.iter().filter(|one| names_exactly(form.text("q"), one)).collect();
        if let ([only], Some(_)) = (&exact[..], form.given("open").and(form.given("q"))) {
            *page = Page::new(session, "/console/record", form);
            return self.request(session, form, &only.id, page).await;
        }
        let details: Vec<_> = results.records.iter().map(|record| self.details(caller, record)).collect();
        let details = join_all(details).await;

        page.heading(title);
        page.push(super::nodes::quarantine(&self.node.status().await));
        if view == View::Queue {
            page.push(introduction(caller, form, tenant.as_ref().map_or(0, |of| self.guessable_claims(caller, of))));
        }
        page.push(filters(view, form, (*caller.scope() == Scope::Open).then(|| self.node.tenants())));
        if let Some(queue) = counted.as_ref().filter(|queue| !queue.requests.is_empty() || !queue.is_whole) {
            page.push(selected(caller, form, queue));
        }
        if results.records.is_empty() && results.free.is_empty() {
            page.push(html! { p.card.empty { (no_results(view, form, &results)) } });
        } else {
            page.push(rows(session, form, &results, details, self.node.time()));
        }
        if let Some(cursor) = &results.cursor {
            let is_full = results.records.len() >= ROWS || form.given("q").is_none();
            let text = if is_full { "Next page" } else { "Search the remaining records" };
            page.push(html! { p { a rel="next" href=(form.link(path, &FILTERS, &[("cursor", cursor)])) { (text) } } });
        }
        let shown = skip.saturating_add(ROWS);
        if counted.is_some_and(|queue| shown < queue.requests.len()) {
            let next = form.link(path, &FILTERS, &[("skip", &shown.to_string())]);
            page.push(html! { p { a rel="next" href=(next) { "Next page" } } });
        }
        Ok(())
    }

    fn guessable_claims(&self, caller: &Caller, tenant: &Tenant) -> u64 {
        self.guessable_keys(caller, tenant).iter().map(|(_, count)| count).sum()
    }

    /// The requests that match, themselves or through a step.
    async fn search(&self, session: &Session, form: &Form, state: &str) -> Result<Results, Refusal> {
        let (search, selection) = (Search::parse(form, Self::tenant(session, form)?, state)?, queue::selection(form)?);
        let services = Self::held_request(session, form)?.services;
        let mut results = search.run(&*self.calls, &session.caller, self.node.time()).await?;
        results.records.retain(|record| {
            selection.includes(&Held::from(record)) && selects(&services, record.recovery.service.as_deref())
        });
        let ids = results.records.iter().map(request_id).collect();
        let mut records = self.read_all(&session.caller, ids).await?;
        // A finished step doesn't make its request a finished one.
        records.retain(|request| !matches!(state, "completed" | "expired") || request.state.as_str() == state);
        Ok(Results { records, ..results })
    }

    /// The last column of a row. It is about the step that holds the request, if there is one.
    async fn details(&self, caller: &Caller, request: &Record) -> Markup {
        let mut steps = request.recovery.steps.iter().map(|step| &step.record);
        let held = steps.find(|step| step.recovery.triage.needs_person());
        let (record, mut answer) = (held.unwrap_or(request), None);
        // An `unknown` verdict sets `check_again_at`, except on an abandoned record.
        if record.check_again_at.is_some() || is_abandoned(record) {
            answer = match self.events_of(caller, &record.id).await {
                Ok(events) => history::last_answer(&events, self.node.time()),
                Err(error) => Some(html! { "could not be loaded (" (error.code.as_str()) ")" }),
            };
        }
        let next = next_step(request, self.node.time())
            .filter(|_| held.is_none() || request.recovery.held.is_some_and(|why| why != "step"));
        let blocked = if request.state == StateWord::Indeterminate { self.seen.blocked_of(&request.id) } else { 0 };
        html! {
            div.prose {
                (glance(&request.recovery.steps))
                @if let Some(reason) = reason(record) { div { @if held.is_some() { (record.id.operation.as_str()) ": " } (reason) } }
                @if let Some(step) = next { div { span.hint { "Next: " } (step) } }
                @if let Some(service) = &record.recovery.service { div.hint { "Service: " (service) } }
                @if record.attempt > u32::from(request.recovery.has_steps) { div.hint { "Attempts: " (record.attempt) } }
                @if let Some(answer) = answer { div { span.hint { "Last answer: " } (answer) } }
                @if let Some(point) = &record.checkpoint { div.hint { "Last checkpoint: " (point.name.as_str()) } }
                @if blocked > 0 { div.hint { "Blocked retries: " (units::count(blocked)) } }
                @if let Some(hold) = &record.investigation { div.hint { "Reserved by " (hold.actor) } }
                @if let Some(waiting) = self.pending.of(&record.id, record.version) {
                    div { "A verdict by " (waiting.by) " needs confirmation" }
                }
            }
        }
    }
}

fn introduction(caller: &Caller, form: &Form, guessable: u64) -> Markup {
    html! {
        p.hint {
            "Requests that were interrupted, oldest first, and then those that wait for an outcome."
        }
        @if guessable > 0 {
            p.notice {
                "Claims with guessable keys since this node started: " strong { (units::count(guessable)) } ". "
                @if caller.permit(Method::Audit).is_ok() {
                    a href=(form.link("/console/events", &["tenant"], &[])) { "Show by operation" }
                }
            }
        }
    }
}

/// How many requests pass the filters, and what can be done with all of them.
fn selected(caller: &Caller, form: &Form, queue: &Queue) -> Markup {
    html! {
        div.card.headline {
            (super::overview::counts(form, &FILTERS, queue))
            a.button.quiet href=(form.link("/console/export", &FILTERS, &[])) { "Export as CSV" }
            @if caller.permit(Method::Resolve).is_ok() {
                a.button href=(form.link("/console/settle", &queue::FILTERS, &[])) { "Settle from a file" }
            }
        }
    }
}

/// The filter form. `tenants` is given if the user may choose the tenant.
fn filters(view: View, form: &Form, tenants: Option<Vec<String>>) -> Markup {
    let option = |field: &str, value: &str, text: String| {
        html! { option value=(value) selected[form.text(field) == value] { (text) } }
    };
    html! {
        form.filter role="search" {
            label.wide { "Key or label" input type="search" name="q" value=(form.text("q")) data-search; }
            @if view == View::Records {
                label {
                    "State"
                    select name="state" {
                        option value="" { "any" }
                        @for state in STATES { (option("state", state, state.replace('_', " "))) }
                    }
                }
            }
            label { "Operation" input name="operation" value=(form.text("operation")) placeholder="any"; }
            label { "Principal" input name="principal" value=(form.text("principal")) placeholder="any"; }
            @if view == View::Records || form.given("older_than_ms").is_some() {
                label {
                    "Older than"
                    select name="older_than_ms" {
                        option value="" { "any age" }
                        @for ms in AGES { (option("older_than_ms", &ms.to_string(), units::duration(ms))) }
                    }
                }
            }
            @if let Some(tenants) = tenants {
                label { "Tenant" input name="tenant" value=(form.text("tenant")) placeholder="default" list="tenants"; }
                datalist id="tenants" { @for name in tenants { option value=(name) {} } }
            }
            button { "Search" }
            @if view == View::Queue {
                details.more open[["service", "reason", "label", "since", "until"].iter().any(|name| form.given(name).is_some())] {
                    summary { "More filters" }
                    div.filter { (queue::filter_fields(form)) }
                }
            }
        }
    }
}

fn no_results(view: View, form: &Form, results: &Results) -> &'static str {
    match view {
        _ if results.cursor.is_some() => "No match so far. Not all records have been searched yet.",
        _ if form.given("cursor").is_some() => "No more records match.",
        View::Queue => "No request is waiting.",
        View::Records => "No records found. Check the filters. A record is deleted when its evidence window ends.",
    }
}

fn rows(session: &Session, form: &Form, results: &Results, details: Vec<Markup>, now: Time) -> Markup {
    // Each step needs a result of its own, so only requests without steps share a verdict.
    let can_resolve = |record: &Record| {
        record.recovery.triage.offers(Action::Completed)
            && !record.recovery.has_steps
            && session.caller.permit(Method::Resolve).is_ok()
    };
    let (mut held, mut awaiting, mut finishing, mut finished) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for id in &results.free {
        let text = html! { "No effect. The key can be claimed again." };
        finished.push([html! {}, key_link(id), operation(&id.operation), state(StateWord::Absent), html! {}, text]);
    }
    for (row, (record, details)) in results.records.iter().zip(details).enumerate() {
        let part = match &record.recovery.triage {
            triage if triage.needs_person() => &mut held,
            triage if triage.waits_for == Some(WaitsFor::Retry) => &mut awaiting,
            triage if triage.waits_for.is_some() || is_open(record) => &mut finishing,
            _ => &mut finished,
        };
        let checkbox = html! { @if can_resolve(record) { (bulk::checkbox(row, record)) } };
        let (name, since) = (operation(&record.id.operation), relative(record.since, now));
        part.push([checkbox, request_link(record), name, state_of(record), since, details]);
    }
    let parts = [
        ("held", "Needs a person", held),
        ("awaiting", "Awaits a retry", awaiting),
        ("finishing", "Finishing by itself", finishing),
        ("finished", "Finished", finished),
    ];
    html! {
        form.records method="post" action="/console/review" {
            (hidden("csrf", &session.csrf))
            (hidden("tenant", form.text("tenant")))
            @for (id, title, rows) in parts {
                @if !rows.is_empty() {
                    section id=(id) { h2 { (title) } (table(["", "Request", "Operation", "State", "Since", "Details"], rows)) }
                }
            }
            @if results.records.iter().any(can_resolve) {
                div.actions {
                    label hidden { input type="checkbox" data-select-all; " Select all on this page" }
                    button { "Resolve selected…" }
                }
            }
        }
    }
}
