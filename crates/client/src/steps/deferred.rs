//! A step's completion that travels with the next write. See "One write between two steps" in `conformance/durable.md`.

use std::{
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use semel_proto::wire;
use tokio::{sync::Mutex, time::sleep};

use crate::{Error, link::Link, report::Report, retry::Kind};

pub(super) const BODY_BYTES_MAX: usize = 16 << 10;
/// How long a completion waits for a write to carry it.
const DELAY: Duration = Duration::from_millis(20);

/// Sending a completion twice is harmless, so the timer and several steps may all send it.
pub(crate) struct Deferred {
    link: Arc<Link>,
    result: wire::StepResult,
    /// An error once the report was refused or queued.
    report: Mutex<Result<Report, Error>>,
    is_carried: AtomicBool,
    is_recorded: AtomicBool,
}

impl Deferred {
    pub(super) fn start(link: &Arc<Link>, mut result: wire::StepResult, report: Report) -> Arc<Self> {
        link.options.name(&mut result.record);
        let (link, report) = (Arc::clone(link), Mutex::new(Ok(report)));
        let deferred = Arc::new(Self { link, result, report, is_carried: false.into(), is_recorded: false.into() });
        let late = Arc::clone(&deferred);
        tokio::spawn(async move {
            sleep(DELAY).await;
            if !late.is_carried.load(Ordering::Acquire) {
                // After a failure, the next write carries it again.
                let _ = late.send_alone().await;
            }
        });
        deferred
    }

    pub(super) fn is_recorded(&self) -> bool {
        self.is_recorded.load(Ordering::Acquire)
    }

    /// The member `after` of a write, whose answer must go to [`answered`](Self::answered).
    pub(crate) fn carry(&self) -> Box<wire::StepResult> {
        self.is_carried.store(true, Ordering::Release);
        Box::new(self.result.clone())
    }

    /// `None` means that the completion had to be sent alone, and that the write must be repeated without it.
    pub(crate) async fn answered<T>(&self, answer: Result<T, Error>) -> Result<Option<T>, Error> {
        match answer {
            Ok(answer) => {
                self.is_recorded.store(true, Ordering::Release);
                Ok(Some(answer))
            }
            Err(error) if error.is_final() => self.send_alone().await.map(|()| None),
            Err(error) => Err(self.give_up(&mut *self.report.lock().await, error)),
        }
    }

    pub(crate) async fn send_alone(&self) -> Result<(), Error> {
        let mut slot = self.report.lock().await;
        if !self.is_recorded() {
            let report = slot.as_mut().map_err(|error| error.clone())?;
            let answer = Box::pin(report.send(&self.link, Kind::Owner, self.link.deadline())).await;
            answer.map_err(|error| self.give_up(&mut slot, error))?;
            self.is_recorded.store(true, Ordering::Release);
        }
        Ok(())
    }

    fn give_up(&self, slot: &mut Result<Report, Error>, error: Error) -> Error {
        match mem::replace(slot, Err(error.clone())) {
            Ok(mut report) if error.is_final() => report.summary(&self.link).log_lost(&error.to_string()),
            Ok(report) => self.link.reports.push(&self.link, report),
            Err(_) => {}
        }
        error
    }
}
