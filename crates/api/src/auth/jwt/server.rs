//! Fetches an issuer's key set from a URL, or by OpenID Connect discovery.

use std::{
    error::Error,
    iter,
    net::IpAddr,
    path::{Path, PathBuf},
};

use http::{HeaderValue, header};
use reqwest::{Client, Url, redirect};
use semel_core::limits::JWKS_BYTES_MAX;
use semel_runtime::{blocking_pool, tls::Trust};
use serde_json::Value;

use super::{error::quote, file::read_file, settings::IssuerSettings};
use crate::auth::jwks::{KeySet, Origin};

/// Largest `ca_file` or `bearer_token_file`.
const CREDENTIAL_FILE_BYTES_MAX: u64 = 4 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Server {
    url: Url,
    /// If set, `url` is a discovery document, which must name this issuer.
    discovers: Option<String>,
    ca_file: Option<PathBuf>,
    bearer_token_file: Option<PathBuf>,
    allows_plaintext: bool,
}

impl Server {
    pub(super) fn parse(settings: &IssuerSettings) -> Result<Self, String> {
        let (key, text) = match &settings.jwks_url {
            Some(url) => ("`jwks_url`", url.clone()),
            None => (
                "without `jwks_url` or `jwks_file`, `issuer`",
                format!("{}/.well-known/openid-configuration", settings.issuer.trim_end_matches('/')),
            ),
        };
        let server = Self {
            url: Url::parse(&text).map_err(|error| format!("{key} must be an https:// URL ({error})"))?,
            discovers: settings.jwks_url.is_none().then(|| settings.issuer.clone()),
            ca_file: settings.ca_file.clone(),
            bearer_token_file: settings.bearer_token_file.clone(),
            allows_plaintext: settings.insecure_plaintext == Some(true),
        };
        server.check_url(&server.url).map_err(|why| format!("{key} {why}"))?;
        server.client(&server.url)?;
        server.authorization(&server.url)?;
        Ok(server)
    }

    fn check_url(&self, url: &Url) -> Result<(), &'static str> {
        if !url.username().is_empty() || url.password().is_some() {
            return Err("must not contain credentials; use `bearer_token_file`");
        }
        let is_local = self.url.scheme() == "http" && is_loopback(url);
        match url.scheme() {
            "https" => Ok(()),
            "http" if is_local || self.allows_plaintext => Ok(()),
            "http" => Err("must use https://; set `insecure_plaintext = true` only if nobody can alter that traffic"),
            _ => Err("must be an https:// URL"),
        }
    }

    pub(super) async fn fetch(&self) -> Result<KeySet, String> {
        let (mut url, mut body) = (self.url.clone(), self.get(&self.url).await?);
        if let Some(issuer) = &self.discovers {
            url = self.discovered_url(issuer, &body).map_err(|why| format!("{url}: {why}"))?;
            body = self.get(&url).await?;
        }
        KeySet::parse(&body, Origin::Url).map_err(|why| format!("{url}: {why}"))
    }

    fn discovered_url(&self, issuer: &str, document: &[u8]) -> Result<Url, String> {
        let document: Value = serde_json::from_slice(document).map_err(|error| format!("not JSON: {error}"))?;
        if document["issuer"] != issuer {
            return Err(format!("its `issuer` is {}, but {issuer:?} is configured", quote(document.get("issuer"))));
        }
        let url = document["jwks_uri"].as_str().and_then(|text| Url::parse(text).ok());
        let url = url.ok_or("its `jwks_uri` is missing or invalid; set `jwks_url`")?;
        self.check_url(&url).map_err(|why| format!("its `jwks_uri` {why}"))?;
        Ok(url)
    }

    async fn get(&self, url: &Url) -> Result<Vec<u8>, String> {
        // The CA bundle and the bearer token are read for every request, because both are rotated.
        let (this, target) = (self.clone(), url.clone());
        let prepared = blocking_pool::run(move || (this.client(&target), this.authorization(&target))).await;
        let (client, authorization) = prepared.map_err(|error| error.to_string())?;
        let mut request = client?.get(url.clone()).header(header::ACCEPT, "application/json, application/jwk-set+json");
        if let Some(value) = authorization? {
            request = request.header(header::AUTHORIZATION, value);
        }
        let failed = |error: reqwest::Error| format!("{url}: {}", with_causes(&error.without_url()));
        let mut response = request.send().await.map_err(failed)?;
        if !response.status().is_success() {
            let hint = match response.status().as_u16() {
                300..=399 => "; redirects are not followed, so set `jwks_url` to the final address",
                401 | 403 => "; check `bearer_token_file`, which is sent only to the configured host",
                _ => "",
            };
            return Err(format!("{url}: status {}{hint}", response.status()));
        }
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            if (body.len() + chunk.len()) as u64 > JWKS_BYTES_MAX {
                return Err(format!("{url}: the response is larger than {JWKS_BYTES_MAX} bytes"));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    }

    fn client(&self, url: &Url) -> Result<Client, String> {
        let builder = Client::builder()
            .tls_backend_preconfigured(self.tls(url)?)
            .redirect(redirect::Policy::none())
            .user_agent(concat!("semel/", env!("CARGO_PKG_VERSION")));
        let builder = if is_loopback(url) { builder.no_proxy() } else { builder };
        builder.build().map_err(|error| with_causes(&error))
    }

    fn tls(&self, url: &Url) -> Result<rustls::ClientConfig, String> {
        let trust = match &self.ca_file {
            Some(path) => Trust::new(read_text("ca_file", path)?.as_bytes(), None)
                .map_err(|error| format!("`ca_file` {}: {error}", path.display()))?,
            None if url.scheme() == "https" => Trust::system(None).map_err(|error| error.to_string())?,
            // reqwest wants a TLS configuration even for plain HTTP, where the system may have no root certificates.
            None => {
                let builder = rustls::ClientConfig::builder_with_provider(semel_runtime::tls::provider().into());
                let builder = builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
                return Ok(builder.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth());
            }
        };
        Ok((*trust.with_tls12().speaking(&[b"http/1.1"]).config()).clone())
    }

    /// The bearer token goes only to the configured origin, whatever a discovery document says.
    fn authorization(&self, url: &Url) -> Result<Option<HeaderValue>, String> {
        let Some(path) = self.bearer_token_file.as_ref().filter(|_| url.origin() == self.url.origin()) else {
            return Ok(None);
        };
        let token = read_text("bearer_token_file", path)?;
        let value = HeaderValue::from_str(&format!("Bearer {token}")).ok().filter(|_| !token.is_empty());
        let mut value = value.ok_or_else(|| format!("`bearer_token_file` {} must hold one token", path.display()))?;
        value.set_sensitive(true);
        Ok(Some(value))
    }
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

fn with_causes(error: &(dyn Error + 'static)) -> String {
    iter::successors(Some(error), |&error| error.source()).map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

fn read_text(key: &str, path: &Path) -> Result<String, String> {
    let text =
        read_file(path, CREDENTIAL_FILE_BYTES_MAX).and_then(|bytes| semel_runtime::text_file::decode_tokens(&bytes));
    let text = text.map_err(|error| format!("`{key}` {}: {error}", path.display()))?;
    Ok(text.trim().to_owned())
}
