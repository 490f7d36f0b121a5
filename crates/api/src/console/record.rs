//! The page of one record: its state, its history, and the forms that resolve it.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use maud::{Markup, html};
use semel_core::{
    id::{RecordId, Time},
    limits,
    records::data::StateWord,
    refusal::{Code, Refusal},
};

use super::{
    Console,
    form::{Form, identity},
    history,
    html::{fact, hidden, labels, prose, reason, state, state_of, timestamp},
    page::Page,
    pending::Waiting,
    recovery::next_step,
    resolve::{is_abandoned, is_resolvable, proposal, verdict_fields},
    session::Session,
    steps, units,
};
use crate::{
    auth::Method,
    http::admin::Observed,
    service::{
        Calls,
        answer::Record,
        functions::way_out,
        request::{GetRequest, HistoryRequest},
    },
};

impl<C: Calls, O: Observed> Console<C, O> {
    pub(super) async fn record(&self, session: &Session, form: &Form, page: &mut Page) -> Result<(), Refusal> {
        let caller = &session.caller;
        caller.permit(Method::History)?;
        let name = form.record(Self::tenant(session, form)?)?;
        let id = name.clone().within(caller.tenant(name.tenant.as_ref())?);
        let may_read = caller.permit(Method::GetOutcome).is_ok();
        let found = self.calls.get(caller, GetRequest { record: name.clone(), with_outcome: may_read }).await;
        let cursor = form.given("cursor").map(str::to_owned);
        let request = HistoryRequest { record: name, page_size: limits::PAGE_SIZE_MAX, cursor };
        let history = self.calls.history(caller, request).await?;
        let record = match found {
            Ok(record) => Some(record),
            // A key that was released or resolved as `no_effect` has a history but no record.
            Err(refusal) if refusal.code == Code::NotFound && !history.events.is_empty() => None,
            Err(refusal) => return Err(refusal),
        };
        let (record, now) = (record.as_ref(), self.node.time());
        let resolvable = record.filter(|record| is_resolvable(record) && caller.permit(Method::Resolve).is_ok());
        let last_answer = history::last_answer(&history.events, now);
        page.heading("Record");
        page.push(html! {
            p { (record.map_or_else(|| state(StateWord::Absent), state_of)) " " (summary(record)) }
            div.columns {
                section {
                    dl.card {
                        (names(&id))
                        @if let Some(answer) = last_answer { (fact("Last answer", answer)) }
                        @if let Some(record) = record { (facts(record, may_read, now)) }
                    }
                    @if let Some(record) = record.filter(|record| !record.recovery.steps.is_empty()) {
                        (steps::table(&record.recovery.steps, now))
                    }
                    h2 { "History" }
                    (history::timeline(&history.events))
                    @if let Some(cursor) = &history.cursor {
                        @let kept = ["tenant", "principal", "operation", "key"];
                        @let next = form.link("/console/record", &kept, &[("cursor", cursor)]);
                        p { a rel="next" href=(next) { "Next page" } }
                    }
                }
                @if let Some(record) = resolvable {
                    section { (actions(session, record, self.pending.of(&id, record.version), self.two_person)) }
                }
            }
        });
        Ok(())
    }
}

/// What the state means for the request and its retries.
fn summary(record: Option<&Record>) -> &'static str {
    match record.map_or(StateWord::Absent, |record| record.state) {
        StateWord::Absent => "The request had no effect. The next request with this key will run.",
        StateWord::InProgress if record.is_some_and(is_abandoned) => {
            "The owner stopped responding, and the request may have taken effect. The next retry takes it over."
        }
        StateWord::InProgress => "The key is claimed and no outcome has been recorded yet.",
        StateWord::Indeterminate if record.is_some_and(|record| record.recovery.is_durable) => {
            "The function has not finished. A worker goes on after the steps that are done, unless it is held."
        }
        StateWord::Indeterminate if record.is_some_and(awaits_first_run) => {
            "The step has had no effect so far. It stays here until it has run."
        }
        StateWord::Indeterminate if record.is_some_and(|record| record.recovery.has_steps) => {
            "The request stopped between its steps. A retry goes on after those that are done, unless one is held."
        }
        StateWord::Indeterminate if record.and_then(|record| record.recovery.outlook?.runs_at).is_some() => {
            "It is not known whether the request took effect. A retry can take it over."
        }
        StateWord::Indeterminate => {
            "It is not known whether the request took effect. Retries are blocked until it is resolved."
        }
        StateWord::Completed if record.is_some_and(|record| record.recovery.is_durable) => {
            "The function has its result, which retries get. An optional step is still open."
        }
        StateWord::Completed => "The request finished. Retries get the recorded outcome.",
        StateWord::Expired if record.is_some_and(|record| record.reason.is_some()) => {
            "The key was cancelled. Nothing has happened under it, and no request will run."
        }
        StateWord::Expired => "The request finished, but its outcome is no longer replayed.",
    }
}

