//! How a command ends when it isn't done: what is said, and the exit status.

use std::process::ExitCode;

use semel_core::{
    json::Json,
    refusal::{Code, Obstacle},
};
use semel_records::rules::admin::token::NO_SUCH_TOKEN;

use super::{
    given::{Given, token_refusal},
    show::{self, printable},
};

/// Why a command isn't done.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The service refused: its problem document, and whether it is to be printed as it came.
    Refused {
        /// As the service sent it.
        problem: Json,
        /// `--json`.
        as_json: bool,
    },
    /// The service can't take it now, and did nothing.
    Unavailable {
        /// As the service sent it.
        problem: Json,
        /// `--json`.
        as_json: bool,
    },
    /// It was asked for something that can't be.
    Usage(String),
    /// No answer came.
    Unreachable(String),
    /// A comparison or check failed, and its result is already printed.
    Differ,
    /// Something of this machine failed.
    Failed(anyhow::Error),
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Failure::Failed(error)
    }
}

impl Failure {
    /// Says it, and gives the exit status.
    pub(crate) fn report(self, given: &Given) -> ExitCode {
        match &self {
            Failure::Refused { problem, as_json } | Failure::Unavailable { problem, as_json } => {
                if *as_json {
                    println!("{}", show::json(&problem.to_text()));
                }
                match token_refusal(problem, given.token.as_deref()) {
                    Some((cause, advice)) => eprintln!("semel: {cause}\n  {advice}"),
                    None => eprintln!("{}", refusal_text(problem)),
                }
            }
            Failure::Unreachable(text) if let Some(advice) = given.if_unreachable => {
                print_error(&format!("{text}\n{advice}"));
            }
            Failure::Usage(text) | Failure::Unreachable(text) => print_error(text),
            Failure::Differ => {}
            Failure::Failed(error) => print_error(&with_causes(error)),
        }
        ExitCode::from(self.status())
    }

    /// What is said of a refusal; nothing of what is none.
    pub(crate) fn text(&self) -> String {
        match self {
            Failure::Refused { problem, .. } | Failure::Unavailable { problem, .. } => refusal_text(problem),
            _ => String::new(),
        }
    }

    /// The cause in one line, without advice.
    pub(crate) fn summary(&self) -> String {
        match self {
            Failure::Refused { problem, .. } | Failure::Unavailable { problem, .. } => {
                format!("{}: {}", show::member(problem, "code"), show::member(problem, "detail"))
            }
            Failure::Usage(text) | Failure::Unreachable(text) => text.clone(),
            Failure::Differ => String::new(),
            Failure::Failed(error) => with_causes(error),
        }
    }

    /// Whether the service refused with this code.
    pub(crate) fn is(&self, code: Code) -> bool {
        matches!(self, Failure::Refused { problem, .. } if show::member(problem, "code") == code.as_str())
    }

    /// What keeps a node from being ready, if this is its answer to `/readyz`.
    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        let (Failure::Refused { problem, .. } | Failure::Unavailable { problem, .. }) = self else { return None };
        Obstacle::parse(problem.member("obstacle")?.as_str()?)
    }

    /// The exit status.
    pub(crate) fn status(&self) -> u8 {
        match self {
            Failure::Refused { .. } | Failure::Differ | Failure::Failed(_) => 1,
            Failure::Usage(_) => 2,
            Failure::Unreachable(_) | Failure::Unavailable { .. } => 3,
        }
    }
}

/// Prints a message that may quote untrusted text. Further lines are indented, so none can pass for other output.
fn print_error(message: &str) {
    eprintln!("semel: {}", message.lines().map(printable).collect::<Vec<_>>().join("\n  "));
}

/// An error and its causes, but for those that it names itself.
fn with_causes(error: &anyhow::Error) -> String {
    error.chain().fold(String::new(), |said, cause| match cause.to_string() {
        cause if said.is_empty() => cause,
        cause if said.ends_with(&cause) => said,
        cause => format!("{said}: {cause}"),
    })
}

