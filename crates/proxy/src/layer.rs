//! The proxy as middleware: a layer for axum, tonic and any other tower service of HTTP requests.
//!
//! ```no_run
//! # mod semel { pub use {semel_client as client, semel_proxy as proxy}; }
//! # #[cfg(feature = "server")]
//! async fn make_order() -> &'static str {
//!     "made once for each Idempotency-Key"
//! }
//!
//! # #[cfg(feature = "server")]
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use axum::{Router, routing::post};
//! use semel::{client::Builder, proxy::{IdempotencyLayer, layer::Options}};
//!
//! let options = Options::default().credential_headers(["Authorization"]).release([401]);
//! let layer = IdempotencyLayer::connect(Builder::from_env()?)?.options(options)?;
//! let app: Router = Router::new().route("/orders", post(make_order)).layer(layer);
//! # Ok(()) }
//! ```
//!
//! Layers inside this one run once for each key. Layers outside it, such as authorization, run for replays too. The handler
//! gets the headers `Semel-Downstream-Key`, `Semel-Downstream-Uuid`, `Semel-Fence`, `Semel-Attempt`, `Semel-Recovering` and
//! `Semel-Fingerprint`. It runs in a task of its own, so it continues if the client disconnects. After a 5xx or a panic,
//! [`IdempotencyLayer::recovery`] decides whether a retry runs.
//!
//! The layer must be told how to tell callers apart, or adding it to a service panics. With `credential_headers`, a recorded
//! response goes only to a caller with the same credentials and cookies. Use [`IdempotencyLayer::who`] if tokens are renewed
//! between retries, and [`IdempotencyLayer::shared`] if all callers may get the same responses.
//!
//! Without `who`, the layer can't tell your login's 401 from one that a handler passes on after it has acted. So it also
//! panics unless 401 is in [`Options::release`], which frees the key, or in [`Options::in_flight_statuses`], which holds it.
//!
//! # Slow handlers and task-locals
//!
//! The layer never cancels a handler, because that could stop it between two effects. After [`Options::upstream_timeout`]
//! the caller gets a 504, retries get 409 while the handler runs, and its response is recorded when it comes. So give the
//! handler's own calls time-outs: one that never ends keeps its key, and one of the layer's 2,048 places for requests.
//!
//! Tokio can't carry a `tokio::task_local!` into another task. If a layer outside this one sets one, the handler doesn't
//! see it, and `LocalKey::with` panics. The same goes for contexts that an outer layer attaches to its future, such as
//! OpenTelemetry's `Context` and Sentry's `Hub`. Put the value into the request's extensions, which do arrive, or move the
//! layer that sets it inside this one.

use std::{
    any::type_name,
    convert::Infallible,
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use axum::{
    extract::OriginalUri,
    response::{IntoResponseParts, ResponseParts},
};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response, Uri, request};
use http_body_util::BodyExt;
use hyper::body::Body as HttpBody;
use semel_client::{Builder, Client, Error, OnFailure, page, with_traceparent};
use tower::{Layer, Service};

pub use crate::protocol::{
    key_source::KeySource,
    options::Options,
    recovery::Recovery,
    route_rules::{ErrorFormat, Upgrade},
    verdict::NoEffect,
};
use crate::{
    engine::{
        Door, Intent, Settings, Who,
        cors::CrossOrigin,
        patience,
        upstream::{Failure, Upstream, Way},
    },
    protocol::{
        body::{self, Body, BoxError},
        claim, grpc, identity,
        options::{Invalid, refuse_if},
        path,
        problem::Problem,
        replay,
        route::KeyRule,
        router::Routes,
        rules,
        selection::{HeadKey, Selection},
        stored::names::Earlier,
        verdict::Question,
    },
};

