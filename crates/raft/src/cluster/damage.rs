//! Recovery from disk damage. A cluster member whose data is corrupt or outdated sets it aside, takes a new disk id,
//! and is rebuilt from the leader like a new node. The code calls this *healing*.
//!
//! # Invariants
//!
//! - Q1. Nothing is deleted: the old files are moved to `quarantine-MS/`, where `MS` is a timestamp.
//! - Q2. The promise for the new disk id is written only after the old log has been moved. A crash in between leaves a
//!   node that is in no cluster and waits for an operator.
//! - Q3. An active or rejoining node sets its log aside at its cluster's request only if the request names its current
//!   disk id. The request may be stale, or come from a deposed leader, and a newer disk may already be voting.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

use semel_core::{
    id::{ClusterId, DiskId},
    limits,
    refusal::Code,
};
use semel_runtime::{entropy, fatal};
use semel_storage::{disk::DiskError, wal::Identity};
use tokio::time::Instant;

use crate::{
    base::{
        blocking::blocking,
        codec::message::{Change, Endpoint, Hello, LeaderRequest, LeaderResponse, NodeState, Promise, Reached},
        error::StartError,
        types::{Member, StoredMembership},
    },
    cluster::shared::Shared,
    running::{
        Running,
        members::{advertised, known},
        start::Options,
    },
};

/// The directories that are moved aside immediately.
const PUT_ASIDE: [&str; 2] = ["wal", "snapshots"];
/// The store's directory. It is moved immediately if it is closed, and otherwise when its last reader has finished.
const STORE: &str = "store";
const PREFIX: &str = "quarantine-";

impl Options {
    /// The timestamps of the existing `quarantine-*` directories, oldest first.
    fn set_aside_dirs(&self) -> Result<Vec<u64>, DiskError> {
        let names = match self.disk.dirs(&self.dir) {
            Err(error) if error.is_not_found() => Vec::new(),
            names => names?,
        };
        let mut at: Vec<u64> = names.iter().filter_map(|name| name.strip_prefix(PREFIX)?.parse().ok()).collect();
        at.sort_unstable();
        Ok(at)
    }

    /// Keeps the newest `kept_max` directories that hold a log, and as many that don't. Each retry of a replacement
    /// makes one without a log, which must not push out the one with the data.
    pub(crate) fn remove_set_aside(&self, kept_max: usize) -> Result<(), DiskError> {
        let (mut with_log, mut without_log) = (0, 0);
        for at in self.set_aside_dirs()?.into_iter().rev() {
            let dir = self.dir.join(format!("{PREFIX}{at}"));
            let has_log = self.disk.dirs(&dir)?.iter().any(|name| name == "wal");
            let seen = if has_log { &mut with_log } else { &mut without_log };
            *seen += 1;
            if *seen > kept_max {
                self.disk.remove_dir_all(&dir)?;
                tracing::info!(dir = %dir.display(), "removed an old directory of damaged files");
            }
        }
        Ok(())
    }

    /// Moves the log and the snapshots, if any, into a new `quarantine-*` directory, and returns its path.
    fn put_aside(&self) -> Result<PathBuf, DiskError> {
        // Keep the names increasing even if the clock has gone back.
        let at = self.set_aside_dirs()?.last().map_or(0, |last| last + 1).max(self.clock.wall().0);
        let aside: PathBuf = self.dir.join(format!("{PREFIX}{at}"));
        self.disk.create_dir_all(&aside)?;
        for name in PUT_ASIDE {
            self.move_into(&aside, name)?;
        }
        self.disk.sync_dir(&aside)?;
        self.disk.sync_dir(&self.dir)?;
        tracing::warn!(aside = %aside.display(), "set the log and the snapshots aside");
        Ok(aside)
    }

    fn move_into(&self, aside: &Path, name: &str) -> Result<(), DiskError> {
        match self.disk.rename(&self.dir.join(name), &aside.join(name)) {
            Err(error) if error.is_not_found() => Ok(()),
            moved => moved,
        }
    }

