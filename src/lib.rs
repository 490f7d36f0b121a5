//! Semel makes retries safe: each request takes effect at most once, and a retry gets the first answer.
//!
//! | feature | what it adds |
//! | --- | --- |
//! | `client` | the `client` module, without server code |
//! | `tower` | the `Idempotency-Key` middleware in the `proxy` module, and a durable call's errors as axum responses |
//! | `postgres` | transactional receipts in your own PostgreSQL database |
//! | `server` (default) | all of these, the node and the `semel` command |
//! | `serde` | durable functions, which a worker finishes after a crash |
//! | `anyhow`, `sqlx` | durable functions with `anyhow::Error`, and transaction steps on a `sqlx::PgPool` |
//! | `testing` | the `client::testing` module: a temporary node and fault injection |
//! | `opentelemetry` | the client's OpenTelemetry metrics and trace context |
//! | `otel` | export of traces to an OpenTelemetry collector |
#![warn(unreachable_pub)]

#[cfg(feature = "client")]
#[doc(inline)]
pub use semel_client::{self as client, Client};
#[doc(inline)]
pub use semel_core::{fingerprint, id, json, problems, refusal};

/// The protobuf messages and gRPC client stubs.
pub mod proto {
    pub use semel_proto::v1;
}

/// The `Idempotency-Key` tower middleware. Start at [`IdempotencyLayer`](proxy::IdempotencyLayer).
#[cfg(feature = "tower")]
pub mod proxy {
    pub use semel_proxy::{Door, IdempotencyLayer, Settings, body, layer, problem, route};

    /// The caller of a request, and the client's settings for a [`Door`].
    pub mod engine {
        pub use semel_proxy::engine::{Who, patience};
    }
}

// Public for the binary and the benchmarks.
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod allocator;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod cli;
