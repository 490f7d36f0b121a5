//! An operation that is to happen once: how it is claimed and run.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use futures_util::FutureExt;
use semel_core::{
    fingerprint::{Fingerprint, Ignore},
    json::Json,
    limits::KEPT_REQUEST_BYTES_MAX,
    refusal::{Code, Refusal},
};
use semel_proto::v1;
use semel_runtime::entropy;
use tracing::Instrument;

use super::lookup::Lookup;
use crate::{
    Claim, Disposition, Finding, Former, Found, KeyStatus, Unresolved,
    attempt::Clocks,
    stored::{message_key::message_key, typed_request},
    transport::{
        link::{Link, ms},
        telemetry::{EventKind, Measurement},
    },
    values::{
        done::{Done, answering_record},
        error::Error,
        outcome::Verdict,
        recovery::{self, OnFailure},
    },
};

impl crate::Client {
    /// Starts describing a request that must take effect at most once.
    pub fn operation(&self, operation: impl Into<String>) -> Operation {
        Operation::new(self.link.clone(), operation.into())
    }
}

/// Since 1970.
const YEAR_10000: Duration = Duration::from_secs(253_402_300_800);

/// A request that must take effect at most once, from [`Client::operation`](crate::Client::operation).
///
/// The caller chooses the key and keeps it (in a database row, a message or a form) until the outcome is known. A new
/// key is a new request, and may charge again.
#[derive(Clone)]
#[must_use = "nothing happens before run or claim"]
pub struct Operation {
    link: Arc<Link>,
    lookup: Option<Lookup>,
    request: v1::ClaimRequest,
    wait: Duration,
    keeps_request: bool,
    /// The JSON of a typed request without its empty fields.
    pub(crate) sparse_request: Option<Bytes>,
}

impl Operation {
    pub(crate) fn new(link: Arc<Link>, operation: String) -> Self {
        let record = v1::RecordId { operation, ..v1::RecordId::default() };
        let request = v1::ClaimRequest { record: Some(record), staged: Some(true), ..v1::ClaimRequest::default() };
        Self { link, lookup: None, request, wait: Duration::ZERO, keeps_request: false, sparse_request: None }
    }

    fn name(&self) -> &str {
        self.request.record.as_ref().map_or("", |record| &record.operation)
    }

    fn record(&mut self) -> &mut v1::RecordId {
        self.request.record.get_or_insert_default()
    }

