//! The client library against a real node in this process, over its real port.
#![allow(clippy::unwrap_used, reason = "the lint knows test functions alone, and this is what they share")]

mod cluster;
mod consuming;
mod durable;
mod each;
mod freeing;
mod importing;
mod kit;
mod layers;
mod outage;
mod owning;
mod programs;
mod receipt_suite;
mod receipts;
mod reconciling;
mod recovering;
mod resolvers;
mod rules;
mod typed;
