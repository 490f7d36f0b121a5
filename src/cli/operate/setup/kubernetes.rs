//! The Secrets and values for the Helm chart.

use anyhow::{Context, Result, ensure};
use base64::{Engine, engine::general_purpose::STANDARD};
use clap::Args;
use semel_api::http::moment_text;
use semel_runtime::clock::{Clock, SystemClock};
use serde::{Deserialize, Serialize};

use super::{
    ADMIN_TOKEN, Authorities, Copies, Plan, SEAL_KEYS, TOKENS, Target, VERSIONS_SCRIPT,
    backup::CREDENTIALS,
    certificates::Files,
    cluster_name, quoted,
    tokens::{self, APP_TOKENS},
};

/// The chart's limit on the prefix of its objects' names.
const NAME_BYTES_MAX: usize = 47;
/// The manifest of the Secret with the nodes' certificates and the CA bundles.
pub(super) const TLS_SECRET: &str = "secrets/tls.yaml";
/// Starts the last section of a Secret's manifest.
const DATA: &str = "\ndata:\n";
/// How long the printed install command can create a cluster. The chart allows an hour.
const INIT_WITHIN_MS: u64 = 45 * 60_000;

#[derive(Debug, Args)]
pub(super) struct ReleaseFlags {
    /// Write Secrets and Helm values for this namespace, instead of files for hosts.
    #[arg(long, value_name = "NAMESPACE", value_parser = label)]
    kubernetes: Option<String>,
    /// The Semel image in your registry, optionally with a tag or digest.
    #[arg(long)]
    image: Option<String>,
    /// Name of the Helm release.
    #[arg(long, default_value = "semel", value_name = "NAME", value_parser = label)]
    release: String,
    /// Number of nodes. Default: 3.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    pub(super) replicas: Option<u8>,
    /// DNS domain of the Kubernetes cluster.
    #[arg(long, default_value = "cluster.local", value_name = "DOMAIN", value_parser = domain)]
    cluster_domain: String,
}

