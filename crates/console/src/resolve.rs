//! Reads and applies a person's decision on one record.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::StatusCode;
use maud::{Html, html};
use semel_api::{
    auth::{Caller, Method, People},
    http::admin::Observed,
    rpc::request::content_type as checked_content_type,
    service::{
        Calls,
        answer::Record,
        reconcile::{outcome::Reader, steer::SteerRequest},
        request::{GetRequest, Headers, InvestigateRequest, Outcome, Payload, ResolveRequest, Statement, Verdict},
    },
    settle::Entry,
};
use semel_core::{
    id::{Position, RecordId, Time, Uuid, hex},
    json::Json,
    limits,
    refusal::{Code, Refusal},
};
use semel_records::data::{StateWord, Steering};
use semel_runtime::entropy;
use sha2::{Digest, Sha256};

use super::{
    Answer, Console, content,
    form::{Form, identity},
    html::{hidden, sentence},
    page::Page,
    pending::Waiting,
    session::Session,
    to,
    typed::{Typed, is_correctable},
    units,
};

/// For how long a request's page keeps reloading after a decision, ms. Workers try a call at least once a minute.
const RELOAD_MS: u64 = 70_000;

/// Whether the owner's lease expired on a record that stays in progress. No other record in progress has a reason.
pub(super) fn is_abandoned(record: &Record) -> bool {
    record.state == StateWord::InProgress && record.reason.is_some()
}

/// The id under which the store answers a repeat of this form. It covers every field, because a browser's Back keeps the
/// page's random id, and a changed decision must not pass for a repeat.
fn request_id(form: &Form) -> Option<Uuid> {
    form.given("request_id")?;
    let mut fields: Vec<_> = form.fields().collect();
    fields.sort_unstable();
    let text = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
    Sha256::digest(text).first_chunk().copied().map(Uuid)
}

/// A submitted verdict form.
#[derive(Clone)]
pub(super) enum Decision {
    /// Confirms the verdict that another person proposed, which had this [id](Waiting::id) when it was shown.
    Confirm(Option<String>),
    New {
        verdict: Verdict,
        evidence: Statement,
        request_id: Option<Uuid>,
    },
}

impl Decision {
    pub(super) fn confirming(form: &Form) -> Self {
        Self::Confirm(form.given("proposal").map(str::to_owned))
    }

    pub(super) fn parse(form: &Form, now: Time) -> Result<Self, Refusal> {
        let verdict = match form.text("verdict") {
            "confirm" => return Ok(Self::confirming(form)),
            "completed" if form.has("result") => Verdict::Completed(step_result(form)?),
            "declined" => Verdict::Completed(step_refusal(form)?),
            "correct" if form.has("result") => Verdict::Corrected(step_result(form)?),
            "correct" => Verdict::Corrected(step_refusal(form)?),
            "completed" => Verdict::Completed(outcome(form)?),
            "no_effect" => Verdict::NoEffect,
            "unknown" => {
                let minutes: u64 = form.number("minutes")?.unwrap_or(15);
                let ms = minutes.saturating_mul(60_000).min(limits::CONSOLE_ASK_AGAIN_MS_MAX);
                Verdict::Unknown { check_again_at: now.plus_ms(ms) }
            }
            _ => return Err(Refusal::invalid("choose a verdict: completed, no_effect, declined or unknown")),
        };
        let evidence = statement(form.text("evidence").trim().replace("\r\n", "\n"))?;
        Ok(Self::New { verdict, evidence, request_id: request_id(form) })
    }
}

impl<C: Calls, O: Observed> Console<C, O> {
    /// Handles the verdict form of a record's page.
    pub(super) async fn settle(&self, session: &Session, form: &Form) -> Answer {
        let caller = &session.caller;
        caller.permit(Method::Resolve)?;
        let name = form.record(Self::tenant(session, form)?)?;
        let tenant = caller.authorize(Method::Resolve, name.tenant.as_ref(), &name.operation)?;
        let id = name.within(tenant);
        let request = Self::sender(form, &id)?;
        let apply = async {
            let decision = Decision::parse(form, self.node.time())?;
            let finding = match &decision {
                Decision::Confirm(_) => "the verdict that you have confirmed",
                Decision::New { verdict, .. } => finding(verdict),
            };
            let state = self.apply(caller, &id, form.version()?, decision).await?;
            let done = if state.is_some() { "Recorded" } else { "Proposed to a second person" };
            Ok(format!("{done} for {}: {finding}.", subject(form)))
        };
        match apply.await {
            Ok(done) => Ok(to(&self.page_after(session, &request, &done))),
            Err(refusal) => self.ask_again(session, form, &id, refusal).await,
        }
    }

