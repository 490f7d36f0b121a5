//! Every `semel …` command line in the manual and in the product's own messages is one that the binary understands.

use std::{
    fs,
    path::{Path, PathBuf},
};

use clap::{
    CommandFactory,
    error::{ContextKind, ContextValue, ErrorKind},
};

use crate::cli::Cli;

const ROOTS: [&str; 7] = ["README.md", "docs", "clients", "crates", "deploy", "examples", "src"];
const EXTENSIONS: [&str; 12] = ["md", "rs", "py", "ts", "go", "java", "yml", "yaml", "json", "sh", "service", "txt"];
/// "Run `semel restore`" may leave out the arguments of these commands, because only the reader can choose them.
const NEED_A_SUBJECT: [&str; 7] = ["cluster", "continue", "resolve", "restore", "setup", "stop", "verify"];

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    /// In a block of code, so it must be whole.
    Block,
    /// After the word "run".
    Instruction,
    /// Anywhere else, where it may name only a command or a flag.
    Mention,
}

fn files(path: &Path) -> Vec<PathBuf> {
    let name = path.file_name().unwrap().to_string_lossy();
    let is_test = name.to_lowercase().contains("test") && !name.starts_with("crash") && name != "testing.md";
    if is_test || name.starts_with('.') || ["node_modules", "target", "dist"].contains(&&*name) || path.is_symlink() {
        Vec::new()
    } else if path.is_dir() {
        fs::read_dir(path).unwrap().flat_map(|entry| files(&entry.unwrap().path())).collect()
    } else {
        let is_text = path.extension().is_some_and(|own| EXTENSIONS.iter().any(|known| own == *known));
        is_text.then(|| path.to_owned()).into_iter().collect()
    }
}

/// The words of the shell command at the start of `text`. A `$(…)` stays one word.
fn words(text: &str) -> Vec<String> {
    let (mut words, mut word, mut quote, mut depth) = (Vec::new(), None::<String>, None, 0);
    for c in text.chars() {
        let is_substitution = c == '(' && word.as_ref().is_some_and(|word| word.ends_with('$'));
        match c {
            _ if depth > 0 || is_substitution => depth += i32::from(c == '(') - i32::from(c == ')'),
            _ if quote == Some(c) => quote = None,
            _ if quote.is_some() => word.get_or_insert_default().push(c),
            '\'' | '"' => (quote, word) = (Some(c), word.or(Some(String::new()))),
            '>' if word.as_deref() == Some("2") => return words,
            '#' if word.is_none() => break,
            '|' | ';' | '&' | '<' | '>' | ')' | '\n' => break,
            ' ' => words.extend(word.take()),
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}

fn in_block(block: &str, is_command: impl Fn(&str) -> bool) -> Vec<Vec<String>> {
    let (language, text) = block.split_once('\n').unwrap_or_default();
    if !["", "sh", "console", "crontab"].contains(&language) {
        return Vec::new();
    }
    let text = text.replace("\\\n>", "").replace("\\\n", "");
    let lines =
        text.lines().filter_map(|line| if language == "console" { line.strip_prefix("$ ") } else { Some(line) });
    let mut found = Vec::new();
    for line in lines {
        for (at, _) in line.match_indices("semel ") {
            let (before, words) = (line[..at].trim_end_matches("./"), words(&line[at..]));
            // As in `kubectl -n semel get pods`.
            let is_value = before.split_whitespace().last().is_some_and(|word| word.starts_with('-') && word != "--");
            let is_inside = before.ends_with([' ', '(']) && !is_value && !before.contains('#');
            if before.trim().is_empty() || is_inside && words.get(1).is_some_and(|word| is_command(word)) {
                found.push(words);
            }
        }
    }
    found
}

/// Those in backticks, and those at the start of a string or after a colon.
fn in_text(text: &str, is_command: impl Fn(&str) -> bool) -> Vec<(Kind, Vec<String>)> {
    let text = text.replace("\\\n", "");
    let mut found = Vec::new();
    for (at, _) in text.match_indices("semel ") {
        let (before, rest) = text.split_at(at);
        if let Some(before) = before.strip_suffix('`') {
            let parts = rest.split('`').next().unwrap().split_whitespace();
            let parts: Vec<_> = parts.filter(|part| !["///", "//!", "//", "*", "#"].contains(part)).collect();
            let kind =
                if before.ends_with("Run ") || before.ends_with(" run ") { Kind::Instruction } else { Kind::Mention };
            found.push((kind, words(&parts.join(" ").replace('\\', ""))));
        } else if ["\"", ": ", ", or "].iter().any(|start| before.ends_with(start)) {
            let line = rest.split(['"', '\'', '\n', '\\', ',']).next().unwrap();
            let words = words(line);
            // Without a flag, it may be a sentence about the command. With a bracket, it is a line of usage.
            if line.contains(" --") && !line.contains('[') && is_command(&words[1]) {
                found.push((Kind::Mention, words));
            }
        }
    }
    // `semel COMMAND` stands for any, and `semel settle` only points to `resolve`.
    let is_named = |word: &String| word.starts_with(|c: char| c.is_ascii_lowercase() || c == '-') && word != "settle";
    found.retain(|(_, words)| words.get(1).is_some_and(is_named));
    found
}

/// Where a word's placeholder starts, as in `KEY`, `--state={}` or `$FENCE`.
fn placeholder(word: &str) -> Option<usize> {
    let start = if word.starts_with("--") { word.find('=')? + 1 } else { 0 };
    let value = &word[start..];
    let is_capitals = value.starts_with(|c: char| c.is_ascii_uppercase()) && !value.contains(char::is_lowercase);
    (is_capitals || value.contains(['{', '$', '…'])).then_some(start)
}

/// Gives each placeholder the first of several values that its argument accepts.
fn parse(root: &mut clap::Command, words: &[String]) -> Result<(), clap::Error> {
    let values = |place: usize| {
        let n = 10 + place;
        let time = format!("2030-01-31T12:00:{n}Z");
        [n.to_string(), format!("{n}s"), format!("{n}=a:1,b:2"), format!("127.0.0.1:{n}"), time].into_iter()
    };
    let (mut line, mut open) = (words.to_vec(), Vec::new());
    for (place, word) in words.iter().enumerate() {
        if let Some((name, _)) =
            word.split_once('{').filter(|(name, _)| !name.contains('=') && (place == 1 || name.starts_with("--")))
        {
            // A message appends further flags here.
            line[place] = name.to_owned();
        } else if let Some(start) = placeholder(word) {
            let mut values = values(place);
            line[place] = format!("{}{}", &word[..start], values.next().unwrap());
            open.push((place, start, values));
        }
    }
    loop {
        let Err(error) = root.try_get_matches_from_mut(line.iter().filter(|word| *word != "\0")) else { return Ok(()) };
        let is_unknown = error.kind() == ErrorKind::UnknownArgument;
        let refused = error.get(if is_unknown { ContextKind::InvalidArg } else { ContextKind::InvalidValue });
        let refused = refused.map(ToString::to_string);
        let at_fault = open.iter_mut().find(|(place, start, _)| line[*place].get(*start..) == refused.as_deref());
        let Some((place, start, values)) = at_fault.filter(|_| refused.is_some()) else { return Err(error) };
        let next = match error.get(ContextKind::ValidValue) {
            Some(ContextValue::Strings(valid)) if !valid.is_empty() => Some(valid[0].clone()),
            // A message or the shell puts flags here.
            _ if is_unknown => words[*place].starts_with(['{', '$']).then(|| "\0".to_owned()),
            _ => values.next(),
        };
        let Some(next) = next else { return Err(error) };
        line[*place] = format!("{}{next}", &words[*place][..*start]);
    }
}

/// Why the binary would refuse this line.
fn refusal(root: &mut clap::Command, kind: Kind, words: &[String]) -> Option<String> {
    let error = parse(root, words).err()?;
    let is_fine = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => true,
        ErrorKind::MissingRequiredArgument | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            // A `$(…)` at the end may print them.
            words.last().is_some_and(|word| word == "$")
                || kind == Kind::Mention
                || kind == Kind::Instruction && NEED_A_SUBJECT.contains(&&*words[1])
        }
        // A flag that is named without its value.
        ErrorKind::InvalidValue => {
            kind != Kind::Block && error.get(ContextKind::InvalidValue).is_some_and(|it| it.to_string().is_empty())
        }
        _ => false,
    };
    (!is_fine).then(|| format!("{}\n    {}", words.join(" "), error.to_string().split("\n\n").next().unwrap()))
}

