//! A claim's options as the log stores them: side by side, whatever its [`Kind`] is.
//!
//! Every release has refused a request that mixes the options of two kinds, so no log has one, and both conversions keep
//! every logged claim as it is. The reference model reads this form, so that it shares none of [`Kind`]'s methods with the rules.

use bincode::{Decode, Encode};
use semel_core::id::{Fence, Time};

use crate::data::{
    CallClaim, ClaimOptions, Identities, ItemClaim, Kind, Link, Name, OnFailure, Origin, ProposedOutcome, Runner,
    Sealed, SearchTerm, StepClaim, StepOf, Supports,
};

/// The fields of [`ClaimOptions`], and then those of every [`Kind`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FlatOptions {
    pub on_failure: Option<OnFailure>,
    pub resend_for_s: Option<u32>,
    pub service: Option<String>,
    pub request: Option<Sealed>,
    pub never_retake: bool,
    pub identities: Identities,
    pub created_at: Option<Time>,
    pub search: Vec<SearchTerm>,
    pub has_steps: bool,
    pub step_of: Option<StepOf>,
    pub wakes: Vec<SearchTerm>,
    pub runner: Option<Runner>,
    pub after: Option<(Name, Fence)>,
    pub result: Option<Box<ProposedOutcome>>,
    pub later_ms: Option<u32>,
    pub call: CallOptions,
    pub each: Option<EachClaim>,
}

/// Those that feature level 8 adds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct CallOptions {
    pub supports: Supports,
    pub origin: Option<Box<Origin>>,
    pub promises: bool,
    pub link: Option<Box<Link>>,
    pub settles_after_ms: Option<u32>,
    pub is_refusal: bool,
}

/// What a claim says about items. An item names its step and that step's fence, and then its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum EachClaim {
    Step,
    StagedItem(Name, Fence),
    Item(Name, Fence, u32),
}

impl EachClaim {
    pub(crate) fn step(self) -> Option<(Name, Fence)> {
        match self {
            Self::Step => None,
            Self::StagedItem(step, fence) | Self::Item(step, fence, _) => Some((step, fence)),
        }
    }

    pub(crate) fn limit(self) -> Option<u32> {
        if let Self::Item(.., limit) = self { Some(limit) } else { None }
    }
}

impl FlatOptions {
    /// Tells the claim's kind by the options that are set.
    pub(crate) fn parse(self) -> (ClaimOptions, Kind) {
        let Self { on_failure, resend_for_s, service, request, never_retake, identities, created_at, search, .. } =
            self;
        let CallOptions { supports, origin, promises, link, settles_after_ms, is_refusal } = self.call;
        let kind = match self.step_of.map(|of| StepClaim { of, after: self.after }) {
            Some(step) if let Some(result) = self.result => Kind::ReadResult(step, result, is_refusal),
            Some(step) if let Some(ms) = self.later_ms => Kind::ReadWait(step, ms),
            Some(step) if let Some(link) = link => Kind::Link(step, link),
            Some(step) if self.each == Some(EachClaim::Step) => Kind::Each(step),
            Some(step) => Kind::Step(step, settles_after_ms),
            None if let Some((step, fence)) = self.each.and_then(EachClaim::step) => {
                Kind::Item(ItemClaim { step, fence, limit: self.each.and_then(EachClaim::limit) })
            }
            None if let Some(runner) = self.runner => {
                Kind::of_call(runner, CallClaim { supports, origin, promises, wakes: self.wakes })
            }
            None if self.has_steps => Kind::Unqueued,
            None => Kind::Key,
        };
        (
            ClaimOptions { on_failure, resend_for_s, service, request, never_retake, identities, created_at, search },
            kind,
        )
    }

    pub(crate) fn new(options: ClaimOptions, kind: Kind) -> Self {
        let ClaimOptions { on_failure, resend_for_s, service, request, never_retake, identities, created_at, search } =
            options;
        let mut flat = Self {
            on_failure,
            resend_for_s,
            service,
            request,
            never_retake,
            identities,
            created_at,
            search,
            ..Self::default()
        };
        (flat.has_steps, flat.runner) = (kind.has_steps(), kind.runner());
        (flat.step_of, flat.after) = (kind.step_of(), kind.step().and_then(|step| step.after));
        let call = &mut flat.call;
        match kind {
            Kind::Key | Kind::Unqueued => {}
            Kind::Start(CallClaim { supports, origin, promises, wakes })
            | Kind::Resume(CallClaim { supports, origin, promises, wakes }) => {
                (call.supports, call.origin, call.promises, flat.wakes) = (supports, origin, promises, wakes);
            }
            Kind::Step(_, settles_after_ms) => call.settles_after_ms = settles_after_ms,
            Kind::Link(_, link) => call.link = Some(link),
            Kind::Each(_) => flat.each = Some(EachClaim::Step),
            Kind::Item(ItemClaim { step, fence, limit: None }) => flat.each = Some(EachClaim::StagedItem(step, fence)),
            Kind::Item(ItemClaim { step, fence, limit: Some(max) }) => {
                flat.each = Some(EachClaim::Item(step, fence, max))
            }
            Kind::ReadResult(_, result, is_refusal) => (flat.result, call.is_refusal) = (Some(result), is_refusal),
            Kind::ReadWait(_, ms) => flat.later_ms = Some(ms),
        }
        flat
    }
}
