//! Asks what became of a key, and cancels it.

use std::sync::Arc;

use semel_proto::v1;

use super::{leader::Node, link::Link, retry::Kind};
use crate::{Client, Error, Outcome};

/// What has become of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyStatus {
    /// Nothing has happened. A request that arrives with the key will run.
    NotStarted,
    /// A request is running.
    InProgress,
    /// A request may have taken effect.
    Indeterminate,
    /// A request has run. Its outcome is here during the replay window, if the token has `read_outcomes`.
    Completed(Option<Outcome>),
    /// Nothing has happened, and no request with the key will run.
    Cancelled,
}

impl Client {
    pub(crate) async fn key_status(&self, request: v1::StatusRequest) -> Result<KeyStatus, Error> {
        self.status_answer(request).await.map(of_message)
    }

    pub(crate) async fn status_answer(&self, mut request: v1::StatusRequest) -> Result<v1::StatusAnswer, Error> {
        self.link.options.name(&mut request.record);
        let ask = |node: Arc<Node>, request| async move { node.calls().key_status(request).await };
        self.link.call("key_status", Kind::Ordinary, request, ask).await
    }

    pub(crate) async fn cancel(&self, mut request: v1::CancelRequest) -> Result<KeyStatus, Error> {
        self.link.options.name(&mut request.record);
        let cancel = |node: Arc<Node>, request| async move { node.calls().cancel(request).await };
        Ok(of_message(self.link.call("cancel", Kind::Owner, request, cancel).await?))
    }
}

/// The store refuses the owner of a cancelled key like any earlier owner, so this asks which of the two it is. Returns
/// [`Error::Cancelled`], or else the refusal.
pub(crate) async fn explain_loss(link: &Arc<Link>, record: Option<&v1::RecordId>, refusal: Error) -> Error {
    if !refusal.ends_ownership() {
        return refusal;
    }
    let mut record = record.cloned();
    link.options.name(&mut record);
    if let Some(record) = &mut record {
        record.principal.get_or_insert_default();
    }
    let client = Client { link: Arc::clone(link) };
    let request = v1::StatusRequest { record, formerly: Vec::new(), stored_principal: Some(true) };
    let status = Box::pin(client.key_status(request)).await;
    if matches!(status, Ok(KeyStatus::Cancelled)) { Error::Cancelled } else { refusal }
}

pub(crate) fn of_message(answer: v1::StatusAnswer) -> KeyStatus {
    match answer.state() {
        v1::KeyState::NotStarted => KeyStatus::NotStarted,
        v1::KeyState::InProgress => KeyStatus::InProgress,
        v1::KeyState::Completed => {
            KeyStatus::Completed(answer.record.and_then(|record| record.outcome).map(Outcome::of_message))
        }
        v1::KeyState::Cancelled => KeyStatus::Cancelled,
        v1::KeyState::Indeterminate | v1::KeyState::Unspecified => KeyStatus::Indeterminate,
    }
}
