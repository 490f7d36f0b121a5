//! Which record answers for a claim's names, and their reservations.

use super::{Model, Record, State, Word};
use crate::{
    codec::flat::FlatOptions,
    data::{Claim, ExpiredClaims, Identity, KeyedDigest, NameOwner, RecordRef, WHILE_OPEN},
};

const HOLDERS_MAX: usize = 16;
const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// The records that a name points to. It is dropped at `until` unless one of them exists then.
#[derive(Clone, Debug, Default)]
pub(super) struct Reservation {
    links: Vec<Link>,
    until: u64,
    /// Until when it also stands for records that it has no room for.
    crowded_until: u64,
}

#[derive(Clone, Debug)]
struct Link {
    to: RecordRef,
    /// None below level 6, where a link is to whatever record has the name.
    request: Option<Vec<(u32, KeyedDigest)>>,
    owner: NameOwner,
}

/// What a record is to a claim, the most decisive first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Found {
    Same,
    Cancelled,
    Conflict,
    Duplicate,
    Enclosing,
    Vacant,
}

/// Makes a mark on an operation last for at least 30 more days.
pub(super) fn mark(until: &mut u64, now: u64) {
    if *until <= now + 30 * DAY_MS {
        *until = now + 31 * DAY_MS;
    }
}

/// A claim's names.
pub(super) fn names(claim: &Claim, options: &FlatOptions) -> Vec<Identity> {
    let all = &options.identities.all;
    if all.is_empty() { vec![Identity::current(&claim.record)] } else { all.clone() }
}

impl Model {
    /// The record that answers a claim, and what it is to the claim.
    pub(super) fn holder(&self, claim: &Claim, options: &FlatOptions, is_report: bool) -> (RecordRef, Found) {
        let mut names = names(claim, options);
        let first = (names[0].name.within(&claim.record.tenant), Found::Vacant);
        names.retain(|name| name.window_s.is_none() || !is_report);
        let found = self.candidates(claim, options, &names).into_iter();
        let (of, found) =
            [first].into_iter().chain(found).min_by_key(|(_, found)| *found).expect("there is a first name");
        let has_user = options.identities.all.iter().any(|name| matches!(name.owner, NameOwner::User(_)));
        let is_request = self.level >= 8 && options.step_of.is_none() && (options.has_steps || has_user);
        let is_foreign = is_request && [Found::Same, Found::Duplicate].contains(&found) && self.has_live_step(&of);
        (of, if is_foreign { Found::Conflict } else { found })
    }

    /// Whether the record is a step that is open or still has its result.
    fn has_live_step(&self, of: &RecordRef) -> bool {
        self.read(of).is_some_and(|(_, Record { grant, state, .. })| {
            let is_over =
                matches!(state, State::Done(done) if done.forgotten.is_some() || self.now >= done.replay_until);
            grant.step_of.is_some() && grant.steps.is_none() && !is_over
        })
    }

    fn candidates(&self, claim: &Claim, options: &FlatOptions, names: &[Identity]) -> Vec<(RecordRef, Found)> {
        let mut all = Vec::new();
        for (place, name) in names.iter().enumerate() {
            let of = name.name.within(&claim.record.tenant);
            let links = self.links(&of).filter(|(link, _)| match (name.owner, link.owner) {
                (NameOwner::User(caller), NameOwner::User(maker)) if caller != maker => false,
                (NameOwner::User(_), NameOwner::Named) if self.level >= 9 && link.request.is_some() => true,
                _ => !name.shared,
            });
            let direct = self.read(&of).map(|(_, record)| (of.clone(), record.grant.owner));
            for (to, maker) in links.map(|(link, to)| (to, link.owner)).chain(direct) {
                let Some((word, record)) = self.read(&to).filter(|(_, record)| self.is_in_window(name, record)) else {
                    continue;
                };
                let is_others = name.owner == NameOwner::Readable && maker == NameOwner::Hashed;
                let is_lookup = name.owner == NameOwner::Rehashed;
                if (is_others && place > 0) || (is_lookup && !record.grant.is_barred) {
                    continue;
                }
                let is_running = matches!(word, Word::Owned { lapsed: false }) && record.grant.begun_at.is_some();
                let is_same = !is_others
                    && !is_lookup
                    && is_same_request(claim, options, name, &to, record)
                    && (is_same_user(claim, options, name.owner, maker, record)
                        || (maker != NameOwner::Readable
                            && self.readings.first().is_none_or(|(at, _)| record.grant.since < *at)));
                let found = if is_running && options.identities.within == Some(record.grant.attempt_id) {
                    Found::Enclosing
                } else if !is_same && name.window_s.is_some() {
                    continue;
                } else if record.grant.is_cancelled && name.window_s.is_none() {
                    if self.level >= 7 { Found::Cancelled } else { Found::Same }
                } else if !is_same {
                    Found::Conflict
                } else if self.may_start_afresh(&to) {
                    Found::Vacant
                } else if name.window_s.is_some() {
                    Found::Duplicate
                } else {
                    Found::Same
                };
                all.push((to, found));
            }
        }
        all
    }

