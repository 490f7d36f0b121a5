//! A whole node in the test's process, called through its ports and its service layer.
#![allow(clippy::unwrap_used, reason = "also in what the tests share")]

mod claims;
mod delays;
mod encrypted;
mod idle;
mod levels;
mod measured;
mod node;
mod rates;
mod reconciling;
mod recovery;
mod renaming;
mod sealed_tokens;
mod service;
mod steps;
mod tokens;
