//! What the state machine is told of an outcome, which it can't read.

use semel_core::{
    id::Fence,
    records::{
        data::{Feature, OutcomeDetails},
        rules::State,
    },
    refusal::Refusal,
};

use super::{
    Log,
    replica::{Replica, Target},
    request::{Labels, Outcome},
};

/// The header of an outcome that the SDKs raise as `Declined`.
pub(crate) const DECLINED: &str = "semel-declined";

fn has_error_status(outcome: &Outcome) -> bool {
    (400..600).contains(&outcome.status)
}

impl<L: Log> Replica<L> {
    /// The details that the cluster's feature level allows, if there are any. `fence` is the reporter's, and 0 for a verdict.
    pub(super) async fn outcome_details(
        &self,
        target: &Target,
        outcome: &Outcome,
        labels: &Labels,
        fence: u64,
        receipt: Option<Fence>,
    ) -> Result<Option<OutcomeDetails>, Refusal> {
        let mut details = self.outcome_labels(target, outcome, labels, fence).await?;
        if receipt.is_some() && Box::pin(self.supports(Feature::ReceiptEvidence)).await? {
            details.receipt = receipt;
        }
        details.is_refusal = match fence {
            0 => outcome.headers.as_map().contains_key(DECLINED) && Box::pin(self.supports(Feature::Functions)).await?,
            _ => has_error_status(outcome) && self.has(Feature::LateEvidence).await?,
        };
        Ok((details != OutcomeDetails::default()).then_some(details))
    }

    /// R41: whether an outcome has an HTTP error status. False until the cluster can be told.
    pub(super) fn is_refusal(&self, outcome: &Outcome) -> bool {
        has_error_status(outcome) && Feature::LateEvidence.is_on(self.records.read().globals())
    }
}
