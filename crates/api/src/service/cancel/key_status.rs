//! Tells what has become of a key, and cancels it. The rules are in [`semel_records::rules::key::cancel`].
//!
//! The caller names the key as its application knows it. The proxy and the middleware store a folded path and a hashed
//! principal, so those spellings are derived here and count too.

use std::sync::Arc;

use semel_core::{
    fingerprint::Fingerprint,
    id::{Key, Operation, Position, Principal, RecordId, Tenant, Uuid},
    planted,
    refusal::{Code, Refusal},
    routes,
};
use semel_records::{
    data::{Cancellation, Command, Feature, Head, Identity, NameOwner, Policy, RecordRef, Standing, StateWord},
    rules::{State, admin::policy::effective, key::cancel::Fate},
};
use semel_storage::encryption::Field;

use super::wrong_names::{
    Sample, Unused, as_guest, check_not_a_pattern, omitted_former_names, was_claimed_and_cancelled, window_s,
};
use crate::{
    auth::{Caller, Method},
    service::{
        answer::{CANCELLED, Record},
        claim::late_reports::wait_for_late_report,
        command::draft::Draft,
        identity::{
            created_at::created_at,
            resolution::{is_cancellation, resolve_name},
            users::{has_hashing_scheme, hash, looks_hashed, may_have_hashed_id},
        },
        read,
        replica::{Passed, Replica, Target, log::Log},
        request::{ClaimRecovery, ClaimRequest, Labels, Statement, route},
    },
};

/// The most former operations of one request.
pub const FORMERLY_MAX: usize = 4;
/// The refusal of a key that another user has sent.
pub const OTHER_PRINCIPAL: &str = "this key belongs to another principal; give the id of the user who sent it";
/// How often a call starts again because the key's record has changed under it.
const TRIES_MAX: u32 = 8;
/// No request has this digest, which a cancelled record stores as its fingerprint.
pub(crate) const NO_REQUEST: [u8; 32] = *b"semel: this key has no request..";

/// Names a key.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyRequest {
    /// None: the caller's own.
    pub tenant: Option<Tenant>,
    /// None if the request left it out, which is not the same as an empty one here.
    pub principal: Option<String>,
    /// Whether the name comes from a record or from an operator, so that the principal may be a hashed id.
    pub is_stored_principal: bool,
    /// The current operation, then the former ones.
    pub operations: Vec<String>,
    /// The key as its sender knows it.
    pub key: Key,
    /// Why it is cancelled.
    pub reason: Option<Statement>,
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