fn awaits_first_run(record: &Record) -> bool {
    record.recovery.step_of.is_some() && record.reason.as_ref().is_some_and(|reason| reason.0 == "unfinished")
}

fn actions(session: &Session, record: &Record, waiting: Option<Waiting>, two_person: bool) -> Markup {
    let target = html! {
        (hidden("csrf", &session.csrf))
        @for (name, value) in identity(&record.id) { (hidden(name, value)) }
        (hidden("version", &record.version.to_string()))
    };
    html! {
        @if let Some(waiting) = waiting {
            form.card method="post" action="/console/resolve" {
                (target)
                (proposal(&waiting))
                @if waiting.by == session.caller.actor(None) {
                    p.hint { "A second person must confirm this verdict." }
                } @else {
                    button name="verdict" value="confirm" { "Confirm" }
                }
            }
        }
        // An abandoned record can't be reserved: a retry may take it over at any time.
        @if !is_abandoned(record) {
            form.inline method="post" action="/console/investigate" {
                (target)
                button.quiet { "Reserve for " (units::duration(limits::CONSOLE_INVESTIGATION_MS.into())) }
                span.hint { "Keeps resolvers and other people from changing it while you check." }
            }
        }
        form.card method="post" action="/console/resolve" { (target) (verdict_fields(two_person)) }
    }
}

fn names(id: &RecordId) -> Markup {
    html! {
        (fact("Key", html! { code { (id.key.as_str()) } }))
        (fact("Operation", id.operation.as_str()))
        @if !id.principal.as_str().is_empty() { (fact("Principal", id.principal.as_str())) }
        (fact("Tenant", id.tenant.as_str()))
    }
}

fn facts(record: &Record, may_read: bool, now: Time) -> Markup {
    let times = [
        ("Since", Some(record.since)),
        ("Lease deadline", record.lease_deadline),
        ("Next check", record.check_again_at),
        ("Resend until", record.recovery.outlook.and_then(|outlook| outlook.resend_until)),
        ("Completed", record.completed_at),
        ("Replayed until", record.replay_until),
        ("Kept until", record.evidence_until),
    ];
    html! {
        @if let Some(request) = &record.recovery.step_of { (fact("Step of", steps::link(request))) }
        @if let Some(service) = &record.recovery.service { (fact("Service", service)) }
        @if let Some(reason) = reason(record) { (fact("Reason", reason)) }
        @if let Some(outlook) = record.recovery.outlook.filter(|_| !record.recovery.has_steps) { (fact("On failure", outlook.on_failure.as_str())) }
        @if let Some(step) = next_step(record, now) { (fact("Next", step)) }
        @if let Some(advice) = record.recovery.held.and_then(way_out) { (fact("What to do", prose(advice))) }
        @if !record.labels.is_empty() { (fact("Labels", labels(record))) }
        (fact("Downstream key", html! { code { (record.downstream_key) } }))
        dt { "Attempt" }
        dd { (record.attempt) ", fence " (record.fence.0) @if let Some(phase) = record.phase { ", " (phase.as_str()) } }
        @for (name, at) in times {
            @if let Some(at) = at {
                dt { (name) } dd { (timestamp(at)) span.hint { " (" (units::relative(at, now)) ")" } }
            }
        }
        @if let Some(investigation) = &record.investigation {
            dt { "Reserved by" } dd { (investigation.actor) " until " (timestamp(investigation.deadline)) }
        }
        @if let Some(point) = &record.checkpoint {
            dt { "Last checkpoint" } dd { (point.name.as_str()) ", " (content(&point.data.0, may_read)) }
        }
        @if let Some(request) = &record.recovery.kept_request {
            (fact("Kept request", content(&request.0, may_read)))
        } @else if record.recovery.has_kept_request {
            (fact("Kept request", "Hidden: requires the read_outcomes permission"))
        }
        @if let Some(outcome) = &record.outcome {
            dt { "Outcome" }
            dd {
                "Status " (outcome.status) ", "
                @if let Some(content_type) = &outcome.content_type { (content_type) ", " }
                @if let Some(body) = &outcome.body { (content(&body.0, may_read)) } @else { "body not stored" }
            }
        } @else if record.state == StateWord::Completed {
            (fact("Outcome", "Hidden: requires the read_outcomes permission"))
        }
    }
}

/// The size of a body or checkpoint, and its content if the user may read it.
fn content(bytes: &[u8], may_read: bool) -> Markup {
    let shown = &bytes[..bytes.len().min(limits::CONSOLE_CONTENT_BYTES_MAX)];
    html! {
        (units::size(bytes.len() as u64))
        @if !may_read {
            " (hidden: requires the read_outcomes permission)"
        } @else if !bytes.is_empty() {
            @if shown.len() < bytes.len() { ", showing the first " (units::size(shown.len() as u64)) }
            @if std::str::from_utf8(bytes).is_ok() {
                pre { (String::from_utf8_lossy(shown)) }
            } @else {
                ", as base64" pre { (STANDARD.encode(shown)) }
            }
        }
    }
}