/// Code, detail, and what to do.
pub(crate) fn refusal_text(problem: &Json) -> String {
    let text = |name| problem.member(name).and_then(Json::as_str).map(printable);
    let code = text("code").unwrap_or_else(|| "refused".to_owned());
    let detail = text("detail").or_else(|| text("title")).unwrap_or_default();
    let mut said = format!("semel: {code}: {detail}");
    if text("effect").as_deref() == Some("unknown") {
        said += "\n  effect: unknown";
    }
    if code == "owner_may_act"
        && let Ok(wait_ms) = show::member(problem, "retry_after_ms").parse::<u64>()
    {
        said += &format!("\n  retry_after_ms: {wait_ms}");
    }
    let advice = if detail == NO_SUCH_TOKEN { Some(TOKEN_ADVICE) } else { advice(&code) };
    if let Some(advice) = advice {
        said += &format!("\n  {advice}");
    }
    said
}

/// What to do about a token that there is not.
const TOKEN_ADVICE: &str =
    "The token id is the part between `semel_` and the dot. `semel token list` shows your tenant's tokens.";

fn advice(code: &str) -> Option<&'static str> {
    Some(match code {
        "invalid_argument" => "Correct the command; nothing was changed.",
        "unauthenticated" => "Pass a token with --token @FILE or SEMEL_TOKEN.",
        "forbidden" => {
            "Check --tenant, the operation and the token's permissions. A `cluster` token has no access to records, \
             but can create a token that has: `semel token create --tenant NAME --permission reconcile`. Outcomes \
             also need `read_outcomes`, and `forget` and policies need `administer`."
        }
        "not_found" => "To search among all operations and users, run `semel find KEY`.",
        "stale_fence" => "You no longer own this record. Don't repeat the effect; check its state with `semel get`.",
        "lease_lapsed" => {
            "If the effect happened, `semel complete` still works with this fence; if not, `semel release`."
        }
        "outcome_immutable" => "A different outcome is already recorded; `semel get --with-outcome` shows it.",
        "wrong_state" => "`semel get` shows the state of a record, `semel cluster status` that of a cluster.",
        "version_changed" => "`semel get` shows it as it is now, and `semel history` who has changed it.",
        "owner_may_act" => {
            "Wait until effect_ms_max has passed (60 s by default), check again whether the effect \
             happened, then resolve."
        }
        "outcome_too_large" => "Raise outcome_bytes_max, or set oversize=digest_only, with `semel policy set`.",
        "request_too_large" => "Store large data elsewhere and record a reference to it.",
        "quota_exceeded" => {
            "Settle held requests, wait for records to expire, or raise the quota with `semel policy set`."
        }
        "rate_limited" | "unavailable" => "Try again shortly; nothing was changed.",
        "result_unknown" => {
            "Repeat the same command (for a claim, with the same --attempt). It is applied at most once."
        }
        "internal" => "See the node's log. Repeating the same command is safe: it is applied at most once.",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use semel_core::refusal::Code;

    use super::*;

    #[test]
    fn a_cause_is_said_once() {
        let own = std::io::Error::other("it is locked");
        let error = anyhow::Error::new(own).context("a/lock: it is locked").context("a is in use");
        assert_eq!(with_causes(&error), "a is in use: a/lock: it is locked");
    }

    #[test]
    fn every_code_says_what_to_do() {
        for code in Code::ALL.iter().take_while(|code| **code != Code::KeyMissing) {
            if *code == Code::MethodNotAllowed {
                continue;
            }
            assert!(advice(code.as_str()).is_some(), "{code}");
        }
    }

    #[test]
    fn a_token_that_there_is_not_is_no_record() {
        let said =
            |detail: &str| refusal_text(&Json::object([("code", "not_found".into()), ("detail", detail.into())]));
        assert!(said(NO_SUCH_TOKEN).contains("semel token list") && !said(NO_SUCH_TOKEN).contains("record"));
        assert!(said("nothing is recorded under this identity").contains("semel find"));
    }

    #[test]
    fn a_refusal_says_code_detail_and_effect() {
        let problem = Json::parse(br#"{"code":"result_unknown","detail":"not \u001b[31m learnt","effect":"unknown"}"#);
        let said = refusal_text(&problem.unwrap());
        assert!(said.contains("result_unknown: not ") && said.contains("effect: unknown"), "{said}");
        assert!(!said.contains('\u{1b}'), "a terminal is not to be steered by what a service says");
    }
}
