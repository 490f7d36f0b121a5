//! The calls that a client can make, as one trait.

use semel_core::{
    id::{ClusterId, KeyedHash, LineageId, Position, RecordId},
    refusal::Refusal,
};

use super::{
    answer::*,
    cancel::key_status::{KeyRequest, StatusAnswer},
    describe::{DescribeAnswer, DescribeRequest},
    durable::{
        detached::ResultRequest,
        due::{DueAnswer, DueRequest},
        wake::{WakeAnswer, WakeRequest},
    },
    read::{
        lookup::{HashQuery, KeyQuery},
        newest::NewestAnswer,
        queue::{QueueAnswer, QueueQuery},
        search::FindRequest,
    },
    reconcile::steer::SteerRequest,
    request::*,
    streams::StreamPlace,
};
use crate::auth::Caller;

/// Everything that a client can ask for. Both APIs are written against this, so that they can't differ in what they
/// call.
///
/// What is proposed outlives its caller: a future that is dropped stops waiting for the answer and nothing else. Only a
/// claim that still waits proposes nothing once it is dropped.
pub trait Calls: Send + Sync + 'static {
    /// Asks to own a record. The request is boxed, or the future of each layer would keep room for it, in thousands that wait.
    fn claim(
        &self,
        caller: &Caller,
        request: Box<ClaimRequest>,
    ) -> impl Future<Output = Result<ClaimAnswer, Refusal>> + Send;
    /// The same for a claim that came as a call of its own: under overload it waits in line, or is shed.
    fn claim_in_line(
        &self,
        caller: &Caller,
        request: Box<ClaimRequest>,
    ) -> impl Future<Output = Result<ClaimAnswer, Refusal>> + Send;
    /// A command of an owner.
    fn owner(
        &self,
        caller: &Caller,
        request: Box<OwnerRequest>,
    ) -> impl Future<Output = Result<OwnerAnswer, Refusal>> + Send;
    /// Reads a record.
    fn get(&self, caller: &Caller, request: GetRequest) -> impl Future<Output = Result<Record, Refusal>> + Send;
    /// Several commands, in order, each as it would be alone.
    fn batch(
        &self,
        caller: &Caller,
        request: BatchRequest,
    ) -> impl Future<Output = Result<BatchAnswer, Refusal>> + Send;
    /// A page of a listing.
    fn list(&self, caller: &Caller, request: ListRequest) -> impl Future<Output = Result<ListAnswer, Refusal>> + Send;
    /// A page of the console's list of requests, which has each once, newest first.
    fn newest(
        &self,
        caller: &Caller,
        filters: ListRequest,
    ) -> impl Future<Output = Result<NewestAnswer, Refusal>> + Send;
    /// The console's queue.
    fn queue(&self, caller: &Caller, query: QueueQuery) -> impl Future<Output = Result<QueueAnswer, Refusal>> + Send;
    /// The records with exactly this key, including freed ones that still have a history. This is a shortcut for the
    /// console's search, which also scans.
    fn find_key(&self, caller: &Caller, query: KeyQuery)
    -> impl Future<Output = Result<Vec<RecordId>, Refusal>> + Send;
    /// The records with these hashes, by which the audit log names them.
    fn find_hashes(
        &self,
        caller: &Caller,
        query: HashQuery,
    ) -> impl Future<Output = Result<Vec<(KeyedHash, RecordId)>, Refusal>> + Send;
    /// What a person is shown of these records.
    fn describe(
        &self,
        caller: &Caller,
        request: DescribeRequest,
    ) -> impl Future<Output = Result<DescribeAnswer, Refusal>> + Send;
    /// Reserves an indeterminate record, and returns it with the time for which its owner may still act, in ms. A
    /// reconciler needs this because "it did not happen" only counts if it was checked after that time.
    fn investigate(
        &self,
        caller: &Caller,
        request: InvestigateRequest,
    ) -> impl Future<Output = Result<(Record, u64), Refusal>> + Send;
    /// Settles an indeterminate record.
    fn resolve(
        &self,
        caller: &Caller,
        request: ResolveRequest,
    ) -> impl Future<Output = Result<OwnerAnswer, Refusal>> + Send;
    /// Which downstream keys may belong to an open record.
    fn open_keys(
        &self,
        caller: &Caller,
        request: OpenKeysRequest,
    ) -> impl Future<Output = Result<OpenKeysAnswer, Refusal>> + Send;
    /// What has become of a key.
    fn key_status(
        &self,
        caller: &Caller,
        request: KeyRequest,
    ) -> impl Future<Output = Result<StatusAnswer, Refusal>> + Send;
    /// Cancels a key, or tells what has already happened.
    fn cancel(
        &self,
        caller: &Caller,
        request: KeyRequest,
    ) -> impl Future<Output = Result<StatusAnswer, Refusal>> + Send;
    /// The records that a text names.
    fn find(&self, caller: &Caller, request: FindRequest) -> impl Future<Output = Result<ListAnswer, Refusal>> + Send;
    /// The calls of durable functions that a worker should go on with.
    fn due(&self, caller: &Caller, request: DueRequest) -> impl Future<Output = Result<DueAnswer, Refusal>> + Send;
    /// Lets a request with steps go on that was stopped, is overdue or has diverged.
    fn continue_request(
        &self,
        caller: &Caller,
        request: SteerRequest,
    ) -> impl Future<Output = Result<OwnerAnswer, Refusal>> + Send;
    /// Holds a call of a durable function.
    fn stop_request(
        &self,
        caller: &Caller,
        request: SteerRequest,
    ) -> impl Future<Output = Result<OwnerAnswer, Refusal>> + Send;
    /// Makes waiting calls due.
    fn wake(&self, caller: &Caller, request: WakeRequest) -> impl Future<Output = Result<WakeAnswer, Refusal>> + Send;
    /// What has become of a call, by its key alone.
    fn result(
        &self,
        caller: &Caller,
        request: ResultRequest,
    ) -> impl Future<Output = Result<ClaimAnswer, Refusal>> + Send;
    /// Erases an outcome early.
    fn forget(
        &self,
        caller: &Caller,
        request: ForgetRequest,
    ) -> impl Future<Output = Result<OwnerAnswer, Refusal>> + Send;
    /// A page of a record's history.
    fn history(
        &self,
        caller: &Caller,
        request: HistoryRequest,
    ) -> impl Future<Output = Result<HistoryAnswer, Refusal>> + Send;
    /// The indeterminate records and every change of that set.
    fn watch(&self, caller: &Caller, request: WatchRequest) -> impl Future<Output = Result<Changes, Refusal>> + Send;
    /// Reads a policy.
    fn get_policy(
        &self,
        caller: &Caller,
        request: GetPolicyRequest,
    ) -> impl Future<Output = Result<PolicyAnswer, Refusal>> + Send;
    /// Changes a policy.
    fn set_policy(
        &self,
        caller: &Caller,
        request: SetPolicyRequest,
    ) -> impl Future<Output = Result<PolicyAnswer, Refusal>> + Send;
    /// Makes a token.
    fn create_token(
        &self,
        caller: &Caller,
        request: CreateTokenRequest,
    ) -> impl Future<Output = Result<TokenAnswer, Refusal>> + Send;
    /// A page of tokens.
    fn list_tokens(
        &self,
        caller: &Caller,
        request: ListTokensRequest,
    ) -> impl Future<Output = Result<ListTokensAnswer, Refusal>> + Send;
    /// Ends a token.
    fn revoke_token(
        &self,
        caller: &Caller,
        request: RevokeTokenRequest,
    ) -> impl Future<Output = Result<TokenAnswer, Refusal>> + Send;
    /// A page of an audit chain.
    fn audit(
        &self,
        caller: &Caller,
        request: AuditRequest,
    ) -> impl Future<Output = Result<AuditAnswer, Refusal>> + Send;
    /// Ends all waiting, now and later: waiting claims are answered as things stand. For a node that stops.
    fn end_waits(&self);
    /// A place for a stream of this caller, held while it is open; none where it needs none.
    ///
    /// # Errors
    /// `rate_limited`.
    fn stream(&self, caller: &Caller) -> Result<Option<StreamPlace>, Refusal>;
    /// So many sessions were opened; fewer than none were closed.
    fn sessions(&self, opened: i64);
    /// Refuses, naming who leads where that is known, unless this node does: for callers that want no forwarding.
    ///
    /// # Errors
    /// `unavailable`.
    fn leading(&self) -> Result<(), Refusal>;
    /// The cluster that answers; none while it isn't formed.
    fn cluster_id(&self) -> Option<ClusterId>;
    /// Its lineage, and the fence floor, which every restore raises.
    fn lineage(&self) -> Option<(LineageId, Position)>;
}
