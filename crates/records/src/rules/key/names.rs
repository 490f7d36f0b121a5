//! Finds the record that answers for a request's names, and reserves the others (R22 to R24, and R28).
//!
//! One request can be known under several names, for example before and after its operation was renamed. A claim lists
//! them all. Its fields are encrypted for one record, so a claim that was addressed to another is refused as
//! [moved](semel_core::refusal::Obstacle::Moved), and the service sends it again to the [holder](crate::rules::claim::holder).
//!
//! # Rules
//!
//! - R22 A claim starts a new record only if none of its names has a record, or is reserved for one. Example: a deploy
//!   renames `pay` to `charge`. A retry lists both names, finds the outcome under `pay`, and doesn't run again.
//! - R23 A claim *reserves* its other names: it stores a pointer to its record under each. A claim under such a name
//!   gets that record's answer as long as the record exists, and runs as new afterwards. Example: during a rolling
//!   deploy, new code runs a key as `charge`, and the retry reaches old code, which knows only `pay`. A reservation
//!   made by a *guest*, a caller without a user, also answers a signed-in user who lists that name. It may be that
//!   user's own request, from before the route had a login.
//! - R24 A *scheme* is a numbered way to compute a fingerprint. A claim can also bring fingerprints of former schemes,
//!   to match the records of older code. Those don't count against a record that has a fingerprint of a higher scheme.
//!   Example: scheme 1 overlooks the currency, and scheme 2 includes it. Payments of 10 euros and of 10 dollars would
//!   look equal in scheme 1.
//! - R28 Unrelated requests can arrive at the same name, so a reservation counts only for the user and the request that
//!   made it. Example: a name is reserved for a record, which expires, and another request reuses that record's key.
//!   The reservation doesn't lead to the new request. Nor does one user's reservation answer another user.
//! - R39 No claim, read or cancellation shows or ends another user's request, whichever name leads to it. Example:
//!   Ann's id is stored as its hash, and another user picks that hash as their own id. What is stored for Ann doesn't
//!   count for that user. If a new record of theirs would displace hers, they get a conflict.

use std::sync::Arc;

use semel_core::{
    id::{KeyedHash, Time},
    planted,
};

use super::read;
use crate::{
    data::{
        Claim, ExpiredClaims, Feature, Grant, Head, Holder, Identities, Identity, KeyedDigest, Moment, Name, NameOwner,
        RecordRef, Request, Role, Standing, Stored,
    },
    rules::{
        admin::{clocks::Clocks, policy::effective},
        call::hooks,
        index::{change::load_for_update, reservation},
        restore::marks::Mark,
        state::State,
    },
};

/// What a record is to a claim. Of several records, the first in this order answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Relation {
    /// An earlier attempt at the same request.
    Same,
    /// R40: a cancellation. It ranks below a record that it has missed, because that request has acted after all.
    Cancelled,
    /// Another request.
    Conflict,
    /// The same request, found only by a name with a window.
    Duplicate,
    /// The attempt that the claim runs inside of. It ranks this low because it may not know all of the claim's names.
    Enclosing,
    /// The same request may start afresh: there is no record, or one that never began or may run again.
    Vacant,
}

/// R22: the record that answers for some of a request's names, and what it is to the request. `own` is the addressed head.
pub(crate) fn holder(
    state: &impl State,
    request: &Request<'_>,
    names: &Identities,
    own: Option<&Arc<Head>>,
    now: Time,
) -> (Name, Relation) {
    let (claim, mut best) = (&*request.claim, (names.first(&request.claim.record), Relation::Vacant));
    visit(state, names, claim, own, now, |name, relation| {
        if relation < best.1 {
            best = (name, relation);
        }
    });
    let is_listed = || request.kind.step_of().is_some_and(|of| hooks::is_listed_step(state, &of, &claim.record, now));
    match best {
        (name, Relation::Same | Relation::Duplicate) if is_foreign_step(state, request, name, now) => {
            (name, Relation::Conflict)
        }
        (name, Relation::Conflict) if is_listed() => (name, Relation::Same),
        _ => best,
    }
}

