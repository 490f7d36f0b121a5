//! Refuses to say that nothing has happened under a name that is probably a mistake (R40).

use std::{collections::BTreeMap, sync::Arc};

use semel_core::{
    id::{Key, Operation, Principal, RecordId, Uuid, is_guessable_key},
    planted,
    refusal::Refusal,
    routes,
};
use semel_records::{
    data::{Head, RecordRef, Stored, WHILE_OPEN},
    rules::{
        State,
        key::{names, read::holders},
    },
};

use super::{misspelling, near_keys::NearKeys};
use crate::{
    admission::work,
    auth::Caller,
    service::{
        identity::{
            users::{is_form_of, looks_hashed},
            webhooks,
        },
        read::{lookup, search},
        replica::{Replica, Target, log::Log, names::DOWNSTREAM_KEY_PREFIX},
        request::route,
    },
};

/// Records of an operation that show whether its keys have principals.
const SAMPLE_RECORDS: usize = 128;
/// Records of an operation whose keys are compared with an unused one. In a larger operation, their forms stand for the rest.
const NEAR_RECORDS: usize = 1024;
/// Names of an operation without records that show where its requests are stored.
const SAMPLE_POINTERS: usize = 8;
/// Records with UUIDs that make a short key of their operation unlikely.
const UUIDS_MIN: usize = 3;
/// Other routes that stand in for one without records.
const SAMPLE_ROUTES: usize = 4;
/// The principal of a durable function's guests.
const ANONYMOUS: &str = "anonymous";

fn is_pattern(path: &str) -> bool {
    path.contains(['{', '<']) || path.contains("/:")
}

pub(crate) fn as_guest(id: &RecordId) -> RecordId {
    RecordId { principal: Principal::parse("").expect("a principal may be empty"), ..id.clone() }
}

/// What some records of a key's operations look like.
#[derive(Clone, Copy, Default)]
pub(crate) struct Sample {
    sampled: usize,
    with_principal: usize,
    /// Without a principal, and not a step or what remains of one.
    guests: usize,
    /// Calls of a durable function, which always have a principal.
    calls: usize,
    anonymous: usize,
    of_webhooks: usize,
    /// Steps of another operation's requests.
    steps: usize,
    uuids: usize,
    /// The longest evidence window of a request, s.
    pub longest_window_s: u32,
}

impl Sample {
    pub(crate) fn of(replica: &Replica<impl Log>, names: &[Target]) -> Result<Self, Refusal> {
        let operations: BTreeMap<_, _> = names.iter().map(|one| (one.record.operation, one)).collect();
        let mut sample = Self::default();
        for (operation, Target { names, record, .. }) in operations {
            let heads = replica.records.read().scan_heads(&record.tenant, Some(operation), None, SAMPLE_RECORDS).found;
            for (other, head) in heads.iter().filter(|(_, head)| is_request(head)) {
                let id = names.opened_id(other, &head.id)?;
                sample.sampled += 1;
                sample.longest_window_s = sample.longest_window_s.max(window_s(head));
                sample.uuids += usize::from(Uuid::parse_hyphenated(&id.key.as_str().to_ascii_lowercase()).is_some());
                let has_principal = !id.principal.as_str().is_empty();
                sample.with_principal += usize::from(has_principal);
                sample.guests += usize::from(!has_principal && !is_downstream_key(&id.key));
                sample.calls += usize::from(has_principal && head.terms.has_steps());
                sample.anonymous += usize::from(is_form_of(id.principal.as_str(), ANONYMOUS));
                let request = head.terms.step_of.map(|request| request.within(&record.tenant));
                sample.steps += usize::from(request.is_some_and(|request| request.operation != operation));
                sample.of_webhooks += usize::from(webhooks::event_of(&id.key).is_some());
            }
        }
        Ok(sample)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sampled == 0
    }

    /// Whether there are records, and none of them has a principal.
    pub(crate) fn has_only_guests(&self) -> bool {
        self.sampled > 0 && self.with_principal == 0
    }
}

