//! The page of one request: its steps, its contents, its timeline, and what a person can do about it.

use maud::{Html, html};
use semel_api::{
    auth::{Caller, Method, People},
    http::admin::Observed,
    service::{
        Calls,
        answer::{HistoryEvent, Record},
        describe::{
            DETAILED_MAX, Detail,
            entry::{Entry, Kind, own_labels},
            timeline,
            view::View,
        },
        held::triage::Action,
        request::{HistoryRequest, ListRequest},
    },
};
use semel_core::{
    id::{RecordId, Time},
    json::Json,
    limits,
    refusal::{Code, Refusal},
};
use semel_records::data::StateWord;

use super::{
    Console,
    actions::{Forms, Question},
    content,
    form::Form,
    history,
    html::{badges, fact, labels, next, outer_link, relative, sentence, state, timestamp},
    page::Page,
    requests::request_id,
    session::Session,
    steps,
    typed::Typed,
    units,
};

/// How many steps of other requests are tried for the shape of a result.
const EXAMPLES_MAX: u32 = 5;
const SHAPE_BYTES_MAX: usize = 1000;
/// How often the page reloads while a worker finishes the request after an action, s.
const RELOAD_S: u32 = 2;

impl<C: Calls, O: Observed> Console<C, O> {
    pub(super) async fn record(&self, session: &Session, form: &Form, page: &mut Page) -> Result<(), Refusal> {
        session.caller.permit(Method::History)?;
        let name = form.record(Self::tenant(session, form)?)?;
        let id = name.clone().within(session.caller.tenant(name.tenant.as_ref())?);
        let named = self.read(&session.caller, &id, false).await?;
        page.push(super::resolve::confirmation(session, form));
        self.request(session, form, named.as_ref().map_or(&id, request_id), page).await
    }

    pub(super) async fn request(
        &self,
        session: &Session,
        form: &Form,
        id: &RecordId,
        page: &mut Page,
    ) -> Result<(), Refusal> {
        self.request_with(session, form, id, Typed::default(), page).await
    }

    /// The same page, with a rejected form filled in.
    pub(super) async fn request_with(
        &self,
        session: &Session,
        form: &Form,
        id: &RecordId,
        typed: Typed<'_>,
        page: &mut Page,
    ) -> Result<(), Refusal> {
        let (caller, now) = (&*session.caller, self.node.time());
        let Some(view) = self.views(caller, vec![id], Detail::Contents).await?.pop() else {
            let mut events = self.events_of(caller, id).await?;
            for event in &mut events {
                event.detail = event.detail.as_deref().map(|text| session.people.named_in(text));
            }
            return freed(id, &events, &session.people, page);
        };
        let (subject, request) = (view.subject(), view.record());
        let mut forms = html! {};
        if caller.permit(Method::Resolve).is_ok() {
            let questions = self.questions(caller, &view).await;
            forms = Forms { session, request, view: &view, two_person: self.two_person, now, typed }.render(&questions);
        }
        let is_finishing = request.recovery.is_durable && !subject.is_held();
        if is_finishing && form.number("reload_until")?.is_some_and(|until| now < Time(until)) {
            page.refresh(RELOAD_S);
        }
        page.title("Request");
        page.push(html! {
            h1.prose { (subject.name) " " (labels(own_labels(request))) (key_without_labels(subject)) }
            (outer_link(&view))
            p.prose id="summary" { (badges(subject)) " " (sentence(&view.summary())) }
            (cause(&view, &session.people, now))
            @if let Some(advice) = view.advice.iter().find(|advice| !advice.text.is_empty()).filter(|it| !it.is_warning) {
                @if view.entries.len() == 1 { p.prose id="next-step" { (sentence(&advice.text)) } }
            }
            @for advice in view.advice.iter().filter(|advice| advice.is_warning) { p.notice.prose { (sentence(&advice.text)) } }
            div.columns {
                section {
                    (waiting(&view, now))
                    @if view.entries.len() > 1 { (steps::table(&view)) }
                    @if view.entries.len() > 1 + DETAILED_MAX {
                        p.hint { "The results and the timeline cover " (DETAILED_MAX) " steps. For another, use " code { "semel get --step" } "." }
                    }
                    (contents(request))
                    details.card id="details" {
                        summary { "Details" }
                        dl {
                            (names(&request.id))
                            @if let Some(answer) = history::last_answer(subject, &session.people, now) { (fact("Last answer", answer)) }
                            (facts(&view, &session.people, now))
                        }
                    }
                    (history::timeline(&view.timeline(), &session.people))
                    @if view.may_lack_items { p.hint { "The timeline may lack some settled items. The audit log, under Events, has every verdict." } }
                }
                @if !forms.clone().into_string().is_empty() { section id="actions" { (forms) } }
            }
        });
        Ok(())
    }

