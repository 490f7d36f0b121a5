//! The two kinds of help. `--help`, the man pages and the reference have everything, with the commands grouped by task.
//! `-h` has the everyday commands and flags, and says where the rest is.

use std::env;

use clap::{
    Arg, ArgMatches, Command, Error,
    error::{ContextKind, ContextValue, ErrorKind},
};

/// The commands of `semel -h`.
const EVERYDAY_COMMANDS: [&str; 7] = ["dev", "run", "proxy", "crash-test", "list", "get", "resolve"];
/// The flags that `-h` shows for the commands that have many. It always shows those that are required.
const EVERYDAY_FLAGS: [(&str, &str); 15] = [
    ("dev", "data-dir listen nodes auth"),
    ("run", "wait no-effect-status on-failure"),
    ("proxy", "upstream listen config credential-headers shared release dev endpoint"),
    ("crash-test", "start request effect dependency config only"),
    ("list", "needs-person state operation older label csv json"),
    ("resolve", "completed no-effect declined correct step evidence principal file"),
    ("reconcile", "url exec postgres mysql operation service once dry-run"),
    ("setup", "out hosts kubernetes backup no-backup notify renew"),
    ("serve", "config print-config single-node"),
    ("doctor", "skip proxy json"),
    ("maintain", "config state-dir notify skip"),
    ("restore", "node data-dir to keys no-gap gap-end"),
    ("claim", "principal request lease wait json"),
    ("complete", "principal body status content-type json"),
    ("conformance", "target body other-body header json"),
];
/// What `-h` leaves out of every other command, besides the connection's flags.
const RARE_FLAGS: [&str; 8] =
    ["formerly", "actor", "cursor", "page-size", "request-id", "s3-endpoint", "s3-region", "instance-credentials"];
/// The most examples in the `-h` of a command with many flags.
const EXAMPLES_MAX: usize = 3;

const GROUPS: [(&str, &[&str]); 6] = [
    ("Protect an application", &["dev", "crash-test", "proxy", "run"]),
    (
        "Find and settle requests",
        &[
            "find",
            "status",
            "cancel",
            "list",
            "get",
            "history",
            "resolve",
            "continue",
            "stop",
            "wake",
            "reconcile",
            "forget",
        ],
    ),
    ("Run a cluster", &["setup", "serve", "doctor", "maintain", "cluster", "backup", "restore", "policy", "health"]),
    ("Control access and encryption", &["token", "audit", "certs", "keys", "tenant"]),
    ("Work a key by hand", &["claim", "begin", "renew", "checkpoint", "complete", "release", "suspend", "investigate"]),
    ("Other tools", &["verify", "inspect", "fingerprint", "conformance", "bench", "completions"]),
];
const NAME_COLUMNS: usize = 13;
const LINE_COLUMNS: usize = 100;

/// Parses the command line, or prints help or an error and exits.
pub(super) fn matches(root: impl Fn() -> Command) -> ArgMatches {
    let error = match grouped(root()).try_get_matches() {
        Ok(matches) => return matches,
        Err(error) => error,
    };
    // clap's own short help would give `--help` a layout of three lines for each flag.
    let wants_short = match error.kind() {
        ErrorKind::DisplayHelp => env::args_os().find(|word| word == "-h" || word == "--help") == Some("-h".into()),
        kind => kind == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand,
    };
    let short = wants_short.then(|| short(root()).try_get_matches().err()).flatten();
    with_tip(short.unwrap_or(error)).exit()
}

