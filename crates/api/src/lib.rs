//! The service layer, its HTTP and gRPC APIs, and authentication.
//!
//! Internal to Semel: depend on the `semel` crate instead.
#![warn(unreachable_pub)]

pub mod admission;
pub mod auth;
pub mod http;
pub mod rpc;
pub mod service;
pub mod settle;
