//! The two lists of requests: the queue of unfinished ones, and the search over every state.

use std::collections::BTreeSet;

use maud::{Html, html};
use semel_api::{
    auth::{Caller, Method, Scope},
    http::admin::Observed,
    service::{
        Calls,
        answer::Record,
        describe::{
            self, Detail,
            entry::{Group, Kind},
        },
        held::triage::Action,
        read::{newest::SORTED_MAX, search::FOUND_MAX},
    },
    settle::Held,
};
use semel_core::{
    id::{RecordId, Tenant},
    limits,
    refusal::Refusal,
    services::selects,
};
use semel_records::data::StateWord;

use super::{
    Console, bulk,
    form::{Form, address},
    history,
    html::{
        badges, hidden, key_link, next, operation, outer_link, relative, request_link, sentence, state, table,
        titled_link,
    },
    page::Page,
    queue,
    requests::{Queue, request_id},
    search::{Results, STATES, Search, names_exactly},
    session::Session,
    steps::glance,
    units,
};

/// The query parameters that the link to the next page keeps.
const FILTERS: [&str; 11] =
    ["tenant", "q", "state", "operation", "principal", "older_than_ms", "service", "reason", "label", "since", "until"];
const ROWS: usize = limits::CONSOLE_PAGE_ROWS as usize;
/// The most held parts of a request that its row names.
const PARTS_MAX: usize = 3;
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
        let (mut results, mut counted) = (Results::default(), None);
        let ids = if view == View::Queue && form.given("q").or(form.given("cursor")).is_none() {
            let queue = self.open_requests(session, form, Some(skip..skip.saturating_add(ROWS))).await?;
            counted.insert(queue).page.iter().collect()
        } else {
            results = self.search(session, form, state).await?;
            // A match inside another call has its own row. The outer call's page is about other orders too.
            results.newest.iter().chain(results.records.iter().map(request_id)).collect()
        };
        let mut requests = self.views(caller, ids, Detail::Brief).await?;
        // A finished step doesn't make its request a finished one.
        requests.retain(|one| !matches!(state, "completed" | "expired") || one.record().state.as_str() == state);
        let exact: Vec<_> = requests.iter().filter(|one| names_exactly(form.text("q"), one.record())).collect();
        if let ([only], Some(_)) = (&exact[..], form.given("open").and(form.given("q"))) {
            *page = Page::new(session, "/console/record", form);
            return self.request(session, form, &only.record().id, page).await;
        }

        page.heading(title);
        page.push(super::nodes::quarantine(&self.node.status().await));
        if view == View::Queue {
            page.push(introduction(caller, form, tenant.as_ref().map_or(0, |of| self.guessable_claims(caller, of))));
        }
        page.push(filters(view, form, (*caller.scope() == Scope::Open).then(|| self.node.tenants())));
        if let Some(queue) = counted.as_ref().filter(|queue| queue.len() > 0 || !queue.has_all_finishing) {
            page.push(selected(caller, form, queue));
        }
        page.push(limit(&results));
        if requests.is_empty() && results.free.is_empty() {
            page.push(html! { p.card.empty { (no_results(view, form, &results)) } });
        } else {
            page.push(self.rows(view, session, form, &results.free, &requests));
        }
        if let Some(cursor) = &results.cursor {
            let is_full = requests.len() >= ROWS || form.given("q").is_none();
            let text = if is_full { "Next page" } else { "Search the remaining records" };
            page.push(html! { p { a rel="next" href=(form.link(path, &FILTERS, &[("cursor", cursor)])) { (text) } } });
        }
        let shown = skip.saturating_add(ROWS);
        if counted.is_some_and(|queue| {
            shown < queue.len() || (shown == queue.held && queue.has_all_held && !queue.has_all_waiting)
        }) {
            let next = form.link(path, &FILTERS, &[("skip", &shown.to_string())]);
            page.push(html! { p { a rel="next" href=(next) { "Next page" } } });
        }
        Ok(())
    }

    fn guessable_claims(&self, caller: &Caller, tenant: &Tenant) -> u64 {
        self.guessable_keys(caller, tenant).iter().map(|(_, count)| count).sum()
    }

    /// The records that match.
    async fn search(&self, session: &Session, form: &Form, state: &str) -> Result<Results, Refusal> {
        let (search, selection) = (Search::parse(form, Self::tenant(session, form)?, state)?, queue::selection(form)?);
        let services = Self::held_request(session, form)?.services;
        if !search.reads_records() && services.is_empty() && selection == Default::default() {
            return search.newest(&*self.calls, &session.caller).await;
        }
        let mut results = search.run(&*self.calls, &session.caller, self.node.time()).await?;
        results.records.retain(|record| {
            selection.includes(&Held::from(record)) && selects(&services, record.recovery.service.as_deref())
        });
        Ok(results)
    }

    /// The last column of a row. It is about the step that holds the request, if there is one.
    fn details(&self, session: &Session, view: &describe::view::View) -> Html {
        let (request, focus) = (view.record(), view.focus());
        let record = &focus.record;
        let blocked = if request.state == StateWord::Indeterminate { self.seen.blocked_of(&request.id) } else { 0 };
        html! {
            div.prose {
                (outer_link(view))
                (glance(view))
                (held_inside(view))
                @if let Some(note) = focus.note() { div { @if focus.depth > 1 { (sentence(&focus.full_name)) ": " } @else if focus.depth > 0 { (focus.title) ": " } (note) } }
                @if let Some(step) = next(view) { div { span.hint { "Next: " } (step) } }
                @if let Some(service) = &record.recovery.service { div.hint { "Service: " (service) } }
                @if record.attempt > u32::from(request.recovery.has_steps) { div.hint { "Attempts: " (record.attempt) } }
                @if let Some(answer) = history::last_answer(focus, &session.people, self.node.time()) { div { span.hint { "Last answer: " } (answer) } }
                @if let Some(point) = &record.checkpoint { div.hint { "Last checkpoint: " (point.name.as_str()) } }
                @if blocked > 0 { div.hint { "Blocked retries: " (units::count(blocked)) } }
                @if let Some(hold) = &record.investigation { div.hint { "Reserved by " (session.people.name(&hold.actor)) } }
                @if let Some(waiting) = self.pending.of(&record.id, record.version) {
                    div { "A verdict by " (session.people.name(&waiting.by)) " needs confirmation" }
                }
            }
        }
    }

    fn rows(
        &self,
        list: View,
        session: &Session,
        form: &Form,
        free: &[RecordId],
        requests: &[describe::view::View],
    ) -> Html {
        // Each step needs a result of its own, so only requests without steps share a verdict.
        let can_resolve = |record: &Record| {
            record.recovery.triage.offers(Action::Completed)
                && !record.recovery.has_steps
                && session.caller.permit(Method::Resolve).is_ok()
        };
        let mut rows = Vec::new();
        for (row, view) in requests.iter().enumerate() {
            let (subject, record) = (view.subject(), view.record());
            let checkbox = html! { @if can_resolve(record) { (bulk::checkbox(row, record)) } };
            // The key of a step or an item is a hash.
            let link = if subject.kind == Kind::Request {
                request_link(record)
            } else {
                titled_link(&record.id, &view.title())
            };
            let since = relative(record.completed_at.unwrap_or(record.since), self.node.time());
            let cells =
                [checkbox, link, operation(&record.id.operation), badges(subject), since, self.details(session, view)];
            rows.push((subject.status.group(), cells));
        }
        rows.extend(free.iter().map(|id| {
            let text = html! { "No effect. The key can be claimed again." };
            (
                Group::Finished,
                [html! {}, key_link(id), operation(&id.operation), state(StateWord::Absent), html! {}, text],
            )
        }));
        let groups: BTreeSet<_> = rows.iter().map(|(group, _)| *group).collect();
        let mut take = |group: Option<Group>| {
            let part = rows.extract_if(.., |(own, _)| group.is_none_or(|group| group == *own));
            table(["", "Request", "Operation", "State", "Since", "Details"], part.map(|(_, cells)| cells))
        };
        html! {
            form.records method="post" action="/console/review" {
                (hidden("csrf", &session.csrf))
                (hidden("tenant", form.text("tenant")))
                @if list == View::Records {
                    (take(None))
                } @else {
                    @for (group, id, title) in Group::ALL.into_iter().filter(|(group, ..)| groups.contains(group)) {
                        section id=(id) { h2 { (title) } (take(Some(group))) }
                    }
                }
                @if requests.iter().any(|view| can_resolve(view.record())) {
                    div.actions {
                        label hidden { input type="checkbox" data-select-all; " Select all on this page" }
                        button { "Resolve selected…" }
                    }
                }
            }
        }
    }
}

