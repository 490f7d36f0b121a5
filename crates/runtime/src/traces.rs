//! Distributed tracing of requests with OpenTelemetry. Without the `otel` feature, every function here is a no-op.
//!
//! Span attributes are values from fixed sets and keyed hashes of records. They never include a key, operation or
//! tenant.

#[cfg(not(feature = "otel"))]
use futures_util::future::BoxFuture;

#[cfg(feature = "otel")]
mod on;

#[cfg(feature = "otel")]
pub use on::{Parent, TARGET, answered, here, named, own, parent, part_of, pass_on, record, within};

/// A request's parent trace context. Empty without `otel`.
#[cfg(not(feature = "otel"))]
#[derive(Clone, Copy, Debug)]
pub struct Parent;

/// Extracts the parent context from request headers. A no-op without `otel`.
#[cfg(not(feature = "otel"))]
pub fn parent(_: &http::HeaderMap) -> Parent {
    Parent
}

/// Parses a `traceparent` value. A no-op without `otel`.
#[cfg(not(feature = "otel"))]
pub fn named(_: Option<&str>) -> Parent {
    Parent
}

/// The current span as a `traceparent` value. Always `None` without `otel`.
#[cfg(not(feature = "otel"))]
pub fn own() -> Option<String> {
    None
}

/// Injects the current span into outgoing headers. A no-op without `otel`.
#[cfg(not(feature = "otel"))]
pub fn pass_on(_: &mut http::HeaderMap) {}

/// Returns `future` unchanged. With `otel`, attaches it to the current span.
#[cfg(not(feature = "otel"))]
pub fn here<F: Future>(future: F) -> F {
    future
}

/// Returns `future` unchanged. With `otel`, runs it in a new span if there is a parent.
#[cfg(not(feature = "otel"))]
pub fn part_of<'a, T>(_: Parent, _: &'static str, future: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
    future
}

/// Returns `future` unchanged. With `otel`, runs it in a new span.
#[cfg(not(feature = "otel"))]
pub fn within<F: Future>(_: &'static str, _: Parent, future: F) -> impl Future<Output = F::Output> {
    future
}

/// Sets the current span's `record` attribute. A no-op without `otel`.
#[cfg(not(feature = "otel"))]
pub fn record(_: &[u8]) {}

/// Sets the current span's `answer` attribute. A no-op without `otel`.
#[cfg(not(feature = "otel"))]
pub fn answered(_: &'static str) {}
