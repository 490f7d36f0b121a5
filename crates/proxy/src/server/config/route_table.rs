//! `[[proxy.route]]`, and the settings that routes inherit from `[proxy]`.

use std::time::Duration;

use http::HeaderName;
use semel_client::resolver::Secret;
use semel_runtime::duration::Unit;
use serde::Deserialize;
use toml::{Spanned, Value};

use super::{
    callers::Verifiers,
    value::{Setting, Wrong, given, one_of, parsed, seconds, statuses, wrong},
};
use crate::protocol::{
    key_source::KeySource,
    options::{self, Invalid, Options},
    recovery::Recovery,
    route::{KeyRule, Pattern, Route},
    route_rules::{ErrorFormat, Rules, Traffic, Upgrade},
    rules::HEADER_RENAMED_KEYS,
    server_settings::{ResolverEndpoint, ServerSettings},
    who::{PrincipalSource, Source, Sources},
};

/// Declares a table that also has the inheritable settings. `#[serde(flatten)]` would lose their places in the file and
/// the check for unknown keys.
macro_rules! with_inheritable {
    (struct $Name:ident { $($fields:tt)* }) => {
        with_inheritable!($Name { $($fields)* } body_bytes_max: u64, wait_ms_max: u64, wait_s: u64, upstream_timeout_s: u64,
            errors: String, on_failure: String, resend_for: Value, resend_for_s: u64, service: String,
            keep_request: bool, keep_headers: Vec<String>, resolver_url: String, resolver_secret: String,
            tenant: Value, principal: Value, hash_principal: bool, upgrade: String,
            credential_headers: Vec<String>, ignore_cookies: Vec<String>, keep_anonymous: bool,
            upstream_key_header: String, release: Vec<Value>, in_flight_statuses: Vec<Value>);
    };
    ($Name:ident { $($fields:tt)* } $($shared:ident: $Type:ty),*) => {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        pub(super) struct $Name { $($fields)* $($shared: Setting<$Type>,)* }

        impl $Name {
            pub(super) fn inheritable(&self) -> Inheritable<'_> {
                Inheritable { $($shared: &self.$shared,)* }
            }

            /// The offset of an inheritable setting in the file.
            fn inheritable_at(&self, key: &str) -> Option<usize> {
                let key = if key == "resend_for" && self.resend_for.is_none() { "resend_for_s" } else { key };
                $(if key == stringify!($shared) {
                    return self.$shared.as_ref().map(|value| value.span().start);
                })*
                None
            }
        }
    };
}
pub(super) use with_inheritable;

/// Settings that are valid in both `[proxy]` and a route.
pub(super) struct Inheritable<'a> {
    pub tenant: &'a Setting<Value>,
    pub principal: &'a Setting<Value>,
    pub hash_principal: &'a Setting<bool>,
    pub upgrade: &'a Setting<String>,
    pub credential_headers: &'a Setting<Vec<String>>,
    pub ignore_cookies: &'a Setting<Vec<String>>,
    pub keep_anonymous: &'a Setting<bool>,
    pub body_bytes_max: &'a Setting<u64>,
    pub wait_ms_max: &'a Setting<u64>,
    pub wait_s: &'a Setting<u64>,
    pub upstream_timeout_s: &'a Setting<u64>,
    pub errors: &'a Setting<String>,
    pub on_failure: &'a Setting<String>,
    pub resend_for: &'a Setting<Value>,
    pub resend_for_s: &'a Setting<u64>,
    pub service: &'a Setting<String>,
    pub keep_request: &'a Setting<bool>,
    pub keep_headers: &'a Setting<Vec<String>>,
    pub resolver_url: &'a Setting<String>,
    pub resolver_secret: &'a Setting<String>,
    pub upstream_key_header: &'a Setting<String>,
    pub release: &'a Setting<Vec<Value>>,
    pub in_flight_statuses: &'a Setting<Vec<Value>>,
}

