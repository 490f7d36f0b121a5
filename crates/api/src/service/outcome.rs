//! What the state machine is told of an outcome, which it can't read.

use semel_core::{id::Fence, refusal::Refusal};
use semel_records::data::OutcomeDetails;

use super::{
    Log,
    replica::{Replica, Target},
    request::{Labels, Outcome},
};

/// The header of an outcome that the SDKs raise as `Declined`.
pub(crate) const DECLINED: &str = "semel-declined";

impl Outcome {
    /// R41: whether it has an HTTP error status.
    pub(super) fn is_refusal(&self) -> bool {
        (400..600).contains(&self.status)
    }
}

impl<L: Log> Replica<L> {
    /// An outcome's details, if it has any. `fence` is the reporter's, and 0 for a verdict.
    pub(super) async fn outcome_details(
        &self,
        target: &Target,
        outcome: &Outcome,
        labels: &Labels,
        fence: u64,
        receipt: Option<Fence>,
    ) -> Result<Option<OutcomeDetails>, Refusal> {
        let mut details = self.outcome_labels(target, outcome, labels, fence).await?;
        details.receipt = receipt;
        details.is_refusal = match fence {
            0 => outcome.headers.as_map().contains_key(DECLINED),
            _ => outcome.is_refusal(),
        };
        Ok((details != OutcomeDetails::default()).then_some(details))
    }
}