    /// Sets aside data that can't be opened at start-up, and writes a promise for the same cluster with a new disk id.
    pub(crate) fn put_aside_at_start(&self, identity: Identity, promise: &Promise) -> Result<Promise, StartError> {
        let aside = self.put_aside()?;
        self.move_into(&aside, STORE)?;
        let new = Promise {
            disk_id: DiskId(entropy::bytes()),
            healing: Some(identity.disk_id),
            heals_anew: promise.healing.is_some(),
            lineage_id: identity.lineage_id,
            cluster_id: identity.cluster_id,
            ..promise.clone()
        };
        self.write_promise(&new)?;
        Ok(new)
    }
}

impl Shared {
    /// Sets this node's data aside and takes a new disk id, to be rebuilt. The log must be closed, and the caller must
    /// hold `forming`.
    pub(crate) async fn set_aside(&self, identity: Identity, membership: &StoredMembership) {
        let promise = self.standing.lock().promise.clone();
        let heals_anew = promise.as_ref().is_some_and(|promise| promise.healing.is_some());
        let (founders, remembered) = promise.map(|promise| (promise.founders, promise.known)).unwrap_or_default();
        let named = known(membership);
        let promise = Promise {
            lineage_id: identity.lineage_id,
            cluster_id: identity.cluster_id,
            node_id: identity.node_id,
            disk_id: DiskId(entropy::bytes()),
            healing: Some(identity.disk_id),
            heals_anew,
            founders,
            known: if named.is_empty() { remembered } else { named },
        };
        self.replace_contents(Some(promise)).await;
    }

    /// Sets this node's data aside, and then writes `promise`, or removes the promise file if it is `None`.
    async fn replace_contents(&self, promise: Option<Promise>) {
        let (options, records, made) = (self.options.clone(), Arc::clone(&self.records), promise.clone());
        let replaced = blocking(move || {
            let aside = options.put_aside()?;
            records.keep_in(&aside.join(STORE));
            let engine = options.engines.fresh()?;
            records.install(engine, &mut std::iter::empty())?;
            options.engines.adopt()?;
            match &made {
                Some(promise) => options.write_promise(promise)?,
                None => options.remove_promise_if_any()?,
            }
            Ok::<_, StartError>(())
        });
        if let Err(error) = replaced.await {
            return fatal::end(format!("could not set the damaged files aside: {error}"));
        }
        self.peers.tracker.forget_all();
        self.peers.history.close();
        self.peers.require_log(None);
        let mut standing = self.standing.lock();
        standing.promise = promise;
        standing.rejoining = None;
        standing.is_waiting = false;
        standing.is_tidy = false;
    }

    /// Once this node is a voter again, deletes all but the newest directories that were set aside.
    async fn tidy(&self) {
        let Some(running) = self.running.load_full() else { return };
        let is_healed = {
            let standing = self.standing.lock();
            !standing.is_tidy && standing.promise.as_ref().is_none_or(|promise| promise.healing.is_none())
        };
        if !is_healed || !running.members.votes() {
            return;
        }
        let options = self.options.clone();
        match blocking(move || options.remove_set_aside(limits::SET_ASIDE_DIRS_KEPT)).await {
            Ok(()) => self.standing.lock().is_tidy = true,
            Err(error) => tracing::warn!(%error, "could not remove an old directory of damaged files"),
        }
    }

    /// The number of members, given that openraft lists `named`. It lists none if it hit damage while starting, and
    /// then the members in the promise file are counted.
    pub(crate) fn members_count(&self, named: usize) -> usize {
        let noted = |promise: &Promise| promise.known.len().max(promise.founders.len());
        match named {
            0 => self.standing.lock().promise.as_ref().map_or(0, noted),
            named => named,
        }
    }

    /// Handles damage to this node's data. A cluster member sets the data aside to be rebuilt. A single node has no
    /// other copy, so it exits with the reason.
    async fn on_damage(self: &Arc<Self>, damage: String) {
        let _alone = self.forming.lock().await;
        let Some(running) = self.running.load_full() else { return };
        if self.members_count(running.members.all().len()) < 2 {
            return fatal::end(damage);
        }
        let (identity, membership) = (running.identity, running.members.stored());
        self.running.store(None);
        running.shutdown().await;
        drop(running);
        self.set_aside(identity, &membership).await;
    }

