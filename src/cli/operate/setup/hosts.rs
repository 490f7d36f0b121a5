//! The files for named hosts: a directory for each, and the operator's scripts.

use std::{collections::BTreeMap, net::IpAddr, path::Path};

use anyhow::{Context, Result, ensure};
use rustls::pki_types::DnsName;
use semel_archive::DIRECTORY_MARKER;
use semel_core::{
    id::{NodeId, parse_decimal},
    limits::MEMBERS_MAX,
};
use serde::{Deserialize, Serialize};

use super::{
    ADMIN_TOKEN, Authorities, Backup, Copies, HISTORY, Plan, SEAL_KEYS, TOKENS, VERSIONS_SCRIPT,
    backup::CREDENTIALS,
    certificates::{self, CA_NAMES},
    first_start::{INITIALIZED, PERMIT},
    maintenance::{RESIDENT, UNITS, is_resident},
    node_directories, quoted, shell_path, tokens,
};

/// DNS names and IP addresses, which need no escaping in TOML or in a shell's quotes.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Hosts(BTreeMap<NodeId, String>);

impl Hosts {
    pub(super) fn parse(lists: &[String]) -> Result<Self> {
        let hosts = Self::in_order(lists)?;
        ensure!((1..=MEMBERS_MAX).contains(&hosts.len()), "--hosts takes 1 to {MEMBERS_MAX} hosts");
        Ok(Self(hosts.into_iter().collect()))
    }

    /// The ids and hosts in the order in which they were written.
    pub(super) fn in_order(lists: &[String]) -> Result<Vec<(NodeId, String)>> {
        let entries = lists.iter().flat_map(|list| list.split(|c: char| c == ',' || c.is_whitespace()));
        let (mut hosts, mut id) = (Vec::new(), 0);
        for entry in entries.filter(|entry| !entry.is_empty()) {
            let (number, name) = match entry.split_once('=') {
                Some((number, name)) => (parse_decimal(number), name),
                None => (Some(id + 1), entry),
            };
            let number = number.filter(|id| (1..=u32::MAX.into()).contains(id));
            id = number.with_context(|| format!("--hosts: {entry:?} needs an id of 1 or more, as in 4=10.0.0.4"))?;
            let host = host(name).with_context(|| {
                format!("--hosts: {name:?} is not a host's name or IP address; leave out any user, scheme and port")
            })?;
            ensure!(hosts.iter().all(|(_, other)| *other != host), "--hosts names {host} twice");
            ensure!(hosts.iter().all(|(other, _)| *other != id), "--hosts has two nodes with id {id}");
            hosts.push((id, host));
        }
        Ok(hosts)
    }

    /// Replaces the list. Leaving out a host must not renumber the ones after it.
    pub(super) fn change(&mut self, lists: &[String]) -> Result<()> {
        let new = Self::parse(lists)?;
        for (id, host) in &new.0 {
            if let Some((old, _)) = self.0.iter().find(|(_, known)| *known == host) {
                ensure!(old == id || !self.0.contains_key(id), "{host} is node {old}, not {id}; write {old}={host}");
            }
        }
        if let Some(local) = new.0.values().find(|host| is_loopback(host)) {
            let is_reachable = new.0.values().all(|host| is_loopback(host));
            ensure!(is_reachable, "other hosts can't reach {local}; put that host's name or address in its place");
        }
        *self = new;
        Ok(())
    }

