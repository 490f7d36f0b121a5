//! Human-readable output: two columns for one item, and a table for many. Terminal control characters are escaped.

use std::io::Write;

use base64::{Engine, engine::general_purpose::STANDARD};
use semel_api::service::{describe::entry::needs_escape, identity::step_names::step_name};
use semel_core::json::Json;
use tabwriter::TabWriter;

/// Longest text that a cell of a table shows whole.
const CELL_CHARS_MAX: usize = 64;

/// Escapes untrusted text so that it prints as plain text on one line.
pub(crate) fn printable(text: &str) -> String {
    text.chars().map(|c| if needs_escape(c) { c.escape_unicode().to_string() } else { c.to_string() }).collect()
}

/// Makes valid JSON safe for a terminal without changing its value.
///
/// JSON already escapes the characters below U+0020 in strings. The others can occur only in strings, where a
/// `\uXXXX` escape means the same.
pub(crate) fn json(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if c > ' ' && needs_escape(c) {
            escaped += &format!("\\u{:04x}", u32::from(c));
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// An answer as two columns: names with blanks for underscores, members that are absent left out.
pub(crate) fn answer(answer: &Json) -> String {
    let mut rows = Vec::new();
    collect(&mut rows, "", answer);
    aligned(rows.iter().map(|(name, value)| format!("{name}\t{value}")))
}

/// Aligns the tab-separated cells of these lines. The cells are already [`printable`], so they contain no tab.
pub(crate) fn aligned(lines: impl Iterator<Item = String>) -> String {
    let mut writer = TabWriter::new(Vec::new()).minwidth(0).padding(2);
    lines.for_each(|line| writeln!(writer, "{line}").expect("a vector takes any bytes"));
    let text =
        String::from_utf8(writer.into_inner().expect("a vector takes any bytes")).expect("padding keeps text valid");
    text.lines().flat_map(|line| [line.trim_end(), "\n"]).collect()
}

fn collect(rows: &mut Vec<(String, String)>, prefix: &str, value: &Json) {
    let Json::Object(members) = value else { return };
    let is_refused = ["outcome_kind", "record.outcome_kind"].iter().any(|path| member(value, path) == "refusal");
    for (name, value) in members {
        // A length of time is shown with its unit.
        let short = if matches!(value, Json::Number(_)) { name.strip_suffix("_ms").unwrap_or(name) } else { name };
        let label = format!("{prefix} {}", printable(short).replace('_', " ")).trim_start().to_owned();
        match value {
            Json::Null => {}
            // `on_failure` has replaced this field. A policy that sets it still overrides its tenant's `on_failure`.
            _ if name == "on_lapse" && prefix != "overrides" => {}
            // Only a refusal, or the doubt whether it was one, adds anything to the state.
            Json::String(kind) if name == "outcome_kind" && kind == "success" => {}
            Json::String(state) if name == "state" && state == "completed" && is_refused => {
                rows.push((label, "refused".to_owned()));
            }
            // The record's own four parts need no prefix.
            Json::Object(_) if name == "record" => collect(rows, "", value),
            // Callers choose these names, so `data` or `order_id` has no special meaning here.
            Json::Object(pairs) if matches!(name.as_str(), "labels" | "request_labels" | "headers") => {
                rows.extend(
                    pairs.iter().map(|(name, value)| (format!("{label} {}", printable(name)), scalar("", value))),
                );
            }
            Json::Object(_) if name == "waiting" => {
                // Its data is JSON text, not base64.
                let [until, data] = ["until", "data"].map(|part| member(value, part));
                let name = |step| step_name(&member(step, "operation"), &member(step, "key"));
                let steps: Vec<_> = elements(value, "steps").iter().map(name).collect();
                let parts = [("for", steps.join(", ")), ("until", until), ("data", data)];
                let given = parts.into_iter().filter(|(_, text)| !text.is_empty());
                rows.extend(given.map(|(part, text)| (format!("{label} {part}"), printable(&text))));
            }
            Json::Object(_) => collect(rows, &label, value),
            Json::Array(items) if items.is_empty() || name == "steps" => {}
            Json::Array(items) => {
                let texts = items.iter().map(|item| match item {
                    Json::Object(_) => one_line(item),
                    other => scalar(name, other),
                });
                rows.push((label, texts.collect::<Vec<_>>().join(", ")));
            }
            other => rows.push((label, scalar(name, other))),
        }
    }
}

/// An object on one line, such as a fingerprint: `1:9f86d0…`.
fn one_line(item: &Json) -> String {
    match (item.member("scheme"), item.member("digest")) {
        (Some(scheme), Some(digest)) => format!("{}:{}", scalar("", scheme), scalar("", digest)),
        _ => printable(&item.to_text()),
    }
}

fn scalar(name: &str, value: &Json) -> String {
    match value {
        Json::String(text) if matches!(name, "body" | "data") => content(text),
        Json::String(text) => printable(text),
        Json::Number(number) if name.ends_with("_ms") => milliseconds(number.as_str()),
        other => printable(&other.to_text()),
    }
}

/// Base64 content: its text where it is text, else its length.
fn content(base64: &str) -> String {
    let Ok(bytes) = STANDARD.decode(base64) else { return printable(base64) };
    match String::from_utf8(bytes) {
        Ok(text) if text.is_empty() => "(empty)".to_owned(),
        Ok(text) => printable(&text),
        Err(error) => format!("({} bytes)", error.as_bytes().len()),
    }
}

/// `250 ms`, `300 s`, `298.561 s`.
fn milliseconds(number: &str) -> String {
    match number.parse::<u64>() {
        Ok(ms) if ms >= 1000 => {
            let seconds = format!("{}.{:03}", ms / 1000, ms % 1000);
            format!("{} s", seconds.trim_end_matches('0').trim_end_matches('.'))
        }
        _ => format!("{number} ms"),
    }
}

/// Rows under headings, each column as wide as its widest cell.
pub(crate) fn table(headings: &[&str], rows: &[Vec<String>]) -> String {
    table_keeping(&[], headings, rows)
}

/// The same, and never cuts a cell under one of the `whole` headings.
pub(crate) fn table_keeping(whole: &[&str], headings: &[&str], rows: &[Vec<String>]) -> String {
    let cut = |(cell, heading): (&String, &&str)| {
        let cell = printable(cell);
        if cell.chars().count() <= CELL_CHARS_MAX || whole.contains(heading) {
            return cell;
        }
        cell.chars().take(CELL_CHARS_MAX - 1).chain(['…']).collect()
    };
    let rows = rows.iter().map(|row| row.iter().zip(headings).map(cut).collect::<Vec<_>>().join("\t"));
    aligned([headings.join("\t")].into_iter().chain(rows))
}

/// The text of a member, empty where there is none; members of members with a dot.
pub(crate) fn member(value: &Json, path: &str) -> String {
    let found = path.split('.').try_fold(value, |value, name| value.member(name));
    match found {
        None | Some(Json::Null) => String::new(),
        Some(Json::String(text)) => text.clone(),
        Some(other) => other.to_text(),
    }
}

/// The elements of an array that is a member, if there is one.
pub(crate) fn elements<'a>(value: &'a Json, name: &str) -> &'a [Json] {
    match value.member(name) {
        Some(Json::Array(elements)) => elements,
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn json(text: &str) -> Json {
        Json::parse(text.as_bytes()).unwrap()
    }

    #[test]
    fn an_answer_is_two_columns_without_what_is_absent() {
        let shown = answer(&json(
            r#"{"answer":"completed","outcome":{"status":201,"headers":{},"body":"eyJvayI6dHJ1ZX0="},
                "reason":null,"lease_ms":30000,"fingerprints":[{"scheme":1,"digest":"ab"}],"index":"7"}"#,
        ));
        let expected = "answer          completed\noutcome status  201\noutcome body    {\"ok\":true}\n\
                        lease           30 s\nfingerprints    1:ab\nindex           7\n";
        assert_eq!(shown, expected);
    }

    #[test]
    fn lengths_of_time_have_their_unit() {
        let shown = ["999", "1000", "300000", "298561", "60500"].map(milliseconds);
        assert_eq!(shown, ["999 ms", "1 s", "300 s", "298.561 s", "60.5 s"]);
    }

    #[test]
    fn content_that_is_no_text_shows_its_length() {
        assert_eq!(content("AP8="), "(2 bytes)");
        assert_eq!(content(""), "(empty)");
    }

    #[test]
    fn nothing_steers_the_terminal() {
        assert_eq!(printable("a\u{1b}[2Jb\n\u{202e}c"), "a\\u{1b}[2Jb\\u{a}\\u{202e}c");
        assert!(!table(&["KEY"], &[vec!["\u{7}bell".to_owned()]]).contains('\u{7}'));
    }

    #[test]
    fn a_table_is_as_wide_as_its_cells() {
        let rows = [vec!["k-1".to_owned(), "x".repeat(80)], vec!["a-longer-key".to_owned(), "y".to_owned()]];
        let shown = table(&["KEY", "WHY"], &rows);
        let lines: Vec<&str> = shown.lines().collect();
        assert_eq!(lines[0], "KEY           WHY");
        assert!(lines[1].starts_with("k-1           xxx") && lines[1].ends_with('…'));
        assert_eq!(lines[2], "a-longer-key  y");
    }

    #[test]
    fn wide_characters_tabs_and_empty_cells_keep_the_columns() {
        let rows = [["注文-1", "a"], ["a\tb", "b"], ["", "c"], ["k", ""]].map(|row| row.map(str::to_owned).to_vec());
        assert_eq!(table(&["KEY", "WHY"], &rows), "KEY      WHY\n注文-1   a\na\\u{9}b  b\n         c\nk\n");
    }
}