    /// A whole history, which is shorter than a page.
    async fn events_of(&self, caller: &Caller, id: &RecordId) -> Result<Vec<HistoryEvent>, Refusal> {
        let request = HistoryRequest { record: id.clone().into(), page_size: limits::PAGE_SIZE_MAX, cursor: None };
        Ok(self.calls.history(caller, request).await?.events)
    }

    /// The verdicts that a page offers. An inner call is ended by hand on its own page.
    async fn questions<'a>(&self, caller: &Caller, view: &'a View) -> Vec<Question<'a>> {
        let is_urgent = |entry: &Entry| {
            let call = view.entries.iter().find(|call| Some(&call.record.id) == entry.request.as_ref());
            let is_suspect = call.is_some_and(|call| call.record.recovery.triage.fails_after_verdict);
            entry.is_in_question || (is_suspect && entry.record.recovery.triage.offers(Action::Correct))
        };
        let mut asked: Vec<_> = view.entries.iter().filter(|entry| entry.kind != Kind::InnerCall).collect();
        asked.retain(|entry| {
            [Action::Completed, Action::Correct].into_iter().any(|action| entry.record.recovery.triage.offers(action))
        });
        asked.sort_by_key(|entry| !is_urgent(entry));
        let mut questions: Vec<Question<'a>> = Vec::new();
        for entry in asked.into_iter().take(DETAILED_MAX) {
            let (record, is_optional) = (&entry.record, entry.is_optional);
            let known = questions.iter().find(|other| other.record.id.operation == record.id.operation);
            let shape = match (&entry.request, known) {
                (Some(_), Some(known)) if !is_optional => known.shape.clone(),
                (Some(request), None) if !is_optional => self.shape_of(caller, request, &record.id).await,
                _ => None,
            };
            let waiting = self.pending.of(&record.id, record.version);
            questions.push(Question {
                record,
                kind: entry.kind,
                is_optional,
                is_urgent: is_urgent(entry),
                waiting,
                shape,
            });
        }
        questions
    }

    /// The shape of what this step has returned in a request of the same operation. The form works without it.
    async fn shape_of(&self, caller: &Caller, request: &RecordId, step: &RecordId) -> Option<String> {
        caller.permit(Method::GetOutcome).ok()?;
        let completed = ListRequest {
            tenant: Some(step.tenant.clone()),
            principal: None,
            state: Some(StateWord::Completed),
            operation: Some(step.operation.clone()),
            older_than_ms: None,
            page_size: EXAMPLES_MAX,
            cursor: None,
            services: Vec::new(),
            needs_person: false,
        };
        for other in self.calls.list(caller, completed).await.ok()?.records {
            // A person's result may have had the wrong shape.
            if request_id(&other).operation == request.operation
                && self.events_of(caller, &other.id).await.ok()?.iter().all(|event| event.kind != "resolved")
                && let Some(outcome) = self.read(caller, &other.id, true).await.ok()??.outcome
                && !content::is_refusal(&outcome.headers)
            {
                let shape = content::shape(&Json::parse(&outcome.body?.0).ok()?);
                return (shape.len() <= SHAPE_BYTES_MAX).then_some(shape);
            }
        }
        None
    }
}

/// A key that was released or resolved as `no_effect` has a history but no record.
fn freed(id: &RecordId, events: &[HistoryEvent], people: &People, page: &mut Page) -> Result<(), Refusal> {
    if events.is_empty() {
        return Err(Refusal::new(Code::NotFound, "nothing is recorded under this name; search for its key or label"));
    }
    page.heading("Request");
    page.push(html! {
        p id="summary" { (state(StateWord::Absent)) " The request had no effect. The next request with this key will run." }
        dl.card { (names(id)) }
        (history::timeline(&timeline::of_free_key(events), people))
    });
    Ok(())
}

/// The key, if nothing else tells a request from the others of its operation.
fn key_without_labels(subject: &Entry) -> Html {
    let is_needed = subject.kind == Kind::Request && own_labels(&subject.record).next().is_none();
    html! { @if is_needed { code { (subject.record.id.key.as_str()) } } }
}

