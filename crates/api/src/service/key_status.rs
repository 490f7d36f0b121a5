//! Tells what has become of a key, and cancels it. The rules are in [`semel_core::records::rules::cancel`].
//!
//! The caller names the key as its application knows it. The proxy and the middleware store a folded path and a hashed
//! principal, so those spellings are derived here and count too.

use std::collections::BTreeMap;

use semel_core::{
    fingerprint::Fingerprint,
    id::{Key, Operation, Position, Principal, RecordId, Tenant, Uuid},
    records::{
        codec,
        data::{Cancellation, Command, Feature, Head, Identity, RecordRef, StateWord},
        rules::{State, cancel::Fate, read::holders},
    },
    refusal::{Code, Refusal},
    routes,
};
use semel_storage::seal::Field;

use super::{
    Log,
    answer::Record,
    draft::Draft,
    lookup, misspelling, read,
    recovery::ClaimRecovery,
    replica::{Passed, Replica, Target},
    request::{ClaimRequest, Labels, Statement},
    users::hash,
    webhooks,
};
use crate::{
    admission::work,
    auth::{Caller, Method},
};

/// The most former operations of one request.
pub const FORMERLY_MAX: usize = 4;
/// The `reason` of a cancelled record, and of the answer to a claim on it.
pub const CANCELLED: &str = "cancelled";
/// How often a call starts again because the key's record has changed under it.
const TRIES_MAX: u32 = 8;
/// Records of an operation that show whether its keys have principals.
const SAMPLE_RECORDS: usize = 128;
/// Names of an operation without records that show where its requests are stored.
const SAMPLE_POINTERS: usize = 8;
/// Other routes that stand in for one without records.
const SAMPLE_ROUTES: usize = 4;
/// No request has this digest, which a cancelled record stores as its fingerprint.
pub(crate) const NO_REQUEST: [u8; 32] = *b"semel: this key has no request..";

/// Names a key. The fields are described in `records.proto`.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyRequest {
    pub(crate) tenant: Option<Tenant>,
    /// None if the request left it out, which is not the same as an empty one here.
    pub(crate) principal: Option<String>,
    /// The current operation, then the former ones.
    pub(crate) operations: Vec<String>,
    pub(crate) key: Key,
    pub(crate) reason: Option<Statement>,
}

/// What has become of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyState {
    /// Nothing has happened, and a request would run.
    NotStarted,
    /// A request is running.
    InProgress,
    /// A request may have taken effect.
    Indeterminate,
    /// A request has run.
    Completed,
    /// Nothing has happened, and nothing will.
    Cancelled,
}

/// The answer to both calls.
#[derive(Clone, Debug, PartialEq)]
pub struct StatusAnswer {
    /// What has become of the key.
    pub state: KeyState,
    /// Its record, if it has one that the caller may see.
    pub record: Option<Record>,
    /// The position that the answer reflects.
    pub index: Position,
}

/// The method and path of an operation that is written like a route.
fn route(operation: &str) -> Option<(&str, &str)> {
    let (method, target) = operation.split_once(' ')?;
    let is_route = target.starts_with('/') && method.bytes().all(|byte| byte.is_ascii_alphabetic());
    is_route.then(|| (method, target.split('?').next().unwrap_or(target)))
}

fn is_pattern(path: &str) -> bool {
    path.contains(['{', '<']) || path.contains("/:")
}

fn as_guest(id: &RecordId) -> RecordId {
    RecordId { principal: Principal::parse("").expect("a principal may be empty"), ..id.clone() }
}

