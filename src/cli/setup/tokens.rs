//! The static tokens: `tokens.toml`, and a file for each token that its holder gets.

use anyhow::Result;
use semel_api::auth::{TokenFile, TokenText};
use semel_core::id::Tenant;
use serde::Deserialize;

use super::{ADMIN_TOKEN, Copies, Directory, TOKENS, copies::checksum, quoted};

/// The application's tokens and their permissions. `proxy` is for a proxy with a resolver, and `finish` for the job that
/// finishes abandoned requests.
pub(super) const APP_TOKENS: [(&str, &[&str]); 4] = [
    ("claim", &["claim", "finish"]),
    ("reconcile", &["reconcile"]),
    ("proxy", &["claim", "reconcile"]),
    ("finish", &["claim", "reconcile", "read_outcomes", "finish"]),
];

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
}

/// The name, file and grant of each static token. The chart's init Job needs a static admin token.
fn holders(tenant: &str, is_chart: bool) -> Vec<(&'static str, String, String)> {
    let grant = |permissions| format!("tenant = {}\npermissions = {permissions:?}", quoted(tenant));
    let apps = APP_TOKENS.map(|(name, permissions)| (name, format!("app/{name}.token"), grant(permissions)));
    let admin = is_chart.then(|| ("admin", ADMIN_TOKEN.to_owned(), "permissions = [\"cluster\"]".to_owned()));
    apps.into_iter().chain(admin).collect()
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
    let holders = holders(entries.first().and_then(|entry| entry.tenant.as_deref()).unwrap_or_default(), is_chart);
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
