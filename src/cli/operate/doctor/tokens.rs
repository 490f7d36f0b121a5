//! The check for tokens of `semel token create` that expire soon.

use semel_core::{id::Time, json::Json};
use semel_storage::backup::manifest::parse_time;

use super::{
    finding::{
        Finding,
        Status::{Unknown, Warning},
        or_ok, span,
    },
    membership::PASS_TOKEN,
    survey::{Probe, Survey, call_timeout, client, items},
};
use crate::cli::shared::{
    args::{Connection, Members, url},
    call::Node,
    failure::Failure,
    given,
    show::member,
};

const PAGE_SIZE: u32 = 1000;
const PAGES_MAX: usize = 1000;
/// Further expiring tokens are only counted.
const NAMED_MAX: usize = 10;
const RENEW: &str =
    "Create a replacement with `semel token create`, deploy it, then run `semel token revoke ID --reason TEXT`.";

pub(super) fn check(survey: &Survey, endpoint: Option<&str>, now: Time, warning_s: u32) -> Vec<Finding> {
    let Some(node) = survey.nodes.iter().find(|node| node.ready.is_ok()) else {
        return vec![Finding::blocked("no node is ready")];
    };
    let mut tokens = match expiring(survey, node, endpoint, now.plus_ms(u64::from(warning_s) * 1000)) {
        Ok(tokens) => tokens,
        Err(failure) => {
            let advice = match failure {
                Failure::Refused { .. } => PASS_TOKEN,
                Failure::Usage(_) => "Pass the client port's CA with --ca, or its URL with --endpoint.",
                _ => "Pass a client port's URL with --endpoint.",
            };
            return vec![Finding::new(
                Unknown,
                format!("not checked: {}", given::summary(&failure, &survey.connection)),
                advice,
            )];
        }
    };
    tokens.sort();
    let named = tokens
        .iter()
        .take(NAMED_MAX)
        .map(|(at, name)| format!("{name} expires in {}", span(at.since_ms(now) as f64 / 1000.0)));
    let rest = (tokens.len() > NAMED_MAX)
        .then(|| format!("{} more expire soon; see `semel token list`", tokens.len() - NAMED_MAX));
    let found = named.chain(rest).map(|summary| Finding::new(Warning, summary, RENEW));
    or_ok(found.collect(), &format!("none expires within {}", span(warning_s.into())))
}

/// The expiry time and description of each active token that expires before `horizon`.
fn expiring(
    survey: &Survey,
    node: &Probe,
    endpoint: Option<&str>,
    horizon: Time,
) -> Result<Vec<(Time, String)>, Failure> {
    let connection = &survey.connection;
    // This read needs the `cluster` permission. Without it, the list would silently cover one tenant only.
    client(&node.endpoint, connection)?.post("/v1/admin/keys/status", &Members::default().json(), 0)?;
    let advertised = survey.members.iter().filter_map(|one| {
        let (node, address) =
            (survey.node(&member(one, "id")).filter(|node| node.ready.is_ok())?, member(one, "client"));
        Some(
            node.field("client_tls")
                .parse()
                .map_or_else(|_| connection.at(&address).endpoint, |tls| url(&address, tls)),
        )
    });
    let endpoint = endpoint.map_or_else(|| advertised.collect::<Vec<_>>().join(","), str::to_owned);
    // This one retries, to get past a listed node that is cut off or empty.
    let api = Node::of(&Connection { endpoint, ..connection.clone() })?.within(call_timeout(connection));
    let (mut found, mut cursor) = (Vec::new(), None);
    for _ in 0..PAGES_MAX {
        let mut request = Members::default();
        request.number("page_size", PAGE_SIZE);
        request.opt_text("cursor", cursor.as_deref());
        let page = api.post("/v1/token/list", &request.json(), 0)?.json;
        for token in items(&page, "tokens").iter().filter(|token| member(token, "state") == "active") {
            if let Some(at) = parse_time(&member(token, "expires_at")).filter(|at| *at < horizon) {
                let owner = token.member("tenant").and_then(Json::as_str).unwrap_or("the cluster");
                found.push((at, format!("token {} of {owner}", member(token, "token_id"))));
            }
        }
        cursor = Some(member(&page, "cursor")).filter(|cursor| !cursor.is_empty());
        if cursor.is_none() {
            return Ok(found);
        }
    }
    Err(anyhow::anyhow!("the list has more than {PAGES_MAX} pages").into())
}
