//! What the proxy says about its configuration at start-up.

use std::{collections::BTreeSet, time::Duration};

use semel_client::OnFailure;
use semel_core::limits;

use super::Config;
use crate::protocol::{
    route::Route,
    route_rules::{Rules, Traffic},
    who::{HashedSource, PrincipalSource, Source},
    words::Words,
};

const METHODS: [&str; 8] = ["POST", "PATCH", "PUT", "DELETE", "GET", "HEAD", "OPTIONS", "QUERY"];
/// These parts of a header's name suggest a secret rather than a user id.
const SECRETS: [&str; 9] =
    ["authorization", "cookie", "credential", "jwt", "key", "password", "secret", "session", "token"];

/// Who can get a recorded response.
pub(super) fn isolation(config: &Config) -> String {
    let describe = |rules| match config.who.principal_of(&config.routes.server, rules) {
        PrincipalSource::Plain(Source::Fixed(_)) | PrincipalSource::Hashed(HashedSource::Of(Source::Fixed(_))) => {
            "shared (fixed principal): any caller with the key gets its response".to_owned()
        }
        PrincipalSource::Plain(source) => format!("by principal, from {source}"),
        PrincipalSource::Hashed(source) => format!("by principal, from a hash of {source}"),
        PrincipalSource::Shared => {
            "shared (principal = \"shared\"): any caller with the key gets its response".to_owned()
        }
        PrincipalSource::None => "by credentials (no principal is set): a retry must send the same ones".to_owned(),
    };
    let mut text = config.routes.iter().last().map(|(_, default)| describe(default)).unwrap_or_default();
    for (route, rules) in config.routes.iter() {
        if let (Some(pattern), Some(_)) = (&route.pattern, &rules.principal) {
            text += &format!("; {pattern}: {}", describe(rules));
        }
    }
    text
}

/// Settings that are valid but probably not what was meant.
pub(crate) fn warnings(config: &Config) -> Vec<String> {
    let of_routes: BTreeSet<_> =
        config.routes.iter().flat_map(|(route, rules)| route_warnings(config, route, rules)).collect();
    let mut warnings = Vec::from_iter(of_routes);
    let patterns: Vec<_> = config.routes.iter().filter_map(|(route, _)| route.pattern.as_ref()).collect();
    for (index, pattern) in patterns.iter().enumerate() {
        if !METHODS.contains(&pattern.method().as_str()) {
            warnings.push(format!("the route \"{pattern}\" has an unusual method; check its spelling"));
        }
        let sample = pattern.to_string().replace("{*}", "{}/{}");
        let sample = sample.split_once(' ').map_or("", |(_, path)| path);
        if let Some(earlier) = patterns[..index].iter().find(|earlier| earlier.matches(pattern.method(), sample)) {
            warnings.push(format!("the route \"{pattern}\" is hidden by the earlier \"{earlier}\"; move it up"));
        }
    }
    if !config.routes.server.has_own_store
        && config.routes.iter().any(|(_, rules)| rules.resolver.is_some() && rules.recovery.service.is_none())
    {
        warnings.push(
            "`resolver_url` has no `service`, so some keys are settled only when their client retries; \
             give each application its own name, like service = \"checkout\""
                .to_owned(),
        );
    }
    let settling = config.routes.iter().filter(|(_, rules)| {
        rules.resolver.is_some() || matches!(rules.recovery.on_failure, Some(OnFailure::Retry | OnFailure::Resend))
    });
    if let Some(longest) = settling.map(|(route, _)| route.upstream_timeout).max()
        && longest > Duration::from_millis(limits::EFFECT_MS_MAX_DEFAULT.into())
    {
        warnings.push(format!(
            "a route that retries or has a resolver allows requests of {} s; set the policy's effect_ms_max at least that high",
            longest.as_secs()
        ));
    }
    warnings
}

fn route_warnings(config: &Config, route: &Route, rules: &Rules) -> Vec<String> {
    let server = &config.routes.server;
    let principal = match config.who.principal_of(server, rules) {
        PrincipalSource::Plain(source) => Some(source),
        _ => None,
    };
    let mut warnings = Vec::new();
    for (key, source) in [("tenant", config.who.tenant_of(server, rules)), ("principal", principal.as_ref())] {
        if let Some(Source::Header(name)) = source
            && Words::of(name).is_credential()
            && (SECRETS.iter().any(|word| name.as_str().contains(word)) || name.as_str().ends_with("auth"))
        {
            warnings.push(format!(
                "`{key}` stores the credential header {name} in clear text; use principal = {{ header = \"{name}\", secret = true }}"
            ));
        }
    }
    warnings.extend(rules.recovery.short_window_warning(route.lease));
    let Some(pattern) = route.pattern.as_ref().filter(|_| rules.traffic == Traffic::Webhook) else { return warnings };
    if rules.recovery.on_failure.is_none() && rules.resolver.is_none() {
        warnings.push(format!(
            "nothing settles a failed delivery to \"{pattern}\": after a 5xx, redeliveries get 409 until an operator acts; \
             set `on_failure` in the route or the policy, or a `resolver_url`"
        ));
    }
    warnings
}
