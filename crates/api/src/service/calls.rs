//! The calls that a client can make, as one trait.

use semel_core::{
    id::{ClusterId, KeyedHash, LineageId, Position, RecordId},
    refusal::{Code, Refusal},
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
    ) -> impl Future<Output = Result<ClaimAnswer, Refusal>> + Send {
        self.claim(caller, request)
    }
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
    /// The records with exactly this key, including freed ones that still have a history. This is a shortcut for the
    /// console's search, which also scans, so an implementation may find none.
    #[doc(hidden)]
    fn find_key(
        &self,
        _caller: &Caller,
        _query: KeyQuery,
    ) -> impl Future<Output = Result<Vec<RecordId>, Refusal>> + Send {
        std::future::ready(Ok(Vec::new()))
    }
    /// The records with these hashes, by which the audit log names them. An implementation may find none.
    #[doc(hidden)]
    fn find_hashes(
        &self,
        _caller: &Caller,
        _query: HashQuery,
    ) -> impl Future<Output = Result<Vec<(KeyedHash, RecordId)>, Refusal>> + Send {
        std::future::ready(Ok(Vec::new()))
    }
    /// What a person is shown of these records.
    fn describe(
        &self,
        _caller: &Caller,
        _request: DescribeRequest,
    ) -> impl Future<Output = Result<DescribeAnswer, Refusal>> + Send {
        std::future::ready(Err(Refusal::new(Code::NotFound, "this server cannot describe records")))
    }
    /// Takes up an indeterminate record.
    fn investigate(
        &self,
        caller: &Caller,
        request: InvestigateRequest,
    ) -> impl Future<Output = Result<Record, Refusal>> + Send;
    /// Like [`investigate`](Self::investigate), and also returns for how many more ms the owner may act, if known. A
    /// reconciler needs this because "it did not happen" only counts if it was checked after that time.
    fn investigate_with_wait(
        &self,
        caller: &Caller,
        request: InvestigateRequest,
    ) -> impl Future<Output = Result<(Record, Option<u64>), Refusal>> + Send {
        async move { Ok((self.investigate(caller, request).await?, None)) }
    }
    /// Settles an indeterminate record.
    fn resolve(
        &self,
        caller: &Caller,
        request: ResolveRequest,
    ) -> impl Future<Output = Result<OwnerAnswer, Refusal>> + Send;
    /// Which downstream keys may belong to an open record.
    fn open_keys(
        &self,
        _caller: &Caller,
        _request: OpenKeysRequest,
    ) -> impl Future<Output = Result<OpenKeysAnswer, Refusal>> + Send {
        std::future::ready(Err(Refusal::new(Code::NotFound, "this server cannot list open keys")))
    }
    /// What has become of a key.
    fn key_status(
        &self,
        _caller: &Caller,
        _request: KeyRequest,
    ) -> impl Future<Output = Result<StatusAnswer, Refusal>> + Send {
        std::future::ready(Err(no_search()))
    }
    /// Cancels a key, or tells what has already happened.
    fn cancel(
        &self,
        _caller: &Caller,
        _request: KeyRequest,
    ) -> impl Future<Output = Result<StatusAnswer, Refusal>> + Send {
        std::future::ready(Err(no_search()))
    }
    /// The records that a text names.
    fn find(
        &self,
        _caller: &Caller,
        _request: FindRequest,
    ) -> impl Future<Output = Result<ListAnswer, Refusal>> + Send {
        std::future::ready(Err(no_search()))
    }
    /// The calls of durable functions that a worker should go on with.
    fn due(&self, _caller: &Caller, _request: DueRequest) -> impl Future<Output = Result<DueAnswer, Refusal>> + Send {
        std::future::ready(Err(no_functions()))
    }
    /// Lets a request with steps go on that was stopped, is overdue or has diverged.
    fn continue_request(
        &self,
        _caller: &Caller,
        _request: SteerRequest,
    ) -> impl Future<Output = Result<OwnerAnswer, Refusal>> + Send {
        std::future::ready(Err(no_functions()))
    }
    /// Holds a call of a durable function.
    fn stop_request(
        &self,
        _caller: &Caller,
        _request: SteerRequest,
    ) -> impl Future<Output = Result<OwnerAnswer, Refusal>> + Send {
        std::future::ready(Err(no_functions()))
    }
    /// Makes waiting calls due.
    fn wake(
        &self,
        _caller: &Caller,
        _request: WakeRequest,
    ) -> impl Future<Output = Result<WakeAnswer, Refusal>> + Send {
        std::future::ready(Err(no_functions()))
    }
    /// What has become of a call, by its key alone.
    fn result(
        &self,
        _caller: &Caller,
        _request: ResultRequest,
    ) -> impl Future<Output = Result<ClaimAnswer, Refusal>> + Send {
        std::future::ready(Err(no_functions()))
    }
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
        _caller: &Caller,
        _request: CreateTokenRequest,
    ) -> impl Future<Output = Result<TokenAnswer, Refusal>> + Send {
        std::future::ready(Err(no_tokens()))
    }
    /// A page of tokens.
    fn list_tokens(
        &self,
        _caller: &Caller,
        _request: ListTokensRequest,
    ) -> impl Future<Output = Result<ListTokensAnswer, Refusal>> + Send {
        std::future::ready(Err(no_tokens()))
    }
    /// Ends a token.
    fn revoke_token(
        &self,
        _caller: &Caller,
        _request: RevokeTokenRequest,
    ) -> impl Future<Output = Result<TokenAnswer, Refusal>> + Send {
        std::future::ready(Err(no_tokens()))
    }
    /// A page of an audit chain.
    fn audit(
        &self,
        _caller: &Caller,
        _request: AuditRequest,
    ) -> impl Future<Output = Result<AuditAnswer, Refusal>> + Send {
        std::future::ready(Err(Refusal::new(Code::Unavailable, "this server has no audit log")))
    }
    /// Ends all waiting, now and later: waiting claims are answered as things stand. For a node that stops.
    fn end_waits(&self) {}
    /// A place for a stream of this caller, held while it is open; none where it needs none.
    ///
    /// # Errors
    /// `rate_limited`.
    fn stream(&self, _caller: &Caller) -> Result<Option<StreamPlace>, Refusal> {
        Ok(None)
    }
    /// So many sessions were opened; fewer than none were closed.
    fn sessions(&self, _opened: i64) {}
    /// Refuses, naming who leads where that is known, unless this node does: for callers that want no forwarding.
    ///
    /// # Errors
    /// `unavailable`.
    fn leading(&self) -> Result<(), Refusal> {
        Ok(())
    }
    /// The cluster that answers; none while it isn't formed.
    fn cluster_id(&self) -> Option<ClusterId>;
    /// Its lineage, and the fence floor, which every restore raises.
    fn lineage(&self) -> Option<(LineageId, Position)> {
        None
    }
}

/// What keeps no tokens answers so.
pub fn no_tokens() -> Refusal {
    Refusal::new(Code::Unavailable, "this server does not manage tokens")
}

fn no_search() -> Refusal {
    Refusal::new(Code::NotFound, "this server cannot search, or tell and cancel by key")
}

fn no_functions() -> Refusal {
    Refusal::new(Code::NotFound, "this server has no durable functions")
}