    /// The caller's idempotency key. Required.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.record().key = key.into();
        self
    }

    /// The principal (the caller's end user or account). Default: the client's.
    pub fn principal(mut self, principal: impl Into<String>) -> Self {
        self.record().principal = Some(principal.into());
        self
    }

    /// The tenant. Default: the client's, else the credential's.
    pub fn tenant(mut self, tenant: impl Into<String>) -> Self {
        self.record().tenant = Some(tenant.into());
        self
    }

    /// A digest of the request, one for each scheme. This or [`request_json`](Self::request_json) is required.
    pub fn fingerprint(mut self, fingerprint: Fingerprint) -> Self {
        self.add_fingerprint(fingerprint);
        self
    }

    fn add_fingerprint(&mut self, fingerprint: Fingerprint) {
        let digest = Bytes::copy_from_slice(fingerprint.digest());
        self.request.fingerprints.push(v1::Fingerprint { scheme: fingerprint.scheme(), digest });
    }

    /// The request as JSON text; the service computes its digest.
    pub fn request_json(mut self, text: impl Into<crate::Body>) -> Self {
        (self.request.request, self.sparse_request) = (Some(text.into().0), None);
        self
    }

    /// Leaves a part of `request_json` out of the digest. Takes a JSON pointer (RFC 6901), such as `/client_ts`.
    pub fn ignore(mut self, pointer: impl Into<String>) -> Self {
        self.request.ignore.push(pointer.into());
        self
    }

    /// How long the claim stays valid without a renewal. Default: the policy's, or 5 s under `resend` and `receipt`.
    pub fn lease(mut self, lease: Duration) -> Self {
        self.request.lease_ms = Some(ms(lease));
        self
    }

    /// How long to wait for another attempt that is in progress. Default: no wait.
    ///
    /// Identical claims of one client take turns waiting at the server and share the outcome. A future that is neither
    /// polled nor dropped delays the others until their own wait ends.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    /// How the key recovers if the handler fails or the process dies. Default: the policy's, else it is held.
    ///
    /// One call runs the handler at most once. The caller's retry is the next attempt.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use semel_client::{Client, Error, OnFailure, Verdict};
    /// # async fn charge(_: &str, _: &str) -> Verdict { Verdict::completed(201, "") }
    /// # async fn example(semel: Client, key: &str, request: &str) -> Result<(), Error> {
    /// let done = semel
    ///     .operation("charge.create")
    ///     .key(key)
    ///     .request_json(request)
    ///     .on_failure(OnFailure::Resend)
    ///     .resend_for(Duration::from_hours(23))
    ///     .run(async |claim| charge(request, claim.downstream_key()).await)
    ///     .await?;
    /// # Ok(()) }
    /// ```
    pub fn on_failure(mut self, method: OnFailure) -> Self {
        self.request.set_on_failure(method.to_wire());
        self
    }

    /// For [`OnFailure::Resend`]: how long the provider remembers an idempotency key. After that the key is held.
    pub fn resend_for(mut self, window: Duration) -> Self {
        self.request.resend_for_s = Some(seconds(window));
        self
    }

    /// The application that the record belongs to. Default: the [client's](crate::Builder::service).
    pub fn service(mut self, name: impl Into<String>) -> Self {
        self.request.service = Some(name.into());
        self
    }

    /// Keeps [`request_json`](Self::request_json), encrypted, while the key is open, so that a resolver can finish the
    /// work. A request above 64 KiB is refused.
    pub fn keep_request(mut self, keep: bool) -> Self {
        self.keeps_request = keep;
        self
    }

    /// Like [`keep_request`](Self::keep_request), but keeps this JSON text.
    pub fn keep_json(mut self, text: impl Into<String>) -> Self {
        self.request.kept_request = Some(text.into());
        self
    }

    /// A name that this operation had before. A key that ran under it does not run again, and code that still uses it
    /// gets this claim's answer. Keep it until the old records' evidence window is over.
    pub fn formerly(mut self, former: impl Into<Former>) -> Self {
        self.request.formerly.push(former.into().0);
        self
    }

    /// The attempt that this claim may run inside of. See [`Claim::is_nested`].
    #[doc(hidden)]
    pub fn within(mut self, attempt_id: &str) -> Self {
        self.request.within = Some(attempt_id.to_owned());
        self
    }

    /// Checks the recovery settings without calling the server, for example at start-up. Every claim does so too.
    ///
    /// # Errors
    /// [`Error::Configuration`], with the right form.
    pub fn validate(&self) -> Result<(), Error> {
        recovery::check_claim(&self.request)
    }

    /// Adds a label for operators and resolvers, such as `("amount", "100 EUR")`.
    pub fn label(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.request.labels.insert(name.into(), value.into());
        self
    }

    /// Adds several labels.
    pub fn labels<N: Into<String>, V: Into<String>>(mut self, labels: impl IntoIterator<Item = (N, V)>) -> Self {
        self.request.labels.extend(labels.into_iter().map(|(name, value)| (name.into(), value.into())));
        self
    }

    /// When the caller first sent this request. A request older than the evidence window is answered `expired`, because
    /// its record may already have been deleted. Every retry must then use the same windows.
    pub fn first_sent_at(mut self, at: SystemTime) -> Self {
        self.request.first_sent_at = Some(at.into());
        self
    }

    /// When the sender created this request or message; never the time at which it arrived. In the quarantine after a
    /// restore, a time after the lost writes proves that the key is new. It has no other effect, and a time before 1970
    /// or after 9999 is ignored.
    pub fn created_at(mut self, at: SystemTime) -> Self {
        let is_valid = at.duration_since(SystemTime::UNIX_EPOCH).is_ok_and(|since| since < YEAR_10000);
        self.request.created_at = is_valid.then(|| at.into());
        self
    }

    /// Asks this resolver once, for at most 10 s, if the key is held, as every unknown key is after a restore. If that
    /// settles the key, the same call replays or runs. The rules and the permission are those of a
    /// [`Reconciler`](crate::Reconciler).
    pub fn resolver<F>(mut self, ask: impl Fn(Unresolved) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Finding> + Send + 'static,
    {
        self.lookup = Some(Lookup(Arc::new(move |question| ask(question).boxed())));
        self
    }

    /// How long the outcome is replayed, from its completion. Default: the policy's.
    pub fn replay(mut self, window: Duration) -> Self {
        self.request.replay_s = Some(seconds(window));
        self
    }

    /// How long the key can't run again, from its completion. Default: the policy's.
    pub fn evidence(mut self, window: Duration) -> Self {
        self.request.evidence_s = Some(seconds(window));
        self
    }

    /// Skips the staged phase, which saves a write. If the process dies before the effect, the record becomes
    /// indeterminate although nothing happened.
    pub fn begun(mut self) -> Self {
        self.request.staged = Some(false);
        self
    }

    /// Claims the record and leaves the remaining steps to you. See [`Claim`].
    ///
    /// # Errors
    /// If the call fails. Should the claim have been granted anyway, it is released in the background.
    pub async fn claim(self) -> Result<Found, Error> {
        Ok(self.claim_measured().await?.1)
    }

    /// Tells what has become of the key, without running it. It needs no request.
    ///
    /// For a route of the proxy or a middleware, the operation is the request's method and path, such as
    /// `POST /orders`, and the principal is the user's id.
    ///
    /// # Errors
    /// If the call fails, or the operation's keys have principals and this one has none.
    pub async fn status(self) -> Result<KeyStatus, Error> {
        let (client, formerly) = (self.client(), self.former_operations());
        client.key_status(v1::StatusRequest { record: self.request.record, formerly, stored_principal: None }).await
    }

    /// Makes sure that no request runs with the key, unless an effect has begun. Only [`KeyStatus::Cancelled`] means
    /// that it succeeded; any other status tells what has happened instead.
    ///
    /// # Errors
    /// As [`status`](Self::status). The key may be cancelled all the same, so call it again.
    pub async fn cancel(self, reason: impl Into<String>) -> Result<KeyStatus, Error> {
        let (client, formerly) = (self.client(), self.former_operations());
        let (record, reason) = (self.request.record, Some(reason.into()));
        client.cancel(v1::CancelRequest { record, formerly, reason, stored_principal: None }).await
    }

    /// With the other names of this client's durable function, because its call may be recorded under any of them. A
    /// function with one name lists that, which tells the store that it is not misspelled.
    fn former_operations(&self) -> Vec<String> {
        let mut names: Vec<_> = self.request.formerly.iter().map(|former| former.operation.clone()).collect();
        let (client, own) = (self.client(), self.request.record.as_ref().map(|record| &record.operation));
        let known = client.link.function_names.lock().expect("nothing panics under this lock");
        let functions = || known.iter().filter(|all| own.is_some_and(|own| all.contains(own)));
        for name in functions().flat_map(|all| all.iter()) {
            if Some(name) != own && !names.contains(name) {
                names.push(name.clone());
            }
        }
        if names.is_empty() && functions().next().is_some() {
            names.extend(own.cloned());
        }
        names
    }

    /// Tells the store that the principal is the hash of the user's id.
    #[doc(hidden)]
    pub fn hashed_principal(mut self) -> Self {
        self.request.hashed_principal = Some(true);
        self
    }

    /// Like [`claim`](Self::claim), and also returns the record that answered.
    #[doc(hidden)]
    pub async fn claim_located(mut self) -> Result<(v1::RecordId, Found), Error> {
        // In spite of its name, this member tells the store that its answer may name another record.
        self.request.never_retake = Some(true);
        self.claim_measured().await
    }

    async fn claim_measured(mut self) -> Result<(v1::RecordId, Found), Error> {
        let mut run = self.start_run();
        let (other, found) = self.locate().instrument(run.span()).await.inspect_err(|error| run.end(error.label()))?;
        Ok((other.or(self.request.record).unwrap_or_default(), found.measured(run)))
    }

    pub(crate) fn start_run(&self) -> Measurement {
        self.link.options.telemetry.start(EventKind::Run, "run", self.name())
    }

    async fn locate(&mut self) -> Result<(Option<v1::RecordId>, Found), Error> {
        self.prepare()?;
        let (mut other, mut found) = self.claim_once().await?;
        // Only after a conflict, so that other claims don't pay for the lookup.
        if let Found::Conflict(_) = found
            && let Some(names) = typed_request::names_before_added_fields(&self.request)
        {
            self.request.formerly = names;
            (other, found) = Box::pin(self.claim_once()).await?;
        }
        if let (Found::Indeterminate(_), Some(lookup)) = (&found, &self.lookup) {
            let id = other.clone().or_else(|| self.request.record.clone()).unwrap_or_default();
            let (client, service) = (self.client(), self.request.service.as_deref());
            if lookup.settle(&client, id, service).boxed().await {
                return self.claim_once().await;
            }
        }
        Ok((other, found))
    }

    /// Also returns the record that answered, if it is not the claim's own.
    async fn claim_once(&mut self) -> Result<(Option<v1::RecordId>, Found), Error> {
        self.link.open()?;
        let _probe = self.link.outage.admit().await?;
        self.link.reports.admit(&self.link, &self.request).await?;
        self.request.attempt_id = Some(entropy::uuid().hyphenated());
        self.request.wait_ms = Some(ms(self.wait)).filter(|wait_ms| *wait_ms > 0);
        let mut unanswered = Unanswered { link: &self.link, request: Some(self.request.clone()) };
        let sent_at = Clocks::read(&self.link);
        let answer = match self.link.claim(self.request.clone()).await {
            Ok(answer) => answer,
            Err(error) => {
                if error.effect() == semel_core::refusal::Effect::None {
                    unanswered.request = None;
                }
                return Err(error);
            }
        };
        let other = answering_record(&answer);
        let found = self.found(answer, sent_at)?;
        unanswered.request = None;
        Ok((other, found))
    }

    /// Validates the settings, and fills in the request to keep and the fingerprints of a typed request.
    fn prepare(&mut self) -> Result<(), Error> {
        self.validate()?;
        if self.keeps_request && self.request.kept_request.is_none() {
            let missing = || Error::setting("keep_request", "needs request_json; with a fingerprint, use keep_json");
            let text = str::from_utf8(self.request.request.as_ref().ok_or_else(missing)?);
            self.request.kept_request =
                Some(text.map_err(|_| Refusal::invalid("request: not valid UTF-8"))?.to_owned());
        }
        if self.request.kept_request().len() > KEPT_REQUEST_BYTES_MAX {
            let detail = format!("a kept request may have {KEPT_REQUEST_BYTES_MAX} bytes; keep less of it, or none");
            return Err(Refusal::new(Code::RequestTooLarge, detail).into());
        }
        if self.sparse_request.is_some() {
            self.digest()?;
        }
        typed_request::widen_former_fingerprints(&mut self.request);
        Ok(())
    }

    /// Reads the answer to this operation's claim, and guards a grant.
    pub(crate) fn found(&self, mut answer: v1::ClaimAnswer, sent_at: Clocks) -> Result<Found, Error> {
        Ok(match Done::unless_granted(&mut answer)? {
            Some(done) => Found::of(done),
            None => Found::New(Claim::new(self.link.clone(), &self.request, answer, sent_at)),
        })
    }

    /// Claims the key, runs the handler if the claim is granted, and records its verdict.
    ///
    /// The claim stays staged until just before the handler, so a crash before then does not block the key. The lease
    /// is renewed while the handler runs. A handler that can stop early awaits [`Claim::lost`], and one with several
    /// effects calls [`Claim::check`] before each. After [`Verdict::Unknown`], a panic or a cancellation, the record is
    /// indeterminate, and [`on_failure`](Self::on_failure) decides whether a retry runs.
    ///
    /// ```no_run
    /// # mod semel { pub use {semel_client::{self as client, Client}, semel_core::fingerprint, semel_proto as proto}; }
    /// # struct Charge; struct Failure;
    /// # impl Failure { fn never_sent(&self) -> bool { true } }
    /// # impl std::fmt::Display for Failure {
    /// #     fn fmt(&self, _: &mut std::fmt::Formatter) -> std::fmt::Result { Ok(()) } }
    /// # impl Charge { fn to_json(&self) -> String { String::new() } }
    /// # async fn charge(_: &str, _: &str) -> Result<Charge, Failure> { Ok(Charge) }
    /// # async fn example(semel: semel::Client, key: &str, request: &str) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    /// use semel::{client::{Done, Verdict}, fingerprint::Fingerprint};
    ///
    /// let done = semel
    ///     .operation("charge.create")
    ///     .key(key)
    ///     .fingerprint(Fingerprint::json_text(request)?)
    ///     .lease(Duration::from_secs(30))
    ///     .wait(Duration::from_secs(10))
    ///     .run(async |claim| match charge(request, claim.downstream_key()).await {
    ///         Ok(charged) => Verdict::completed(201, charged.to_json()),
    ///         Err(failure) if failure.never_sent() => Verdict::no_effect(failure),
    ///         Err(failure) => Verdict::unknown(failure), // kept, never repeated
    ///     })
    ///     .await?;
    /// match done {
    ///     Done::Ran(outcome) | Done::Replayed(outcome) => println!("status {}", outcome.status),
    ///     Done::Conflict(_) => println!("the key belongs to another request, which may have taken effect"),
    ///     Done::InProgress(other) => println!("ask again in {:?}", other.retry_after),
    ///     Done::Indeterminate(unknown) => println!("nobody knows: {}", unknown.reason),
    ///     Done::Expired(_) => println!("it was done long ago"),
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::Unrecorded`] if the effect happened but its outcome could not be recorded. After any other error this
    /// attempt had no effect: the handler did not run, or it reported none ([`Error::NoEffect`]).
    pub async fn run(self, handler: impl AsyncFnOnce(&Claim) -> Verdict) -> Result<Done, Error> {
        self.without_receipt()?.run_with_receipt(handler).await
    }

    /// Like [`run`](Self::run), but accepts [`OnFailure::Receipt`]: the handler must read and write the receipt.
    #[doc(hidden)]
    pub async fn run_with_receipt(self, handler: impl AsyncFnOnce(&Claim) -> Verdict) -> Result<Done, Error> {
        self.claim().await?.run(handler).await
    }

    /// Handles one delivery of a message as [`run`](Self::run) does, and says what to tell the broker. Use an id that
    /// stays the same across redeliveries as the key. For [`created_at`](Self::created_at), use a time that the producer put
    /// into the message, never the broker's timestamp: a republished copy gets a new one.
    ///
    /// ```no_run
    /// # use semel_client::{Client, Disposition, Verdict};
    /// # async fn ship(_: &str) -> Verdict { Verdict::completed(200, "") }
    /// # async fn example(semel: Client, message_id: &str, body: &str) {
    /// let delivery = semel.operation("order.ship").key(message_id).request_json(body);
    /// match delivery.consume(async |claim| ship(claim.downstream_key()).await).await {
    ///     Disposition::Ack => println!("ack"),
    ///     Disposition::RetryLater { after, .. } => println!("redeliver in {after:?}"),
    ///     Disposition::DeadLetter { reason } => println!("dead letter: {reason}"),
    /// }
    /// # }
    /// ```
    pub async fn consume(self, handler: impl AsyncFnOnce(&Claim) -> Verdict) -> Disposition {
        Disposition::of(&self.with_message_key().run(handler).await)
    }

    pub(crate) fn with_message_key(mut self) -> Self {
        let own = self.request.record.iter_mut().map(|record| &mut record.key);
        for key in own.chain(self.request.formerly.iter_mut().map(|former| &mut former.key)) {
            *key = message_key(&key);
        }
        self
    }

    /// Refuses to promise a receipt for a handler that writes none.
    pub(crate) fn without_receipt(self) -> Result<Self, Error> {
        if self.request.on_failure() == v1::OnFailure::Receipt {
            return Err(Error::setting("on_failure", "for receipt, pass the operation to receipts::Receipts::run"));
        }
        Ok(self)
    }

    /// Claims with the promise of a receipt.
    #[cfg(feature = "postgres")]
    pub(crate) async fn claim_with_receipt(&self) -> Result<(v1::RecordId, Found), Error> {
        if !matches!(self.request.on_failure(), v1::OnFailure::Unspecified | v1::OnFailure::Receipt) {
            return Err(Error::setting("on_failure", "Receipts::run sets it to receipt; remove it"));
        }
        self.clone().on_failure(OnFailure::Receipt).claim_measured().await
    }

    /// Makes the claim staged, and replaces a JSON request by the digest that the server would compute from it.
    pub(crate) fn staged_with_digest(mut self) -> Result<Self, Error> {
        self.request.staged = Some(true);
        self.prepare()?;
        self.digest()?;
        Ok(self)
    }

    fn digest(&mut self) -> Result<(), Error> {
        let Some(text) = self.request.request.take_if(|_| self.request.fingerprints.is_empty()) else { return Ok(()) };
        let invalid = |field, error: &dyn std::error::Error| Refusal::invalid(format!("{field}: {error}"));
        let ignore = Ignore::new(self.request.ignore.drain(..)).map_err(|error| invalid("ignore", &error))?;
        let of = |text: Bytes| {
            let request = Json::parse(&text).map_err(|error| invalid("request", &error))?;
            Fingerprint::json_without(&request, &ignore).map_err(|error| invalid("request", &error))
        };
        let (whole, sparse) = (of(text)?, self.sparse_request.take().map(of).transpose()?);
        self.add_fingerprint(whole);
        for further in sparse.into_iter().flat_map(|sparse| typed_request::further_fingerprints(whole, sparse)) {
            self.add_fingerprint(further);
        }
        Ok(())
    }

    pub(crate) fn request(&self) -> &v1::ClaimRequest {
        &self.request
    }

    pub(crate) fn has_resolver(&self) -> bool {
        self.lookup.is_some()
    }

    pub(crate) fn client(&self) -> crate::Client {
        crate::Client { link: self.link.clone() }
    }
}

// The request, the key and the labels are the caller's data, which a log must not get.
impl fmt::Debug for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Operation").field("name", &self.name()).finish_non_exhaustive()
    }
}

fn seconds(window: Duration) -> u32 {
    u32::try_from(window.as_secs()).unwrap_or(u32::MAX)
}

/// A claim that may have been granted without anybody knowing.
struct Unanswered<'a> {
    link: &'a Arc<Link>,
    request: Option<v1::ClaimRequest>,
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if let Some(request) = self.request.take() {
            self.link.reports.push(self.link, v1::item::Command::Claim(request).into());
        }
    }
}
