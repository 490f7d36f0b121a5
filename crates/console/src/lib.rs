//! The web console on the admin port: server-rendered pages for finding and resolving records and watching a cluster.
//!
//! It calls the service ([`Calls`]) as the signed-in user, so it allows nothing that the token does not allow through
//! the API. Every page works without JavaScript, but only the script reloads a page or keeps a chosen file.
//!
//! - Requests: `guard` (host and origin checks), `session`, `form`.
//! - Rendering: `page` (layout), `html` (shared markup), `typed` (refilled fields), `units`.
//! - Lists: `search`, `requests` (groups steps with their request) and `list`.
//! - A request's page: `record`, with `steps`, `content`, `history` and `actions` (its forms). What they
//!   say of a request comes from [`semel_api::service::describe`].
//! - Decisions: `resolve`, `bulk` and `pending` (two-person approval).
//! - Many held records: `queue` (count and export), `upload` (questions about a file, and its dry run) and `plans`.
//! - Other pages: `overview` with `traffic`, `events`, `live`, `nodes`, `tenants`.
//!
//! Internal to Semel: depend on the `semel` crate instead.
#![warn(unreachable_pub)]

mod actions;
mod bulk;
mod cancel;
mod content;
mod events;
mod form;
mod guard;
mod history;
mod html;
mod list;
mod live;
mod nodes;
mod overview;
mod page;
mod pending;
mod plans;
mod queue;
mod record;
mod requests;
mod resolve;
mod search;
mod session;
mod steps;
mod tenants;
#[cfg(test)]
mod tests;
mod traffic;
mod typed;
mod units;
mod upload;

use std::sync::Arc;

use axum::{
    Router,
    body::Body,
    extract::{Request, State},
    routing::{get, post},
};
use form::Form;
use guard::Guard;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use list::View;
use page::Page;
use pending::Pending;
use semel_api::{
    auth::{Authenticator, Caller, Method, Scope, caller::OPEN_TENANT},
    http::admin::Observed,
    service::{Calls, Seen},
};
use semel_core::{
    id::Tenant,
    limits,
    refusal::{Code, Refusal},
};
use session::{Session, Sessions};

/// How the console behaves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// Names under which it is reached, beside loopback and the node's own addresses.
    pub hosts: Vec<String>,
    /// Whether a second person has to confirm a verdict.
    pub two_person: bool,
}

/// The console of a node.
pub struct Console<C, O> {
    calls: Arc<C>,
    node: Arc<O>,
    auth: Arc<Authenticator>,
    seen: Arc<Seen>,
    guard: Guard,
    sessions: Sessions,
    pending: Pending,
    samples: live::Samples,
    plans: plans::Plans,
    uploads: upload::Uploads,
    large_jobs: tokio::sync::Semaphore,
    two_person: bool,
}

type Answer = Result<Response<Body>, Refusal>;

impl<C: Calls, O: Observed> Console<C, O> {
    /// A console over these calls. `own`: the addresses under which the operators' port is known; it is encrypted or not.
    pub fn new(
        calls: Arc<C>,
        node: Arc<O>,
        auth: Arc<Authenticator>,
        seen: Arc<Seen>,
        own: Vec<String>,
        is_encrypted: bool,
        options: Options,
    ) -> Arc<Self> {
        let Options { hosts, two_person } = options;
        Arc::new(Self {
            calls,
            node,
            auth,
            seen,
            guard: Guard::new(own, hosts, is_encrypted),
            sessions: Sessions::new(is_encrypted),
            pending: Pending::default(),
            samples: live::Samples::default(),
            plans: plans::Plans::default(),
            uploads: upload::Uploads::default(),
            large_jobs: tokio::sync::Semaphore::new(queue::LARGE_JOBS_MAX),
            two_person,
        })
    }

