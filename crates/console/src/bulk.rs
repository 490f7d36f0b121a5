//! Resolves many records at once: select in a list, review, then apply one verdict to each record separately.
//!
//! It frees no keys. That needs evidence about each one, which `upload` takes from a file.

use axum::body::Body;
use futures_util::future::join_all;
use http::{Response, StatusCode};
use maud::{Html, html};
use semel_api::{
    auth::Method,
    http::admin::Observed,
    service::{
        Calls,
        answer::Record,
        describe::{DESCRIBED_MAX, Detail},
    },
};
use semel_core::{
    id::{Position, RecordId},
    refusal::Refusal,
};
use semel_records::data::StateWord;

use super::{
    Answer, Console,
    form::{Form, identity},
    html::{badge, hidden, key_link, operation, sentence, state, table},
    page::{Page, error},
    pending::Pending,
    resolve::{Decision, proposal, response_fields, verdict_fields},
    session::Session,
    typed::Typed,
};

/// Records in one submission: a page of exact matches and a page of scanned ones.
pub(super) const SELECTED_MAX: usize = 2 * semel_core::limits::CONSOLE_PAGE_ROWS as usize;
/// Each selected record is a form field with this prefix and a row number.
const FIELD_PREFIX: &str = "record.";

/// A selected record.
struct Selected {
    id: RecordId,
    /// The version that the user saw in the list.
    version: Position,
    /// Its full name, unless it is gone.
    name: Option<String>,
}

impl Selected {
    fn cell(&self) -> Html {
        html! { @if let Some(name) = &self.name { span.prose { (sentence(name)) } } @else { (operation(&self.id.operation)) } }
    }
}

/// The checkbox that selects a row.
pub(super) fn checkbox(row: usize, record: &Record) -> Html {
    let (name, value) = field(row, &record.id, record.version);
    html! { input type="checkbox" name=(name) value=(value) aria-label={ "Select " (record.id.key.as_str()) }; }
}

fn field(row: usize, id: &RecordId, version: Position) -> (String, String) {
    let mut value = form_urlencoded::Serializer::new(String::new());
    value.extend_pairs(identity(id)).append_pair("version", &version.to_string());
    (format!("{FIELD_PREFIX}{row:03}"), value.finish())
}

impl<C: Calls, O: Observed> Console<C, O> {
    /// Reads and authorizes the whole selection before anything is changed.
    async fn selection(&self, session: &Session, form: &Form) -> Result<Vec<Selected>, Refusal> {
        session.caller.permit(Method::Resolve)?;
        let mut selection = Vec::new();
        for row in form.nested(FIELD_PREFIX) {
            if selection.len() == SELECTED_MAX {
                return Err(Refusal::invalid(format!("too many records; select at most {SELECTED_MAX}")));
            }
            let name = row.record(Self::tenant(session, &row)?)?;
            let tenant = session.caller.authorize(Method::Resolve, name.tenant.as_ref(), &name.operation)?;
            selection.push(Selected { id: name.within(tenant), version: row.version()?, name: None });
        }
        if selection.is_empty() {
            return Err(Refusal::invalid("no records are selected; go back and select at least one"));
        }
        for part in selection.chunks_mut(DESCRIBED_MAX) {
            let views = self.views(&session.caller, part.iter().map(|one| &one.id).collect(), Detail::Brief).await?;
            for one in part {
                one.name =
                    views.iter().find(|view| view.record().id == one.id).map(|view| view.subject().full_name.clone());
            }
        }
        Ok(selection)
    }

    /// Shows the selected records and asks for the verdict.
    pub(super) async fn review(&self, session: &Session, form: &Form) -> Answer {
        let selection = self.selection(session, form).await?;
        Ok(self.ask(session, form, &selection, None))
    }

    /// `rejected` is why the verdict in the form can't be used.
    fn ask(
        &self,
        session: &Session,
        form: &Form,
        selection: &[Selected],
        rejected: Option<&Refusal>,
    ) -> Response<Body> {
        let mut page = Page::new(session, "", form);
        page.heading("Resolve selected records");
        let status = rejected.map_or(StatusCode::OK, |refusal| page.rejection(refusal));
        let typed = rejected.map_or(Typed::default(), |_| Typed::of(form));
        page.push(review(session, form, selection, self.two_person.then_some(&self.pending), typed));
        page.response(status)
    }