/// The manual says "settle" for what `resolve` does.
fn with_tip(mut error: Error) -> Error {
    if matches!(error.get(ContextKind::InvalidSubcommand), Some(ContextValue::String(name)) if name == "settle") {
        error.remove(ContextKind::SuggestedSubcommand);
        let tip = "`semel resolve` settles a held request, and `semel list --needs-person` shows them";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

/// Replaces clap's one list of commands, which it can't group.
fn grouped(root: Command) -> Command {
    let text = GROUPS.map(|(title, names)| section(&root, title, names)).concat();
    root.help_template(format!("{{about}}\n\n{{usage-heading}} {{usage}}\n\n{text}Options:\n{{options}}{{after-help}}"))
}

/// The same commands, with the help of `-h`.
fn short(root: Command) -> Command {
    let text = section(&root, "Everyday commands", &EVERYDAY_COMMANDS);
    let count = GROUPS.iter().map(|(_, names)| names.len()).sum::<usize>();
    let rest = format!(
        "`semel COMMAND -h` shows how to use one.\n\
         `semel --help` lists all {count} commands, such as those that run a cluster and control access.\n"
    );
    root.help_template(format!("{{about}}\n\n{{usage-heading}} {{usage}}\n\n{text}{rest}"))
        .mut_subcommands(|command| shortened(command, ""))
}

/// Hides all but the everyday flags. `parents` is empty or ends with a space.
fn shortened(command: Command, parents: &str) -> Command {
    let name = format!("{parents}{}", command.get_name());
    if command.has_subcommands() {
        return command.mut_subcommands(|inner| shortened(inner, &format!("{name} ")));
    }
    let listed = EVERYDAY_FLAGS.iter().find(|(own, _)| *own == name).map(|(_, flags)| *flags);
    let is_everyday = |arg: &Arg| match (arg.get_long(), listed) {
        (None, _) => true,
        _ if arg.is_required_set() => true,
        (Some(flag), Some(listed)) => listed.split(' ').any(|own| own == flag),
        (Some(flag), None) => flag == "json" || !(is_for_connection(arg) || RARE_FLAGS.contains(&flag)),
    };
    let hidden: Vec<_> = command.get_arguments().filter(|arg| !arg.is_hide_set() && !is_everyday(arg)).collect();
    if hidden.is_empty() {
        return command;
    }
    let rest = match hidden.iter().filter(|arg| is_for_connection(arg)).count() {
        0 => "",
        count if count == hidden.len() => ", for the connection and TLS",
        _ => ": for the connection, TLS and rarer uses",
    };
    let flags = if hidden.len() == 1 { "flag" } else { "flags" };
    let rest = format!("`semel {name} --help` shows {} more {flags}{rest}.", hidden.len());
    let hidden: Vec<_> = hidden.iter().filter_map(|arg| Some(format!("--{}", arg.get_long()?))).collect();
    // The notes of a command with few flags stay, because some are warnings.
    let notes = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let notes = if listed.is_some() { examples(&notes, &hidden) } else { notes };
    command.after_help(format!("{notes}\n\n{rest}")).mut_args(|arg| match arg.get_long() {
        Some(flag) if hidden.contains(&format!("--{flag}")) => arg.hide(true),
        Some(_) => arg.help_heading(None::<&str>),
        None => arg,
    })
}

fn is_for_connection(arg: &Arg) -> bool {
    arg.get_help_heading() == Some("Connection")
}

/// The first examples in a command's notes that use no hidden flag, or else the very first.
fn examples(notes: &str, hidden: &[String]) -> String {
    let paragraph = notes.split("\n\n").find(|paragraph| paragraph.starts_with("Example")).unwrap_or_default();
    let mut all: Vec<String> = Vec::new();
    for line in paragraph.split_once(':').unwrap_or_default().1.lines() {
        match all.last_mut() {
            Some(last) if last.ends_with('\\') => *last += &format!("\n{line}"),
            _ if line.trim().is_empty() || line.trim().starts_with('#') => {}
            _ => all.push(format!("  {}", line.trim())),
        }
    }
    let is_plain = |example: &&String| !example.split([' ', '=', '\n']).any(|word| hidden.iter().any(|it| it == word));
    let mut shown: Vec<_> = all.iter().filter(is_plain).take(EXAMPLES_MAX).cloned().collect();
    if shown.is_empty() {
        shown.extend(all.into_iter().next());
    }
    format!("Example{}:\n{}", if shown.len() == 1 { "" } else { "s" }, shown.join("\n"))
}

fn section(root: &Command, title: &str, names: &[&str]) -> String {
    let about = |name: &str| root.find_subcommand(name).and_then(Command::get_about).expect("a listed command exists");
    let entries: String = names.iter().map(|name| entry(name, &about(name).to_string())).collect();
    format!("{title}:\n{entries}\n")
}

fn entry(name: &str, about: &str) -> String {
    let mut lines = vec![format!("  {name:0$}", NAME_COLUMNS - 1)];
    for word in about.split_whitespace() {
        let line = lines.last_mut().expect("it starts with one");
        if line.len() + 1 + word.len() <= LINE_COLUMNS {
            *line += &format!(" {word}");
        } else {
            lines.push(format!("  {:NAME_COLUMNS$}{word}", ""));
        }
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        let root = super::super::Cli::command();
        let mut shown: Vec<_> =
            root.get_subcommands().filter(|one| !one.is_hide_set()).map(Command::get_name).collect();
        let mut listed = GROUPS.map(|(_, names)| names).concat();
        shown.sort_unstable();
        listed.sort_unstable();
        assert_eq!(shown, listed);
    }

    #[test]
    fn every_everyday_flag_exists() {
        let root = super::super::Cli::command();
        for (name, flags) in EVERYDAY_FLAGS {
            let command = root.find_subcommand(name).expect(name);
            for flag in flags.split(' ') {
                assert!(command.get_arguments().any(|arg| arg.get_long() == Some(flag)), "{name} --{flag}");
            }
        }
    }
}
