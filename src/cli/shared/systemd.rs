//! Readiness and watchdog messages for systemd (`Type=notify`). Without `NOTIFY_SOCKET` nothing is sent.

use std::convert::Infallible;

use sd_notify::NotifyState;

/// Pings in each `WatchdogSec`, so that one slow check does not end the process.
const PINGS_PER_TIMEOUT: u32 = 4;

/// Reports readiness, then pings the watchdog each time that a runtime worker has run a task and `check` has
/// returned. If either hangs, the pings stop and systemd restarts the process.
pub(crate) async fn supervise(status: &str, check: impl AsyncFn()) -> Infallible {
    notify(&[NotifyState::Ready, NotifyState::Status(status)]);
    let Some(timeout) = sd_notify::watchdog_enabled().filter(|timeout| !timeout.is_zero()) else {
        std::future::pending().await
    };
    loop {
        // This future runs on the main thread, which stays responsive when every worker is stuck.
        let _ = tokio::spawn(async {}).await;
        check().await;
        notify(&[NotifyState::Watchdog]);
        tokio::time::sleep(timeout / PINGS_PER_TIMEOUT).await;
    }
}

pub(crate) fn stopping() {
    notify(&[NotifyState::Stopping]);
}

fn notify(states: &[NotifyState]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "could not notify systemd");
    }
}
