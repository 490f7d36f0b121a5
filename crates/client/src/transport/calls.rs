//! Every call of the schema by itself, in the schema's own messages.
//!
//! Deadline, retries, leader and cluster id are taken care of; claims, leases and guards are not. Where a command
//! lacks the id that makes it safe to repeat (a claim's `attempt_id`, a verdict's `request_id`), one is filled in.

use std::sync::Arc;

use semel_proto::v1::{self, item::Command, item_answer::Answer};
use semel_runtime::entropy;

use super::{
    leader::Node,
    reading::{Listing, Watch},
    retry::Kind,
};
use crate::{Client, values::error::Error};

macro_rules! owner_calls {
    ($($(#[$doc:meta])* $name:ident $Command:ident $Request:ident;)*) => {
        /// Low-level commands of an owner. Each carries the fence. A retry can overtake a later command for the same
        /// record, so await each one if the order matters. Unlike the reports of a [`Claim`](crate::Claim), they end at their
        /// deadline and are not queued.
        impl Client {
            $($(#[$doc])*
            ///
            /// # Errors
            /// An API error, or a network error that leaves the result unknown. See [`Error::effect`].
            pub async fn $name(&self, request: v1::$Request) -> Result<v1::OwnerAnswer, Error> {
                self.link.owner(Command::$Command(request), self.link.deadline()).await
            })*
        }
    };
}

owner_calls! {
    /// Says that the effect is about to start.
    begin Begin BeginRequest;
    /// Extends the lease.
    renew Renew RenewRequest;
    /// Keeps a recovery point.
    checkpoint Checkpoint CheckpointRequest;
    /// Reports the outcome.
    complete Complete CompleteRequest;
    /// Says that no effect happened.
    release Release ReleaseRequest;
    /// Says that the owner doesn't know what happened.
    suspend Suspend SuspendRequest;
    /// Like `suspend`, for a request that may still take effect: `no_effect` is rejected for `effect_ms_max`.
    suspend_in_flight SuspendInFlight SuspendRequest;
}

impl Client {
    /// Sends a claim without renewing or releasing it. [`Operation::claim`](crate::Operation::claim) does both.
    ///
    /// # Errors
    /// An API error, or a network error after which the claim may have been granted.
    pub async fn claim(&self, mut request: v1::ClaimRequest) -> Result<v1::ClaimAnswer, Error> {
        request.attempt_id.get_or_insert_with(|| entropy::uuid().hyphenated());
        let _probe = self.link.outage.admit().await?;
        self.link.reports.admit(&self.link, &request).await?;
        self.link.claim(request).await
    }

    /// Reads a record without claiming it. Linearizable.
    ///
    /// # Errors
    /// `not_found` if there is none.
    pub async fn get(&self, mut request: v1::GetRequest) -> Result<v1::Record, Error> {
        self.link.options.name(&mut request.record);
        match self.link.item(Kind::Ordinary, Command::Get(request), self.link.deadline()).await? {
            Answer::Get(record) => Ok(record),
            _ => Err(Error::Protocol { missing: "a record" }),
        }
    }

    /// Reserves an indeterminate record for one reconciler.
    ///
    /// # Errors
    /// `not_found`, `version_changed`, or `wrong_state` while another reconciler has reserved it.
    pub async fn investigate(&self, mut request: v1::InvestigateRequest) -> Result<v1::Record, Error> {
        self.link.options.name(&mut request.record);
        let investigate =
            |node: Arc<Node>, request| async move { node.calls().investigate_with_options(request).await };
        self.link.call("investigate", Kind::Owner, request, investigate).await
    }

    /// Settles an indeterminate record. `owner_may_act` is not retried automatically: after the wait, the evidence is
    /// out of date and must be gathered again.
    ///
    /// # Errors
    /// `not_found`, `wrong_state`, `version_changed`, `owner_may_act`.
    pub async fn resolve(&self, mut request: v1::ResolveRequest) -> Result<v1::OwnerAnswer, Error> {
        self.link.options.name(&mut request.record);
        request.request_id.get_or_insert_with(|| entropy::uuid().hyphenated());
        let resolve = |node: Arc<Node>, request| async move { node.calls().resolve_with_options(request).await };
        self.link.call("resolve", Kind::Owner, request, resolve).await
    }

    /// Of up to 1,000 downstream keys, those whose record may be in progress or indeterminate. That is all of them for a
    /// tenant that may share its receipt table with another.
    ///
    /// # Errors
    /// `forbidden` without the `reconcile` permission.
    pub async fn open_keys(&self, downstream_keys: Vec<String>) -> Result<Vec<String>, Error> {
        let open_keys = |node: Arc<Node>, request| async move { node.calls().open_keys(request).await };
        Ok(self.link.call("open_keys", Kind::Ordinary, v1::OpenKeysRequest { downstream_keys }, open_keys).await?.open)
    }

    /// Erases a completed outcome's body early. The evidence stays.
    ///
    /// # Errors
    /// `not_found`, `wrong_state`.
    pub async fn forget(&self, mut request: v1::ForgetRequest) -> Result<v1::OwnerAnswer, Error> {
        self.link.options.name(&mut request.record);
        let forget = |node: Arc<Node>, request| async move { node.calls().forget(request).await };
        self.link.call("forget", Kind::Ordinary, request, forget).await
    }

    /// A page of what happened to a record, oldest first.
    ///
    /// # Errors
    /// If it can't be read.
    pub async fn history(&self, mut request: v1::HistoryRequest) -> Result<v1::HistoryAnswer, Error> {
        self.link.options.name(&mut request.record);
        let history = |node: Arc<Node>, request| async move { node.calls().history(request).await };
        self.link.call("history", Kind::Ordinary, request, history).await
    }

    /// Lists records, a page at a time.
    pub fn list(&self, mut request: v1::ListRequest) -> Listing {
        self.link.options.name_tenant(&mut request.tenant);
        Listing::new(self.link.clone(), request)
    }

    /// Streams the indeterminate records, then every change to them.
    pub fn watch(&self, mut request: v1::WatchRequest) -> Watch {
        self.link.options.name_tenant(&mut request.tenant);
        Watch::new(self.link.clone(), request)
    }

    /// The effective policy of a tenant or operation, and the overrides set at that level.
    ///
    /// # Errors
    /// If it can't be read.
    pub async fn policy(&self, mut request: v1::GetPolicyRequest) -> Result<v1::PolicyAnswer, Error> {
        self.link.options.name_tenant(&mut request.tenant);
        let get = |node: Arc<Node>, request| async move { node.policies().get(request).await };
        self.link.call("policy/get", Kind::Ordinary, request, get).await
    }

    /// Changes the given fields of a policy. Fields named in `remove` return to their inherited values. Existing
    /// records keep their windows.
    ///
    /// # Errors
    /// `invalid_argument` if the fields contradict each other.
    pub async fn set_policy(&self, mut request: v1::SetPolicyRequest) -> Result<v1::PolicyAnswer, Error> {
        self.link.options.name_tenant(&mut request.tenant);
        let set = |node: Arc<Node>, request| async move { node.policies().set_with_options(request).await };
        self.link.call("policy/set", Kind::Ordinary, request, set).await
    }
}
