//! Three nodes in the test's process.

use std::time::Duration;

use semel_client::Client;
use semel_node::config::{Forming, RaftTimes};
use serde_json::{Value, json};

use crate::{PATIENCE, TestNode, request, until_within};

pub struct TestCluster {
    /// The nodes with the ids 1, 2 and 3.
    pub nodes: Vec<TestNode>,
}

impl TestCluster {
    /// Forms the cluster, and waits until every node is ready.
    pub async fn start() -> Self {
        let cluster = Self::of_level(None).await;
        for node in &cluster.nodes {
            node.wait_until_ready().await;
        }
        cluster
    }

    /// Forms the cluster with nodes that may play an older release, and doesn't wait for them to be ready.
    pub async fn of_level(older_level: Option<u32>) -> Self {
        let (mut nodes, mut members) = (Vec::new(), json!({}));
        for id in 1..=3 {
            let node = TestNode::of_level(older_level, |config| {
                (config.node_id, config.forming) = (id, Forming::OnInit);
                // Small files and slow elections, because other tests use the same disk and processors.
                let ms = Duration::from_millis;
                config.limits.wal_segment_bytes = 1 << 20;
                config.raft = RaftTimes { heartbeat: ms(300), election_min: ms(1500), election_max: ms(3000) };
            })
            .await;
            members[id.to_string()] = json!({"peer": node.peer_listen(), "client": node.listen()});
            nodes.push(node);
        }
        let init = json!({"nodes": members, "allow_unencrypted": true, "no_backup": true}).to_string();
        let (status, formed) = request("POST", nodes[0].admin_listen(), "/v1/admin/init", init).await;
        assert_eq!(status, 200, "{formed}");
        Self { nodes }
    }

    pub fn endpoint(&self, at: usize) -> String {
        self.nodes[at].endpoint()
    }

    /// A client that knows all three nodes.
    pub async fn client(&self) -> Client {
        Client::builder().endpoints(self.nodes.iter().map(TestNode::endpoint)).connect().await.unwrap()
    }

    /// Waits for a leader, and returns its index in `nodes`.
    pub async fn leader(&self) -> usize {
        let mut found = None;
        until_within("a leader is known", PATIENCE, async || {
            for (at, node) in self.nodes.iter().enumerate().filter(|(_, node)| node.is_running()) {
                let status: Value = serde_json::from_str(&node.admin("/v1/status").await.1).unwrap_or_default();
                if status["role"] == "leader" {
                    found = Some(at);
                }
            }
            found.is_some()
        })
        .await;
        found.unwrap()
    }

    pub async fn stop(self) {
        for node in self.nodes {
            node.stop().await;
        }
    }
}
