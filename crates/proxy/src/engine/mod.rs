//! From a request with a key to its response: the first attempt runs, and retries get its outcome.

mod buffer;
mod caller;
mod calls;
mod claimant;
pub(crate) mod cors;
pub(crate) mod counts;
mod intent;
pub(crate) mod ownership;
pub(crate) mod parsers;
mod received;
mod redirects;
mod resends;
pub(crate) mod results;
mod stored;
pub(crate) mod upstream;
mod work;

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderValue, Response, header, request};
use http_body_util::BodyExt;
use hyper::body::Body as HttpBody;
use semel_client::{Builder, Claim, Client, Error, Found, Outcome, with_traceparent};
use semel_core::{
    fingerprint::Fingerprint,
    id, limits,
    refusal::{Code, Effect},
};
use semel_proto::v1;
use semel_runtime::{failures::Cause, task::spawn};
use tokio::{
    sync::{Semaphore, oneshot, watch},
    time::{Instant, timeout},
};

pub(crate) use self::intent::Intent;
pub(crate) use crate::protocol::selection::Keyed;
pub use crate::protocol::selection::Who;
use crate::{
    engine::{
        buffer::Budget,
        claimant::{Claimant, Claimed},
        cors::{Cors, CrossOrigin},
        counts::{Counts, Doings},
        ownership::Ownership,
        parsers::Parsers,
        results::Results,
        upstream::Upstream,
        work::Work,
    },
    protocol::{
        answer,
        body::{Body, Spooled},
        bounds, claim,
        credentials::Credentials,
        encoding::{Accepted, Content},
        fingerprint::{self, BodyDigests, Fingerprints, Hashing},
        grpc, identity, json_rpc,
        key::Key,
        names::{Name, Names},
        prefer,
        problem::{self, Naming, Problem},
        replay,
        route::Route,
        route_rules::{ErrorFormat, Rules, Upgrade},
        rules,
        selection::Selection,
    },
};

/// What holds for all requests of a proxy.
#[derive(Clone, Debug)]
pub struct Settings {
    /// How problems are named.
    pub naming: Naming,
    /// Largest answer whose body is recorded, bytes.
    pub outcome_bytes_max: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self { naming: Naming::default(), outcome_bytes_max: rules::DEFAULT_OUTCOME_BYTES_MAX }
    }
}

/// The engine of the proxy and the tower layer. Clones are cheap, and share their state.
#[derive(Clone)]
pub struct Door(Arc<Inner>);

struct Inner {
    store: Client,
    settings: Settings,
    works: Arc<Semaphore>,
    budget: Arc<Budget>,
    parsers: Parsers,
    cors: Cors,
    counts: Counts,
    results: Results,
    ownership: Option<Arc<Ownership>>,
    resolvers: Option<Box<dyn Resolve>>,
    is_draining: watch::Sender<bool>,
}

/// Settles indeterminate keys by asking the routes' resolvers.
pub(crate) trait Resolve: Send + Sync {
    /// Makes sure that the tenant's records are settled in the background.
    fn watch(&self, tenant: Option<&str>);

    /// Asks about the record that a retry has matched, which shows it to be this service's unless it names another.
    /// Returns whether it is no longer indeterminate.
    fn settle<'a>(&'a self, rules: &'a Rules, record: &'a v1::RecordId) -> BoxFuture<'a, bool>;

    fn stop(&self);
}

impl Inner {
    fn new(store: Client, settings: Settings, buffer_bytes: usize) -> Self {
        Self {
            store,
            settings,
            works: Arc::new(Semaphore::new(limits::PROXY_WORKS_MAX)),
            budget: Arc::new(Budget::new(buffer_bytes)),
            parsers: Parsers::new(),
            cors: Cors::default(),
            counts: Counts::default(),
            results: Results::default(),
            ownership: None,
            resolvers: None,
            is_draining: watch::Sender::new(false),
        }
    }
}

/// Sets a store's client up as a proxy needs it: callers are told soon that there is no store, and outcomes are reported for
/// long.
pub fn patience(store: Builder) -> Builder {
    store
        .deadline(Duration::from_millis(limits::PROXY_STORE_MS))
        .attempt_deadline(Duration::from_millis(limits::PROXY_STORE_ATTEMPT_MS))
        .report_deadline(Duration::from_millis(limits::PROXY_REPORT_MS))
}