/// R39: whether a name has a step that must not answer this claim. A step has no principal and the fingerprints of its
/// request, so any user who sends its key to an operation with its name would match it. A plain claim without a user may
/// be the same step in older code.
fn is_foreign_step(state: &impl State, request: &Request<'_>, name: Name, now: Time) -> bool {
    let Request { options, kind, .. } = request;
    let has_user = || options.identities.all.iter().any(|one| matches!(one.owner, NameOwner::User(_)));
    // A record stops being a step when its result is deleted.
    let is_step = |head: Arc<Head>| {
        let is_over =
            matches!(&head.stored, Stored::Completed(_, done) if done.forgotten.is_some() || now >= done.replay_until);
        head.terms.role() == Role::Step && !is_over
    };
    kind.step().is_none()
        && (kind.has_steps() || has_user())
        && Feature::StepsApart.is_on(state.globals())
        && !planted!(StepTakenForRequest)
        && state.load(&name.within(&request.claim.record.tenant)).is_some_and(is_step)
}

/// Whether the claim reserves its names although it gets no grant of its own. A duplicate's retries must find its
/// answer after the window too, and an enclosing attempt may not know the name with the window.
pub(crate) fn must_reserve(names: &Identities, relation: Relation) -> bool {
    matches!(relation, Relation::Duplicate | Relation::Enclosing) && names.all.iter().any(|one| one.window_s.is_some())
}

/// R23: whether a name is reserved for records that it had no room to list, one of which may be this request.
pub(crate) fn is_crowded(
    state: &impl State,
    names: &Identities,
    claim: &Claim,
    own: Option<&Arc<Head>>,
    now: Time,
) -> bool {
    let counts = |one: &&Identity| !one.shared && one.window_s.is_none() && !matches!(one.owner, NameOwner::User(_));
    let others = names.all.iter().filter(counts).filter(|one| one.name != Name::of(&claim.record));
    let others = others.filter_map(|one| state.load(&one.name.within(&claim.record.tenant)));
    own.cloned().into_iter().chain(others).any(|head| head.has_unlisted_holders(now, state.globals()))
}

