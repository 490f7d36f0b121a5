//! Carries out operators' commands on a node, such as cluster initialization and membership changes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use semel_api::{
    auth::{Caller, TokenText},
    http::operations::{InitOptions, MemberAddresses, Operated, Operation, founders},
    service::admin::backlog::HungCalls,
};
use semel_core::{
    id::{NodeId, Time},
    json::{Fields, Json, Number},
    limits,
    refusal::{Code, Refusal},
};
use semel_raft::{Addresses, Bootstrapped, Consensus, FormError, MembershipState, NodeRole};
use semel_runtime::task::spawn;

use super::{
    backlog::examined_tenants,
    calls::NodeCalls,
    founding::{Founding, form},
    keys::Keys,
    quarantine_end, upgrade,
};
use crate::config::{Access, BackupConfig, Config, MemberAt};

/// A node, operated.
#[derive(Clone)]
pub(super) struct Operating {
    consensus: Consensus,
    node_id: NodeId,
    cluster_name: String,
    keys: Keys,
    backup: Option<BackupConfig>,
    /// Whether the configuration lets anybody in, without a token of the log.
    admits_somebody: bool,
    calls: Arc<NodeCalls>,
}

impl From<MemberAt> for Addresses {
    fn from(MemberAt { peer, client }: MemberAt) -> Self {
        Self { peer, client }
    }
}

impl Operated for Operating {
    async fn operate(&self, caller: Caller, operation: Operation) -> Result<Json, Refusal> {
        // In a task of its own: a change goes through its steps, whether or not somebody still waits for it.
        let this = self.clone();
        let done = spawn(async move { this.done(&caller, operation).await }).await;
        done.unwrap_or_else(|_| Err(Refusal::new(Code::Internal, "the change failed; see the node's log")))
    }
}

impl Operating {
    pub(crate) fn new(consensus: Consensus, config: &Config, keys: Keys, calls: Arc<NodeCalls>) -> Self {
        let Config { node_id, cluster_name, backup, access, certified, jwt, issuers, .. } = config.clone();
        let admits_somebody = access != Access::Closed || !certified.is_empty() || jwt.is_some() || !issuers.is_empty();
        Self { consensus, node_id, cluster_name, keys, backup, admits_somebody, calls }
    }

    async fn done(&self, caller: &Caller, operation: Operation) -> Result<Json, Refusal> {
        let (consensus, at_most) = (&self.consensus, Duration::from_millis(limits::MEMBER_CHANGE_MS));
        let by = caller.actor(None);
        match operation {
            Operation::Init { nodes, first_token, options } => self.init(nodes, first_token, options).await,
            Operation::SetAddress(nodes) => {
                let ids = Json::Array(nodes.keys().copied().map(number).collect());
                let nodes = nodes.into_iter().map(|(node, at)| (node, at.into())).collect();
                consensus.set_addresses(nodes, by, at_most).await.map(|()| Json::object([("updated", ids)]))
            }
            Operation::Add(node, at) => {
                consensus.add(node, at.into(), by, at_most).await?;
                // Of one that was added and promoted before, this is a repeat.
                let members = consensus.status().members;
                let votes = members.iter().any(|own| own.node_id == node && own.standing == MembershipState::Voter);
                Ok(is_now(node, if votes { "voter" } else { "learner" }))
            }
            Operation::Promote(node) => consensus.promote(node, by, at_most).await.map(|()| is_now(node, "voter")),
            Operation::Remove { node, force } => {
                consensus.remove(node, force, by, at_most).await.map(|()| is_now(node, "removed"))
            }
            Operation::Replace { node, at, force } => {
                let replaced = consensus.replace(node, at.map(Addresses::from), force, by, at_most).await;
                replaced.map(|()| is_now(node, "voter"))
            }
            Operation::Transfer(node) => consensus.transfer(node, by, at_most).await.map(|()| is_now(node, "leader")),
            Operation::EndDoubt => quarantine_end::end(&self.consensus, caller.actor(None), false).await,
            Operation::ConfirmTime(time) => {
                let now = consensus.confirm_time(time, by).await?;
                Ok(Json::object([("cluster_time", Json::String(now.text()))]))
            }
            Operation::Snapshot(node) => self.snapshot(node).await,
            Operation::KeysStatus => self.keys.status().await,
            Operation::RotateKeys(to) => self.keys.rotate(caller, to).await,
            Operation::RotateDataKeys(tenant) => self.keys.rotate_data(caller, tenant).await,
            Operation::EnableKeys => self.keys.enable(caller).await,
            Operation::Shred(asked) => self.keys.shred(caller, asked).await,
            Operation::TenantStatus(tenant) => self.keys.tenant_status(tenant).await,
            Operation::UpgradeStatus => upgrade::status(&self.calls).await,
            Operation::HungCalls(for_s) => Ok(self.hung_calls(for_s)),
        }
    }

    fn hung_calls(&self, for_s: u32) -> Json {
        let (now, tenants) = (self.consensus.now(), examined_tenants(&self.consensus.records()));
        let before = Time(now.0.saturating_sub(u64::from(for_s) * 1000));
        let function = |calls: HungCalls| {
            Json::object([
                ("tenant", calls.tenant.as_str().into()),
                ("operation", calls.operation.as_str().into()),
                ("count", calls.count.into()),
                ("age_s", number(now.since_ms(calls.since) / 1000)),
            ])
        };
        let found = self.calls.service.hung_calls(&tenants, before);
        Json::object([("functions", Json::Array(found.into_iter().map(function).collect()))])
    }

