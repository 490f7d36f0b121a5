//! The settings that have no default, because only the user knows them and a wrong guess repeats or leaks a response.

use std::path::Path;

use super::Config;
use crate::protocol::{
    route::KeyRule,
    who::{HashedSource, PrincipalSource, Source},
};

const CALLERS: &str = "How are callers told apart? Otherwise one could get another's response. By credential headers, a \
                       retry with a renewed token\ngets 422 and not its response. If tokens expire, set a `principal` \
                       in a configuration file.";
const CALLERS_LINES: &str = r#"
    credential_headers = ["Authorization"]  # every header that identifies a caller, such as Cookie
    principal = { header = "X-User" }       # or the user's id, which your gateway sets
    principal = { jwt_claim = "sub" }       # or the user's id in a token, which an auth_url verifies
    principal = "shared"                    # or all callers may get the same responses"#;
const CALLERS_FLAGS: &str = "
    --credential-headers Authorization  (every header that identifies a caller, such as Cookie)
    --shared                            (or all callers may get the same responses)";

const RELEASE: &str = "Which statuses besides 401 always come before any effect? They free the key, so a retry runs the request.\n\
                       If you have a rate limiter and a handler also passes on a provider's 429, put the limiter in front \
                       of the proxy,\nor let that handler answer 502.";
const RELEASE_LINES: &str = "
    release = [403, 429]  # only a login and a rate limiter send these, and no handler passes on a provider's
    release = []          # or no other: a 403 is replayed, and a 429 holds its key like a 500";
const RELEASE_FLAGS: &str = "
    --release 403,429  (only a login and a rate limiter send these, and no handler passes on a provider's)
    --release none     (or no other: a 403 is replayed, and a 429 holds its key like a 500)";

const GATEWAY_LINES: &str = r#"
    trusted_proxies = ["10.0.0.7"]  # the addresses or CIDR ranges of your gateway alone"#;

/// One message with all that is missing: as lines for the file if there is one, and otherwise as flags.
pub(super) fn missing(config: &Config, file: Option<&Path>) -> Option<String> {
    let (who, server) = (&config.who, &config.routes.server);
    let routes = || config.routes.iter().filter(|(route, _)| route.key != KeyRule::Ignore);
    let answers = |lines, flags| if file.is_some() { lines } else { flags };
    let mut questions = Vec::new();
    let unstated = routes().filter(|(_, rules)| {
        matches!(who.principal_of(server, rules), PrincipalSource::None) && !rules.states_callers()
    });
    // The default route comes last, and the others inherit from it.
    if let Some((route, _)) = unstated.last() {
        let place = route.pattern.as_ref().map(|pattern| format!(" Answer this in the route \"{pattern}\"."));
        questions.push(format!("{CALLERS}{}{}", place.unwrap_or_default(), answers(CALLERS_LINES, CALLERS_FLAGS)));
    }
    if !server.has_release {
        questions.push(format!("{RELEASE}{}", answers(RELEASE_LINES, RELEASE_FLAGS)));
    }
    if !server.has_trusted_proxies
        && let Some((name, rules)) =
            routes().find_map(|(_, rules)| Some((who.gateway_headers(server, rules).next()?, rules)))
    {
        let mut question =
            format!("Who may send the {name} header? Anybody else could pose as any user.{GATEWAY_LINES}");
        // Only a hashed principal is stored under the same name as a secret.
        if matches!(who.principal_of(server, rules), PrincipalSource::Hashed(HashedSource::Of(Source::Header(own))) if own == name)
        {
            question += &format!(
                "\n    principal = {{ header = \"{name}\", secret = true }}  # or, in place of that principal: it is a token or API key, and no user's id"
            );
        }
        questions.push(question);
    }
    let add =
        file.map_or_else(|| "one flag".to_owned(), |file| format!("one line under [proxy] in {}", file.display()));
    (!questions.is_empty()).then(|| {
        format!("the proxy can't guess these settings. For each question, add {add}.\n\n{}", questions.join("\n\n"))
    })
}
