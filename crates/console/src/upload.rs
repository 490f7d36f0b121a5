//! Settling from a file, as a conversation: the person uploads it, sees its columns and values, and says what they mean.
//! That leads to a plan. The rules are in [`semel_api::settle`].

mod answers;
mod kept;
mod questions;

use std::sync::Arc;

use futures_util::future::join_all;
use semel_api::{
    auth::Method,
    http::admin::Observed,
    service::{Calls, request::ListRequest},
    settle::{self, Column, Draft, Fit, Held, Mistakes, Options, Plan, Quarantine, Selection, Source, Status, Survey},
};
use semel_core::refusal::Refusal;
use semel_records::data::StateWord;
use tokio::time::Instant;

pub(super) use self::kept::Uploads;
use self::{
    answers::{Answers, Errors, Filters},
    kept::{Last, Upload, Uploader},
    questions::Questions,
};
use super::{
    Answer, Console,
    form::Form,
    page::Page,
    plans::{CALLS_MAX, Input, Origin, is_final, key_request},
    queue::{self, off_thread},
    session::Session,
    to, units,
};

const GONE: &str = "this node no longer has the file, so choose it again. It keeps your last few files for an hour, and \
                    not across a restart";

/// What the form needs to know of a file and of the held requests.
#[derive(Default)]
struct Look {
    /// None if the file can't be read.
    contents: Option<Contents>,
    fits: Vec<Fit>,
    is_in_quarantine: bool,
}

struct Contents {
    columns: Vec<Column>,
    rows: usize,
    headings_line: usize,
    digest: String,
    /// Otherwise it is a provider's export.
    has_verdicts: bool,
    /// Whether it has verdicts, and the columns by which an export of the queue names its records.
    names_records: bool,
    has_export_time: bool,
}

impl Contents {
    fn of(survey: &Survey) -> Self {
        let has_verdicts = survey.has("verdict");
        Self {
            columns: survey.columns(),
            rows: survey.rows(),
            headings_line: survey.headings_line(),
            digest: survey.digest.clone(),
            has_verdicts,
            names_records: has_verdicts
                && (survey.has("downstream_key") || survey.has("key") && survey.has("operation")),
            has_export_time: survey.has("exported_at"),
        }
    }
}

impl<C: Calls, O: Observed> Console<C, O> {
    fn uploader(session: &Session, form: &Form) -> Result<Uploader, Refusal> {
        session.caller.permit(Method::Resolve)?;
        let tenant = session.caller.tenant(Self::tenant(session, form)?.as_ref())?;
        Ok(Uploader { tenant, actor: session.caller.actor(None).to_owned() })
    }

    /// Asks for a file, or about the one that was uploaded. To correct a plan, it starts with that plan's answers.
    pub(super) fn settle_form(&self, session: &Session, form: &Form, page: &mut Page) -> Result<(), Refusal> {
        let upload = self.uploads.find(&Self::uploader(session, form)?, form.text("upload"));
        let last = upload.as_ref().map(|upload| upload.last.lock().clone());
        let answers =
            self.answers_of(session, form.text("corrects")).or(last.as_ref().map(|last| Arc::clone(&last.answers)));
        let mut errors = Errors::default();
        if upload.is_none() && form.has("upload") {
            errors.add("file", GONE);
        }
        let corrects = form.given("corrects").or(answers.as_ref().and_then(|answers| answers.given("corrects")));
        // A link may select requests, but must not fill in an answer.
        let selected = || form.only(|name| name == "step" || queue::FILTERS.contains(&name));
        let answers = answers.as_deref().map_or_else(selected, Form::without_file);
        let answers = answers.with("corrects", corrects.unwrap_or_default());
        let look = last.map(|last| last.look).unwrap_or_default();
        self.show_questions(session, &answers, &errors, upload.as_deref(), &look, page)
    }

    fn show_questions(
        &self,
        session: &Session,
        form: &Form,
        errors: &Errors,
        upload: Option<&Upload>,
        look: &Look,
        page: &mut Page,
    ) -> Result<(), Refusal> {
        let corrected = form.given("corrects").and_then(|id| Some((id, self.name_if_waiting(session, id)?)));
        page.heading("Settle from a file");
        page.push(Questions { session, form, errors, upload, look, corrected }.html());
        page.push(self.plan_list(session, form)?);
        Ok(())
    }

    /// Takes a file, the answers about one, or both. Leads to the questions or to the plan, or asks again.
    pub(super) async fn dry_run(&self, session: &Session, form: &Form) -> Answer {
        let (by, mut errors) = (Self::uploader(session, form)?, Errors::default());
        let earlier = self.uploads.find(&by, form.text("upload"));
        let mut look = earlier.as_ref().map(|upload| Arc::clone(&upload.last.lock().look)).unwrap_or_default();
        let new = form.file().map(|(name, bytes)| self.uploads.add(by, name, bytes.clone(), self.node.time()));
        let upload = new.and_then(|new| new.map_err(|refusal| errors.other = Some(refusal)).ok()).or(earlier);
        match &upload {
            _ if !errors.is_empty() => {}
            None => errors.add("file", if form.has("upload") { GONE } else { "choose a file" }),
            Some(upload) => {
                let filters = Filters::read(form, &mut errors);
                look = Arc::new(self.look_at_file(session, form, upload, &filters, &look, &mut errors).await?);
                let answers = Arc::new(form.without_file());
                *upload.last.lock() = Last { sent: Instant::now(), answers, look: Arc::clone(&look) };
                match &look.contents {
                    Some(file) if form.has("evidence") => {
                        match self.make_plan(session, form, upload, file, filters, &mut errors).await {
                            Ok(Some(address)) => return Ok(to(&address)),
                            Ok(None) => {}
                            Err(refusal) => errors.other = Some(refusal),
                        }
                    }
                    Some(_) if errors.is_empty() => {
                        return Ok(to(&form.link("/console/settle", &["tenant"], &[("upload", &upload.id)])));
                    }
                    _ => {}
                }
            }
        }
        let mut page = Page::new(session, "/console/settle", form);
        self.show_questions(session, form, &errors, upload.as_deref(), &look, &mut page)?;
        Ok(page.response(errors.status()))
    }

