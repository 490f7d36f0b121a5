//! The first page: how the cluster is doing, the held requests by reason, operation and age, and what this node has answered lately.

use std::collections::BTreeMap;

use maud::{Html, html};
use semel_api::{
    auth::Method,
    http::admin::Observed,
    service::{Calls, describe::entry::plain_reason},
};
use semel_core::{
    id::{RecordId, Time},
    refusal::Refusal,
};

use super::{
    Console,
    form::Form,
    html::relative,
    nodes,
    page::Page,
    queue,
    requests::{COUNTED_MAX, OTHERS_READ_MAX, Open, Queue},
    session::Session,
    units,
};

/// The age groups: their names, and the age in ms at which each starts.
const AGES: [(&str, u64); 5] = [
    ("Under 10 minutes", 0),
    ("10 minutes to 1 hour", 600_000),
    ("1 hour to 1 day", 3_600_000),
    ("1 to 7 days", 86_400_000),
    ("Over 7 days", 604_800_000),
];
/// Distinct names that are counted. Owners word their own reasons, so each record may have another.
const NAMES_MAX: usize = 1000;
/// Rows of a breakdown, besides "Others".
const ROWS_MAX: usize = 6;

#[derive(Default)]
struct Tally {
    total: usize,
    oldest: Option<Time>,
    reasons: BTreeMap<String, usize>,
    operations: BTreeMap<String, usize>,
    ages: [usize; AGES.len()],
}

impl Tally {
    fn add(&mut self, (id, record): &(RecordId, Open), now: Time) {
        self.total += 1;
        self.oldest = Some(self.oldest.map_or(record.since, |oldest| oldest.min(record.since)));
        self.ages[AGES.iter().rposition(|(_, from)| now.since_ms(record.since) >= *from).unwrap_or(0)] += 1;
        for (counts, name) in
            [(&mut self.reasons, record.reason.as_str()), (&mut self.operations, id.operation.as_str())]
        {
            if counts.len() < NAMES_MAX || counts.contains_key(name) {
                *counts.entry(name.to_owned()).or_default() += 1;
            }
        }
    }
}

impl<C: Calls, O: Observed> Console<C, O> {
    pub(super) async fn overview(&self, session: &Session, form: &Form, page: &mut Page) -> Result<(), Refusal> {
        page.heading("Overview");
        let may_list = session.caller.permit(Method::List).is_ok();
        let queue = if may_list { Some(self.open_requests(session, form, None).await) } else { None };
        // Asked second, because a cluster that has just failed keeps the queue waiting until the node knows why.
        let status = self.node.status().await;
        page.push(nodes::health(&session.caller, &status));
        if let Some(queue) = queue {
            page.push(nodes::quarantine(&status));
            let tenants =
                if *session.caller.scope() == semel_api::auth::Scope::Open { self.node.tenants() } else { Vec::new() };
            page.push(tenant_choice(form, &tenants));
            // The chart matters most when the cluster can't answer.
            match queue {
                Ok(queue) => page.push(held(session, form, &queue, self.node.time())),
                Err(refusal) => page.refusal(&refusal),
            }
        }
        page.push(self.traffic_chart(&session.caller));
        Ok(())
    }
}

/// On an open node the page shows one tenant of several, so an empty queue must not pass for the whole store's.
fn tenant_choice(form: &Form, tenants: &[String]) -> Html {
    let current = form.given("tenant").unwrap_or(semel_api::auth::caller::OPEN_TENANT);
    html! {
        @if tenants.iter().any(|name| name != current) {
            form.inline {
                label { "Tenant " input name="tenant" value=(current) list="tenants"; }
                datalist id="tenants" { @for name in tenants { option value=(name) {} } }
                button.quiet { "Show" }
            }
        }
    }
}

