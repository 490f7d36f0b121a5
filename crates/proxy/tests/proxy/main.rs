//! The proxy as its callers and its upstreams see it: the proxy in this process, over real ports, before
//! upstreams that answer, refuse, reset, cut off, talk nonsense and hang.
#![allow(clippy::unwrap_used, reason = "the lint knows test functions alone, and this is what they share")]

mod axum_layer;
mod bounds;
mod clients;
mod contract;
mod cost;
mod failures;
mod forwarding;
mod grpc;
mod isolation;
mod keys;
mod layer;
mod mcp;
mod measured;
mod multiplexed;
mod older_node;
mod passing;
mod replays;
mod reported;
mod secure;
mod settling;
mod spellings;
mod upgrade;
mod webhooks;
mod writes;
