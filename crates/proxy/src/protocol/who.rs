//! Whose a request is: where the proxy finds tenant and principal.

use std::{fmt, net::IpAddr, sync::Arc};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use http::{HeaderName, header, request};
use semel_core::{
    id::{Principal, Tenant, hex},
    json::Json,
    refusal::Code,
};
use semel_runtime::net::CertificateIdentity;

use sha2::{Digest, Sha256};

use crate::protocol::{
    callers::CallerKind,
    credentials,
    problem::Problem,
    route_rules::{Rules, Traffic},
    selection::Who,
    server_settings::ServerSettings,
};

/// Where a name comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// The same for everybody.
    Fixed(String),
    /// A field, set by whoever stands before the proxy.
    Header(HeaderName),
    /// A claim of the bearer's token. Its signature is not looked at here: whoever authorizes does.
    JwtClaim(String),
    /// The certificate that the client shows: its first DNS name, else its first URI.
    ClientCertificate,
}

/// Where tenant and principal come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sources {
    /// The tenant.
    pub tenant: Source,
    /// The principal, if any.
    pub principal: Option<Source>,
}

impl Default for Sources {
    fn default() -> Self {
        Self { tenant: Source::Fixed("default".to_owned()), principal: None }
    }
}

/// The setting `principal`.
#[derive(Clone, Debug)]
pub(crate) enum PrincipalSource {
    /// Credentials keep callers apart.
    None,
    Shared,
    Plain(Source),
    Hashed(HashedSource),
}

impl PrincipalSource {
    fn depends_on_request(&self) -> bool {
        match self {
            Self::None | Self::Shared => false,
            Self::Plain(source) | Self::Hashed(HashedSource::Of(source)) => !matches!(source, Source::Fixed(_)),
            Self::Hashed(HashedSource::Secret(_) | HashedSource::Cookie(_)) => true,
        }
    }
}

/// A request's caller. The fields without a comment are those of [`Keyed`](crate::engine::Keyed).
#[derive(Default)]
pub(crate) struct Identified {
    /// Its tenant and principal.
    pub who: Who,
    /// It has a verified client certificate, or a gateway has named it in a header.
    pub is_known: bool,
    pub is_hashed: bool,
    pub unhashed_principal: Option<String>,
    pub caller_kind: Option<CallerKind>,
}

impl Sources {
    /// Where a route's tenant comes from. None: from the proxy's token.
    pub(crate) fn tenant_of<'a>(&'a self, server: &ServerSettings, rules: &'a Rules) -> Option<&'a Source> {
        rules.tenant.as_ref().or((!server.uses_token_tenant).then_some(&self.tenant))
    }

    pub(crate) fn principal_of(&self, server: &ServerSettings, rules: &Rules) -> PrincipalSource {
        let source = rules.principal.clone().or_else(|| server.hashed_principal.clone().map(PrincipalSource::Hashed));
        match source.or_else(|| self.principal.clone().map(PrincipalSource::Plain)) {
            Some(PrincipalSource::Plain(source)) if rules.hash_principal => {
                PrincipalSource::Hashed(HashedSource::Of(source))
            }
            Some(source) => source,
            None if rules.shared => PrincipalSource::Shared,
            None => PrincipalSource::None,
        }
    }

    /// Where a route takes its tenant and principal from, unless that is a secret.
    pub(crate) fn request_sources(&self, server: &ServerSettings, rules: &Rules) -> impl Iterator<Item = Source> {
        let principal = match self.principal_of(server, rules) {
            PrincipalSource::Plain(source) | PrincipalSource::Hashed(HashedSource::Of(source)) => Some(source),
            _ => None,
        };
        [self.tenant_of(server, rules).cloned(), principal].into_iter().flatten()
    }

    /// The headers from which a route takes its tenant and principal. Anybody can write them, so only a gateway may.
    pub(crate) fn gateway_headers(&self, server: &ServerSettings, rules: &Rules) -> impl Iterator<Item = HeaderName> {
        self.request_sources(server, rules).filter_map(|source| match source {
            Source::Header(name) => Some(name),
            _ => None,
        })
    }

    /// Fails with `forbidden` if a peer outside `trusted_proxies` names the caller.
    pub(crate) fn check_peer(
        &self,
        server: &ServerSettings,
        rules: &Rules,
        head: &request::Parts,
        peer: IpAddr,
    ) -> Result<(), Problem> {
        match self.gateway_headers(server, rules).find(|name| head.headers.contains_key(name)) {
            Some(name) if !server.trusts(peer) => Err(Problem::new(
                Code::Forbidden,
                format!(
                    "only a gateway may send the {name} header; send the request through it, or add {} to the \
                     proxy's trusted_proxies if that is its address",
                    peer.to_canonical()
                ),
            )),
            _ => Ok(()),
        }
    }

