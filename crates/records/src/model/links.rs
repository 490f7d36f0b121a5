//! Calls inside calls (R55 and R56).

use super::{
    Grant, Model, Word,
    steps::{Steps, is_open},
};
use crate::data::{ClaimOptions, RecordRef};

#[derive(Clone, Debug)]
pub(super) struct Link {
    pub call: Option<RecordRef>,
    pub inside: Option<RecordRef>,
}

impl Link {
    pub(super) fn of(step: &RecordRef, options: &ClaimOptions) -> Option<Self> {
        let link = options.call.link.as_ref()?;
        let [call, inside] = [link.call, link.inside].map(|name| Some(name?.within(&step.tenant)));
        Some(Self { call, inside })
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
    pub(super) fn list_link(&mut self, step: &RecordRef, options: &ClaimOptions) {
        let Some((of, mut link)) = options.step_of.zip(Link::of(step, options)) else { return };
        let request = of.request.within(&step.tenant);
        let before = self.steps_mut(&request).clone();
        if let Some(known) = before.link(step).filter(|known| self.inner_call(known).is_some()) {
            link.call.clone_from(&known.call);
        }
        let call = self.steps_mut(&request).call.as_mut().expect("only a call has links");
        call.links.retain(|other, _| !before.is_new(other));
        call.links.insert(step.clone(), link);
        call.makes_links = true;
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
