//! Tests of fairness between tenants. They compare positions and counts, so they don't depend on the machine's speed.

use std::pin::pin;

use futures_util::{FutureExt, future::maybe_done};

use super::*;

/// The number of commands in each of the flood's calls.
const AT_ONCE: u64 = 256;
/// The flood's concurrent calls: enough to fill a tenant's queue and the window.
const CALLS: usize = 256;
const IN_FLIGHT: u64 = (limits::PROPOSALS_IN_FLIGHT_MAX * limits::ENTRY_COMMANDS_MAX) as u64;

const _: () = assert!(CALLS * AT_ONCE as usize > limits::PROPOSE_QUEUE_MAX / 2 + IN_FLIGHT as usize);

/// A claim of another tenant.
pub(super) fn elsewhere(name: &str, key: u64) -> Arc<Logged> {
    let claim = claim_of(key);
    let record = RecordRef { tenant: Tenant::parse(name).unwrap(), ..claim.record.clone() };
    Arc::new(Logged::from(Command::Claim(Claim { record, ..claim }.into())))
}

/// A node with two tenants, and a propose timeout that is long enough never to matter.
async fn patient() -> Consensus {
    let disk: Arc<dyn Disk> = Arc::new(FaultDisk::new());
    let engines = Arc::new(MemoryEngines::default());
    let mut options = options(disk, Path::new(DIR), engines);
    options.limits.propose_timeout = Duration::from_secs(300);
    let consensus = Consensus::start(options).await.unwrap();
    assert!(consensus.init_single(addresses(), init()).await.unwrap().created);
    consensus.propose(open_tenant()).await.unwrap();
    let index_key = Wrapped { wrapping_id: 0, bytes: Blob(vec![8; 32].into()) };
    let quiet = TenantOpened { tenant: Tenant::parse("quiet").unwrap(), index_key };
    consensus.propose(Arc::new(Logged::from(Command::TenantOpened(&quiet)))).await.unwrap().answer.unwrap();
    consensus
}

/// For each of five commands of the quiet tenant, how many positions pass while it waits. Sorted.
async fn overtaken_by(consensus: &Consensus) -> [u64; 5] {
    let mut overtaken_by = [0; 5];
    for (key, commands) in (0..).zip(&mut overtaken_by) {
        // Queue the command before reading the position. Commands applied while this thread is descheduled have not
        // overtaken it.
        let mut proposed = pin!(maybe_done(tokio::task::unconstrained(consensus.propose(elsewhere("quiet", key)))));
        proposed.as_mut().now_or_never();
        let before = consensus.records().read().globals().position;
        proposed.as_mut().await;
        let applied = proposed.take_output().unwrap().expect("it is never refused");
        *commands = applied.index.0.saturating_sub(before.0);
    }
    overtaken_by.sort_unstable();
    overtaken_by
}

/// A command waits for all the bytes ahead of it, so only one command the size of several entries may be in flight.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_one_oversized_command_is_in_flight() {
    let consensus = patient().await;
    let claim = claim_of(0);
    let labels = Sealed::plain(vec![1; limits::PROPOSALS_IN_FLIGHT_MAX * limits::ENTRY_BYTES_MAX]);
    let large = Arc::new(Logged::from(Command::Claim(Claim { labels: Some(labels), ..claim }.into())));
    let flood: Vec<_> = (0..3 * limits::PROPOSALS_IN_FLIGHT_MAX)
        .map(|_| {
            let (consensus, large) = (consensus.clone(), Arc::clone(&large));
            tokio::spawn(async move { while consensus.propose(Arc::clone(&large)).await.is_ok() {} })
        })
        .collect();
    wait_for(|| (consensus.queued().0 > limits::PROPOSALS_IN_FLIGHT_MAX).then_some(())).await;
    let before = overtaken_by(&consensus).await;
    // Four positions: one large command and the quiet one, each after its entry's sweep.
    assert!(before[4] <= 4, "so many came before: {before:?}");
    flood.iter().for_each(tokio::task::JoinHandle::abort);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_tenants_flood_does_not_starve_another() {
    let consensus = patient().await;
    let refused = Arc::new(AtomicU64::new(0));
    let commands: Vec<_> = (0..AT_ONCE).map(claim).collect();
    let flood: Vec<_> = (0..CALLS)
        .map(|_| {
            let (consensus, commands, refused) = (consensus.clone(), commands.clone(), Arc::clone(&refused));
            tokio::spawn(async move {
                loop {
                    for answer in consensus.propose_many(commands.clone()).await {
                        if let Err(refusal) = answer {
                            assert_eq!(refusal.code, Code::RateLimited, "{refusal:?}");
                            refused.fetch_add(1, Ordering::Relaxed);
                            // A refused call returns without waiting, so yield to let other tasks run.
                            tokio::task::yield_now().await;
                        }
                    }
                }
            })
        })
        .collect();
    wait_for(|| (refused.load(Ordering::Relaxed) > 0).then_some(())).await;

    let before = overtaken_by(&consensus).await;
    // Allow for the commands in flight, the command's own entry, and a few that passed between the two readings. With a
    // single FIFO queue, the flood's whole backlog would come first too.
    let most = IN_FLIGHT + 3 * limits::ENTRY_COMMANDS_MAX as u64;
    assert!(before[2] <= most, "so many commands came before: {before:?}");
    let (queued, _) = consensus.queued();
    let most = limits::PROPOSE_QUEUE_MAX / 2 + 1;
    assert!(queued <= most, "{queued} commands wait");
    flood.iter().for_each(tokio::task::JoinHandle::abort);
}
