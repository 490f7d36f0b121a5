//! The two lists of records: the queue of indeterminate ones, and the search over every state.

use futures_util::future::join_all;
use maud::{Markup, html};
use semel_core::{
    id::{Tenant, Time},
    limits,
    records::data::StateWord,
    refusal::Refusal,
    services::selects,
};

use super::{
    Console, bulk,
    form::Form,
    history,
    html::{hidden, key_link, labels, operation, reason, relative, state, state_of, table},
    page::Page,
    queue,
    recovery::next_step,
    resolve::{is_abandoned, is_resolvable},
    search::{Results, STATES, Search},
    session::Session,
    units,
};
use crate::{
    auth::{Caller, Method, Scope},
    http::admin::Observed,
    service::{Calls, answer::Record, request::HistoryRequest},
    settle::Held,
};

/// The query parameters that the link to the next page keeps.
const FILTERS: [&str; 11] =
    ["tenant", "q", "state", "operation", "principal", "older_than_ms", "service", "reason", "label", "since", "until"];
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
            View::Queue => ("Reconciliation queue", "/console/queue", "indeterminate"),
            View::Records => ("Records", "/console/records", form.text("state")),
        };
        let (results, counted) = if view == View::Queue && form.given("q").or(form.given("cursor")).is_none() {
            let (results, count, is_whole) = self.queue_page_of(session, form).await?;
            (results, Some((count, is_whole)))
        } else {
            let (search, selection) = (Search::parse(form, tenant.clone(), state)?, queue::selection(form)?);
            let services = Self::held_request(session, form)?.services;
            let mut results = search.run(&*self.calls, caller, self.node.time()).await?;
            results.records.retain(|record| {
                selection.includes(&Held::from(record)) && selects(&services, record.recovery.service.as_deref())
            });
            (results, None)
        };
        let details: Vec<_> = results.records.iter().map(|record| self.details(caller, record)).collect();
        let details = join_all(details).await;

        page.heading(title);
        page.push(super::nodes::quarantine(&self.node.status().await));
        if view == View::Queue {
            page.push(introduction(caller, form, tenant.as_ref().map_or(0, |of| self.guessable_claims(caller, of))));
        }
        page.push(filters(view, form, (*caller.scope() == Scope::Open).then(|| self.node.tenants())));
        if let Some((count, is_whole)) = counted.filter(|(count, is_whole)| *count > 0 || !is_whole) {
            page.push(selected(caller, form, &queue::total(count, is_whole)));
        }
        if results.records.is_empty() && results.free.is_empty() {
            page.push(html! { p.card.empty { (no_results(view, form, &results)) } });
        } else {
            page.push(rows(session, form, &results, details, self.node.time()));
        }
        if let Some(cursor) = &results.cursor {
            let is_full = results.records.len() >= limits::CONSOLE_PAGE_ROWS as usize;
            let text = if is_full { "Next page" } else { "Search the remaining records" };
            page.push(html! { p { a rel="next" href=(form.link(path, &FILTERS, &[("cursor", cursor)])) { (text) } } });
        }
        let shown = form.number::<usize>("skip")?.unwrap_or(0).saturating_add(results.records.len());
        if counted.is_some_and(|(count, _)| shown < count) {
            let next = form.link(path, &FILTERS, &[("skip", &shown.to_string())]);
            page.push(html! { p { a rel="next" href=(next) { "Next page" } } });
        }
        Ok(())
    }

    fn guessable_claims(&self, caller: &Caller, tenant: &Tenant) -> u64 {
        self.guessable_keys(caller, tenant).iter().map(|(_, count)| count).sum()
    }

    /// The last column of a row.
    async fn details(&self, caller: &Caller, record: &Record) -> Markup {
        let mut answer = None;
        // An `unknown` verdict sets `check_again_at`, except on an abandoned record.
        if record.check_again_at.is_some() || is_abandoned(record) {
            let request =
                HistoryRequest { record: record.id.clone().into(), page_size: limits::PAGE_SIZE_MAX, cursor: None };
            answer = match self.calls.history(caller, request).await {
                Ok(found) => history::last_answer(&found.events, self.node.time()),
                Err(error) => Some(html! { "could not be loaded (" (error.code.as_str()) ")" }),
            };
        }
        let blocked = if record.state == StateWord::Indeterminate { self.seen.blocked_of(&record.id) } else { 0 };
        html! {
            div.prose {
                @if let Some(reason) = reason(record) { div { (reason) } }
                @if let Some(step) = next_step(record, self.node.time()) { div { span.hint { "Next: " } (step) } }
                @if let Some(service) = &record.recovery.service { div.hint { "Service: " (service) } }
                @if record.attempt > 0 { div.hint { "Attempts: " (record.attempt) } }
                @if let Some(answer) = answer { div { span.hint { "Last answer: " } (answer) } }
                @if let Some(point) = &record.checkpoint { div.hint { "Last checkpoint: " (point.name.as_str()) } }
                @if blocked > 0 { div.hint { "Blocked retries: " (units::count(blocked)) } }
                @if let Some(hold) = &record.investigation { div.hint { "Reserved by " (hold.actor) } }
                @if let Some(waiting) = self.pending.of(&record.id, record.version) {
                    div { "A verdict by " (waiting.by) " needs confirmation" }
                }
                (labels(record))
            }
        }
    }
}

fn introduction(caller: &Caller, form: &Form, guessable: u64) -> Markup {
    html! {
        p.hint {
            "Requests with an unknown outcome, oldest first. Each waits for a safe retry or to be resolved. "
            "See also "
            a href=(form.link("/console/records", &["tenant"], &[("state", "abandoned")])) { "abandoned records" } "."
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

/// How many held records pass the filters, and what can be done with all of them.
fn selected(caller: &Caller, form: &Form, total: &str) -> Markup {
    html! {
        div.card.headline {
            p { strong id="total" { (total) " held" } }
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
            @if view == View::Queue { (queue::filter_fields(form)) }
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
        }
    }
}

fn no_results(view: View, form: &Form, results: &Results) -> &'static str {
    match view {
        _ if results.cursor.is_some() => "No match so far. Not all records have been searched yet.",
        _ if form.given("cursor").is_some() => "No more records match.",
        View::Queue => "No indeterminate records found.",
        View::Records => "No records found. Check the filters. A record is deleted when its evidence window ends.",
    }
}

fn rows(session: &Session, form: &Form, results: &Results, details: Vec<Markup>, now: Time) -> Markup {
    let can_resolve = |record: &Record| is_resolvable(record) && session.caller.permit(Method::Resolve).is_ok();
    let free = results.free.iter().map(|id| {
        let text = html! { "No effect. The key can be claimed again." };
        [html! {}, key_link(id), operation(&id.operation), state(StateWord::Absent), html! {}, text]
    });
    let present = results.records.iter().zip(details).enumerate().map(|(row, (record, details))| {
        let (id, checkbox) = (&record.id, html! { @if can_resolve(record) { (bulk::checkbox(row, record)) } });
        [checkbox, key_link(id), operation(&id.operation), state_of(record), relative(record.since, now), details]
    });
    html! {
        form.records method="post" action="/console/review" {
            (hidden("csrf", &session.csrf))
            (hidden("tenant", form.text("tenant")))
            (table(["", "Key", "Operation", "State", "Since", "Details"], free.chain(present)))
            @if results.records.iter().any(can_resolve) {
                div.actions {
                    label hidden { input type="checkbox" data-select-all; " Select all on this page" }
                    button { "Resolve selected…" }
                }
            }
        }
    }
}
