//! Former identities (feature level 5): invariants R22 to R24, and R28.
//!
//! One request can be known under several names, for example before and after its operation was renamed. A claim lists
//! them all, and `locate` finds the one record that answers. A claim's fields are encrypted for one record, so a claim
//! that was addressed to another is refused as [moved](is_moved), and the service sends it again to the
//! [holder](super::Request::holder).

mod renamed;
mod reservation;

use std::sync::Arc;

use bincode::{Decode, Encode};
pub(super) use renamed::is_renamed;
pub use reservation::{Holder, Reservation};

use super::{
    apply::effective,
    cancel::is_cancelled,
    clocks::Clocks,
    command::{Claim, KeyedDigest, RecordRef},
    late_report,
    policy::ExpiredClaims,
    record::{Grant, Head, Moment, Standing},
    recovery::Terms,
    state::State,
};
use crate::{
    id::{KeyedHash, Tenant, Time, Uuid},
    refusal::{Code, Refusal},
};

const MOVED: &str = "the key's record moved to another of its identities; retry the claim";

/// A record's place within its tenant. It is hashed, because a former principal may be a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Name {
    pub(super) operation: KeyedHash,
    record: KeyedHash,
}

impl Name {
    /// The name of a record.
    pub fn of(record: &RecordRef) -> Self {
        Self { operation: record.operation, record: record.record }
    }

    /// The record of this name in a tenant.
    pub fn within(self, tenant: &Tenant) -> RecordRef {
        RecordRef { tenant: tenant.clone(), operation: self.operation, record: self.record }
    }
}

/// R28: whose name it is. Only the service sees principals, so it tells. A record or a reservation keeps the value of
/// the name that made it. The order of the variants is part of the format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum NameOwner {
    /// The principal in the name is the caller.
    #[default]
    Named,
    /// The same, but that principal is a readable id which looks like a hash, so it may be another user's hashed id too.
    Readable,
    /// The name has another principal or none, so other users may list it too. This is a keyed hash of the caller.
    User([u8; 8]),
}

/// One name of a request.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Identity {
    /// The name.
    pub name: Name,
    /// The request as older code fingerprinted it under this name.
    pub fingerprints: Vec<(u32, KeyedDigest)>,
    /// Whether a grant reserves the name.
    pub reserve: bool,
    /// Unrelated requests have this name too, so their reservations don't count.
    pub shared: bool,
    /// How long after its completion a record is still found by this name, s. None: while it exists.
    pub window_s: Option<u32>,
    /// Whose name it is. Needs level 6.
    pub owner: NameOwner,
    /// The application says that it used to run the request under this name. Needs level 6.
    pub is_renamed: bool,
}

impl Identity {
    /// A claim's current name.
    pub fn current(record: &RecordRef) -> Self {
        Self::named(Name::of(record))
    }

    pub(super) fn named(name: Name) -> Self {
        let owner = NameOwner::Named;
        Self { name, fingerprints: Vec::new(), reserve: true, shared: false, window_s: None, owner, is_renamed: false }
    }

    /// Whether a reservation of this name counts for the caller.
    fn follows(&self, holder: &Holder) -> bool {
        let is_other_user = matches!((self.owner, holder.owner), (NameOwner::User(a), NameOwner::User(b)) if a != b);
        !self.shared && (!is_other_user || planted!(ReservationShared))
    }

    /// The grant of a record, if this name still finds it.
    fn finds<'a>(&self, standing: Standing<'a>, now: Time) -> Option<&'a Grant> {
        match (standing, self.window_s) {
            (Standing::Completed { done, .. }, Some(window_s)) if now >= done.completed.at.plus_s(window_s) => None,
            _ => standing.present().map(|(_, grant)| &**grant),
        }
    }
}

/// All names of a claim.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Identities {
    /// The attempt that the caller runs inside of. If it owns the record, the claim gets its grant and changes nothing.
    pub within: Option<Uuid>,
    /// Distinct names. A new record gets the first. Empty: the claim's record is its only name.
    pub all: Vec<Identity>,
    /// Schemes among the claim's fingerprints that are stored for older code, but not compared.
    pub kept_schemes: Vec<u32>,
    /// The caller could not report on the addressed record, so it must not become its owner.
    pub read_only: bool,
}

/// What a record is to a claim. Of several records, the first in this order answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Relation {
    /// An earlier attempt at the same request.
    Same,
    /// Another request.
    Conflict,
    /// The same request, found only by a name with a window.
    Duplicate,
    /// The attempt that the claim runs inside of. It ranks this low because it may not know all of the claim's names.
    Enclosing,
    /// The same request may start afresh: there is no record, or one that never began or may run again.
    Vacant,
}

impl Identities {
    /// The name that a new record gets.
    pub(super) fn first(&self, claim: &Claim) -> Name {
        self.all.first().map_or(Name::of(&claim.record), |identity| identity.name)
    }