    /// Reads the file, and compares it with the held requests. If those can't be listed, the earlier comparison stays.
    async fn look_at_file(
        &self,
        session: &Session,
        form: &Form,
        upload: &Upload,
        filters: &Filters,
        earlier: &Look,
        errors: &mut Errors,
    ) -> Result<Look, Refusal> {
        let can_list = !errors.has("operation") && !errors.has("principal");
        let line =
            errors.read(form, "headings_line", |text| text.trim().parse(), "enter the number of a line, such as 3");
        let (bytes, encoding) = (upload.bytes.clone(), form.given("encoding").map(str::to_owned));
        let mut look = Look { contents: None, fits: earlier.fits.clone(), is_in_quarantine: earlier.is_in_quarantine };
        let survey = match off_thread(move || Survey::read(&bytes, encoding.as_deref(), line)).await? {
            Ok(survey) => survey,
            Err(mistakes) => {
                // The other fields are not shown without a file.
                errors.of_fields.retain(|(field, _)| field == "headings_line");
                errors.take(&mistakes);
                return Ok(look);
            }
        };
        // A wrong period must not make the choice of the column disappear.
        let selection = Selection { since: None, until: None, ..filters.selection.clone() };
        let is_selected = |record: &Held| {
            selection.includes(record)
                && record.belongs_to(filters.operation.as_ref(), filters.principal.as_deref())
                && record.belongs_to(filters.step.as_ref(), None)
        };
        let mut held = None;
        if can_list {
            let listing =
                async { Ok((self.all_held(session, form, is_selected).await?, self.quarantine(session, form).await?)) };
            match listing.await {
                Ok((records, quarantine)) => (held, look.is_in_quarantine) = (Some(records), quarantine.is_some()),
                Err(refusal) => errors.other = Some(refusal),
            }
        }
        let (contents, fits) = off_thread(move || (Contents::of(&survey), held.map(|held| survey.fits(&held)))).await?;
        Ok(Look { contents: Some(contents), fits: fits.unwrap_or(look.fits), ..look })
    }

    async fn quarantine(&self, session: &Session, form: &Form) -> Result<Option<Quarantine>, Refusal> {
        let request = ListRequest { page_size: 1, operation: None, ..Self::held_request(session, form)? };
        let first = self.calls.list(&session.caller, request).await?;
        Ok(first.is_in_quarantine.then_some(Quarantine { gap_start: first.gap_start }))
    }

    /// The address of the new plan, or None if the answers have errors.
    async fn make_plan(
        &self,
        session: &Session,
        form: &Form,
        upload: &Upload,
        file: &Contents,
        filters: Filters,
        errors: &mut Errors,
    ) -> Result<Option<String>, Refusal> {
        let (options, mut inputs) = Answers::read(form, file, filters, errors);
        let options = Options { file_name: upload.name.clone(), written_at: upload.at, ..options };
        let (bytes, operation) = (upload.bytes.clone(), options.operation.clone());
        let planned = match off_thread(move || Source::read(&bytes, options)).await? {
            Ok(_) if !errors.is_empty() => return Ok(None),
            Ok(source) => {
                let request = ListRequest { operation, ..Self::held_request(session, form)? };
                self.plan(session, form, request, source).await?
            }
            Err(mistakes) => Err(mistakes),
        };
        let Ok(plan) = planned.map_err(|mistakes| errors.take(&mistakes)) else { return Ok(None) };
        let text = format!("{}, {} rows, SHA-256 {}", upload.name, units::count(file.rows as u64), file.digest);
        inputs.insert(0, Input { name: "File", text, is_content: false });
        let origin = Origin { upload: upload.id.clone(), answers: Arc::new(form.without_file()), inputs };
        self.keep_plan(session, form, plan, origin).map(Some)
    }

    async fn plan(
        &self,
        session: &Session,
        form: &Form,
        request: ListRequest,
        source: Source,
    ) -> Result<Result<Plan, Mistakes>, Refusal> {
        let caller = &*session.caller;
        let held = self.all_held(session, form, |record| source.is_about(record)).await?;
        let quarantine = self.quarantine(session, form).await?;
        let mut draft = match off_thread(move || Draft::new(source, held, quarantine)).await? {
            Ok(draft) => draft,
            Err(mistakes) => return Ok(Err(mistakes)),
        };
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
        off_thread(finish).await
    }
}
