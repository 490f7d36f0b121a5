//! Clocks, randomness, networking, TLS, metrics and the HTTP listener.
//!
//! Internal to Semel: depend on the `semel` crate instead.
#![warn(unreachable_pub)]

#[cfg(feature = "server")]
pub mod blocking_pool;
pub mod body_idle_timeout;
#[cfg(feature = "server")]
pub mod budget;
pub mod clock;
pub mod connect;
#[cfg(feature = "server")]
pub mod duration;
pub mod entropy;
pub mod failures;
#[cfg(feature = "server")]
pub mod fatal;
#[cfg(feature = "server")]
pub mod key_permissions;
#[cfg(feature = "server")]
pub mod listener;
#[cfg(feature = "server")]
pub mod memory_budget;
#[cfg(feature = "server")]
pub mod metrics;
#[cfg(feature = "server")]
pub mod net;
#[cfg(feature = "server")]
pub mod rate;
#[cfg(feature = "server")]
pub mod settings;
pub mod task;
#[cfg(feature = "server")]
pub mod text_file;
pub mod tls;
pub mod traces;
#[cfg(feature = "server")]
pub mod variable;