    /// Whose the name of a record is, as the claim lists it.
    pub(super) fn owner_of(&self, name: Name) -> NameOwner {
        self.all.iter().find(|identity| identity.name == name).map_or(NameOwner::Named, |identity| identity.owner)
    }

    /// R29: whether the request has a duplicate window or a former name, so that it may run under another downstream key.
    pub(super) fn has_other_names(&self) -> bool {
        self.all.iter().any(|identity| identity.is_renamed || identity.window_s.is_some())
    }

    /// The same, or another operation that it lists has records, as during an upgrade that changes derived names.
    pub(super) fn may_run_elsewhere(&self, state: &impl State, record: &RecordRef) -> bool {
        let has_records = |operation| state.counters(&record.tenant, Some(operation)).records > 0;
        let is_used =
            |one: &Identity| one.reserve && one.name.operation != record.operation && has_records(one.name.operation);
        self.has_other_names() || (state.globals().doubt.is_some() && self.all.iter().any(is_used))
    }

    /// The same names, of which those with a window find nothing: an outcome belongs to the key that ran.
    pub(super) fn without_windows(&self) -> Self {
        Self { all: self.all.iter().filter(|one| one.window_s.is_none()).cloned().collect(), ..self.clone() }
    }

    /// R22: the record that answers a claim. `own` is the head of the addressed record.
    pub(super) fn locate(
        &self,
        state: &impl State,
        claim: &Claim,
        own: Option<&Arc<Head>>,
        now: Time,
    ) -> (Name, Relation) {
        let mut best = (self.first(claim), Relation::Vacant);
        self.visit(state, claim, own, now, |name, relation| {
            if relation < best.1 {
                best = (name, relation);
            }
        });
        best
    }

    /// Whether the claim reserves its names although it gets no grant of its own. A duplicate's retries must find its
    /// answer after the window too, and an enclosing attempt may not know the name with the window.
    pub(super) fn must_link(&self, relation: Relation) -> bool {
        matches!(relation, Relation::Duplicate | Relation::Enclosing)
            && self.all.iter().any(|one| one.window_s.is_some())
    }

    /// Calls `found` for each record that one of the names has or points to.
    fn visit(
        &self,
        state: &impl State,
        claim: &Claim,
        own: Option<&Arc<Head>>,
        now: Time,
        mut found: impl FnMut(Name, Relation),
    ) {
        let (only, tenant) = ([Identity::current(&claim.record)], &claim.record.tenant);
        let all = if self.all.is_empty() || planted!(FormerIgnored) { &only[..] } else { &self.all };
        for identity in all {
            let record = identity.name.within(tenant);
            let head = if record == claim.record { own.cloned() } else { late_report::read(state, &record, now) };
            let Some(head) = head else { continue };
            let reserved_for = Reservation::of(&head).unwrap_or_default().holders;
            let holders = reserved_for.iter().filter(|holder| identity.follows(holder));
            let holders = holders.filter_map(|one| Some((one.name, Some(one.owner), one.head(state, &record, now)?)));
            for (name, owner, head) in holders.chain([(identity.name, None, head)]) {
                let standing = Standing::of(Some(&head), now, state.globals());
                let Some(grant) = identity.finds(standing, now) else { continue };
                let is_running =
                    matches!(standing, Standing::InProgress { lapsed: false, .. }) && grant.begun.is_some();
                let is_same = self.is_same_request(claim, identity, name, grant)
                    && self.is_same_user(
                        state,
                        claim,
                        identity,
                        owner.unwrap_or_else(|| Terms::of(grant).owner),
                        grant,
                    );
                let relation = match (is_same, identity.window_s) {
                    _ if is_running && self.within == Some(grant.attempt_id) => Relation::Enclosing,
                    // R37. A name with a window stands for the content, which another key may still send.
                    (_, None) if is_cancelled(&head) => Relation::Same,
                    (false, None) => Relation::Conflict,
                    (false, Some(_)) => continue,
                    _ if is_vacant(state, &name.within(tenant), standing, now) => Relation::Vacant,
                    (true, None) => Relation::Same,
                    (true, Some(_)) => Relation::Duplicate,
                };
                found(name, relation);
            }
        }
    }

    /// R24: a former fingerprint counts only in the record's highest scheme, because a lower one may overlook something.
    /// Under a shared name it replaces the claim's own of that scheme, which need not tell the name's callers apart.
    /// `via` led to the record, and `name` is the record's own.
    fn is_same_request(&self, claim: &Claim, via: &Identity, name: Name, grant: &Grant) -> bool {
        let names = [via.name, name];
        let is_replaced = |scheme| via.shared && via.fingerprints.iter().any(|(former, _)| *former == scheme);
        let highest = grant.fingerprints.keyed.iter().map(|(scheme, _)| *scheme).max();
        let counts = |scheme| Some(scheme) == highest || planted!(WeakFingerprintMatched);
        let current = claim.fingerprints.keyed.iter().filter(|(scheme, _)| !self.kept_schemes.contains(scheme));
        let current = current.filter(|(scheme, _)| !is_replaced(*scheme));
        let named = self.all.iter().filter(|identity| names.contains(&identity.name));
        let former = named.flat_map(|identity| &identity.fingerprints).filter(|(scheme, _)| counts(*scheme));
        current.chain(former).any(|fingerprint| grant.is_for(fingerprint)) || planted!(FingerprintIgnored)
    }

