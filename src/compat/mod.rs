//! Compatibility shims: the code that only keeps released paths and types alive. The product never imports from here.
//!
//! The released names of the inner crates are listed one by one, so that a new item there is not public by default. A
//! listed module or type is public with all that it contains. When a released item changes shape or loses its last use,
//! define the released form here, with conversions, in place of its re-export.
#![allow(deprecated, missing_docs)]

#[cfg(feature = "server")]
mod api;
#[cfg(feature = "server")]
mod leaving;
pub mod limits;
#[cfg(feature = "server")]
pub mod records;
#[cfg(feature = "server")]
mod server;
#[cfg(feature = "server")]
pub use server::*;

/// The protobuf messages and gRPC client stubs.
pub mod proto {
    pub use semel_proto::{AnswerCodec, DESCRIPTOR, buffers, frames, v1};
}

/// The `Idempotency-Key` proxy and tower middleware. Start at [`IdempotencyLayer`](proxy::IdempotencyLayer).
#[cfg(feature = "tower")]
pub mod proxy {
    pub use semel_proxy::{
        Door, IdempotencyLayer, Settings, body, counts, engine, identity, key, layer, multipart, prefer, problem,
        replay, route, upstream,
    };
    #[cfg(feature = "server")]
    pub use semel_proxy::{authorize, config, connect, inside, metrics, proxy, serving, who};
}

#[cfg(feature = "tower")]
pub use proxy as door;

#[cfg(feature = "planted")]
pub mod planted;

// Exports the macro `planted!` alone: the module above shadows the module that this glob would bring.
#[cfg(feature = "planted")]
pub use planted_macro::*;
#[cfg(feature = "planted")]
mod planted_macro {
    pub use semel_core::planted;
}

pub mod clock {
    pub use semel_runtime::clock::{Clock, ManualClock, Monotonic, SystemClock};
}

pub mod entropy {
    pub use semel_runtime::entropy::{bytes, fill, up_to, uuid};
}

pub mod json {
    pub use semel_core::json::{Error, FieldError, Fields, Json, Kind, Location, Number, Step};
}

pub mod tls {
    #[cfg(feature = "server")]
    pub use semel_runtime::tls::{Asked, Bounds, Certificates, Role, TlsFiles, TlsListener, TlsNet, issue};
    pub use semel_runtime::tls::{ClientStream, TlsError, Trust};
}

pub mod traces {
    #[cfg(feature = "otel")]
    pub use semel_runtime::traces::TARGET;
    pub use semel_runtime::traces::{Parent, answered, here, named, own, parent, part_of, pass_on, record, within};
}

pub mod unidle {
    pub use semel_runtime::unidle::{BoxError, Broken, Idle, Unidle};
}
