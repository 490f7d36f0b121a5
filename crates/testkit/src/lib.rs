//! What Semel's Rust tests share. Everything runs in the test's process, on loopback, and ends when it is dropped.
//!
//! | A test needs | Use |
//! | --- | --- |
//! | A node | [`TestNode`] |
//! | A client with injected faults | [`TestNode::store`], which returns the test kit that the client ships |
//! | Three nodes | [`TestCluster`] |
//! | A proxy between a node and a scripted service | [`Setting`], [`Upstream`], and [`Asked`] to send requests |
//! | Records in a given state | [`calls`] |
//! | A resolver, PostgreSQL receipts or certificates | [`resolver`], [`shop`], [`certified`] |
//! | A port, or to wait for a condition | [`Port`], [`until`] |
#![allow(clippy::unwrap_used, missing_docs, reason = "test code")]

pub mod calls;
pub mod certified;
mod cluster;
mod node;
mod ports;
pub mod resolver;
mod setting;
pub mod shop;
pub mod upstream;
mod waiting;
pub mod wire;

pub use cluster::TestCluster;
pub use node::{TestNode, dev_config, request};
pub use ports::Port;
pub use setting::Setting;
pub use upstream::{Answer, Upstream};
pub use waiting::{PATIENCE, until, until_within};
pub use wire::{Asked, Reply};