impl KeyRequest {
    /// Every name of the key, the one that was given first. `formerly` has further operations.
    fn names(&self, tenant: &Tenant, formerly: &[Operation]) -> Result<Vec<RecordId>, Refusal> {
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
        operations.extend_from_slice(formerly);
        let id = self.principal.as_deref().unwrap_or_default();
        let principals = [Some(id.to_owned()), (!id.is_empty()).then(|| hash(id))];
        let principals: Vec<_> = principals.iter().flatten().filter_map(|text| Principal::parse(text).ok()).collect();
        // An Idempotency-Key header may have quotes, which are not part of the key.
        let bare = self.key.as_str().strip_prefix('"').and_then(|rest| Key::parse(rest.strip_suffix('"')?).ok());
        // Some tools send or show a UUID in upper case.
        let uuid = Uuid::parse_hyphenated(&bare.as_ref().unwrap_or(&self.key).as_str().to_ascii_lowercase());
        let cases = uuid
            .filter(|_| !planted!(KeyCaseMatters))
            .map(|uuid| [uuid.hyphenated(), uuid.hyphenated().to_ascii_uppercase()]);
        let cases: Vec<_> = cases.iter().flatten().filter_map(|text| Key::parse(text).ok()).collect();
        let mut names = Vec::new();
        for key in std::iter::once(&self.key).chain(&bare).chain(&cases) {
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

/// A key under all of its names.
struct Named<'a, L> {
    replica: &'a Replica<L>,
    caller: &'a Caller,
    request: &'a KeyRequest,
    /// Never empty.
    names: Vec<Target>,
    /// The claim that carries the names.
    claim: ClaimRequest,
    sample: Sample,
    /// Whether the cluster stores which names have a hashed id.
    tells_hashes: bool,
}

impl<'a, L: Log> Named<'a, L> {
    /// None if the tenant has never been used, unless the call `opens` it.
    async fn of(
        replica: &'a Replica<L>,
        caller: &'a Caller,
        request: &'a KeyRequest,
        (method, opens): (Method, bool),
    ) -> Result<Option<Self>, Refusal> {
        caller.permit(method)?;
        let tenant = caller.tenant(request.tenant.as_ref())?;
        let ids = request.names(&tenant, &[])?;
        let first = ids.iter().find(|id| caller.allows(&id.operation)).unwrap_or(&ids[0]);
        caller.authorize(method, request.tenant.as_ref(), &first.operation)?;
        replica.log.barrier().await?;
        replica.judge(caller, Some(&tenant))?;
        let keys = if opens { Some(replica.names_or_open(&tenant).await?) } else { replica.names_of(&tenant)? };
        let Some(keys) = keys else { return Ok(None) };
        let allowed = |ids: Vec<RecordId>| {
            let mut names = Vec::new();
            for target in ids.into_iter().map(|id| Target::under(keys.clone(), id)) {
                if caller.allows(&target.id.operation) {
                    names.push(target);
                } else if replica.records.read().counters(&tenant, Some(target.record.operation)).bytes > 0 {
                    // An answer without this spelling could be wrong.
                    caller.authorize(method, request.tenant.as_ref(), &target.id.operation)?;
                }
            }
            Ok::<_, Refusal>(names)
        };
        let mut names = allowed(ids)?;
        // The owner of a cancelled key asks for its status, and must not wait for a search of all operations.
        let is_known = !opens && was_claimed_and_cancelled(replica, &names);
        let formerly = if is_known { Vec::new() } else { omitted_former_names(replica, caller, &names).await? };
        if !formerly.is_empty() {
            names = allowed(request.names(&tenant, &formerly[..formerly.len().min(FORMERLY_MAX)])?)?;
        }
        let sample = Sample::of(replica, &names)?;
        if sample.has_only_guests() {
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
        let tells_hashes = Feature::HashedIds.is_on(replica.records.read().globals());
        Ok(Some(Self { replica, caller, request, names, claim, sample, tells_hashes }))
    }

    fn unused(&self) -> Unused<'_, L> {
        let Self { replica, caller, request, sample, .. } = *self;
        let (operation, principal) = (&request.operations[0], request.principal.as_deref());
        let (has_formerly, is_by_operator) = (request.operations.len() > 1, request.is_stored_principal);
        Unused { replica, caller, names: &self.names, operation, principal, sample, has_formerly, is_by_operator }
    }

    /// R39: which form of the user's id a name has, where that keeps two users apart.
    fn owner(&self, name: &Target) -> NameOwner {
        let principal = name.id.principal.as_str();
        match self.request.principal.as_deref().filter(|_| self.tells_hashes) {
            Some(given) if principal == hash(given) => NameOwner::Hashed,
            Some(_) if self.user_id() == Some(principal) && looks_hashed(principal) => NameOwner::Readable,
            _ => NameOwner::Named,
        }
    }

    /// The record that a name has, unless it is certainly another user's.
    fn head(&self, name: &Target) -> Option<Arc<Head>> {
        let state = self.replica.records.read();
        state.load(&name.record).filter(|head| {
            Standing::of(Some(head), state.globals().time, state.globals()).present().is_some()
                && !self.owner(name).disowns(head.terms.owner)
        })
    }

    /// R39: the names that are not another user's, and then the records that they lead to. Never empty.
    fn own_names(&self) -> Result<Vec<Target>, Refusal> {
        self.names_without(|name| self.may_have_id_as_hash(name))
    }

    fn names_without(&self, is_suspect: impl Fn(&Target) -> bool) -> Result<Vec<Target>, Refusal> {
        let (mut names, mut holders) = (Vec::new(), Vec::new());
        for name in &self.names {
            let given = self.request.principal.as_deref().unwrap_or_default();
            let mut found = resolve_name(self.replica, given, name, self.owner(name))?;
            found.has_others |= is_suspect(name) || found.holders.iter().any(&is_suspect);
            found.holders.retain(|one| !is_suspect(one));
            names.extend((!found.has_others || planted!(StatusOfOtherUser)).then(|| name.clone()));
            holders.extend(found.holders);
        }
        // The caller may have meant that user, so "nothing has happened" could be false.
        if names.len() < self.names.len() && holders.is_empty() && names.iter().all(|name| self.head(name).is_none()) {
            return Err(Refusal::invalid(OTHER_PRINCIPAL));
        }
        for holder in holders {
            if names.iter().all(|known| known.id != holder.id) {
                names.push(holder);
            }
        }
        // A cancellation is stored under the first name, which must be this user's alone.
        names.sort_by_key(|name| self.owner(name) == NameOwner::Readable);
        Ok(names)
    }

    /// The principal, unless it may have been copied from a record.
    fn user_id(&self) -> Option<&str> {
        self.request.principal.as_deref().filter(|_| !self.request.is_stored_principal)
    }

    /// R39: whether a record that doesn't say so may be that of a user whose hashed id is the caller's own id. It may have
    /// either form of that user's id, because one with the readable id reserves the hashed one.
    fn may_have_id_as_hash(&self, name: &Target) -> bool {
        let (Some(given), Some(head)) = (self.user_id(), self.head(name)) else { return false };
        let principal = name.id.principal.as_str();
        let is_hash = if principal == given {
            may_have_hashed_id(principal, &head)
        } else {
            (has_hashing_scheme(&head) || is_cancellation(&head)) && hash(principal) == given
        };
        is_hash && !planted!(HashTakenForId)
    }

    async fn draft<'c>(&self, names: &[Target], claim: &'c ClaimRequest) -> Result<Draft<'c>, Refusal> {
        let all =
            names.iter().map(|one| Identity { owner: self.owner(one), ..Identity::current(&one.record) }).collect();
        let created_at = created_at(self.replica, &names[0].record, claim);
        Ok(Draft::of(&names[0], all, claim, None, created_at))
    }