    /// Sets this node's data aside for `semel cluster replace`. `known` is the disk id that the cluster lists for this
    /// node, or all zeros if it lists none (Q3).
    pub(crate) async fn put_aside_for(&self, cluster_id: ClusterId, known: DiskId) -> Result<(), String> {
        let _alone = self.forming.lock().await;
        let (own_cluster, Endpoint { node_id, disk_id }) = self.ends();
        let stands = matches!(self.state(), NodeState::Active | NodeState::Rejoining) && own_cluster == cluster_id;
        if stands && known == DiskId::default() {
            // The request is stale: its sender saw the old disk leave the membership, but not this one join.
            return Ok(());
        }
        if stands && known != disk_id {
            return Err(format!(
                "node {node_id} has disk {disk_id}, not {known}, so it was already replaced; if that \
                     disk is an outdated copy, restart the node and retry"
            ));
        }
        if let Some(running) = self.running.load_full() {
            // A diverged leader hears of no later term, so it never steps down.
            let is_deposed = !running.members.diverged().is_empty() && !running.forward.has_quorum();
            if running.identity.cluster_id == cluster_id && running.leadership.role().leading.is_some() && !is_deposed {
                return Err(format!("node {} is the leader", self.options.node_id));
            }
            self.running.store(None);
            running.shutdown().await;
        }
        let is_promised = {
            let standing = self.standing.lock();
            let promised = standing.promise.as_ref();
            !standing.is_waiting && promised.is_some_and(|promise| promise.cluster_id == cluster_id)
        };
        let has_log = self.options.identity().is_ok_and(|identity| identity.is_some());
        // A repeated request keeps the promise that the first one obtained.
        if !is_promised || has_log {
            self.replace_contents(None).await;
        }
        Ok(())
    }

    /// Saves the current members in the promise file, so that the node can find them if it loses its log.
    pub(crate) async fn keep_known(&self, running: &Running) {
        let membership = running.members.stored();
        if membership.log_id().is_none() {
            return;
        }
        let _alone = self.promising.lock().await;
        let known = known(&membership);
        let Identity { lineage_id, cluster_id, node_id, disk_id } = running.identity;
        // A log that was created without a promise, such as a restored one, gets a promise file now.
        let none = Promise {
            lineage_id,
            cluster_id,
            node_id,
            disk_id,
            healing: None,
            heals_anew: false,
            founders: Vec::new(),
            known: Vec::new(),
        };
        let promise = self.standing.lock().promise.clone();
        let promise = promise.filter(|promise| promise.cluster_id == cluster_id).unwrap_or(none);
        if promise.known == known {
            return;
        }
        let promise = Promise { known, ..promise };
        let (options, written) = (self.options.clone(), promise.clone());
        match blocking(move || options.write_promise(&written)).await {
            Ok(()) => self.standing.lock().promise = Some(promise),
            Err(error) => tracing::warn!(%error, "could not save the member list"),
        }
    }

