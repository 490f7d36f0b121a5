//! The CAs in `ca/` and the certificates that they issue, under the file names of `semel certs`.
//!
//! `ca/NAME-ca.pem` is a bundle whose first certificate issues. Replacing a CA takes three renewals: add the new one, move
//! it to the front, and remove the old one. A renewal that skips a step is refused, because the nodes take their new
//! files one at a time, and would not accept each other meanwhile.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use semel_core::id::NodeId;
use semel_runtime::{
    clock::{Clock, SystemClock},
    tls::{
        fingerprints,
        issue::{Authority, Issued, Subject},
    },
};

use super::{
    Copies, Directory, Plan,
    kubernetes::{TLS_SECRET, secret_data},
};

/// Any certificate that the admin port accepts may initialize or restore empty nodes, so operators have their own CA.
pub(super) const CA_NAMES: [&str; 3] = ["clients", "peers", "operators"];
/// The copy of the clients' bundle that applications get.
pub(super) const APP_BUNDLE: &str = "app/clients-ca.pem";

/// Names and contents.
pub(super) type Files = Vec<(String, String)>;

pub(super) struct Authorities<'a> {
    plan: &'a Plan,
    clients: Authority,
    peers: Authority,
    operators: Authority,
}

impl<'a> Authorities<'a> {
    pub(super) fn create(directory: &Directory, plan: &Plan) -> Result<()> {
        for name in CA_NAMES {
            let (_, issued) = Authority::draw(&format!("{} {name}", plan.cluster_name), SystemClock::default().wall())?;
            files(&format!("ca/{name}-ca"), issued).iter().try_for_each(|(name, text)| directory.add(name, text))?;
        }
        Ok(())
    }

    pub(super) fn read(directory: &Directory, plan: &'a Plan) -> Result<Self> {
        let [clients, peers, operators] = CA_NAMES.map(|name| {
            check_replacement(directory, plan, name)?;
            let read = |suffix| directory.read(&format!("ca/{name}-ca{suffix}.pem"));
            Authority::of(&Issued { cert: read("")?, key: read("-key")? }).with_context(|| format!("ca/{name}-ca.pem"))
        });
        Ok(Self { plan, clients: clients?, peers: peers?, operators: operators? })
    }

    /// A certificate and key for each of a node's ports.
    pub(super) fn node(&self, id: NodeId, hosts: &[String]) -> Result<Files> {
        let hosts = [hosts, &["localhost".to_owned()]].concat();
        Ok([
            self.issue(&self.clients, &format!("node-{id}-client"), None, &hosts)?,
            self.issue(&self.clients, &format!("node-{id}-admin"), None, &hosts)?,
            self.issue(&self.peers, &format!("node-{id}-peer"), Some(&format!("node/{id}")), &hosts)?,
        ]
        .concat())
    }

    pub(super) fn operator(&self) -> Result<Files> {
        self.issue(&self.operators, "operator", Some("operator"), &[])
    }

    fn issue(&self, authority: &Authority, name: &str, uri_path: Option<&str>, hosts: &[String]) -> Result<Files> {
        let cluster = &self.plan.cluster_name;
        let uri = uri_path.map(|path| format!("semel://{cluster}/{path}"));
        let subject = Subject { name: format!("{cluster} {name}"), uri, hosts: hosts.to_vec() };
        let validity = Duration::from_secs(u64::from(self.plan.days) * 86_400);
        Ok(files(name, authority.certify(&subject, SystemClock::default().wall(), validity)?))
    }
}

/// Fails if a bundle's last copies don't trust its issuer, or it no longer trusts theirs.
fn check_replacement(directory: &Directory, plan: &Plan, name: &str) -> Result<()> {
    let (file, original) = (format!("{name}-ca.pem"), format!("ca/{name}-ca.pem"));
    let new = fingerprints(&original, directory.read(&original)?.as_bytes())?;
    let nodes = plan.hosts().into_iter().flat_map(|hosts| hosts.ids()).map(|id| format!("node-{id}/tls/{file}"));
    for path in nodes.chain((name == "clients").then(|| APP_BUNDLE.to_owned())).chain([TLS_SECRET.to_owned()]) {
        let text = directory.find(&path)?.and_then(|text| match path.as_str() {
            TLS_SECRET => secret_data(&text).into_iter().find(|(key, _)| *key == file).map(|(_, bundle)| bundle),
            _ => Some(text),
        });
        let Some(text) = text else { continue };
        let old = fingerprints(&path, text.as_bytes())?;
        // Only nodes present certificates to each other while some of them still have their old files.
        ensure!(
            old.contains(&new[0]) && (name != "peers" || new.contains(&old[0])),
            "nothing was written: {} and {} must both have the CA that issues before and after this renewal. Replace a \
             CA in three renewals: append the new one to the bundle, then put it first with its key, then remove the \
             old one. See docs/operations/certificates.md#replace-a-ca",
            directory.path(&original).display(),
            directory.path(&path).display()
        );
    }
    Ok(())
}

/// Brings a copy of `ca/NAME-ca.pem` up to date, unless it was edited.
pub(super) fn update_bundle(copies: &mut Copies<'_>, name: &str, path: &str) -> Result<()> {
    let original = format!("ca/{name}-ca.pem");
    let (found, wanted) = (copies.directory.find(path)?, copies.directory.read(&original)?);
    // Releases up to 0.7.0 wrote one certificate, and kept no history of it.
    let is_original =
        found.as_ref().is_some_and(|text| fingerprints(path, text.as_bytes()).is_ok_and(|all| all.len() == 1));
    if copies.should_write((path, &original), (found.as_deref(), &wanted), is_original)? {
        copies.directory.replace(path, &wanted)?;
    }
    Ok(())
}

fn files(name: &str, issued: Issued) -> Files {
    vec![(format!("{name}.pem"), issued.cert), (format!("{name}-key.pem"), issued.key)]
}
