//! Delivers a message to a shell command, or to a webhook where there is no shell.

use std::{
    process::Stdio,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, WaitOptions, kill_process_group, wait};
use semel_runtime::variable;
use tokio::{io::AsyncWriteExt, process::Command, time::timeout};
use url::Url;

use crate::cli::{operate::node::single::SECRETS, shared::failure::Failure};

const TIMEOUT: Duration = Duration::from_secs(30);
const CHILD_POLL: Duration = Duration::from_millis(50);

pub(crate) enum Notifier {
    Command(String),
    Webhook(Url),
}

impl Notifier {
    /// The error does not repeat the text, which may hold a secret.
    pub(crate) fn parse(text: &str) -> Result<Self, Failure> {
        let invalid = || Failure::Usage("--notify (SEMEL_NOTIFY) must be a one-line command or an http(s) URL".into());
        let text = text.trim();
        let first_word = text.split_whitespace().next().filter(|_| !text.contains(char::is_control));
        if first_word.ok_or_else(invalid)?.split_once("://").is_none_or(|(scheme, _)| scheme.contains('=')) {
            return Ok(Self::Command(text.to_owned()));
        }
        // The parser would make a comment part of the URL.
        variable::plain(text).map_err(|reason| Failure::Usage(format!("--notify (SEMEL_NOTIFY): {reason}")))?;
        let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        url.map(Self::Webhook).ok_or_else(invalid)
    }

    pub(super) fn send(&self, text: &str) -> Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        match self {
            Self::Command(command) => runtime.block_on(pipe(command, text)),
            Self::Webhook(url) => runtime.block_on(post(url, text)),
        }
    }
}

/// Waits for deliveries that a command has left in the background, as `mail` does with Exim. When this process ends,
/// systemd removes its private `/tmp`, and other supervisors kill what is left. Nothing else may be waiting for a child.
pub(super) fn wait_for_deliveries() {
    let deadline = Instant::now() + TIMEOUT;
    // It fails once no child is left.
    while wait(WaitOptions::NOHANG).is_ok() && Instant::now() < deadline {
        thread::sleep(CHILD_POLL);
    }
}

pub(super) fn json(text: &str) -> String {
    serde_json::json!({ "text": text }).to_string()
}

async fn pipe(script: &str, text: &str) -> Result<()> {
    // What the command leaves behind becomes a child of this process, even if it starts a session of its own.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
    let mut command = Command::new("/bin/sh");
    for name in SECRETS.into_iter().chain(["SEMEL_TOKEN", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]) {
        command.env_remove(name);
    }
    command.args(["-c", script]).stdin(Stdio::piped()).process_group(0);
    let mut child = command.spawn().context("could not start /bin/sh; without a shell, set SEMEL_NOTIFY to a URL")?;
    let group =
        child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)).context("the command has no process id")?;
    let mut input = child.stdin.take().expect("it is piped");
    let finished = async {
        // A command need not read its input.
        let _ = input.write_all(format!("{text}\n").as_bytes()).await;
        drop(input);
        child.wait().await
    };
    let Ok(status) = timeout(TIMEOUT, finished).await else {
        let _ = kill_process_group(group, Signal::KILL);
        bail!("the command did not finish within {} s", TIMEOUT.as_secs());
    };
    let status = status?;
    ensure!(status.success(), "the command failed with {status}");
    Ok(())
}

/// A message that no chat reads as a mention, a link or markup, because it has labels and other text of users.
///
/// Chats share no way to escape, and Slack reads `<...>` even in a code block. So the characters that start those get
/// look-alikes, and the lines after the first go into a code block that nothing can end.
fn for_chat(text: &str) -> String {
    let alike = |c| match c {
        '`' => '\'',
        '<' => '‹',
        '>' => '›',
        '&' => '＆',
        '@' => '＠',
        '[' => '［',
        ']' => '］',
        c => c,
    };
    let text = text.chars().map(alike).collect::<String>().replace("://", "：//");
    text.split_once('\n').map(|(first, rest)| format!("{first}\n```\n{}\n```", rest.trim_end())).unwrap_or(text)
}

async fn post(url: &Url, text: &str) -> Result<()> {
    // It fails only if a provider is installed already.
    let _ = semel_runtime::tls::provider().install_default();
    // A redirect would turn the POST into a GET, and lose the message.
    let builder = reqwest::Client::builder().timeout(TIMEOUT).redirect(reqwest::redirect::Policy::none());
    // Loading the system's roots fails where there are none.
    let client = if url.scheme() == "http" { builder.tls_certs_only([]) } else { builder }.build()?;
    let request = client.post(url.clone()).header("content-type", "application/json").body(json(&for_chat(text)));
    let status = request.send().await.map_err(reqwest::Error::without_url)?.status();
    ensure!(status.is_success(), "the webhook answered {status}");
    Ok(())
}
