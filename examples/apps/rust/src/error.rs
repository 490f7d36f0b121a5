//! Turns errors into responses.

use axum::{
    http::StatusCode,
    response::{IntoResponse, Response},
};
use serde::de::DeserializeOwned;

pub struct Failure(pub StatusCode, pub &'static str);

impl<E: std::error::Error> From<E> for Failure {
    fn from(error: E) -> Self {
        tracing::error!(%error, "a request failed");
        Self(StatusCode::INTERNAL_SERVER_ERROR, "retry with the same Idempotency-Key")
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.0, json(serde_json::json!({ "error": self.1 }))).into_response()
    }
}

pub fn json(value: serde_json::Value) -> Response {
    ([("content-type", "application/json")], value.to_string()).into_response()
}

pub fn parse<T: DeserializeOwned>(body: &str) -> Result<T, Failure> {
    serde_json::from_str(body).map_err(|_| Failure(StatusCode::BAD_REQUEST, "the body is not the expected JSON"))
}
