//! What a record carries from one attempt to the next: its recovery state, its steps and its search terms.

use std::{ops::Deref, sync::Arc};

use semel_core::{
    id::{Fence, Time},
    planted,
};

use super::{
    checks::{Check, Turn},
    fields::Sealed,
    function::{Failed, Function, Path},
    items::{Each, Item, Items},
    names::{Name, NameOwner},
    outcome::{Completed, SearchTerm},
    progress::{Link, Origin, Progress, Supports},
    recovery::Recovery,
    steps::{Started, Steps},
};

/// The fence that a kept request is encrypted with. No grant has it, so it can't be swapped with an outcome.
pub const KEPT_REQUEST_FENCE: Fence = Fence(0);

/// How many earlier attempts can still report a success. Replicas must agree on it.
pub(crate) const EARLIER_FENCES_MAX: usize = 64;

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
    /// Set for a call of a durable function, until it has nothing left to do. Its arguments are the kept request.
    pub function: Option<Function>,
    /// R45 and R47: what the attempts at a request with steps have reached.
    pub path: Path,
    /// R60: set for a step with a check.
    pub check: Option<Check>,
    /// R61: set while a call or a step waits. It then doesn't count as indeterminate, and is listed under this time.
    pub waits_until: Option<Time>,
    /// R75: set for a step with items, and for an item.
    pub each: Option<Each>,
    /// R80: a step's last attempt has asked for a person, or a worker has been unable to run a call.
    pub needs_person: bool,
    /// R82: what wakes a call, one term for each name and value that its labels have had.
    pub wakes: Vec<SearchTerm>,
}

