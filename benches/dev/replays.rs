//! What changes nothing against what does: callers complete records, and then claim each of them again.

use std::{path::Path, time::Instant};

use semel::{Client, proto::v1};
use tokio::task::JoinSet;

use super::{
    Asked,
    callers::{claim_of, completion_of},
    measure::{Keys, body},
    node::Dev,
};

const CONCURRENT: usize = 256;
/// Records of each caller in a round: together several times as many as wait in memory to be flushed.
const EACH: usize = 256;
const ROUNDS: usize = 3;

pub async fn replays(asked: &Asked, dir: &Path) {
    let dev = asked.endpoints.is_none().then(|| Dev::start(dir, asked));
    let own = dev.iter().map(|dev| format!("http://{}", dev.addresses().0));
    let endpoints = asked.endpoints.iter().flat_map(|all| all.split(',')).map(str::to_owned).chain(own);
    let client = Client::builder().endpoints(endpoints).connect().await.expect("the service takes calls");
    for _ in 0..ROUNDS {
        let began = Instant::now();
        let keys = (0..CONCURRENT).map(|_| write(client.clone())).collect::<JoinSet<_>>().join_all().await;
        let (writes, began) = ((2 * CONCURRENT * EACH) as f64 / began.elapsed().as_secs_f64(), Instant::now());
        keys.into_iter().map(|keys| replay(client.clone(), keys)).collect::<JoinSet<_>>().join_all().await;
        let replays = (CONCURRENT * EACH) as f64 / began.elapsed().as_secs_f64();
        println!("{writes:.0} writes/s, {replays:.0} replays/s: {:.2} times as many", replays / writes);
    }
    dev.into_iter().for_each(Dev::stop);
}

async fn write(client: Client) -> Vec<String> {
    let mut random = Keys::random();
    let keys: Vec<_> = (0..EACH).map(|_| random.next()).collect();
    for key in &keys {
        let granted = client.claim(claim_of(key)).await.expect("the claim is answered");
        let changed = client.complete(completion_of(key, granted.fence())).await.expect("the completion is answered");
        assert_eq!(changed.state(), v1::State::Completed);
    }
    keys
}

async fn replay(client: Client, keys: Vec<String>) {
    for key in keys {
        let again = client.claim(claim_of(&key)).await.expect("the claim is answered");
        assert_eq!(again.outcome.and_then(|outcome| outcome.body), Some(body(&key)), "byte by byte");
    }
}
