//! The service `semel.v1.Policies` over [`Calls`].

use semel_proto::v1;
use tonic::{Request, Response, Status};

use super::{Api, records::parts, request::needs_method, server::policies_server::Policies, status::status};
use crate::service::{
    Calls,
    request::{GetPolicyRequest, SetPolicyRequest},
};

#[tonic::async_trait]
impl<C: Calls> Policies for Api<C> {
    async fn get(&self, request: Request<v1::GetPolicyRequest>) -> Result<Response<v1::PolicyAnswer>, Status> {
        let (caller, message) = parts(request)?;
        let request = GetPolicyRequest::try_from(message).map_err(status)?;
        let answer = self.calls.get_policy(&caller, request).await.map_err(status)?;
        Ok(Response::new(answer.into()))
    }

    async fn set(&self, request: Request<v1::SetPolicyRequest>) -> Result<Response<v1::PolicyAnswer>, Status> {
        if request.get_ref().has_options() {
            return Err(status(needs_method("SetWithOptions")));
        }
        self.set_with_options(request).await
    }

    async fn set_with_options(
        &self,
        request: Request<v1::SetPolicyRequest>,
    ) -> Result<Response<v1::PolicyAnswer>, Status> {
        let (caller, message) = parts(request)?;
        let request = SetPolicyRequest::try_from(message).map_err(status)?;
        let answer = self.calls.set_policy(&caller, request).await.map_err(status)?;
        Ok(Response::new(answer.into()))
    }
}
