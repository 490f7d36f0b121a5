//! Compares the nodes' encryption keys and static tokens with each other, and with the directory of `semel setup`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use anyhow::{Context, Result};
use semel_api::auth::TokenFile;
use semel_storage::encryption::key_file::KeyFile;

use super::{
    finding::{
        Finding,
        Status::{Critical, Warning},
        or_ok,
    },
    survey::Survey,
};
use crate::cli::operate::{
    secrets::{KeyId, Secrets, key_ids},
    setup::{self, SEAL_KEYS, TOKENS},
};

pub(super) fn check(survey: &Survey) -> Vec<Finding> {
    let (mut nodes, mut silent) = (Vec::new(), Vec::new());
    for node in &survey.nodes {
        match node.status.as_ref().map(Secrets::of) {
            Ok(secrets) => nodes.push((node.name(), secrets)),
            Err(_) => silent.push(node.name()),
        }
    }
    let directory = survey.connection.ca.as_deref().and_then(setup::directory_of);
    let advice = |file: &str| match &directory {
        Some(path) => format!("Check that {} is right, then {}", path.join(file).display(), setup::renew_advice(path)),
        None => format!("Give every node the same {file}, and send it SIGHUP."),
    };
    let mut found = Vec::new();
    if let Some(groups) = groups(&nodes, |secrets| (secrets.keys.clone(), describe_keys(&secrets.keys))) {
        found.push(Finding::new(Warning, format!("the encryption keys differ: {groups}"), advice(SEAL_KEYS)));
    }
    if let Some(groups) = groups(&nodes, |secrets| (secrets.tokens_digest.clone(), secrets.describe_tokens())) {
        let advice = advice(TOKENS) + &directory.as_deref().map(setup::overwrite_advice).unwrap_or_default();
        found.push(Finding::new(Warning, format!("the static tokens differ: {groups}"), advice));
    }
    if let Some(path) = directory.as_deref().filter(|_| !nodes.is_empty()) {
        found.extend(compare_directory(path, &nodes).unwrap_or_else(|error| {
            vec![Finding::new(Warning, format!("{error:#}"), "Correct the file, or copy it from a node.")]
        }));
    }
    if !silent.is_empty() {
        found.push(Finding::blocked(&format!("no status from {}", silent.join(", "))));
    } else if survey.members.is_empty() {
        found.push(Finding::blocked("there may be other nodes, because the member list is not available"));
    }
    let holders = if directory.is_some() { "all nodes and the setup directory" } else { "all nodes" };
    or_ok(found, &format!("{holders} have the same keys and static tokens"))
}

/// Says which nodes have what, unless all have the same. `describe` returns a value to compare, and its text.
fn groups<T: Ord>(nodes: &[(String, Secrets)], describe: impl Fn(&Secrets) -> (T, String)) -> Option<String> {
    let mut groups: BTreeMap<T, (String, Vec<&str>)> = BTreeMap::new();
    for (name, secrets) in nodes {
        let (value, text) = describe(secrets);
        groups.entry(value).or_insert((text, Vec::new())).1.push(name);
    }
    let mut texts: Vec<_> = groups.values().map(|(text, names)| format!("on {}: {text}", names.join(", "))).collect();
    texts.sort();
    (texts.len() > 1).then(|| texts.join("; "))
}

fn describe_keys(keys: &BTreeSet<KeyId>) -> String {
    let each: Vec<_> = keys.iter().map(|(id, check)| format!("key {id} ({check})")).collect();
    if each.is_empty() { "none".to_owned() } else { each.join(", ") }
}

/// The keys and the digest of the tokens in a directory.
fn read(directory: &Path) -> Result<(BTreeSet<KeyId>, String)> {
    let (keys, tokens) = (directory.join(SEAL_KEYS), directory.join(TOKENS));
    let parsed = fs::read(&keys).map_err(anyhow::Error::new).and_then(|text| Ok(KeyFile::parse(&text)?));
    let keys = parsed.with_context(|| keys.display().to_string())?;
    let tokens = TokenFile::read(&tokens, 1).with_context(|| tokens.display().to_string())?;
    Ok((key_ids(&keys), tokens.summary().to_owned()))
}

fn compare_directory(path: &Path, nodes: &[(String, Secrets)]) -> Result<Vec<Finding>> {
    let (source, renew, mut found) = (read(path)?, setup::renew_advice(path), Vec::new());
    let (keys, tokens) = &source;
    let shown = |file| path.join(file).display().to_string();
    if nodes.iter().all(|(_, node)| node.keys != *keys) {
        let on_nodes = describe_keys(&nodes[0].1.keys);
        let summary = format!("{} has {}, but {} has {on_nodes}", shown(SEAL_KEYS), describe_keys(keys), nodes[0].0);
        // Without one of the nodes' keys, a restore from this directory may be impossible.
        let lacks_key = nodes.iter().all(|(_, node)| !node.keys.is_subset(keys));
        // Never advise replacing the file: it may hold the only copy of a new key.
        let advice = if nodes.iter().all(|(_, node)| node.keys.is_subset(keys)) {
            format!("To hand the new key out to the nodes, {renew}")
        } else {
            format!(
                "Unless you have retired it, add the missing key from a node's /etc/semel/{SEAL_KEYS}. Then {renew}"
            )
        };
        found.push(Finding::new(if lacks_key { Critical } else { Warning }, summary, advice));
    }
    if nodes.iter().all(|(_, node)| node.tokens_digest != *tokens) {
        let directory = path.display();
        let advice =
            format!("If the nodes are right, copy /etc/semel/{TOKENS} from one of them to {directory}. Then {renew}");
        found.push(Finding::new(Warning, format!("{} differs from the nodes' tokens", shown(TOKENS)), advice));
    }
    let mut copies = setup::node_directories(path)?;
    copies.retain(|name| read(&path.join(name)).ok().as_ref() != Some(&source));
    if !copies.is_empty() {
        let summary = format!("{} has stale keys or tokens in {}", path.display(), copies.join(", "));
        found.push(Finding::new(Warning, summary, format!("Before you install a host from there, {renew}")));
    }
    Ok(found)
}