/// A key that has no record under any of its names.
pub(crate) struct Unused<'a, L> {
    pub replica: &'a Replica<L>,
    pub caller: &'a Caller,
    /// Never empty. The first has the key as it was given.
    pub names: &'a [Target],
    /// The operation as it was given.
    pub operation: &'a str,
    /// None if the request left it out.
    pub principal: Option<&'a str>,
    pub sample: Sample,
    /// Whether the caller has listed former names, and so vouches for the operation.
    pub has_formerly: bool,
    /// An operator doesn't know what a deploy has renamed.
    pub is_by_operator: bool,
}

impl<L: Log> Unused<'_, L> {
    /// Refuses to say that nothing has happened under a name that no request would have had. Returns a sample of its
    /// operation, or of other routes if that has no records.
    pub(crate) async fn check_plausible(&self) -> Result<Sample, Refusal> {
        let given = self.operation;
        let texts = [given, self.names[0].id.key.as_str(), self.principal.unwrap_or_default()];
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
        self.check_not_anonymous()?;
        self.check_key_spelling()?;
        if !planted!(LabelTakenForKey) {
            self.check_not_a_label().await?;
        }
        if ![planted!(NearKeyCancelled), planted!(KeyCaseMatters)].contains(&true) {
            self.check_no_near_key()?;
        }
        let sample = if self.sample.sampled == 0 { self.check_unused(given).await? } else { self.sample };
        // An application may use a downstream key as the key of a request without a user.
        let may_be_guests = sample.guests > 0 || is_downstream_key(&self.names[0].id.key);
        if self.principal.is_none() && (sample.calls > 0 || !(sample.is_empty() || may_be_guests)) {
            return Err(Refusal::invalid(
                "keys like this one belong to users; give the user's id as principal. Give an empty one only if a guest \
                 sent the request",
            ));
        }
        Ok(sample)
    }

    /// Refuses to say that nothing has happened to a webhook's event, whose deliveries have keys of their own.
    pub(crate) fn check_not_an_event(&self) -> Result<(), Refusal> {
        // The operation's first delivery may have come since the sample was taken.
        let sample = if self.sample.sampled == 0 { Sample::of(self.replica, self.names)? } else { self.sample };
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
            let is_same_route = same_operation(&own.id.operation, &operation);
            let has_key = || self.names.iter().any(|name| has_run(replica, &under(name)));
            let suspect_from = misspelling::records_to_suspect(given, operation.as_str()).filter(|_| !is_same_route);
            // A restore may have lost the key's record, and then only the spelling is left to go by.
            let may_be_lost = replica.records.read().globals().quarantine.is_some();
            let is_meant = match suspect_from {
                _ if self.has_formerly => false,
                Some(records) => has_key() || (may_be_lost && Sample::of(replica, &[under(own)])?.sampled >= records),
                None => self.is_by_operator && has_key(),
            };
            if is_meant {
                let other = operation.as_str();
                return Err(Refusal::invalid(format!(
                    "no record has this operation, but the key may belong to `{other}`. If you meant that, or if it is \
                     a former name, give it as the operation or as `formerly`; otherwise repeat the operation as `formerly`"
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

    /// Refuses an empty principal where guests have the principal `anonymous`.
    fn check_not_anonymous(&self) -> Result<(), Refusal> {
        let principal =
            Principal::parse(&crate::service::identity::users::hash(ANONYMOUS)).expect("a hash is a principal");
        let has_key = |name: &Target| {
            has_run(
                self.replica,
                &Target::under(name.names.clone(), RecordId { principal: principal.clone(), ..name.id.clone() }),
            )
        };
        let has_no_other_guests = self.sample.anonymous > 0 && self.sample.guests == 0;
        if self.principal.is_none_or(str::is_empty) && (has_no_other_guests || self.names.iter().any(has_key)) {
            return Err(Refusal::invalid(
                "this operation's guests have the principal `anonymous`; give that, or the user's id",
            ));
        }
        Ok(())
    }

    /// Refuses a key that the same user has sent in a similar spelling.
    fn check_key_spelling(&self) -> Result<(), Refusal> {
        let given = &self.names[0].id.key;
        for key in similar_keys(given.as_str()).filter(|key| self.names.iter().all(|name| name.id.key != *key)) {
            for name in self.names.iter().filter(|name| name.id.key == *given) {
                if has_run(self.replica, &with_key(name, &key)) && !planted!(KeyCaseMatters) {
                    return Err(Refusal::invalid(format!(
                        "no record has this key, but one has `{}`; give the key as it was sent",
                        key.as_str()
                    )));
                }
            }
        }
        Ok(())
    }

    /// Refuses a key that may be a shortened or recased form of one that the user has sent.
    fn check_no_near_key(&self) -> Result<(), Refusal> {
        let mut near = NearKeys::of(self.names[0].id.key.as_str());
        let operations: BTreeMap<_, _> = self.names.iter().map(|one| (one.record.operation, one)).collect();
        let mut is_partial = false;
        for (operation, Target { names, record, .. }) in operations {
            let mut heads = Vec::new();
            {
                let state = self.replica.records.read();
                let step = state.scan_heads(&record.tenant, Some(operation), None, NEAR_RECORDS);
                is_partial |= step.reached.is_some();
                for (other, head) in step.found {
                    heads.extend(holders(&*state, &other.tenant, &head, state.globals().time));
                    heads.push((other, head));
                }
            }
            for (other, head) in heads.iter().filter(|(_, head)| is_request(head) && !head.terms.is_step()) {
                let id = names.opened_id(other, &head.id)?;
                let is_users = self.names.iter().any(|name| name.id.principal == id.principal);
                let owner = id.principal.as_str();
                let is_lookalike = self.principal == Some(owner) && looks_hashed(owner);
                let is_shared = owner.is_empty() || is_form_of(owner, ANONYMOUS) || is_lookalike;
                near.see_form(id.key.as_str());
                if is_users && self.names.iter().all(|name| name.id.key != id.key) {
                    near.compare(id.key.as_str(), is_shared);
                }
            }
        }
        if near.may_be_meant(is_partial) {
            return Err(Refusal::invalid(
                "no record has this key, but it looks shortened or in another case; give the whole key as it was sent, \
                 which `semel list` shows",
            ));
        }
        Ok(())
    }

    /// Refuses a text that is not the key of a request, but finds it, as its order number does.
    async fn check_not_a_label(&self) -> Result<(), Refusal> {
        let own = &self.names[0];
        // Where keys differ only in their digits, a label such as `replaces` may well name another key.
        let shape = |key: &Key| key.as_str().replace(|c: char| c.is_ascii_digit(), "");
        let is_meant = |id: &RecordId| {
            let mut names = self.names.iter().filter(|name| same_operation(&name.id.operation, &id.operation));
            let is_users = |name: &Target| {
                self.principal.is_none() || is_form_of(id.principal.as_str(), name.id.principal.as_str())
            };
            // The operation may be a former name of the request's.
            let has_key = |name: &Target| has_run(self.replica, &with_key(name, &id.key));
            (names.any(is_users) || self.names.iter().any(has_key)) && shape(&id.key) != shape(&own.id.key)
        };
        if search::indexed_requests(self.replica, self.caller, own).await?.iter().any(is_meant) {
            return Err(Refusal::invalid(
                "this is a request's label or downstream key, not its idempotency key; look the request up with \
                 `semel find`, and give its key",
            ));
        }
        // A request may get its labels only with its outcome.
        if self.sample.uuids >= self.sample.sampled.max(UUIDS_MIN) && is_guessable_key(own.id.key.as_str()) {
            return Err(Refusal::invalid(
                "this operation's keys are UUIDs; give the request's idempotency key, which `semel list` shows",
            ));
        }
        Ok(())
    }
}

/// The former names of a key's operation that its caller has left out, as the records of both show them. There are none
/// if the key has run under one of its `names`.
pub(super) async fn omitted_former_names(
    replica: &Replica<impl Log>,
    caller: &Caller,
    names: &[Target],
) -> Result<Vec<Operation>, Refusal> {
    let (own, mut found) = (&names[0], Vec::new());
    if names.iter().any(|name| has_run(replica, name)) {
        return Ok(found);
    }
    let is_own = |record: &RecordRef| names.iter().any(|name| name.record.operation == record.operation);
    let sample =
        |of: &RecordRef| replica.records.read().scan_heads(&of.tenant, Some(of.operation), None, SAMPLE_RECORDS).found;
    let leads_here = |head: &Head| {
        head.holders().unwrap_or_default().iter().any(|holder| is_own(&holder.name.within(&own.record.tenant)))
    };
    for operation in lookup::operations(replica, &own.id.tenant, &own.names).await? {
        let under =
            |id: &RecordId| Target::under(own.names.clone(), RecordId { operation: operation.clone(), ..id.clone() });
        let former = under(&own.id).record;
        if is_own(&former) || !names::is_renamed(&*replica.records.read(), &former) {
            continue;
        }
        let _turn = work::exclusive().await;
        // Each request of the new code has reserved the former name. A sample of either operation may have none of them.
        let mut is_former = sample(&former).iter().any(|(_, head)| leads_here(head));
        for (record, head) in sample(&own.record).iter().filter(|(_, head)| is_request(head)) {
            let reserved = under(&own.names.opened_id(record, &head.id)?).record;
            is_former |= replica.records.read().load(&reserved).is_some_and(|head| leads_here(&head));
        }
        // A caller whose credential lacks the name is refused only if the answer would be wrong without it.
        if is_former && (caller.allows(&operation) || names.iter().any(|name| has_run(replica, &under(&name.id)))) {
            found.push(operation);
        }
    }
    Ok(found)
}

/// Whether a key was cancelled after a claim under one of its `names`. That claim has looked at the former names.
pub(super) fn was_claimed_and_cancelled(replica: &Replica<impl Log>, names: &[Target]) -> bool {
    let state = replica.records.read();
    // The cancellation itself has one row of the history.
    let is_after_claim = |head: Arc<Head>| matches!(head.stored, Stored::Cancelled { .. }) && head.rows > 1;
    names.iter().filter_map(|name| state.load(&name.record)).any(is_after_claim)
}

/// Whether a key starts like a downstream key, as that of every step does.
fn is_downstream_key(key: &Key) -> bool {
    key.as_str().starts_with(DOWNSTREAM_KEY_PREFIX)
}

fn with_key(name: &Target, key: &Key) -> Target {
    Target::under(name.names.clone(), RecordId { key: key.clone(), ..name.id.clone() })
}

/// Whether two operations are equal, or are spellings of one route.
fn same_operation(one: &Operation, other: &Operation) -> bool {
    let folded = |operation: &Operation| {
        route(operation.as_str()).map(|(method, path)| routes::canonical_operation(method, path))
    };
    one == other || (folded(one).is_some() && folded(one) == folded(other))
}

/// A key in the other forms that tools show: in either case, and a UUID with or without its hyphens and braces.
fn similar_keys(given: &str) -> impl Iterator<Item = Key> {
    let bare = given.trim_matches(['"', '\'', '{', '}']);
    let digits = bare.to_ascii_lowercase().trim_start_matches("urn:uuid:").replace('-', "");
    let mut forms = vec![given.to_owned(), bare.to_owned()];
    forms.extend(
        Uuid::parse(&digits)
            .into_iter()
            .flat_map(|uuid| [uuid.hyphenated(), format!("{{{}}}", uuid.hyphenated()), digits.clone()]),
    );
    let cased = forms.into_iter().flat_map(|form| [form.to_ascii_lowercase(), form.to_ascii_uppercase(), form]);
    cased.filter_map(|form| Key::parse(&form).ok())
}

/// Checks the spelling of an operation that has no records.
pub(crate) fn check_not_a_pattern(given: &str) -> Result<(), Refusal> {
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

/// The evidence window that a request has, s. 0 for any other head.
pub(crate) fn window_s(head: &Head) -> u32 {
    match &head.stored {
        _ if !is_request(head) || head.terms.is_step() => 0,
        Stored::Completed(_, done) if done.evidence_until < WHILE_OPEN => {
            u32::try_from(done.evidence_until.since_ms(done.completed.at) / 1000).unwrap_or(u32::MAX)
        }
        _ => head.grant().map_or(0, |grant| grant.evidence_s),
    }
}

/// Whether a head is that of a request that no cancellation has made or marked.
fn is_request(head: &Head) -> bool {
    head.grant().is_some() && !head.terms.is_barred
}
