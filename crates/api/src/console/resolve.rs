//! The verdict form, and applying it to one record.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use maud::{Markup, html};
use semel_core::{
    id::{Position, RecordId, Time, Uuid},
    limits,
    records::data::StateWord,
    refusal::Refusal,
};
use semel_runtime::entropy;

use super::{
    Answer, Console,
    form::{Form, address},
    html::hidden,
    pending::Waiting,
    session::Session,
    to, units,
};
use crate::{
    auth::{Caller, Method},
    http::admin::Observed,
    service::{
        Calls,
        answer::Record,
        request::{GetRequest, Headers, InvestigateRequest, Outcome, Payload, ResolveRequest, Statement, Verdict},
    },
    settle::Entry,
};

/// Whether the owner's lease expired on a record that stays in progress. No other record in progress has a reason.
pub(super) fn is_abandoned(record: &Record) -> bool {
    record.state == StateWord::InProgress && record.reason.is_some()
}

/// Whether the record accepts a verdict.
pub(super) fn is_resolvable(record: &Record) -> bool {
    record.state == StateWord::Indeterminate || is_abandoned(record)
}

/// A submitted verdict form.
#[derive(Clone)]
pub(super) enum Decision {
    /// Confirms the verdict that another person proposed.
    Confirm,
    New {
        verdict: Verdict,
        evidence: Statement,
        request_id: Option<Uuid>,
    },
}

impl Decision {
    pub(super) fn parse(form: &Form, now: Time) -> Result<Self, Refusal> {
        let verdict = match form.text("verdict") {
            "confirm" => return Ok(Self::Confirm),
            "completed" => Verdict::Completed(outcome(form)?),
            "no_effect" => Verdict::NoEffect,
            "unknown" => {
                let minutes: u64 = form.number("minutes")?.unwrap_or(15);
                let ms = minutes.saturating_mul(60_000).min(limits::CONSOLE_ASK_AGAIN_MS_MAX);
                Verdict::Unknown { check_again_at: now.plus_ms(ms) }
            }
            _ => return Err(Refusal::invalid("choose a verdict: completed, no_effect or unknown")),
        };
        let evidence = statement(form.text("evidence").trim().replace("\r\n", "\n"))?;
        Ok(Self::New { verdict, evidence, request_id: form.given("request_id").and_then(Uuid::parse_hyphenated) })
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
        self.apply(caller, &id, form.version()?, Decision::parse(form, self.node.time())?).await?;
        Ok(to(&address("/console/record", &id)))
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
            Decision::Confirm => {
                let request = self.pending.confirm(id, version, by)?.request;
                let evidence = statement(format!("{} (confirmed by {by})", request.evidence.as_str()))?;
                ResolveRequest { evidence, ..request }
            }
            Decision::New { verdict, evidence, request_id } => {
                let request = request(id, version, verdict, evidence, request_id);
                if self.two_person {
                    // Only records that exist take up room among the pending verdicts.
                    self.calls.get(caller, GetRequest { record: id.clone().into(), with_outcome: false }).await?;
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
        let record = self.calls.investigate(&session.caller, request).await?;
        Ok(to(&address("/console/record", &record.id)))
    }
}

fn outcome(form: &Form) -> Result<Outcome, Refusal> {
    let body = match form.given("body_is_base64") {
        Some(_) => STANDARD
            .decode(form.text("body").split_whitespace().collect::<String>())
            .map_err(|_| Refusal::invalid("the body is not valid base64; correct it or clear the base64 checkbox"))?,
        // A browser sends every line break as CR LF.
        None => form.text("body").replace("\r\n", "\n").into_bytes(),
    };
    if body.len() > limits::OUTCOME_BYTES_MAX as usize {
        let limit = units::size(limits::OUTCOME_BYTES_MAX.into());
        return Err(Refusal::invalid(format!("the body is too large; the limit is {limit}")));
    }
    Ok(plain_outcome(form.number("status")?.unwrap_or(200), form.given("content_type").map(str::to_owned), body))
}

fn plain_outcome(status: i32, content_type: Option<String>, body: Vec<u8>) -> Outcome {
    Outcome { status, headers: Headers::default(), content_type, body: Payload(body.into()), valid_until: None }
}

/// The call for one verdict of a plan.
pub(super) fn planned(entry: &Entry, evidence: Statement, request_id: Uuid) -> ResolveRequest {
    let verdict = entry.outcome.clone().map_or(Verdict::NoEffect, |outcome| {
        Verdict::Completed(plain_outcome(outcome.status, outcome.content_type, outcome.body))
    });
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

/// A verdict that waits for confirmation.
pub(super) fn proposal(waiting: &Waiting) -> Markup {
    let verdict = match &waiting.request.verdict {
        Verdict::Completed(outcome) => format!("it took effect, with status {}", outcome.status),
        Verdict::NoEffect => "it had no effect".to_owned(),
        Verdict::Unknown { .. } => "still unknown".to_owned(),
    };
    let evidence = waiting.request.evidence.as_str();
    html! { div.prose { strong { (waiting.by) } " proposes: " (verdict) ". Evidence: " (evidence) } }
}

/// The fields that [`Decision::parse`] reads, and the submit button.
pub(super) fn verdict_fields(two_person: bool) -> Markup {
    let no_effect = html! { label { input type="radio" name="verdict" value="no_effect"; " No, and it never will. A retry may run." } };
    verdict_fields_with(two_person, no_effect)
}

/// The same, with something else in the place of the choice that frees the key.
pub(super) fn verdict_fields_with(two_person: bool, no_effect: Markup) -> Markup {
    html! {
        // Submitting the same form twice returns the first result.
        (hidden("request_id", &Uuid(entropy::bytes()).hyphenated()))
        fieldset {
            legend { "Did the request take effect?" }
            label { input type="radio" name="verdict" value="completed" required; " Yes. Retries get this outcome:" }
            div.of {
                label { "Status " input name="status" inputmode="numeric" value="200" size="4"; }
                label { "Content type " input name="content_type" value="application/json" size="16"; }
                label { "Body " textarea name="body" rows="3" {} }
                label { input type="checkbox" name="body_is_base64" value="1"; " The body is base64" }
            }
            (no_effect)
            label {
                input type="radio" name="verdict" value="unknown"; " Still unknown. Check again in "
                input name="minutes" inputmode="numeric" value="15" size="4" aria-label="Minutes"; " minutes."
            }
        }
        label for="evidence" { "Evidence: what did you check? (required)" }
        textarea id="evidence" name="evidence" rows="2" required maxlength=(limits::STATEMENT_BYTES_MAX) {}
        @if two_person { p.hint { "A second person must confirm the verdict." } }
        button { "Resolve" }
    }
}
