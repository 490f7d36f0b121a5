//! Which requests need a `WithOptions` method, because a server of release 0.2.0 would ignore some of their fields.

use crate::v1;

impl v1::ClaimRequest {
    /// Whether it needs `ClaimWithOptions`.
    pub fn has_options(&self) -> bool {
        self.on_failure() != v1::OnFailure::Unspecified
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

impl From<v1::ClaimRequest> for v1::item::Command {
    fn from(claim: v1::ClaimRequest) -> Self {
        if claim.has_options() { Self::ClaimWithOptions(claim) } else { Self::Claim(claim) }
    }
}

impl v1::InvestigateRequest {
    /// Whether it needs `InvestigateWithOptions`.
    pub fn has_options(&self) -> bool {
        !self.services.is_empty() || self.resend()
    }
}

impl v1::ResolveRequest {
    /// Whether it needs `ResolveWithOptions`.
    pub fn has_options(&self) -> bool {
        !self.services.is_empty() || self.basis() != v1::Basis::Unspecified
    }
}

impl v1::SetPolicyRequest {
    /// Whether it needs `SetWithOptions`.
    pub fn has_options(&self) -> bool {
        self.policy.is_some_and(|policy| {
            policy.on_failure.is_some()
                || policy.resend_for_s.is_some()
                || policy.attempts_max.is_some()
                || policy.key_time.is_some()
        })
    }
}
