//! The signals that `semel run` passes on to its job.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use libc::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::{
    flag,
    iterator::{SignalsInfo, exfiltrator::WithRawSiginfo},
};
use tokio::sync::mpsc;

use super::{channel::Request, sys};

const FORWARDED: [i32; 6] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2];
/// After one of these, exit status 0 does not prove that the job has finished its work.
const INTERRUPTING: [i32; 4] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM];

/// A signal that is ignored, as under `nohup`, gets no handler, so that the job inherits it as ignored.
fn not_ignored(signals: &[i32]) -> impl Iterator<Item = i32> {
    signals.iter().copied().filter(|signal| !sys::is_ignored(*signal))
}

/// Keeps the forwarded signals from ending this process, without changing what they do to its children.
pub(super) fn survive() -> io::Result<()> {
    not_ignored(&FORWARDED).try_for_each(|signal| flag::register(signal, Arc::default()).map(drop))
}

pub(super) struct Signals {
    pending: mpsc::Receiver<Request>,
    /// Set in the handler, so it is visible before the end of a job that got the same signal directly.
    interrupted_by: Arc<AtomicUsize>,
}

impl Signals {
    /// `group` is the process group that the job shares with this process, or 0.
    pub(super) fn install(group: i32) -> io::Result<Self> {
        let interrupted_by = Arc::default();
        for signal in not_ignored(&INTERRUPTING) {
            flag::register_usize(signal, Arc::clone(&interrupted_by), signal as usize)?;
        }
        let mut signals = SignalsInfo::<WithRawSiginfo>::new(not_ignored(&FORWARDED))?;
        let (sender, pending) = mpsc::channel(FORWARDED.len());
        thread::Builder::new().spawn(move || {
            signals.forever().try_for_each(|info| {
                // The group has got Ctrl-C from the terminal, and many programs skip their cleanup after a second one.
                let except_group = is_from_keyboard(&info).then_some(group);
                sender.blocking_send(Request::Signal { number: info.si_signo, except_group })
            })
        })?;
        Ok(Self { pending, interrupted_by })
    }

    /// The next signal to forward.
    pub(super) async fn next(&mut self) -> Option<Request> {
        self.pending.recv().await
    }

    pub(super) fn interrupted_by(&self) -> Option<i32> {
        i32::try_from(self.interrupted_by.load(Ordering::SeqCst)).ok().filter(|signal| *signal != 0)
    }
}

/// Only Linux tells the kernel's signals, with a positive code, from those of `kill`.
fn is_from_keyboard(info: &libc::siginfo_t) -> bool {
    matches!(info.si_signo, SIGINT | SIGQUIT) && (info.si_code > 0 || !cfg!(target_os = "linux"))
}