    pub(super) fn write(
        &self,
        copies: &mut Copies<'_>,
        plan: &Plan,
        previous: Option<&Plan>,
        authorities: &Authorities<'_>,
    ) -> Result<()> {
        let directory = copies.directory;
        for (&id, host) in &self.0 {
            for name in CA_NAMES {
                certificates::update_bundle(copies, name, &format!("node-{id}/tls/{name}-ca.pem"))?;
            }
            for (name, text) in authorities.node(id, std::slice::from_ref(host))? {
                directory.replace(&format!("node-{id}/tls/{name}"), &text)?;
            }
            let new = configuration(plan, id, host);
            let old = previous.and_then(|plan| Some(configuration(plan, id, plan.hosts()?.0.get(&id)?)));
            copies.merge(&format!("node-{id}/semel.toml"), old.as_deref().unwrap_or(&new), &new)?;
        }
        let allow_http = if plan.backup.as_ref().is_some_and(Backup::uses_http) { "AWS_ALLOW_HTTP=true\n" } else { "" };
        let mut variables = directory.read(CREDENTIALS)?;
        variables.extend((!variables.is_empty() && !variables.ends_with('\n')).then_some('\n'));
        let shared =
            [(SEAL_KEYS, copies.keys.clone()), (TOKENS, copies.tokens.clone()), (CREDENTIALS, variables + allow_http)];
        let nodes = node_directories(&directory.path(""))?;
        for node in &nodes {
            for (name, wanted) in &shared {
                let path = format!("{node}/{name}");
                let found = directory.find(&path)?;
                let is_original = found.as_deref().is_some_and(|found| match *name {
                    SEAL_KEYS => copies.are_original_keys(found),
                    TOKENS => tokens::is_original(found, false),
                    _ => false,
                });
                if copies.should_write((&path, name), (found.as_deref(), wanted), is_original)? {
                    directory.replace(&path, wanted)?;
                }
            }
            if self.0.keys().all(|id| *node != format!("node-{id}")) {
                let path = directory.path(node);
                copies
                    .notes
                    .push(format!("{} is not among the hosts; delete it once that node is removed", path.display()));
            }
        }
        for node in &nodes {
            for (name, text) in
                [(HISTORY, copies.history.as_str()), VERSIONS_SCRIPT, ("install", include_str!("install.sh"))]
                    .into_iter()
                    .chain(UNITS)
            {
                directory.replace(&format!("{node}/{name}"), text)?;
            }
        }
        authorities.operator()?.iter().try_for_each(|(name, text)| directory.replace(name, text))?;
        directory.replace("admin.env", &self.admin_variables())?;
        let mark = plan.backup.as_ref().and_then(mark_command).unwrap_or_else(|| ":".to_owned());
        directory.replace("start", &include_str!("start.sh").replace("MARK_THE_BACKUP", &mark))?;
        directory.replace("renew", include_str!("renew.sh"))?;
        let has_grown = self.0.len() > 1 && previous.and_then(Plan::hosts).is_some_and(|old| old.0.len() == 1);
        if has_grown && plan.backup.as_ref().is_some_and(|backup| backup.url.starts_with('/')) {
            copies.notes.push("every host must mount the same /var/backups/semel before it joins".to_owned());
        }
        directory.replace("init", &self.init_script(plan))?;
        directory.replace("restore", &self.restore_script(plan.backup.as_ref()))
    }

    pub(super) fn next_steps(&self, out: &str, backup: Option<&Backup>, previous: Option<&Self>) -> Vec<String> {
        if is_resident(out) && self.0.len() == 1 && previous.is_none_or(|old| old.0 == self.0) {
            return vec![format!("sh {out}/start")];
        }
        let install = |(id, host): (&NodeId, &String)| {
            if is_resident(out) && Path::new(&format!("/etc/semel/tls/node-{id}-peer.pem")).exists() {
                // A node that listened on loopback has to listen for its new peers.
                let was_local =
                    previous.and_then(|old| old.0.get(id)).is_some_and(|old| is_loopback(old) && old != host);
                return format!(
                    "sh {out}/node-{id}/install{}",
                    if was_local { " && systemctl restart semel" } else { "" }
                );
            }
            let copy = format!("scp -r {out}/node-{id} '{}:'", bracketed(host));
            format!("{copy} && ssh -t {host} 'sudo sh node-{id}/install && rm -r node-{id}'")
        };
        let mut steps: Vec<String> = self.0.iter().map(install).collect();
        let admin = format!("source {out}/admin.env && semel");
        match previous {
            None => {
                let mark = backup.and_then(mark_command).zip(self.0.values().next());
                let remote = |(command, host): (String, _)| {
                    format!("ssh -t {host} {}", shell_word(&format!("sudo {}", command.replace(" && ", " && sudo "))))
                };
                steps.extend(mark.map(remote).into_iter().chain([format!("sh {out}/init")]));
            }
            Some(Self(old)) => {
                let moved = self.0.iter().filter(|(id, host)| old.get(id).is_some_and(|old| old != *host));
                let moved: Vec<String> = moved.map(member).collect();
                steps.extend((!moved.is_empty()).then(|| format!("{admin} cluster set-address {}", moved.join(" "))));
                let add =
                    |(id, host)| format!("{admin} cluster add {} && semel cluster promote {id}", member((id, host)));
                steps.extend(self.0.iter().filter(|(id, _)| !old.contains_key(id)).map(add));
            }
        }
        steps.push(format!("{admin} doctor"));
        steps
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.0.keys().copied()
    }

    pub(super) fn endpoints(&self, port: u16) -> String {
        self.0.values().map(|host| format!("https://{}:{port}", bracketed(host))).collect::<Vec<_>>().join(",")
    }