    /// Fails with `invalid_argument` if the request lacks a tenant or principal that its route needs.
    pub(crate) fn identify(
        &self,
        server: &ServerSettings,
        rules: &Rules,
        head: &request::Parts,
    ) -> Result<Identified, Problem> {
        // A webhook's sender is none of the API's users, so it needs only what its own route asks for.
        let is_webhook = rules.traffic == Traffic::Webhook;
        let mut found = Identified {
            is_known: head.extensions.get::<Arc<CertificateIdentity>>().is_some(),
            ..Identified::default()
        };
        if let Some(source) = self.tenant_of(server, rules) {
            match source.find(head) {
                Some(tenant) if Tenant::parse(&tenant).is_ok() => found.who.tenant = Some(tenant),
                None if is_webhook && rules.tenant.is_none() => {}
                _ => return Err(source.unidentified("tenant")),
            }
        }
        let is_optional = is_webhook && rules.principal.is_none();
        let (source, mut kind) = (self.principal_of(server, rules), CallerKind::Guest);
        match &source {
            PrincipalSource::None | PrincipalSource::Shared => {}
            PrincipalSource::Plain(source) => match source.find(head).filter(|name| !name.is_empty()) {
                Some(name) if Principal::parse(&name).is_ok() => {
                    kind = CallerKind::of(name.as_bytes());
                    found.who.principal = Some(name);
                    found.is_known |= matches!(source, Source::Header(_));
                }
                None if is_optional => {}
                _ => return Err(source.unidentified("principal")),
            },
            PrincipalSource::Hashed(source) => match source.principal(head) {
                Ok((secret, unhashed)) => {
                    kind = CallerKind::of(&secret);
                    found.who.principal = Some(hex(&Sha256::digest(secret)));
                    (found.unhashed_principal, found.is_hashed) = (unhashed, true);
                }
                Err(_) if is_optional => {}
                Err(problem) => return Err(problem),
            },
        }
        if source.depends_on_request() {
            found.caller_kind = Some(kind);
        }
        Ok(found)
    }
}

/// `is_login`: the client sends the source itself, so a 401 tells it to sign in and retry.
fn unidentified(what: &str, source: &impl fmt::Display, is_login: bool) -> Problem {
    let detail = format!("the {what} comes from {source}, which is missing, repeated, too long or invalid");
    let problem = Problem::new(Code::InvalidArgument, detail);
    if is_login { problem.with_status(401).advising("sign in, and retry with the same key") } else { problem }
}

/// A principal of which only the digest is stored.
#[derive(Clone, Debug)]
pub(crate) enum HashedSource {
    Of(Source),
    /// A header with `secret = true`. Only its owner knows its value, so it needs no gateway.
    Secret(HeaderName),
    Cookie(String),
}

impl HashedSource {
    /// The secret, and the principal that the same source gives without `hash = true`.
    pub(crate) fn principal(&self, head: &request::Parts) -> Result<(Vec<u8>, Option<String>), Problem> {
        let of = |source: &Source| {
            let found = source.find(head);
            (found.clone().map(String::into_bytes), found.filter(|name| Principal::parse(name).is_ok()))
        };
        let (secret, unhashed) = match self {
            Self::Of(source) => of(source),
            Self::Secret(name) => of(&Source::Header(name.clone())),
            Self::Cookie(name) => {
                let mut named = credentials::cookies(&head.headers).filter(|cookie| cookie.0 == name.as_bytes());
                // Servers disagree on which of two cookies with one name counts.
                let only = named.next().filter(|first| named.all(|other| other == *first));
                (only.map(|(_, value)| value.to_vec()), None)
            }
        };
        let secret = secret.filter(|secret| !secret.is_empty()).ok_or_else(|| match self {
            Self::Of(source) => source.unidentified("principal"),
            Self::Secret(_) | Self::Cookie(_) => unidentified("principal", self, true),
        })?;
        Ok((secret, unhashed))
    }
}

impl fmt::Display for HashedSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Of(source) => source.fmt(f),
            Self::Secret(name) => Source::Header(name.clone()).fmt(f),
            Self::Cookie(name) => write!(f, "the cookie {name}"),
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fixed(_) => write!(f, "the configuration"),
            Self::Header(name) => write!(f, "the {name} header"),
            Self::JwtClaim(claim) => write!(f, "the JWT claim {claim}"),
            Self::ClientCertificate => write!(f, "the client certificate"),
        }
    }
}

impl Source {
    fn unidentified(&self, what: &str) -> Problem {
        unidentified(what, self, matches!(self, Self::JwtClaim(_)))
    }