    /// The links of a name that still lead to a record, each with that record: the same request, or its cancellation.
    fn links(&self, of: &RecordRef) -> impl Iterator<Item = (&Link, RecordRef)> {
        let all = |of: &RecordRef| self.reservations.get(of).into_iter().flat_map(|reservation| &reservation.links);
        all(of).filter_map(move |link| {
            let is_same = self.read(&link.to).is_some_and(|(_, record)| {
                link.request.as_ref().is_none_or(|request| request.iter().any(|one| record.grant.prints.contains(one)))
            });
            if is_same {
                return Some((link, link.to.clone()));
            }
            let mut further =
                all(&link.to).filter(|next| matches!(next.owner, NameOwner::Named | NameOwner::Hashed)).chain([link]);
            let is_barred =
                |to| self.read(to).is_some_and(|(_, Record { grant, .. })| grant.is_barred && grant.attempt == 0);
            further.find(|next| self.level >= 7 && is_barred(&next.to)).map(|next| (link, next.to.clone()))
        })
    }

    /// The records that a name points to for users who may not be the name's.
    pub(super) fn linked_for_others(&self, of: &RecordRef) -> impl Iterator<Item = RecordRef> {
        self.links(of)
            .filter(|(link, _)| matches!(link.owner, NameOwner::Readable | NameOwner::User(_)))
            .map(|(_, to)| to)
    }

    /// The records that a name has or points to, without those that have it as a hashed id.
    pub(super) fn records_under_id(&self, of: &RecordRef) -> Vec<RecordRef> {
        let own = self.read(of).map(|(_, record)| (record.grant.owner, of.clone()));
        let all = self.links(of).map(|(link, to)| (link.owner, to)).chain(own);
        all.filter(|(owner, _)| *owner != NameOwner::Hashed).map(|(_, to)| to).collect()
    }

    pub(super) fn is_crowded(&self, of: &RecordRef) -> bool {
        self.reservations.get(of).is_some_and(|reservation| self.now < reservation.crowded_until)
    }

    fn end_of(&self, of: &RecordRef) -> Option<u64> {
        let record = self.records.get(of)?;
        if let State::Done(done) = &record.state { Some(done.evidence_until + record.lengthened_ms()) } else { None }
    }

    /// The records that a name points to.
    pub(super) fn linked(&self, of: &RecordRef) -> impl Iterator<Item = RecordRef> {
        self.links(of).map(|(_, to)| to)
    }

    fn is_in_window(&self, name: &Identity, record: &Record) -> bool {
        match (&record.state, name.window_s) {
            (State::Done(done), Some(window_s)) => self.now < done.at + u64::from(window_s) * 1_000 + done.stopped_ms,
            _ => true,
        }
    }

    /// Whether the record never began and has lapsed, or has expired and may run again.
    pub(super) fn may_start_afresh(&self, of: &RecordRef) -> bool {
        match self.read(of) {
            Some((Word::Owned { lapsed }, record)) => lapsed && !record.grant.ever_begun(),
            Some((_, record @ Record { state: State::Done(done), .. })) => {
                self.now >= done.replay_until + record.lengthened_ms()
                    && self.policy(of).expired_claims == ExpiredClaims::RunAsNew
            }
            _ => false,
        }
    }

    /// Points the claim's other names to the addressed record, which has these fingerprints, at least until then.
    pub(super) fn reserve(&mut self, claim: &Claim, options: &FlatOptions, prints: &[(u32, KeyedDigest)], until: u64) {
        let (names, tenant) = (names(claim, options), &claim.record.tenant);
        let request = (self.level >= 6).then(|| prints.to_vec());
        let link = |owner| Link { to: claim.record.clone(), request: request.clone(), owner };
        for (of, found) in self.candidates(claim, options, &names) {
            if found == Found::Vacant && of != claim.record {
                let listed = names.iter().find(|name| name.name.within(tenant) == of);
                self.point(&of, vec![link(listed.map_or(NameOwner::Named, |name| name.owner))], until);
            }
        }
        for name in names.iter().filter(|name| name.reserve) {
            let of = name.name.within(tenant);
            if name.is_renamed {
                mark(self.renamed.entry((tenant.clone(), of.operation)).or_default(), self.now);
            }
            if of != claim.record && self.read(&of).is_none() {
                let is_kept = |(old, to): &(&Link, RecordRef)| {
                    old.to != claim.record && self.is_in_window(name, &self.records[to])
                };
                let links =
                    self.links(&of).filter(is_kept).map(|(old, _)| old.clone()).chain([link(name.owner)]).collect();
                self.point(&of, links, until);
            }
        }
    }

