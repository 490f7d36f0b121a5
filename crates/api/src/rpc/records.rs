//! The service `semel.v1.Records` over [`Calls`].

use std::{pin::Pin, sync::Arc};

use futures_util::{Stream, StreamExt, stream};
use semel_core::refusal::Refusal;
use semel_proto::{frames, v1};
use semel_runtime::{memory_budget::Account, net::Retires};
use tonic::{Request, Response, Status, Streaming};

use super::{
    Api, NoForward, OWNER_MAY_ACT_MS, claim,
    documents::{Documents, in_turn},
    request::{Suspend, needs_method, whole_batch},
    server::records_server::Records,
    session,
    status::status,
};
use crate::{
    auth::Caller,
    service::{
        Calls,
        answer::ListAnswer,
        cancel::key_status::KeyRequest,
        describe::DescribeRequest,
        durable::{detached::ResultRequest, due::DueRequest, wake::WakeRequest},
        read::search::FindRequest,
        reconcile::steer::SteerRequest,
        request::{OpenKeysRequest, *},
    },
};

/// Messages of a stream.
type Messages<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Answers one call: the message becomes a request, is asked, and the answer becomes a message.
macro_rules! answer {
    ($api:expr, $request:expr, $Request:ty, $call:ident) => {{
        let (caller, message) = parts($request)?;
        let request = <$Request>::try_from(message).map_err(status)?;
        let answer = $api.calls.$call(&caller, request.into()).await.map_err(status)?;
        Ok(Response::new(answer.into()))
    }};
}

/// What the connection of a request makes the node keep.
fn account<M>(request: &Request<M>) -> Arc<Account> {
    request.extensions().get::<Arc<Account>>().cloned().unwrap_or_else(Account::unbounded)
}

/// The caller, whom the gate has put there, and the message.
pub(super) fn parts<M>(request: Request<M>) -> Result<(Arc<Caller>, M), Status> {
    let (_, mut extensions, message) = request.into_parts();
    let caller = extensions.remove::<Arc<Caller>>();
    caller.map(|caller| (caller, message)).ok_or_else(|| status(crate::auth::caller::unauthenticated()))
}

#[tonic::async_trait]
impl<C: Calls> Records for Api<C> {
    type SessionStream = Messages<frames::Answers>;
    type ListStream = Messages<v1::ListAnswer>;
    type WatchIndeterminateStream = Messages<v1::WatchAnswer>;

    async fn claim(&self, request: Request<v1::ClaimRequest>) -> Result<Response<v1::ClaimAnswer>, Status> {
        if request.get_ref().has_options() {
            return Err(status(needs_method("ClaimWithOptions")));
        }
        self.claim_with_options(request).await
    }

    async fn claim_with_options(
        &self,
        request: Request<v1::ClaimRequest>,
    ) -> Result<Response<v1::ClaimAnswer>, Status> {
        let (account, (caller, message)) = (account(&request), parts(request)?);
        let request = claim::judged(message, &account).await?;
        Ok(Response::new(self.judged_claim(&caller, request).await.map_err(status)?.into()))
    }

    async fn claim_at_level(&self, request: Request<v1::ClaimRequest>) -> Result<Response<v1::ClaimAnswer>, Status> {
        self.claim_with_options(request).await
    }

    async fn begin(&self, request: Request<v1::BeginRequest>) -> Result<Response<v1::OwnerAnswer>, Status> {
        answer!(self, request, OwnerRequest, owner)
    }

    async fn renew(&self, request: Request<v1::RenewRequest>) -> Result<Response<v1::OwnerAnswer>, Status> {
        answer!(self, request, OwnerRequest, owner)
    }

    async fn checkpoint(&self, request: Request<v1::CheckpointRequest>) -> Result<Response<v1::OwnerAnswer>, Status> {
        answer!(self, request, OwnerRequest, owner)
    }

    async fn complete(&self, request: Request<v1::CompleteRequest>) -> Result<Response<v1::OwnerAnswer>, Status> {
        answer!(self, request, OwnerRequest, owner)
    }

    async fn release(&self, request: Request<v1::ReleaseRequest>) -> Result<Response<v1::OwnerAnswer>, Status> {
        answer!(self, request, OwnerRequest, owner)
    }

    async fn suspend(&self, request: Request<v1::SuspendRequest>) -> Result<Response<v1::OwnerAnswer>, Status> {
        answer!(self, request, OwnerRequest, owner)
    }

    async fn suspend_in_flight(
        &self,
        request: Request<v1::SuspendRequest>,
    ) -> Result<Response<v1::OwnerAnswer>, Status> {
        answer!(self, request.map(|message| Suspend { message, in_flight: true }), OwnerRequest, owner)
    }

    async fn get(&self, request: Request<v1::GetRequest>) -> Result<Response<v1::Record>, Status> {
        answer!(self, request, GetRequest, get)
    }

    async fn batch(&self, request: Request<v1::BatchRequest>) -> Result<Response<v1::BatchAnswer>, Status> {
        let (account, (caller, batch)) = (account(&request), parts(request)?);
        let documents = batch.items.iter().map(Documents::of_item).sum();
        let request = in_turn(documents, &account, || whole_batch(batch)).await?;
        Ok(Response::new(self.calls.batch(&caller, request).await.map_err(status)?.into()))
    }

    async fn session(
        &self,
        request: Request<Streaming<frames::Commands>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let forwards = request.extensions().get::<NoForward>().is_none();
        let retires = request.extensions().get::<Retires>().copied();
        let account = account(&request);
        let (caller, frames) = parts(request)?;
        session::open(self.clone(), caller, forwards, (retires, account), frames).map(Response::new).map_err(status)
    }

