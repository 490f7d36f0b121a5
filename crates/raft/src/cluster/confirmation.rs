//! Operator overrides for a cluster that a safety guard has blocked, such as the one for a [long
//! stop](crate::base::long_stop).

use semel_core::{id::Time, json::Json, refusal::Refusal};

use crate::{base::codec::message::LeaderRequest, cluster::shared::Consensus, pipeline::leadership::time_unconfirmed};

impl Consensus {
    /// Refuses while this node leads and the time waits for a confirmation. Followers learn that from a read barrier.
    pub fn check_time(&self) -> Result<(), Refusal> {
        let unconfirmed = self.shared.running.load().as_ref().and_then(|running| running.leadership.unconfirmed());
        unconfirmed.map(time_unconfirmed).map_or(Ok(()), Err)
    }

    /// Confirms that the clocks are right, by stating the current time. Returns cluster time once it has followed them.
    pub async fn confirm_time(&self, time: Time, actor: &str) -> Result<Time, Refusal> {
        let running = self.running()?;
        let timeout = running.proposals.timeout;
        match running.forward.ask(&LeaderRequest::ConfirmTime { time, actor: actor.to_owned() }, timeout, true).await? {
            Some((index, _)) => running.forward.applied_here(index, timeout).await?,
            None => running.proposals.confirm_time(time, actor).await?,
        }
        Ok(running.applied_time())
    }

    /// Audits that an operator overrides this guard. Call it before the override takes effect. It works at any feature level.
    pub async fn note_override(&self, guard: &str, actor: &str, detail: Json) -> Result<(), Refusal> {
        self.running()?.proposals.note_override(guard, actor, detail).await
    }
}