/// Calls `found` for each record that one of the names has or points to.
fn visit(
    state: &impl State,
    names: &Identities,
    claim: &Claim,
    own: Option<&Arc<Head>>,
    now: Time,
    mut found: impl FnMut(Name, Relation),
) {
    if names.all.is_empty() && own.is_none() {
        return;
    }
    let (only, tenant) = ([Identity::current(&claim.record)], &claim.record.tenant);
    let all = if names.all.is_empty() || planted!(FormerIgnored) { &only[..] } else { &names.all };
    for (place, identity) in all.iter().enumerate() {
        let record = identity.name.within(tenant);
        let head = if record == claim.record { own.cloned() } else { read::head(state, &record, now) };
        let Some(head) = head else { continue };
        let holders = head.holders().unwrap_or_default().iter().filter(|holder| follows(state, identity, holder));
        let holders = holders.filter_map(|one| Some((read::holder(state, tenant, one, now)?, one.owner)));
        for ((name, head), owner) in holders.chain([((identity.name, head.clone()), head.terms.owner)]) {
            // R39. Under the first name, a new record would displace what the other user has there.
            if (place > 0 && identity.owner.disowns(owner) && !planted!(HashedIdShared))
                || (identity.owner == NameOwner::Rehashed && !head.terms.is_barred)
            {
                continue;
            }
            let standing = Standing::of(Some(&head), now, state.globals());
            let Some(grant) = finds(state, identity, standing, now) else { continue };
            let is_running = matches!(standing, Standing::InProgress { lapsed: false, .. }) && grant.begun.is_some();
            let is_same = is_same_request(names, claim, identity, name, grant)
                && is_same_user(state, names, claim, identity, owner, grant);
            let relation = match (is_same, identity.window_s) {
                _ if is_running && names.within == Some(grant.attempt_id) => Relation::Enclosing,
                // R37. A name with a window stands for the content, which another key may still send.
                (_, None) if head.is_cancelled() && Feature::WholeCancellation.is_on(state.globals()) => {
                    Relation::Cancelled
                }
                (_, None) if head.is_cancelled() => Relation::Same,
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
fn is_same_request(names: &Identities, claim: &Claim, via: &Identity, name: Name, grant: &Grant) -> bool {
    let both = [via.name, name];
    let is_replaced = |scheme| via.shared && via.fingerprints.iter().any(|(former, _)| *former == scheme);
    let highest = grant.fingerprints.keyed.iter().map(|(scheme, _)| *scheme).max();
    let counts = |scheme| Some(scheme) == highest || planted!(WeakFingerprintMatched);
    let current = claim.fingerprints.keyed.iter().filter(|(scheme, _)| !names.kept_schemes.contains(scheme));
    let current = current.filter(|(scheme, _)| !is_replaced(*scheme));
    let named = names.all.iter().filter(|identity| both.contains(&identity.name));
    let former = named.flat_map(|identity| &identity.fingerprints).filter(|(scheme, _)| counts(*scheme));
    current.chain(former).any(|fingerprint| grant.is_for(fingerprint)) || planted!(FingerprintIgnored)
}

/// R28: a readable id and a hashed one are different users, even if they are the same text. `owner` made the name.
fn is_same_user(
    state: &impl State,
    names: &Identities,
    claim: &Claim,
    via: &Identity,
    owner: NameOwner,
    grant: &Grant,
) -> bool {
    // Code from before hashed ids used other fingerprint schemes.
    let is_older = || {
        let mut schemes = grant.fingerprints.keyed.iter().map(|(scheme, _)| scheme);
        let is_current = |scheme| claim.fingerprints.keyed.iter().any(|(own, _)| own == scheme);
        schemes.all(|scheme| names.kept_schemes.contains(scheme) || !is_current(scheme))
    };
    match (via.owner == NameOwner::Readable, owner == NameOwner::Readable) {
        _ if planted!(HashedIdShared) => true,
        _ if via.owner == NameOwner::Rehashed || via.owner.disowns(owner) => false,
        // A record of an older release doesn't say whose it is, and must keep answering its retries.
        (true, false) => is_older() || Clocks::of(state).started_after(grant.granted.at),
        (caller, maker) => caller == maker,
    }
}

/// R29: whether the request may run under another downstream key. It may if it has a window or a former name, or if
/// another operation that it lists has records, as during an upgrade that changes derived names.
pub(crate) fn may_run_elsewhere(state: &impl State, names: &Identities, record: &RecordRef) -> bool {
    let has_records = |operation| state.counters(&record.tenant, Some(operation)).records > 0;
    let is_used =
        |one: &Identity| one.reserve && one.name.operation != record.operation && has_records(one.name.operation);
    names.has_other_names() || (state.globals().quarantine.is_some() && names.all.iter().any(is_used))
}

/// The most bytes that [`reserve`] adds to the tenant, or to one of its operations, for a record with these
/// fingerprints.
pub(crate) fn bytes_to_reserve(
    state: &impl State,
    names: &Identities,
    record: &RecordRef,
    request: &[(u32, KeyedDigest)],
    operation: Option<KeyedHash>,
    now: Time,
) -> u64 {
    let holder = Name::of(record);
    let counts = |name: Name| name != holder && operation.is_none_or(|operation| operation == name.operation);
    names
        .all
        .iter()
        .filter(|one| one.reserve && counts(one.name))
        .map(|one| (one.owner, read::head(state, &one.name.within(&record.tenant), now)))
        .filter(|(_, old)| Standing::of(old.as_deref(), now, state.globals()).present().is_none())
        .map(|(owner, old)| reservation::growth(old.as_deref(), reservation::holder(state, holder, request, owner)))
        .sum()
}

/// R23: points the claim's other names to the addressed record, which has or is about to get this grant.
pub(crate) fn reserve(
    state: &mut impl State,
    names: &Identities,
    claim: &Claim,
    own: Option<&Arc<Head>>,
    grant: &Grant,
    moment: Moment,
) {
    let (name, tenant, now) = (Name::of(&claim.record), &claim.record.tenant, moment.at);
    let (request, until) = (&grant.fingerprints.keyed, grant.staged_evidence_end());
    // A vacant record must go, or a late report or a restore could make it a second open record of this request.
    let mut vacant = Vec::new();
    visit(state, names, claim, own, now, |other, relation| {
        vacant.extend((relation == Relation::Vacant && other != name).then_some(other));
    });
    for other in vacant {
        let holders = vec![reservation::holder(state, name, request, names.owner_of(other))];
        let record = other.within(tenant);
        let old = load_for_update(state, &record, now);
        reservation::store(state, &record, old.as_ref(), holders, until, moment);
    }
    for identity in names.all.iter().filter(|one| one.reserve && !planted!(NameNotReserved)) {
        let record = identity.name.within(tenant);
        if identity.is_renamed && !planted!(RenamingForgotten) {
            Mark::Renamed.set(state, &record, moment);
        }
        if identity.name == name {
            continue;
        }
        let old = load_for_update(state, &record, now);
        if Standing::of(old.as_deref(), now, state.globals()).present().is_some() {
            continue;
        }
        let mut holders = old.as_deref().and_then(Head::holders).unwrap_or_default().to_vec();
        holders.retain(|holder| {
            let head = read::holder(state, tenant, holder, now).map(|(_, head)| head);
            holder.name != name
                && finds(state, identity, Standing::of(head.as_deref(), now, state.globals()), now).is_some()
        });
        holders.push(reservation::holder(state, name, request, identity.owner));
        reservation::store(state, &record, old.as_ref(), holders, until, moment);
    }
}

/// Whether a reservation of this name counts for the caller.
fn follows(state: &impl State, identity: &Identity, holder: &Holder) -> bool {
    match (identity.owner, holder.owner) {
        (NameOwner::User(caller), NameOwner::User(maker)) if caller != maker && !planted!(ReservationShared) => false,
        // A guest's record counts under a name that users share, so its reservation does too. It may be this user's
        // request from before the route had a principal. Below level 6, a user's reservation looks like a guest's.
        (NameOwner::User(_), NameOwner::Named) if identity.shared && !holder.is_unbound() => {
            // Below level 9, no such reservation counts.
            Feature::GuestNames.is_on(state.globals())
        }
        _ => !identity.shared,
    }
}

/// The grant of a record, if this name still finds it.
fn finds<'a>(state: &impl State, identity: &Identity, standing: Standing<'a>, now: Time) -> Option<&'a Grant> {
    let (_, grant) = standing.present()?;
    let finished_at = match standing {
        Standing::Completed { done, .. } => done.completed.at,
        Standing::Cancelled { .. } => grant.granted.at,
        _ => return Some(grant),
    };
    let end = |window_s| finished_at.plus_s(window_s).plus_ms(state.globals().stops.since(finished_at));
    identity.window_s.is_none_or(|window_s| now < end(window_s)).then_some(grant)
}

/// Whether the same request may start afresh although this record exists.
fn is_vacant(state: &impl State, record: &RecordRef, standing: Standing<'_>, now: Time) -> bool {
    match standing {
        Standing::InProgress { grant, lapsed, .. } => lapsed && !grant.ever_begun(),
        Standing::Completed { done, stopped_ms, .. } => {
            now >= done.replay_until.plus_ms(stopped_ms)
                && effective(state, record).policy.expired_claims == ExpiredClaims::RunAsNew
        }
        Standing::Absent { .. } | Standing::Indeterminate { .. } | Standing::Cancelled { .. } => false,
    }
}

/// Whether new code has lately listed the record's operation as a former name.
pub fn is_renamed(state: &impl State, record: &RecordRef) -> bool {
    Mark::Renamed.is_set(state, record, state.globals().time)
}
