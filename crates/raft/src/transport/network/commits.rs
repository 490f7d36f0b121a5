//! Commit piggybacking. openraft announces every commit in a separate append, which would double the number of
//! messages. The next entry carries the commit index too, so such an append is held for a moment, and dropped if
//! another follows.
//!
//! Nothing is held for a member that has recently asked the leader for something, because its callers wait for the commit.

use std::{collections::BTreeMap, time::Duration};

use futures_util::{Stream, StreamExt, stream};
use semel_core::{id::NodeId, limits};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::Append;

const HOLD: Duration = Duration::from_millis(limits::COMMIT_HELD_MS);

/// When each member last asked for something whose commit it waits for.
type LastRequests = BTreeMap<NodeId, Instant>;

/// The members that wait for commits.
#[derive(Default)]
pub(crate) struct Awaiting(watch::Sender<LastRequests>);

impl Awaiting {
    /// Notes a member's request, and releases a commit that is held for it.
    pub(crate) fn asks(&self, member: NodeId) {
        self.0.send_if_modified(|members| {
            members.retain(|_, asked| is_recent(asked));
            members.insert(member, Instant::now()).is_none()
        });
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<LastRequests> {
        self.0.subscribe()
    }
}

fn is_recent(asked: &Instant) -> bool {
    asked.elapsed() < Duration::from_millis(limits::COMMITS_AWAITED_MS)
}

/// Drops empty appends that a later one supersedes. That is safe because each append continues where the previous one
/// ended, and its commit index is no lower.
pub(super) fn folded(
    appends: impl Stream<Item = Append> + Unpin,
    asked: watch::Receiver<LastRequests>,
    member: NodeId,
) -> impl Stream<Item = Append> {
    // One timer serves the whole stream: postponing it is free, while starting one wakes the thread that waits for I/O.
    let state = (appends.fuse(), asked, Box::pin(sleep(HOLD)));
    stream::unfold(state, move |(mut appends, mut asked, mut timer)| async move {
        let mut append = appends.next().await?;
        timer.as_mut().reset(Instant::now() + HOLD);
        while append.entries.is_empty() {
            let next = tokio::select! {
                biased;
                _ = asked.wait_for(|asked| asked.get(&member).is_some_and(is_recent)) => None,
                next = appends.next() => next,
                () = &mut timer => None,
            };
            let Some(next) = next else { break };
            append = next;
        }
        Some((append, (appends, asked, timer)))
    })
}

#[cfg(test)]
mod tests {
    use openraft::{entry::RaftEntry, testing::log_id};

    use super::*;
    use crate::base::types::{Types, Vote};

    /// Feeds in appends with these numbers of entries, on a stream that then stays open. Returns the commit indexes of
    /// the first `count` that are sent.
    async fn told(entries: &[usize], awaiting: &Awaiting, count: usize) -> Vec<u64> {
        let appends = (0..).zip(entries).map(|(commit, entries)| Append {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries: (0..*entries).map(|_| RaftEntry::new_blank(log_id::<Types>(1, 1, 9))).collect(),
            leader_commit: Some(log_id::<Types>(1, 1, commit)),
        });
        let sent = folded(stream::iter(appends).chain(stream::pending()), awaiting.subscribe(), 2);
        sent.take(count).map(|append| append.leader_commit.unwrap().index).collect().await
    }

    #[tokio::test]
    async fn a_commit_is_piggybacked_unless_its_member_is_waiting_for_it() {
        let (awaiting, entries) = (Awaiting::default(), [0, 1, 1, 0, 0]);
        awaiting.asks(3);
        assert_eq!(told(&entries, &awaiting, 3).await, [1, 2, 4]);
        awaiting.asks(2);
        assert_eq!(told(&entries, &awaiting, 3).await, [0, 1, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_held_commit_is_sent_as_soon_as_its_member_asks_for_something() {
        let (awaiting, started) = (Awaiting::default(), Instant::now());
        let asking = async {
            sleep(HOLD / 4).await;
            awaiting.asks(2);
        };
        assert_eq!(tokio::join!(biased; told(&[0], &awaiting, 1), asking).0, [0]);
        assert_eq!(started.elapsed(), HOLD / 4);
    }
}
