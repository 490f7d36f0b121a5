//! The static tokens: `tokens.toml`, and a file for each token that its holder gets.

use anyhow::{Context, Result};
use semel_api::auth::{TokenFile, TokenText};
use semel_core::id::Tenant;
use semel_runtime::text_file;
use serde::Deserialize;

use super::{ADMIN_TOKEN, Copies, Directory, TOKENS, copies::checksum, quoted};

/// The application's tokens and their permissions. `proxy` is for a proxy with a resolver, and `finish` can also
/// read results.
pub(super) const APP_TOKENS: [(&str, &[&str]); 4] = [
    ("claim", &["claim", "finish"]),
    ("reconcile", &["reconcile"]),
    ("proxy", &["claim", "reconcile"]),
    ("finish", &["claim", "reconcile", "read_outcomes", "finish"]),
];
/// The token of `semel maintain` on hosts.
const MAINTAIN: (&str, &str) = ("maintain", "maintain.token");
const CLUSTER_GRANT: &str = "permissions = [\"cluster\"]";

#[derive(Deserialize)]
struct Table {
    #[serde(default)]
    token: Vec<Entry>,
}

#[derive(Deserialize)]
struct Entry {
    name: Option<String>,
    token: String,
    tenant: Option<String>,
    permissions: Vec<String>,
}

impl Entry {
    fn allows(&self, permission: &str) -> bool {
        self.permissions.iter().any(|own| own == permission)
    }
}

/// The name, file and grant of each static token. The chart's init Job needs a static admin token.
fn holders(tenant: &str, is_chart: bool) -> Vec<(&'static str, String, String)> {
    let grant = |permissions| format!("tenant = {}\npermissions = {permissions:?}", quoted(tenant));
    let apps = APP_TOKENS.map(|(name, permissions)| (name, format!("app/{name}.token"), grant(permissions)));
    let (name, file) = if is_chart { ("admin", ADMIN_TOKEN) } else { MAINTAIN };
    apps.into_iter().chain([(name, file.to_owned(), CLUSTER_GRANT.to_owned())]).collect()
}

pub(super) fn create(directory: &Directory, tenant: &Tenant, is_chart: bool) -> Result<()> {
    let mut table =
        "# Static tokens. Edit only the file beside setup.json, then run `semel setup --renew`.\n".to_owned();
    for (name, _, grant) in holders(tenant.as_str(), is_chart) {
        // Without the prefix, which marks the tokens that `semel token revoke` knows.
        let token = TokenText::draw().reveal().replacen("semel_", "static_", 1);
        table += &format!("\n[[token]]\nname = \"{name}\"\ntoken = \"{token}\"\n{grant}\n");
    }
    if !is_chart {
        // `init` stores only its hash in the cluster.
        directory.add(ADMIN_TOKEN, &format!("{}\n", TokenText::draw().reveal()))?;
    }
    directory.add(TOKENS, &table)
}

/// Adds the tokens that the release which created the directory did not have, in a form that its nodes accept.
/// A token whose file exists is either present or was revoked, and is never added again.
pub(super) fn add_missing(copies: &mut Copies<'_>, wants_maintenance: bool) -> Result<()> {
    let (directory, entries) = (copies.directory, entries(&copies.tokens));
    let claim = directory.find("app/claim.token")?.unwrap_or_default();
    let claim = entries.iter().find(|entry| entry.token == claim.trim());
    if claim.is_some_and(|entry| !entry.allows("finish")) {
        copies.notes.push(format!(
            "app/claim.token can't finish durable functions; once every node runs 0.5.0 or later, add \"finish\" to its \
             permissions in {TOKENS} and renew again"
        ));
    }
    // Release 0.3.0 had neither this token nor names. In a later directory, its absence is a revocation.
    let is_from_0_3 = claim.is_some_and(|entry| entry.name.is_none());
    let finish = claim.and_then(|entry| entry.tenant.as_deref()).filter(|_| is_from_0_3).map(|tenant| {
        let grant = format!("tenant = {}\npermissions = {:?}", quoted(tenant), ["claim", "reconcile", "read_outcomes"]);
        (("finish", "app/finish.token"), grant)
    });
    for ((name, file), grant) in finish.into_iter().chain(wants_maintenance.then(|| (MAINTAIN, CLUSTER_GRANT.into()))) {
        let marker = format!("added {name}");
        if directory.find(file)?.is_some()
            || copies.is_known(&marker)
            || entries.iter().any(|entry| entry.name.as_deref() == Some(name))
        {
            continue;
        }
        // Derived from a secret, so that copies of the directory agree and a restore still recognizes an outdated one.
        let token = format!("static_{}", checksum(&format!("{}\n{name}", directory.read("ca/operators-ca-key.pem")?)));
        if entries.iter().all(|entry| entry.token != token) {
            let label = if is_from_0_3 { format!("# {file}") } else { format!("name = {name:?}") };
            copies.tokens += &format!("\n[[token]]\n{label}\ntoken = \"{token}\"\n{grant}\n");
            TokenFile::parse(&copies.tokens, 1).with_context(|| format!("could not add {file} to {TOKENS}"))?;
            directory.replace(TOKENS, &copies.tokens)?;
        }
        directory.replace(file, &format!("{token}\n"))?;
        copies.record(file, &marker);
        copies.notes.push(format!("added {file}, which works once the nodes are updated"));
    }
    Ok(())
}

