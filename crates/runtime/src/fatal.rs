//! Fail-stop on fatal errors. After a failed write, a damaged log or a stopped Raft core, continuing could acknowledge
//! data that is not durable. So the process exits with a one-line reason, and its supervisor restarts it.

use std::{
    fmt::Display,
    sync::{Arc, RwLock},
};

/// The exit status after a fatal error.
pub const EXIT_STATUS: i32 = 70;

/// A callback that replaces the exit, for tests.
pub type Hook = Arc<dyn Fn(&str) + Send + Sync>;

static HOOK: RwLock<Option<Hook>> = RwLock::new(None);

/// Prints `semel: fatal: {reason}` to stderr and exits. It returns only if a test has [set a hook](set_hook), and the
/// caller must then abandon its operation as failed.
pub fn end(reason: impl Display) {
    let reason = reason.to_string();
    let hook = HOOK.read().unwrap_or_else(|poisoned| poisoned.into_inner()).clone();
    if let Some(hook) = hook {
        return hook(&reason);
    }
    eprintln!("semel: fatal: {}", reason.replace('\n', " "));
    std::process::exit(EXIT_STATUS);
}

/// Makes every later fatal error in this process call `hook` instead of exiting. For tests.
pub fn set_hook(hook: Hook) {
    *HOOK.write().unwrap_or_else(|poisoned| poisoned.into_inner()) = Some(hook);
}
