//! The result of a check.

use serde::Serialize;

/// In order of severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Status {
    Skipped,
    Ok,
    Unknown,
    Warning,
    Critical,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Finding {
    pub(crate) status: Status,
    pub(crate) summary: String,
    pub(crate) advice: Option<String>,
}

impl Finding {
    pub(crate) fn new(status: Status, summary: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { status, summary: summary.into(), advice: Some(advice.into()) }
    }

    pub(super) fn ok(summary: impl Into<String>) -> Self {
        Self { status: Status::Ok, summary: summary.into(), advice: None }
    }

    pub(super) fn skipped() -> Self {
        Self { status: Status::Skipped, ..Self::ok("left out by --skip") }
    }

    /// For a check that is prevented by a problem which another finding explains.
    pub(super) fn blocked(why: &str) -> Self {
        Self { status: Status::Unknown, ..Self::ok(format!("not checked: {why}")) }
    }
}

/// The problems, or one passing finding if there are none.
pub(super) fn or_ok(problems: Vec<Finding>, summary: &str) -> Vec<Finding> {
    if problems.is_empty() { vec![Finding::ok(summary)] } else { problems }
}

/// A number of seconds in a unit that suits its size, without its sign.
pub(super) fn span(seconds: f64) -> String {
    let units = [(86_400.0, "d"), (3600.0, "h"), (60.0, "m")];
    let (length, unit) = units.into_iter().find(|(length, _)| seconds.abs() >= 2.0 * length).unwrap_or((1.0, "s"));
    format!("{:.0}{unit}", seconds.abs() / length)
}