impl Door {
    /// A proxy before this store. The client should have a proxy's [`patience`].
    pub fn new(store: Client, settings: Settings) -> Self {
        Self::with_buffer_bytes_max(store, settings, rules::DEFAULT_BUFFER_BYTES_MAX)
    }

    /// The same, with this much memory for all large buffered bodies instead of 64 MiB. It is kept from 1 MiB to 1 TiB.
    pub fn with_buffer_bytes_max(store: Client, settings: Settings, bytes: usize) -> Self {
        let bytes = (bytes as u64).clamp(*bounds::BUFFER_BYTES.start(), *bounds::BUFFER_BYTES.end());
        Self(Arc::new(Inner::new(store, settings, usize::try_from(bytes).unwrap_or(usize::MAX))))
    }

    #[cfg(feature = "server")]
    pub(crate) fn for_proxy(
        store: Client,
        settings: Settings,
        buffer_bytes: usize,
        ownership: Arc<Ownership>,
        resolvers: Box<dyn Resolve>,
    ) -> Self {
        Self(Arc::new(Inner {
            ownership: Some(ownership),
            resolvers: Some(resolvers),
            ..Inner::new(store, settings, buffer_bytes)
        }))
    }

    /// What it has done, and is doing.
    #[cfg_attr(not(feature = "server"), allow(dead_code, reason = "only the standalone proxy uses it"))]
    pub(crate) fn doings(&self) -> Doings {
        let at_work = limits::PROXY_WORKS_MAX - self.0.works.available_permits();
        let (counted, backlog) = (self.0.counts.doings(), self.0.store.backlog());
        Doings {
            completed: counted.completed + backlog.outcomes_recorded,
            indeterminate: counted.indeterminate + backlog.outcomes_refused,
            late: backlog.outcomes as u64,
            at_work: at_work as u64,
            held_bytes: self.0.budget.used_bytes() as u64,
            ..counted
        }
    }

    pub(crate) fn counts(&self) -> &Counts {
        &self.0.counts
    }

    #[cfg(feature = "server")]
    pub(crate) fn results(&self) -> &Results {
        &self.0.results
    }

    /// The answer that tells a problem.
    pub(crate) fn tell(&self, problem: &Problem) -> Response<Body> {
        problem.response(&self.0.settings.naming)
    }

    /// The last step for every response: puts it into a form that this client can read.
    pub(crate) fn present(
        &self,
        mut response: Response<Body>,
        rules: &Rules,
        cross_origin: Option<&CrossOrigin>,
        is_grpc: bool,
        wants_page: bool,
    ) -> Response<Body> {
        if is_grpc {
            return grpc::told(response);
        }
        if rules.errors == ErrorFormat::Stripe {
            problem::as_stripe_error(&mut response, &self.0.settings.naming);
        } else if wants_page {
            problem::as_page(&mut response);
        }
        if let Some(request) = cross_origin {
            self.0.cors.apply(request, rules, &mut response);
        }
        response
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.0.settings
    }

    pub(crate) fn ownership(&self) -> Option<&Ownership> {
        self.0.ownership.as_deref()
    }

    pub(crate) fn parsers(&self) -> &Parsers {
        &self.0.parsers
    }

    pub(crate) fn store(&self) -> &Client {
        &self.0.store
    }

    /// Reads the body of a request with a key to its end. Nothing is claimed before.
    ///
    /// # Errors
    /// `body_too_large`; or that it broke off, or stopped, or that there is no room.
    pub(crate) async fn spool<B>(&self, route: &Route, body: &mut B) -> Result<Spooled, Problem>
    where
        B: HttpBody<Data = Bytes> + Unpin,
    {
        Ok(Spooled { bytes: self.0.budget.read(body, route.body_bytes_max).await? })
    }