    fn find(&self, head: &request::Parts) -> Option<String> {
        match self {
            Source::Fixed(name) => Some(name.clone()),
            Source::Header(name) => {
                let mut lines = head.headers.get_all(name).iter();
                let line = lines.next().filter(|_| lines.next().is_none())?;
                line.to_str().ok().map(|line| line.trim().to_owned())
            }
            Source::JwtClaim(claim) => jwt_claim(head, claim),
            Source::ClientCertificate => {
                let shown = head.extensions.get::<Arc<CertificateIdentity>>()?;
                shown.names.first().cloned().or_else(|| shown.uris.first().map(|uri| client(uri).to_owned()))
            }
        }
    }
}

/// The client that a URI of `semel certs` names (`semel://CLUSTER/client/NAME`); any other URI is a name by itself.
fn client(uri: &str) -> &str {
    let named = uri.strip_prefix("semel://").and_then(|rest| rest.split_once("/client/"));
    match named {
        Some((cluster, name)) if !cluster.contains('/') && !name.contains('/') => name,
        _ => uri,
    }
}

fn jwt_claim(head: &request::Parts, claim: &str) -> Option<String> {
    let mut lines = head.headers.get_all(header::AUTHORIZATION).iter();
    let line = lines.next().filter(|_| lines.next().is_none())?.to_str().ok()?;
    let (scheme, token) = line.split_once(' ')?;
    let mut parts = token.trim().split('.');
    let (_, payload, _) = (parts.next()?, parts.next()?, parts.next()?);
    if !scheme.eq_ignore_ascii_case("bearer") || parts.next().is_some() {
        return None;
    }
    let payload = Json::parse(&URL_SAFE_NO_PAD.decode(payload).ok()?).ok()?;
    payload.member(claim)?.as_str().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(lines: &[(&str, &str)]) -> request::Parts {
        let request =
            lines.iter().fold(http::Request::post("/"), |request, (name, value)| request.header(*name, *value));
        request.body(()).unwrap().into_parts().0
    }

    impl Sources {
        fn who(&self, head: &request::Parts) -> Result<Who, Problem> {
            Ok(self.identify(&ServerSettings::default(), &Rules::default(), head)?.who)
        }
    }

    fn sources(tenant: Source) -> Sources {
        Sources { tenant, principal: None }
    }

    #[test]
    fn a_field_names_the_tenant_once_or_not_at_all() {
        let sources = sources(Source::Header("x-tenant".parse().unwrap()));
        let tenant = |lines: &[(&str, &str)]| sources.who(&head(lines)).ok().and_then(|who| who.tenant);
        assert_eq!(tenant(&[("X-Tenant", "acme")]).as_deref(), Some("acme"));
        for lines in [&[][..], &[("X-Tenant", "")], &[("X-Tenant", "ACME!")], &[("X-Tenant", "a"), ("X-Tenant", "b")]] {
            assert_eq!(tenant(lines), None, "{lines:?}");
        }
    }

    #[test]
    fn a_certificate_names_it_by_its_first_name() {
        let tenant = |names: &[&str], uris: &[&str]| {
            let owned = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
            let mut head = head(&[]);
            let shown =
                CertificateIdentity { names: owned(names), uris: owned(uris), not_after: semel_core::id::Time(1) };
            head.extensions.insert(Arc::new(shown));
            sources(Source::ClientCertificate).who(&head).ok().and_then(|who| who.tenant)
        };
        assert_eq!(tenant(&["acme", "other"], &["semel://semel/client/third"]).as_deref(), Some("acme"));
        assert_eq!(tenant(&[], &["semel://semel/client/acme"]).as_deref(), Some("acme"));
        for uri in ["semel://semel/node/1", "semel://a/b/client/acme", "semel://semel/client/a/b", "x://a/client/acme"]
        {
            assert_eq!(tenant(&[], &[uri]), None, "{uri} is no name of a tenant");
        }
        assert_eq!(tenant(&[], &[]), None);
        assert!(sources(Source::ClientCertificate).who(&head(&[])).is_err(), "no certificate was shown");
    }

    #[test]
    fn a_claim_of_the_token_names_it() {
        let token = |payload: &str| format!("Bearer e30.{}.sig", URL_SAFE_NO_PAD.encode(payload));
        let sources = sources(Source::JwtClaim("org".to_owned()));
        let tenant = |line: &str| sources.who(&head(&[("Authorization", line)])).ok().and_then(|who| who.tenant);
        assert_eq!(tenant(&token(r#"{"org":"acme"}"#)).as_deref(), Some("acme"));
        for line in ["Basic x", "Bearer x", "Bearer a.b.c", &token("{}"), &token(r#"{"org":1}"#), &token("[]")] {
            assert_eq!(tenant(line), None, "{line}");
        }
    }
}
