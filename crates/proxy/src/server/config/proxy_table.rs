//! `[proxy]` and `[proxy.tls]`.

use std::{net::IpAddr, path::PathBuf, time::Duration};

use http::{Uri, uri::Authority};
use ipnet::IpNet;
use semel_core::limits;
use semel_runtime::tls::{Asked, TlsFiles};
use serde::Deserialize;
use toml::{Spanned, Value};

use super::{
    Config, Flags,
    callers::Verifiers,
    route_table::{Inheritable, RouteTable, with_inheritable},
    value::{Setting, Wrong, given, one_of, parsed, seconds, within, wrong},
};
use crate::{
    protocol::{
        bounds::BUFFER_BYTES,
        options::Options,
        route::Route,
        route_rules::Rules,
        router::Routes,
        server_settings::{ServerSettings, UpstreamHost},
        who::{PrincipalSource, Sources},
    },
    server::connect::Protocol,
};

with_inheritable! {
    struct ProxyTable {
        methods: Setting<Vec<String>>,
        auth_url: Option<String>,
        upstream_http2: Option<bool>,
        upstream_host: Setting<String>,
        trusted_proxies: Setting<Vec<String>>,
        cors_origins: Setting<Vec<String>>,
        outcome_bytes_max: Setting<u64>,
        header_bytes_max: Setting<u64>,
        header_count_max: Setting<u64>,
        buffer_bytes_max: Setting<u64>,
        problem_base: Option<String>,
        drain_timeout_s: Setting<u64>,
        tls: Option<TlsTable>,
        #[serde(default)]
        route: Vec<Spanned<RouteTable>>,
    }
}

impl ProxyTable {
    pub(super) fn check(self, flags: &Flags) -> Result<Config, Wrong> {
        let mut server = self.server()?;
        let mut rules = Rules {
            cors_origins: parsed("cors_origins", &self.cors_origins, |list| {
                list.iter().map(|one| origin(one)).collect()
            })?,
            ..Rules::default()
        };
        let verifiers = self.verifiers();
        let mut who = Sources::default();
        who.tenant = parsed("tenant", &self.tenant, |value| verifiers.tenant(value))?.unwrap_or(who.tenant);
        match parsed("principal", &self.principal, |value| verifiers.principal(value))? {
            Some(PrincipalSource::Shared) => rules.shared = true,
            Some(_) if flags.shared => {
                let reason = "is set in the file; remove it there, or leave out --shared".to_owned();
                return Err(Wrong { at: None, key: "principal", reason });
            }
            Some(PrincipalSource::Plain(source)) => who.principal = Some(source),
            Some(PrincipalSource::Hashed(source)) => server.hashed_principal = Some(source),
            Some(PrincipalSource::None) | None => rules.shared = flags.shared,
        }
        let outcome = within("outcome_bytes_max", &self.outcome_bytes_max, 1..=limits::OUTCOME_BYTES_MAX.into())?;
        let drain = seconds("drain_timeout_s", &self.drain_timeout_s, limits::PROXY_TIME_S_LIMIT)?;
        let routes = self.routes(&who, rules, server, flags)?;
        let longest_request = routes.iter().map(|(route, _)| route.upstream_timeout).max().unwrap_or_default();
        Ok(Config {
            routes,
            who,
            tls: self.tls.map(TlsTable::check).transpose()?,
            auth_url: self.auth_url,
            upstream: if self.upstream_http2 == Some(true) { Protocol::Http2 } else { Protocol::Http1 },
            outcome_bytes_max: outcome.unwrap_or(limits::PROXY_OUTCOME_BYTES_MAX_DEFAULT),
            problem_base: self.problem_base,
            drain_timeout: drain.unwrap_or(longest_request + Duration::from_secs(limits::PROXY_DRAIN_S_DEFAULT)),
        })
    }

    fn verifiers(&self) -> Verifiers {
        Verifiers {
            has_auth_url: self.auth_url.is_some(),
            has_ca: self.tls.as_ref().is_some_and(|tls| tls.ca.is_some()),
        }
    }

    fn server(&self) -> Result<ServerSettings, Wrong> {
        let default = ServerSettings::default();
        let trusted =
            parsed("trusted_proxies", &self.trusted_proxies, |list| list.iter().map(|one| network(one)).collect())?;
        let host = parsed("upstream_host", &self.upstream_host, |host| upstream_host(host))?;
        let header_bytes = within("header_bytes_max", &self.header_bytes_max, limits::HEAD_BYTES_MAX_RANGE)?;
        let header_count = within("header_count_max", &self.header_count_max, limits::HEAD_FIELDS_MAX_RANGE)?;
        let buffer_bytes = within("buffer_bytes_max", &self.buffer_bytes_max, BUFFER_BYTES)?;
        Ok(ServerSettings {
            has_tenant: self.tenant.is_some(),
            has_trusted_proxies: trusted.as_ref().is_some_and(|list: &Vec<_>| !list.is_empty()),
            trusted_proxies: trusted.unwrap_or(default.trusted_proxies),
            upstream_host: host.unwrap_or(default.upstream_host),
            header_bytes_max: header_bytes.unwrap_or(default.header_bytes_max),
            header_count_max: header_count.unwrap_or(default.header_count_max),
            buffer_bytes_max: buffer_bytes.unwrap_or(default.buffer_bytes_max),
            ..default
        })
    }