impl ReleaseFlags {
    pub(super) fn check(&self) -> Result<Option<Release>> {
        let Some(namespace) = self.kubernetes.clone() else { return Ok(None) };
        let is_image = |text: &&str| !text.is_empty() && !text.contains("://") && !text.contains(char::is_whitespace);
        let image = self.image.as_deref().map(str::trim).filter(is_image);
        let release = Release {
            namespace,
            name: self.release.clone(),
            image: image.context("--kubernetes needs --image, such as registry.example/semel")?.to_owned(),
            replicas: self.replicas.unwrap_or(3),
            cluster_domain: self.cluster_domain.clone(),
        };
        let prefix = release.prefix();
        ensure!(
            prefix.len() <= NAME_BYTES_MAX && prefix.starts_with(char::is_alphabetic),
            "--release: {prefix} must start with a letter and have at most {NAME_BYTES_MAX} characters"
        );
        Ok(Some(release))
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Release {
    namespace: String,
    name: String,
    image: String,
    pub(super) replicas: u8,
    cluster_domain: String,
}

impl Release {
    /// The chart's `semel.name`.
    fn prefix(&self) -> String {
        if self.name.contains("semel") { self.name.clone() } else { format!("{}-semel", self.name) }
    }

    fn host(&self, id: u8) -> String {
        let (prefix, Self { namespace, cluster_domain, .. }) = (self.prefix(), self);
        format!("{prefix}-{id}.{prefix}-nodes.{namespace}.svc.{cluster_domain}")
    }

    /// The chart's `semel.endpoints`.
    pub(super) fn endpoints(&self) -> String {
        (1..=self.replicas).map(|id| format!("https://{}:7171", self.host(id))).collect::<Vec<_>>().join(",")
    }

    pub(super) fn write(
        &self,
        copies: &mut Copies<'_>,
        plan: &Plan,
        previous: Option<&Plan>,
        authorities: &Authorities<'_>,
    ) -> Result<()> {
        let directory = copies.directory;
        let file = |key: &str, path: &str| directory.read(path).map(|text| (key.to_owned(), text));
        self.update_secret(copies, ("admin", TOKENS), vec![file("token", ADMIN_TOKEN)?, file(TOKENS, TOKENS)?])?;
        self.update_secret(copies, ("keys", SEAL_KEYS), vec![file(SEAL_KEYS, SEAL_KEYS)?])?;
        for (name, _) in APP_TOKENS {
            let path = format!("app/{name}.token");
            if let Some(token) = directory.find(&path)? {
                self.update_secret(copies, (name, &path), vec![("token".to_owned(), token)])?;
            }
        }
        let credentials = directory.read(CREDENTIALS)?;
        let lines = credentials.lines().map(str::trim).filter(|line| !line.starts_with('#'));
        let variable = |(name, value): (&str, &str)| (name.to_owned(), value.trim_matches(['\'', '"']).to_owned());
        let mut variables: Files = lines.filter_map(|line| line.split_once('=')).map(variable).collect();
        variables.sort();
        let has_credentials = !variables.is_empty();
        if has_credentials {
            self.update_secret(copies, ("backup", CREDENTIALS), variables)?;
        }
        let old = match previous.map(|previous| &previous.target) {
            Some(Target::Kubernetes(old)) => old,
            _ => self,
        };
        copies.merge("values.yaml", &old.values(plan, has_credentials), &self.values(plan, has_credentials))?;
        let names = format!("namespace={} prefix={}", self.namespace, self.prefix());
        directory.replace(
            "install",
            &include_str!("update-secrets.sh").replace("namespace=NAMESPACE prefix=PREFIX", &names),
        )?;
        directory.replace(VERSIONS_SCRIPT.0, VERSIONS_SCRIPT.1)?;

        let mut tls = vec![file("clients-ca.pem", "ca/clients-ca.pem")?, file("peers-ca.pem", "ca/peers-ca.pem")?];
        let (prefix, Self { namespace, cluster_domain, .. }) = (self.prefix(), self);
        for id in 1..=self.replicas {
            let hosts = [
                self.host(id),
                format!("{prefix}.{namespace}.svc.{cluster_domain}"),
                format!("{prefix}.{namespace}.svc"),
                format!("{prefix}.{namespace}"),
                prefix.clone(),
            ];
            tls.extend(authorities.node(id.into(), &hosts)?);
        }
        directory.replace(TLS_SECRET, &self.secret("tls", tls))
    }

    pub(super) fn next_steps(&self, out: &str, is_renewal: bool) -> Vec<String> {
        if is_renewal {
            return vec![
                format!("sh {out}/install"),
                format!("kubectl -n {} exec {}-1 -- semel doctor", self.namespace, self.prefix()),
            ];
        }
        let (prefix, Self { namespace, name, .. }) = (self.prefix(), self);
        vec![
            format!("kubectl create namespace {namespace}"),
            // Unlike `apply`, `create` can't replace the keys of an existing cluster.
            format!("kubectl create -f {out}/secrets"),
            format!(
                "helm install {name} deploy/helm/semel -n {namespace} -f {out}/values.yaml --wait --set init.until={}",
                deadline()
            ),
            format!("kubectl -n {namespace} exec {prefix}-1 -- semel doctor"),
        ]
    }

    /// `files` are sorted by name, as Kubernetes lists them. The Secret's metadata stays as it is.
    fn update_secret(&self, copies: &mut Copies<'_>, (name, source): (&str, &str), files: Files) -> Result<()> {
        let path = format!("secrets/{name}.yaml");
        let (manifest, wanted) = (copies.directory.find(&path)?, contents(&files));
        let found = manifest.as_deref().map(secret_data);
        let is_original = match (found.as_deref(), source) {
            (Some([(_, keys)]), SEAL_KEYS) => copies.are_original_keys(keys),
            (Some([_, (_, table)]), TOKENS) => tokens::is_original(table, true),
            _ => false,
        };
        if !copies.should_write((&path, source), (found.as_deref().map(contents).as_deref(), &wanted), is_original)? {
            return Ok(());
        }
        let new = self.secret(name, files);
        let parts = manifest.as_deref().and_then(|old| old.split_once(DATA)).zip(new.split_once(DATA));
        let merged = parts.map(|((head, _), (_, data))| format!("{head}{DATA}{data}"));
        copies.directory.replace(&path, merged.as_deref().unwrap_or(&new))
    }

    fn secret(&self, suffix: &str, files: Files) -> String {
        let (prefix, namespace) = (self.prefix(), quoted(&self.namespace));
        let mut text = format!(
            "apiVersion: v1\nkind: Secret\nmetadata:\n  name: {prefix}-{suffix}\n  namespace: {namespace}\ndata:\n"
        );
        text.extend(files.iter().map(|(key, value)| format!("  {key}: \"{}\"\n", STANDARD.encode(value))));
        text
    }

    fn values(&self, plan: &Plan, has_credentials: bool) -> String {
        let (image, digest) = self.image.split_once('@').unwrap_or((&self.image, ""));
        let (repository, tag) = image.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).unwrap_or((image, ""));
        let [repository, tag, digest, name, domain] =
            [repository, tag, digest, &plan.cluster_name, &self.cluster_domain].map(quoted);
        let (prefix, replicas, ipv6) = (self.prefix(), self.replicas, plan.ipv6);
        let mut text = format!(
            "# Values for the Semel chart. This file holds no secret.
image:
  repository: {repository}
  tag: {tag}
  digest: {digest}
replicas: {replicas}
clusterName: {name}
clusterDomain: {domain}
ipv6: {ipv6}
persistence:
  size: 20Gi
encryption:
  secret: {prefix}-keys
"
        );
        if let Some(backup) = &plan.backup {
            text +=
                &format!("backup:\n  url: {}\n  keyringUrl: {}\n", quoted(&backup.url), quoted(&backup.keyring_url));
            for (key, value) in [("endpoint", &backup.endpoint), ("region", &backup.region)] {
                text.extend(value.as_deref().map(|value| format!("  {key}: {}\n", quoted(value))));
            }
            text.extend(has_credentials.then(|| format!("  credentialsSecret: {prefix}-backup\n")));
            text.extend(backup.uses_http().then_some("  allowHttp: true\n"));
            text.extend(
                backup.instance_credentials.then_some("config: |\n  [backup]\n  instance_credentials = true\n"),
            );
        } else {
            text += "backup:\n  disabled: true\n";
        }
        text
    }
}

/// The files of a manifest that `Release::secret` wrote.
pub(super) fn secret_data(manifest: &str) -> Files {
    let lines = manifest.split_once(DATA).map_or("", |(_, data)| data).lines();
    let file = |(name, value): (&str, &str)| {
        let bytes = STANDARD.decode(value.trim().trim_matches('"')).unwrap_or_else(|_| value.into());
        (name.trim().to_owned(), String::from_utf8_lossy(&bytes).into_owned())
    };
    lines.filter(|line| !line.trim_start().starts_with('#')).filter_map(|line| line.split_once(':')).map(file).collect()
}

/// What `update-secrets.sh` reads from a Secret.
fn contents(files: &[(String, String)]) -> String {
    files.iter().flat_map(|(_, text)| [text.as_str(), "\n"]).collect()
}

/// A fixed time, so that a saved copy of the command can't initialize again.
fn deadline() -> String {
    moment_text(SystemClock::default().wall().plus_ms(INIT_WITHIN_MS))
}

fn label(text: &str) -> Result<String, String> {
    let label = cluster_name(text.trim())?;
    if label.trim_matches('-') == label { Ok(label) } else { Err("must not start or end with -".to_owned()) }
}

fn domain(text: &str) -> Result<String, String> {
    Ok(text.trim().trim_end_matches('.').split('.').map(label).collect::<Result<Vec<_>, _>>()?.join("."))
}
