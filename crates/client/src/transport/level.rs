//! Keeps a node that is older than this client from granting it anything.
//!
//! Such a node would ignore the fields that it doesn't know. So every claim names the feature level that the client
//! relies on, in a command or method that nodes of 0.6.0 and earlier reject.

use semel_core::refusal::{Code, Refusal};
use semel_proto::v1::{self, item::Command};
use tonic::Status;
use tonic_types::{ErrorDetails, StatusExt};

use crate::values::error::{ERROR_DOMAIN, Error};

const NEEDED: u32 = 8;
const ADVICE: &str = "this node is older than the SDK; upgrade the nodes before the SDKs";

pub(crate) fn require(claim: &mut v1::ClaimRequest) {
    claim.needs_level = claim.needs_level.max(Some(NEEDED));
}

/// Turns any form of a claim into `claim_at_level`.
pub(crate) fn require_in(command: &mut Command) {
    if let Command::Claim(claim) | Command::ClaimWithOptions(claim) | Command::ClaimAtLevel(claim) = command {
        require(claim);
        *command = Command::ClaimAtLevel(std::mem::take(claim));
    }
}

/// Rewrites the refusal of an item by a node that lacks its command or its level. The request is not at fault, and
/// another node may take it, so it becomes `unavailable`.
pub(crate) fn clarify(refused: &mut v1::Refused) {
    if refused.code == Code::InvalidArgument.as_str() && is_rejection(&refused.detail) {
        *refused = Refusal::new(Code::Unavailable, ADVICE).into();
    }
}

/// The same for the status of `ClaimAtLevel` or `Batch`.
pub(crate) fn clarify_status(status: Status) -> Status {
    let is_invalid = status.code() == tonic::Code::InvalidArgument;
    if status.code() == tonic::Code::Unimplemented || (is_invalid && is_rejection(status.message())) {
        let details = ErrorDetails::with_error_info(Code::Unavailable.as_str(), ERROR_DOMAIN, []);
        return Status::with_error_details(Code::Unavailable.grpc(), ADVICE, details);
    }
    status
}

/// Whether this is such a refusal. Another node may help, but waiting does not.
pub(crate) fn is_older_node(error: &Error) -> bool {
    matches!(error, Error::Refused(refusal) if refusal.detail == ADVICE)
}

fn is_rejection(detail: &str) -> bool {
    detail.starts_with("an item must hold exactly one of") || detail.starts_with("needs_level")
}