    /// Shows the page again whose form about this record was refused, if a correction can help.
    async fn ask_again(&self, session: &Session, form: &Form, id: &RecordId, refusal: Refusal) -> Answer {
        if !is_correctable(&refusal) {
            return Err(refusal);
        }
        let mut page = Page::new(session, "", form);
        let status = page.rejection(&refusal);
        let shown = self.request_with(session, form, &Self::sender(form, id)?, Typed::of(form), &mut page).await;
        shown.map(|()| page.response(status)).map_err(|_| refusal)
    }

    /// The request whose page has sent a form about this record.
    fn sender(form: &Form, id: &RecordId) -> Result<RecordId, Refusal> {
        let request = form.nested("page").next().map(|page| page.record(None)).transpose()?;
        Ok(request.map_or_else(|| id.clone(), |name| name.within(id.tenant.clone())))
    }

    /// The address of that page, which confirms what was done.
    fn page_after(&self, session: &Session, request: &RecordId, done: &str) -> String {
        let until = self.node.time().plus_ms(RELOAD_MS).0.to_string();
        let proof = proof(session, done);
        let fields = [&identity(request)[..], &[("done", done), ("proof", &proof), ("reload_until", &until)]].concat();
        Form::default().link("/console/record", &[], &fields)
    }

    /// Continues or stops a request.
    pub(super) async fn steer(&self, session: &Session, form: &Form) -> Answer {
        let (caller, record) = (&session.caller, form.record(Self::tenant(session, form)?)?);
        let tenant = caller.authorize(Method::Resolve, record.tenant.as_ref(), &record.operation)?;
        let id = record.clone().within(tenant);
        let verb = if form.text("decision") == "stop" { "stopped" } else { "continued" };
        let next = self.page_after(session, &Self::sender(form, &id)?, &format!("You have {verb} {}.", subject(form)));
        let reason = match Statement::parse("reason", form.text("reason").trim().to_owned()) {
            Ok(reason) => reason,
            Err(refusal) => return self.ask_again(session, form, &id, refusal).await,
        };
        let steering = match form.text("decision") {
            "stop" => Steering::Stop,
            "continue" | "skip_steps" if form.given("removed").is_some() && !self.two_person => Steering::Skip,
            "continue" | "skip_steps" => Steering::Continue,
            "run_items" if self.two_person => {
                let detail =
                    "one person alone can't run the unknown items here; use `semel continue --unknown-items run`";
                return Err(Refusal::new(Code::Forbidden, detail));
            }
            "run_items" if form.given("may_repeat").is_none() => {
                let refusal = Refusal::invalid("to run the unknown items, tick \"They may run twice\"");
                return self.ask_again(session, form, &id, refusal).await;
            }
            "run_items" => Steering::RunItems,
            "hold_items" => Steering::HoldItems,
            _ => {
                return Err(Refusal::invalid("choose a decision: continue, skip_steps, run_items, hold_items or stop"));
            }
        };
        let version = Some(form.version()?);
        let request = SteerRequest { record, reason, request_id: request_id(form), version, steering };
        let answer = match steering {
            Steering::Stop => self.calls.stop_request(caller, request).await,
            _ => self.calls.continue_request(caller, request).await,
        };
        match answer {
            Ok(_) => Ok(to(&next)),
            Err(refusal) => self.ask_again(session, form, &id, refusal).await,
        }
    }

    /// Returns the record's new state, or `None` if the verdict now waits for a second person.
    pub(super) async fn apply(
        &self,
        caller: &Caller,
        id: &RecordId,
        version: Position,
        decision: Decision,
    ) -> Result<Option<StateWord>, Refusal> {
        let by = caller.actor(None);
        let request = match decision {
            Decision::Confirm(seen) => {
                let request = self.pending.confirm(id, version, seen.as_deref(), by)?.request;
                let evidence = statement(format!("{} (confirmed by {by})", request.evidence.as_str()))?;
                ResolveRequest { evidence, ..request }
            }
            Decision::New { verdict, evidence, request_id } => {
                let request = request(id, version, verdict, evidence, request_id);
                if self.two_person {
                    // Only records that exist take up room among the pending verdicts.
                    let record =
                        self.calls.get(caller, GetRequest { record: id.clone().into(), with_outcome: false }).await?;
                    check_proposal(&record, &request)?;
                    let evidence = statement(format!("{} (found by {by})", request.evidence.as_str()))?;
                    self.pending.keep(id.clone(), ResolveRequest { evidence, ..request }, by)?;
                    return Ok(None);
                }
                request
            }
        };
        let answer = self.calls.resolve(caller, request).await?;
        self.pending.end(id, version);
        Ok(Some(answer.state))
    }

