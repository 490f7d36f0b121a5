//! The admin routes for backup and restore.

use std::sync::Arc;

use axum::{Router, body::Body, extract::Request, routing::post};
use http::{Response, header};
use semel_api::{
    auth::{Authenticator, Caller, Method},
    http::{operations::first_contact, problem},
};
use semel_core::{
    id::{Time, parse_decimal},
    json::Json,
    limits,
    refusal::{Code, Refusal},
};

use super::{
    backup_actions::{Action, Actions},
    backup_calls,
    backups::{Asked, Backups},
    quarantine_end, receipts,
    restores::Restores,
};

/// What the calls work on.
pub(super) struct Operations {
    pub auth: Arc<Authenticator>,
    pub actions: Actions,
    pub backups: Arc<Backups>,
    pub restores: Arc<Restores>,
}

/// The routes of these calls.
pub(super) fn routes(operations: Arc<Operations>) -> Router {
    let only_post = async || problem::method_not_allowed("POST");
    let trusting = Arc::clone(&operations);
    let trust_receipts = move |request: Request| {
        let operations = Arc::clone(&trusting);
        async move { answered(operations.trust_receipts(request).await.map(response)) }
    };
    let vouching = Arc::clone(&operations);
    let trust_calls = move |request: Request| {
        let operations = Arc::clone(&vouching);
        async move { answered(operations.trust_calls(request).await.map(response)) }
    };
    let ending = Arc::clone(&operations);
    let all_recorded = move |request: Request| {
        let operations = Arc::clone(&ending);
        async move { answered(operations.all_recorded(request).await.map(response)) }
    };
    let resuming = Arc::clone(&operations);
    let resume_claims = move |request: Request| {
        let operations = Arc::clone(&resuming);
        async move { answered(operations.resume_claims(request).await.map(response)) }
    };
    let (backing_up, restoring) = (Arc::clone(&operations), operations);
    let back_up = move |request: Request| {
        let operations = Arc::clone(&backing_up);
        async move { answered(operations.back_up(request).await) }
    };
    let restore = move |request: Request| {
        let operations = Arc::clone(&restoring);
        async move { answered(operations.restore(request).await.map(response)) }
    };
    Router::new()
        .route("/v1/admin/backup", post(back_up).fallback(only_post))
        .route("/v1/admin/restore", post(restore).fallback(only_post))
        .route("/v1/admin/trust_receipts", post(trust_receipts).fallback(only_post))
        .route("/v1/admin/trust_calls", post(trust_calls).fallback(only_post))
        .route("/v1/admin/all_recorded", post(all_recorded).fallback(only_post))
        .route("/v1/admin/resume_claims", post(resume_claims).fallback(only_post))
}

fn answered(answer: Result<Response<Body>, Refusal>) -> Response<Body> {
    answer.unwrap_or_else(|refusal| problem::problem(&refusal))
}

fn response(json: Json) -> Response<Body> {
    let mut response = Response::new(Body::from(json.to_text()));
    let kind = header::HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    response
}

impl Operations {
    fn permitted(&self, request: &Request, method: Method) -> Result<Caller, Refusal> {
        let caller = self.auth.admit(request.headers(), request.extensions())?;
        caller.permit(method)?;
        Ok(caller)
    }

    async fn back_up(&self, request: Request) -> Result<Response<Body>, Refusal> {
        let caller = self.permitted(&request, Method::Backup)?;
        let body = body(request).await?;
        if let Some(action) = Action::parse(&body)? {
            return self.actions.run(action, caller.actor(None)).await.map(response);
        }
        let asked = Asked::parse(&body)?;
        self.backups.answer(asked, caller.actor(None)).await
    }

    async fn restore(&self, request: Request) -> Result<Json, Refusal> {
        // As the forming of a cluster.
        let actor = match first_contact(&request) {
            Some(actor) => actor,
            None => self.permitted(&request, Method::Restore)?.actor(None).to_owned(),
        };
        // In the query, because the body is the backup.
        let clock =
            request.uri().query().and_then(|query| query.split('&').find_map(|pair| pair.strip_prefix("clock=")));
        let parse =
            |text| parse_decimal(text).map(Time).ok_or_else(|| Refusal::invalid("clock must be a Unix time in ms"));
        let clock = clock.map(parse).transpose()?;
        self.restores.restore(request.into_body(), &actor, clock).await
    }

    async fn trust_receipts(&self, request: Request) -> Result<Json, Refusal> {
        receipts::trust(&self.actions.consensus, self.statement(request).await?.actor(None)).await
    }

    async fn trust_calls(&self, request: Request) -> Result<Json, Refusal> {
        backup_calls::trust(&self.actions.consensus, self.statement(request).await?.actor(None)).await
    }

    async fn all_recorded(&self, request: Request) -> Result<Json, Refusal> {
        quarantine_end::end(&self.actions.consensus, self.statement(request).await?.actor(None), true).await
    }

    async fn resume_claims(&self, request: Request) -> Result<Json, Refusal> {
        let reason = self.actions.consensus.resume_claims(self.statement(request).await?.actor(None)).await?;
        Ok(Json::object([("overridden", Json::String(reason))]))
    }

    /// Checks the request for an operator's statement after a restore, and returns its caller.
    async fn statement(&self, request: Request) -> Result<Caller, Refusal> {
        let caller = self.permitted(&request, Method::EndDoubt)?;
        let body = body(request).await?;
        if !body.trim_ascii().is_empty() && !matches!(Json::parse(&body), Ok(Json::Object(fields)) if fields.is_empty())
        {
            return Err(Refusal::invalid("this request takes no fields"));
        }
        Ok(caller)
    }
}

async fn body(request: Request) -> Result<bytes::Bytes, Refusal> {
    let too_large = |_| Refusal::new(Code::RequestTooLarge, "the request body is too large or incomplete");
    axum::body::to_bytes(request.into_body(), limits::REQUEST_BYTES_MAX).await.map_err(too_large)
}