impl KeyRequest {
    /// Every name of the key, the one that was given first.
    fn names(&self, tenant: &Tenant) -> Result<Vec<RecordId>, Refusal> {
        let mut operations = Vec::new();
        for given in &self.operations {
            let folded = route(given).map(|(method, path)| routes::canonical_operation(method, path));
            let spellings = [Some(given.clone()), folded].into_iter().flatten();
            let valid: Vec<_> = spellings.filter_map(|text| Operation::parse(&text).ok()).collect();
            if let (true, Err(error)) = (valid.is_empty(), Operation::parse(given)) {
                return Err(Refusal::invalid(error.to_string()));
            }
            operations.extend(valid);
        }
        let id = self.principal.as_deref().unwrap_or_default();
        let principals = [Some(id.to_owned()), (!id.is_empty()).then(|| hash(id))];
        let principals: Vec<_> = principals.iter().flatten().filter_map(|text| Principal::parse(text).ok()).collect();
        // An Idempotency-Key header may have quotes, which are not part of the key.
        let bare = self.key.as_str().strip_prefix('"').and_then(|rest| Key::parse(rest.strip_suffix('"')?).ok());
        // Some tools show a UUID in upper case.
        let lower = self.key.as_str().to_ascii_lowercase();
        let lower = Uuid::parse_hyphenated(&lower).and_then(|_| Key::parse(&lower).ok());
        let mut names = Vec::new();
        for key in std::iter::once(&self.key).chain(&bare).chain(&lower) {
            for (operation, principal) in operations.iter().flat_map(|op| principals.iter().map(move |one| (op, one))) {
                let (tenant, operation, principal) = (tenant.clone(), operation.clone(), principal.clone());
                let name = RecordId { tenant, principal, operation, key: key.clone() };
                if !names.contains(&name) {
                    names.push(name);
                }
            }
        }
        Ok(names)
    }
}

/// What some records of a key's operations look like.
#[derive(Clone, Copy, Default)]
struct Sample {
    sampled: usize,
    with_principal: usize,
    of_webhooks: usize,
    steps: usize,
}

impl Sample {
    fn of(replica: &Replica<impl Log>, names: &[Target]) -> Result<Self, Refusal> {
        let operations: BTreeMap<_, _> = names.iter().map(|one| (one.record.operation, one)).collect();
        let mut sample = Self::default();
        for (operation, Target { names, record, .. }) in operations {
            let heads = replica.records.read().scan_heads(&record.tenant, Some(operation), None, SAMPLE_RECORDS).found;
            for (other, head) in heads.iter().filter(|(_, head)| is_request(head)) {
                let id = names.opened_id(other, &head.id)?;
                sample.sampled += 1;
                sample.with_principal += usize::from(!id.principal.as_str().is_empty());
                sample.steps += usize::from(head.terms.step_of.is_some());
                sample.of_webhooks += usize::from(webhooks::event_of(&id.key).is_some());
            }
        }
        Ok(sample)
    }
}

/// A key under all of its names.
struct Named<'a, L> {
    replica: &'a Replica<L>,
    caller: &'a Caller,
    /// Never empty.
    names: Vec<Target>,
    /// The claim that carries the names.
    claim: ClaimRequest,
    sample: Sample,
}

impl<'a, L: Log> Named<'a, L> {
    /// None if the tenant has never been used, unless the call `opens` it.
    async fn of(
        replica: &'a Replica<L>,
        caller: &'a Caller,
        request: &KeyRequest,
        (method, opens): (Method, bool),
    ) -> Result<Option<Self>, Refusal> {
        caller.permit(method)?;
        let tenant = caller.tenant(request.tenant.as_ref())?;
        let ids = request.names(&tenant)?;
        let first = ids.iter().find(|id| caller.allows(&id.operation)).unwrap_or(&ids[0]);
        caller.authorize(method, request.tenant.as_ref(), &first.operation)?;
        replica.log.barrier().await?;
        replica.judge(caller, Some(&tenant))?;
        let keys = if opens { Some(replica.names_or_open(&tenant).await?) } else { replica.names_of(&tenant)? };
        let Some(keys) = keys else { return Ok(None) };
        let mut names = Vec::new();
        for target in ids.into_iter().map(|id| Target::under(keys.clone(), id)) {
            if caller.allows(&target.id.operation) {
                names.push(target);
            } else if replica.records.read().counters(&tenant, Some(target.record.operation)).bytes > 0 {
                // An answer without this spelling could be wrong.
                caller.authorize(method, request.tenant.as_ref(), &target.id.operation)?;
            }
        }
        let sample = Sample::of(replica, &names)?;
        if sample.sampled > 0 && sample.with_principal == 0 {
            // The route may have no principals at all, so a late request could come without this one.
            for id in names.iter().map(|one| as_guest(&one.id)).collect::<Vec<_>>() {
                if names.iter().all(|known| known.id != id) {
                    names.push(Target::under(keys.clone(), id));
                }
            }
        }
        let claim = ClaimRequest {
            record: names[0].id.clone().into(),
            fingerprints: vec![Fingerprint::new(1, NO_REQUEST)],
            attempt_id: None,
            lease_ms: None,
            wait_ms: 0,
            staged: true,
            on_lapse: None,
            labels: Labels::default(),
            first_sent_at: None,
            replay_s: None,
            evidence_s: None,
            ttl_ms: None,
            recovery: ClaimRecovery::default(),
        };
        Ok(Some(Self { replica, caller, names, claim, sample }))
    }