    /// Replaces a record by a link to whichever request has another name.
    pub(super) fn redirect(&mut self, of: &RecordRef, to: &RecordRef) {
        self.point(of, vec![Link { to: to.clone(), request: None, owner: NameOwner::Named }], 0);
    }

    fn point(&mut self, of: &RecordRef, mut links: Vec<Link>, until: u64) {
        let mut crowded_until = self.reservations.get(of).map_or(0, |old| old.crowded_until);
        if links.len() > HOLDERS_MAX && self.level >= 7 {
            let ends = self.links(of).map(|(link, to)| (self.end_of(&to).unwrap_or(WHILE_OPEN.0), &link.to));
            let (end, first) = ends.min_by_key(|(end, _)| *end).expect("the list is full");
            links.retain(|link| link.to != *first);
            crowded_until = crowded_until.max(end);
        }
        let until = if self.now < crowded_until { crowded_until } else { until.max(self.now + 1) };
        links.drain(..links.len().saturating_sub(HOLDERS_MAX));
        self.reservations.insert(of.clone(), Reservation { links, until, crowded_until });
        if let Some(record) = self.records.remove(of).filter(|record| !record.is_over(self.now)) {
            self.records.insert(
                of.clone(),
                Record { state: State::Gone { until, released: None, may_return: false }, ..record },
            );
        }
    }

    /// A record takes the place of its name's reservation.
    pub(super) fn unreserve(&mut self, of: &RecordRef) {
        self.reservations.entry(of.clone()).and_modify(|reservation| *reservation = Reservation::default());
    }

    /// R94: a stop lengthens the time for which a crowded name is blocked.
    pub(super) fn lengthen_crowded(&mut self, ms: u64) {
        for one in self.reservations.values_mut().filter(|one| self.now < one.crowded_until) {
            (one.until, one.crowded_until) = (one.until + ms, one.crowded_until + ms);
        }
    }

    pub(super) fn expire_reservations(&mut self) {
        let is_due = |(_, one): &(_, &Reservation)| one.until <= self.now && !one.links.is_empty();
        let due: Vec<_> = self.reservations.iter().filter(is_due).map(|(of, _)| of.clone()).collect();
        for of in due {
            let ends = self.links(&of).map(|(_, to)| {
                let grant = &self.records[&to].grant;
                let is_known = |end: &u64| grant.call().is_none() && !(grant.was_call() && *end >= WHILE_OPEN.0);
                self.end_of(&to).filter(is_known).unwrap_or(self.now + HOUR_MS)
            });
            match ends.max() {
                Some(until) => self.reservations.entry(of).or_default().until = until,
                None => self.unreserve(&of),
            }
        }
    }
}

/// R24: former fingerprints count only in the record's highest scheme.
fn is_same_request(claim: &Claim, options: &FlatOptions, via: &Identity, to: &RecordRef, record: &Record) -> bool {
    let stored = &record.grant.prints;
    let highest = stored.iter().map(|(scheme, _)| *scheme).max();
    let by_own = claim.fingerprints.keyed.iter().any(|print @ (scheme, _)| {
        let is_replaced = via.shared && via.fingerprints.iter().any(|(former, _)| former == scheme);
        !is_replaced && !options.identities.kept_schemes.contains(scheme) && stored.contains(print)
    });
    let listed = options.identities.all.iter().filter(|one| one.name == via.name || one.name.within(&to.tenant) == *to);
    by_own || listed.flat_map(|one| &one.fingerprints).any(|print| Some(print.0) == highest && stored.contains(print))
}

/// R28: a readable id that looks like a hash matches only itself, and records from before there were hashed ids.
fn is_same_user(claim: &Claim, options: &FlatOptions, caller: NameOwner, maker: NameOwner, record: &Record) -> bool {
    let compared =
        claim.fingerprints.keyed.iter().filter(|(scheme, _)| !options.identities.kept_schemes.contains(scheme));
    let is_recent = compared.into_iter().any(|(own, _)| record.grant.prints.iter().any(|(scheme, _)| scheme == own));
    if maker == NameOwner::Readable {
        caller == NameOwner::Readable
    } else {
        caller != NameOwner::Readable || !is_recent
    }
}
