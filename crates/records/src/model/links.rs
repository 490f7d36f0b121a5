//! Calls inside calls (R55, R56, R67 and R68).

use super::{
    Grant, Model, Request, State, Word,
    steps::{Steps, is_open},
};
use crate::{
    codec::flat::FlatOptions,
    data::{NESTED_CALLS_MAX, RecordRef, WHILE_OPEN},
};

#[derive(Clone, Debug)]
pub(super) struct Link {
    pub call: Option<RecordRef>,
    pub inside: Option<RecordRef>,
}

impl Link {
    pub(super) fn of(step: &RecordRef, options: &FlatOptions) -> Option<Self> {
        let link = options.call.link.as_ref()?;
        let [call, inside] = [link.call, link.inside].map(|name| Some(name?.within(&step.tenant)));
        Some(Self { call, inside })
    }
}

impl Grant {
    /// Whether it had steps, and has no work left.
    pub(super) fn was_call(&self) -> bool {
        self.steps.is_some() && self.call().is_none() && self.step_of.is_none() && !self.is_cancelled
    }
}

impl Steps {
    pub(super) fn links(&self) -> impl Iterator<Item = (&RecordRef, &Link)> {
        self.call.iter().flat_map(|call| &call.links)
    }

    pub(super) fn link(&self, step: &RecordRef) -> Option<&Link> {
        self.call.as_ref()?.links.get(step)
    }
}

impl Model {
    pub(super) fn inner_call(&self, link: &Link) -> Option<RecordRef> {
        let named = link.call.as_ref()?;
        self.read(named).map(|_| named.clone()).or_else(|| self.linked(named).last())
    }

    /// A step has just been listed for this claim.
    pub(super) fn list_link(&mut self, step: &RecordRef, options: &FlatOptions) {
        let Some((of, mut link)) = options.step_of.zip(Link::of(step, options)) else { return };
        let request = of.request.within(&step.tenant);
        let before = self.steps_mut(&request).clone();
        if let Some(known) = before.link(step).filter(|known| self.inner_call(known).is_some()) {
            link.call.clone_from(&known.call);
        }
        let call = self.steps_mut(&request).call.as_mut().expect("only a call has links");
        call.links.retain(|other, _| !before.is_new(other));
        call.links.insert(step.clone(), link.clone());
        call.makes_links = true;
        if self.level >= 9 {
            for inner in link.call.iter().cloned().chain(self.inner_call(&link)) {
                self.needs.push((inner, step.clone()));
            }
        }
    }

    /// The links from before level 9 count at once. The core waits for the sweep, so a story must give that its turn.
    pub(super) fn note_older_needs(&mut self) {
        let links = self.records.values().flat_map(|record| &record.grant.steps).flat_map(Steps::links);
        let needs = links.flat_map(|(step, link)| {
            link.call.iter().cloned().chain(self.inner_call(link)).map(|inner| (inner, step.clone()))
        });
        self.needs = needs.collect();
    }

    /// The links to the name that a call was asked for by also need the record that has answered.
    pub(super) fn pass_on_needs(&mut self, Request { claim, options, .. }: &Request<'_>) {
        let asked = options.identities.first(&claim.record).within(&claim.record.tenant);
        let links = self.needs.iter().filter(|(call, _)| options.runner.is_some() && *call == asked);
        let passed: Vec<_> = links.map(|(_, link)| (claim.record.clone(), link.clone())).collect();
        self.needs.extend(passed);
    }

    /// The needed calls that have work left.
    pub(super) fn needed_open_calls(&self) -> Vec<RecordRef> {
        let calls = self.needs.iter().map(|(call, _)| call.clone());
        calls.filter(|call| self.records.get(call).is_some_and(|record| record.grant.call().is_some())).collect()
    }

