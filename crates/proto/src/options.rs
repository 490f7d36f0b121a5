//! Which requests need a `WithOptions` method, because a server of release 0.2.0 would ignore some of their fields.

use crate::wire;

impl wire::ClaimRequest {
    /// Whether it needs `ClaimWithOptions`.
    pub fn has_options(&self) -> bool {
        self.on_failure() != wire::OnFailure::Unspecified
            || self.resend_for_s.is_some()
            || self.service.is_some()
            || self.kept_request.is_some()
            || !self.formerly.is_empty()
            || self.within.is_some()
            || self.never_retake()
            || self.steps()
            || self.step_of.is_some()
    }
}

impl From<wire::ClaimRequest> for wire::item::Command {
    fn from(claim: wire::ClaimRequest) -> Self {
        if claim.has_options() { Self::ClaimWithOptions(claim) } else { Self::Claim(claim) }
    }
}

impl wire::InvestigateRequest {
    /// Whether it needs `InvestigateWithOptions`.
    pub fn has_options(&self) -> bool {
        !self.services.is_empty() || self.resend()
    }
}

impl wire::ResolveRequest {
    /// Whether it needs `ResolveWithOptions`.
    pub fn has_options(&self) -> bool {
        !self.services.is_empty() || self.basis() != wire::Basis::Unspecified
    }
}

impl wire::SetPolicyRequest {
    /// Whether it needs `SetWithOptions`.
    pub fn has_options(&self) -> bool {
        self.policy.is_some_and(|policy| policy != crate::v1::Policy::from(policy).into())
    }
}
