//! Recognizes an HTML form that a browser has submitted.

use http::{HeaderMap, header};

use crate::protocol::{identity, rules};

pub(crate) fn is_form(request: &HeaderMap) -> bool {
    accepts(request, "text/html")
        && identity::media_type(request)
            .is_some_and(|kind| matches!(&*kind, "application/x-www-form-urlencoded" | "multipart/form-data"))
}

/// Whether a person will see the response, so that an error must be HTML.
pub(crate) fn wants_page(request: &HeaderMap) -> bool {
    is_form(request) && !rules::PAGE_UNLESS_ACCEPTED.iter().any(|word| accepts(request, word))
}

fn accepts(request: &HeaderMap, word: &str) -> bool {
    request.get_all(header::ACCEPT).iter().any(|line| String::from_utf8_lossy(line.as_bytes()).contains(word))
}
