//! Lets running requests finish before a final backup ends the cluster's writes.

use std::time::{Duration, Instant};

use anyhow::Context;
use semel_core::{id::parse_decimal, json::Json};

use super::{ROUTE, action};
use crate::cli::shared::{call::Node, failure::Failure};

/// Each request also renews the pause of claims.
const POLL: Duration = Duration::from_millis(200);

/// Pauses claims until no lease is running, or for `timeout`.
pub(super) fn drain(node: &Node, timeout: Duration) -> Result<(), Failure> {
    let (began, mut is_announced) = (Instant::now(), false);
    loop {
        let answer = node.post(ROUTE, &action("drain").json(), 0)?.json;
        let owners = answer.member("owners").and_then(Json::as_str).and_then(parse_decimal);
        let owners = owners.context("unexpected response from the node")?;
        if owners == 0 {
            return Ok(());
        }
        if began.elapsed() >= timeout {
            eprintln!(
                "semel: warning: requests still running after --timeout: {owners}; resolve them after the restore"
            );
            return Ok(());
        }
        if !std::mem::replace(&mut is_announced, true) {
            eprintln!("semel: new claims are paused; waiting for running requests: {owners}");
        }
        std::thread::sleep(POLL);
    }
}