const NO_CALLERS: &str = "\
say how IdempotencyLayer tells callers apart, or one could get another's response. Add one of these to it:
    .who(|head| Ok(Who { tenant: None, principal: user_id(head) }))
    .options(Options::default().credential_headers([\"Authorization\"]))?  // every header that identifies a caller
    .shared()  // all callers may get the same responses";

const LOGIN_LINES: &str = "Add one of these to IdempotencyLayer's Options:
    .release([401])             // yes: a 401 frees the key, so the retry after a new login runs
    .in_flight_statuses([401])  // no: a 401 holds the key until a person settles it
Or put your login outside the layer, and name its user with .who(…).";

const WEBHOOK_LINES: &str = "Add them to IdempotencyLayer's Options:
    .release([400, 404])  // if a wrong signature gets 400, and an unknown path 404";

type Asked = dyn Fn(&request::Parts) -> Result<Who, Problem> + Send + Sync;
type Named = dyn Fn(&request::Parts) -> Option<String> + Send + Sync;

/// Middleware that runs each request once for its `Idempotency-Key`. Clones share their client and their limits.
#[derive(Clone)]
pub struct IdempotencyLayer {
    engine: Door,
    routes: Arc<Routes>,
    who: Option<Arc<Asked>>,
    operation: Option<Arc<Named>>,
    has_options: bool,
    shared: bool,
    hash_principal: bool,
    recovery: Recovery,
}

impl IdempotencyLayer {
    /// A layer that protects each unsafe request that has a key. It connects at the first request, and replaces the
    /// builder's deadlines with ones that suit a server: a claim fails soon, and an outcome is reported for long.
    ///
    /// # Errors
    /// [`Error::Configuration`] if a setting of the builder is invalid.
    pub fn connect(store: Builder) -> Result<Self, Error> {
        Ok(Self::new(Door::new(patience(store).connect_lazy()?, Settings::default())))
    }

    /// The layer's client, for calls of your own.
    pub fn client(&self) -> &Client {
        self.engine.store()
    }

    /// Waits at shutdown, for at most `timeout`, until running handlers have ended and their outcomes are recorded.
    /// Returns whether they have.
    pub async fn drain(&self, timeout: Duration) -> bool {
        self.engine.drain(timeout).await
    }

    /// Like [`connect`](Self::connect), for a [`Door`] with other [`Settings`].
    pub fn new(engine: Door) -> Self {
        Self {
            engine,
            routes: Arc::default(),
            who: None,
            operation: None,
            has_options: false,
            shared: false,
            hash_principal: true,
            recovery: Recovery::default(),
        }
    }

    /// Replays a response to any caller without a principal that sends the same key and request, whatever its credentials.
    /// Use it only if all callers may see each other's responses.
    pub fn shared(self) -> Self {
        Self { shared: true, ..self }
    }

    /// With routes.
    ///
    /// # Panics
    /// After [`options`](Self::options), which they would discard.
    pub fn routes(self, mut routes: Routes) -> Self {
        assert!(!self.has_options, "call routes() before options()");
        routes.inherit(&self.recovery);
        Self { routes: Arc::new(routes), ..self }
    }

    /// Applies the options to all routes. For different options, give each route a layer of its own.
    ///
    /// ```
    /// # mod semel { pub use semel_proxy as proxy; }
    /// # use {semel_proxy::IdempotencyLayer, std::time::Duration};
    /// # fn example(store: semel_client::Builder) -> Result<(), semel_client::Error> {
    /// use semel::proxy::layer::Options;
    ///
    /// let options = Options::default().credential_headers(["Cookie"]).release([401]);
    /// let options = options.duplicate_window(Duration::from_secs(10));
    /// let layer = IdempotencyLayer::connect(store)?.options(options)?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::Configuration`] if an option is invalid or contradicts another.
    pub fn options(mut self, options: Options) -> Result<Self, Error> {
        refuse_if(self.has_options, "options", "were set already; pass them all at once").map_err(invalid)?;
        let reads_calls = matches!(options.preset.as_deref(), Some("json-rpc" | "graphql"));
        refuse_if(reads_calls, "preset", "must name a webhook sender; use `semel proxy` for JSON-RPC and GraphQL")
            .map_err(invalid)?;
        if self.shared {
            options.refuse_credential_options().map_err(invalid)?;
        }
        Arc::make_mut(&mut self.routes).apply(&options).map_err(invalid)?;
        let hash_principal = options.hash_principal.unwrap_or(true);
        Self { has_options: true, hash_principal, ..self }.checked()
    }

    /// Chooses the operation of each request. With `None`, the route's applies, or else the method and path.
    pub fn operation(self, name: impl Fn(&request::Parts) -> Option<String> + Send + Sync + 'static) -> Self {
        Self { operation: Some(Arc::new(name)), ..self }
    }

    /// Sets how keys recover, where that is not set yet. For different methods, give each route a layer of its own.
    ///
    /// ```
    /// # mod semel { pub use {semel_client as client, semel_proxy as proxy}; }
    /// # use {semel_proxy::IdempotencyLayer, std::time::Duration};
    /// # fn example(store: semel_client::Builder) -> Result<(), semel_client::Error> {
    /// use semel::{client::OnFailure, proxy::layer::Recovery};
    ///
    /// let resend = Recovery::default().on_failure(OnFailure::Resend).resend_for(Duration::from_hours(23));
    /// let layer = IdempotencyLayer::connect(store)?.recovery(resend)?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::Configuration`] if the settings contradict each other or would keep a credential. `keep_request` needs an
    /// earlier call of [`who`](Self::who), or `keep_anonymous`.
    pub fn recovery(mut self, recovery: Recovery) -> Result<Self, Error> {
        if recovery.on_failure == Some(OnFailure::Receipt) {
            let problem =
                "for receipt, call receipts::Receipts::run in the handler instead of using the layer".to_owned();
            return Err(Error::Configuration { option: "on_failure", problem });
        }
        recovery.check(&[]).map_err(invalid)?;
        self.recovery = self.recovery.or(&recovery);
        Arc::make_mut(&mut self.routes).inherit(&self.recovery);
        let reason = "keeps only the requests of known callers; call who() first, or set keep_anonymous";
        refuse_if(self.recovery.keeps_only_known_callers() && self.who.is_none(), "keep_request", reason)
            .map_err(invalid)?;
        if let Some(warning) =
            self.routes.iter().find_map(|(route, rules)| rules.recovery.short_window_warning(route.lease))
        {
            tracing::warn!("{warning}");
        }
        self.checked()
    }

    fn states_callers(&self) -> bool {
        let mut routes = self.routes.iter().filter(|(route, _)| route.key != KeyRule::Ignore);
        self.who.is_some() || self.shared || routes.all(|(_, rules)| rules.states_callers())
    }

    /// The first question about statuses that a route leaves open.
    fn open_question(&self) -> Option<Question> {
        let mut routes = self.routes.iter().filter(|(route, _)| route.key != KeyRule::Ignore);
        routes.find_map(|(route, rules)| Question::of(route, rules, self.who.is_some()))
    }

    fn checked(self) -> Result<Self, Error> {
        self.routes
            .iter()
            .try_for_each(|(_, rules)| rules.recovery.check(&rules.credential_headers))
            .map_err(invalid)?;
        Ok(self)
    }

    /// With this way to say whose a request is. Default: the store's own tenant, and no principal.
    ///
    /// Whatever it reads must have been checked by then: by a layer outside of this one. A request without a principal
    /// is a guest's, and a 401 frees its key. So if `who` only ever names a tenant, put 401 into a status list.
    pub fn who(self, who: impl Fn(&request::Parts) -> Result<Who, Problem> + Send + Sync + 'static) -> Self {
        Self { who: Some(Arc::new(who)), ..self }
    }

    async fn admit<'a>(
        &self,
        selection: &Selection<'a>,
        head: &'a request::Parts,
        mounted: Option<&'a request::Parts>,
        mut body: Body,
    ) -> Result<Admitted<'a>, Problem> {
        let identify = || self.who.as_ref().map_or_else(|| Ok(Who::default()), |who| who(head));
        let (keyed, who) = match selection.head_key(head)? {
            HeadKey::Absent => return Ok(Admitted::Unkeyed(body)),
            HeadKey::Found(keyed) => (Some(*keyed), Some(identify()?)),
            HeadKey::LookInBody => (None, None),
        };
        let (keyed, body) = self.engine.read(selection, head, keyed, &mut body).await?;
        let Some(mut keyed) = keyed else { return Ok(Admitted::Unkeyed(body::full(body.bytes))) };
        keyed.shared |= self.shared;
        let mut who = who.map_or_else(identify, Ok)?;
        let operation = self.operation.as_ref().and_then(|name| name(head)).filter(|name| !name.is_empty());
        keyed.operation = operation.map(|name| identity::fit_operation("", &name));
        if self.who.is_some() {
            keyed.classify_caller(&who);
        }
        let mut earlier = Earlier { uri: head.uri.clone(), keyed: keyed.clone(), who: who.clone() };
        earlier.keyed.identify(&mut earlier.who, false)?;
        keyed.identify(&mut who, self.hash_principal)?;
        if (mounted.is_some() || earlier.who != who) && keyed.key.is_some() && keyed.rules.upgrade != Upgrade::Done {
            keyed.earlier = Some(Arc::new(earlier));
        }
        if let (Some(mounted), Some((_, spelled))) = (mounted, &mut keyed.spelling) {
            let whole = mounted.uri.path();
            *spelled = match whole.strip_suffix(head.uri.path()) {
                Some(prefix) => path::normalize(prefix) + spelled.as_str(),
                None => path::normalize(whole),
            };
        }
        let (onward, head) = (onward(head), mounted.unwrap_or(head));
        Ok(Admitted::Keyed(Box::new(Intent { route: selection.route, keyed, who, head, onward, body })))
    }
}

/// The head with the prefix that axum's `Router::nest` has stripped from its path, if any.
fn mounted(head: &request::Parts) -> Option<request::Parts> {
    let (whole, inner) = (head.extensions.get::<OriginalUri>()?.path(), head.uri.path());
    if whole == inner || !(whole.ends_with(inner) || inner == "/") {
        return None;
    }
    let (mut mounted, mut uri) = (head.clone(), head.uri.clone().into_parts());
    let query = head.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    uri.path_and_query = Some(format!("{whole}{query}").parse().ok()?);
    mounted.uri = Uri::from_parts(uri).ok()?;
    Some(mounted)
}

/// Logs a service's error, and returns only its type for the record: the text may quote the request.
fn redacted<E: Into<BoxError>>(error: E) -> String {
    let error: BoxError = error.into();
    tracing::warn!(%error, "the service failed");
    type_name::<E>().to_owned()
}

impl IntoResponseParts for NoEffect {
    type Error = Infallible;

    fn into_response_parts(self, mut parts: ResponseParts) -> Result<ResponseParts, Infallible> {
        parts.extensions_mut().insert(self);
        Ok(parts)
    }
}

fn invalid((option, problem): Invalid) -> Error {
    Error::Configuration { option, problem }
}

impl<S> Layer<S> for IdempotencyLayer {
    type Service = Idempotent<S>;

    /// # Panics
    /// If nothing says how to tell callers apart, what a 401 means, or which statuses refuse a webhook's delivery. The
    /// message shows the line to add.
    fn layer(&self, inner: S) -> Idempotent<S> {
        assert!(self.states_callers(), "{NO_CALLERS}");
        match self.open_question() {
            Some(Question::Login) => panic!("{} {LOGIN_LINES}", rules::QUESTION_LOGIN),
            Some(Question::Webhook) => panic!("{} {WEBHOOK_LINES}", rules::QUESTION_WEBHOOK),
            None => Idempotent { layer: self.clone(), inner },
        }
    }
}

/// A service behind the layer.
#[derive(Clone)]
pub struct Idempotent<S> {
    layer: IdempotencyLayer,
    inner: S,
}

impl<S, B, R> Service<Request<B>> for Idempotent<S>
where
    S: Service<Request<Body>, Response = Response<R>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Into<BoxError> + Send,
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
    R: HttpBody<Data = Bytes> + Send + 'static,
    R::Error: Into<BoxError>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        // Replays need no inner service: whether it is ready is asked when something is to be sent to it.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let (layer, mut inner) = (self.layer.clone(), self.inner.clone());
        let traceparent = request.headers().get("traceparent").and_then(|line| line.to_str().ok()).map(str::to_owned);
        Box::pin(with_traceparent(traceparent, async move {
            let (head, body) = request.into_parts();
            let (selection, mounted) = (layer.routes.select(&head), mounted(&head));
            let (response, is_own) = match layer.admit(&selection, &head, mounted.as_ref(), body::boxed(body)).await {
                Ok(Admitted::Keyed(intent)) => (layer.engine.answer(*intent, InProcess(inner)).await, true),
                Ok(Admitted::Unkeyed(body)) => {
                    poll_fn(|context| inner.poll_ready(context)).await?;
                    (inner.call(Request::from_parts(onward(&head), body)).await?.map(body::boxed), false)
                }
                Err(problem) => (layer.engine.tell(&problem), true),
            };
            let (cross_origin, is_grpc) = (CrossOrigin::of(&head), grpc::is_grpc(&head.headers));
            let wants_page = is_own && page::is_wanted(&head.headers);
            let mut response =
                layer.engine.present(response, selection.rules, cross_origin.as_ref(), is_grpc, wants_page);
            // An error that the handler of a keyed request has relayed says that its effect is unknown by now.
            if is_own {
                claim::prove_refusal(mounted.as_ref().unwrap_or(&head), response.headers_mut());
            }
            Ok(response)
        }))
    }
}

