//! What a record carries from one attempt to the next: its recovery state, its steps and its search terms.

use std::{ops::Deref, sync::Arc};

use super::{
    fields::Sealed,
    names::{Name, NameOwner},
    outcome::{Completed, SearchTerm},
    recovery::Recovery,
    steps::Steps,
};
use crate::id::Fence;

/// The fence that a kept request is encrypted with. No grant has it, so it can't be swapped with an outcome.
pub const KEPT_REQUEST_FENCE: Fence = Fence(0);

/// The part of a record that outlasts a grant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Terms {
    /// The service of the first attempt. Kept until the replay window ends.
    pub service: Option<String>,
    /// None if no method was declared, and after completion.
    pub recovery: Option<Recovery>,
    /// The kept request, until completion.
    pub request: Option<Sealed>,
    /// R28: whose name the record has.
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
    /// R38: what finds the record.
    pub search: Vec<SearchTerm>,
    /// R37: a cancellation has made or marked the record. It may have won, be pending, or have come too late.
    pub is_barred: bool,
    /// R43: the request's first step had no receipt before its attempt with this fence.
    pub no_receipt_before: Option<Fence>,
    /// R40: the request is known only from a step's report, so its fingerprints may be wrong.
    pub is_inferred: bool,
}

static NO_TERMS: Terms = Terms {
    service: None,
    recovery: None,
    request: None,
    owner: NameOwner::Named,
    has_other_names: false,
    has_own_window: false,
    earlier_fences: Vec::new(),
    waiting: None,
    steps: None,
    step_of: None,
    search: Vec::new(),
    is_barred: false,
    no_receipt_before: None,
    is_inferred: false,
};

/// Copy-on-write [`Terms`]. Empty ones take no allocation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SharedTerms(Option<Arc<Terms>>);

impl SharedTerms {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn edit<T>(&mut self, change: impl FnOnce(&mut Terms) -> T) -> T {
        let mut terms = self.0.take().map(Arc::unwrap_or_clone).unwrap_or_default();
        let result = change(&mut terms);
        *self = terms.into();
        result
    }

    /// Changes the recovery state, if the record declared a method.
    pub(crate) fn edit_recovery(&mut self, change: impl FnOnce(&mut Recovery)) {
        self.edit(|terms| terms.recovery.as_mut().map(change));
    }

    /// The terms without what only an open record needs.
    #[inline]
    pub(crate) fn finished(&self) -> Self {
        let Some(open) = &self.0 else { return Self(None) };
        Self::from(Terms {
            service: open.service.clone(),
            owner: open.owner,
            steps: open.steps.clone(),
            step_of: open.step_of,
            search: open.search.clone(),
            is_barred: open.is_barred,
            is_inferred: open.is_inferred && open.is_barred,
            ..Terms::default()
        })
    }
}

impl From<Terms> for SharedTerms {
    #[inline]
    fn from(terms: Terms) -> Self {
        Self((terms != NO_TERMS).then(|| Arc::new(terms)))
    }
}

impl Deref for SharedTerms {
    type Target = Terms;

    #[inline]
    fn deref(&self) -> &Terms {
        self.0.as_deref().unwrap_or(&NO_TERMS)
    }
}