    async fn draft(&self) -> Result<Draft<'_>, Refusal> {
        let all = self.names.iter().map(|target| Identity::current(&target.record)).collect();
        let created_at = self.replica.created_at(&self.names[0].record, &self.claim).await?;
        Ok(Draft::of(&self.names[0], all, &self.claim, None, created_at))
    }

    /// Reads the key, and whether a cancellation would change anything. None if its record changed meanwhile.
    async fn read(&self) -> Result<Option<(StatusAnswer, bool)>, Refusal> {
        let (replica, draft, mut passed) = (self.replica, self.draft().await?, Passed::default());
        for name in &self.names {
            replica.settle(&name.record, &mut passed).await?;
            replica.wait_for_late_report(&name.record).await?;
        }
        let look = || {
            let state = replica.records.read();
            (draft.fate(&*state), draft.would_cancel(&*state), state.globals().position)
        };
        let (fate, may_change, index) = look();
        let holder = match &fate {
            Fate::Unknown | Fate::Lost => {
                let state = if fate == Fate::Lost { KeyState::Indeterminate } else { KeyState::NotStarted };
                return Ok(Some((StatusAnswer { state, record: None, index }, may_change)));
            }
            Fate::Staged(holder) | Fate::Recorded(holder) => holder,
        };
        let now = replica.settle(holder, &mut passed).await?;
        let Some(head) = replica.records.read().load(holder).filter(|head| head.grant().is_some()) else {
            return Ok(None);
        };
        let keys = &self.names[0].names;
        let target = Target::under(keys.clone(), keys.opened_id(holder, &head.id)?);
        if target.id.principal.as_str().is_empty() && !self.names[0].id.principal.as_str().is_empty() {
            return Err(Refusal::invalid("this key's record has no principal; leave the principal out"));
        }
        let with_outcome = self.caller.permit(Method::GetOutcome).is_ok();
        let record = match read::record(replica, self.caller, &target, with_outcome).await {
            Err(refusal) if refusal.code == Code::NotFound => return Ok(None),
            record => record?,
        };
        if look().0 != fate {
            return Ok(None);
        }
        let is_staged = matches!(fate, Fate::Staged(_));
        let has_lapsed = record.lease_deadline.is_some_and(|end| end <= now);
        let state = match record.state {
            StateWord::InProgress if is_staged && has_lapsed => KeyState::NotStarted,
            StateWord::InProgress if !has_lapsed => KeyState::InProgress,
            StateWord::Expired if record.reason.as_ref().is_some_and(|why| why.0 == CANCELLED) => KeyState::Cancelled,
            StateWord::Completed | StateWord::Expired => KeyState::Completed,
            _ => KeyState::Indeterminate,
        };
        let index = record.index;
        let record = self.caller.allows(&record.id.operation).then_some(record);
        Ok(Some((StatusAnswer { state, record, index }, may_change)))
    }

    /// Refuses to say that nothing has happened under a name that no request would have had.
    async fn check_plausible(&self, request: &KeyRequest) -> Result<(), Refusal> {
        let given = request.operations[0].as_str();
        let texts = [given, request.key.as_str(), request.principal.as_deref().unwrap_or_default()];
        if texts.iter().any(|text| text.trim() != *text) {
            return Err(Refusal::invalid("the operation, key or principal starts or ends with a space; remove it"));
        }
        if self.sample.sampled > 0 && self.sample.steps == self.sample.sampled {
            return Err(Refusal::invalid("this operation is a step; give the operation and key of its request"));
        }
        let has_run_as_guest = |name: &Target| {
            let guest = Target::under(name.names.clone(), as_guest(&name.id));
            let head = self.replica.records.read().load(&guest.record);
            guest.id != name.id && head.is_some_and(|head| is_request(&head))
        };
        if self.names.iter().any(has_run_as_guest) {
            return Err(Refusal::invalid(
                "this user has no such key, but a guest has; if that is the same customer, give an empty principal",
            ));
        }
        let sample = if self.sample.sampled == 0 { self.check_unused(given).await? } else { self.sample };
        if request.principal.is_none() && sample.sampled > 0 && sample.with_principal == sample.sampled {
            return Err(Refusal::invalid(
                "keys like this one belong to users; give the user's id as principal. Give an empty one only if a guest \
                 sent the request",
            ));
        }
        Ok(())
    }

    /// Refuses to say that nothing has happened to a webhook's event, whose deliveries have keys of their own.
    fn check_not_an_event(&self) -> Result<(), Refusal> {
        // The operation's first delivery may have come since the sample was taken.
        let sample = if self.sample.sampled == 0 { Sample::of(self.replica, &self.names)? } else { self.sample };
        if sample.of_webhooks * 2 > sample.sampled && webhooks::event_of(&self.names[0].id.key).is_none() {
            return Err(Refusal::invalid(
                "this operation's keys are a webhook's, which have the form ID@SCOPE with a scope for each subscriber; \
                 take the scope from `semel list`, and give the whole key",
            ));
        }
        Ok(())
    }

    /// Checks an operation that has no records. A path with an id is new for each id, so this returns a sample of the
    /// other routes.
    async fn check_unused(&self, given: &str) -> Result<Sample, Refusal> {
        let (replica, own) = (self.replica, &self.names[0]);
        let path = route(given).map(|(_, path)| routes::fold(path.as_bytes()));
        check_not_a_pattern(given)?;
        if let Some(operation) = self.stored_under()? {
            return Err(Refusal::invalid(format!(
                "no record has this operation, because its requests are stored under `{operation}`; give that instead"
            )));
        }
        let mut other_routes = Vec::new();
        let operations = lookup::operations(replica, &own.id.tenant, &own.names).await?;
        // The operation itself is listed if its first request has come since the sample was taken.
        let is_other = |operation: &Operation| self.names.iter().all(|name| name.id.operation != *operation);
        for operation in operations.into_iter().filter(|one| is_other(one) && self.caller.allows(one)) {
            let _turn = work::exclusive().await;
            let under = |name: &Target| {
                Target::under(own.names.clone(), RecordId { operation: operation.clone(), ..name.id.clone() })
            };
            let folded = |operation| route(operation).map(|(method, path)| routes::canonical_operation(method, path));
            let is_same_route = path.is_some() && folded(given) == folded(operation.as_str());
            let has_key = || self.names.iter().any(|name| has_run(replica, &under(name)));
            if let Some(records) = misspelling::records_to_suspect(given, operation.as_str()).filter(|_| !is_same_route)
                && (Sample::of(replica, &[under(own)])?.sampled >= records || has_key())
            {
                return Err(Refusal::invalid(format!(
                    "no record has this operation, but some have `{}`; check its spelling",
                    operation.as_str()
                )));
            }
            let Some(path) = &path else { continue };
            // The route may have an `operation` of its own, or be mounted under a prefix.
            let other_path = route(operation.as_str()).map(|(_, other)| other);
            let may_be_meant =
                other_path.is_none_or(|other| is_pattern(other) || other.ends_with(path) || path.ends_with(other));
            if may_be_meant && has_key() {
                return Err(Refusal::invalid(format!(
                    "no record has this operation, but the key has one under `{}`; give that as the operation",
                    operation.as_str()
                )));
            }
            if other_path.is_some() && other_routes.len() < SAMPLE_ROUTES {
                other_routes.push(under(own));
            }
        }
        Sample::of(replica, &other_routes)
    }

    /// The operation that this one's names point to, as a route's path does if the route has an `operation`.
    fn stored_under(&self) -> Result<Option<Operation>, Refusal> {
        let state = self.replica.records.read();
        let is_own = |record: &RecordRef| self.names.iter().any(|name| name.record.operation == record.operation);
        let operations: BTreeMap<_, _> = self.names.iter().map(|one| (one.record.operation, one)).collect();
        for (operation, Target { names, record, .. }) in operations {
            let pointers = state.scan_heads(&record.tenant, Some(operation), None, SAMPLE_POINTERS).found;
            // Only an operation that is being renamed has an empty reservation. Requests look under that name too.
            if pointers.iter().any(|(_, head)| head.holders() == Some(&[])) {
                continue;
            }
            for (name, head) in pointers {
                let holders = holders(&*state, &name.tenant, &head, state.globals().time);
                for (holder, head) in holders.iter().filter(|(holder, _)| !is_own(holder)) {
                    let other = names.opened_id(holder, &head.id)?.operation;
                    // Another spelling of the path reserves the folded one, so a cancellation reaches it.
                    let is_spelling = route(other.as_str()).is_some_and(|(_, path)| !is_pattern(path));
                    if !is_spelling && self.caller.allows(&other) && is_request(head) {
                        return Ok(Some(other));
                    }
                }
            }
        }
        Ok(None)
    }

    async fn propose(&self, reason: Option<&Statement>) -> Result<(), Refusal> {
        let (caller, own) = (self.caller, &self.names[0]);
        let evidence = reason.map_or(CANCELLED.to_owned(), |reason| format!("{CANCELLED}: {}", reason.as_str()));
        let draft = self.draft().await?;
        let by = Box::new(Cancellation {
            actor: own.names.text(Field::Actor, &own.record, caller.actor(None)),
            evidence: own.names.text(Field::Evidence, &own.record, &evidence),
        });
        let command = Command::Cancel(draft.sealed(caller, own, false), by);
        self.replica.propose_by(caller, codec::pack(command)).await?.answer.map(drop)
    }
}

