//! Fail-stop on fatal errors. After a failed write, a damaged log or a stopped Raft core, continuing could acknowledge
//! data that is not durable. So the process exits with a one-line reason, and its supervisor restarts it.

use std::{
    fmt::Display,
    io::{self, Write},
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
    // `eprintln!` would panic if stderr is closed or on the full disk, and the process would go on.
    let _ = writeln!(io::stderr(), "semel: fatal: {}", reason.replace('\n', " "));
    std::process::exit(EXIT_STATUS);
}

/// Makes every later fatal error in this process call `hook` instead of exiting. For tests.
pub fn set_hook(hook: Hook) {
    *HOOK.write().unwrap_or_else(|poisoned| poisoned.into_inner()) = Some(hook);
}

#[cfg(test)]
mod tests {
    use std::{
        env,
        process::{Command, Stdio},
    };

    use super::*;

    #[test]
    fn the_process_ends_even_if_the_reason_cannot_be_printed() {
        const CHILD: &str = "SEMEL_TEST_FATAL_CHILD";
        if env::var_os(CHILD).is_some() {
            return end("a test");
        }
        let (_, closed) = io::pipe().unwrap();
        let mut child = Command::new(env::current_exe().unwrap());
        child.args(["--no-capture", "fatal::tests"]).env(CHILD, "1").stdout(Stdio::null()).stderr(closed);
        assert_eq!(child.status().unwrap().code(), Some(EXIT_STATUS));
    }
}
