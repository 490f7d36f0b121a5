//! The Idempotency-Key proxy and tower middleware: they make a service's requests safe to retry.
//!
//! A request with a key is buffered and claimed in the store. The first one runs, in a task that outlives its client. A
//! retry gets the recorded response, or an error that says why there is none. If the outcome is unknown, the store
//! decides by `on_failure` whether a retry is sent again.
//!
//! # Reading order
//!
//! | step | modules |
//! | --- | --- |
//! | find the route and the key | `route`, `rules`, `path`, `selection`, `key`, `key_source` |
//! | read and fingerprint the request | `buffer`, `parsers`, `fingerprint`, `credentials`, `identity` |
//! | claim it | `engine`, `claimant`, `recovery`, `ownership`, `resolvers` |
//! | run it | `work`, `upstream`, `verdict`, `caller` |
//! | respond | `replay`, `problem`, `cors`, `grpc`, `json_rpc` |
//! | as middleware | `layer` |
//! | as a server | `config`, `serving`, `proxy`, `who`, `authorize`, `forward`, `connect`, `metrics` |

mod bounds;
mod buffer;
mod caller;
mod claimant;
mod cors;
mod credentials;
mod encoding;
mod fingerprint;
mod form;
mod grpc;
mod json_pointer;
mod json_rpc;
mod key_source;
mod ownership;
mod parsers;
mod path;
mod recovery;
mod rules;
mod selection;
mod throttle;
mod verdict;
mod work;

pub mod body;
pub mod counts;
pub mod engine;
pub mod identity;
pub mod key;
pub mod layer;
pub mod multipart;
pub mod prefer;
pub mod problem;
pub mod replay;
pub mod route;
pub mod upstream;

#[cfg(feature = "server")]
pub mod authorize;
#[cfg(feature = "server")]
pub mod config;
#[cfg(feature = "server")]
pub mod connect;
#[cfg(feature = "server")]
mod early;
#[cfg(feature = "server")]
mod forward;
#[cfg(feature = "server")]
mod forwarded;
#[cfg(feature = "server")]
pub mod inside;
#[cfg(feature = "server")]
pub mod metrics;
#[cfg(feature = "server")]
pub mod proxy;
#[cfg(feature = "server")]
mod resolvers;
#[cfg(feature = "server")]
pub mod serving;
#[cfg(feature = "server")]
mod shared;
#[cfg(feature = "server")]
pub mod who;

pub use engine::{Door, Settings};
pub use layer::IdempotencyLayer;