/// What has gone wrong, and what somebody has found out since.
fn cause(view: &View, people: &People, now: Time) -> Html {
    html! {
        @if let Some(note) = view.note() {
            p.prose id="cause" {
                strong { "What happened: " } (note)
                @if view.focus().record.state == StateWord::Indeterminate { span.hint { " (" (relative(view.focus().record.since, now)) ")" } }
            }
        }
        @if let Some(answer) = history::last_answer(view.subject(), people, now).filter(|_| view.subject().is_held()) {
            p.prose { strong { "Last answer: " } (answer) }
        }
    }
}

/// What a call waits for, and until when.
fn waiting(view: &View, now: Time) -> Html {
    let Some(waiting) = &view.record().recovery.waiting else { return html! {} };
    let inner_call = |id: &RecordId| view.record().recovery.steps.iter().find(|it| it.record.id == *id)?.call.as_ref();
    let steps: Vec<_> = waiting.steps.iter().map(|step| view.title_of(inner_call(step).unwrap_or(step))).collect();
    html! {
        h2 { "Waiting" }
        dl.card id="waiting" {
            @if !steps.is_empty() { (fact("For", steps.join(", "))) }
            dt { "Until" } dd { (timestamp(waiting.until)) span.hint { " (" (units::relative(waiting.until, now)) ")" } }
            @if let Some(data) = &waiting.data {
                (fact("Data", content::body(&data.0)))
            } @else if !view.may_read {
                (fact("Data", html! { span.hint { (content::HIDDEN) } }))
            }
        }
    }
}

/// The arguments and the result, which the store has left out if the user may not read them.
fn contents(request: &Record) -> Html {
    html! {
        @if request.recovery.has_kept_request {
            h2 { "Arguments" }
            div.content id="arguments" {
                @if let Some(kept) = &request.recovery.kept_request {
                    (content::arguments(&kept.0, request.recovery.is_durable))
                } @else {
                    span.hint { (content::HIDDEN) }
                }
            }
        }
        @if request.outcome.is_some() || request.state == StateWord::Completed {
            h2 { "Result" }
            div.content id="result" {
                @if let Some(outcome) = &request.outcome {
                    (content::result(outcome))
                    div.hint.prose {
                        "Status " (outcome.status)
                        @if let Some(content_type) = &outcome.content_type { ", " (content_type) }
                        @if let Some(body) = &outcome.body { ", " (units::size(body.0.len() as u64)) }
                    }
                } @else {
                    span.hint { (content::HIDDEN) }
                }
            }
        }
    }
}

fn names(id: &RecordId) -> Html {
    html! {
        (fact("Key", html! { code { (id.key.as_str()) } }))
        (fact("Operation", id.operation.as_str()))
        @if !id.principal.as_str().is_empty() { (fact("Principal", id.principal.as_str())) }
        (fact("Tenant", id.tenant.as_str()))
    }
}

fn facts(view: &View, people: &People, now: Time) -> Html {
    let record = view.record();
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
        @if let Some(service) = &record.recovery.service { (fact("Service", service)) }
        @if let Some(reason) = view.subject().note() { (fact("Reason", reason)) }
        @if let Some(outlook) = record.recovery.outlook.filter(|_| !record.recovery.has_steps) { (fact("On failure", outlook.on_failure.as_str())) }
        @if let Some(step) = next(view) { (fact("Next", step)) }
        @if !record.labels.is_empty() { (fact("Labels", labels(record.labels.as_map()))) }
        (fact("Downstream key", html! { code { (record.downstream_key) } }))
        dt { "Attempt" }
        dd { (record.attempt) ", fence " (record.fence.0) @if let Some(phase) = record.phase { ", " (phase.as_str()) } }
        @for (name, at) in times {
            @if let Some(at) = at {
                dt { (name) } dd { (timestamp(at)) span.hint { " (" (units::relative(at, now)) ")" } }
            }
        }
        @if let Some(investigation) = &record.investigation {
            dt { "Reserved by" } dd { (people.name(&investigation.actor)) " until " (timestamp(investigation.deadline)) }
        }
        @if let Some(point) = &record.checkpoint {
            dt { "Last checkpoint" }
            dd {
                (point.name.as_str()) ", " (units::size(point.data.0.len() as u64))
                @if view.may_read { (content::body(&point.data.0)) } @else { div.hint { (content::HIDDEN) } }
            }
        }
    }
}
