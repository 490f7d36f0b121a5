//! Progress and time left on standard error: one line that is redrawn on a terminal, and occasional lines in a log.

use std::{
    io::{self, Write},
    sync::{
        LazyLock,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

use indicatif::{HumanBytes, HumanDuration, ProgressBar, ProgressStyle};
use semel_storage::progress::{Job, Progress};

/// How often progress is sampled. A command that ends sooner prints none.
pub(crate) const POLL: Duration = Duration::from_secs(1);
/// Time between the lines of one step, if standard error is not a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The line that is redrawn. It is hidden unless standard error is a terminal.
static LINE: LazyLock<ProgressBar> = LazyLock::new(|| {
    ProgressBar::no_length().with_style(ProgressStyle::with_template("{msg}").expect("the template is valid"))
});

/// Runs `work` and shows the progress that it reports.
pub(crate) fn shown<T>(label: &str, work: impl FnOnce() -> T) -> T {
    let (job, mut meter) = (Job::default(), Meter::default());
    every(POLL, || meter.show(label, job.progress()), || job.run(work))
}

/// Calls `tick` on another thread at this interval while `work` runs.
pub(crate) fn every<T>(interval: Duration, mut tick: impl FnMut() + Send, work: impl FnOnce() -> T) -> T {
    thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                tick();
            }
        });
        work()
    })
}

/// Prints a message that may interrupt a progress line.
pub(crate) fn note(message: impl std::fmt::Display) {
    status("");
    eprintln!("{message}");
}

/// Shows a line on a terminal until the next one replaces it. An empty line only erases.
pub(crate) fn status(line: &str) {
    LINE.set_message(line.to_owned());
    LINE.force_draw();
}

/// Displays samples of progress. Dropping it erases its line from a terminal.
#[derive(Default)]
pub(crate) struct Meter {
    step: Option<Samples>,
}

/// What was seen of the current step.
struct Samples {
    label: String,
    first: Progress,
    began: Instant,
    last: Progress,
    log_due: Instant,
}

impl Meter {
    pub(crate) fn show(&mut self, label: &str, progress: Option<Progress>) {
        let (Some(last), now) = (progress, Instant::now()) else { return };
        self.step.take_if(|step| step.label != label || step.last.step != last.step || step.last.done > last.done);
        let new = || Samples { label: label.to_owned(), first: last, began: now, last, log_due: now + POLL / 2 };
        let step = self.step.get_or_insert_with(new);
        step.last = last;
        let line = format!("semel: {label}: {}", describe(step.first, last, now - step.began));
        if !LINE.is_hidden() {
            status(&line);
        } else if now >= step.log_due {
            step.log_due = now + LOG_INTERVAL;
            // A closed pipe must not end the work.
            let _ = writeln!(io::stderr(), "{line}");
        }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        if self.step.is_some() {
            status("");
        }
    }
}

/// The time left comes from how fast the remainder shrinks, so it also holds for a resumed step or a growing total.
fn describe(first: Progress, last: Progress, elapsed: Duration) -> String {
    let [before, left] = [first, last].map(|progress| progress.total.saturating_sub(progress.done));
    let percent = (u128::from(last.done) * 100 / u128::from(last.total.max(1))).min(100);
    let mut text = format!("{} {percent}%", last.step.as_str());
    if last.step.counts_bytes() {
        text += &format!(" of {}", HumanBytes(last.total));
    }
    if 0 < left && left < before {
        let seconds = (elapsed.as_secs_f64() * left as f64 / (before - left) as f64).ceil();
        text += &format!(", about {} left", HumanDuration(Duration::from_secs((seconds as u32).into())));
    }
    text
}