    /// Buffers the body, and looks for the key in it unless the headers had one.
    pub(crate) async fn read<B>(
        &self,
        selection: &Selection<'_>,
        head: &request::Parts,
        keyed: Option<Keyed>,
        body: &mut B,
    ) -> Result<(Option<Keyed>, Spooled), Problem>
    where
        B: HttpBody<Data = Bytes> + Unpin,
    {
        let body = self.spool(selection.route, body).await?;
        match keyed {
            None => {
                let (find, bytes_max) = (selection.body_key(head), selection.route.body_bytes_max);
                let key = self.0.parsers.run(&head.headers, &body.bytes, bytes_max, find).await?;
                Ok((selection.keyed(&head.method, &head.headers, key)?, body))
            }
            keyed => Ok((keyed, body)),
        }
    }

    /// Waits this long for running requests and queued reports, and logs each report that is left. The last reports get
    /// up to 5 s more. Returns whether everything has finished.
    pub async fn drain(&self, at_most: Duration) -> bool {
        let all = u32::try_from(limits::PROXY_WORKS_MAX).expect("the limit is small");
        let began = Instant::now();
        self.0.is_draining.send_replace(true);
        let drained = timeout(at_most, self.0.works.acquire_many(all)).await.is_ok();
        self.0.resolvers.iter().for_each(|resolvers| resolvers.stop());
        let least = at_most.min(Duration::from_millis(limits::PROXY_SETTLE_MS));
        self.0.store.close_within(at_most.saturating_sub(began.elapsed()).max(least)).await && drained
    }

    /// Returns once [`drain`](Self::drain) has been called.
    async fn draining(&self) {
        // The sender lives as long as `self`.
        let _ = self.0.is_draining.subscribe().wait_for(|is_draining| *is_draining).await;
    }

    /// Answers a request with a key. Where this future is dropped, what has begun goes on.
    pub(crate) async fn answer<U: Upstream>(&self, intent: Intent<'_>, upstream: U) -> Response<Body> {
        let wait = intent.preferred_wait();
        let pending = self.0.results.keyed.pending(1, intent.wait());
        let response = self.respond(self.find(intent, upstream).await, wait);
        pending.answered();
        self.0.results.count_keyed(&response);
        response
    }

    fn respond(&self, answer: Result<Answer, Problem>, wait: Option<Duration>) -> Response<Body> {
        match answer {
            Ok(Answer::First(response)) => response,
            Ok(Answer::Again(response)) => applied(response, wait),
            Err(problem) => {
                let response = self.tell(&problem);
                if problem.status == 409 { applied(response, wait) } else { response }
            }
        }
    }

    async fn find<U: Upstream>(&self, intent: Intent<'_>, mut upstream: U) -> Result<Answer, Problem> {
        let slot = Arc::clone(&self.0.works).try_acquire_owned().map_err(|_| {
            let limit = limits::PROXY_WORKS_MAX;
            Problem::new(
                Code::Unavailable,
                format!("the limit of {limit} concurrent requests with a key is reached; retry shortly"),
            )
        })?;
        let mut claiming = self.claim(&intent, &mut upstream).await?;
        if matches!(claiming.claimed, Claimed::Conflict) && !grpc::is_grpc(&intent.head.headers) {
            claiming = Box::pin(self.follow_redirects(&intent, claiming, &mut upstream)).await?;
        }
        let (rules, Claiming { claimed, fingerprint, .. }) = (&intent.keyed.rules, claiming);
        match claimed {
            Claimed::Owned(claim) => {
                if intent.keyed.key.as_ref().is_some_and(|key| id::is_guessable_key(key.as_str())) {
                    self.0.counts.guessable_keys.fetch_add(1, Ordering::Relaxed);
                }
                let fingerprint = for_receipt(&claim, fingerprint).await?;
                let work = Work::new(self.clone(), &intent, &claim, slot);
                let request = work::request(intent, &claim, fingerprint, upstream.is_in_process());
                let (told, tell) = oneshot::channel();
                // Outlives the client. It ends with the upstream's time-out, or in the layer with the handler, and then
                // the report's deadline; `drain` waits for it.
                spawn(with_traceparent(None, work.run(told, claim, upstream, request)));
                // The task panicked or the runtime is stopping. Dropping the claim has suspended it.
                tell.await.map(Answer::First).map_err(|_| Problem::of(rules::PROBLEM_INTERRUPTED))
            }
            Claimed::Existing(record, Found::Completed(outcome)) => {
                if let Some(keyed) = calls::later_round(&intent.keyed, &record.key, &outcome) {
                    drop(slot);
                    return Box::pin(self.find(Intent { keyed, ..intent }, upstream)).await;
                }
                let rpc_id = intent.json_rpc().and_then(|call| call.id.clone());
                self.replay(&intent, outcome, rpc_id).await.map(Answer::Again)
            }
            Claimed::Existing(_, Found::Expired(expired)) => {
                intent.unreplayable(answer::expired(&expired.reason)).map(Answer::Again)
            }
            Claimed::Existing(_, Found::Indeterminate(open)) => {
                let problem = answer::indeterminate(rules, open.held(), open.step(), age(open.since), open.retry_after);
                Err(match open.reason.as_str() {
                    "restored" => problem.because(Cause::Quarantine, "keys are held after a restore or rollback"),
                    _ => problem,
                })
            }
            Claimed::Existing(_, Found::InProgress(other)) => {
                Err(answer::in_progress(age(other.since), other.retry_after))
            }
            Claimed::Contended => Err(Problem::of(rules::PROBLEM_IN_PROGRESS)),
            Claimed::Conflict | Claimed::Existing(_, Found::New(_) | Found::Conflict(_)) => Err(intent.conflict()),
        }
    }