    /// Reserves a record for the user.
    pub(super) async fn reserve(&self, session: &Session, form: &Form) -> Answer {
        let request = InvestigateRequest {
            record: form.record(Self::tenant(session, form)?)?,
            lease_ms: Some(limits::CONSOLE_INVESTIGATION_MS),
            actor: None,
            version: Some(form.version()?),
            resolver: Default::default(),
        };
        let (record, _) = self.calls.investigate(&session.caller, request).await?;
        let (request, done) = (Self::sender(form, &record.id)?, format!("You have reserved {}.", subject(form)));
        if form.given("verdict").or(form.given("evidence")).is_none() {
            return Ok(to(&self.page_after(session, &request, &done)));
        }
        // A redirect would lose what was typed. The reservation has changed the version, so the form gets the new one.
        let (typed, mut page) = (form.without("version"), Page::new(session, "", form));
        page.push(notice(&done));
        self.request_with(session, form, &request, Typed::of(&typed), &mut page).await?;
        Ok(page.response(StatusCode::OK))
    }
}

/// The name under which a form has shown its record.
fn subject(form: &Form) -> &str {
    form.given("subject").unwrap_or(form.text("key"))
}

/// Only this session's own redirect can have it, so no link can tell a person that something was recorded.
fn proof(session: &Session, done: &str) -> String {
    hex(&Sha256::new().chain_update(session.csrf.as_bytes()).chain_update(done).finalize()[..16])
}

/// Says what the form has done that has led to this address.
pub(super) fn confirmation(session: &Session, address: &Form) -> Html {
    let done = address.given("done").filter(|done| address.text("proof") == proof(session, done));
    done.map(notice).unwrap_or_default()
}

fn notice(done: &str) -> Html {
    html! { p.card.prose id="done" role="status" { (sentence(done)) } }
}

/// Refuses at once what would only be refused when the second person confirms it.
fn check_proposal(record: &Record, request: &ResolveRequest) -> Result<(), Refusal> {
    if record.version != request.version {
        let detail = "it has changed since you looked. Nothing was proposed, so look at it again before you decide";
        return Err(Refusal::new(Code::VersionChanged, detail));
    }
    match &request.verdict {
        Verdict::Completed(outcome) | Verdict::Corrected(outcome) => Reader::of(record).check(outcome),
        Verdict::NoEffect | Verdict::Unknown { .. } => Ok(()),
    }
}

/// The result of a step or of a durable function.
fn json_outcome(status: i32, text: &str) -> Result<Outcome, Refusal> {
    check_size(text.as_bytes())?;
    if Json::parse(text.as_bytes()).is_err() {
        return Err(Refusal::invalid(
            "the result is missing or is not JSON; put text in double quotes, as in \"sh_1\", or write null if \
             there is none",
        ));
    }
    Ok(plain_outcome(status, Some("application/json".to_owned()), text.trim().replace("\r\n", "\n").into_bytes()))
}

fn check_size(body: &[u8]) -> Result<(), Refusal> {
    if body.len() > limits::OUTCOME_BYTES_MAX as usize {
        let limit = units::size(limits::OUTCOME_BYTES_MAX.into());
        return Err(Refusal::invalid(format!("the body is too large; the limit is {limit}")));
    }
    Ok(())
}

fn step_refusal(form: &Form) -> Result<Outcome, Refusal> {
    let headers = Headers::parse([(semel_api::service::request::DECLINED.to_owned(), "true".to_owned())].into())?;
    Ok(Outcome { headers, ..json_outcome(422, form.given("refusal").unwrap_or("null"))? })
}

/// Code that expects an object would fail on a text in every attempt.
fn step_result(form: &Form) -> Result<Outcome, Refusal> {
    let given = Json::parse(form.text("result").as_bytes()).ok().as_ref().map(content::shape);
    let usual = form.given("shape").filter(|_| form.given("other_shape").is_none());
    if let Some((given, usual)) = given.zip(usual)
        && given.chars().next() != usual.chars().next()
    {
        return Err(Refusal::invalid(format!(
            "this step usually returns {usual}; either correct the result or tick \"This result has another form\""
        )));
    }
    json_outcome(200, form.text("result"))
}