fn lines_of(root: &clap::Command, text: &str, is_markdown: bool) -> Vec<(Kind, Vec<String>)> {
    let is_command = |word: &str| root.find_subcommand(word).is_some();
    if !is_markdown {
        return in_text(text, is_command);
    }
    let part = |(number, part): (usize, &str)| match number % 2 {
        0 => in_text(part, is_command),
        _ => in_block(part, is_command).into_iter().map(|words| (Kind::Block, words)).collect(),
    };
    text.split("```").enumerate().flat_map(part).collect()
}

#[test]
fn every_command_line_that_is_shown_is_understood() {
    let (mut root, mut refused, mut count) = (Cli::command(), Vec::new(), 0);
    let repository = Path::new(env!("CARGO_MANIFEST_DIR"));
    for path in ROOTS.iter().flat_map(|name| files(&repository.join(name))) {
        let text = fs::read_to_string(&path).unwrap_or_default();
        for (kind, words) in lines_of(&root, &text, path.extension().is_some_and(|own| own == "md")) {
            let name = path.strip_prefix(repository).unwrap().display();
            refused.extend(refusal(&mut root, kind, &words).map(|why| format!("{name}: {why}")));
            count += 1;
        }
    }
    assert!(refused.is_empty(), "{} of {count} lines are refused:\n{}", refused.len(), refused.join("\n"));
    assert!(count > 500, "only {count} lines were found");
    println!("{count} lines");
}

#[test]
fn a_wrong_command_line_is_noticed() {
    let mut root = Cli::command();
    for (text, is_wrong) in [
        ("See `semel list --held`.", true),
        ("See `semel lsit`.", true),
        ("See `semel list --state held_up`.", true),
        ("See `semel list --state STATE --older DURATION`.", false),
        ("See `semel list --older DURATION --held`.", true),
        ("See `semel certs`.", false),
        ("Run `semel certs`.", true),
        ("```sh\nsudo semel resolve charge $KEY --no-effect\n```", true),
        ("```console\n$ x=$(semel get a b \\\n> --held | wc)\n```", true),
        ("```sh\nkubectl -n semel get pods -o wide\n```", false),
    ] {
        let lines = lines_of(&root, text, true);
        assert_eq!(lines.iter().any(|(kind, words)| refusal(&mut root, *kind, words).is_some()), is_wrong, "{text}");
    }
}
