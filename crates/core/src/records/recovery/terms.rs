//! What a record stores about its recovery.

use std::sync::Arc;

use bincode::{
    Decode, Encode,
    de::{BorrowDecode, BorrowDecoder, Decoder},
    enc::Encoder,
    error::{DecodeError, EncodeError},
};

use super::{Declared, EARLIER_FENCES_MAX, OnFailure};
use crate::{
    id::{Fence, Time},
    records::{
        claim::Request,
        codec::tagged_words,
        command::Sealed,
        extension::{self, Extension},
        former::{Name, NameOwner},
        late_report::PROOF_LEVEL,
        record::{Completed, Grant},
        reseal::Place,
        search::{self, Term},
        state::Globals,
        steps::Steps,
    },
};

/// The kept request's place when a record is re-encrypted. No history has a row in this slot.
pub const KEPT_REQUEST: Place = Place::RowDetail(u8::MAX);
/// The fence that a kept request is encrypted with. No grant has it, so it can't be swapped with an outcome.
pub const KEPT_REQUEST_FENCE: Fence = Fence(0);

/// The extension of a grant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Terms {
    /// The service of the first attempt. Kept until the replay window ends.
    pub service: Option<String>,
    /// None if no method was declared, and after completion.
    pub recovery: Option<Recovery>,
    /// The kept request, until completion.
    pub request: Option<Sealed>,
    /// R28: whose name the record has. This field and those below it need level 6.
    pub owner: NameOwner,
    /// R29: whether an attempt's request had a former name or a duplicate window.
    pub has_other_names: bool,
    /// R26: whether every attempt set its own resend window. Otherwise the policy can shorten it.
    pub has_own_window: bool,
    /// R25: the earlier attempts that may have acted, oldest first.
    pub earlier_fences: Vec<Fence>,
    /// R25: the success of one of them, which counts once the running attempt fails.
    pub waiting: Option<Box<Completed>>,
    /// The steps of a request that has them. Kept until the replay window ends.
    pub steps: Option<Steps>,
    /// The request of a step. Kept as long.
    pub step_of: Option<Name>,
    /// Kept for as long as the record.
    pub extras: Extras,
}

/// What few records have. It takes no bytes within [`Terms`]: a tag of its own stores it after them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extras {
    /// R38: what finds the record.
    pub search: Vec<Term>,
    /// R37: the key is cancelled, or a cancellation came while a restore left its fate unknown.
    pub is_cancelled: bool,
}

impl Encode for Extras {
    fn encode<E: Encoder>(&self, _: &mut E) -> Result<(), EncodeError> {
        Ok(())
    }
}

impl<C> Decode<C> for Extras {
    fn decode<D: Decoder<Context = C>>(_: &mut D) -> Result<Self, DecodeError> {
        Ok(Self::default())
    }
}

bincode::impl_borrow_decode!(Extras);

impl Terms {
    /// The terms of a grant; empty if it has none.
    pub fn of(grant: &Grant) -> Self {
        match grant.labels.as_ref().and_then(extension::split) {
            Some((Extension::Grant(terms), _)) => terms,
            _ => Self::default(),
        }
    }

    /// The terms of an attempt that starts at `now`. `earlier` is the grant that it takes over, if that may have acted,
    /// with the last time at which it may have sent something.
    pub(in crate::records) fn granted(
        globals: &Globals,
        Request { claim, options }: Request<'_>,
        declared: Option<Declared>,
        earlier: Option<(&Grant, Option<Time>)>,
        now: Time,
    ) -> Self {
        let has_level = globals.has_level(PROOF_LEVEL);
        let first = Self {
            service: options.service.clone(),
            recovery: declared.map(|declared| Recovery::first(declared, now)),
            request: options.request.clone(),
            owner: options.identities.owner_of(Name::of(&claim.record)),
            has_other_names: has_level && options.identities.has_other_names(),
            has_own_window: has_level && declared.is_some_and(|declared| declared.has_own_window),
            steps: options.has_steps.then(Steps::default),
            step_of: options.step_of.map(|of| of.request),
            extras: Extras { search: options.search.clone(), is_cancelled: false },
            ..Self::default()
        };
        let Some((grant, last_sent)) = earlier else { return first };
        let mut before = Self::of(grant);
        search::extend(&mut before.extras.search, &options.search);
        let recovery = declared.map(|declared| {
            before.recovery.unwrap_or(Recovery::first(declared, grant.granted.at)).next(declared, last_sent)
        });
        let mut earlier_fences = before.earlier_fences;
        earlier_fences.extend((has_level && grant.attempt > 0).then(|| grant.fence()));
        earlier_fences.drain(..earlier_fences.len().saturating_sub(EARLIER_FENCES_MAX));
        Self {
            service: before.service,
            recovery: if planted!(ResendWindowRestarted) { first.recovery } else { recovery },
            request: before.request.or(first.request),
            owner: before.owner,
            has_other_names: before.has_other_names || first.has_other_names,
            has_own_window: first.has_own_window && (before.has_own_window || before.recovery.is_none()),
            earlier_fences,
            waiting: None,
            steps: before.steps.map(|steps| steps.after(globals, grant)).or(first.steps),
            step_of: first.step_of.or(before.step_of),
            extras: Extras { is_cancelled: false, ..before.extras },
        }
    }

