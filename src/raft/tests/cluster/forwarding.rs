//! What a follower sends to the leader, and when.

use super::*;

/// A claim of about so many bytes more.
fn padded(key: u64, bytes: usize) -> Arc<Command> {
    let Command::Claim(claim) = &*claim(key) else { panic!("a claim") };
    Arc::new(Command::Claim(Box::new(Claim { labels: Some(Sealed::plain(vec![1; bytes])), ..(**claim).clone() })))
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