    /// R40: the window that a request with this key may ask for, s, if that is longer than the policy's. `similar` has
    /// records of its operation, or of other routes. An operation without records may ask for any, and gets the default.
    fn window_s(&self, names: &[Target], similar: Sample) -> Option<u32> {
        let state = self.replica.records.read();
        let own = names.iter().filter_map(|name| state.load(&name.record)).map(|head| window_s(&head));
        let unseen_s = if self.sample.is_empty() { Policy::default().evidence_s } else { 0 };
        let longest_s = own.chain([similar.longest_window_s, unseen_s]).max()?;
        let is_longer = |name: &Target| longest_s > effective(&*state, &name.record).windows_s(None, None).1;
        names.iter().all(is_longer).then_some(longest_s)
    }

    /// Reads the key, and whether a cancellation would change anything. None if its record changed meanwhile.
    async fn read(&self) -> Result<Option<(StatusAnswer, bool)>, Refusal> {
        let (replica, mut passed) = (self.replica, Passed::default());
        for name in &self.names {
            replica.settle(&name.record, &mut passed).await?;
            wait_for_late_report(replica, &name.record).await?;
        }
        let names = self.own_names()?;
        let draft = self.draft(&names, &self.claim).await?;
        let look = || {
            let state = replica.records.read();
            (draft.fate(&*state), draft.would_cancel(&*state), state.globals().position)
        };
        let (fate, may_change, index) = look();
        let holder = match &fate {
            Fate::Unknown | Fate::Lost | Fate::Crowded => {
                let state = if fate == Fate::Unknown { KeyState::NotStarted } else { KeyState::Indeterminate };
                return Ok(Some((StatusAnswer { state, record: None, index }, may_change)));
            }
            Fate::Staged(holder) | Fate::Recorded(holder) => holder,
        };
        let now = replica.settle(holder, &mut passed).await?;
        let Some(head) = replica.records.read().load(holder).filter(|head| head.grant().is_some()) else {
            return Ok(None);
        };
        let is_own = names.iter().any(|name| name.record == *holder) || planted!(StatusOfOtherUser);
        if !is_own && !is_cancellation(&head) {
            return Ok(None);
        }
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
        let record = (is_own && self.caller.allows(&record.id.operation)).then_some(record);
        Ok(Some((StatusAnswer { state, record, index }, may_change)))
    }

