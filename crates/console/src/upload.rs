//! The form that takes a file of verdicts or a provider's export, and its dry run. The rules are in [`semel_api::settle`].

use futures_util::future::join_all;
use maud::{Html, html};
use semel_api::{
    auth::Method,
    http::admin::Observed,
    service::{Calls, request::ListRequest},
    settle::{self, Draft, Held, Options, Outcome, Plan, Quarantine, Source, Status},
};
use semel_core::{id::Operation, refusal::Refusal};
use semel_records::data::StateWord;

use super::{
    Answer, Console,
    form::Form,
    html::hidden,
    page::Page,
    plans::{CALLS_MAX, is_final, key_request},
    queue::{self, off_thread},
    session::Session,
    to,
};

impl<C: Calls, O: Observed> Console<C, O> {
    pub(super) async fn settle_form(&self, session: &Session, form: &Form, page: &mut Page) -> Result<(), Refusal> {
        session.caller.permit(Method::Resolve)?;
        page.heading("Settle from a file");
        page.push(self.plan_list(session, form)?);
        page.push(fields(session, form, self.only_step(session, form).await.as_deref().unwrap_or(form.text("step"))));
        Ok(())
    }

    /// The step that holds all requests of a filtered queue. The form shows it, for the user to keep or change.
    async fn only_step(&self, session: &Session, form: &Form) -> Option<String> {
        queue::FILTERS[1..].iter().find_map(|name| form.given(name)).filter(|_| !form.has("step"))?;
        let _turn = self.large_job().ok()?;
        let records = self.to_settle(session, form).await.ok()?;
        let step = records.first()?.step_name().filter(|step| step.as_str() != form.text("operation"))?;
        records.iter().all(|record| record.step_name() == Some(step)).then(|| step.to_string())
    }

    /// Leads to the plan, or shows the form again with what was typed.
    pub(super) async fn dry_run(&self, session: &Session, form: &Form) -> Answer {
        session.caller.permit(Method::Resolve)?;
        match self.plan(session, form).await.and_then(|plan| self.keep_plan(session, form, plan)) {
            Ok(address) => Ok(to(&address)),
            Err(refusal) => {
                let mut page = Page::new(session, "/console/settle", form);
                page.heading("Settle from a file");
                let status = page.rejection(&refusal);
                page.push(fields(session, form, form.text("step")));
                Ok(page.response(status))
            }
        }
    }

    async fn plan(&self, session: &Session, form: &Form) -> Result<Plan, Refusal> {
        let (name, bytes) = form.file().cloned().ok_or_else(|| Refusal::invalid("choose a file"))?;
        let options = Options { file_name: name, written_at: self.node.time(), ..options(form)? };
        let caller = &*session.caller;
        let request = ListRequest { operation: options.operation.clone(), ..Self::held_request(session, form)? };
        let source = off_thread(move || Source::read(&bytes, options)).await??;
        let held = self.all_held(session, form, |record| source.is_about(record)).await?;
        let first = self.calls.list(caller, ListRequest { page_size: 1, ..request.clone() }).await?;
        let quarantine = first.is_in_quarantine.then_some(Quarantine { gap_start: first.gap_start });
        let mut draft = off_thread(move || Draft::new(source, held, quarantine)).await??;
        while let Some((wanted, cursor)) = draft.wanted_page() {
            let request = ListRequest { cursor, older_than_ms: None, ..request.clone() };
            let request = match wanted {
                settle::Page::Completed(operation) => {
                    ListRequest { state: Some(StateWord::Completed), operation: Some(operation), ..request }
                }
                settle::Page::All(operation) => {
                    ListRequest { state: None, operation, principal: None, services: Vec::new(), ..request }
                }
            };
            let page = self.calls.list(caller, request).await?;
            draft.take_page(&page.records.iter().map(Held::from).collect::<Vec<_>>(), page.cursor);
        }
        let (mut answers, tenant) = (Vec::new(), caller.tenant(request.tenant.as_ref())?);
        for keys in draft.wanted_keys().chunks(CALLS_MAX) {
            let calls: Vec<_> =
                keys.iter().map(|key| self.calls.key_status(caller, key_request(&tenant, key))).collect();
            for answer in join_all(calls).await {
                answers.push(match answer {
                    Err(refusal) if is_final(&refusal) => Err(refusal.detail.into_owned()),
                    answer => Ok(Status::from(answer?)),
                });
            }
        }
        let finish = move || {
            draft.take_keys(answers);
            draft.plan()
        };
        Ok(off_thread(finish).await??)
    }
}