    /// Its routes, all under `/console`.
    pub fn routes(self: Arc<Self>) -> Router {
        /// The handler that passes a request through `shown` or `done`.
        macro_rules! handler {
            ($through:ident, $work:expr) => {
                async |State(this): State<Arc<Self>>, request: Request| this.$through(request, $work).await
            };
        }
        macro_rules! page {
            ($method:ident $(, $view:expr)?) => {
                handler!(shown, async |this, session, form, page| this.$method($($view,)? session, form, page).await)
            };
        }
        macro_rules! action {
            ($method:ident) => {
                handler!(done, async |this, session, form| this.$method(session, form).await)
            };
        }
        Router::new()
            .route("/console", get(async || to("/console/overview")))
            .route("/console/style.css", get(async || file("text/css; charset=utf-8", include_str!("style.css"))))
            .route("/console/script.js", get(async || file("text/javascript", include_str!("script.js"))))
            .route("/console/sign-in", get(Self::sign_in_page))
            .route("/console/session", post(Self::sign_in).delete(Self::sign_out))
            .route("/console/sign-out", post(Self::sign_out))
            .route("/console/overview", get(page!(overview)))
            .route("/console/queue", get(page!(list, View::Queue)))
            .route("/console/export", get(Self::export_file))
            .route("/console/settle", get(handler!(shown, async |it, who, form, page| it.settle_form(who, form, page))))
            .route("/console/settle", post(action!(dry_run)))
            .route("/console/plan", get(handler!(shown, async |it, who, form, page| it.show_plan(who, form, page))))
            .route("/console/plan", post(handler!(done, async |it, who, form| it.apply_plan(who, form))))
            .route("/console/withdraw", post(handler!(done, async |it, who, form| it.withdraw_plan(who, form))))
            .route("/console/record", get(page!(record)))
            .route("/console/resolve", post(action!(settle)))
            .route("/console/steer", post(action!(steer)))
            .route("/console/records", get(page!(list, View::Records)))
            .route("/console/review", post(action!(review)))
            .route("/console/resolve-many", post(action!(settle_many)))
            .route("/console/key", get(page!(key)).post(action!(cancel)))
            .route("/console/investigate", post(action!(reserve)))
            .route("/console/events", get(page!(events)))
            .route("/console/live", get(handler!(shown, async |it, who, _, page| it.live(who, page))))
            .route("/console/nodes", get(handler!(shown, async |it, who, _, page| it.nodes(who, page).await)))
            .route("/console/tenants", get(page!(tenants)))
            .layer(axum::middleware::from_fn_with_state(Arc::clone(&self), Self::guarded))
            .layer(axum::middleware::from_fn(dressed))
            .with_state(self)
    }

    /// Keeps other pages' requests away from an open node, its static files included. What changes anything is guarded where
    /// it is done, open or not.
    async fn guarded(State(this): State<Arc<Self>>, request: Request, next: axum::middleware::Next) -> Response<Body> {
        if this.auth.is_open()
            && request.method().is_safe()
            && let Err(refusal) = this.guard.check_open(request.uri(), request.headers())
        {
            return refused(None, &refusal);
        }
        next.run(request).await
    }

    /// Who asks, and in whose name. An open node signs everybody in.
    fn admit(&self, request: &Request) -> Result<Session, Refusal> {
        self.guard.check_host(request.uri(), request.headers())?;
        if let Some(session) = self.sessions.find(request.headers()) {
            let caller = Arc::new(self.auth.judge_again(&session.caller)?);
            return Ok(Session { people: self.auth.people(Arc::clone(&caller)), caller, ..session });
        }
        if self.auth.is_open() {
            return self.sessions.begin(Caller::open());
        }
        Err(semel_api::auth::caller::unauthenticated())
    }

    /// Answers a page, in the frame of all pages; a refusal is a page too, and whoever is not signed in is asked to.
    async fn shown(
        self: Arc<Self>,
        request: Request,
        build: impl AsyncFnOnce(&Arc<Self>, &Session, &Form, &mut Page) -> Result<(), Refusal>,
    ) -> Response<Body> {
        let session = match self.admit(&request) {
            Ok(session) => session,
            Err(refusal) => return not_admitted(&request, &refusal),
        };
        let form = Form::of_query(request.uri());
        let mut page = Page::new(&session, request.uri().path(), &form);
        let mut response = match build(&self, &session, &form, &mut page).await {
            Ok(()) => page.response(StatusCode::OK),
            Err(refusal) => refused(Some(&session), &refusal),
        };
        session.keep(&mut response);
        response
    }

    /// Does what a form asks for, and goes where that leads.
    async fn done(
        self: Arc<Self>,
        request: Request,
        act: impl AsyncFnOnce(&Arc<Self>, &Session, &Form) -> Answer,
    ) -> Response<Body> {
        let admitted = self.guard.check_origin(request.uri(), request.headers()).and_then(|()| self.admit(&request));
        let session = match admitted {
            Ok(session) => session,
            Err(refusal) => return not_admitted(&request, &refusal),
        };
        let path = request.uri().path().to_owned();
        let read = async {
            if path == "/console/settle" {
                // A file is large, so it is read only for those who may use it, and only a few at a time.
                session.caller.permit(Method::Resolve)?;
                let turn = self.large_job()?;
                Ok((Form::read_with_file(request).await?, Some(turn)))
            } else if Form::is_sent(&request) {
                Ok((Form::read(request).await?, None))
            } else {
                // Anything but a form lacks the CSRF token.
                Err(semel_api::auth::caller::forbidden())
            }
        };
        let (form, _turn) = match read.await {
            Ok(read) => read,
            Err(refusal) => return refused(Some(&session), &refusal),
        };
        if !session.is_own(form.text("csrf")) {
            let detail = "this form belongs to another session; reload its page, and send it again";
            return refused(Some(&session), &Refusal::new(Code::Forbidden, detail));
        }
        act(&self, &session, &form).await.unwrap_or_else(|refusal| {
            let mut page = Page::new(&session, "", &form);
            page.refusal(&refusal);
            page.push(typed::unsent(&path, &form, &refusal));
            page.response(page::status(&refusal))
        })
    }

    async fn sign_in_page(State(this): State<Arc<Self>>, request: Request) -> Response<Body> {
        if let Err(refusal) = this.guard.check_host(request.uri(), request.headers()) {
            return refused(None, &refusal);
        }
        let form = Form::of_query(request.uri());
        match this.admit(&request) {
            Ok(_) => to(session::next_page(&form).unwrap_or("/console/overview")),
            Err(_) => session::sign_in_page(&form, None),
        }
    }

