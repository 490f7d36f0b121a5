//! Commands of the `semel` binary, as processes. The Python files in this folder cover signals, terminals and MySQL.
#![allow(clippy::unwrap_used, reason = "test code")]

mod command;
mod conformance;
mod kit;
mod proxy;
mod receipts;
mod reconcile;
mod run_once;
