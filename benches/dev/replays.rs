//! What changes nothing against what does. Callers complete records, and then claim again: each of those, which reads the store; the
//! last few of them, as a storm of retries does; and records that are in progress, for the same request (twins) and for another
//! (conflicts).

use std::{
    path::Path,
    time::{Duration, Instant},
};

use bytes::Bytes;
use semel::{Client, proto::v1};
use tokio::task::JoinSet;

use super::{
    Asked,
    callers::{claim_of, completion_of, spread},
    measure::{Keys, body},
    node::Dev,
};

/// Records that are replayed from the store: several times as many as wait in memory to be flushed.
const STORED: usize = 1 << 16;
/// Callers that complete those.
const FILLING: usize = 256;
/// Records of each caller that are retried.
const LAST: usize = 4;

/// What callers do.
#[derive(Clone, Copy)]
enum Load {
    Writes,
    Stored,
    Retries,
    Twins,
    Conflicts,
}

const READS: [(Load, &str); 4] = [
    (Load::Stored, "replays from the store"),
    (Load::Retries, "replays of the last records"),
    (Load::Twins, "twins"),
    (Load::Conflicts, "conflicts"),
];

pub async fn replays(asked: &Asked, dir: &Path) {
    let dev = asked.endpoints.is_none().then(|| Dev::start(dir, asked));
    let own = dev.iter().map(|dev| format!("http://{}", dev.addresses().0));
    let endpoints: Vec<_> =
        asked.endpoints.iter().flat_map(|all| all.split(',')).map(str::to_owned).chain(own).collect();
    let mut clients = Vec::new();
    for _ in 0..asked.sessions {
        clients.push(Client::builder().endpoints(endpoints.clone()).connect().await.expect("the service takes calls"));
    }
    let callers = |count| clients.iter().cycle().take(count).cloned();
    let filling = callers(FILLING).map(async |client| completed(&client, STORED / FILLING).await);
    let stored = filling.collect::<JoinSet<_>>().join_all().await.concat();
    let time = Duration::from_secs_f64(asked.seconds / (1 + READS.len()) as f64);
    for &concurrent in &asked.concurrent {
        let rate = async |load| {
            let share = |n| stored.iter().skip(n).step_by(concurrent).cloned().collect();
            let calling = callers(concurrent).enumerate().map(|(n, client)| call(client, load, share(n), time));
            calling.collect::<JoinSet<_>>().join_all().await.iter().sum::<f64>()
        };
        let mut rounds = Vec::new();
        for _ in 0..asked.rounds {
            let mut rates = vec![rate(Load::Writes).await];
            for (load, _) in READS {
                rates.push(rate(load).await);
            }
            rounds.push(rates);
        }
        let mean = |at: usize| rounds.iter().map(|rates| rates[at]).sum::<f64>() / rounds.len() as f64;
        println!("{concurrent} callers: {:.0} writes/s", mean(0));
        for (at, (_, what)) in (1..).zip(READS) {
            let times = spread(rounds.iter().map(|rates| rates[at] / rates[0]).collect());
            println!("{what:>29}: {:>6.0}/s, times the writes {times}", mean(at));
        }
    }
    dev.into_iter().for_each(Dev::stop);
}

/// One caller for so long: its calls a second.
async fn call(client: Client, load: Load, stored: Vec<String>, time: Duration) -> f64 {
    let client = &client;
    match load {
        Load::Writes => 2.0 * repeated(time, |_| completed(client, 1)).await,
        Load::Stored => repeated(time, |n| replay(client, &stored[n % stored.len()])).await,
        Load::Retries => {
            let last = completed(client, LAST).await;
            repeated(time, |n| replay(client, &last[n % LAST])).await
        }
        Load::Twins => in_progress(client, v1::Answer::InProgress, time).await,
        Load::Conflicts => in_progress(client, v1::Answer::Conflict, time).await,
    }
}

/// One after the other, for so long: how many a second.
async fn repeated<F: Future>(time: Duration, call: impl Fn(usize) -> F) -> f64 {
    let (began, mut count) = (Instant::now(), 0);
    while began.elapsed() < time {
        call(count).await;
        count += 1;
    }
    count as f64 / began.elapsed().as_secs_f64()
}

/// The keys of so many fresh records.
async fn completed(client: &Client, count: usize) -> Vec<String> {
    let mut random = Keys::random();
    let keys: Vec<_> = (0..count).map(|_| random.next()).collect();
    for key in &keys {
        let granted = client.claim(claim_of(key)).await.expect("the claim is answered");
        let changed = client.complete(completion_of(key, granted.fence())).await.expect("the completion is answered");
        assert_eq!(changed.state(), v1::State::Completed);
    }
    keys
}

async fn replay(client: &Client, key: &str) {
    let again = client.claim(claim_of(key)).await.expect("the claim is answered");
    assert_eq!(again.outcome.and_then(|outcome| outcome.body), Some(body(key)), "byte by byte");
}

async fn in_progress(client: &Client, expected: v1::Answer, time: Duration) -> f64 {
    let key = Keys::random().next();
    let granted = client.claim(claim_of(&key)).await.expect("the claim is answered");
    let again = |_| async {
        let mut claim = claim_of(&key);
        if expected == v1::Answer::Conflict {
            claim.fingerprints[0].digest = Bytes::from_static(&[8; 32]);
        }
        assert_eq!(client.claim(claim).await.expect("the claim is answered").answer(), expected);
    };
    let rate = repeated(time, again).await;
    client.complete(completion_of(&key, granted.fence())).await.expect("the completion is answered");
    rate
}
