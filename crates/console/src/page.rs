//! The layout of every page.

use axum::body::Body;
use http::{HeaderValue, Response, StatusCode, header};
use maud::{DOCTYPE, Html, html};
use semel_api::auth::Method;
use semel_core::refusal::{Code, Refusal};

use super::{
    form::Form,
    html::{hidden, without_controls},
    session::Session,
    units,
};

/// The navigation: path, name and required permission.
const PAGES: [(&str, &str, Method); 9] = [
    ("/console/overview", "Overview", Method::List),
    ("/console/queue", "Queue", Method::List),
    ("/console/settle", "Settle", Method::Resolve),
    ("/console/records", "Requests", Method::List),
    ("/console/key", "Cancel", Method::History),
    ("/console/events", "Events", Method::Audit),
    ("/console/live", "Live", Method::ConsoleLive),
    ("/console/nodes", "Nodes", Method::ConsoleNodes),
    ("/console/tenants", "Tenants", Method::GetPolicy),
];

/// A page being built.
pub(super) struct Page {
    title: &'static str,
    nav: Html,
    main: Vec<Html>,
    refresh_s: Option<u32>,
}

impl Page {
    /// A page for a signed-in user. Its navigation stays within the tenant that `form` names.
    pub(crate) fn new(session: &Session, path: &str, form: &Form) -> Self {
        // That page has its own search field.
        let has_search = path != "/console/records";
        let nav = html! {
            nav aria-label="Pages" {
                ul {
                    @for (to, name, method) in PAGES {
                        @if session.caller.permit(method).is_ok() {
                            @let current = (to == path).then_some("page");
                            li { a href=(form.link(to, &["tenant"], &[])) aria-current=[current] { (name) } }
                        }
                    }
                }
                @if has_search && session.caller.permit(Method::List).is_ok() {
                    form action="/console/records" role="search" {
                        @if let Some(tenant) = form.given("tenant") { (hidden("tenant", tenant)) }
                        (hidden("open", "1"))
                        input type="search" name="q" placeholder="Order number or key" aria-label="Find a label or key";
                        button.quiet { "Find" }
                    }
                }
                form method="post" action="/console/sign-out" {
                    (hidden("csrf", &session.csrf))
                    span.who { (session.people.name(session.caller.actor(None))) }
                    button.quiet { "Sign out" }
                }
            }
        };
        Self { nav, ..Self::outside() }
    }

    /// A page without navigation, for users who are not signed in.
    pub(crate) fn outside() -> Self {
        Self { title: "Console", nav: html! {}, main: Vec::new(), refresh_s: None }
    }

    pub(crate) fn title(&mut self, text: &'static str) {
        self.title = text;
    }

    /// Sets the title and adds it as the heading.
    pub(crate) fn heading(&mut self, text: &'static str) {
        self.title = text;
        self.push(html! { h1 { (text) } });
    }

    /// Makes the script reload the page periodically, until the user starts to fill something in.
    pub(crate) fn refresh(&mut self, every_s: u32) {
        self.refresh_s = Some(every_s);
    }

    /// Adds content.
    pub(crate) fn push(&mut self, content: Html) {
        self.main.push(content);
    }

    /// Adds an error message.
    pub(crate) fn refusal(&mut self, refusal: &Refusal) {
        // The title of this code blames the credential, but the host name or the origin may be the cause.
        let title = if refusal.code == Code::Forbidden { "Not allowed" } else { refusal.code.title() };
        self.alert(title, refusal);
    }

    /// Adds the reason why a form is shown again, and returns the status of the page.
    pub(crate) fn rejection(&mut self, refusal: &Refusal) -> StatusCode {
        self.alert("Nothing was recorded", refusal);
        status(refusal)
    }

    fn alert(&mut self, title: &str, refusal: &Refusal) {
        self.push(html! {
            div.card.refused role="alert" { strong { (title) } (error(refusal)) }
        });
    }

    /// Renders the page.
    pub(crate) fn response(self, status: StatusCode) -> Response<Body> {
        let page = html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    meta name="color-scheme" content="light dark";
                    title { (self.title) " · Semel" }
                    link rel="stylesheet" href="/console/style.css";
                    script src="/console/script.js" defer {}
                }
                body {
                    a.skip href="#main" { "Skip to content" }
                    header { a.name href="/console" { "Semel" } (self.nav) }
                    main id="main" tabindex="-1" data-reload-s=[self.refresh_s] { @for content in &self.main { (content) } }
                }
            }
        };
        let mut response = Response::new(Body::from(without_controls(&page.into_string())));
        *response.status_mut() = status;
        let kind = HeaderValue::from_static("text/html; charset=utf-8");
        response.headers_mut().insert(header::CONTENT_TYPE, kind);
        response
    }
}

/// The status of a page that shows this error.
pub(super) fn status(refusal: &Refusal) -> StatusCode {
    StatusCode::from_u16(refusal.code.http()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

/// What went wrong and what to do, with a link to the error code's page.
pub(super) fn error(refusal: &Refusal) -> Html {
    let text = match (refusal.code, refusal.retry_after_ms) {
        (Code::OwnerMayAct, Some(ms)) => format!(
            "The original request may still take effect. Wait {}, then check again whether it happened.",
            units::duration(ms.div_ceil(1000).saturating_mul(1000))
        ),
        (Code::ResultUnknown, _) => "The change may or may not have been applied. Open the record to check.".to_owned(),
        _ => refusal.detail.to_string(),
    };
    let name = semel_core::problems::name(refusal.code);
    html! { div.prose { (text) " (" a href={ "/problems/" (name) } { (refusal.code.as_str()) } ")" } }
}
