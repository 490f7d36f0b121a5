//! What changes nothing against what does: callers complete records, and then claim each of them again, which reads the store; then
//! they claim records that are in progress, which are in memory: for the same request (twins), and for another (conflicts).

use std::{path::Path, time::Instant};

use bytes::Bytes;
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
    let endpoints: Vec<_> =
        asked.endpoints.iter().flat_map(|all| all.split(',')).map(str::to_owned).chain(own).collect();
    let mut clients = Vec::new();
    for _ in 0..asked.sessions {
        clients.push(Client::builder().endpoints(endpoints.clone()).connect().await.expect("the service takes calls"));
    }
    let callers = || clients.iter().cycle().take(CONCURRENT).cloned();
    for _ in 0..ROUNDS {
        let (keys, cycles) = at_once(callers().map(write)).await;
        let (_, replays) = at_once(callers().zip(keys).map(|(client, keys)| replay(client, keys))).await;
        let (_, twins) = at_once(callers().map(|client| again(client, v1::Answer::InProgress))).await;
        let (_, conflicts) = at_once(callers().map(|client| again(client, v1::Answer::Conflict))).await;
        let writes = 2.0 * cycles;
        let rates = [("replays", replays), ("twins", twins), ("conflicts", conflicts)];
        let rates = rates.map(|(what, rate)| format!("{rate:.0} {what}/s ({:.2} times as many)", rate / writes));
        println!("{writes:.0} writes/s; {}", rates.join("; "));
    }
    dev.into_iter().for_each(Dev::stop);
}

/// What the callers come to, and for how many keys a second.
async fn at_once<T: Send + 'static>(
    callers: impl Iterator<Item: Future<Output = T> + Send + 'static>,
) -> (Vec<T>, f64) {
    let began = Instant::now();
    let done = callers.collect::<JoinSet<_>>().join_all().await;
    (done, (CONCURRENT * EACH) as f64 / began.elapsed().as_secs_f64())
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

async fn again(client: Client, expected: v1::Answer) {
    let key = Keys::random().next();
    let granted = client.claim(claim_of(&key)).await.expect("the claim is answered");
    for _ in 0..EACH {
        let mut claim = claim_of(&key);
        if expected == v1::Answer::Conflict {
            claim.fingerprints[0].digest = Bytes::from_static(&[8; 32]);
        }
        assert_eq!(client.claim(claim).await.expect("the claim is answered").answer(), expected);
    }
    client.complete(completion_of(&key, granted.fence())).await.expect("the completion is answered");
}