    /// Drops what only an open record needs.
    pub(in crate::records) fn complete(&mut self) {
        let Self { service, owner, steps, step_of, extras, .. } = std::mem::take(self);
        *self = Self { service, owner, steps, step_of, extras, ..Self::default() };
    }

    pub(in crate::records) fn needs_proof_level(&self) -> bool {
        let Self {
            service: _,
            recovery: _,
            request: _,
            owner,
            has_other_names,
            has_own_window,
            earlier_fences,
            waiting,
            steps,
            step_of,
            extras: _,
        } = self;
        *owner != NameOwner::Named
            || *has_other_names
            || *has_own_window
            || !earlier_fences.is_empty()
            || waiting.is_some()
            || steps.is_some()
            || step_of.is_some()
    }

    /// The `labels` of a grant with these terms.
    pub(in crate::records) fn attach(self, labels: Option<Sealed>) -> Option<Sealed> {
        if self == Self::default() { labels } else { Some(Extension::Grant(self).attach(labels)) }
    }

    /// Returns the grant with its terms changed. A grant without terms is returned as it is.
    pub(in crate::records) fn update(grant: &Arc<Grant>, change: impl FnOnce(&mut Self)) -> Arc<Grant> {
        let Some((Extension::Grant(mut terms), labels)) = grant.labels.as_ref().and_then(extension::split) else {
            return grant.clone();
        };
        change(&mut terms);
        Arc::new(Grant { labels: terms.attach(labels), ..(**grant).clone() })
    }
}

tagged_words! {
    /// What the owner has reported about the end of its attempt.
    Ending {
        /// Nothing: its handler may still be running.
        Unknown = 1 "unknown",
        /// Its handler has stopped, and may have acted.
        Ended = 2 "ended",
        /// It had no effect, but an earlier attempt may have had one.
        Released = 3 "released",
    }
}

/// The declared method, and what it needs to know about the attempts so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Recovery {
    /// The method of every attempt (R17).
    pub on_failure: OnFailure,
    /// When the first attempt was granted. If it may be lost: the gap's start, or 0 if that is unknown.
    pub first_at: Time,
    /// The shortest resend window that an attempt declared, s.
    pub resend_for_s: u32,
    /// Earlier attempts that may have acted.
    pub earlier_failures: u32,
    /// The last time at which an earlier attempt or a resolver may have sent the request.
    pub sent_until: Option<Time>,
    /// How the current attempt ended.
    pub ending: Ending,
    /// Whether the current attempt got its method from the policy.
    pub from_policy: bool,
}

impl Recovery {
    /// The recovery state of a grant that declared a method.
    pub fn of(grant: &Grant) -> Option<Self> {
        Terms::of(grant).recovery
    }

    /// Returns the grant with its recovery state changed, if it has one.
    pub(in crate::records) fn update(grant: &Arc<Grant>, change: impl FnMut(&mut Self)) -> Arc<Grant> {
        Terms::update(grant, |terms| terms.recovery.iter_mut().for_each(change))
    }

    pub(super) fn first(Declared { on_failure, resend_for_s, from_policy, .. }: Declared, first_at: Time) -> Self {
        Self {
            on_failure,
            first_at,
            resend_for_s,
            earlier_failures: 0,
            sent_until: None,
            ending: Ending::Unknown,
            from_policy,
        }
    }

    fn next(self, declared: Declared, last_sent: Option<Time>) -> Self {
        Self {
            resend_for_s: self.resend_for_s.min(declared.resend_for_s),
            earlier_failures: self.failures(),
            sent_until: self.sent_until.max(last_sent),
            ending: Ending::Unknown,
            from_policy: declared.from_policy,
            ..self
        }
    }

    /// False if every attempt was released, and no resolver has sent the request.
    pub fn may_have_acted(&self) -> bool {
        self.failures() > 0 || self.sent_until.is_some()
    }

    /// Attempts that may have acted, including the current one.
    pub(super) fn failures(&self) -> u32 {
        self.earlier_failures.saturating_add(u32::from(self.ending != Ending::Released))
    }
}
