//! Names the requests that need a person, for a notification.
//!
//! The `cluster` token of the checks can't read records, so this uses the node's static tokens that can.

use std::{cmp::Reverse, env};

use semel_core::{json::Json, limits::PAGE_SIZE_MAX};

use super::Target;
use crate::cli::{
    operate::{node::single::SUPPORT_TOKEN, setup},
    settle::requests::Table,
    shared::{
        answer::records_of,
        args::{Connection, Members},
        call::Node,
        failure::Failure,
        show::{member, printable},
    },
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
    found.sort_by_key(|request| Reverse(member(request, "record.since")));
    let lines: String = found.iter().take(NAMED_MAX).map(|request| format!("\n  {}", line(request))).collect();
    if lines.is_empty() {
        lines
    } else {
        format!(
            "\n\nUp to {NAMED_MAX} of the requests. Search for the key or a label, with `semel find` or in the console:{lines}"
        )
    }
}

fn tokens(target: &Target) -> Vec<String> {
    match &target.settings.auth.token_file {
        Some(path) => setup::listing_tokens(path),
        None => env::var(SUPPORT_TOKEN).iter().filter_map(|list| Some(list.split(',').next()?.trim().into())).collect(),
    }
}

/// The views of the requests of one token's tenant that were held last, since those are the news.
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
    for records in held.rchunks(NAMED_MAX) {
        if table.views.len() < NAMED_MAX {
            table.add(&node, records.iter().rev(), false)?;
        }
    }
    Ok(table.views)
}

/// The request's labels, or its key if it has none, then its operation, and why it needs a person. What can be searched for
/// comes first, apart from the rest. An item is named as in `mail/7 in newsletter may`.
fn line(view: &Json) -> String {
    let tenant = Some(member(view, "record.record.tenant")).filter(|tenant| tenant != "default");
    let tenant = tenant.map(|tenant| format!("{tenant}: ")).unwrap_or_default();
    let outer = view.member("outer_title").and_then(Json::as_str).map(|outer| format!(" in {outer}"));
    let outer = outer.unwrap_or_default();
    let why = member(view, "summary");
    let (title, operation) = (member(view, "title"), member(view, "record.record.operation"));
    let name = match title.strip_prefix(&format!("{operation} ")) {
        Some(name) => format!("{name} ({operation}{outer})"),
        None => format!("{title}{outer}"),
    };
    let text = printable(&format!("{tenant}{name}: {why}"));
    let cut = text.char_indices().nth(LINE_CHARS_MAX).map(|(end, _)| format!("{}…", &text[..end]));
    cut.unwrap_or(text)
}
