//! Reads the whole queue of held records, to count, filter or export it.

use std::time::Duration;

use axum::body::Body;
use http::{HeaderValue, Response, header};
use maud::{Html, html};
use semel_api::{
    auth::Caller,
    http::admin::Observed,
    service::{Calls, answer::Record, request::ListRequest},
    settle::{self, Held, Selection, parse_time},
};
use semel_core::{
    id::{Principal, Time},
    limits,
    refusal::{Code, Refusal},
};
use semel_records::data::StateWord;
use tokio::{sync::SemaphorePermit, time::Instant};

use super::{Answer, Console, form::Form, session::Session};

/// The fields that select held records.
pub(super) const FILTERS: [&str; 8] =
    ["tenant", "operation", "service", "principal", "reason", "label", "since", "until"];
/// Exports and dry runs at a time. Each may hold a whole queue in memory.
pub(super) const LARGE_JOBS_MAX: usize = 2;
/// After this long, a page shows what has been counted so far.
pub(super) const COUNT_TIME_MAX: Duration = Duration::from_secs(10);
/// The same for an export or a dry run, which then fails.
const READ_TIME_MAX: Duration = Duration::from_secs(300);
/// List calls of one scan.
const CALLS_MAX: usize = 1000;

/// A time field. Browsers send it without a zone, and its label says UTC.
pub(super) fn time(form: &Form, name: &str) -> Result<Option<Time>, Refusal> {
    let parse = |text: &str| parse_time(text).or_else(|_| parse_time(&format!("{text}Z")));
    form.given(name).map(parse).transpose().map_err(|error| Refusal::invalid(format!("{name}: {error}")))
}

/// The filters that the `List` call does not have.
pub(super) fn selection(form: &Form) -> Result<Selection, Refusal> {
    let pair = |text: &str| text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
    let label =
        form.given("label").map(|text| pair(text).ok_or_else(|| Refusal::invalid("write the label as NAME=VALUE")));
    Ok(Selection {
        reasons: form.given("reason").map(str::to_owned).into_iter().collect(),
        labels: label.transpose()?.into_iter().collect(),
        step_of: form.given("step").and(form.given("operation")).map(str::to_owned),
        since: time(form, "since")?,
        until: time(form, "until")?,
    })
}

/// The inputs of the filters other than tenant, operation and principal.
pub(super) fn filter_fields(form: &Form) -> Html {
    html! {
        @for (name, text, example) in [("service", "Service", "any"), ("reason", "Reason", "any"), ("label", "Label", "name=value")] {
            label { (text) input name=(name) value=(form.text(name)) placeholder=(example); }
        }
        @for (name, text) in [("since", "Held since (UTC)"), ("until", "Held before (UTC)")] {
            label.time { (text) input type="datetime-local" step="1" name=(name) value=(form.text(name)); }
        }
    }
}

/// A count that may have been cut short.
pub(super) fn total(count: usize, is_whole: bool) -> String {
    format!("{}{}", if is_whole { "" } else { "at least " }, super::units::count(count as u64))
}

impl<C: Calls, O: Observed> Console<C, O> {
    /// The held records of the form's tenant, operation, service and principal.
    pub(super) fn held_request(session: &Session, form: &Form) -> Result<ListRequest, Refusal> {
        let principal = form.given("principal").map(Principal::parse).transpose();
        Ok(ListRequest {
            tenant: Self::tenant(session, form)?,
            principal: principal.map_err(|error| Refusal::invalid(error.to_string()))?,
            state: Some(StateWord::Indeterminate),
            operation: form.operation()?,
            older_than_ms: form.number("older_than_ms")?,
            page_size: limits::PAGE_SIZE_MAX,
            cursor: None,
            services: form.given("service").map(str::to_owned).into_iter().collect(),
            needs_person: false,
        })
    }

    /// Visits the listed records until `take` returns false or the time is up. Returns whether it reached the end.
    pub(super) async fn scan(
        &self,
        caller: &Caller,
        mut request: ListRequest,
        time_max: Duration,
        mut take: impl FnMut(Record) -> bool + Send,
    ) -> Result<bool, Refusal> {
        let started = Instant::now();
        for _ in 0..CALLS_MAX {
            let page = self.calls.list(caller, request.clone()).await?;
            if !page.records.into_iter().all(&mut take) {
                break;
            }
            request.cursor = page.cursor;
            if request.cursor.is_none() || started.elapsed() > time_max {
                return Ok(request.cursor.is_none());
            }
        }
        Ok(false)
    }

    /// Every wanted record of the form's tenant and service, or an error.
    pub(super) async fn all_held(
        &self,
        session: &Session,
        form: &Form,
        is_wanted: impl Fn(&Held) -> bool + Sync,
    ) -> Result<Vec<Held>, Refusal> {
        // The store doesn't select a step by the operation or principal of its request.
        let request = ListRequest { operation: None, principal: None, ..Self::held_request(session, form)? };
        let mut records = Vec::new();
        let take = |record: Record| {
            records.extend(Some(Held::from(&record)).filter(&is_wanted));
            records.len() <= settle::RECORDS_MAX
        };
        let is_whole = self.scan(&session.caller, request, READ_TIME_MAX, take).await?;
        if is_whole { Ok(records) } else { Err(settle::Error::too_many_records().into()) }
    }

    /// What there is to settle in the requests that the queue shows with these filters.
    pub(super) async fn to_settle(&self, session: &Session, form: &Form) -> Result<Vec<Held>, Refusal> {
        let (selection, operation, principal) = (selection(form)?, form.operation()?, form.given("principal"));
        let is_shown = |record: &Held| selection.includes(record) && record.belongs_to(operation.as_ref(), principal);
        Ok(settle::to_settle(&self.all_held(session, form, is_shown).await?))
    }

    pub(super) fn large_job(&self) -> Result<SemaphorePermit<'_>, Refusal> {
        let busy =
            |_| Refusal::new(Code::RateLimited, "this node is busy with other exports or dry runs; try again shortly");
        self.large_jobs.try_acquire().map_err(busy)
    }

    /// The selected records as a CSV download.
    pub(super) async fn export(&self, session: &Session, form: &Form) -> Answer {
        session.caller.permit(semel_api::auth::Method::List)?;
        let (_turn, listed_at) = (self.large_job()?, self.node.time());
        let records = self.to_settle(session, form).await?;
        let mut response = Response::new(Body::from(off_thread(move || settle::export(&records, listed_at)).await?));
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/csv; charset=utf-8"));
        headers.insert(header::CONTENT_DISPOSITION, HeaderValue::from_static("attachment; filename=\"held-keys.csv\""));
        Ok(response)
    }
}

/// Runs a long computation where it delays no claim.
pub(super) async fn off_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Refusal> {
    let failed = |_| Refusal::new(Code::Internal, "the node could not finish this; see its log");
    tokio::task::spawn_blocking(work).await.map_err(failed)
}
