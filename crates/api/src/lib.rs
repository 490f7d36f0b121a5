//! The service layer, its HTTP and gRPC APIs, authentication and the console.
//!
//! Internal to Semel: depend on the `semel` crate instead.
#![warn(unreachable_pub)]

pub mod admission;
pub mod auth;
pub mod console;
pub mod http;
pub mod rpc;
pub mod service;
pub mod settle;
