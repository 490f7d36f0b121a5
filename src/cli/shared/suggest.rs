//! Command lines that a message suggests. They must run as they are printed.

use std::env;

use semel_api::service::describe::advice::quoted;

use super::args::{Connection, ENDPOINT_DEFAULT, RecordName};

/// `semel`, or this binary's path if a shell wouldn't find that, as after `cargo run`.
pub(crate) fn program() -> String {
    let path = env::var_os("PATH").unwrap_or_default();
    let is_installed = env::split_paths(&path).any(|directory| directory.join("semel").is_file());
    let own = env::current_exe().ok().filter(|_| !is_installed);
    own.map_or_else(|| "semel".to_owned(), |own| shell_path(&own.to_string_lossy()))
}

/// A path as one word of a shell.
pub(crate) fn shell_path(path: &str) -> String {
    let is_plain = path.starts_with('/') && path.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c));
    if is_plain { path.to_owned() } else { quoted(path) }
}

/// A command about a record, at the same node. `flags` is empty or starts with a space.
pub(crate) fn about(command: &str, record: &RecordName, flags: &str, connection: &Connection) -> String {
    let RecordName { operation, key, tenant, principal } = record;
    let is_default = connection.endpoint == ENDPOINT_DEFAULT && env::var_os("SEMEL_ENDPOINT").is_none();
    // A token must not get into a log, but its file's name may.
    let token_file = connection.token.as_ref().filter(|token| token.starts_with('@'));
    let mut flags = flags.to_owned();
    for (flag, variable, value) in [
        ("tenant", Some("SEMEL_TENANT"), tenant.as_ref()),
        ("principal", None, principal.as_ref()),
        ("endpoint", Some("SEMEL_ENDPOINT"), (!is_default).then_some(&connection.endpoint)),
        ("token", Some("SEMEL_TOKEN"), token_file),
        ("ca", Some("SEMEL_CA"), connection.ca.as_ref()),
        ("cert", Some("SEMEL_CERT"), connection.cert.as_ref()),
        ("key", Some("SEMEL_KEY"), connection.cert_key.as_ref()),
    ] {
        let inherited = variable.and_then(|name| env::var(name).ok());
        if let Some(value) = value.filter(|value| inherited.as_ref() != Some(*value)) {
            flags += &format!(" --{flag}={}", shell_path(value));
        }
    }
    if connection.insecure_plaintext_clients {
        flags += " --insecure-plaintext-clients";
    }
    let (program, name) = (program(), format!("{} {}", quoted(operation), quoted(key)));
    // A caller chooses the key, so it must not pass for an option.
    if operation.starts_with('-') || key.starts_with('-') {
        format!("{program} {command}{flags} -- {name}")
    } else {
        format!("{program} {command} {name}{flags}")
    }
}