    async fn init(
        &self,
        nodes: BTreeMap<NodeId, MemberAddresses>,
        first_token: Option<TokenText>,
        options: InitOptions,
    ) -> Result<Json, Refusal> {
        let wait = options.wait;
        if !nodes.contains_key(&self.node_id) {
            return Err(Refusal::invalid(format!("nodes must include this node (id {})", self.node_id)));
        }
        let members: BTreeMap<NodeId, Addresses> = nodes.into_iter().map(|(node, at)| (node, at.into())).collect();
        if wait && let Some(cluster_id) = self.consensus.existing_cluster(&members).await? {
            return match self.consensus.status().role {
                NodeRole::WaitingForReplace => {
                    Err(Refusal::new(Code::WrongState, FormError::WaitingForReplace.to_string()))
                }
                // The members have yet to contact it, to let it join or to tell it that its disk is missing.
                NodeRole::Unformed => {
                    Err(Refusal::new(Code::Unavailable, "the cluster exists, but this node is not in it"))
                }
                _ => Ok(initialized(Bootstrapped { cluster_id, created: false })),
            };
        }
        if !self.consensus.has_log() {
            self.check_new_cluster(&members, first_token.is_some(), options).await?;
        }
        let founding = Founding { cluster_name: self.cluster_name.clone(), first_token };
        match form(&self.consensus, members, &founding).await {
            Ok(formed) => Ok(initialized(formed)),
            // A peer is not up yet, or another init is under way.
            Err(
                error @ (FormError::Unreachable { .. }
                | FormError::Unwilling { .. }
                | FormError::Membership { .. }
                | FormError::WaitingForReplace),
            ) if wait => Err(Refusal::new(Code::Unavailable, error.to_string())),
            Err(FormError::Refused(refusal)) => Err(refusal),
            Err(error @ (FormError::Start(_) | FormError::Membership { .. })) => {
                tracing::error!(error = &error as &dyn std::error::Error, "the cluster can't be formed");
                Err(Refusal::new(Code::Internal, "the cluster can't be formed; see the node's log"))
            }
            // Also where a named node can't be reached: nothing was written, and asking again by oneself helps nobody.
            Err(error) => Err(Refusal::new(Code::WrongState, error.to_string())),
        }
    }

    /// Refuses a cluster that may replace a lost one, that nobody could use, or that lacks a protection unasked.
    #[cfg_attr(not(feature = "archive"), expect(unused_variables, reason = "only the backup's check needs `members`"))]
    async fn check_new_cluster(
        &self,
        members: &BTreeMap<NodeId, Addresses>,
        has_token: bool,
        options: InitOptions,
    ) -> Result<(), Refusal> {
        let mut missing = Vec::new();
        if !options.allow_unencrypted && !self.consensus.keys().has_keys() {
            missing.push(
                "this node has no encryption key, so keys, arguments and responses would be stored as plain text. Run \
                 `semel keys generate --out seal.keys`, and restart every node with key_file = \"seal.keys\" in [seal]. \
                 To do without, add --allow-unencrypted (allow_unencrypted in the API)",
            );
        }
        if !options.no_backup && self.backup.is_none() {
            missing.push(
                "this node has no continuous backup, so it can't tell a first start from a lost disk, after which every \
                 old key would run again. Restart every node with url = \"s3://BUCKET/PREFIX\" in [backup]. To do \
                 without, add --no-backup (no_backup in the API)",
            );
        }
        if !has_token && !self.admits_somebody {
            missing.push(
                "this node has no token file or other credential, so nobody could use the cluster. Add \
                 --admin-token-file admin.token (token in the API)",
            );
        }
        if let Some(backup) = self.backup.as_ref().filter(|_| !options.ignore_backup) {
            #[cfg(feature = "archive")]
            semel_archive::check_unused(backup.0.clone(), members).await?;
            #[cfg(not(feature = "archive"))]
            match *backup {}
        }
        if missing.is_empty() { Ok(()) } else { Err(Refusal::new(Code::WrongState, missing.join(". Also, "))) }
    }

    async fn snapshot(&self, node: Option<NodeId>) -> Result<Json, Refusal> {
        if let Some(node) = node.filter(|node| *node != self.node_id) {
            let detail = format!("this is node {}; send the request to the admin port of node {node}", self.node_id);
            return Err(Refusal::new(Code::WrongState, detail));
        }
        let index = self.consensus.snapshot_now().await?;
        Ok(Json::object([("id", number(self.node_id)), ("snapshot", index.to_string().as_str().into())]))
    }
}

/// The nodes that a request names, as consensus takes them.
pub(super) fn nodes_of(fields: &mut Fields) -> Result<BTreeMap<NodeId, Addresses>, Refusal> {
    Ok(founders(fields)?.into_iter().map(|(node, at)| (node, at.into())).collect())
}

fn initialized(Bootstrapped { cluster_id, created }: Bootstrapped) -> Json {
    Json::object([("cluster_id", cluster_id.to_string().as_str().into()), ("created", Json::Bool(created))])
}

fn number(value: u64) -> Json {
    Json::Number(Number::parse(&value.to_string()).expect("an integer is a JSON number"))
}

/// What a member is now.
fn is_now(node: NodeId, role: &'static str) -> Json {
    Json::object([("id", number(node)), ("role", role.into())])
}