    async fn claim(&self, intent: &Intent<'_>, upstream: &mut impl Upstream) -> Result<Claiming, Problem> {
        let rules = &intent.keyed.rules;
        let ((names, fingerprints), mut as_sent) = self.identify(intent, false).await?;
        let mut claimant = Claimant {
            store: &self.0.store,
            intent,
            names,
            fingerprint: fingerprints.bound.unwrap_or(fingerprints.current),
            kept_request: rules.recovery.kept(intent.head, &intent.body.bytes, intent.keyed.is_authenticated)?,
            within: claim::within(&intent.head.headers).filter(|_| upstream.is_in_process()),
            ownership: self.ownership(),
        };
        let mut claimed = claimant.claim_for(upstream).await.map_err(|error| unclaimed(&error))?;
        // A record of release 0.1.0 conflicts without its fingerprint, and then ranks below a cancellation.
        let lacks_scheme1 = fingerprints.scheme1.is_none() && rules.upgrade != Upgrade::Done && !rules.key_only;
        if lacks_scheme1
            && matches!(claimed, Claimed::Conflict | Claimed::Contended | Claimed::Existing(_, Found::Expired(_)))
        {
            ((claimant.names, _), as_sent) = Box::pin(self.identify(intent, true)).await?;
            claimed = claimant.claim().await.map_err(|error| unclaimed(&error))?;
        }
        if let (Claimed::Conflict, Some((names, sent))) = (&claimed, as_sent) {
            (claimant.names, claimant.fingerprint) = (names, sent.bound.unwrap_or(sent.current));
            claimed = claimant.claim().await.map_err(|error| unclaimed(&error))?;
        }
        let claimed = self.resolve(&mut claimant, rules, claimed).await?;
        Ok(Claiming { claimed, fingerprint: claimant.fingerprint, canonical: claimant.names.canonical })
    }

    /// What to claim, and what to claim after a conflict: releases up to 0.4.0 hashed a form's tokens too.
    async fn identify(&self, intent: &Intent<'_>, twice: bool) -> Result<(Identity, Option<Identity>), Problem> {
        let key = intent.key();
        let (mut sent, as_sent) = self.names(intent, &key, Hashing { tokens: &[], twice }).await?;
        // Under a duplicate window tokens count, or an instance of release 0.4.0 would run a double click again.
        if !as_sent.has_token || intent.keyed.rules.duplicate_window.is_some() {
            return Ok(((sent, as_sent), None));
        }
        let (mut names, fingerprints) =
            Box::pin(self.names(intent, &key, Hashing { tokens: rules::FORM_TOKENS, twice })).await?;
        names.add_derived(&sent, &as_sent);
        sent.add_derived(&names, &fingerprints);
        Ok(((names, fingerprints), Some((sent, as_sent))))
    }

