//! Waits for a long job on a node, and shows the progress that its status reports.

use std::{
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::anyhow;
use semel_core::{json::Json, limits};
use semel_storage::progress::{Job, Jobs, Progress, Step};

use super::{
    call::{Answer, Node},
    failure::Failure,
    progress::{Meter, POLL},
    show,
};

/// Asks for a snapshot, on disk or in the continuous backup, and waits as long as the job `name` advances.
pub(crate) fn snapshot(node: Node, name: &'static str, path: &'static str, request: Json) -> Result<Answer, Failure> {
    let patience = Duration::from_millis(limits::CLUSTER_SNAPSHOT_MS.into());
    Watch::wait(node, name, patience, move |node| node.post(path, &request, u32::MAX))
}

/// Follows one job in a node's status.
pub(crate) struct Watch<'a> {
    node: &'a Node,
    name: &'static str,
    member: Option<u64>,
    meter: Meter,
    last: Option<Progress>,
    moved: Instant,
}

impl<'a> Watch<'a> {
    /// Follows the node's own job of this name.
    pub(crate) fn new(node: &'a Node, name: &'static str) -> Self {
        Self { node, name, member: None, meter: Meter::default(), last: None, moved: Instant::now() }
    }

    /// Follows a member that catches up.
    pub(crate) fn member(node: &'a Node, id: u64) -> Self {
        Self { member: Some(id), ..Self::new(node, Jobs::CATCH_UP) }
    }

    /// The time since the job last advanced.
    pub(crate) fn stalled(&self) -> Duration {
        self.moved.elapsed()
    }

    /// Shows the job's progress, and returns the status that it came from. A failed poll counts as no progress.
    pub(crate) fn poll(&mut self) -> Option<Json> {
        let status = Json::parse(self.node.get_text("/v1/status").ok()?.as_bytes()).ok()?;
        if let Some((label, progress)) = self.find(&status) {
            self.show(&label, progress);
        }
        Some(status)
    }

    fn show(&mut self, label: &str, progress: Progress) {
        if self.last.replace(progress).is_none_or(|last| (last.step, last.done) != (progress.step, progress.done)) {
            self.moved = Instant::now();
        }
        self.meter.show(label, Some(progress));
    }

    fn find(&self, status: &Json) -> Option<(String, Progress)> {
        let Json::Array(jobs) = status.member("jobs")? else { return None };
        jobs.iter().find_map(|job| {
            let number = |field| show::member(job, field).parse::<u64>().ok();
            let (name, id) = (show::member(job, "name"), number("node_id")?);
            let step = Step::ALL.into_iter().find(|step| step.as_str() == show::member(job, "step"))?;
            let progress = Progress { step, done: number("done")?, total: number("total")? };
            // A restore ends with the other members catching up.
            let is_wanted = name == self.name || (self.name == Jobs::RESTORE && name == Jobs::CATCH_UP);
            (is_wanted && self.member.is_none_or(|member| member == id)).then(|| (format!("node {id}"), progress))
        })
    }

    /// Makes a request that starts the job `name`, and waits until it ends or has not advanced for `patience`.
    pub(crate) fn wait<T: Send + 'static>(
        node: Node,
        name: &'static str,
        patience: Duration,
        request: impl FnOnce(&Node) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let (node, upload, (done, result)) = (Arc::new(node), Job::default(), mpsc::channel());
        let (called, job) = (Arc::clone(&node), upload.clone());
        // Not scoped: after a stall, the process exits without it.
        thread::spawn(move || drop(done.send(job.run(|| request(&called)))));
        let mut watch = Watch::new(&node, name);
        while watch.stalled() < patience {
            match result.recv_timeout(POLL) {
                Ok(result) => return result,
                Err(RecvTimeoutError::Disconnected) => return Err(anyhow!("the request failed unexpectedly").into()),
                Err(RecvTimeoutError::Timeout) => match upload.progress().filter(|sent| sent.done < sent.total) {
                    Some(sent) => watch.show(name, sent),
                    None => drop(watch.poll()),
                },
            }
        }
        let minutes = patience.as_secs() / 60;
        Err(Failure::Unreachable(format!(
            "no progress for {minutes} min; the {name} may still run, so check the node's log"
        )))
    }
}