    fn admin_variables(&self) -> String {
        let [clients, admins] = [7171, 7173].map(|port| self.endpoints(port));
        format!(
            r#"# Source this in bash or zsh to run `semel` as the cluster's administrator.
semel_setup=$(CDPATH= cd -- "$(dirname -- "${{BASH_SOURCE:-$0}}")" && pwd)
export SEMEL_ENDPOINT='{clients}'
export SEMEL_ADMIN_ENDPOINT='{admins}'
export SEMEL_CA="$semel_setup/ca/clients-ca.pem"
export SEMEL_CERT="$semel_setup/operator.pem"
export SEMEL_KEY="$semel_setup/operator-key.pem"
export SEMEL_TOKEN="@$semel_setup/{ADMIN_TOKEN}"

# The admin token has no access to records, so `semel list`, `semel resolve` and the like use the reconcile token.
semel() {{
    case "${{1-}} ${{SEMEL_TOKEN-}}" in
    audit\ * | backup\ * | cluster\ * | doctor\ * | keys\ * | restore\ * | tenant\ * | token\ *) command semel "$@" ;;
    *" @$semel_setup/{ADMIN_TOKEN}") SEMEL_TOKEN="@$semel_setup/app/reconcile.token" command semel "$@" ;;
    *) command semel "$@" ;;
    esac
}}
"#
        )
    }

    fn node_flags(&self) -> String {
        self.0.iter().map(|node| format!("    --node {} \\\n", member(node))).collect()
    }

    fn init_script(&self, plan: &Plan) -> String {
        let no_backup = if plan.backup.is_none() { " --no-backup" } else { "" };
        format!(
            r#"#!/bin/sh
# Creates an empty cluster. After the loss of all disks, run `restore` instead.
set -eu
. "$(dirname -- "$0")/admin.env"
semel cluster init --wait{no_backup} --admin-token-file "$semel_setup/{ADMIN_TOKEN}" \
{}    "$@"
# From now on, `start` creates no cluster.
if [ "$semel_setup" = {RESIDENT} ]; then
    touch {RESIDENT}/{INITIALIZED}
    rm -f {PERMIT}
fi
"#,
            self.node_flags()
        )
    }

    fn restore_script(&self, backup: Option<&Backup>) -> String {
        let mut source = String::new();
        if let Some(backup) = backup {
            source = format!(" {} --keyring {}", shell_word(&backup.url), shell_word(&backup.keyring_url));
            for (flag, value) in [("--s3-endpoint", &backup.endpoint), ("--s3-region", &backup.region)] {
                source.extend(value.as_deref().map(|value| format!(" {flag} {}", shell_word(value))));
            }
        }
        let allow_http = if backup.is_some_and(Backup::uses_http) { "export AWS_ALLOW_HTTP=true\n" } else { "" };
        format!(
            r#"#!/bin/sh
# Restores the backup into running, empty nodes. Arguments such as --gap-end and --trust-receipts go to `semel restore`.
set -eu
. "$(dirname -- "$0")/admin.env"
# The nodes' S3 key, unless you have exported another.
if [ -z "${{AWS_ACCESS_KEY_ID-}}" ]; then
    set -a
    . "$semel_setup/{CREDENTIALS}"
    set +a
fi
{allow_http}exec semel restore{source} \
{}    "$@"
"#,
            self.node_flags()
        )
    }
}

/// A node as one shell word for `semel cluster`.
fn member((id, host): (&NodeId, &String)) -> String {
    format!("'{id}={0}:7172,{0}:7171'", bracketed(host))
}

/// The command by which root sets up a backup's directory, before the first cluster. None for a bucket.
fn mark_command(backup: &Backup) -> Option<String> {
    let [directory, marker] = [&backup.url, &format!("{}/{DIRECTORY_MARKER}", backup.url)].map(|path| shell_path(path));
    backup.url.starts_with('/').then(|| format!("install -d -o semel -g semel -m 0700 {directory} && touch {marker}"))
}

fn shell_word(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

fn host(text: &str) -> Option<String> {
    match text.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => (!address.is_unspecified()).then(|| address.to_string()),
        Err(_) => DnsName::try_from(text).ok().map(|_| text.trim_end_matches('.').to_ascii_lowercase()),
    }
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

fn configuration(plan: &Plan, id: NodeId, host: &str) -> String {
    let (name, address) = (&plan.cluster_name, bracketed(host));
    // A wildcard also works behind NAT, and where a host resolves its own name to loopback.
    let listen = if is_loopback(host) {
        &address
    } else if plan.ipv6 || host.contains(':') {
        "[::]"
    } else {
        "0.0.0.0"
    };
    let mut text = format!(
        r#"# `semel serve --print-config` shows every key. The files that this one names are beside it.
node_id = {id}
cluster_name = "{name}"
data_dir = "/var/lib/semel"
listen = "{listen}:7171"
peer_listen = "{listen}:7172"
admin_listen = "{listen}:7173"

[auth]
token_file = "{TOKENS}"

[seal]
key_file = "{SEAL_KEYS}"

[console]
hosts = ["{address}"]
"#
    );
    text.extend(plan.zones.table(id));
    for (port, ca) in [("client", None), ("peer", Some("peers")), ("admin", Some("operators"))] {
        text +=
            &format!("\n[tls.{port}]\ncert = \"tls/node-{id}-{port}.pem\"\nkey = \"tls/node-{id}-{port}-key.pem\"\n");
        text.extend(ca.map(|ca| format!("ca = \"tls/{ca}-ca.pem\"\n")));
    }
    if let Some(backup) = &plan.backup {
        text += &format!("\n[backup]\nurl = {}\nkeyring_url = {}\n", quoted(&backup.url), quoted(&backup.keyring_url));
        for (key, value) in [("endpoint", &backup.endpoint), ("region", &backup.region)] {
            text.extend(value.as_deref().map(|value| format!("{key} = {}\n", quoted(value))));
        }
        text.extend(backup.instance_credentials.then_some("instance_credentials = true\n"));
    }
    text
}
