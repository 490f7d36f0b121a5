//! A record's head: everything that is stored of it, except its history rows and a large body.

use std::sync::Arc;

use bincode::{Decode, Encode};
use semel_core::{
    id::{Fence, Position, Time, Uuid},
    planted,
};

use super::{
    encoding::tagged_words,
    feature::Feature,
    fields::{Moment, Sealed, StateWord},
    globals::Globals,
    grant::{Grant, shortened},
    items::Tally,
    names::Holder,
    outcome::{BodyPlace, Completed, Outcome},
    reconcile::Reconciler,
    steps::WHILE_OPEN,
    terms::SharedTerms,
};

tagged_words! {
    /// Why a record is indeterminate.
    ReasonTag {
        /// Its owner said so.
        Owner = 1 "owner",
        /// Its lease ran out after it was begun.
        LeaseLapsed = 2 "lease_lapsed",
        /// A restore leaves it indeterminate.
        Restored = 3 "restored",
        /// Its owner gave up on a request that may still take effect.
        InFlight = 4 "in_flight",
    }
}

/// A reconciler's hold on an indeterminate record.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Investigation {
    /// Who.
    pub by: Reconciler,
    /// Until when.
    pub deadline: Time,
}

/// What an indeterminate record holds beside its grant.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Indeterminate {
    /// Since when.
    pub since: Time,
    /// Why.
    pub tag: ReasonTag,
    /// The owner's reason, sealed.
    pub reason: Option<Sealed>,
    /// When the last reconciler wants it looked at again.
    pub check_again_at: Option<Time>,
    /// Who is looking at it.
    pub investigation: Option<Investigation>,
}

impl Indeterminate {
    /// Without a reason from the owner, and before anyone has investigated.
    #[inline]
    pub(crate) fn new(since: Time, tag: ReasonTag) -> Self {
        Self { since, tag, reason: None, check_again_at: None, investigation: None }
    }
}

/// The state that the last command left. [`Standing`](super::Standing) adds what time has changed since.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stored {
    /// An attempt owns the record. Its lease may have lapsed.
    InProgress(Arc<Grant>),
    /// Nobody knows whether the effect happened.
    Indeterminate(Arc<Grant>, Box<Indeterminate>),
    /// The effect happened.
    Completed(Arc<Grant>, Box<Completed>),
    /// R37: the key had no effect, and must not get one.
    Cancelled {
        /// A compact grant to nobody, made at the moment of the cancellation.
        grant: Arc<Grant>,
        /// The end of the evidence window.
        until: Time,
    },
    /// The key is free, and only its history is kept.
    Trace {
        /// When the history is deleted.
        until: Time,
        /// The last owner's fence, if that owner released the key.
        released: Option<Fence>,
        /// R40: the attempt that a verdict has freed, in case it still reports a success.
        /// R69: with an `until` of [`WHILE_OPEN`], it is instead the released attempt at a step of an open call.
        freed: Option<Box<Freed>>,
    },
    /// R23: the name points to records under other names. It reads as absent, and counts as no record.
    Reserved {
        /// When the sweep checks it. It is in force while a holder exists, so a holder's changes need not update it.
        until: Time,
        /// The records, oldest first.
        holders: Vec<Holder>,
        /// More records have reserved the name than it can list, so it is blocked up to `until` in any case.
        is_partial: bool,
    },
}

/// What a trace keeps of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Freed {
    /// Its grant, without labels or a checkpoint.
    pub grant: Arc<Grant>,
    /// Its terms, without a kept request or search terms.
    pub terms: SharedTerms,
}

impl Freed {
    pub(crate) fn of(head: &Head) -> Option<Box<Self>> {
        let grant = Arc::new(Grant { labels: None, checkpoint: None, ..(**head.grant()?).clone() });
        let mut terms = head.terms.clone();
        terms.edit(|terms| (terms.request, terms.search, terms.waits_until) = (None, Vec::new(), None));
        terms.edit(|terms| terms.needs_person = false);
        Some(Box::new(Self { grant, terms }))
    }
}

impl Stored {
    /// A completed record in the compact form.
    #[inline]
    pub(crate) fn compact(grant: &Grant, done: Completed) -> Self {
        Self::Completed(Arc::new(grant.compacted()), Box::new(Completed { digest: shortened(done.digest), ..done }))
    }

    fn grant(&self) -> Option<&Arc<Grant>> {
        match self {
            Self::InProgress(grant)
            | Self::Indeterminate(grant, _)
            | Self::Completed(grant, _)
            | Self::Cancelled { grant, .. } => Some(grant),
            Self::Trace { .. } | Self::Reserved { .. } => None,
        }
    }
}

/// A verdict that is remembered, so that a repeated request gets the first answer.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Resolved {
    /// The request.
    pub request_id: Uuid,
    /// The state that it led to.
    pub state: StateWord,
    /// The version that it led to.
    pub version: Position,
}

