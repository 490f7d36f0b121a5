//! The Idempotency-Key proxy and tower middleware: they make a service's requests safe to retry.
//!
//! A request with a key is buffered and claimed in the store. The first one runs, in a task that outlives its client. A
//! retry gets the recorded response, or an error that says why there is none. If the outcome is unknown, the store
//! decides by `on_failure` whether a retry is sent again.
//!
//! # Layers
//!
//! Each imports only those before it.
//!
//! | layer | job |
//! | --- | --- |
//! | `protocol` | pure rules: route, key, record name, fingerprint, verdict, replay |
//! | `engine` | buffers a request, claims it, runs it once and reports the outcome |
//! | `server`, `layer` | the standalone proxy and the tower middleware |

pub mod engine;
pub mod layer;
mod protocol;
#[cfg(feature = "server")]
mod server;

pub use engine::{Door, Settings};
pub use layer::IdempotencyLayer;
pub use protocol::{body, problem};
#[cfg(feature = "server")]
pub use server::{config, connect, inside, serving};

/// Settings by method and path.
pub mod route {
    pub use crate::protocol::{
        route::{IDEMPOTENCY_KEY, KeyRule, Pattern, PatternError, Route},
        router::Routes,
    };
}
