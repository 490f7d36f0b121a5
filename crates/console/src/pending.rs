//! Verdicts that a second person has to confirm. They wait on this node, for an hour at most; what is proposed in the end
//! is compared with the record's version, like every verdict.

use std::{collections::HashMap, time::Duration};

use parking_lot::Mutex;
use semel_api::service::request::ResolveRequest;
use semel_core::{
    id::{Position, RecordId},
    limits,
    refusal::{Code, Refusal},
};
use semel_runtime::entropy;
use tokio::time::Instant;

/// A verdict that waits.
#[derive(Clone)]
pub(super) struct Waiting {
    pub request: ResolveRequest,
    /// Who has given it.
    pub by: String,
    /// Tells it from a verdict that its giver has replaced it with.
    pub id: String,
    since: Instant,
}

/// All that wait.
#[derive(Default)]
pub(super) struct Pending(Mutex<HashMap<(RecordId, Position), Waiting>>);

impl Pending {
    /// Keeps a verdict until somebody else confirms it. One that waits already is replaced by its giver alone.
    pub(crate) fn keep(&self, record: RecordId, request: ResolveRequest, by: &str) -> Result<(), Refusal> {
        let (mut all, now) = (self.0.lock(), Instant::now());
        all.retain(|_, waiting| now.duration_since(waiting.since) < Duration::from_secs(limits::CONSOLE_PENDING_S));
        let place = (record, request.version);
        if all.get(&place).is_some_and(|waiting| waiting.by != by) {
            return Err(Refusal::new(
                Code::WrongState,
                "another person has proposed a verdict; confirm it, or wait up to an hour for it to expire",
            ));
        }
        if all.len() >= limits::CONSOLE_PENDING_MAX {
            return Err(Refusal::new(Code::RateLimited, "too many verdicts need confirmation; confirm some first"));
        }
        all.insert(place, Waiting { request, by: by.to_owned(), id: entropy::uuid().hyphenated(), since: now });
        Ok(())
    }

    /// The verdict that waits for this version of a record.
    pub(crate) fn of(&self, record: &RecordId, version: Position) -> Option<Waiting> {
        let all = self.0.lock();
        let waiting = all.get(&(record.clone(), version))?;
        (waiting.since.elapsed() < Duration::from_secs(limits::CONSOLE_PENDING_S)).then(|| waiting.clone())
    }

    /// The verdict, to be proposed: somebody else than its giver confirms it. `seen` is the id of the one that they saw.
    pub(crate) fn confirm(
        &self,
        record: &RecordId,
        version: Position,
        seen: Option<&str>,
        by: &str,
    ) -> Result<Waiting, Refusal> {
        let waiting = self.of(record, version);
        let waiting = waiting
            .ok_or_else(|| Refusal::new(Code::WrongState, "there is no verdict to confirm; reload the record"))?;
        if waiting.by == by {
            return Err(Refusal::new(Code::WrongState, "you cannot confirm your own verdict; ask a second person"));
        }
        if seen.is_some_and(|seen| seen != waiting.id) {
            let detail = "the proposed verdict was replaced after you looked; look at it again before you confirm it";
            return Err(Refusal::new(Code::VersionChanged, detail));
        }
        Ok(waiting)
    }

    /// It was decided, one way or another.
    pub(crate) fn end(&self, record: &RecordId, version: Position) {
        self.0.lock().remove(&(record.clone(), version));
    }
}
