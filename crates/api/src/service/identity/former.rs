//! Former identities in requests: which of them a caller may use, and which record a call goes to. The rules are in
//! [`semel_records::rules::key::names`].

use semel_core::{id::RecordId, refusal::Refusal};
use semel_records::{
    data::{Feature, Identity, NameOwner, OnFailure},
    rules::State,
};

use super::{
    links::authorize_claim,
    users::{self, User},
    webhooks,
};
use crate::{
    auth::{Caller, Method},
    service::{
        replica::{Replica, Target, log::Log},
        request::{ClaimRequest, Former, RecordName},
    },
};

/// The name that a new record of this claim gets, and all its names with that one first (none if it has no others).
///
/// A renaming must not break a credential or drop a policy, so a former name stays first while only it has one.
pub(crate) async fn identities(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: &ClaimRequest,
) -> Result<(Target, Vec<Identity>), Refusal> {
    let authorize = |name: &RecordName| replica.authorize(caller, Method::Claim, name.clone());
    let mut allowed: Vec<(RecordId, &Former)> = Vec::new();
    for former in &request.recovery.formerly {
        match authorize(&former.record) {
            Ok(id) => allowed.push((id, former)),
            Err(_) if former.optional => {}
            Err(refusal) => return Err(refusal),
        }
    }
    let fallback = allowed.iter().find(|(_, former)| former.optional && may_replace(former, &request.record));
    let id = authorize_claim(caller, request).or_else(|refusal| fallback.map(|(id, _)| id.clone()).ok_or(refusal))?;
    let mut first = replica.target_or_open(id).await?;
    let event = webhooks::event_of(&first.id.key);
    let tells_hashes = Feature::HashedIds.is_on(replica.records.read().globals());
    let hashed_id = users::hashed_id(request).filter(|_| tells_hashes);
    // R39: it may be an id, whose user's cancellations are stored under its hash alone.
    let may_be_id = tells_hashes
        && hashed_id.is_none()
        && !request.recovery.resumes()
        && users::looks_hashed(first.id.principal.as_str());
    if allowed.is_empty() && event.is_none() && hashed_id.is_none() && !may_be_id {
        return Ok((first, Vec::new()));
    }
    let has_policy =
        |of: &Target| replica.records.read().policy(&of.record.tenant, Some(of.record.operation)).is_some();
    // The method of a name that several operations shared need not be safe for this one.
    let sets_method = |of: &Target| {
        replica
            .records
            .read()
            .recovery_policy(&of.record.tenant, Some(of.record.operation))
            .on_failure
            .is_some_and(|method| method != OnFailure::Hold)
    };
    let (user, own) = (User::of(request), first.record.clone());
    let identity = |of: &Target| Identity {
        owner: user.owner(&of.names, of.id.principal.as_str(), hashed_id),
        ..Identity::current(&of.record)
    };
    let mut all = vec![identity(&first)];
    let ids = std::iter::once(&first.id).chain(allowed.iter().map(|(id, _)| id)).filter(|id| id.key == first.id.key);
    let events: Vec<_> = ids.filter_map(|id| Some(RecordId { key: event.clone()?, ..id.clone() })).collect();
    let ids = std::iter::once(&first.id).chain(allowed.iter().map(|(id, _)| id)).chain(&events);
    let ids = ids.filter(|id| may_be_id && id.principal == first.id.principal);
    let rehashed: Vec<_> = ids.map(users::with_hashed_id).collect();
    for (id, former) in allowed {
        // The proxy and the middleware repeat the current name to give its earlier fingerprints.
        let target = if id == first.id { first.clone() } else { Target::under(first.names.clone(), id) };
        let Former { reserve, shared, window_s, .. } = *former;
        let fingerprints = former.fingerprints.iter().map(|one| target.names.fingerprint(one)).collect();
        let is_renamed = !former.optional && window_s.is_none() && target.record != own;
        let listed = Identity { fingerprints, reserve, shared, window_s, is_renamed, ..identity(&target) };
        let place = merge(&mut all, listed);
        if target.id.operation != first.id.operation
            && has_policy(&target)
            && !has_policy(&first)
            && may_replace(former, &request.record)
            && !(shared && sets_method(&target))
        {
            all.swap(0, place);
            all[0].shared = false;
            first = target;
        }
    }
    for id in events {
        webhooks::list_event(&*replica.records.read(), &Target::under(first.names.clone(), id).record, &mut all);
    }
    for id in rehashed {
        let name = Identity::current(&Target::under(first.names.clone(), id).record);
        if all.iter().all(|known| known.name != name.name) {
            all.push(Identity { owner: NameOwner::Rehashed, reserve: false, ..name });
        }
    }
    Ok((first, all))
}

/// Adds a name and returns its place. A name that is listed twice gets the stricter of each setting.
fn merge(all: &mut Vec<Identity>, new: Identity) -> usize {
    let Some(place) = all.iter().position(|known| known.name == new.name) else {
        all.push(new);
        return all.len() - 1;
    };
    let known = &mut all[place];
    known.fingerprints.extend(new.fingerprints);
    known.reserve |= new.reserve;
    known.shared &= new.shared;
    known.is_renamed |= new.is_renamed;
    known.window_s = known.window_s.zip(new.window_s).map(|(a, b)| a.max(b));
    place
}

/// Whether a new record may get this name. Another key or another user could be shared with unrelated requests. An
/// optional name is one that an entry point derives, so its principal is the same user in an older spelling.
fn may_replace(former: &Former, current: &RecordName) -> bool {
    let (own, other) = (current.principal.as_str(), former.record.principal.as_str());
    let is_other_user =
        || !own.is_empty() && (other.is_empty() || (!former.optional && User::named(own).is_foreign(other)));
    former.reserve && former.window_s.is_none() && former.record.key == current.key && !is_other_user()
}