/// Checks the spelling of an operation that has no records.
fn check_not_a_pattern(given: &str) -> Result<(), Refusal> {
    if route(given).map_or(given.starts_with('/') || given.contains("://"), |(_, path)| is_pattern(path)) {
        return Err(Refusal::invalid(
            "no record has this operation; give the request's method and path, such as `POST /orders/7/pay`, and \
             not a URL or its route's pattern",
        ));
    }
    Ok(())
}

/// Whether a name has or points to a record that is not a cancellation.
fn has_run(replica: &Replica<impl Log>, name: &Target) -> bool {
    let state = replica.records.read();
    let Some(head) = state.load(&name.record) else { return false };
    let holders = holders(&*state, &name.record.tenant, &head, state.globals().time);
    let mut heads = holders.into_iter().map(|(_, head)| head).chain([head]);
    heads.any(|head| is_request(&head))
}

/// Whether a head is that of a request that no cancellation has made or marked.
fn is_request(head: &Head) -> bool {
    head.grant().is_some() && !head.terms.is_barred
}

fn unsteady() -> Refusal {
    Refusal::new(Code::Unavailable, "the key's record keeps changing; retry")
}

pub(super) async fn key_status(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: KeyRequest,
) -> Result<StatusAnswer, Refusal> {
    let Some(named) = Named::of(replica, caller, &request, (Method::Get, false)).await? else {
        let may_be_lost = replica.records.read().globals().doubt.is_some();
        if may_be_lost {
            check_not_a_pattern(&request.operations[0])?;
        }
        let state = if may_be_lost { KeyState::Indeterminate } else { KeyState::NotStarted };
        return Ok(StatusAnswer { state, record: None, index: replica.position() });
    };
    for _ in 0..TRIES_MAX {
        if let Some((answer, may_change)) = named.read().await? {
            // In a quarantine too, this refuses the names that `cancel` would refuse. Dry runs rely on that.
            let is_unknown = answer.record.is_none() && (may_change || answer.state == KeyState::NotStarted);
            if is_unknown || matches!(answer.state, KeyState::NotStarted | KeyState::Cancelled) {
                named.check_not_an_event()?;
            }
            if is_unknown {
                named.check_plausible(&request).await?;
            }
            return Ok(answer);
        }
    }
    Err(unsteady())
}

pub(super) async fn cancel(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: KeyRequest,
) -> Result<StatusAnswer, Refusal> {
    let method = if caller.permit(Method::Claim).is_ok() { Method::Claim } else { Method::Resolve };
    let named = Named::of(replica, caller, &request, (method, true)).await?.ok_or_else(unsteady)?;
    if !replica.supports(Feature::Cancellation).await? {
        return Err(Refusal::invalid("this cluster does not support cancel yet; upgrade every node to 0.4.0 first"));
    }
    for _ in 0..TRIES_MAX {
        let found = named.read().await?;
        if found.as_ref().is_some_and(|(answer, may_change)| *may_change || answer.state == KeyState::Cancelled) {
            named.check_not_an_event()?;
        }
        match found {
            Some((answer, false)) => return Ok(answer),
            Some((answer, true)) => {
                if answer.record.is_none() {
                    named.check_plausible(&request).await?;
                }
                named.propose(request.reason.as_ref()).await?;
            }
            None => {}
        }
    }
    Err(unsteady())
}
