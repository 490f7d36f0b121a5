//! One node's address, and the HTTP client for it.

use std::{error::Error, fs, sync::Arc, time::Duration};

use anyhow::Context;
use reqwest::{Client, redirect, retry};
use rustls::{ClientConfig, RootCertStore};
use semel_runtime::tls::Trust;
use url::Url;

use super::Written;
use crate::cli::shared::{args::Connection, failure::Failure};

#[derive(Debug)]
pub(super) struct Endpoint {
    url: Url,
    /// Set for an https:// URL.
    trust: Option<Trust>,
}

impl Endpoint {
    pub(super) fn parse(text: &str, connection: &Connection) -> Result<Self, Failure> {
        let usage = |text: &str| Failure::Usage(format!("the endpoint {text}, such as http://127.0.0.1:7171"));
        // A URL parser reads `7171` as the address 0.0.28.3.
        if text.split_once("://").is_some_and(|(_, rest)| rest.bytes().all(|byte| byte.is_ascii_digit())) {
            return Err(usage("must name a host"));
        }
        let url = Url::parse(text).map_err(|_| usage("must be a URL"))?;
        let trust = match url.scheme() {
            "http" => None,
            "https" => Some(read_trust(connection)?),
            _ => return Err(usage("must be an http:// or https:// URL")),
        };
        if url.path() != "/" || url.query().is_some() {
            return Err(usage("must not have a path"));
        }
        Ok(Self { url, trust })
    }

    /// Scheme, host and port.
    pub(super) fn origin(&self) -> String {
        let (host, port) = (self.url.host_str(), self.url.port_or_known_default());
        format!("{}://{}:{}", self.url.scheme(), host.unwrap_or_default(), port.unwrap_or_default())
    }

    /// Whether a token that is sent here is encrypted or stays on this machine.
    pub(super) fn is_confidential(&self) -> bool {
        if self.trust.is_some() {
            return true;
        }
        let addresses = self.url.socket_addrs(|| None).unwrap_or_default();
        !addresses.is_empty() && addresses.iter().all(|address| address.ip().is_loopback())
    }

    /// A client that sends each request once, and only to this endpoint: no retries, redirects or proxies.
    pub(super) fn client(&self, written: Written, connect_timeout: Duration) -> anyhow::Result<Client> {
        let builder = Client::builder().no_proxy().redirect(redirect::Policy::none()).retry(retry::never());
        let (builder, protocol) = match written {
            Written::Http1 { title_case: false } => (builder.http1_only(), "http/1.1"),
            Written::Http1 { title_case: true } => (builder.http1_only().http1_title_case_headers(), "http/1.1"),
            Written::Http2 => (builder.http2_prior_knowledge(), "h2"),
        };
        let tls = match &self.trust {
            Some(trust) => Arc::unwrap_or_clone(trust.speaking(&[protocol.as_bytes()]).config()),
            // Unused, but without it reqwest loads the system's roots, and fails where there are none.
            None => ClientConfig::builder_with_provider(semel_runtime::tls::provider().into())
                .with_safe_default_protocol_versions()?
                .with_root_certificates(RootCertStore::empty())
                .with_no_client_auth(),
        };
        // The default of 30 s would end an upload while the node is too busy to read it.
        #[cfg(target_os = "linux")]
        let builder = builder.tcp_user_timeout(None);
        let builder = builder.tls_backend_preconfigured(tls).connect_timeout(connect_timeout);
        builder.build().context("could not create the HTTP client")
    }

    pub(super) fn unreachable(&self, why: &str) -> String {
        format!("{} is not reachable: {why}", self.origin())
    }
}

/// The innermost cause; the outer ones only say that a request failed.
pub(super) fn cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), cause)
}

fn read_trust(connection: &Connection) -> Result<Trust, Failure> {
    let Some(ca) = &connection.ca else {
        let text = "an https:// endpoint needs --ca FILE (or SEMEL_CA), the CA bundle for verifying the node";
        return Err(Failure::Usage(text.to_owned()));
    };
    let read = |path: &String| fs::read(path).with_context(|| path.clone());
    let authorities = read(ca)?;
    let identity = match (&connection.cert, &connection.cert_key) {
        (Some(cert), Some(key)) => Some((read(cert)?, read(key)?)),
        _ => None,
    };
    Trust::new(&authorities, identity.as_ref().map(|(cert, key)| (cert.as_slice(), key.as_slice())))
        .map_err(|error| Failure::Usage(error.to_string()))
}