/// What kind of record the [`Terms`] belong to. It isn't stored, and it can change during the record's life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role<'a> {
    /// A key without steps. Every completed record ends as one, when the sweep deletes its outcome.
    Key,
    /// A step of a request or of a call.
    Step,
    /// A request with steps that is not a call. That is an unqueued request, and also a call that has nothing left to do, or
    /// that is known only from a step's late report (R40). An open one becomes a call when a caller claims it as one.
    Request(&'a Steps),
    /// A call of a durable function that has work left. After its result, that is an open optional step (R48).
    Call(&'a Function),
}

impl Terms {
    /// The record's role. The rules ask this, or one of the three questions below, instead of testing the fields.
    pub fn role(&self) -> Role<'_> {
        match (&self.function, &self.steps, self.step_of) {
            (Some(function), _, _) => Role::Call(function),
            (None, Some(steps), _) => Role::Request(steps),
            (None, None, Some(_)) => Role::Step,
            (None, None, None) => Role::Key,
        }
    }

    /// Whether the record is a [call](Role::Call).
    pub fn is_call(&self) -> bool {
        matches!(self.role(), Role::Call(_))
    }

    /// Whether the record's effects are steps, as those of a [request](Role::Request) and of a call are.
    pub fn has_steps(&self) -> bool {
        self.steps.is_some()
    }

    /// Whether a request or a call has the record as a step. A step's claim adopts any record that has its name, so
    /// this can also be true of one whose role is not [`Role::Step`].
    pub fn is_step(&self) -> bool {
        self.step_of.is_some()
    }

    /// The counts of a step that has items.
    pub fn items(&self) -> Option<&Items> {
        if let Some(Each::Step(items)) = &self.each { Some(items) } else { None }
    }

    /// Set if the record is an item of a step. Its role is then [`Role::Key`].
    pub fn item(&self) -> Option<&Item> {
        if let Some(Each::Item(item)) = &self.each { Some(item) } else { None }
    }

    /// The steps of a request that may have acted.
    pub fn started(&self) -> &[Started] {
        self.steps.as_ref().map_or(&[], |steps| &steps.started)
    }

    pub(crate) fn reads(&self) -> &[Name] {
        self.function.as_ref().map_or(&[], |function| &function.reads)
    }

    /// The `retry` steps of a durable function, and then the steps that may have acted.
    pub fn all_steps(&self) -> impl Iterator<Item = Name> {
        self.reads().iter().copied().chain(self.started().iter().map(|one| one.name))
    }

    pub(crate) fn has_step(&self, name: Name) -> bool {
        self.all_steps().any(|one| one == name)
    }

    /// The progress of a call whose last attempt was granted at feature level 8 or later.
    pub fn progress(&self) -> Option<&Progress> {
        Some(&self.function.as_ref()?.progress).filter(|progress| progress.attempt.is_some())
    }

    /// R52: the context and the trace of a call.
    pub fn origin(&self) -> Option<&Origin> {
        self.progress()?.origin.as_deref()
    }

    /// R52: whether an attempt that can do this much may run the record.
    pub fn is_supported_by(&self, supports: Supports) -> bool {
        (supports.context || self.origin().is_none_or(|origin| !origin.has_context) || planted!(ContextIgnored))
            && (supports.later || self.progress().is_none_or(|progress| !progress.needs_later))
    }

    /// R60: what the current attempt at a step is granted for.
    pub fn turn(&self) -> Turn {
        self.check.map_or(Turn::Run, |check| check.turn)
    }

    /// R61: whether an attempt at a call has ended with a wait, which counts as an effect.
    pub fn has_waited(&self) -> bool {
        self.progress().is_some_and(|progress| progress.waits.has_waited)
    }

    /// R55: the links of a call, freed ones too.
    pub fn links(&self) -> &[(Name, Link)] {
        self.function.as_ref().map_or(&[], |function| &function.progress.links)
    }

    /// The link that a step of this call is.
    pub fn link(&self, step: Name) -> Option<Link> {
        self.links().iter().find(|(name, _)| *name == step).map(|(_, link)| *link)
    }

    /// R38 and R82: the terms that have an entry in the search index.
    pub(crate) fn indexed(&self) -> impl Iterator<Item = &SearchTerm> + Clone {
        self.search.iter().chain(&self.wakes)
    }

    pub(crate) fn queued_at(&self) -> Option<Time> {
        self.function.as_ref()?.queued_at
    }

    /// Takes a step without effect off the list. With `keeps_failed`, a required one stays known.
    pub(crate) fn remove_step(&mut self, place: usize, keeps_failed: bool) {
        let is_call = self.is_call();
        let (Some(steps), path) = (&mut self.steps, &mut self.path) else { return };
        let Started { name, is_optional } = steps.started.remove(place);
        for count in path.failed.iter_mut().filter_map(|one| one.started_before.as_mut()) {
            *count -= usize::from(*count > place);
        }
        let earlier = path.failed.iter().find(|one| one.name == name).and_then(|one| one.started_before);
        path.failed.retain(|one| one.name != name);
        let started_before = (!is_call).then_some(earlier.unwrap_or(steps.started.len()));
        if keeps_failed && !is_optional && !path.waived.contains(&name) {
            path.failed.push(Failed { name, started_before });
            path.has_freed = true;
        }
        path.waived.retain(|one| *one != name);
        self.function.iter_mut().for_each(|function| function.progress.ends.retain(|(one, _)| *one != name));
        if !is_call {
            path.unreached.retain(|one| *one != name);
        }
    }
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
    function: None,
    path: Path {
        unreached: Vec::new(),
        failed: Vec::new(),
        waived: Vec::new(),
        diverged: Vec::new(),
        waits_since: None,
        has_strayed: false,
        has_freed: false,
        unrecorded: Vec::new(),
    },
    check: None,
    waits_until: None,
    each: None,
    needs_person: false,
    wakes: Vec::new(),
};

/// Copy-on-write [`Terms`]. Empty ones take no allocation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SharedTerms(Option<Arc<Terms>>);

impl SharedTerms {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn edit<T>(&mut self, change: impl FnOnce(&mut Terms) -> T) -> T {
        let result = change(Arc::make_mut(self.0.get_or_insert_default()));
        self.0.take_if(|terms| **terms == NO_TERMS);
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
            each: open.each,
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