    /// Asks the leader to readmit this node under its new disk id.
    async fn ask_to_be_healed(&self, promise: &Promise) {
        let Some(old) = promise.healing else { return };
        let from = Endpoint { node_id: promise.node_id, disk_id: promise.disk_id };
        let mut asked = None;
        for member in promise.known.iter().filter(|member| member.node_id != promise.node_id) {
            let unknown = Endpoint { node_id: member.node_id, disk_id: DiskId::default() };
            let ask = self.peers.book.member(promise.cluster_id, from, unknown, &member.peer_addr);
            let (_, _, hello) = self.hello(member.node_id);
            let Ok((envelope, body)) = ask.hello(hello.encode()).await else { continue };
            let Some(hello) = Hello::decode(&body).ok().filter(|_| envelope.cluster_id == promise.cluster_id) else {
                continue;
            };
            // Use the member's view of the leader, which may have joined after this node last saved the members.
            let leader = hello.leader.and_then(|id| Some((id, hello.membership.membership().get_node(&id)?)));
            let Some((node_id, Member { peer_addr, disk_id, .. })) = leader else { continue };
            let to = Endpoint { node_id, disk_id: *disk_id };
            if asked.replace(to) == Some(to) {
                continue;
            }
            let leader = self.peers.book.member(promise.cluster_id, from, to, peer_addr);
            let at_most = Duration::from_millis(limits::HEAL_MS);
            let own = hello.membership.membership().get_node(&promise.node_id);
            let listed = known(&hello.membership);
            let listed = listed.iter().chain(&promise.known).find(|member| member.node_id == promise.node_id);
            let Some(addresses) = advertised(self.options.addresses.clone(), listed) else {
                tracing::warn!("this node does not know its address; set `advertise` and `peer_advertise`");
                continue;
            };
            let change = Change::Heal { node_id: promise.node_id, old, new: promise.disk_id, addresses };
            let asked = LeaderRequest::Change { change, actor: format!("node:{}", promise.node_id) };
            let told = leader.change(asked.encode(at_most), at_most).await;
            let is_replaced = own.is_some_and(|own| ![old, promise.disk_id].contains(&own.disk_id));
            match told.map(|told| LeaderResponse::<Reached>::decode(&told)) {
                Ok(Ok(LeaderResponse::Done(_))) => return self.healed(promise).await,
                Ok(Ok(LeaderResponse::Refused(refusal))) if is_replaced && refusal.code == Code::WrongState => {
                    return self.give_up_healing(promise).await;
                }
                Ok(Ok(LeaderResponse::Refused(refusal))) => {
                    tracing::warn!(%refusal, "this node cannot be rebuilt yet; will retry")
                }
                Ok(told) => tracing::debug!(?told, "this node cannot be rebuilt yet; will retry"),
                Err(error) => tracing::debug!(%error, "could not ask the leader to rebuild this node"),
            }
        }
    }
}

impl Shared {
    /// Stops asking to be rebuilt, because the data that was set aside came from a disk that the cluster had already
    /// replaced. Only an operator can know whether the current member's disk is lost.
    async fn give_up_healing(&self, promise: &Promise) {
        let _alone = self.promising.lock().await;
        if self.state() == NodeState::Damaged && self.ends().1.disk_id == promise.disk_id {
            tracing::error!("the cluster expects a different disk for this node; run `semel cluster replace`");
            self.standing.lock().is_waiting = true;
        }
    }

    /// Records that the leader has completed the replacement.
    async fn healed(&self, promise: &Promise) {
        tracing::info!("this node was rebuilt and has rejoined with a new disk id");
        let _alone = self.promising.lock().await;
        let current = self.standing.lock().promise.clone().filter(|current| current.disk_id == promise.disk_id);
        let Some(current) = current else { return };
        // If the replaced disk was a learner, this node is only a learner too. So it asks once more, and the leader
        // promotes it as it does for any resumed replacement.
        let done = Promise { healing: current.healing.filter(|_| current.heals_anew), heals_anew: false, ..current };
        let (options, written) = (self.options.clone(), done.clone());
        match blocking(move || options.write_promise(&written)).await {
            Ok(()) => self.standing.lock().promise = Some(done),
            Err(error) => tracing::warn!(%error, "could not record that this node was rebuilt; will retry"),
        }
    }
}

/// Background task that handles each report of damage.
pub(crate) async fn damages(shared: Weak<Shared>) {
    let Some(peers) = shared.upgrade().map(|shared| Arc::clone(&shared.peers)) else { return };
    loop {
        let damage = peers.reported().await;
        let Some(shared) = shared.upgrade() else { return };
        shared.on_damage(damage).await;
    }
}

/// Background task that asks the leader to rebuild this node until that has succeeded.
pub(crate) async fn healing(shared: Weak<Shared>) {
    loop {
        tokio::time::sleep_until(Instant::now() + Duration::from_millis(limits::HEAL_AGAIN_MS)).await;
        let Some(shared) = shared.upgrade() else { return };
        shared.tidy().await;
        // An active node keeps asking until a leader confirms, because a leader may have failed halfway through.
        if !matches!(shared.state(), NodeState::Damaged | NodeState::Active) {
            continue;
        }
        let promise = shared.standing.lock().promise.clone();
        if let Some(promise) = promise {
            shared.ask_to_be_healed(&promise).await;
        }
    }
}
