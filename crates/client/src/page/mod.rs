//! An error as an HTML page, for a person who has submitted a form. The proxy and the tower layer use it too.

mod rules;

use http::{HeaderMap, header};
use semel_core::refusal::{Code, Effect};

/// The page's `Content-Type`.
pub const CONTENT_TYPE: &str = rules::PAGE_TYPE;

/// Whether a browser has submitted an HTML form.
pub fn is_browser_form(request: &HeaderMap) -> bool {
    let mut lines = request.get_all(header::CONTENT_TYPE).iter();
    let line = lines.next().filter(|_| lines.next().is_none()).and_then(|line| line.to_str().ok());
    let media_type = line.and_then(|line| line.split(';').next()).unwrap_or_default().trim();
    ["application/x-www-form-urlencoded", "multipart/form-data"].iter().any(|it| media_type.eq_ignore_ascii_case(it))
        && accepts(request, "text/html")
}

/// Whether a person will see the response, so that an error must be HTML.
pub fn is_wanted(request: &HeaderMap) -> bool {
    is_browser_form(request) && !rules::PAGE_UNLESS_ACCEPTED.iter().any(|word| accepts(request, word))
}

/// The page for an error. `detail` may be any text.
pub fn html(code: &str, detail: &str, is_retryable: bool, effect: &str) -> String {
    let advice = if is_retryable {
        rules::PAGE_RETRY
    } else if code == "declined" {
        rules::PAGE_DECLINED
    } else if effect != Effect::None.as_str() || code == Code::KeyReused.as_str() {
        rules::PAGE_SENT
    } else {
        rules::PAGE_REFUSED
    };
    let text = format!("{code}: {detail}").replace('&', "&amp;").replace('<', "&lt;");
    rules::PAGE_HTML.replace("{advice}", advice).replace("{detail}", &text)
}

fn accepts(request: &HeaderMap, word: &str) -> bool {
    request.get_all(header::ACCEPT).iter().any(|line| String::from_utf8_lossy(line.as_bytes()).contains(word))
}
