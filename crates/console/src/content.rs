//! Shows stored arguments and results in a readable form.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use maud::{Html, html};
use semel_api::service::{
    answer::Outcome,
    request::{DECLINED, Headers},
};
use semel_core::{json::Json, limits};

use super::{html::fact, units};

pub(super) const HIDDEN: &str = "Hidden: requires the read_outcomes permission";
/// JSON up to this length stays on one line.
const LINE_BYTES_MAX: usize = 60;
/// Deeper JSON is not indented any further.
const INDENTS_MAX: usize = 6;

/// JSON with indentation, other text as it is, and anything else as base64.
pub(super) fn body(bytes: &[u8]) -> Html {
    let shown = &bytes[..bytes.len().min(limits::CONSOLE_CONTENT_BYTES_MAX)];
    html! {
        @if shown.len() < bytes.len() { div.hint { "The first " (units::size(shown.len() as u64)) ":" } }
        @if let Ok(json) = Json::parse(shown) {
            pre { (indented(&json, 0)) }
        } @else if std::str::from_utf8(bytes).is_err() {
            div.hint { "As base64:" } pre { (STANDARD.encode(shown)) }
        } @else if !bytes.is_empty() {
            pre { (String::from_utf8_lossy(shown)) }
        }
    }
}

/// Keeps the order of members and the exact digits of numbers, which `serde_json` would change.
fn indented(json: &Json, depth: usize) -> String {
    let (open, close, items): (_, _, Vec<_>) = match json {
        Json::Array(items) => ('[', ']', items.iter().map(|item| indented(item, depth + 1)).collect()),
        Json::Object(members) => {
            let member = |(name, value): &(String, Json)| {
                format!("{}: {}", Json::from(name.as_str()).to_text(), indented(value, depth + 1))
            };
            ('{', '}', members.iter().map(member).collect())
        }
        scalar => return scalar.to_text(),
    };
    let (line, margin) = (items.join(", "), "  ".repeat(depth));
    if line.len() <= LINE_BYTES_MAX || depth >= INDENTS_MAX {
        return format!("{open}{line}{close}");
    }
    format!("{open}\n{margin}  {}\n{margin}{close}", items.join(&format!(",\n{margin}  ")))
}

/// A kept request. That of a route has its body in base64.
pub(super) fn arguments(kept: &[u8], is_durable: bool) -> Html {
    let route = Json::parse(kept).ok().filter(|_| !is_durable).and_then(|json| {
        let text = |name| json.member(name).and_then(Json::as_str);
        let (sent, headers) = (STANDARD.decode(text("body")?).ok()?, json.member("headers")?);
        let kind = headers.member("content-type").and_then(Json::as_str).unwrap_or_default();
        Some(html! {
            code.prose { (text("method")?) " " (text("url")?) }
            @if kind.starts_with("application/x-www-form-urlencoded") {
                dl.card { @for (name, value) in form_urlencoded::parse(&sent) { (fact(&name, &*value)) } }
            } @else {
                (body(&sent))
            }
            details { summary { "Headers" } pre { (indented(headers, 0)) } }
        })
    });
    route.unwrap_or_else(|| body(kept))
}

pub(super) fn is_refusal(headers: &Headers) -> bool {
    headers.as_map().contains_key(DECLINED)
}

/// An outcome's body, if it was stored.
pub(super) fn result(outcome: &Outcome) -> Html {
    match outcome.body.as_ref().filter(|_| !outcome.headers.as_map().contains_key("semel-not-stored")) {
        Some(stored) => body(&stored.0),
        None => html! { div.hint { "The result was not stored." } },
    }
}

/// The structure of a JSON result without its values, so that nobody copies another customer's.
pub(super) fn shape(json: &Json) -> String {
    match json {
        Json::Null => "null".to_owned(),
        Json::Bool(_) => "true or false".to_owned(),
        Json::Number(_) => "NUMBER".to_owned(),
        Json::String(_) => "\"TEXT\"".to_owned(),
        Json::Array(items) => format!("[{}]", items.first().map(shape).unwrap_or_default()),
        Json::Object(members) => {
            let member =
                |(name, value): &(String, Json)| format!("{}: {}", Json::from(name.as_str()).to_text(), shape(value));
            format!("{{{}}}", members.iter().map(member).collect::<Vec<_>>().join(", "))
        }
    }
}
