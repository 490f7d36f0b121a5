//! Tests of how a follower batches and orders the commands that it forwards.

use std::pin::pin;

use futures_util::{FutureExt, future::join_all};
use semel_records::codec::wire::Answers;

use super::{super::fairness::elsewhere, *};
use crate::base::codec::message::LeaderResponse;

/// A claim with about `bytes` of padding.
fn padded(key: u64, bytes: usize) -> Arc<Logged> {
    let claim = claim_of(key);
    Arc::new(Logged::from(Command::Claim(Claim { labels: Some(Sealed::plain(vec![1; bytes])), ..claim }.into())))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_of_one_call_keep_their_order_however_many_messages_they_take() {
    let cluster = Cluster::new(3).await;
    let sizes = [2 * limits::ENTRY_BYTES_MAX, 0, 0, limits::ENTRY_BYTES_MAX, 0];
    for key in 0..8 {
        let positions: Vec<_> = done(|| async {
            let answers = cluster.follower().await.propose_many(sizes.map(|bytes| padded(key, bytes)).into()).await;
            answers.into_iter().map(|applied| Ok(applied?.index)).collect()
        })
        .await;
        assert!(positions.is_sorted(), "{positions:?}");
    }
}

/// Queues a command, and waits until at most `left` commands remain in the queue.
async fn sent(follower: &Consensus, command: Arc<Logged>, left: usize) {
    pin!(follower.propose(command)).now_or_never();
    wait_long(|| (follower.queued().0 <= left).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_leader_blocks_one_tenants_messages_but_not_other_tenants() {
    let mut cluster = Cluster::new(3).await;
    // An unanswered message times out after a few seconds. If the machine is that slow, the round is inconclusive.
    for _ in 0..5 {
        let (leader, follower) = (cluster.leader().await.status().node_id, cluster.follower().await.clone());
        let address = cluster.member(leader).addresses.peer.clone();
        let net = Arc::clone(&cluster.member(follower.status().node_id).cut);
        done(|| follower.propose(claim(0))).await;
        net.hold(&address);
        let mut first = pin!(follower.propose(claim(0)));
        if first.as_mut().now_or_never().is_some() {
            net.release(&address);
            continue;
        }
        wait_long(|| (follower.queued().0 == 0).then_some(())).await;
        for _ in 1..limits::FORWARDS_OF_TENANT_MAX {
            sent(&follower, claim(0), 0).await;
        }
        let held = 4 * limits::FORWARDS_OF_TENANT_MAX;
        pin!(follower.propose_many(vec![claim(0); held])).now_or_never();
        for tenant in 0..limits::FORWARDS_OF_TENANT_MAX {
            sent(&follower, elsewhere(&format!("tenant-{tenant}"), 0), held).await;
        }
        if follower.queued().0 == held && first.now_or_never().is_none() {
            return;
        }
        net.release(&address);
    }
    panic!("no round held back just the one tenant before its first message timed out");
}

/// On one thread, so that the counts don't depend on how the system schedules the callers and the proposer.
#[tokio::test]
async fn many_tenants_share_messages_and_entries_and_get_their_own_results() {
    const TENANTS: u64 = 256;
    let cluster = Cluster::new(3).await;
    let counts = || {
        let metrics = cluster.live().map(|member| &member.consensus().shared.options.metrics);
        metrics.fold((0, 0), |sum, node| (sum.0 + node.forwarded_messages.get(), sum.1 + node.proposals.get()))
    };
    let (before, results) = done(|| async {
        let (follower, before) = (cluster.follower().await, counts());
        // Only the tenant of `claim` is open, so all other claims fail in the log.
        let commands = (0..TENANTS).map(|n| if n == 100 { claim(n) } else { elsewhere(&format!("tenant-{n}"), n) });
        let results = join_all(commands.map(|command| follower.propose(command))).await;
        Ok((before, results.into_iter().collect::<Result<Vec<_>, _>>()?))
    })
    .await;
    let (messages, entries) = (counts().0 - before.0, counts().1 - before.1);
    assert!(
        (1..=TENANTS / 16).contains(&messages) && entries <= TENANTS / 16,
        "{messages} messages, {entries} entries"
    );
    assert!(results.iter().enumerate().all(|(n, applied)| applied.answer.is_ok() == (n == 100)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unsupported_command_does_not_fail_the_rest_of_its_message() {
    let cluster = Cluster::new(1).await;
    let leader = cluster.leader().await.running().unwrap();
    let commands = vec![vec![250].into(), semel_records::codec::encode(&*claim(0)).slice(1..)];
    let response = crate::server::forwarded::propose_for(&leader, AT_MOST, commands).await;
    let Ok(LeaderResponse::Done((_, answers))) = LeaderResponse::<(u64, Answers)>::decode(&response) else {
        panic!("all were refused")
    };
    let codes: Vec<_> = answers.into_iter().map(|answer| answer.err().map(|refusal| refusal.code)).collect();
    assert_eq!(codes, [Some(Code::Unavailable), None]);
}
