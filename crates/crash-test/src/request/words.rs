//! Splits a pasted command into its arguments, as the shell that it was copied for would. Nothing is run.

use std::{env, iter::Peekable, str::Chars};

use anyhow::{Context, Result, bail, ensure};
use semel_runtime::text_file::lookalike;

const UNCLOSED: &str = "a quote is not closed; copy the whole command";
const SEVERAL: &str =
    "there is more than one command; keep only the request to test, and end each line but the last with \\";

pub(super) fn split(command: &str) -> Result<Vec<String>> {
    let continues_with = |mark| command.lines().any(|line| line.trim_end().ends_with(mark));
    if continues_with(" `") {
        posix(command, '`')
    } else if is_for_cmd(command) {
        windows_arguments(&without_carets(command)?)
    } else {
        posix(command, '\\')
    }
}

/// cmd.exe has no single quotes. It escapes with `^`, and a quote inside quotes can be doubled.
fn is_for_cmd(command: &str) -> bool {
    let mut outside_quotes = command.split('"').step_by(2);
    let has_doubled_quote =
        command.as_bytes().windows(3).any(|three| !b" \\".contains(&three[0]) && three[1..] == *b"\"\"");
    let starts_with_single_quote = command.chars().find(|c| "'\"".contains(*c)) == Some('\'');
    !starts_with_single_quote
        && (outside_quotes.any(|text| text.contains('^')) || (has_doubled_quote && !command.contains(" '")))
}

/// What cmd.exe passes to a program.
fn without_carets(command: &str) -> Result<String> {
    let (mut line, mut is_quoted, mut chars) = (String::new(), false, command.trim_end().chars().peekable());
    while let Some(c) = chars.next() {
        match c {
            '^' if !is_quoted => {
                if chars.clone().find(|c| *c != ' ') == Some('\n') {
                    chars.find(|c| *c == '\n');
                    // The first character of the next line is taken as it is, even a line break.
                    line.extend(chars.next_if_eq(&'\n'));
                } else {
                    line.extend(chars.next());
                }
            }
            '\n' | '&' if !is_quoted => bail!("{}", SEVERAL.replace('\\', "^")),
            _ => {
                is_quoted ^= c == '"';
                line.push(c);
            }
        }
    }
    Ok(line)
}

/// The rules of Microsoft's C runtime.
fn windows_arguments(line: &str) -> Result<Vec<String>> {
    let (mut words, mut word, mut is_quoted) = (Vec::new(), None::<String>, false);
    let mut chars = line.chars().peekable();
    while let Some(c) = chars.next() {
        if c.is_ascii_whitespace() && !is_quoted {
            words.extend(word.take());
            continue;
        }
        let word = word.get_or_insert_default();
        match c {
            '\\' => {
                let count = 1 + std::iter::from_fn(|| chars.next_if_eq(&'\\')).count();
                let is_before_quote = chars.peek() == Some(&'"');
                word.push_str(&"\\".repeat(if is_before_quote { count / 2 } else { count }));
                word.extend(chars.next_if(|_| is_before_quote && count % 2 == 1));
            }
            '"' if is_quoted && chars.next_if_eq(&'"').is_some() => word.push('"'),
            '"' => is_quoted = !is_quoted,
            _ => word.push(c),
        }
    }
    ensure!(!is_quoted, UNCLOSED);
    Ok(words.into_iter().chain(word).collect())
}

