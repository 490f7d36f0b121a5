//! The settings that have no default, because only the user knows them and a wrong guess repeats or leaks a response.

use std::path::Path;

use super::Config;
use crate::protocol::{
    grpc,
    route::{KeyRule, Route},
    rules,
    verdict::Question,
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

const RELEASE: &str = "Which statuses always come before any effect? They free the key, so a retry runs the request.\n\
                       Leave out each that a handler may pass on from a provider after it has acted. Otherwise a 403 is \
                       replayed,\nand a 401 or 429 holds its key like a 500.";
const RELEASE_LINES: &str = "
    release = [401]            # only your login sends 401
    release = [401, 403, 429]  # or also: only your permission check sends 403, and only your rate limiter 429
    release = []               # or none, as when a handler may pass on a provider's 401. Then also set an auth_url,
                               # which checks the login first, or in_flight_statuses = [401]";
const RELEASE_FLAGS: &str = "
    --release 401          (only your login sends 401)
    --release 401,403,429  (or also: only your permission check sends 403, and only your rate limiter 429)
    or release = [] in a configuration file, if a handler may pass on a provider's 401";
/// After `auth_url` has let a request pass, a 401 is not the login's.
const RELEASE_LINES_WITH_AUTH_URL: &str = "
    release = []          # none
    release = [403, 429]  # or: only your permission check sends 403, and only your rate limiter 429";

const WEBHOOK_LINES: &str = "
    release = [400, 404]  # if a wrong signature gets 400, and an unknown path 404";

/// Where help texts wrap.
const WIDTH: usize = 116;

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
        questions.push(format!("{CALLERS}{}{}", in_route(route), answers(CALLERS_LINES, CALLERS_FLAGS)));
    }
    let has_auth_url = config.auth_url.is_some();
    let asked = |question| {
        let open = routes().filter(move |(route, rules)| Question::of(route, rules, has_auth_url) == Some(question));
        open.map(|(route, _)| route)
    };
    if server.has_release {
        // A route with the default route's list needs no answer of its own.
        let default = asked(Question::Login).find(|route| route.pattern.is_none());
        let inherits = |route: &Route| route.pattern.is_some() && default.is_some_and(|it| it.release == route.release);
        let open = asked(Question::Login).filter(|route| !inherits(route));
        questions.extend(open.map(|route| login_question(route, file.is_some())));
    } else {
        let lines = if has_auth_url { RELEASE_LINES_WITH_AUTH_URL } else { answers(RELEASE_LINES, RELEASE_FLAGS) };
        questions.push(format!("{RELEASE}{lines}"));
    }
    for route in asked(Question::Webhook) {
        questions.push(wrapped(&format!("{}{}", rules::QUESTION_WEBHOOK, in_route(route))) + WEBHOOK_LINES);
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

fn in_route(route: &Route) -> String {
    route.pattern.as_ref().map(|pattern| format!(" Answer this in the route \"{pattern}\".")).unwrap_or_default()
}

/// Shows the route's present `release` with 401 in it.
fn login_question(route: &Route, has_file: bool) -> String {
    let mut statuses = vec![rules::STATUS_UNAUTHENTICATED.to_string()];
    statuses.extend(route.release.iter().map(|status| match grpc::NAMES.get(usize::from(*status)) {
        Some(name) if has_file => format!("{name:?}"),
        _ => status.to_string(),
    }));
    let yes = "yes: a 401 frees the key, so the retry after a new login runs";
    let no = "no: a 401 holds the key until a person settles it";
    let hold = "in_flight_statuses = [401]";
    let lines = if has_file {
        let release = format!("release = [{}]", statuses.join(", "));
        let width = release.len().max(hold.len());
        format!("{release:width$}  # {yes}\n    {hold:width$}  # {no}")
    } else {
        format!("--release {}  ({yes})\n    or {hold} in a configuration file  ({no})", statuses.join(","))
    };
    let question = format!("{} In gRPC, 401 stands for UNAUTHENTICATED.{}", rules::QUESTION_LOGIN, in_route(route));
    format!("{}\n    {lines}", wrapped(&question))
}

fn wrapped(text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < WIDTH => *line += &format!(" {word}"),
            _ => lines.push(word.to_owned()),
        }
    }
    lines.join("\n")
}