    fn routes(
        &self,
        who: &Sources,
        mut rules: Rules,
        mut server: ServerSettings,
        flags: &Flags,
    ) -> Result<Routes, Wrong> {
        if let Some(route) = self.route.get(limits::PROXY_ROUTES_MAX) {
            return Err(wrong(route, "route", format!("appears more than {} times", limits::PROXY_ROUTES_MAX)));
        }
        let (top, mut default) = (self.inheritable(), Route::default());
        let verifiers = self.verifiers();
        let place = |(key, reason)| match &self.methods {
            Some(methods) if key == "methods" => wrong(methods, key, reason),
            _ => Wrong { at: self.inheritable_at(key), key, reason },
        };
        let options = Options { methods: given(&self.methods), ..top.options()? };
        options.apply(&mut default, &mut rules).map_err(place)?;
        let (of_flags, on_command_line) = (flags.options()?, |(key, reason)| Wrong { at: None, key, reason });
        of_flags.apply(&mut default, &mut rules).map_err(on_command_line)?;
        server.has_release = options.release.is_some() || of_flags.release.is_some();
        rules.upstream_key_header = top.upstream_key_header()?;
        top.apply_recovery(&top, &mut rules, &mut server.resolvers)?;
        rules.recovery = flags.recovery.clone().or(&rules.recovery);
        verifiers.check(&who.principal_of(&server, &rules), &options, &rules).map_err(place)?;
        verifiers.check(&who.principal_of(&server, &rules), &of_flags, &rules).map_err(on_command_line)?;
        let mut routes: Vec<(Route, Rules)> = Vec::new();
        for table in self.route.iter().map(Spanned::get_ref) {
            let route = table.check(&top, (default.clone(), rules.clone()), who, &verifiers, &mut server)?;
            if routes.iter().any(|earlier| earlier.0.pattern == route.0.pattern) {
                return Err(wrong(&table.r#match, "match", "is the same as in an earlier route; merge the two"));
            }
            routes.push(route);
        }
        if let Some(secret) = self.resolver_secret.as_ref().filter(|_| server.resolvers.is_empty()) {
            return Err(wrong(secret, "resolver_secret", "needs a `resolver_url`, here or in a route"));
        }
        let mut routes = Routes::with_rules(routes, (default, rules));
        routes.server = server;
        Ok(routes)
    }
}

fn network(text: &str) -> Result<IpNet, String> {
    let network = text.trim().parse().or_else(|_| text.trim().parse::<IpAddr>().map(IpNet::from));
    network.map_err(|_| format!("has {text:?}; use IP addresses or CIDR ranges, like \"10.0.0.0/8\""))
}

fn origin(text: &str) -> Result<String, String> {
    let origin = text.trim().trim_end_matches('/').to_ascii_lowercase();
    let is_origin = |uri: Uri| uri.scheme().is_some() && uri.path() == "/" && !origin.contains(['*', '?']);
    if origin == "*" || origin.parse().is_ok_and(is_origin) {
        return Ok(origin);
    }
    Err(format!("has {text:?}; use origins like \"https://app.example.com\", or \"*\""))
}

fn upstream_host(text: &str) -> Result<UpstreamHost, String> {
    match (text, text.parse()) {
        ("preserve", _) => Ok(UpstreamHost::Preserve),
        ("upstream", _) => Ok(UpstreamHost::Upstream),
        (_, Ok(host)) if text.parse::<Authority>().is_ok() && !text.contains('@') => Ok(UpstreamHost::Fixed(host)),
        _ => Err(r#"must be "preserve", "upstream" or a host like "api.example.com""#.to_owned()),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TlsTable {
    cert: PathBuf,
    key: PathBuf,
    ca: Option<PathBuf>,
    crl: Option<PathBuf>,
    client_certificate: Setting<String>,
}

impl TlsTable {
    fn check(self) -> Result<TlsFiles, Wrong> {
        let Self { cert, key, ca, crl, client_certificate } = self;
        let choices = [("optional", Asked::Optional), ("required", Asked::Required)];
        let asked = one_of("client_certificate", &client_certificate, &choices)?.unwrap_or(Asked::Optional);
        if let (Some(at), Asked::Required, None) = (&client_certificate, asked, &ca) {
            return Err(wrong(at, "client_certificate", "is \"required\", which needs a `ca` to verify certificates"));
        }
        Ok(TlsFiles { cert, key, ca, crl, asked })
    }
}