    async fn names(&self, intent: &Intent<'_>, key: &Key, hashing: Hashing) -> Result<Identity, Problem> {
        let fingerprints = self.fingerprints(intent, hashing).await?;
        let mut names = intent.names(key, &fingerprints);
        if let Some(earlier) = &intent.keyed.earlier {
            let mut head = Box::new(intent.head.clone());
            head.uri = earlier.uri.clone();
            let old = Box::new(Intent {
                route: intent.route,
                keyed: earlier.keyed.clone(),
                who: earlier.who.clone(),
                head: &head,
                onward: intent.onward.clone(),
                body: Spooled { bytes: intent.body.bytes.clone() },
            });
            let unmounted =
                if head.uri == intent.head.uri { None } else { Some(self.fingerprints(&old, hashing).await?) };
            let old_names = old.names(&old.key(), &unmounted.unwrap_or(fingerprints));
            names.add_earlier(old_names, unmounted);
        }
        names.bind(&intent.keyed, &fingerprints);
        if let Some(keyed) = intent.keyed.counting_logins(intent.head, intent.binds_credentials()) {
            let (who, onward, bytes) = (intent.who.clone(), intent.onward.clone(), intent.body.bytes.clone());
            let old = Box::new(Intent { keyed, who, onward, body: Spooled { bytes }, ..*intent });
            // Scheme 2 has no credentials of a user, so the body is not hashed again for one.
            let found =
                if old.binds_credentials() { Box::pin(self.scheme_2(&old, hashing)).await? } else { fingerprints };
            let found = old.with_scheme_3(found);
            names.add_with_logins(old.names(key, &found), &found);
        }
        names.reserve_anonymous(self.0.store.has_default_principal());
        Ok((names, fingerprints))
    }

    async fn fingerprints(&self, intent: &Intent<'_>, hashing: Hashing) -> Result<Fingerprints, Problem> {
        Ok(intent.with_scheme_3(self.scheme_2(intent, hashing).await?))
    }

    async fn scheme_2(&self, intent: &Intent<'_>, hashing: Hashing) -> Result<Fingerprints, Problem> {
        let Intent { route, keyed, head, body, .. } = intent;
        let credentials = if intent.binds_credentials() {
            Credentials::of(head, &route.key_headers, &keyed.rules)
        } else {
            Credentials::default()
        };
        if keyed.rules.key_only {
            // The body isn't hashed, but its decompressed size is still limited.
            self.0.parsers.run(&head.headers, &body.bytes, route.body_bytes_max, |_| Ok(())).await?;
            return Ok(Fingerprints::key_only(&credentials));
        }
        let former_route = keyed.former_route.as_deref().map(|(route, _)| route);
        let [without, scheme1_without] =
            [route, former_route.unwrap_or(route)].map(|route| route.fingerprint_without.clone());
        let (headers, rules, call) = (head.headers.clone(), Arc::clone(&keyed.rules), keyed.call.clone());
        let digest = move |content: Content<'_>| {
            let normal = call.as_ref().and_then(|call| call.normalized(content.decoded?));
            let comparable = call.as_ref().and_then(|call| call.comparable(normal.as_deref().or(content.decoded)?));
            let digest =
                |content: Content<'_>| BodyDigests::of(&headers, content, &rules, &without, &scheme1_without, hashing);
            let of_text = |text: Vec<u8>| digest(Content { raw: &text, decoded: Some(&text) });
            let has_token = content.decoded.is_some_and(|body| fingerprint::has_token(&headers, body));
            Ok((has_token, digest(content)?, normal.map(of_text).transpose()?, comparable.map(of_text).transpose()?))
        };
        let (has_token, sent, normal, comparable) =
            self.0.parsers.run(&head.headers, &body.bytes, route.body_bytes_max, digest).await?;
        let of = |digests| Fingerprints::of(head, route, &keyed.rules, former_route, &credentials, &digests);
        let sent = Fingerprints { has_token, ..of(sent) };
        let found = normal.map_or(sent, |normal| sent.normalized(of(normal)));
        Ok(comparable.map(of).map_or(found, |Fingerprints { comparable, content, .. }| Fingerprints {
            comparable,
            content,
            ..found
        }))
    }

    /// Asks the route's resolver about a held record, and claims again if that settles it.
    async fn resolve(&self, claimant: &mut Claimant<'_>, rules: &Rules, claimed: Claimed) -> Result<Claimed, Problem> {
        let Some(resolvers) = &self.0.resolvers else { return Ok(claimed) };
        resolvers.watch(claimant.intent.who.tenant.as_deref());
        if let Claimed::Existing(record, Found::Indeterminate(_)) = &claimed
            && resolvers.settle(rules, record).await
        {
            return claimant.claim().await.map_err(|error| unclaimed(&error));
        }
        Ok(claimed)
    }

    async fn replay(
        &self,
        intent: &Intent<'_>,
        outcome: Outcome,
        rpc_id: Option<Vec<u8>>,
    ) -> Result<Response<Body>, Problem> {
        if outcome.stale {
            return intent.unreplayable(rules::PROBLEM_STALE);
        }
        let request = &intent.head.headers;
        let response = replay::replay(&outcome, request.get(header::ORIGIN)).filter(|_| replay::is_stored(&outcome));
        let (Some(response), Some(recorded)) = (response, &outcome.body) else {
            return intent.unreplayable(rules::PROBLEM_NOT_STORED);
        };
        let is_readable = outcome.headers.contains_key(rules::OUTCOME_FIXED_ENCODING)
            || Accepted::of(request).allows(response.headers());
        if recorded.is_empty() || (is_readable && rpc_id.is_none()) {
            return Ok(response);
        }
        let is_events = identity::media_type(response.headers()).is_some_and(|kind| kind == "text/event-stream");
        let with_id = if is_events { json_rpc::events_with_id } else { json_rpc::with_id };
        let budget = Arc::clone(&self.0.budget);
        let adapt = move |content: Content<'_>| {
            let Some(decoded) = content.decoded else { return Ok(None) };
            budget.copy(rpc_id.as_ref().and_then(|id| with_id(decoded, id)).as_deref().unwrap_or(decoded)).map(Some)
        };
        let (mut head, recorded_body) = response.into_parts();
        let response = match self.0.parsers.run(&head.headers, recorded, rules::LIMIT_DECODED_REPLAY_BYTES, adapt).await
        {
            Ok(Some(adapted)) => {
                replay::drop_encoding(&mut head.headers);
                let trailers = recorded_body.collect().await.ok().and_then(|whole| whole.trailers().cloned());
                Response::from_parts(head, replay::whole(adapted, trailers))
            }
            Err(problem) if problem.code == Code::Unavailable => return Err(problem.with_effect(Effect::Unknown)),
            // It can't be decompressed here. The recorded bytes are better than nothing.
            Ok(None) | Err(_) => Response::from_parts(head, recorded_body),
        };
        Ok(response)
    }
}

