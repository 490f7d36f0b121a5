//! What hosts need for their periodic work: systemd units, and the recipient of notifications.

use std::path::Path;

use anyhow::Result;

use super::{Directory, backup::CREDENTIALS};

/// A setup directory at this path is on a node's own host, where a timer renews it.
pub(super) const RESIDENT: &str = "/etc/semel/setup";
const NOTIFY: &str = "SEMEL_NOTIFY=";

pub(super) const UNITS: [(&str, &str); 6] = [
    ("units/semel.service", include_str!("../../../../deploy/systemd/semel.service")),
    ("units/semel-time-sync.service", include_str!("../../../../deploy/systemd/semel-time-sync.service")),
    ("units/semel-maintain.service", include_str!("../../../../deploy/systemd/semel-maintain.service")),
    ("units/semel-maintain.timer", include_str!("../../../../deploy/systemd/semel-maintain.timer")),
    ("units/semel-renew.service", include_str!("../../../../deploy/systemd/semel-renew.service")),
    ("units/semel-renew.timer", include_str!("../../../../deploy/systemd/semel-renew.timer")),
];

pub(super) fn is_resident(out: &str) -> bool {
    std::path::absolute(out).is_ok_and(|path| path == Path::new(RESIDENT))
}

pub(super) fn has_recipient(directory: &Directory) -> Result<bool> {
    Ok(directory.read(CREDENTIALS)?.lines().any(|line| line.starts_with(NOTIFY)))
}

/// Writes the variable in double quotes, where systemd and a shell have the same escapes.
pub(super) fn set_recipient(directory: &Directory, recipient: &str) -> Result<()> {
    let escape = |c: char| "\\\"$`".contains(c).then_some('\\').into_iter().chain([c]);
    let line = format!("{NOTIFY}\"{}\"", recipient.trim().chars().flat_map(escape).collect::<String>());
    let text = directory.read(CREDENTIALS)?;
    let lines: Vec<_> = text.lines().filter(|line| !line.starts_with(NOTIFY)).chain([line.as_str(), ""]).collect();
    directory.replace(CREDENTIALS, &lines.join("\n"))
}
