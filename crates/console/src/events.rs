//! Guessable keys, conflicts and the audit log.

use std::collections::BTreeMap;

use maud::{Html, html};
use semel_api::{
    auth::{Caller, Method, People},
    http::admin::Observed,
    service::{
        Calls, Conflict, HashQuery,
        answer::{AuditAnswer, AuditEvent},
        describe::Detail,
        request::AuditRequest,
    },
};
use semel_core::{
    id::{KeyedHash, Operation, Tenant},
    limits,
    refusal::Refusal,
};

use super::{
    Console,
    form::Form,
    html::{hidden, key_link, operation, outer_link, prose, table, timestamp, titled_link},
    page::Page,
    session::Session,
    units,
};

impl<C: Calls, O: Observed> Console<C, O> {
    pub(super) async fn events(&self, session: &Session, form: &Form, page: &mut Page) -> Result<(), Refusal> {
        let tenant = Self::tenant(session, form)?;
        // The newest page: how far the chain reaches is asked first.
        let rows = limits::CONSOLE_PAGE_ROWS;
        let ask = |from_seq, page_size| {
            self.calls.audit(&session.caller, AuditRequest { tenant: tenant.clone(), from_seq, page_size })
        };
        session.caller.permit(Method::Audit)?;
        let end = match form.number("before")? {
            Some(before) => before,
            None => ask(u64::MAX, 1).await?.head.map_or(0, |head| head.seq) + 1,
        };
        let from: u64 = end.saturating_sub(u64::from(rows)).max(1);
        let only = form.text("kind");
        let answer: AuditAnswer = ask(from, rows).await?;
        page.heading("Events");
        if let Some(tenant) = &tenant {
            page.push(guessable(&self.guessable_keys(&session.caller, tenant)));
            let mut seen = self.seen.conflicts(tenant);
            seen.retain(|conflict| session.caller.allows(&conflict.record.operation));
            seen.truncate(rows as usize);
            page.push(conflicts(&seen, &session.people));
        }
        let wanted = |event: &&AuditEvent| event.seq < end && (only.is_empty() || event.kind.as_str() == only);
        let hashes = answer.events.iter().filter(wanted).filter_map(|event| event.record).collect();
        let links = match tenant.clone().filter(|_| session.caller.permit(Method::List).is_ok()) {
            Some(tenant) => self.links(&session.caller, HashQuery { tenant, hashes }).await?,
            None => BTreeMap::new(),
        };
        let events: Vec<_> =
            answer.events.iter().rev().filter(wanted).map(|event| audit_row(event, &links, &session.people)).collect();
        let older = form.link("/console/events", &["tenant", "kind"], &[("before", &from.to_string())]);
        page.push(html! {
            h2 { "Audit log" }
            form.filter {
                (hidden("tenant", form.text("tenant")))
                label { "Event type" input name="kind" value=(only) placeholder="stale_fence" data-search; }
                button { "Filter" }
            }
            @if events.is_empty() {
                p.empty { "No matching events on this page." }
            } @else {
                (table(["No.", "Time", "Event", "By", "Request", "Details"], events))
            }
            @if from > 1 { p { a rel="next" href=(older) { "Older events" } } }
        });
        Ok(())
    }

    /// Links to the records that are still stored, by their hashes.
    async fn links(&self, caller: &Caller, query: HashQuery) -> Result<BTreeMap<KeyedHash, Html>, Refusal> {
        let found = self.calls.find_hashes(caller, query).await?;
        let views = self.views(caller, found.iter().map(|(_, id)| id).collect(), Detail::Brief).await?;
        let link = |id| match views.iter().find(|view| view.record().id == id) {
            Some(view) => html! { (titled_link(&id, &view.title())) (outer_link(view)) },
            None => key_link(&id),
        };
        Ok(found.into_iter().map(|(hash, id)| (hash, link(id))).collect())
    }

    /// Claims with guessable keys, for the operations that the caller may see.
    pub(super) fn guessable_keys(&self, caller: &Caller, tenant: &Tenant) -> Vec<(Option<Operation>, u64)> {
        let mut counts = self.seen.guessable_keys(tenant);
        counts.retain(|(of, _)| of.as_ref().map_or(caller.allows_every_operation(), |of| caller.allows(of)));
        counts
    }
}

fn guessable(counts: &[(Option<Operation>, u64)]) -> Html {
    let rows = counts.iter().map(|(of, count)| {
        [of.as_ref().map_or_else(|| html! { "Other operations" }, operation), html! { (units::count(*count)) }]
    });
    html! {
        section id="guessable" {
            h2 { "Guessable keys" }
            @if counts.is_empty() {
                p.empty { "None since this node started." }
            } @else {
                p.hint {
                    "Counted since this node started. If untrusted callers share an operation and principal, one can "
                    "take or replay another's key by guessing it. To reject such keys, run "
                    code { "semel policy set low_entropy_keys=refuse" } "."
                }
                (table(["Operation", "Claims"], rows))
            }
        }
    }
}

fn conflicts(seen: &[Conflict], people: &People) -> Html {
    let rows = seen.iter().map(|Conflict { record, at, actor }| {
        [timestamp(*at), key_link(record), operation(&record.operation), prose(&people.name(actor))]
    });
    html! {
        h2 { "Conflicts" }
        @if seen.is_empty() {
            p.empty { "None since this node started." }
        } @else {
            p.hint { "Keys that were reused with a different request, as seen by this node." }
            (table(["Time", "Key", "Operation", "By"], rows))
        }
    }
}

fn audit_row(event: &AuditEvent, links: &BTreeMap<KeyedHash, Html>, people: &People) -> [Html; 6] {
    [
        html! { (event.seq) },
        timestamp(event.at),
        html! { (event.kind.as_str()) },
        html! { @if let Some(actor) = &event.actor { div.actor title=(actor) { (people.name(actor)) } } },
        html! { @if let Some(hash) = event.record { @if let Some(link) = links.get(&hash) { (link) } @else { code { (hash) } } } },
        prose(&people.named_in(event.detail.as_deref().unwrap_or_default())),
    ]
}