type Identity = (Names, Fingerprints);

/// The result of a claim.
struct Claiming {
    claimed: Claimed,
    /// What the claim compared.
    fingerprint: Fingerprint,
    canonical: Name,
}

enum Answer {
    /// To whoever came first.
    First(Response<Body>),
    /// What came of an earlier one.
    Again(Response<Body>),
}

/// The digest for `Semel-Fingerprint`: that of the record's highest scheme, which is where resolvers look for it.
async fn for_receipt(claim: &Claim, own: Fingerprint) -> Result<Fingerprint, Problem> {
    if own.scheme() == fingerprint::SCHEME {
        return Ok(own);
    }
    // An earlier release may have made the record.
    let recorded = Box::pin(claim.earlier_fingerprints()).await.map_err(|error| unclaimed(&error))?;
    let highest = recorded.iter().max_by_key(|one| one.scheme);
    Ok(highest.and_then(|one| Some(Fingerprint::new(one.scheme, one.digest[..].try_into().ok()?))).unwrap_or(own))
}

fn age(since: Option<SystemTime>) -> Duration {
    since.and_then(|since| since.elapsed().ok()).unwrap_or_default()
}

/// The client's error for a failed claim.
fn unclaimed(error: &Error) -> Problem {
    answer::unclaimed(error).because(results::store_cause(error), error)
}

/// Says how long a caller could have waited, where it asked to.
fn applied(mut response: Response<Body>, wait: Option<Duration>) -> Response<Body> {
    if let Some(seconds) = wait.map(|wait| wait.as_secs()).filter(|seconds| *seconds > 0) {
        let value = HeaderValue::from_str(&format!("wait={seconds}")).expect("digits are valid in a field");
        response.headers_mut().insert(prefer::PREFERENCE_APPLIED, value);
    }
    response
}

#[cfg(test)]
#[cfg(feature = "server")]
mod tests;