    async fn list(&self, request: Request<v1::ListRequest>) -> Result<Response<Self::ListStream>, Status> {
        let (caller, message) = parts(request)?;
        let request = ListRequest::try_from(message).map_err(status)?;
        // The first page before the stream: a list that is refused is refused as any other call.
        let first = self.calls.list(&caller, request.clone()).await.map_err(status)?;
        let rest = self.clone().pages(caller, request, &first);
        let pages = stream::iter([Ok(first)]).chain(rest);
        Ok(Response::new(Box::pin(pages.map(|page| page.map(Into::into).map_err(status)))))
    }

    async fn investigate(&self, request: Request<v1::InvestigateRequest>) -> Result<Response<v1::Record>, Status> {
        if request.get_ref().has_options() {
            return Err(status(needs_method("InvestigateWithOptions")));
        }
        self.investigate_with_options(request).await
    }

    async fn investigate_with_options(
        &self,
        request: Request<v1::InvestigateRequest>,
    ) -> Result<Response<v1::Record>, Status> {
        let (caller, message) = parts(request)?;
        let request = InvestigateRequest::try_from(message).map_err(status)?;
        let (record, wait_ms) = self.calls.investigate(&caller, request).await.map_err(status)?;
        let mut response = Response::new(record.into());
        response.metadata_mut().insert(OWNER_MAY_ACT_MS, wait_ms.into());
        Ok(response)
    }

    async fn resolve(&self, request: Request<v1::ResolveRequest>) -> Result<Response<v1::OwnerAnswer>, Status> {
        if request.get_ref().has_options() {
            return Err(status(needs_method("ResolveWithOptions")));
        }
        self.resolve_with_options(request).await
    }

    async fn resolve_with_options(
        &self,
        request: Request<v1::ResolveRequest>,
    ) -> Result<Response<v1::OwnerAnswer>, Status> {
        answer!(self, request, ResolveRequest, resolve)
    }

    async fn open_keys(&self, request: Request<v1::OpenKeysRequest>) -> Result<Response<v1::OpenKeysAnswer>, Status> {
        answer!(self, request, OpenKeysRequest, open_keys)
    }

    async fn key_status(&self, request: Request<v1::StatusRequest>) -> Result<Response<v1::StatusAnswer>, Status> {
        answer!(self, request, KeyRequest, key_status)
    }

    async fn cancel(&self, request: Request<v1::CancelRequest>) -> Result<Response<v1::StatusAnswer>, Status> {
        answer!(self, request, KeyRequest, cancel)
    }

    async fn find(&self, request: Request<v1::FindRequest>) -> Result<Response<v1::ListAnswer>, Status> {
        answer!(self, request, FindRequest, find)
    }

    async fn due(&self, request: Request<v1::DueRequest>) -> Result<Response<v1::DueAnswer>, Status> {
        let (caller, message) = parts(request)?;
        let request = DueRequest::try_from(message).map_err(status)?;
        Ok(Response::new(self.judged_due(&caller, request).await.map_err(status)?.into()))
    }

    async fn r#continue(&self, request: Request<v1::SteerRequest>) -> Result<Response<v1::OwnerAnswer>, Status> {
        answer!(self, request, SteerRequest, continue_request)
    }

    async fn stop(&self, request: Request<v1::SteerRequest>) -> Result<Response<v1::OwnerAnswer>, Status> {
        answer!(self, request, SteerRequest, stop_request)
    }

    async fn wake(&self, request: Request<v1::WakeRequest>) -> Result<Response<v1::WakeAnswer>, Status> {
        answer!(self, request, WakeRequest, wake)
    }

    async fn result(&self, request: Request<v1::ResultRequest>) -> Result<Response<v1::ClaimAnswer>, Status> {
        answer!(self, request, ResultRequest, result)
    }

    async fn describe(&self, request: Request<v1::DescribeRequest>) -> Result<Response<v1::DescribeAnswer>, Status> {
        answer!(self, request, DescribeRequest, describe)
    }

    async fn forget(&self, request: Request<v1::ForgetRequest>) -> Result<Response<v1::OwnerAnswer>, Status> {
        answer!(self, request, ForgetRequest, forget)
    }

    async fn history(&self, request: Request<v1::HistoryRequest>) -> Result<Response<v1::HistoryAnswer>, Status> {
        answer!(self, request, HistoryRequest, history)
    }

    async fn watch_indeterminate(
        &self,
        request: Request<v1::WatchRequest>,
    ) -> Result<Response<Self::WatchIndeterminateStream>, Status> {
        let (caller, message) = parts(request)?;
        let request = WatchRequest::try_from(message).map_err(status)?;
        let changes = self.watch(caller, request).await.map_err(status)?;
        Ok(Response::new(Box::pin(changes.map(|change| change.map(Into::into).map_err(status)))))
    }
}

impl<C: Calls> Api<C> {
    /// The pages after the first, each asked for when the one before was taken.
    fn pages(
        self,
        caller: Arc<Caller>,
        request: ListRequest,
        first: &ListAnswer,
    ) -> impl Stream<Item = Result<ListAnswer, Refusal>> + Send + use<C> {
        stream::unfold(first.cursor.clone(), move |cursor| {
            let (api, caller, cursor) = (self.clone(), caller.clone(), cursor.clone());
            let request = ListRequest { cursor: cursor.clone(), ..request.clone() };
            async move {
                cursor?;
                let page = match api.judge_again(&caller) {
                    Ok(caller) => api.calls.list(&caller, request).await,
                    Err(refusal) => Err(refusal),
                };
                let next = page.as_ref().ok().and_then(|page| page.cursor.clone());
                Some((page, next))
            }
        })
    }
}