enum Admitted<'a> {
    Keyed(Box<Intent<'a>>),
    Unkeyed(Body),
}

/// The same head without what only the layer may say.
fn onward(head: &request::Parts) -> request::Parts {
    let mut onward = head.clone();
    replay::drop_own(&mut onward.headers);
    onward
}

/// A service as the layer knows it: ready before anything begins, called once.
struct InProcess<S>(S);

impl<S, R> Upstream for InProcess<S>
where
    S: Service<Request<Body>, Response = Response<R>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Into<BoxError> + Send,
    R: HttpBody<Data = Bytes> + Send + 'static,
    R::Error: Into<BoxError>,
{
    type Way = Ready<S>;

    async fn open(&mut self) -> Result<Ready<S>, String> {
        let mut service = self.0.clone();
        let ready = poll_fn(|context| service.poll_ready(context)).await;
        ready.map_err(redacted)?;
        Ok(Ready(service))
    }

    /// Only probes: holding the service's capacity during a claim would let replays block first requests.
    fn reserve(&mut self) -> bool {
        matches!(self.0.clone().poll_ready(&mut Context::from_waker(Waker::noop())), Poll::Ready(Ok(())))
    }

    fn is_in_process(&self) -> bool {
        true
    }
}

/// A service that has said that it is ready.
struct Ready<S>(S);

impl<S, R> Way for Ready<S>
where
    S: Service<Request<Body>, Response = Response<R>> + Send + 'static,
    S::Future: Send,
    S::Error: Into<BoxError> + Send,
    R: HttpBody<Data = Bytes> + Send + 'static,
    R::Error: Into<BoxError>,
{
    async fn send(mut self, request: Request<Bytes>) -> Result<Response<Body>, Failure> {
        let answered = self.0.call(request.map(body::full)).await;
        let response = answered.map_err(|error| Failure::Lost(redacted(error)))?;
        Ok(response.map(|body| body::boxed(body.map_err(redacted))))
    }
}
