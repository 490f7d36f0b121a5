//! Names the requests that need a person, for a notification.
//!
//! The `cluster` token of the checks can't read records, so this uses the node's static tokens that can.

use std::{cmp::Reverse, env};

use semel_core::{json::Json, limits::PAGE_SIZE_MAX};

use super::Target;
use crate::cli::{
    args::{Connection, Members},
    call::Node,
    failure::Failure,
    node::single::SUPPORT_TOKEN,
    records::records_of,
    requests::{self, Table},
    setup,
    show::{member, printable},
};

/// The most requests that a message names.
const NAMED_MAX: usize = 10;
/// The most tenants that are asked.
const TENANTS_MAX: usize = 8;
/// The most pages that are read for each.
const PAGES_MAX: usize = 4;
/// Chat services limit the length of a message.
const LINE_CHARS_MAX: usize = 160;

/// A paragraph with a line for each request, or nothing. A failure here must not hold up the message.
pub(super) fn paragraph(target: &Target) -> String {
    let mut found = Vec::new();
    for token in tokens(target).into_iter().take(TENANTS_MAX) {
        match newest(&Connection { token: Some(token), ..target.client.clone() }) {
            Ok(requests) => found.extend(requests),
            Err(failure) => eprintln!("semel: could not name the held requests: {}", printable(&failure.summary())),
        }
    }
    found.sort_by_key(|request| Reverse(member(request, "since")));
    let lines: String = found.iter().take(NAMED_MAX).map(|request| format!("\n  {}", line(request))).collect();
    if lines.is_empty() { lines } else { format!("\n\nUp to {NAMED_MAX} of the requests, for `semel find`:{lines}") }
}

fn tokens(target: &Target) -> Vec<String> {
    match &target.settings.auth.token_file {
        Some(path) => setup::listing_tokens(path),
        None => env::var(SUPPORT_TOKEN).iter().filter_map(|list| Some(list.split(',').next()?.trim().into())).collect(),
    }
}

/// The requests of one token's tenant that were held last, since those are the news.
fn newest(connection: &Connection) -> Result<Vec<Json>, Failure> {
    let (node, mut held, mut cursor) = (Node::of(connection)?, Vec::new(), None);
    for _ in 0..PAGES_MAX {
        let mut query = Members::default();
        query.value("needs_person", Json::Bool(true));
        query.number("page_size", PAGE_SIZE_MAX);
        query.opt_text("cursor", cursor.as_deref());
        let page = node.post("/v1/list", &query.json(), 0)?.json;
        held.extend_from_slice(records_of(&page));
        cursor = page.member("cursor").and_then(Json::as_str).map(str::to_owned);
        if cursor.is_none() {
            break;
        }
    }
    let mut table = Table::default();
    held.iter().rev().filter_map(|record| table.request_of(&node, record).transpose()).take(NAMED_MAX).collect()
}

/// The operation, the labels, and why a step has asked for a person. The key is sent only if there is no label.
fn line(request: &Json) -> String {
    let labels = requests::labels(request);
    let name = if labels.is_empty() { member(request, "record.key") } else { labels.join(" ") };
    let tenant = Some(member(request, "record.tenant")).filter(|tenant| tenant != "default");
    let reason = requests::steps_of(request).iter().find_map(requests::question).map(|reason| format!("({reason})"));
    let parts =
        [tenant.map(|tenant| format!("{tenant}:")), Some(member(request, "record.operation")), Some(name), reason];
    printable(&parts.into_iter().flatten().collect::<Vec<_>>().join(" ")).chars().take(LINE_CHARS_MAX).collect()
}