fn outcome(form: &Form) -> Result<Outcome, Refusal> {
    let body = match form.given("body_is_base64") {
        Some(_) => STANDARD
            .decode(form.text("body").split_whitespace().collect::<String>())
            .map_err(|_| Refusal::invalid("the body is not valid base64; correct it or clear the base64 checkbox"))?,
        // A browser sends every line break as CR LF.
        None => form.text("body").replace("\r\n", "\n").into_bytes(),
    };
    check_size(&body)?;
    if form.text("body").trim().is_empty() != form.given("no_body").is_some() {
        return Err(Refusal::invalid("either enter the body that retries should get or tick \"It has no body\""));
    }
    let content_type = form.given("content_type").map(str::trim).filter(|kind| !kind.is_empty());
    let content_type = content_type.map(|kind| checked_content_type(kind.to_owned())).transpose()?;
    let location = form.given("location").map(str::trim).filter(|address| !address.is_empty());
    if location.is_some_and(|address| !address.bytes().all(|byte| byte.is_ascii_graphic())) {
        return Err(Refusal::invalid("the location must be an address without spaces, such as /orders/7"));
    }
    let headers = Headers::parse(location.map(|to| ("location".to_owned(), to.to_owned())).into_iter().collect())?;
    let status = form.number("status")?.unwrap_or(200);
    Ok(Outcome { headers, ..plain_outcome(status, content_type, body) })
}

fn plain_outcome(status: i32, content_type: Option<String>, body: Vec<u8>) -> Outcome {
    Outcome { status, headers: Headers::default(), content_type, body: Payload(body.into()), valid_until: None }
}

/// The call for one verdict of a plan.
pub(super) fn planned(entry: &Entry, evidence: Statement, request_id: Uuid) -> ResolveRequest {
    let verdict = entry.outcome.as_ref().map_or(Verdict::NoEffect, |outcome| Verdict::Completed(outcome.to_request()));
    request(&entry.id, entry.version, verdict, evidence, Some(request_id))
}

fn request(
    id: &RecordId,
    version: Position,
    verdict: Verdict,
    evidence: Statement,
    request_id: Option<Uuid>,
) -> ResolveRequest {
    ResolveRequest {
        record: id.clone().into(),
        version,
        verdict,
        actor: None,
        evidence,
        request_id,
        resolver: Default::default(),
        receipt_fence: None,
    }
}

pub(super) fn statement(text: String) -> Result<Statement, Refusal> {
    Statement::parse("evidence", text)
}

fn finding(verdict: &Verdict) -> &'static str {
    match verdict {
        Verdict::Completed(outcome) if content::is_refusal(&outcome.headers) => "it was refused",
        Verdict::Completed(_) => "it took effect",
        Verdict::Corrected(_) => "its value is corrected",
        Verdict::NoEffect => "it had no effect",
        Verdict::Unknown { .. } => "its outcome is still unknown",
    }
}

/// A verdict that waits for confirmation.
pub(super) fn proposal(waiting: &Waiting, people: &People) -> Html {
    let ResolveRequest { verdict, evidence, .. } = &waiting.request;
    html! {
        div.prose {
            strong { (people.name(&waiting.by)) } " proposes: " (finding(verdict))
            @if let Verdict::Completed(outcome) = verdict && !content::is_refusal(&outcome.headers) {
                ", with status " (outcome.status)
                @if let Some(location) = outcome.headers.as_map().get("location") { " and the location " code { (location) } }
            }
            ". Evidence: " (people.named_in(evidence.as_str()))
        }
    }
}

/// The fields of the response that retries of a completed request get.
pub(super) fn response_fields(typed: Typed<'_>) -> Html {
    html! {
        div.of {
            div.hint { "Retries get this response. It can't be changed later." }
            label { "Status " input name="status" inputmode="numeric" value=(typed.text_or("status", "200")) size="4"; }
            label { "Content type " input name="content_type" value=(typed.text_or("content_type", "application/json")) size="16"; }
            label { "Location, if the response has that header " input name="location" value=(typed.text_or("location", "")) placeholder="/orders/7"; }
            label { "Body " textarea name="body" rows="3" data-checked { (typed.lines("body")) } }
            label { (typed.checkbox("no_body")) " It has no body" }
            label { (typed.checkbox("body_is_base64")) " The body is base64" }
        }
    }
}

/// The fields that [`Decision::parse`] reads around the given choices, and the submit button.
pub(super) fn verdict_fields(subject: &Html, choices: Html, two_person: bool, typed: Typed<'_>) -> Html {
    html! {
        // Submitting the same form twice returns the first result.
        (hidden("request_id", &entropy::uuid().hyphenated()))
        fieldset {
            legend.prose { "Did " (subject) " take effect?" }
            (choices)
            label { (typed.verdict("unknown")) " " strong { "I can't tell yet." } " Only add a note." }
            div.of { label { "Check again in " input name="minutes" inputmode="numeric" value=(typed.text_or("minutes", "15")) size="4"; " minutes" } }
        }
        label {
            "Evidence: what did you check? (required)"
            textarea name="evidence" rows="2" required maxlength=(limits::STATEMENT_BYTES_MAX) { (typed.lines("evidence")) }
        }
        @if two_person { p.hint { "A second person must confirm the verdict." } }
        button.prose { "Resolve " (subject) }
    }
}