/// A record's head.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Head {
    /// The whole identity, sealed. Empty for a reserved name.
    pub id: Sealed,
    /// Position of the last visible change.
    pub version: Position,
    /// Position of the last grant, verdict or release: what a quarantine looks at. A job that may have run under
    /// another name keeps its earlier position when it is granted again (R29).
    pub cleared: Position,
    /// Slots of history rows in use: rows 0..rows.
    pub rows: u8,
    /// Their stored lengths together, bytes.
    pub row_bytes: u32,
    /// The last verdicts.
    pub resolves: Vec<Resolved>,
    /// The state.
    pub stored: Stored,
    /// Empty in a state without a grant.
    pub terms: SharedTerms,
    /// R94: when the sweep looks at it again, if it has found that a stop has put off its end. Otherwise 0.
    pub recheck_at: Time,
}

impl Head {
    /// A head without a history or terms.
    #[inline]
    pub(crate) fn new(id: Sealed, version: Position, cleared: Position, stored: Stored) -> Self {
        Self {
            id,
            version,
            cleared,
            rows: 0,
            row_bytes: 0,
            resolves: Vec::new(),
            stored,
            terms: SharedTerms::default(),
            recheck_at: Time(0),
        }
    }

    /// The same record in another state, visibly changed at `version`.
    #[inline]
    pub(crate) fn moved_to(&self, version: Position, stored: Stored) -> Self {
        let terms = if stored.grant().is_some() { self.terms.clone() } else { SharedTerms::default() };
        Self {
            id: self.id.clone(),
            version,
            resolves: self.resolves.clone(),
            stored,
            terms,
            recheck_at: Time(0),
            ..*self
        }
    }

    /// The same record once it is completed, in the form of the feature level. `grant` is its own.
    #[inline]
    pub(crate) fn completed(&self, globals: &Globals, grant: &Arc<Grant>, done: Completed) -> Self {
        let version = done.completed.position;
        // Below level 4, a record isn't compact, and keeps its outcome until its evidence window ends.
        if !Feature::Tombstones.is_on(globals) {
            return self.moved_to(version, Stored::Completed(grant.clone(), Box::new(done)));
        }
        Self { terms: self.terms.finished(), ..self.moved_to(version, Stored::compact(grant, done)) }
    }

    /// R48: a completed call once its optional steps are over. Its windows start now, and its arguments go.
    pub(crate) fn without_function(&self, now: Time) -> Self {
        let mut new = self.clone();
        if let Some((replay_until, evidence_until)) = self.terms.function.as_ref().and_then(|function| function.windows)
        {
            new.terms = self.terms.finished();
            new.edit_completion(|done| {
                let waited_ms = now.since_ms(done.completed.at);
                (done.replay_until, done.evidence_until) =
                    (replay_until.plus_ms(waited_ms), evidence_until.plus_ms(waited_ms));
            });
        }
        new
    }

    /// The grant, if the record has one.
    #[inline]
    pub fn grant(&self) -> Option<&Arc<Grant>> {
        self.stored.grant()
    }

    /// R77: how the record counts in its step, if it is an item. Time doesn't change that.
    pub(crate) fn tally(&self) -> Tally {
        match &self.stored {
            Stored::Trace { .. } if let Some(item) = self.released_step().and_then(|freed| freed.terms.item()) => {
                Tally::Released { is_first_try: item.is_first_try }
            }
            _ if self.terms.item().is_none() => Tally::None,
            Stored::Completed(..) => Tally::Finished,
            Stored::InProgress(grant) | Stored::Indeterminate(grant, _) if grant.attempt == 0 => Tally::Lost,
            Stored::InProgress(grant) | Stored::Indeterminate(grant, _) if grant.ever_begun() => Tally::Begun,
            _ => Tally::None,
        }
    }

    /// The attempt that a trace keeps, for either reason.
    pub(crate) fn kept_attempt(&self) -> Option<&Freed> {
        if let Stored::Trace { freed, .. } = &self.stored { freed.as_deref() } else { None }
    }

    /// R69 and R95: the released attempt at a step of an open call, or at an item.
    pub fn released_step(&self) -> Option<&Freed> {
        self.kept_attempt().filter(|freed| match self.stored {
            Stored::Trace { released, .. } if freed.terms.item().is_some() => released.is_some(),
            _ => matches!(self.stored, Stored::Trace { until: WHILE_OPEN, .. }),
        })
    }

    /// R40: the attempt that a verdict has freed.
    pub(crate) fn freed(&self) -> Option<&Freed> {
        self.kept_attempt().filter(|_| self.released_step().is_none())
    }

    /// The record of that attempt, indeterminate again from this moment.
    pub(crate) fn before_verdict(&self, moment: Moment) -> Option<Self> {
        let Freed { grant, terms } = self.freed()?.clone();
        let stored = Stored::Indeterminate(grant, Indeterminate::new(moment.at, ReasonTag::Owner).into());
        Some(Self { terms, ..self.moved_to(moment.position, stored) })
    }

