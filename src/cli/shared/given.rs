//! How a command was told to reach its node. That decides what to advise when it doesn't get in.

use std::path::Path;

use clap::ArgMatches;
use semel_core::json::Json;
use semel_records::rules::admin::token::unauthenticated;

use super::{
    args::Connection,
    failure::Failure,
    show::{member, printable},
};

pub(crate) const START_A_NODE: &str =
    "Check that a node runs there, or give its URL with --endpoint or SEMEL_ENDPOINT. `semel dev` starts a local one.";
const START_A_NODE_ADMIN: &str = "Check that a node runs there, or give its admin port with --admin-endpoint or \
    SEMEL_ADMIN_ENDPOINT. `semel dev` starts a local one.";

/// The connection flags of any command, from its command line or its variables.
#[derive(Debug)]
pub(crate) struct Given {
    pub(crate) token: Option<String>,
    /// What to do if no node responds. None for a command that calls no node.
    pub(crate) if_unreachable: Option<&'static str>,
}

impl Given {
    pub(crate) fn of(mut matches: &ArgMatches) -> Self {
        while let Some((_, inner)) = matches.subcommand() {
            matches = inner;
        }
        let text = |id| matches.try_get_one::<String>(id).ok().flatten().cloned();
        let if_unreachable =
            text("admin_endpoint").map(|_| START_A_NODE_ADMIN).or(text("endpoint").map(|_| START_A_NODE));
        Self { token: text("token"), if_unreachable }
    }

    /// Refuses a token file's path without its `@`, before it is sent as a token.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        match self.token.as_ref().filter(|token| !token.starts_with('@') && Path::new(token).is_file()) {
            Some(path) => Err(Failure::Usage(format!(
                "{path} is a file, not a token\nTo read the token from it, write --token @{path} or SEMEL_TOKEN=@{path}"
            ))),
            None => Ok(()),
        }
    }
}

/// The cause of a failure in one line, which for a refused token says what is wrong with it.
pub(crate) fn summary(failure: &Failure, connection: &Connection) -> String {
    let refusal = match failure {
        Failure::Refused { problem, .. } => token_refusal(problem, connection.token.as_deref()),
        _ => None,
    };
    refusal.map_or_else(|| failure.summary(), |(cause, _)| cause)
}

/// Why a node has answered `unauthenticated` to this `--token`, and what to do. The node itself doesn't say whether
/// it got a token. None for any other refusal.
pub(crate) fn token_refusal(problem: &Json, token: Option<&str>) -> Option<(String, &'static str)> {
    const CHECK: &str =
        "It may be mistyped, expired, revoked or for another cluster. `semel token create` makes a new one.";
    if member(problem, "code") != "unauthenticated" {
        return None;
    }
    let (mut cause, advice) = match token.filter(|token| !token.is_empty()) {
        None => (
            "the node needs a token, and none was given".to_owned(),
            "Pass one with --token @FILE, or set SEMEL_TOKEN. `semel token create` makes one.",
        ),
        Some(token) if let Some(path) = token.strip_prefix('@') => {
            (format!("the node does not accept the token in {}", printable(path)), CHECK)
        }
        Some(token) if token.starts_with(['/', '.', '~']) || token.ends_with(".token") => (
            "the node does not accept this token, which looks like the path of a file".to_owned(),
            "To read a token from a file, put @ before its path: --token @FILE.",
        ),
        Some(_) => ("the node does not accept this token".to_owned(), CHECK),
    };
    // The usual detail is for HTTP clients.
    let detail = member(problem, "detail");
    if detail != *unauthenticated().detail {
        cause += &format!(" ({})", printable(&detail));
    }
    Some((format!("unauthenticated: {cause}"), advice))
}