    /// After a command, the clocks of needed results stand, and all others run. `were_open` is from before it.
    pub(super) fn set_clocks(&mut self, were_open: &[RecordRef]) {
        let (now, before) = (self.now, std::mem::take(&mut self.needs));
        for need @ (_, link) in &before {
            let is_open = self.records.get(link).is_some_and(|link| {
                matches!(link.state, State::Owned(None) | State::Unsettled(_)) && link.grant.begun_at.is_some()
            });
            if is_open && !self.needs.contains(need) {
                self.needs.push(need.clone());
            }
        }
        for (call, _) in &before {
            let is_needed = self.needs.iter().any(|(other, _)| other == call);
            let Some(record) = self.records.get_mut(call).filter(|record| record.grant.was_call()) else { continue };
            let State::Done(done) = &mut record.state else { continue };
            let has_result = done.forgotten.is_none() && (now < done.replay_until || were_open.contains(call));
            let (from, to) = match (is_needed, done.replay_until >= WHILE_OPEN.0) {
                (true, false) if has_result => (now, WHILE_OPEN.0),
                (false, true) => (WHILE_OPEN.0, now),
                _ => continue,
            };
            (done.replay_until, done.evidence_until) = (done.replay_until - from + to, done.evidence_until - from + to);
        }
    }

    /// Whether this claim is for a new link of a call that is nested too deep.
    pub(super) fn is_too_deep(&self, step: &RecordRef, options: &FlatOptions) -> bool {
        let Some(of) = options.step_of.filter(|of| options.call.link.is_some() && !self.is_listed(step, of)) else {
            return false;
        };
        let outer = |call: RecordRef, _| {
            let (_, link) = self.needs.iter().find(|(inner, _)| *inner == call)?;
            self.records[link].grant.step_of.clone()
        };
        (1..NESTED_CALLS_MAX).try_fold(of.request.within(&step.tenant), outer).is_some()
    }

    fn is_wanted(&self, steps: &Steps, step: &RecordRef, link: &Link) -> bool {
        !steps.path.excused.contains(step) && !link.inside.iter().any(|around| self.has_result(around))
    }

    /// Whether a step is a link that the attempt may leave out.
    pub(super) fn may_omit(&self, steps: &Steps, step: &RecordRef) -> bool {
        steps
            .link(step)
            .is_some_and(|link| !(steps.call.iter().any(|call| call.makes_links) && self.is_wanted(steps, step, link)))
    }

    pub(super) fn waits_for_inner_call(&self, grant: &Grant) -> bool {
        grant.steps.iter().any(|steps| steps.started.iter().any(|(step, _)| self.awaits(steps, step)))
    }

    /// Whether a step is an open link to an open call.
    pub(super) fn awaits(&self, steps: &Steps, step: &RecordRef) -> bool {
        let is_started = steps.has(step) && self.read(step).is_some_and(|(word, _)| is_open(&word));
        let link = steps.link(step).filter(|link| is_started && self.is_wanted(steps, step, link));
        let inner = link.and_then(|link| self.inner_call(link)).and_then(|inner| self.read(&inner));
        inner.is_some_and(|(word, inner)| is_open(&word) && inner.grant.call().is_some())
    }

    /// Whether a step is such a link, or is around one.
    pub(super) fn holds_an_open_call(&self, step: &RecordRef, grant: &Grant) -> bool {
        let call = grant.step_of.as_ref().and_then(|call| self.read(call));
        call.iter().flat_map(|(_, call)| &call.grant.steps).any(|steps| {
            steps
                .links()
                .any(|(one, link)| (one == step || link.inside.as_ref() == Some(step)) && self.awaits(steps, one))
        })
    }

    /// The open steps that are not links.
    pub(super) fn unfinished<'a>(&'a self, grant: &'a Grant) -> impl Iterator<Item = (&'a RecordRef, Word)> {
        let open = self
            .steps_of(grant)
            .filter(|(step, _, word)| is_open(word) && grant.steps.iter().all(|steps| steps.link(step).is_none()));
        open.map(|(step, _, word)| (step, word))
    }
}