    /// Applies the verdict, and shows the result for each record.
    pub(super) async fn settle_many(&self, session: &Session, form: &Form) -> Answer {
        let selection = self.selection(session, form).await?;
        if form.text("verdict") == "no_effect" && selection.len() > 1 {
            let detail = "keys are not freed in bulk without evidence for each; use Settle with the provider's export \
                          or a file of verdicts, or resolve them one by one";
            return Err(Refusal::invalid(detail));
        }
        let decision = match Decision::parse(form, self.node.time()) {
            Ok(decision) => decision,
            Err(refusal) => return Ok(self.ask(session, form, &selection, Some(&refusal))),
        };
        let decisions = form.nested(FIELD_PREFIX).map(|row| match &decision {
            Decision::Confirm(_) => Decision::confirming(&row),
            new => new.clone(),
        });
        let rows = selection.iter().zip(decisions);
        let calls: Vec<_> = rows.map(|(one, it)| self.apply(&session.caller, &one.id, one.version, it)).collect();
        let results = join_all(calls).await;
        let mut page = Page::new(session, "", form);
        page.heading("Results");
        page.push(report(form, &selection, &results));
        Ok(page.response(StatusCode::OK))
    }
}

/// `pending` is given if verdicts need a second person.
fn review(session: &Session, form: &Form, selection: &[Selected], pending: Option<&Pending>, typed: Typed<'_>) -> Html {
    let (mut rows, mut all, mut confirmable) = (Vec::new(), Vec::new(), Vec::new());
    for (row, one @ Selected { id, version, .. }) in selection.iter().enumerate() {
        let (name, value) = field(row, id, *version);
        let waiting = pending.and_then(|pending| pending.of(id, *version));
        // Only verdicts shown on this page are confirmed, not ones proposed after it was loaded.
        if let Some(waiting) = waiting.as_ref().filter(|waiting| waiting.by != session.caller.actor(None)) {
            confirmable.push(hidden(&name, &format!("{value}&proposal={}", waiting.id)));
        }
        all.push(hidden(&name, &value));
        rows.push([key_link(id), one.cell(), waiting.map(|it| proposal(&it, &session.people)).unwrap_or_default()]);
    }
    let submit = |fields: &[Html], content: Html| {
        html! {
            form.card method="post" action="/console/resolve-many" {
                (hidden("csrf", &session.csrf))
                (hidden("tenant", form.text("tenant")))
                @for field in fields { (field) }
                (content)
            }
        }
    };
    html! {
        p.notice {
            "Selected: " strong { (selection.len()) } ". Each record gets the same verdict, evidence and outcome, "
            "so do not put one customer's data in the body."
        }
        (table(["Key", "Request", if pending.is_some() { "Proposed verdict" } else { "" }], rows))
        @if !confirmable.is_empty() {
            (submit(&confirmable, html! {
                button name="verdict" value="confirm" { "Confirm proposed verdicts (" (confirmable.len()) ")" }
            }))
        }
        (submit(&all, verdict_fields(&html! { "these requests" }, html! {
            label { (typed.verdict("completed")) " " strong { "They happened." } }
            (response_fields(typed))
            p.hint {
                "To free keys, " a href=(form.link("/console/settle", &["tenant"], &[])) { "settle them from a file" }
                " or open each record. If just one of them did run, its retry would run it again."
            }
        }, pending.is_some(), typed)))
    }
}

fn report(form: &Form, selection: &[Selected], results: &[Result<Option<StateWord>, Refusal>]) -> Html {
    let applied = results.iter().filter(|result| matches!(result, Ok(Some(_)))).count();
    let failed = results.iter().filter(|result| result.is_err()).count();
    let waiting = results.len() - applied - failed;
    let rows = selection.iter().zip(results).map(|(one, result)| {
        let result = match result {
            Ok(Some(StateWord::Indeterminate)) if form.text("verdict") == "no_effect" => {
                html! { "It stays open until a worker has run it" }
            }
            Ok(Some(StateWord::Indeterminate | StateWord::InProgress)) => html! { "Its outcome is still unknown" },
            Ok(Some(new)) => state(*new),
            Ok(None) => badge("needs_confirmation"),
            Err(refusal) => html! { (badge("error")) (error(refusal)) },
        };
        [key_link(&one.id), one.cell(), result]
    });
    html! {
        p.card.refused[failed > 0] role="status" {
            "Verdict recorded for " (applied) " of " (results.len()) "."
            @if waiting > 0 { " Waiting for a second person: " (waiting) "." }
            @if failed > 0 { " Errors: " (failed) "." }
        }
        (table(["Key", "Request", "Result"], rows))
        p { a href=(form.link("/console/queue", &["tenant"], &[])) { "Back to the queue" } }
    }
}
