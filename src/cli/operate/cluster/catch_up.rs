//! The membership commands that wait for a node to catch up: as long as it makes progress, or until `--timeout`.

use std::time::{Duration, Instant};

use anyhow::anyhow;
use semel_core::{json::Json, limits};

use super::{Joining, Member, RETRY_PAUSE};
use crate::cli::shared::{
    answer::print,
    args::{AdminConnection, Connection, Members},
    call::Node,
    endpoints,
    failure::Failure,
    jobs::Watch,
    progress::{self, POLL},
    show,
    standing::Standing,
};

pub(super) struct CatchUp {
    id: u64,
    connection: Connection,
    node: Node,
    joining: Joining,
    /// When the command began, if `--timeout` limits all of it.
    began: Option<Instant>,
}

impl CatchUp {
    pub(super) fn new(id: u64, addresses: Option<&Member>, connection: AdminConnection) -> Result<Self, Failure> {
        let began = connection.has_timeout().then(Instant::now);
        let listed = connection.connection_for(limits::CLUSTER_CATCH_UP_MS);
        let connection = endpoints::all_best(&listed);
        Ok(Self {
            id,
            joining: Joining::new(id, addresses, &listed),
            node: Node::of(&Connection { timeout: 0, ..connection.clone() })?.stateless(),
            connection,
            began,
        })
    }

    fn is_over(&self, watch: &Watch<'_>) -> bool {
        let waited = self.began.map_or_else(|| watch.stalled(), |began| began.elapsed());
        waited + RETRY_PAUSE >= Duration::from_millis(self.connection.timeout.into())
    }

    fn is_learner(&self, status: &Json) -> bool {
        let is_it = |member: &&Json| show::member(member, "id") == self.id.to_string();
        show::elements(status, "members")
            .iter()
            .find(is_it)
            .is_some_and(|member| show::member(member, "role") == "learner")
    }

    fn wait_until_serving(&self) -> Result<(), Failure> {
        let timeout = Duration::from_millis(self.connection.timeout.into());
        self.joining.wait_until_serving(self.began.unwrap_or_else(Instant::now) + timeout)
    }

    /// Repeats `promote` or `replace` until the node votes, and waits until it serves.
    pub(super) fn change(&self, verb: &str, members: Members) -> Result<(), Failure> {
        let (path, request) = (format!("/v1/admin/{verb}"), members.json());
        let (mut watch, mut said) = (Watch::member(&self.node, self.id), String::new());
        let post = || self.node.post(&path, &request, self.connection.timeout.max(limits::CLUSTER_CHANGE_MS));
        let (mut is_checked, mut is_announced) = (false, false);
        let answer = loop {
            is_checked = is_checked || self.joining.check()?;
            let asked = Instant::now();
            // The cluster may still refuse, so only a node that has become a learner is said to be on its way.
            let poll = || {
                if watch.poll().is_some_and(|status| self.is_learner(&status))
                    && !std::mem::replace(&mut is_announced, true)
                {
                    progress::note(format!("semel: waiting for node {} to catch up and become a voter", self.id));
                }
            };
            match progress::every(POLL, poll, post) {
                Err(failure @ Failure::Unavailable { .. }) if !self.is_over(&watch) => {
                    if watch.stalled() >= asked.elapsed() && failure.text() != said {
                        said = failure.text();
                        progress::note(&said);
                    }
                }
                // The contacted node has stopped, and another responds. A repeat joins the change that is under way.
                Err(Failure::Unreachable(_)) if !self.is_over(&watch) && watch.poll().is_some() => {}
                // The exit status of `Unavailable` would say that the cluster is unreachable.
                Err(Failure::Unavailable { problem, as_json }) if Standing::has_leader(&self.connection) => {
                    return Err(Failure::Refused { problem, as_json });
                }
                result => break result?,
            }
            std::thread::sleep(RETRY_PAUSE);
            watch.poll();
        };
        drop(watch);
        self.wait_until_serving()?;
        print(&self.connection, &answer);
        Ok(())
    }

    /// Waits until a learner has applied what the contacted node had a moment before.
    pub(super) fn wait(&self) -> Result<(), Failure> {
        let (mut watch, mut wanted) = (Watch::member(&self.node, self.id), None);
        let applied = |of: &Json| show::member(of, "applied").parse::<u64>().ok().filter(|index| *index > 0);
        while !self.is_over(&watch) {
            if let Some(status) = watch.poll()
                && let Some(Json::Array(members)) = status.member("members")
            {
                let learner = members.iter().find(|member| show::member(member, "id") == self.id.to_string());
                if wanted.is_some() && learner.and_then(applied) >= wanted {
                    drop(watch);
                    return self.wait_until_serving();
                }
                wanted = applied(&status);
            }
            // Members report their logs once in this time.
            std::thread::sleep(POLL + Duration::from_millis(limits::HELLO_MS));
        }
        Err(anyhow!("node {} was added but has not caught up; check its log, and repeat this command", self.id).into())
    }
}