fn options(form: &Form) -> Result<Options, Refusal> {
    let field = match form.text("field") {
        "label" => format!("label.{}", form.text("label_name").trim()),
        field => field.to_owned(),
    };
    let step = form.given("step").map(Operation::parse).transpose();
    let outcome = form.number("status")?.or(form.given("body").map(|_| 200)).map(|status| Outcome {
        status,
        content_type: form.given("content_type").map(str::to_owned),
        // A browser sends every line break as CR LF.
        body: form.text("body").replace("\r\n", "\n").into_bytes(),
        ..Outcome::default()
    });
    Ok(Options {
        evidence: form.text("evidence").to_owned(),
        matching: form.given("column").map(|column| format!("{field}={column}").parse()).transpose()?,
        encoding: form.given("encoding").map(str::to_owned),
        ran: statements(form.text("ran")).map(str::parse).collect::<Result<_, _>>()?,
        ignore: row_values(form.text("ignore"))?,
        frees_rest: form.given("rest").is_some(),
        rows: form.number("rows")?,
        as_of: queue::time(form, "as_of")?,
        outcome,
        selection: queue::selection(form)?,
        operation: step.map_err(|error| Refusal::invalid(format!("step: {error}")))?.or(form.operation()?),
        principal: form.given("principal").map(str::to_owned),
        ..Options::default()
    })
}

fn statements(text: &str) -> impl Iterator<Item = &str> {
    text.split(';').filter(|part| !part.trim().is_empty())
}

fn row_values(text: &str) -> Result<Vec<(String, String)>, Refusal> {
    let pair = |part: &str| part.split_once('=').map(|(column, values)| (column.trim().to_owned(), values.to_owned()));
    let pairs: Option<_> = statements(text).map(pair).collect();
    pairs.ok_or_else(|| Refusal::invalid("write rows as COLUMN=VALUE, such as status=paid,settled; type=charge"))
}

/// Errors name the CLI's flags, so the labels show them too.
fn fields(session: &Session, form: &Form, step: &str) -> Html {
    let input = |name: &str, text: &str, flag: &str, example: &str| {
        html! { label.long { span { (text) " " code { (flag) } } input name=(name) value=(form.text(name)) placeholder=(example); } }
    };
    let kinds = [("downstream_key", "downstream key or its UUID"), ("key", "key"), ("label", "label")];
    html! {
        form.card.settle method="post" action="/console/settle" enctype="multipart/form-data" {
            (hidden("csrf", &session.csrf))
            (hidden("tenant", form.text("tenant")))
            fieldset {
                legend { "1. The file" }
                p.hint {
                    "A provider's CSV export of what did run, or an "
                    a href=(form.link("/console/export", &queue::FILTERS, &[])) { "export of the queue" }
                    " in which you have filled in " code { "verdict" } " (completed or no_effect) and, for a completed one, "
                    code { "outcome_body" } ". The latter needs only this part of the form."
                }
                div.filter {
                    label.long { "CSV file" input type="file" name="file" required; }
                    (input("encoding", "Encoding", "--encoding", "utf-8"))
                    label.wide {
                        span { "Where it comes from " code { "--evidence" } }
                        input name="evidence" value=(form.text("evidence")) required placeholder="Goes into the audit log";
                    }
                }
            }
            fieldset {
                legend { "2. The held keys that it is about" }
                div.filter {
                    (input("operation", "Operation", "--operation", "any"))
                    label.long { span { "Its step " code { "--step" } } input name="step" value=(step) placeholder="for a request with steps"; }
                    label { "Principal" input name="principal" value=(form.text("principal")) placeholder="any"; }
                    (queue::filter_fields(form))
                }
            }
            fieldset {
                legend { "3. The requests that it lists have completed" }
                div.filter {
                    (input("column", "The column", "--match", "reference"))
                    label.long {
                        "holds the request's"
                        select name="field" {
                            @for (value, text) in kinds { option value=(value) selected[form.text("field") == value] { (text) } }
                        }
                    }
                    label { "Label name" input name="label_name" value=(form.text("label_name")) placeholder="order, or a loop's id"; }
                    (input("ran", "Successful rows", "--ran", "status=paid,settled or all"))
                    (input("ignore", "Rows to ignore", "--ignore", "type=adjustment"))
                }
                div.filter {
                    (input("status", "Status to replay", "--status", "200"))
                    (input("content_type", "Content type", "", "application/json"))
                    label.wide {
                        span { "Body or step result, in which " code { "{{column}}" } " is the row's value " code { "--completed" } }
                        textarea name="body" rows="1" placeholder=r#"{"id":"{{id}}"}"# { (form.text("body")) }
                    }
                }
            }
            fieldset {
                legend { "4. The rest" }
                label {
                    input type="checkbox" name="rest" value="1" checked[form.given("rest").is_some()];
                    " The selected keys that the file lacks did not happen. Their retries will run. " code { "--rest-no-effect" }
                }
                p.hint {
                    "This needs “Held since” " code { "--since" } " above, set to the start of the file. The dry run says how early that must be."
                }
                div.filter {
                    label.long {
                        span { "Complete up to (UTC) " code { "--as-of" } }
                        input type="datetime-local" step="1" name="as_of" value=(form.text("as_of"));
                    }
                    (input("rows", "Provider's row count", "--rows", ""))
                }
            }
            div id="problem" {}
            button { "Dry run" } " " span.hint { "Nothing changes until you apply its plan." }
        }
    }
}
