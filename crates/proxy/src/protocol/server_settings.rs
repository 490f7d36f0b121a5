//! Proxy-wide settings beyond those of [`Config`](crate::config::Config).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use http::{HeaderValue, Uri};
use ipnet::IpNet;
use semel_client::resolver::Secret;
use semel_core::limits;

use crate::protocol::{rules, who::HashedSource};

const HEADER_BYTES_DEFAULT: u32 = 64 << 10;

#[derive(Clone, Debug)]
pub(crate) struct ServerSettings {
    pub hashed_principal: Option<HashedSource>,
    /// The file names a tenant.
    pub has_tenant: bool,
    /// The file names peers, and not only the default ones.
    pub has_trusted_proxies: bool,
    /// `[proxy]` or a flag gives `release`, which may be empty.
    pub has_release: bool,
    /// Claims name no tenant, so they get the token's.
    pub uses_token_tenant: bool,
    /// Peers whose forwarding headers, and whose headers with a tenant or principal, are believed.
    pub trusted_proxies: Vec<IpNet>,
    pub upstream_host: UpstreamHost,
    pub header_bytes_max: u32,
    pub header_count_max: usize,
    pub buffer_bytes_max: usize,
    pub resolvers: Vec<ResolverEndpoint>,
    /// The store is an embedded node.
    pub has_own_store: bool,
}

impl Default for ServerSettings {
    fn default() -> Self {
        Self {
            hashed_principal: None,
            has_tenant: false,
            has_trusted_proxies: false,
            has_release: false,
            uses_token_tenant: false,
            trusted_proxies: vec![
                IpNet::new_assert(Ipv4Addr::LOCALHOST.into(), 8),
                IpAddr::from(Ipv6Addr::LOCALHOST).into(),
            ],
            upstream_host: UpstreamHost::Preserve,
            header_bytes_max: HEADER_BYTES_DEFAULT,
            header_count_max: limits::HEAD_FIELDS_MAX,
            buffer_bytes_max: rules::DEFAULT_BUFFER_BYTES_MAX,
            resolvers: Vec::new(),
            has_own_store: false,
        }
    }
}

impl ServerSettings {
    pub(crate) fn trusts(&self, peer: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|network| network.contains(&peer.to_canonical()))
    }
}

/// The `Host` header that the upstream gets.
#[derive(Clone, Debug)]
pub(crate) enum UpstreamHost {
    /// The client's.
    Preserve,
    /// That of the upstream's URL.
    Upstream,
    Fixed(HeaderValue),
}

#[derive(Clone, Debug)]
pub(crate) struct ResolverEndpoint {
    pub url: String,
    pub secret: Option<Secret>,
}

impl ResolverEndpoint {
    pub(crate) fn new(url: &str, secret: Option<Secret>) -> Result<Self, String> {
        match url.parse::<Uri>() {
            Ok(uri) if matches!(uri.scheme_str(), Some("http" | "https")) => Ok(Self { url: url.to_owned(), secret }),
            _ => Err("must be an http:// or https:// URL, like \"http://127.0.0.1:3000/resolve\"".to_owned()),
        }
    }
}