/// How many requests are held, and links to the others that keep the named filters.
pub(super) fn counts(form: &Form, filters: &[&str], open: &Queue) -> Html {
    let (others, awaits_retry) = (open.finishing, open.awaits_retry);
    let after_held = form.link("/console/queue", filters, &[("skip", &open.held.to_string())]);
    html! {
        p {
            strong id="total" {
                @match open.held_total {
                    Some(0) => "No",
                    total => (queue::total(total.unwrap_or(open.held), total.is_some())),
                }
                @if open.held <= 1 { " request is held" } @else { " requests are held" }
            }
            @if others > 0 {
                a href=(after_held) {
                    (queue::total(others, open.has_all_finishing))
                    @match (others, awaits_retry) {
                        (1, false) => " is finishing by itself",
                        (_, false) => " are finishing by themselves",
                        (1, true) => " awaits a retry",
                        (_, true) => " await a retry or a worker",
                    }
                }
            }
            @if open.waiting > 0 {
                @if others > 0 { ", and " }
                a href=(form.link("/console/queue", filters, &[("skip", &(open.held + others).to_string())])) {
                    (queue::total(open.waiting, open.has_all_waiting))
                    @if open.waiting == 1 { " waits for an outcome" } @else { " wait for an outcome" }
                }
            }
            @if open.has_all_held && !open.has_all_waiting && others + open.waiting == 0 {
                a href=(after_held) { "Count the requests that finish by themselves" }
            }
        }
    }
}

/// Says which limit has cut the counts or the list short, if one has.
pub(super) fn limits(open: &Queue) -> Html {
    html! {
        @if !open.has_all_held {
            p.notice id="limit" {
                "This page covers only the oldest held requests. It reads at most " (units::count(COUNTED_MAX as u64))
                " of them, for at most " (queue::COUNT_TIME_MAX.as_secs()) " seconds. "
                "With a token for all operations, the queue lists every one unless it is filtered by more than the operation."
            }
        } @else if !open.has_all_waiting {
            p.hint id="limit" {
                "Every held request is counted. To count the others, a page reads about "
                (units::count(OTHERS_READ_MAX as u64)) " open records, so there may be more of those."
            }
        }
    }
}

fn held(session: &Session, form: &Form, open: &Queue, now: Time) -> Html {
    if open.held == 0 {
        return html! { div.card.headline { (counts(form, &["tenant"], open)) } (limits(open)) };
    }
    let mut tally = Tally::default();
    open.held_requests.iter().for_each(|request| tally.add(request, now));
    let link = |path: &str, filters: &[(&str, &str)]| form.link(path, &["tenant"], filters);
    let largest = |field: &str, counts: &BTreeMap<String, usize>| {
        let mut counts: Vec<_> = counts.iter().collect();
        counts.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
        let row = |(name, count): &(&String, &usize)| {
            let text = if field == "reason" { plain_reason(name) } else { name };
            (text.to_owned(), link("/console/queue", &[(field, name)]), **count)
        };
        let mut rows: Vec<_> = counts.iter().take(ROWS_MAX).map(row).collect();
        let others = tally.total - rows.iter().map(|(_, _, count)| count).sum::<usize>();
        rows.extend((others > 0).then(|| ("Others".to_owned(), link("/console/queue", &[]), others)));
        rows
    };
    let ago = |ms: u64| Time(now.0.saturating_sub(ms)).text()[..19].to_owned();
    let ages = AGES.iter().enumerate().map(|(at, (name, from))| {
        let since = AGES.get(at + 1).map(|(_, to)| ago(*to)).unwrap_or_default();
        let until = if at == 0 { String::new() } else { ago(*from) };
        (name.to_string(), link("/console/queue", &[("since", &since), ("until", &until)]), tally.ages[at])
    });
    html! {
        div.card.headline {
            (counts(form, &["tenant"], open))
            @if let Some(oldest) = tally.oldest { span.hint { "The oldest became held " (relative(oldest, now)) "." } }
            a.button href=(link("/console/queue", &[])) { "Open the queue" }
            @if session.caller.permit(Method::Resolve).is_ok() {
                a.button.quiet href=(link("/console/settle", &[])) { "Settle from a file" }
            }
        }
        (limits(open))
        div.plots {
            (breakdown("reason", largest("reason", &tally.reasons), tally.total))
            (breakdown("operation", largest("operation", &tally.operations), tally.total))
            (breakdown("age", ages.collect(), tally.total))
        }
    }
}

/// Each row has a name, a link and a count.
fn breakdown(by: &str, rows: Vec<(String, String, usize)>, total: usize) -> Html {
    html! {
        section.card.breakdown id={ "by-" (by) } {
            h2 { "By " (by) }
            ul {
                @for (name, link, count) in rows {
                    li {
                        @if count > 0 { a href=(link) title=(name) { (name) } } @else { span.hint { (name) } }
                        span.count { (units::count(count as u64)) }
                        progress value=(count) max=(total) aria-hidden="true" {}
                    }
                }
            }
        }
    }
}