    async fn sign_in(State(this): State<Arc<Self>>, request: Request) -> Response<Body> {
        let checked = this.guard.check_origin(request.uri(), request.headers());
        if let Err(refusal) = checked {
            return refused(None, &refusal);
        }
        let known = request.extensions().clone();
        let form = match Form::read(request).await {
            Ok(form) => form,
            Err(refusal) => return session::sign_in_page(&Form::default(), Some(&refusal)),
        };
        let begin = || {
            let mut head = HeaderMap::new();
            let text = format!("Bearer {}", form.text("token").trim());
            let mut value =
                HeaderValue::from_bytes(text.as_bytes()).map_err(|_| semel_api::auth::caller::unauthenticated())?;
            value.set_sensitive(true);
            head.insert(header::AUTHORIZATION, value);
            let session = this.sessions.begin(this.auth.admit(&head, &known)?)?;
            this.node.signed_in(&session.caller);
            Ok::<_, Refusal>(session)
        };
        match begin() {
            Ok(session) => {
                let mut response = to(session::next_page(&form).unwrap_or(home(&session.caller)));
                session.keep(&mut response);
                response
            }
            Err(refusal) => session::sign_in_page(&form, Some(&refusal)),
        }
    }

    async fn sign_out(State(this): State<Arc<Self>>, request: Request) -> Response<Body> {
        let head = request.headers().clone();
        let ended = async |this: &Arc<Self>, _: &Session, _: &Form| {
            let mut response = to("/console/sign-in");
            this.sessions.end(&head, &mut response);
            Ok(response)
        };
        this.done(request, ended).await
    }

    async fn export_file(State(this): State<Arc<Self>>, request: Request) -> Response<Body> {
        let (admitted, form) = (this.admit(&request), Form::of_query(request.uri()));
        match admitted {
            Ok(session) => {
                this.export(&session, &form).await.unwrap_or_else(|refusal| refused(Some(&session), &refusal))
            }
            Err(refusal) => not_admitted(&request, &refusal),
        }
    }

    /// The tenant that a page is about: the credential's own, or on an open node the one that is named.
    fn tenant(session: &Session, form: &Form) -> Result<Option<Tenant>, Refusal> {
        match session.caller.scope() {
            Scope::Tenant(own) => Ok(Some(own.clone())),
            Scope::Cluster => Ok(None),
            Scope::Open => {
                let named = form.given("tenant").unwrap_or(OPEN_TENANT);
                Tenant::parse(named).map(Some).map_err(|error| Refusal::invalid(format!("tenant: {error}")))
            }
        }
    }
}

/// Where a caller begins.
fn home(caller: &Caller) -> &'static str {
    if caller.permit(Method::List).is_ok() { "/console/overview" } else { "/console/live" }
}

/// Sends whoever is not signed in to that page, and from there on to the one that they asked for.
fn not_admitted(request: &Request, refusal: &Refusal) -> Response<Body> {
    let (uri, is_page) = (request.uri(), request.method().is_safe());
    match uri.path() {
        _ if refusal.code != Code::Unauthenticated => refused(None, refusal),
        // `/console` leads to the overview, which not every token may see.
        "/console/overview" if uri.query().is_none() => to("/console/sign-in"),
        "/console/sign-out" | "/console/session" => to("/console/sign-in"),
        _ if is_page => {
            let next = uri.path_and_query().map_or("", |address| address.as_str());
            to(&Form::default().link("/console/sign-in", &[], &[("next", next)]))
        }
        _ => to("/console/sign-in?unsent"),
    }
}

fn refused(session: Option<&Session>, refusal: &Refusal) -> Response<Body> {
    let mut page = match session {
        Some(session) => Page::new(session, "", &Form::default()),
        None => Page::outside(),
    };
    page.refusal(refusal);
    page.response(page::status(refusal))
}

/// To another page, which is got.
fn to(path: &str) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SEE_OTHER;
    let path = HeaderValue::from_bytes(path.as_bytes()).unwrap_or(HeaderValue::from_static("/console/queue"));
    response.headers_mut().insert(header::LOCATION, path);
    response
}

fn file(kind: &'static str, text: &'static str) -> Response<Body> {
    let mut response = Response::new(Body::from(text));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// What every answer of the console carries: nothing but its own script and style, in no frame, kept nowhere.
async fn dressed(request: Request, next: axum::middleware::Next) -> Response<Body> {
    const FIELDS: [(&str, &str); 4] = [
        (
            "content-security-policy",
            "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
             form-action 'self'; frame-ancestors 'none'; base-uri 'none'",
        ),
        ("x-content-type-options", "nosniff"),
        ("referrer-policy", "no-referrer"),
        ("cache-control", "no-store"),
    ];
    let mut response = next.run(request).await;
    for (name, value) in FIELDS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

const _: () = assert!(limits::CONSOLE_FORM_BYTES_MAX <= limits::REQUEST_BYTES_MAX);