/// The rules of sh and bash, and with a backtick as `escape` those of PowerShell.
fn posix(command: &str, escape: char) -> Result<Vec<String>> {
    let (mut words, mut word) = (Vec::new(), None::<String>);
    let mut chars = command.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            ' ' | '\t' => words.extend(word.take()),
            // What follows a pipe only shows the response.
            '|' | '>' => break,
            '\n' | ';' | '#' if c != '#' || word.is_none() => {
                let rest: String = [c].into_iter().filter(|c| *c == '#').chain(chars).collect();
                ensure!(rest.lines().all(|line| matches!(line.trim().chars().next(), None | Some('#'))), SEVERAL);
                break;
            }
            _ if c == escape && matches!(chars.clone().find(|c| !" \t".contains(*c)), Some('\n') | None) => {
                chars.find(|c| *c == '\n');
            }
            _ if c == escape => word.get_or_insert_default().extend(chars.next()),
            '\'' => loop {
                let word = word.get_or_insert_default();
                match chars.next().context(UNCLOSED)? {
                    '\'' => break,
                    c => word.push(c),
                }
            },
            '"' => double_quoted(&mut chars, escape, word.get_or_insert_default())?,
            '$' if chars.next_if_eq(&'\'').is_some() => ansi_c_quoted(&mut chars, word.get_or_insert_default())?,
            '$' | '`' => expand(c, &mut chars, word.get_or_insert_default())?,
            _ => match lookalike(c) {
                Some(why) => bail!("{why}"),
                None => word.get_or_insert_default().push(c),
            },
        }
    }
    Ok(words.into_iter().chain(word).collect())
}

fn double_quoted(chars: &mut Peekable<Chars>, escape: char, word: &mut String) -> Result<()> {
    loop {
        match chars.next().context(UNCLOSED)? {
            '"' => return Ok(()),
            c if c == escape => match chars.next_if(|next| "\"$`\n".contains(*next) || *next == escape) {
                Some('\n') => {}
                Some(escaped) => word.push(escaped),
                None if escape == '`' && chars.next_if_eq(&'n').is_some() => word.push('\n'),
                None => word.push(c),
            },
            c @ ('$' | '`') => expand(c, chars, word)?,
            c => word.push(c),
        }
    }
}

/// `$NAME` and `${NAME}` come from the environment.
fn expand(first: char, chars: &mut Peekable<Chars>, word: &mut String) -> Result<()> {
    ensure!(
        first == '$' && chars.peek() != Some(&'('),
        "commands inside the request are not run; write {{{{key}}}} for a new id, and use --login for credentials"
    );
    let has_braces = chars.next_if_eq(&'{').is_some();
    let name: String = std::iter::from_fn(|| chars.next_if(|c| c.is_ascii_alphanumeric() || *c == '_')).collect();
    ensure!(!has_braces || chars.next() == Some('}'), "only ${{NAME}} is supported; write the value instead");
    match name.as_str() {
        // The port is replaced anyway, and `{{$guid}}` is not the shell's.
        _ if name.is_empty() || name == "PORT" || word.ends_with("{{") => word.extend(["$", &name]),
        _ => word.push_str(&env::var(&name).ok().with_context(|| format!("${name} is not set; export it"))?),
    }
    Ok(())
}

/// `$'…'`, in which browsers write control characters, quotes and `!`.
fn ansi_c_quoted(chars: &mut Peekable<Chars>, word: &mut String) -> Result<()> {
    loop {
        let c = match chars.next().context(UNCLOSED)? {
            '\'' => return Ok(()),
            '\\' if chars.peek().is_some_and(|c| c.is_digit(8)) => code_point(chars, 8, 3)?,
            '\\' => match chars.next().context(UNCLOSED)? {
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                // Firefox writes é as \xe9, and means the character.
                'x' => code_point(chars, 16, 2)?,
                'u' => code_point(chars, 16, 4)?,
                'U' => code_point(chars, 16, 8)?,
                c @ ('\\' | '\'' | '"') => c,
                c => {
                    word.push('\\');
                    c
                }
            },
            c => c,
        };
        word.push(c);
    }
}

fn code_point(chars: &mut Peekable<Chars>, radix: u32, digits_max: usize) -> Result<char> {
    let number = |chars: &mut Peekable<Chars>| {
        let digits: String = std::iter::from_fn(|| chars.next_if(|c| c.is_digit(radix))).take(digits_max).collect();
        u32::from_str_radix(&digits, radix).ok()
    };
    let c = match number(chars) {
        Some(high @ 0xd800..=0xdbff) if chars.next() == Some('\\') && chars.next() == Some('u') => {
            let low = number(chars).and_then(|low| u16::try_from(low).ok());
            low.and_then(|low| char::decode_utf16([high as u16, low]).next()?.ok())
        }
        other => other.and_then(char::from_u32),
    };
    c.context("an escape sequence in $'…' is not valid")
}