    /// Whether the record shows that this fence was granted for its request.
    pub(crate) fn was_granted(&self, fence: Fence) -> bool {
        let Some(grant) = self.grant() else { return false };
        if grant.fence() == fence {
            return grant.attempt > 0;
        }
        match &self.stored {
            Stored::Completed(_, done) => done.outcome.as_ref().is_some_and(|outcome| outcome.fence == fence),
            _ => self.terms.earlier_fences.contains(&fence) || planted!(AnyFenceReports),
        }
    }

    /// The grant, or the one that a trace keeps. It is copied first if it is shared.
    pub(crate) fn grant_mut(&mut self) -> Option<&mut Grant> {
        match &mut self.stored {
            Stored::InProgress(grant)
            | Stored::Indeterminate(grant, _)
            | Stored::Completed(grant, _)
            | Stored::Cancelled { grant, .. } => Some(Arc::make_mut(grant)),
            Stored::Trace { freed, .. } => Some(Arc::make_mut(&mut freed.as_mut()?.grant)),
            Stored::Reserved { .. } => None,
        }
    }

    /// The records that the name points to, if it is reserved. They may no longer exist.
    pub fn holders(&self) -> Option<&[Holder]> {
        if let Stored::Reserved { holders, .. } = &self.stored { Some(holders) } else { None }
    }

    /// Whether the name is reserved for records that it doesn't list.
    pub(crate) fn has_unlisted_holders(&self, now: Time, globals: &Globals) -> bool {
        matches!(self.stored, Stored::Reserved { is_partial: true, .. }) && self.blocks_until(globals) > Some(now)
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        matches!(self.stored, Stored::Cancelled { .. })
    }

    /// The end of the evidence window as it is stored, if the record is completed or cancelled.
    pub fn evidence_until(&self) -> Option<Time> {
        match &self.stored {
            Stored::Completed(_, done) => Some(done.evidence_until),
            Stored::Cancelled { until, .. } => Some(*until),
            _ => None,
        }
    }

    /// R94: the end of the evidence window with the stops since it began. For a name that is blocked without a record
    /// to point to, the end of that.
    #[inline]
    pub fn blocks_until(&self, globals: &Globals) -> Option<Time> {
        match &self.stored {
            Stored::Reserved { until, holders, is_partial } if *is_partial || holders.is_empty() => {
                Some(until.plus_ms(globals.stops.since_position(self.version)))
            }
            _ => Some(self.evidence_until()?.plus_ms(self.stopped_ms(globals))),
        }
    }

    /// R94: by how much stops have lengthened the windows of a completed or cancelled record, ms.
    #[inline]
    pub(crate) fn stopped_ms(&self, globals: &Globals) -> u64 {
        let (since, until) = match &self.stored {
            // R32: a step goes with the result of its request, whose own record keeps the key from running.
            Stored::Completed(_, done) if self.terms.is_step() && done.evidence_until <= done.replay_until => return 0,
            Stored::Completed(_, done) => (done.completed.at, done.evidence_until),
            Stored::Cancelled { grant, until } => (grant.granted.at, *until),
            _ => return 0,
        };
        if since < until && until < WHILE_OPEN { globals.stops.since(since) } else { 0 }
    }

    /// The stored outcome, whether it is recorded or is a late report that waits.
    pub fn outcome(&self) -> Option<&Outcome> {
        match &self.stored {
            Stored::Completed(_, done) => done.outcome.as_ref(),
            Stored::InProgress(_) => self.terms.waiting.as_ref()?.outcome.as_ref(),
            _ => None,
        }
    }

    /// Changes the completion, whether it is recorded or is a late report that waits.
    pub(crate) fn edit_completion<T>(&mut self, change: impl FnOnce(&mut Completed) -> T) -> Option<T> {
        match &mut self.stored {
            Stored::Completed(_, done) => Some(change(done)),
            Stored::InProgress(_) => self.terms.edit(|terms| terms.waiting.as_deref_mut().map(change)),
            _ => None,
        }
    }

    /// When the lease ran out, if it did while the record was owned. A lapse that was once shown stays in the history.
    #[inline]
    pub(crate) fn lapsed_at(&self, now: Time) -> Option<Time> {
        match &self.stored {
            Stored::InProgress(grant) => grant.lapsed_by(now),
            // A restore holds the record without ending the lease.
            Stored::Indeterminate(grant, why) if why.tag == ReasonTag::Restored => grant.lapsed_by(now),
            Stored::Indeterminate(grant, why) => grant.lapsed_by(why.since),
            Stored::Completed(_, done) => done.lapsed_at,
            Stored::Cancelled { .. } | Stored::Trace { .. } | Stored::Reserved { .. } => None,
        }
    }

    /// Whether the outcome's body is stored under its own key.
    #[inline]
    pub fn has_body(&self) -> bool {
        self.separate_body().is_some()
    }

    /// The length of such a body.
    #[inline]
    pub fn separate_body(&self) -> Option<u32> {
        let Stored::Completed(_, done) = &self.stored else { return None };
        if let BodyPlace::Separate(bytes) = done.outcome.as_ref()?.body { Some(bytes) } else { None }
    }
}