    async fn propose(&self, similar: Sample) -> Result<(), Refusal> {
        let names = self.own_names()?;
        let (caller, own, reason) = (self.caller, &names[0], self.request.reason.as_ref());
        let evidence = reason.map_or(CANCELLED.to_owned(), |reason| format!("{CANCELLED}: {}", reason.as_str()));
        let claim = ClaimRequest { evidence_s: self.window_s(&names, similar), ..self.claim.clone() };
        let draft = self.draft(&names, &claim).await?;
        let by = Box::new(Cancellation {
            actor: own.names.text(Field::Actor, &own.record, caller.actor(None)),
            evidence: own.names.text(Field::Evidence, &own.record, &evidence),
        });
        let command = Command::Cancel(draft.sealed_as(caller, own, false), by);
        self.replica.propose_by(caller, command.into()).await?.answer.map(drop)
    }
}

fn unsteady() -> Refusal {
    Refusal::new(Code::Unavailable, "the key's record keeps changing; retry")
}

pub(crate) async fn key_status(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: KeyRequest,
) -> Result<StatusAnswer, Refusal> {
    let Some(named) = Named::of(replica, caller, &request, (Method::Get, false)).await? else {
        let may_be_lost = replica.records.read().globals().quarantine.is_some();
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
                named.unused().check_not_an_event()?;
            }
            if is_unknown {
                named.unused().check_plausible().await?;
            }
            return Ok(answer);
        }
    }
    Err(unsteady())
}

/// The records that a key has under any of its names.
pub(crate) async fn records(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: &KeyRequest,
    method: Method,
) -> Result<Vec<RecordRef>, Refusal> {
    // A wake does no harm, so its principal may always be a record's, as that of a test kit is.
    let stored = KeyRequest { is_stored_principal: true, ..request.clone() };
    let Some(named) = Named::of(replica, caller, &stored, (method, false)).await? else { return Ok(Vec::new()) };
    let allowed = named.names_without(|_| false)?.into_iter().filter(|name| caller.allows(&name.id.operation));
    let found: Vec<_> = allowed.filter(|name| named.head(name).is_some()).map(|name| name.record).collect();
    if found.is_empty() {
        Unused { is_by_operator: request.is_stored_principal, ..named.unused() }.check_plausible().await?;
    }
    Ok(found)
}

pub(crate) async fn cancel(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: KeyRequest,
) -> Result<StatusAnswer, Refusal> {
    let method = if caller.permit(Method::Claim).is_ok() { Method::Claim } else { Method::Resolve };
    let named = Named::of(replica, caller, &request, (method, true)).await?.ok_or_else(unsteady)?;
    for _ in 0..TRIES_MAX {
        let found = named.read().await?;
        if found.as_ref().is_some_and(|(answer, may_change)| *may_change || answer.state == KeyState::Cancelled) {
            named.unused().check_not_an_event()?;
        }
        match found {
            Some((answer, false)) => return Ok(answer),
            Some((answer, true)) => {
                let is_unused = answer.record.is_none();
                let similar = if is_unused { named.unused().check_plausible().await? } else { named.sample };
                named.propose(similar).await?;
            }
            None => {}
        }
    }
    Err(unsteady())
}
