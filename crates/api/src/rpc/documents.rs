//! Charges the JSON documents inside gRPC messages to the work and memory budgets.

use std::{iter::Sum, sync::Arc};

use semel_core::{
    limits::{PARSED_FREELY_BYTES_MAX, REQUEST_KEPT_BYTES},
    refusal::Refusal,
};
use semel_proto::v1::{self, item::Command};
use semel_runtime::memory_budget::Account;
use tonic::Status;

use super::status::status;
use crate::admission::work;

/// What messages hold until it is their turn.
#[derive(Clone, Copy, Default)]
pub(super) struct Documents {
    /// Bytes of JSON.
    pub json: usize,
    /// What the messages around it take in memory, bytes: a field of two bytes may take fifty times as many.
    pub around: usize,
}

/// What so many names with their values take.
const fn pairs(count: usize) -> usize {
    2 * count * size_of::<(String, String)>()
}

impl Documents {
    pub(crate) fn of_claim(claim: &v1::ClaimRequest) -> Self {
        let lists = size_of_val(&*claim.fingerprints) + size_of_val(&*claim.ignore);
        let json = claim.request.as_ref().map_or(0, |request| request.len())
            + claim.kept_request().len()
            + claim.context().len();
        Self { json, around: size_of::<v1::Item>() + lists + pairs(claim.labels.len()) }
    }

    pub(crate) fn of_item(item: &v1::Item) -> Self {
        let headers = match &item.command {
            Some(Command::Claim(claim) | Command::ClaimWithOptions(claim) | Command::ClaimAtLevel(claim)) => {
                return Self::of_claim(claim);
            }
            Some(Command::Complete(complete)) => complete.outcome.as_ref().map_or(0, |outcome| outcome.headers.len()),
            _ => 0,
        };
        Self { json: 0, around: size_of::<v1::Item>() + pairs(headers) }
    }

    /// Whether they may have to wait for their turn: then they count as kept meanwhile.
    pub(crate) fn may_wait(self) -> bool {
        self.json > PARSED_FREELY_BYTES_MAX
    }
}

/// The request that `judge` makes of a message that holds these documents, once it is their turn.
pub(super) async fn in_turn<R, F>(
    documents: Documents,
    account: &Arc<Account>,
    judge: impl FnOnce() -> F,
) -> Result<R, Status>
where
    F: Future<Output = Result<R, Refusal>>,
{
    let waiting = documents.may_wait().then(|| account.keep(documents.around));
    let _turn = work::parsing(documents.json).await;
    drop(waiting);
    // Others may run between the steps of judging it.
    let _held = (documents.around > REQUEST_KEPT_BYTES).then(|| account.keep(documents.around));
    judge().await.map_err(status)
}

impl Sum for Documents {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| Self { json: sum.json + one.json, around: sum.around + one.around })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_stands_around_a_document_is_counted_as_the_memory_that_it_takes() {
        let claim =
            v1::ClaimRequest { ignore: vec![String::new(); 1000], request: Some("[1]".into()), ..Default::default() };
        let item = v1::Item { command: Some(Command::Claim(claim)) };
        let all: Documents = [&item, &v1::Item::default()].into_iter().map(Documents::of_item).sum();
        assert_eq!((all.json, all.around), (3, 2 * size_of::<v1::Item>() + 1000 * size_of::<String>()));
    }
}
