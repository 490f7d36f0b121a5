//! Resumable bulk imports over the batch call.

use std::time::Duration;

use futures_util::{StreamExt, stream::FuturesUnordered};
use prost::Message;
use semel_core::limits;
use semel_proto::v1::{self, item::Command, item_answer::Answer};

use crate::{
    Claim, Client, Done, Error, Found, Operation, Verdict, attempt::Clocks,
    stored::typed_request::names_before_added_fields, values::done::CANCELLED,
};

/// A batch ends at this size, which kept requests can reach, to stay below the limit for one call.
const BATCH_BYTES: usize = limits::REQUEST_BYTES_MAX / 4;
const CONCURRENCY_DEFAULT: usize = 64;
/// Longer than the default lease, so that a resumed import outwaits the claims of the process that was killed.
const WAIT_DEFAULT: Duration = Duration::from_millis(limits::LEASE_MS_DEFAULT as u64 + 5_000);

/// Runs a handler at most once for each of many rows. To resume an import, run it again over the same rows.
///
/// Rows are read lazily and claimed 256 at a time, so finished rows are skipped quickly. Each row begins just before its
/// handler runs: a crash leaves at most [`concurrency`](Self::concurrency) rows indeterminate.
///
/// ```no_run
/// # async fn insert(_: &str, _: &str) -> std::io::Result<()> { Ok(()) }
/// # async fn example(semel: semel_client::Client, users: Vec<(String, String)>) -> Result<(), semel_client::Error> {
/// # use semel_client::{Import, Verdict};
/// let rows = users.iter().map(|(id, json)| (semel.operation("users.import").key(id).request_json(json), json));
/// let summary = Import::new(&semel)
///     .run(
///         rows,
///         async |json, claim| match insert(json, claim.downstream_key()).await {
///             Ok(()) => Verdict::completed(200, ""),
///             Err(error) => Verdict::unknown(error),
///         },
///         |json, result| println!("{json}: {result:?}"),
///     )
///     .await?;
/// println!("{} imported, {} done earlier", summary.ran, summary.skipped);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing happens before run"]
pub struct Import {
    client: Client,
    concurrency: usize,
    wait: Duration,
}

/// How many rows of an [`Import`] ended in each way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ImportSummary {
    /// Imported by this run.
    pub ran: u64,
    /// Imported earlier.
    pub skipped: u64,
    /// The key was already used for different content.
    pub conflicts: u64,
    /// Another process is still working on the row.
    pub in_progress: u64,
    /// The outcome is unknown. Run the import again, after resolving these rows if they are held.
    pub indeterminate: u64,
    /// The row ended with an error, including "no effect", is cancelled, or is older than the evidence window.
    pub failed: u64,
}

impl ImportSummary {
    /// Whether every row is imported.
    pub fn is_complete(&self) -> bool {
        self.conflicts + self.in_progress + self.indeterminate + self.failed == 0
    }

    fn count(&mut self, result: &Result<Done, Error>) {
        *match result {
            Ok(Done::Ran(_)) => &mut self.ran,
            Ok(Done::Expired(expired)) if matches!(&*expired.reason, "too_old" | CANCELLED) => &mut self.failed,
            Ok(Done::Replayed(_) | Done::Expired(_)) => &mut self.skipped,
            Ok(Done::Conflict(_)) => &mut self.conflicts,
            Ok(Done::InProgress(_)) => &mut self.in_progress,
            Ok(Done::Indeterminate(_)) | Err(Error::Unrecorded { .. }) => &mut self.indeterminate,
            Err(_) => &mut self.failed,
        } += 1;
    }
}

impl Import {
    /// An import through this client.
    pub fn new(client: &Client) -> Self {
        Self { client: client.clone(), concurrency: CONCURRENCY_DEFAULT, wait: WAIT_DEFAULT }
    }

    /// How many handlers run at once, up to 256. With 1, rows run in order. Default: 64.
    pub fn concurrency(mut self, rows: usize) -> Self {
        self.concurrency = rows.max(1);
        self
    }

