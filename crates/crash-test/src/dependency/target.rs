//! The address of a dependency, as the user names it.

use std::{
    env,
    net::{IpAddr, SocketAddr},
    ops::Range,
};

use anyhow::{Context, Result, bail, ensure};
use url::{Url, form_urlencoded};

/// The test sets these itself.
const RESERVED: [&str; 3] = ["PORT", "SEMEL_ENDPOINT", "UPSTREAM"];
const FORM: &str = "write a URL with one host, such as http://127.0.0.1:8090, postgresql://127.0.0.1/shop or \
    smtp://127.0.0.1:1025";

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Protocol {
    Http,
    Https,
    Postgres,
    MySql,
    Smtp,
    /// Any other protocol of requests and answers.
    Tcp,
}

#[derive(Clone, Debug)]
pub(crate) struct Target {
    /// Such as `PROVIDER_URL`.
    pub variable: String,
    /// The name in scenarios and messages, such as `provider`.
    pub name: String,
    pub protocol: Protocol,
    /// `HOST:PORT`.
    pub address: String,
    port: u16,
    /// It may contain a password, so it is never shown.
    url: String,
    /// Where the host and the port stand in `url`.
    host_range: Range<usize>,
}

impl Target {
    /// `value` is a URL, or `$NAME` for a variable that has one.
    pub(crate) fn parse(variable: &str, value: &str, allows_remote: bool) -> Result<Self> {
        let is_name = variable.starts_with(|c: char| c.is_ascii_alphabetic())
            && variable.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        ensure!(is_name, "write each --dependency as VARIABLE=URL, such as PROVIDER_URL=http://127.0.0.1:8090");
        ensure!(!RESERVED.contains(&variable), "the test sets ${variable} itself; remove that --dependency");
        Self::from_url(variable, value.trim(), allows_remote).with_context(|| format!("--dependency {variable}"))
    }

    fn from_url(variable: &str, value: &str, allows_remote: bool) -> Result<Self> {
        let url = match value.strip_prefix('$').map(|name| name.trim_matches(['{', '}'])) {
            Some(name) => {
                env::var(name).ok().with_context(|| format!("${name} is not set; set it, or write the URL"))?
            }
            None => value.to_owned(),
        };
        let (scheme, rest) = url.split_once("://").context(FORM)?;
        let lowercase = scheme.to_ascii_lowercase();
        let (protocol, default_port) = match lowercase.trim_start_matches("jdbc:").split('+').next().unwrap_or_default()
        {
            "http" => (Protocol::Http, Some(80)),
            "https" => (Protocol::Https, Some(443)),
            "postgres" | "postgresql" => (Protocol::Postgres, Some(5432)),
            "mysql" | "mariadb" => (Protocol::MySql, Some(3306)),
            "smtp" => (Protocol::Smtp, Some(25)),
            "redis" => (Protocol::Tcp, Some(6379)),
            "tcp" => (Protocol::Tcp, None),
            _ => bail!("the scheme must be http, https, postgresql, mysql, smtp, redis or tcp"),
        };
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let offset = url.len() - rest.len();
        let host_range = offset + authority.rfind('@').map_or(0, |at| at + 1)..offset + authority.len();
        let parsed = Url::parse(&format!("tcp://{}", &url[host_range.clone()])).ok().context(FORM)?;
        let host = parsed.host_str().filter(|host| !host.contains([',', '%'])).context(FORM)?;
        let mut parameters = form_urlencoded::parse(rest.split_once('?').unwrap_or_default().1.as_bytes());
        ensure!(
            protocol != Protocol::Postgres
                || !parameters.any(|(name, _)| matches!(&*name, "host" | "hostaddr" | "port")),
            "a host or a port in the query would bypass the relay; {FORM}"
        );
        let port = parsed.port().or(default_port).context("add the port, as in tcp://127.0.0.1:11211")?;
        let is_loopback = host.eq_ignore_ascii_case("localhost")
            || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        ensure!(
            is_loopback || allows_remote,
            "{host} is not on loopback. The test repeats real calls and breaks them; if this is a test system, add \
             --remote-dependencies"
        );
        let name = variable.to_ascii_lowercase().trim_end_matches("_url").replace('_', "-");
        Ok(Self {
            variable: variable.to_owned(),
            name,
            protocol,
            address: format!("{host}:{port}"),
            port,
            url,
            host_range,
        })
    }

    /// Its variables for the user's commands, which reach it directly.
    pub(crate) fn variables(&self) -> [(String, String); 2] {
        self.variables_for(self.url.clone(), self.port)
    }

    /// Its variables for the application. The relay itself speaks no TLS.
    pub(crate) fn variables_through(&self, relay: SocketAddr) -> [(String, String); 2] {
        let mut url = self.url.clone();
        url.replace_range(self.host_range.clone(), &relay.to_string());
        if self.protocol == Protocol::Https {
            url = format!("http://{}", url.split_once("://").unwrap_or_default().1);
        }
        self.variables_for(url, relay.port())
    }

    fn variables_for(&self, url: String, port: u16) -> [(String, String); 2] {
        [(self.variable.clone(), url), (format!("{}_PORT", self.variable), port.to_string())]
    }
}
