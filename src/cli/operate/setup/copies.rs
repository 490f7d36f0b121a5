//! Keeps the copies of the setup directory's files current, without overwriting anybody's edit.
//!
//! The file `history` lists the checksum of every version that was handed out. A copy with such a checksum is merely
//! old. `versions.sh` applies the same rule on hosts and to Secrets.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use semel_api::auth::TokenFile;
use semel_core::id::hex;
use semel_storage::encryption::key_file::KeyFile;
use sha2::{Digest, Sha256};

use super::{Directory, SEAL_KEYS, TOKENS};
use crate::cli::operate::secrets::{KeyId, key_ids};

pub(super) const HISTORY: &str = "history";

pub(super) struct Copies<'a> {
    pub(super) directory: &'a Directory,
    pub(super) keys: String,
    pub(super) tokens: String,
    pub(super) history: String,
    pub(super) notes: Vec<String>,
    /// Copies of keys or tokens that were left as they are.
    pub(super) conflicts: Vec<String>,
}

impl<'a> Copies<'a> {
    /// Fails if the nodes would reject the keys or the tokens.
    pub(super) fn open(directory: &'a Directory) -> Result<Self> {
        let (keys, tokens) = (directory.read(SEAL_KEYS)?, directory.read(TOKENS)?);
        let shown = |name| format!("nothing was written: {}", directory.path(name).display());
        ensure!(!parse_keys(&keys).with_context(|| shown(SEAL_KEYS))?.is_empty(), "{} has no key", shown(SEAL_KEYS));
        TokenFile::parse(&tokens, 1).with_context(|| shown(TOKENS))?;
        let history = directory.find(HISTORY)?.unwrap_or_default();
        Ok(Self { directory, keys, tokens, history, notes: Vec::new(), conflicts: Vec::new() })
    }

    /// Adds a version to the history, unless it is the newest of its name.
    pub(super) fn record(&mut self, name: &str, text: &str) {
        let line = format!("{} {name}", checksum(text));
        if self.history.lines().rfind(|line| line.split_once(' ').is_some_and(|own| own.1 == name)) != Some(&line) {
            self.history += &format!("{line}\n");
        }
    }

    pub(super) fn is_known(&self, text: &str) -> bool {
        let sum = checksum(text);
        self.history.lines().any(|line| line.starts_with(&sum))
    }

    /// Whether to write `wanted` to the copy at `path`, which holds `found`. `source` names the original. Release 0.3.0
    /// kept no history, so `is_original` tells whether `found` is what that release wrote.
    pub(super) fn should_write(
        &mut self,
        (path, source): (&str, &str),
        (found, wanted): (Option<&str>, &str),
        is_original: bool,
    ) -> Result<bool> {
        let is_due = match found {
            None => true,
            Some(found) if checksum(found) == checksum(wanted) => false,
            Some(found) if self.is_known(found) || is_original => {
                if !self.is_known(found) {
                    self.record(source, found);
                }
                if source == SEAL_KEYS {
                    self.retire_keys(found)?;
                }
                true
            }
            Some(_) => {
                let [path, original] = [path, source].map(|name| self.directory.path(name).display().to_string());
                let text = format!("{path} differs from {original}: make the latter right, and delete the former");
                if [SEAL_KEYS, TOKENS].contains(&source) { &mut self.conflicts } else { &mut self.notes }.push(text);
                false
            }
        };
        self.record(source, wanted);
        Ok(is_due)
    }

    /// Whether a key file has only the first key of a cluster, or only keys of the original.
    pub(super) fn are_original_keys(&self, text: &str) -> bool {
        let (Ok(found), Ok(keys)) = (parse_keys(text), parse_keys(&self.keys)) else { return false };
        found.is_subset(&keys) || found.iter().map(|(id, _)| *id).eq([1])
    }

    /// The copies may be all that is left of a key that was deleted from the original, perhaps by mistake.
    fn retire_keys(&mut self, old: &str) -> Result<()> {
        let name = format!("retired/{}.keys", &checksum(old)[..8]);
        if !parse_keys(old)?.is_subset(&parse_keys(&self.keys)?) && self.directory.find(&name)?.is_none() {
            self.directory.replace(&name, old)?;
            let path = self.directory.path(&name);
            self.notes.push(format!(
                "{} keeps the keys that you removed; delete it once no node or exported key ring needs them",
                path.display()
            ));
        }
        Ok(())
    }

    /// Updates a generated file that its owner may have edited: only the lines that differ between `old` and `new`.
    pub(super) fn merge(&mut self, path: &str, old: &str, new: &str) -> Result<()> {
        let Some(found) = self.directory.find(path)? else {
            self.record(path, new);
            return self.directory.replace(path, new);
        };
        self.record(path, &found);
        let merged = match merge_lines(&found, old, new) {
            Ok(merged) => merged,
            Err(missing) => {
                let shown = self.directory.path(path);
                self.notes.push(format!("{} was edited, and is stale; it needs: {missing}", shown.display()));
                return Ok(());
            }
        };
        self.record(path, &merged);
        if merged == found { Ok(()) } else { self.directory.replace(path, &merged) }
    }
}

/// The error has the new lines that found no place.
fn merge_lines(found: &str, old: &str, new: &str) -> Result<String, String> {
    if found == old {
        return Ok(new.to_owned());
    }
    let only_in = |text: &'_ str, other: &str| -> Vec<String> {
        text.lines().filter(|line| !other.lines().any(|own| own == *line)).map(str::to_owned).collect()
    };
    let (removed, added) = (only_in(old, new), only_in(new, old));
    let mut lines: Vec<&str> = found.split_inclusive('\n').collect();
    let added_lines: Vec<String> = added.iter().map(|line| format!("{line}\n")).collect();
    for (at, line) in added_lines.iter().enumerate() {
        if lines.iter().any(|own| own.trim_end() == line.trim_end()) {
            continue;
        }
        let old_line = removed.get(at).filter(|_| removed.len() == added.len());
        let place = old_line.and_then(|old| lines.iter().position(|own| own.trim_end() == old));
        lines[place.ok_or_else(|| added.join("; "))?] = line;
    }
    Ok(lines.concat())
}

fn parse_keys(text: &str) -> Result<BTreeSet<KeyId>> {
    Ok(key_ids(&KeyFile::parse(text.as_bytes())?))
}

/// Leaves out comments and blank lines, as `checksum` in `versions.sh` does.
pub(super) fn checksum(text: &str) -> String {
    let has_content = |line: &&str| line.trim_ascii_start().chars().next().is_some_and(|first| first != '#');
    let lines = text.split('\n').filter(has_content);
    hex(&lines.fold(Sha256::new(), |hash, line| hash.chain_update(line).chain_update("\n")).finalize())
}
