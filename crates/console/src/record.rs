//! The page of one request: its steps, its contents, its timeline, and what a person can do about it.

use maud::{Markup, html};
use semel_api::{
    auth::{Caller, Method},
    http::admin::Observed,
    service::{
        Calls,
        answer::{HistoryEvent, Record},
        held::triage::{Action, WaitsFor},
        request::{HistoryRequest, ListRequest},
    },
};
use semel_core::{
    id::{RecordId, Time},
    json::Json,
    limits,
    refusal::{Code, Refusal},
};
use semel_records::{data::StateWord, rules::call::attempts::LAPSES_LISTED};

use super::{
    Console,
    actions::{Forms, Question},
    content,
    form::Form,
    history,
    html::{fact, labels, own_labels, reason, state, state_of, timestamp},
    page::Page,
    recovery::{next_step, waits_until},
    requests::request_id,
    resolve::is_abandoned,
    session::Session,
    steps::{self, Names, is_open},
    typed::Typed,
    units,
};

/// The most steps whose results and histories a page reads, and the most verdicts that it asks for.
const DETAILED_STEPS_MAX: usize = 32;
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
        let may_read = caller.permit(Method::GetOutcome).is_ok();
        let (found, events) = (self.read(caller, id, may_read).await?, self.events_of(caller, id).await?);
        let Some(mut request) = found else { return freed(id, events, page) };
        let (step_names, last_answer) = (Names::of(&request), history::last_answer(&events, now));
        let mut histories = vec![(None, events)];
        let mut detailed: Vec<_> = request.recovery.steps.iter_mut().map(|step| &mut step.record).enumerate().collect();
        detailed.sort_by_key(|(_, step)| !is_open(step));
        detailed.truncate(DETAILED_STEPS_MAX);
        detailed.sort_by_key(|(place, _)| *place);
        for (_, step) in detailed {
            histories.push((Some(step_names.get(step)), self.events_of(caller, &step.id).await?));
            if may_read && step.state == StateWord::Completed {
                step.outcome = self.read(caller, &step.id, true).await?.and_then(|step| step.outcome);
            }
        }
        let mut forms = html! {};
        if caller.permit(Method::Resolve).is_ok() {
            let questions = self.questions(caller, &request).await;
            forms = Forms { session, request: &request, names: &step_names, two_person: self.two_person, now, typed }
                .render(&questions);
        }
        let is_finishing = request.recovery.is_durable && !request.recovery.triage.needs_person();
        if is_finishing && form.number("reload_until")?.is_some_and(|until| now < Time(until)) {
            page.refresh(RELOAD_S);
        }
        page.title("Request");
        page.push(html! {
            h1.prose { (id.operation.as_str()) " " (labels(own_labels(&request))) }
            p id="summary" { (state_of(&request)) " " (summary(&request, now)) }
            @if is_finishing && let Some(next) = next_step(&request, now) { p.hint { (next) "." } }
            div.columns {
                section {
                    (waiting(&request, &step_names, may_read, now))
                    @if !request.recovery.steps.is_empty() { (steps::table(&request, &step_names, now)) }
                    @if request.recovery.steps.len() > DETAILED_STEPS_MAX {
                        p.hint { "The results and the timeline cover " (DETAILED_STEPS_MAX) " steps. For another, use " code { "semel get --step" } "." }
                    }
                    (contents(&request))
                    details.card open[!request.recovery.has_steps] {
                        summary { "Details" }
                        dl {
                            (names(id))
                            @if let Some(answer) = last_answer { (fact("Last answer", answer)) }
                            (facts(&request, may_read, now))
                        }
                    }
                    (history::timeline(&histories))
                }
                @if !forms.0.is_empty() { section id="actions" { (forms) } }
            }
        });
        Ok(())
    }

    /// A whole history, which is shorter than a page.
    pub(super) async fn events_of(&self, caller: &Caller, id: &RecordId) -> Result<Vec<HistoryEvent>, Refusal> {
        let request = HistoryRequest { record: id.clone().into(), page_size: limits::PAGE_SIZE_MAX, cursor: None };
        Ok(self.calls.history(caller, request).await?.events)
    }

    async fn questions<'a>(&self, caller: &Caller, request: &'a Record) -> Vec<Question<'a>> {
        let steps = request.recovery.steps.iter().map(|step| (&step.record, step.is_optional));
        let mut asked: Vec<_> = steps.chain([(request, false)]).collect();
        asked.retain(|(record, _)| {
            record.recovery.triage.offers(Action::Completed) || record.recovery.triage.offers(Action::Correct)
        });
        asked.sort_by_key(|(record, _)| !record.recovery.triage.needs_person());
        let mut questions: Vec<Question<'a>> = Vec::new();
        for (record, is_optional) in asked.into_iter().take(DETAILED_STEPS_MAX) {
            let known = questions.iter().find(|other| other.record.id.operation == record.id.operation);
            let shape = match known {
                _ if is_optional || record.id == request.id => None,
                Some(known) => known.shape.clone(),
                None => self.shape_of(caller, &request.id, &record.id).await,
            };
            questions.push(Question {
                record,
                is_optional,
                waiting: self.pending.of(&record.id, record.version),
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
fn freed(id: &RecordId, events: Vec<HistoryEvent>, page: &mut Page) -> Result<(), Refusal> {
    if events.is_empty() {
        return Err(Refusal::new(Code::NotFound, "nothing is recorded under this name; search for its key or label"));
    }
    page.heading("Request");
    page.push(html! {
        p id="summary" { (state(StateWord::Absent)) " The request had no effect. The next request with this key will run." }
        dl.card { (names(id)) }
        (history::timeline(&[(None, events)]))
    });
    Ok(())
}

/// What the state means for the request and its retries.
fn summary(request: &Record, now: Time) -> &'static str {
    let recovery = &request.recovery;
    let has_held_step = recovery.steps.iter().any(|step| step.record.recovery.triage.needs_person());
    match (request.state, recovery.triage.waits_for) {
        _ if let Some(text) = recovery.held.and_then(explanation) => text,
        _ if recovery.steps.iter().any(|step| step.record.recovery.has_asked) => {
            "One of its steps has asked for a person, and its reason says why. Once that step is settled, the call goes on."
        }
        _ if recovery.held.is_none() && recovery.lapses >= Some(LAPSES_LISTED) => {
            "Its process keeps dying or hanging, so workers try it ever more rarely. Have the cause fixed, and then continue it."
        }
        (StateWord::Completed | StateWord::Expired, Some(WaitsFor::Worker)) => {
            "The request has its result. A worker will run its remaining optional steps."
        }
        (StateWord::Completed | StateWord::Expired, Some(_)) => {
            "The request has its result, but an optional step is still open."
        }
        _ if recovery.held.is_some() && !has_held_step && recovery.steps.iter().all(|step| !is_open(&step.record)) => {
            "One of its steps is held, and your token doesn't cover that step."
        }
        _ if (has_held_step || recovery.held.is_some()) && recovery.is_durable => {
            "Nobody knows whether one of its steps took effect. Once that is settled, it finishes by itself."
        }
        _ if has_held_step || recovery.held.is_some() => {
            "Nobody knows whether one of its steps took effect. Once that is settled, its next retry finishes it."
        }
        _ if waits_until(request, now).is_some() => {
            "It waits for an outcome, and goes on by itself. Nobody has to act."
        }
        (_, Some(WaitsFor::Worker)) => "A worker goes on after the steps that are done.",
        _ if is_abandoned(request) => {
            "The owner stopped responding, and the request may have taken effect. Retries are blocked until it is resolved."
        }
        (StateWord::InProgress, _) => "The request is running.",
        (StateWord::Indeterminate, _) if recovery.outlook.is_none_or(|next| next.runs_at.is_none()) => {
            "It is not known whether the request took effect. Retries are blocked until it is resolved."
        }
        (StateWord::Indeterminate, Some(WaitsFor::Person { .. })) => {
            "No retry has come to finish it. Have its caller send it again with the same key, or settle it by hand."
        }
        (StateWord::Indeterminate, _) if recovery.has_steps => {
            "The request stopped between its steps. A retry goes on after those that are done."
        }
        (StateWord::Indeterminate, _) => "It is not known whether the request took effect. A retry can take it over.",
        (StateWord::Completed, _) => "The request finished. Retries get the recorded outcome.",
        _ if request.reason.is_some() => {
            "The key was cancelled. Nothing has happened under it, and no request will run."
        }
        _ => "The request finished, but its outcome is no longer replayed.",
    }
}

/// Why a request is held, unless it is for a step.
fn explanation(held: &str) -> Option<&'static str> {
    Some(match held {
        "stopped" => "Somebody has stopped it. The timeline says who and why.",
        "overdue" => {
            "Workers have tried it for a day, or it has waited for 28 days. Have the cause fixed, and then continue it."
        }
        "contradicted" => {
            "An earlier attempt at a step succeeded after its check had said no. The effect may have happened twice, or \
             the call has acted on a wrong refusal. Look at the provider and mend it, and then continue the call."
        }
        "code" => "Its code fails in the same way in every attempt. Have a fix deployed, and then continue it.",
        "unsupported" => {
            "Its worker can't restore its context. It goes on when a worker has its caller's context hook."
        }
        "inner_call" => "A call inside it needs a person. Once that one has ended, this one goes on.",
        "diverged" => "Its code has changed since it started. It goes on when code with the same steps is deployed.",
        "restored" => {
            "A restore may have lost one of its attempts. If it is new and has had no effect, leave it: it goes on after \
             `semel cluster end-quarantine --all-recorded`. If it is from the backup, and no such call went on in the \
             gap, `semel cluster trust-calls` releases it. Otherwise check its effects, and then continue it or end it by hand."
        }
        "other_name" => "It may have run under another name before a restore. Find out, and end it by hand.",
        _ => return None,
    })
}

/// What a call waits for, and until when.
fn waiting(request: &Record, names: &Names, may_read: bool, now: Time) -> Markup {
    let Some(waiting) = &request.recovery.waiting else { return html! {} };
    let steps: Vec<_> = waiting.steps.iter().map(|step| names.of_id(step)).collect();
    html! {
        h2 { "Waiting" }
        dl.card id="waiting" {
            @if !steps.is_empty() { (fact("For", steps.join(", "))) }
            dt { "Until" } dd { (timestamp(waiting.until)) span.hint { " (" (units::relative(waiting.until, now)) ")" } }
            @if let Some(data) = &waiting.data {
                (fact("Data", content::body(&data.0)))
            } @else if !may_read {
                (fact("Data", html! { span.hint { (content::HIDDEN) } }))
            }
        }
    }
}

/// The arguments and the result, which the store has left out if the user may not read them.
fn contents(request: &Record) -> Markup {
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
        @if let Some(service) = &record.recovery.service { (fact("Service", service)) }
        @if let Some(reason) = reason(record) { (fact("Reason", reason)) }
        @if let Some(outlook) = record.recovery.outlook.filter(|_| !record.recovery.has_steps) { (fact("On failure", outlook.on_failure.as_str())) }
        @if let Some(step) = next_step(record, now) { (fact("Next", step)) }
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
            dt { "Reserved by" } dd { (investigation.actor) " until " (timestamp(investigation.deadline)) }
        }
        @if let Some(point) = &record.checkpoint {
            dt { "Last checkpoint" }
            dd {
                (point.name.as_str()) ", " (units::size(point.data.0.len() as u64))
                @if may_read { (content::body(&point.data.0)) } @else { div.hint { (content::HIDDEN) } }
            }
        }
    }
}