impl Inheritable<'_> {
    pub(super) fn options(&self) -> Result<Options, Wrong> {
        let formats = [("problem", ErrorFormat::Problem), ("stripe", ErrorFormat::Stripe)];
        let stages = [("read", Upgrade::Read), ("done", Upgrade::Done)];
        Ok(Options {
            hash_principal: given(self.hash_principal),
            upgrade: one_of("upgrade", self.upgrade, &stages)?,
            credential_headers: given(self.credential_headers),
            ignore_cookies: given(self.ignore_cookies),
            body_bytes_max: given(self.body_bytes_max).map(|bytes| bytes.try_into().unwrap_or(usize::MAX)),
            wait_max: given(self.wait_ms_max).map(Duration::from_millis),
            wait: given(self.wait_s).map(Duration::from_secs),
            upstream_timeout: given(self.upstream_timeout_s).map(Duration::from_secs),
            release: statuses("release", self.release)?,
            in_flight_statuses: statuses("in_flight_statuses", self.in_flight_statuses)?,
            errors: one_of("errors", self.errors, &formats)?,
            ..Options::default()
        })
    }

    pub(super) fn upstream_key_header(&self) -> Result<Option<HeaderName>, Wrong> {
        parsed("upstream_key_header", self.upstream_key_header, |text| {
            let name = options::header_name(text)?;
            // Any other name could replace a header that has a meaning, or count as a credential in middleware.
            if !name.as_str().contains("idempoten") || HEADER_RENAMED_KEYS.contains(&name.as_str()) {
                return Err(
                    r#"must be a new name with "Idempotency" in it, like "Original-Idempotency-Key""#.to_owned()
                );
            }
            Ok(name)
        })
    }

    /// Overrides the recovery settings and the resolver. `top` is the `[proxy]` table.
    pub(super) fn apply_recovery(
        &self,
        top: &Inheritable<'_>,
        rules: &mut Rules,
        resolvers: &mut Vec<ResolverEndpoint>,
    ) -> Result<(), Wrong> {
        rules.recovery = self.recovery()?.or(&rules.recovery);

        let secret = if self.resolver_secret.is_some() { self.resolver_secret } else { top.resolver_secret };
        let secret =
            parsed("resolver_secret", secret, |text| Secret::parse(text).map_err(|why| format!("is invalid: {why}")))?;
        if let Some(endpoint) = parsed("resolver_url", self.resolver_url, |url| ResolverEndpoint::new(url, secret))? {
            rules.resolver = Some(resolvers.len());
            resolvers.push(endpoint);
        }
        Ok(())
    }

    fn recovery(&self) -> Result<Recovery, Wrong> {
        if let (Some(_), Some(twice)) = (self.resend_for, self.resend_for_s) {
            return Err(wrong(twice, "resend_for_s", "is the same setting as `resend_for`; remove one of them"));
        }
        let resend_for = parsed("resend_for", self.resend_for, |value| {
            duration(value.as_str().ok_or(r#"must be a duration with a unit, like "23h""#)?)
        })?;
        let keep_headers = parsed("keep_headers", self.keep_headers, |names| {
            options::headers("keep_headers", &Some(names.clone())).map_err(|(_, reason)| reason)
        })?;
        let unknown = |_| r#"must be "hold" or "retry" or "resend" or "receipt""#.to_owned();
        Ok(Recovery {
            on_failure: parsed("on_failure", self.on_failure, |name| name.parse().map_err(unknown))?,
            resend_for: resend_for.or(seconds("resend_for_s", self.resend_for_s, u32::MAX.into())?),
            service: given(self.service),
            keep_request: given(self.keep_request),
            keep_anonymous: given(self.keep_anonymous),
            keep_headers: keep_headers.flatten(),
        })
    }
}

macro_rules! route_table {
    ($($name:ident: $Type:ty,)*) => {
        with_inheritable! { struct RouteTable { pub r#match: Spanned<String>, $($name: Setting<$Type>,)* } }

        impl RouteTable {
            /// Points at the invalid setting, or at the route if that is missing or inherited.
            fn place(&self, (key, reason): Invalid) -> Wrong {
                $(if let Some(value) = self.$name.as_ref().filter(|_| key == stringify!($name)) {
                    return wrong(value, key, reason);
                })*
                Wrong { at: self.inheritable_at(key).or(Some(self.r#match.span().start)), key, reason }
            }
        }
    };
}

route_table! {
    preset: String,
    operation: String,
    formerly: Vec<String>,
    key: String,
    key_headers: Vec<String>,
    key_from: Value,
    key_argument: String,
    input_required: String,
    subscriber_headers: Vec<String>,
    duplicate_window: Value,
    fingerprint: String,
    fingerprint_headers: Vec<String>,
    fingerprint_without: Vec<String>,
    record_statuses: Vec<Value>,
    lease_s: u64,
    replay_s: u64,
    evidence_s: u64,
    record_headers: Vec<String>,
    expired_status: u64,
    auth: bool,
}

impl RouteTable {
    /// The route, starting from the defaults.
    pub(super) fn check(
        &self,
        top: &Inheritable<'_>,
        (mut route, mut rules): (Route, Rules),
        who: &Sources,
        verifiers: &Verifiers,
        server: &mut ServerSettings,
    ) -> Result<(Route, Rules), Wrong> {
        let pattern = Pattern::parse(self.r#match.get_ref()).map_err(|error| wrong(&self.r#match, "match", error))?;
        if let (Some(secret), None) = (&self.resolver_secret, &self.resolver_url) {
            return Err(wrong(secret, "resolver_secret", "needs a `resolver_url` in the same route"));
        }
        let (own, options) = (self.inheritable(), self.options()?);
        options.apply(&mut route, &mut rules).map_err(|invalid| self.place(invalid))?;
        // What an API's login and rate limiter send says nothing about a webhook's signature check.
        if rules.traffic == Traffic::Webhook && options.release.is_none() {
            route.release.clear();
        }
        self.apply_calls(&mut rules).map_err(|invalid| self.place(invalid))?;
        rules.upstream_key_header = own.upstream_key_header()?.or(rules.upstream_key_header);
        own.apply_recovery(top, &mut rules, &mut server.resolvers)?;
        // In release 0.1.0 such a route matched nothing, so keys were recorded that would now run again.
        if route.key == KeyRule::Ignore && pattern.has_borrowed_syntax() {
            let reason = "must write parameters as {id} or {*rest} in a route with key = \"ignore\"";
            return Err(wrong(&self.r#match, "match", reason));
        }
        route.pattern = Some(pattern);
        rules.tenant = parsed("tenant", own.tenant, |value| verifiers.tenant(value))?;
        rules.principal = parsed("principal", own.principal, |value| verifiers.principal(value))?;
        let principal = who.principal_of(server, &rules);
        rules.shared = matches!(principal, PrincipalSource::Shared);
        if let Some(auth) = self.auth.as_ref().filter(|auth| !auth.get_ref()) {
            let is_keyed = route.key != KeyRule::Ignore;
            // Only a webhook's handler checks its sender. A parameter could hide a path that the upstream protects.
            if (is_keyed && rules.traffic != Traffic::Webhook) || self.r#match.get_ref().contains(['{', '*']) {
                let reason = "= false needs key = \"ignore\" or a webhook's preset, and a `match` without parameters";
                return Err(wrong(auth, "auth", reason));
            }
            if is_keyed && who.request_sources(server, &rules).any(|source| matches!(source, Source::JwtClaim(_))) {
                let reason = "= false leaves tokens unverified, so this route can't take its principal or tenant from \
                              a `jwt_claim`; give it principal = \"none\", or tenant = { fixed = \"NAME\" }";
                return Err(wrong(auth, "auth", reason));
            }
            rules.public = Some(self.r#match.get_ref().split_whitespace().collect::<Vec<_>>().join(" "));
        }
        verifiers.check(&principal, &options, &rules).map_err(|invalid| self.place(invalid))?;
        Ok((route, rules))
    }

    /// The settings of the `json-rpc` and `graphql` presets.
    fn apply_calls(&self, rules: &mut Rules) -> Result<(), Invalid> {
        if let Some(word) = given(&self.input_required) {
            options::refuse_if(rules.traffic != Traffic::JsonRpc, "input_required", r#"needs preset = "json-rpc""#)?;
            let choice = options::choose(&word, &[("record", false), ("release", true)]);
            rules.releases_questions = choice.map_err(|reason| ("input_required", reason))?;
        }
        rules.key_argument = given(&self.key_argument).map(|name| name.trim().to_owned());
        let Some(name) = &rules.key_argument else { return Ok(()) };
        options::refuse_if(rules.traffic != Traffic::GraphQl, "key_argument", r#"needs preset = "graphql""#)?;
        let is_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        options::refuse_if(!is_name, "key_argument", r#"must be a name from the schema, like "clientMutationId""#)
    }

    fn options(&self) -> Result<Options, Wrong> {
        let key_rules = [("required", KeyRule::Required), ("optional", KeyRule::Optional), ("ignore", KeyRule::Ignore)];
        Ok(Options {
            preset: given(&self.preset),
            operation: given(&self.operation),
            formerly: given(&self.formerly),
            key_headers: given(&self.key_headers),
            subscriber_headers: given(&self.subscriber_headers),
            fingerprint_headers: given(&self.fingerprint_headers),
            fingerprint_without: given(&self.fingerprint_without),
            record_headers: given(&self.record_headers),
            record_statuses: statuses("record_statuses", &self.record_statuses)?,
            lease: given(&self.lease_s).map(Duration::from_secs),
            replay: given(&self.replay_s).map(Duration::from_secs),
            evidence: given(&self.evidence_s).map(Duration::from_secs),
            key: one_of("key", &self.key, &key_rules)?,
            key_from: parsed("key_from", &self.key_from, key_parts)?,
            duplicate_window: parsed("duplicate_window", &self.duplicate_window, window)?,
            fingerprint: one_of("fingerprint", &self.fingerprint, &[("request", true), ("none", false)])?,
            expired_status: given(&self.expired_status).map(|status| status.try_into().unwrap_or(u16::MAX)),
            ..self.inheritable().options()?
        })
    }
}

fn duration(text: &str) -> Result<Duration, String> {
    Unit::SECONDS.parse(text).map(Duration::from_secs).map_err(|why| format!("is invalid: {why}"))
}

fn window(value: &Value) -> Result<Duration, String> {
    match value {
        Value::String(text) => duration(text),
        Value::Integer(seconds @ 0..) => Ok(Duration::from_secs(seconds.unsigned_abs())),
        _ => Err(r#"must be whole seconds, or a duration like "2m""#.to_owned()),
    }
}

fn key_parts(value: &Value) -> Result<Vec<KeySource>, String> {
    let source = |value: &Value| {
        let (kind, name) = value.as_table().filter(|table| table.len() == 1)?.iter().next()?;
        KeySource::new(kind, name.as_str()?)
    };
    let forms = r#"{ json = "/id" }, { form = "NAME" }, { query = "NAME" } or { header = "NAME" }"#;
    let parts = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    parts.iter().map(source).collect::<Option<_>>().ok_or_else(|| format!("must be one of {forms}, or a list of them"))
}