    /// How long to wait for a row that another process has claimed. Default: 35 s.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    /// Imports the rows. Each comes with the operation that names its key and content. `report` receives every row with
    /// its result, in the order in which they finish; use it for a progress bar or a list of rejects.
    ///
    /// # Errors
    /// If a whole batch can't be claimed, for example because Semel is down. Run the import again to resume.
    pub async fn run<T>(
        &self,
        rows: impl IntoIterator<Item = (Operation, T)>,
        handler: impl AsyncFn(&T, &Claim) -> Verdict,
        mut report: impl FnMut(T, Result<Done, Error>),
    ) -> Result<ImportSummary, Error> {
        let mut summary = ImportSummary::default();
        let mut finish = |(row, result)| {
            summary.count(&result);
            report(row, result);
        };
        let mut rows = rows.into_iter().peekable();
        while rows.peek().is_some() {
            let (mut batch, mut items, mut bytes) = (Vec::new(), Vec::new(), 0);
            for (operation, row) in rows.by_ref().take(limits::BATCH_ITEMS_MAX) {
                match operation.with_message_key().without_receipt().and_then(Operation::staged_with_digest) {
                    Ok(operation) => {
                        items.push(v1::Item { command: Some(Command::Claim(operation.request().clone())) });
                        bytes += operation.request().encoded_len();
                        batch.push((operation, row));
                    }
                    Err(error) => finish((row, Err(error))),
                }
                if bytes >= BATCH_BYTES {
                    break;
                }
            }
            let sent_at = Clocks::read(&self.client.link);
            let answers = self.claim(items).await?;
            // All guards are made first, so that the leases of rows that wait for their turn are renewed.
            let mut claimed = Vec::with_capacity(batch.len());
            for ((operation, row), item) in batch.into_iter().zip(answers) {
                let found = match item.answer {
                    Some(Answer::Claim(answer)) => operation.found(answer, sent_at).ok(),
                    _ => None,
                };
                claimed.push((operation, found, row));
            }
            let mut running = FuturesUnordered::new();
            let mut claimed = claimed.into_iter().peekable();
            while let Some((operation, mut found, row)) = claimed.next() {
                // Rows that run side by side share their writes anyway, in the session.
                if self.concurrency == 1
                    && let Some(Found::New(claim)) = &mut found
                    && let Some((_, Some(Found::New(next)), _)) = claimed.peek_mut()
                {
                    claim.precede(next);
                }
                if running.len() >= self.concurrency {
                    finish(running.next().await.expect("at least one row is running"));
                }
                running.push(self.run_row(operation, found, row, &handler));
            }
            while let Some(finished) = running.next().await {
                finish(finished);
            }
        }
        Ok(summary)
    }

    async fn claim(&self, items: Vec<v1::Item>) -> Result<Vec<v1::ItemAnswer>, Error> {
        self.client.link.open()?;
        let count = items.len();
        let answers = if count == 0 { Vec::new() } else { self.client.batch(v1::BatchRequest { items }).await?.items };
        if answers.len() == count { Ok(answers) } else { Err(Error::Protocol { missing: "an answer for every row" }) }
    }

    async fn run_row<T>(
        &self,
        operation: Operation,
        found: Option<Found>,
        row: T,
        handler: &impl AsyncFn(&T, &Claim) -> Verdict,
    ) -> (T, Result<Done, Error>) {
        // A claim in a batch neither waits nor is retried, so a row that was busy or refused is claimed again alone.
        let found = match found {
            None | Some(Found::InProgress(_)) => operation.wait(self.wait).claim().await,
            Some(Found::Indeterminate(_)) if operation.has_resolver() => operation.claim().await,
            Some(Found::Conflict(_)) if names_before_added_fields(operation.request()).is_some() => {
                operation.wait(self.wait).claim().await
            }
            Some(found) => Ok(found.measured(operation.start_run())),
        };
        let result = match found {
            Ok(found) => found.run(async |claim| handler(&row, claim).await).await,
            Err(error) => Err(error),
        };
        (row, result)
    }
}