/// Links to the held calls inside a request, which share its row in the queue.
fn held_inside(view: &describe::view::View) -> Html {
    let held: Vec<_> = view.entries.iter().filter(|it| it.kind == Kind::InnerCall && it.is_held()).collect();
    html! {
        @if !held.is_empty() {
            div.inside {
                "Held inside it: "
                @for (place, call) in held.iter().take(PARTS_MAX).enumerate() {
                    @if place > 0 { ", " }
                    a href=(address("/console/record", &call.record.id)) { (call.title) }
                }
                @if held.len() > PARTS_MAX { ", and " (held.len() - PARTS_MAX) " more" }
            }
        }
    }
}

/// Says which limit has kept a list from being whole or in order, if one has.
fn limit(results: &Results) -> Html {
    html! {
        @if results.is_in_parts {
            p.notice id="limit" {
                "There are more than " (units::count(SORTED_MAX as u64)) " records, so they are listed in parts of that size. "
                "Each part begins with its newest request, and a later part may have newer ones. "
                "Search for a key or a label, or choose an operation."
            }
        } @else if results.has_more_exact {
            p.notice id="limit" {
                "Only " (FOUND_MAX) " exact matches are shown. Search for a more specific value."
            }
        }
    }
}

fn introduction(caller: &Caller, form: &Form, guessable: u64) -> Html {
    html! {
        p.hint {
            "Held requests, oldest first. After them come those that finish by themselves or wait for an outcome."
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
fn selected(caller: &Caller, form: &Form, queue: &Queue) -> Html {
    html! {
        div.card.headline {
            (super::overview::counts(form, &FILTERS, queue))
            a.button.quiet href=(form.link("/console/export", &FILTERS, &[])) { "Export as CSV" }
            @if caller.permit(Method::Resolve).is_ok() {
                a.button href=(form.link("/console/settle", &queue::FILTERS, &[])) { "Settle from a file" }
            }
        }
        (super::overview::limits(queue))
    }
}

/// The filter form. `tenants` is given if the user may choose the tenant.
fn filters(view: View, form: &Form, tenants: Option<Vec<String>>) -> Html {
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
                        @for (state, name) in STATES { (option("state", state, name.to_owned())) }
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
        View::Queue => "No request is held.",
        View::Records => "No request was found. Check the filters. A request is deleted when its evidence window ends.",
    }
}
