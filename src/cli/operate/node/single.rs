//! `semel serve --single-node`: a node for platforms that offer variables, one port and a volume.
//!
//! It takes its secrets from variables, initializes itself, and runs `semel maintain` as a child process, so that a
//! verification gives its memory back and can't crash the node.

use std::{
    env,
    ffi::OsString,
    fs::{self, File},
    io,
    os::{fd::AsRawFd, unix::process::CommandExt},
    path::Path,
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use anyhow::Context;
use semel_archive::Location;
use semel_core::{json::Json, limits};
use semel_node::{
    config::{Config, settings::Settings},
    local_address,
};
use semel_runtime::variable;
use semel_storage::encryption::key_file::KeyFile;
use serde_json::json;

use crate::cli::{
    operate::maintain::{INTERVAL, Notifier},
    shared::{call::Node, failure::Failure, show},
};

pub(super) const KEY: &str = "SEMEL_ENCRYPTION_KEY";
const APP_TOKEN: &str = "SEMEL_APP_TOKEN";
pub(crate) const SUPPORT_TOKEN: &str = "SEMEL_SUPPORT_TOKEN";
const ADMIN_TOKEN: &str = "SEMEL_ADMIN_TOKEN";
pub(crate) const SECRETS: [&str; 4] = [KEY, APP_TOKEN, SUPPORT_TOKEN, ADMIN_TOKEN];
/// The variable, name and permissions of each kind of token.
const TOKENS: [(&str, &str, &[&str]); 3] = [
    (APP_TOKEN, "app", &["claim", "finish"]),
    (SUPPORT_TOKEN, "support", &["reconcile", "read_outcomes"]),
    (ADMIN_TOKEN, "admin", &["cluster"]),
];
/// Longer than in a token file, because the port is often public.
const TOKEN_BYTES_MIN: usize = 32;
const GENERATE: &str = "create a value with `openssl rand -base64 32`";
/// Set for the child process.
const CHILD: &str = "SEMEL_STARTED_BY_NODE";

/// The key file and the token file. They exist only in memory, so the volume never holds its own key.
pub(super) struct Secrets {
    keys: File,
    tokens: File,
    admin_token: String,
}

impl Secrets {
    /// Also checks the settings that a single node depends on.
    pub(super) fn read(settings: &Settings) -> Result<Self, Failure> {
        check(settings)?;
        let (keys, tokens) = (key_file()?, token_file()?);
        let file = |text| memory_file(text).context("--single-node needs Linux, with /proc mounted");
        Ok(Self { keys: file(&keys)?, tokens: file(&tokens)?, admin_token: values(ADMIN_TOKEN)?.swap_remove(0) })
    }

    /// The settings that name the two files.
    pub(super) fn variables(&self) -> [(OsString, OsString); 2] {
        [("SEMEL_SEAL_KEY_FILE", &self.keys), ("SEMEL_AUTH_TOKEN_FILE", &self.tokens)]
            .map(|(name, file)| (name.into(), format!("/proc/self/fd/{}", file.as_raw_fd()).into()))
    }

    /// Starts the thread that initializes and maintains the node. It ends with the process.
    pub(super) fn maintain(&self, config: &Config, node: &semel_node::Node) {
        let config = Config { listen: node.listen(), admin_listen: node.admin_listen(), ..config.clone() };
        let token = self.admin_token.clone();
        thread::spawn(move || {
            let mut should_initialize = true;
            loop {
                if should_initialize {
                    let result = initialize(&config, &token).inspect_err(|failure| {
                        tracing::error!("the node was not initialized: {}", failure.summary());
                    });
                    // After a refusal, as for an existing backup, a person has to decide.
                    should_initialize = matches!(result, Err(Failure::Unavailable { .. } | Failure::Unreachable(_)));
                }
                if let Err(error) = run_maintenance(&config, &token) {
                    tracing::error!("`semel maintain` failed: {error:#}");
                }
                thread::sleep(INTERVAL);
            }
        });
    }
}

fn check(settings: &Settings) -> Result<(), Failure> {
    let is_bucket = |url: &Option<String>| {
        url.as_deref().is_some_and(|url| !matches!(Location::parse(Path::new(url)), Ok(Location::Local(_))))
    };
    let Settings { backup, seal, auth, tls, .. } = settings;
    let problem = if !is_bucket(&backup.url) || !is_bucket(&backup.keyring_url) {
        "needs SEMEL_BACKUP_URL and SEMEL_BACKUP_KEYRING_URL as s3://BUCKET/PREFIX: only a backup elsewhere can tell a \
         lost volume from a first start"
    } else if seal.key_file.is_some() || seal.key_command.is_some() || auth.token_file.is_some() {
        "takes its key and tokens from variables; remove the key file, key command and token file"
    } else if tls.client.cert.is_some() || tls.admin.cert.is_some() {
        "leaves TLS to the platform; for certificates on the node, use `semel setup`"
    } else {
        return env::var("SEMEL_NOTIFY").iter().try_for_each(|text| Notifier::parse(text).map(drop));
    };
    Err(Failure::Usage(format!("--single-node {problem}")))
}

/// A variable has several values, separated by commas, while one replaces another.
fn values(name: &str) -> Result<Vec<String>, Failure> {
    let text = env::var(name).map_err(|_| Failure::Usage(format!("--single-node needs {name}; {GENERATE}")))?;
    let text = variable::plain(&text).map_err(|reason| Failure::Usage(format!("{name}: {reason}")))?;
    Ok(text.split(',').map(|value| value.trim().to_owned()).collect())
}

fn key_file() -> Result<String, Failure> {
    let entry = |value: &String| {
        let (id, key) = value.split_once(':').unwrap_or(("1", value));
        format!("[[key]]\nid = {}\nkey = {}\n", id.parse().unwrap_or(0u32), json!(key))
    };
    let text: String = values(KEY)?.iter().map(entry).collect();
    let rule = "must be 32 bytes in base64, or a list such as 1:OLD,2:NEW";
    KeyFile::parse(text.as_bytes()).map_err(|_| Failure::Usage(format!("{KEY} {rule}; {GENERATE}")))?;
    Ok(text)
}

fn token_file() -> Result<String, Failure> {
    let (mut text, mut used) = (String::new(), values(KEY)?);
    for (variable, name, permissions) in TOKENS {
        for (at, token) in values(variable)?.into_iter().enumerate() {
            let is_valid = (TOKEN_BYTES_MIN..=limits::FILE_TOKEN_BYTES_MAX).contains(&token.len())
                && token.bytes().all(|byte| byte.is_ascii_graphic());
            if !is_valid || used.iter().any(|other| other.ends_with(&token)) {
                let rule = format!("{TOKEN_BYTES_MIN} to {} characters without spaces", limits::FILE_TOKEN_BYTES_MAX);
                return Err(Failure::Usage(format!("{variable} must be a secret of its own, with {rule}; {GENERATE}")));
            }
            let name = if at == 0 { name.to_owned() } else { format!("{name}-{}", at + 1) };
            text += &format!("[[token]]\nname = {name:?}\ntoken = {}\npermissions = {permissions:?}\n", json!(token));
            text.extend((variable != ADMIN_TOKEN).then_some("tenant = \"default\"\n"));
            used.push(token);
        }
    }
    Ok(text)
}

#[cfg(target_os = "linux")]
fn memory_file(text: &str) -> io::Result<File> {
    use rustix::fs::{MemfdFlags, Mode, fchmod, memfd_create};
    let mut file = File::from(memfd_create("semel", MemfdFlags::CLOEXEC)?);
    fchmod(&file, Mode::RUSR)?;
    io::Write::write_all(&mut file, text.as_bytes())?;
    Ok(file)
}

#[cfg(not(target_os = "linux"))]
fn memory_file(_: &str) -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Does what `semel cluster init` does, so the node refuses if the backup holds a cluster or can't be read.
fn initialize(config: &Config, token: &str) -> Result<(), Failure> {
    let [admin, peer, client] =
        [config.admin_listen, config.peer_listen, config.listen].map(|address| local_address(&address.to_string()));
    let timeout = Duration::from_millis(limits::CLUSTER_CHANGE_MS.into());
    let node = Node::plain(&admin, None, Some(token.to_owned()), timeout)?;
    let status = node.get("/v1/status")?.json;
    // The first command may still be missing after a crash during an earlier attempt.
    if show::member(&status, "position") != "0" {
        return Ok(());
    }
    let member = json!({
        "peer": config.peer_advertise.as_ref().unwrap_or(&peer),
        "client": config.advertise.as_ref().unwrap_or(&client),
    });
    let request = json!({"nodes": {config.node_id.to_string(): member}, "wait": true}).to_string();
    node.post("/v1/admin/init", &Json::parse(request.as_bytes()).expect("it was written as JSON"), 0).map(drop)
}

fn run_maintenance(config: &Config, token: &str) -> anyhow::Result<()> {
    let state = config.data_dir.join("maintain");
    let scratch = state.join("tmp");
    // A verification that was killed leaves its files behind. On a full disk, the checks must still run.
    let _ = fs::remove_dir_all(&scratch);
    let _ = fs::create_dir_all(&scratch);
    // The link still leads to this version after an upgrade has replaced the file.
    let program = if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { env::current_exe()? };
    let status = Command::new(program)
        .arg0("semel")
        .args(["maintain", "--insecure-plaintext-admin", "--state-dir"])
        .arg(state)
        .env("SEMEL_LISTEN", config.listen.to_string())
        .env("SEMEL_ADMIN_LISTEN", config.admin_listen.to_string())
        .env("TMPDIR", env::var_os("TMPDIR").unwrap_or(scratch.into()))
        .envs([("SEMEL_TOKEN", token), (CHILD, "true")])
        // A platform may share the application's variables, which must not redirect the admin token.
        .env_remove("SEMEL_ENDPOINT")
        .env_remove("SEMEL_ADMIN_ENDPOINT")
        .stdin(Stdio::null())
        .status()?;
    anyhow::ensure!(status.success(), "{status}");
    Ok(())
}

/// Makes the child process end with its node, so that it does not report an orderly stop as an outage.
pub(crate) fn end_with_node() {
    #[cfg(target_os = "linux")]
    if env::var_os(CHILD).is_some() {
        let _ = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL));
    }
}
