//! Finds the places in the state machine's source that depend on the feature level.

use std::{fs, path::Path};

/// A line that asks a feature, or reads the level itself.
pub(super) struct Check {
    /// The path below `records`.
    pub file: String,
    pub line: u32,
    /// The file, the function, and the feature or `level`. It stays the same when lines move.
    pub name: String,
}

pub(super) fn in_source() -> Vec<Check> {
    let mut checks = Vec::new();
    search(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), "", &mut checks);
    checks
}

fn search(root: &Path, folder: &str, checks: &mut Vec<Check>) {
    for entry in fs::read_dir(root.join(folder)).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        let file = format!("{folder}{name}");
        if name.starts_with("test") || ["spec", "model", "data/feature.rs"].contains(&file.as_str()) {
            continue;
        }
        if entry.path().is_dir() {
            search(root, &format!("{file}/"), checks);
        } else if name.ends_with(".rs") {
            read(&file, &fs::read_to_string(entry.path()).unwrap(), checks);
        }
    }
}

fn read(file: &str, text: &str, checks: &mut Vec<Check>) {
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or(text);
    let word = |text: &str| text.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect::<String>();
    let mut function = String::new();
    for (text, line) in code.lines().zip(1..).filter(|(text, _)| !text.trim_start().starts_with("//")) {
        if let Some((_, rest)) = text.split_once("fn ") {
            function = word(rest);
        }
        let subject = match text.split(".is_on(").collect::<Vec<_>>()[..] {
            [before, _] => word(before.rsplit("::").next().unwrap_or(before).trim_start()),
            [_] if text.contains(".feature_level") || text.contains("::is_on") => "level".to_owned(),
            [_] => continue,
            _ => panic!("{file}:{line}: put each level check on a line of its own"),
        };
        checks.push(Check { file: file.to_owned(), line, name: format!("{file} {function} {subject}") });
    }
}
