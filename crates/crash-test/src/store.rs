//! The temporary node, whose clock can be moved forward so that no lease has to be waited for.

use std::{collections::HashSet, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use semel_core::{id::Time, limits};
use semel_runtime::clock::{Clock, Monotonic, SystemClock};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    call::{Record, Unsettled},
    host::{Host, TemporaryNode},
    relay::Relay,
    transport,
    wire::Wire,
};

const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// A clock that can be stopped and moved forward.
struct TestClock {
    origin: Time,
    /// A reading, and since when the clock has run on from it, unless it is stopped.
    state: Mutex<(Monotonic, Option<Instant>)>,
}

impl TestClock {
    fn new() -> Self {
        Self { origin: SystemClock::default().wall(), state: Mutex::new((Monotonic::ZERO, Some(Instant::now()))) }
    }

    fn set(&self, skip: Duration, is_running: bool) {
        let (reading, since) = &mut *self.state.lock();
        *reading += skip + since.map_or(Duration::ZERO, |since| since.elapsed());
        *since = is_running.then(Instant::now);
    }
}

impl Clock for TestClock {
    fn monotonic(&self) -> Monotonic {
        let state = self.state.lock();
        state.0 + state.1.map_or(Duration::ZERO, |since| since.elapsed())
    }

    fn wall(&self) -> Time {
        self.origin.plus_ms(self.monotonic().as_millis() as u64)
    }
}

pub(super) struct Store {
    /// What the application connects to.
    pub wire: Wire,
    pub relay: Relay,
    node: SocketAddr,
    api: reqwest::Client,
    clock: Arc<TestClock>,
    skipped_at: Mutex<Instant>,
    /// The unsettled records of earlier scenarios.
    earlier: HashSet<Record>,
}

impl Store {
    /// Stop the node before removing `directory`, or its threads may create files there again.
    pub(super) async fn start(host: &dyn Host, directory: &Path) -> Result<(Self, TemporaryNode)> {
        let clock = Arc::new(TestClock::new());
        let node = host.start_node(directory, Arc::clone(&clock) as Arc<dyn Clock>).await;
        let node = node.context("could not start the temporary node")?;
        let (api, relay) = (transport::unpooled(false)?, Relay::start(node.address).await?);
        Ok((
            Self {
                wire: Wire::new(relay.address).await?,
                relay,
                node: node.address,
                api,
                clock,
                skipped_at: Mutex::new(Instant::now()),
                earlier: HashSet::new(),
            },
            node,
        ))
    }

    pub(super) fn endpoint(&self) -> String {
        format!("http://{}", self.wire.listener.address)
    }

    /// Moves the clock past every lease, and past the time for which its owner could still act.
    pub(super) fn expire_leases(&self) {
        let ms = self.relay.longest_lease_ms() + u64::from(limits::EFFECT_MS_MAX_DEFAULT) + 1;
        self.clock.set(Duration::from_millis(ms), true);
        *self.skipped_at.lock() = Instant::now();
    }

    /// When that was last done.
    pub(super) fn skipped_at(&self) -> Instant {
        *self.skipped_at.lock()
    }

    /// Stops the clock until they are expired, or until the next scenario.
    pub(super) fn keep_leases(&self) {
        self.clock.set(Duration::ZERO, false);
    }

    /// Forgets the calls and the records so far.
    pub(super) async fn begin_scenario(&mut self) -> Result<()> {
        self.clock.set(Duration::ZERO, true);
        let unsettled = self.unsettled().await?;
        self.earlier.extend(unsettled.into_iter().map(|unsettled| unsettled.record));
        self.relay.reset();
        Ok(())
    }

    /// The indeterminate records of this scenario.
    pub(super) async fn unsettled(&self) -> Result<Vec<Unsettled>> {
        let mut found = Vec::new();
        for tenant in self.relay.tenants() {
            let mut request = json!({ "state": "indeterminate", "tenant": tenant, "page_size": 1000 });
            loop {
                let page = self.list(&request).await?;
                let records = page["records"].as_array().into_iter().flatten();
                found.extend(records.filter_map(|listed| {
                    let record =
                        Record::from_json(&listed["record"]).filter(|record| !self.earlier.contains(record))?;
                    Some(Unsettled {
                        record,
                        is_held: listed["next"] != "retry" || listed["held"].is_string(),
                        has_steps: listed["has_steps"] == true,
                        is_step: listed["step_of"].is_object(),
                        is_diverged: listed["held"] == "diverged",
                        reason: listed["reason"].as_str().unwrap_or_default().to_owned(),
                    })
                }));
                if !page["cursor"].is_string() {
                    break;
                }
                request["cursor"] = page["cursor"].clone();
            }
        }
        Ok(found)
    }

    async fn list(&self, request: &Value) -> Result<Value> {
        let request = self.api.post(format!("http://{}/v1/list", self.node)).body(request.to_string());
        let response = transport::fetch(request.timeout(CALL_TIMEOUT)).await.context("the temporary node failed")?;
        let text = String::from_utf8_lossy(response.body());
        // No record has a tenant whose name is invalid.
        anyhow::ensure!(matches!(response.status().as_u16(), 200 | 400), "the temporary node failed: {text}");
        Ok(serde_json::from_str(&text)?)
    }
}