/// The `cluster` token in a node's token file that `semel maintain` uses.
pub(crate) fn maintenance_token(path: &str) -> Result<String> {
    let entries = entries(&text_file::read_tokens(path).with_context(|| path.to_owned())?);
    let candidates = entries.into_iter().filter(|entry| entry.allows("cluster"));
    let entry = candidates.max_by_key(|entry| entry.name.as_deref() == Some(MAINTAIN.0));
    Ok(entry.with_context(|| format!("{path} needs a [[token]] with {CLUSTER_GRANT}"))?.token)
}

/// For each tenant in a node's token file, a token that can list its records: the one with the fewest other permissions.
pub(crate) fn listing_tokens(path: &str) -> Vec<String> {
    let mut entries = entries(&text_file::read_tokens(path).unwrap_or_default());
    entries.retain(|entry| entry.allows("reconcile"));
    entries.sort_by_key(|entry| (entry.tenant.clone(), entry.permissions.len()));
    entries.dedup_by_key(|entry| entry.tenant.clone());
    entries.into_iter().map(|entry| entry.token).collect()
}

/// Writes each named token to its holder's file, and names the files whose token is gone.
pub(super) fn update_files(copies: &mut Copies<'_>, is_chart: bool) -> Result<()> {
    let (entries, valid) = (entries(&copies.tokens), TokenFile::parse(&copies.tokens, 1)?);
    for (name, file, _) in holders("", is_chart) {
        let found = copies.directory.find(&file)?;
        let found = found.as_deref().map(str::trim);
        match entries.iter().find(|entry| entry.name.as_deref() == Some(name)) {
            Some(entry) if found == Some(&entry.token) => {}
            Some(entry) => copies.directory.replace(&file, &format!("{}\n", entry.token))?,
            // A token of `semel token create` is not in the table.
            None if found
                .is_some_and(|token| !token.starts_with("semel_") && valid.find(token.as_bytes()).is_none()) =>
            {
                let path = copies.directory.path(&file);
                copies.notes.push(format!(
                    "{} is revoked, because {TOKENS} lacks it; an entry with name = \"{name}\" replaces it",
                    path.display()
                ));
            }
            None => {}
        }
    }
    Ok(())
}

/// Whether a copy of the table is as release 0.3.0 wrote it.
pub(super) fn is_original(text: &str, is_chart: bool) -> bool {
    let entries = entries(text);
    let mut holders = holders(entries.first().and_then(|entry| entry.tenant.as_deref()).unwrap_or_default(), is_chart);
    holders.retain(|(name, ..)| !["finish", MAINTAIN.0].contains(name));
    let written = |((_, _, grant), entry): (&(_, _, String), &Entry)| {
        let grant = grant.replace(", \"finish\"", "");
        format!("[[token]]\ntoken = \"{}\"\n{grant}\n", entry.token)
    };
    entries.len() == holders.len()
        && entries.iter().all(|entry| entry.token.starts_with("static_"))
        && checksum(&holders.iter().zip(&entries).map(written).collect::<String>()) == checksum(text)
}

fn entries(text: &str) -> Vec<Entry> {
    toml::from_str::<Table>(text).map(|table| table.token).unwrap_or_default()
}