    /// R28: a readable id and a hashed one are different users, even if they are the same text. `owner` made the name.
    fn is_same_user(&self, state: &impl State, claim: &Claim, via: &Identity, owner: NameOwner, grant: &Grant) -> bool {
        // Code from before hashed ids used other fingerprint schemes.
        let is_older = || {
            let mut schemes = grant.fingerprints.keyed.iter().map(|(scheme, _)| scheme);
            let is_current = |scheme| claim.fingerprints.keyed.iter().any(|(own, _)| own == scheme);
            schemes.all(|scheme| self.kept_schemes.contains(scheme) || !is_current(scheme))
        };
        match (via.owner == NameOwner::Readable, owner == NameOwner::Readable) {
            _ if planted!(HashedIdShared) => true,
            // A record of an older release doesn't say whose it is, and must keep answering its retries.
            (true, false) => is_older() || Clocks::of(state).started_after(grant.granted.at),
            (caller, maker) => caller == maker,
        }
    }

    /// The most bytes that [`Self::reserve`] adds to the tenant, or to one of its operations, for a record with these
    /// fingerprints.
    pub(super) fn bytes_to_reserve(
        &self,
        state: &impl State,
        record: &RecordRef,
        request: &[(u32, KeyedDigest)],
        operation: Option<KeyedHash>,
        now: Time,
    ) -> u64 {
        let holder = Name::of(record);
        let counts = |name: Name| name != holder && operation.is_none_or(|operation| operation == name.operation);
        self.all
            .iter()
            .filter(|one| one.reserve && counts(one.name))
            .map(|one| (one.owner, late_report::read(state, &one.name.within(&record.tenant), now)))
            .filter(|(_, old)| Standing::of(old.as_deref(), now, state.globals()).present().is_none())
            .map(|(owner, old)| Reservation::growth(old.as_deref(), Holder::new(state, holder, request, owner)) as u64)
            .sum()
    }

    /// R23: points the claim's other names to the addressed record, which has or is about to get this grant.
    pub(super) fn reserve(
        &self,
        state: &mut impl State,
        claim: &Claim,
        own: Option<&Arc<Head>>,
        grant: &Grant,
        moment: Moment,
    ) {
        let (name, tenant, now) = (Name::of(&claim.record), &claim.record.tenant, moment.at);
        let (request, until) = (&grant.fingerprints.keyed, grant.staged_evidence_end());
        // A vacant record must go, or a late report or a restore could make it a second open record of this request.
        let mut vacant = Vec::new();
        self.visit(state, claim, own, now, |other, relation| {
            vacant.extend((relation == Relation::Vacant && other != name).then_some(other));
        });
        for other in vacant {
            let holders = vec![Holder::new(state, name, request, self.owner_of(other))];
            let record = other.within(tenant);
            let old = late_report::write_down(state, &record, now);
            Reservation { holders }.store(state, &record, old.as_ref(), until, moment);
        }
        for identity in self.all.iter().filter(|one| one.reserve && !planted!(NameNotReserved)) {
            let record = identity.name.within(tenant);
            if identity.is_renamed {
                renamed::mark(state, &record, moment);
            }
            if identity.name == name {
                continue;
            }
            let old = late_report::write_down(state, &record, now);
            if Standing::of(old.as_deref(), now, state.globals()).present().is_some() {
                continue;
            }
            let mut reservation = old.as_deref().and_then(Reservation::of).unwrap_or_default();
            reservation.holders.retain(|holder| {
                let head = holder.head(state, &record, now);
                holder.name != name
                    && identity.finds(Standing::of(head.as_deref(), now, state.globals()), now).is_some()
            });
            reservation.holders.push(Holder::new(state, name, request, identity.owner));
            reservation.store(state, &record, old.as_ref(), until, moment);
        }
    }
}

/// Whether the same request may start afresh although this record exists.
fn is_vacant(state: &impl State, record: &RecordRef, standing: Standing<'_>, now: Time) -> bool {
    match standing {
        Standing::InProgress { grant, lapsed, .. } => lapsed && !grant.ever_begun(),
        Standing::Completed { done, .. } => {
            now >= done.replay_until && effective(state, record).policy.expired_claims == ExpiredClaims::RunAsNew
        }
        Standing::Absent { .. } | Standing::Indeterminate { .. } => false,
    }
}

pub(super) fn moved() -> Refusal {
    Refusal::new(Code::Unavailable, MOVED)
}

/// Whether a claim was refused, without any change, because it was not addressed to its holder.
pub fn is_moved(refusal: &Refusal) -> bool {
    refusal.code == Code::Unavailable && refusal.detail == MOVED
}
