//! The standalone proxy: its configuration file, listeners and upstream connections.

pub mod authorize;
mod calls;
pub mod config;
pub mod connect;
mod early;
mod forward;
mod forwarded;
pub mod inside;
pub mod metrics;
mod persisted_queries;
pub mod proxy;
mod resolvers;
pub mod serving;
mod shared;
mod tcp;
mod throttle;
