//! The run itself: nodes and clients on a simulated network, disk and clocks.

mod clock;
mod clock_faults;
mod crashes;
mod disk;
mod encryption;
mod faults;
mod host;
pub mod interpose;
mod members;
mod net;
mod operator;
mod plain;
mod recovery;
mod regions;
mod releases;
mod restores;
mod revocations;
mod rollback;
pub mod trace;
mod watched;
mod wounds;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::try_join_all;
use rand::{RngExt, seq::IndexedRandom};
use semel_client::Client;
use semel_raft::NodeRole;
use semel_records::{
    codec::{
        keys::{META_GLOBALS, StoreKey},
        wire::encode_answers,
    },
    data::FEATURE_LEVEL,
    driver::check::check,
    rules::State as _,
};
use semel_runtime::net::Net;
use semel_storage::{
    encryption::key_file::KeySource,
    store::records::{META_MARK, Records},
};
use turmoil::Sim;

use self::{
    clock::SimClock,
    faults::{Asked, Faults},
    host::{ADMIN_PORT, Shape, Slot},
    net::{GATE, Gated, Links, SimNet},
    plain::Plain,
    recovery::{Functions, Mailings, Shop},
    restores::Shelf,
    watched::Watched,
};
use crate::{
    checks,
    fault::{FaultKind, Fired},
    history::{History, Watch},
    invariants::Evidence,
    ledger::Ledger,
    log::Log,
    options::Options,
    report::Report,
    workload::{self, Setting},
};

/// Longest time that forming the cluster may take, ms.
const FORM_MS: u64 = 30_000;
/// Within this time after the heal service is back, ms.
const LIVENESS_MS: u64 = 30_000;
/// How many nodes may still join.
const SPARE_NODES: u64 = 2;
/// On how many hosts the clients with the library run at most: [`OUTSIDE`] and [`CALLERS`]. Without the second, both halves share the first.
const CALLER_HOSTS: u16 = 2;
/// One in so many of them can't follow the leader.
const GATED_EVERY: u16 = 4;
/// The host of the operator, of the clients without a library, and of half of those with it.
const OUTSIDE: &str = "outside";
/// The host of the other half, which may be paused. It is there only in runs with a fault that tells the two apart.
const CALLERS: &str = "callers";
/// How many clients without a library there are.
const PLAIN_CLIENTS: u64 = 2;
/// How long clients go on after the heal, ms.
const HEALED_MS: u64 = 3_000;
/// How often the replicas are compared, ms.
const COMPARE_MS: u64 = 2_000;
/// In steps of how many ms time may go on: messages arrive between two of them, timers whenever they are due. Every step costs time
/// on every host, so few runs take the finest, and none takes one that is shorter than its quickest message. Each divides the periods
/// at which the harness looks.
const TICKS_MS: [u64; 8] = [1, 2, 2, 5, 5, 5, 5, 10];

/// What a task panicked with first.
static PANIC: Mutex<Option<String>> = Mutex::new(None);

/// How far the run is; clients look.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The cluster is being formed.
    Forming,
    /// Faults happen.
    Faults,
    /// No faults any more: all that is asked must be answered.
    Healed,
    /// Clients finish what they are at.
    Ending,
    /// It is over.
    Over,
}

/// Runs these options from beginning to end: the phase with faults, the heal, the liveness phase, the durability scan,
/// and the checks. The trace, where one is wanted, goes to standard error.
pub fn run(options: &Options, trace: bool) -> Report {
    if trace {
        // What the nodes log, as `SEMEL_LOG` asks for it.
        let filter = tracing_subscriber::EnvFilter::try_from_env("SEMEL_LOG").unwrap_or_else(|_| "semel=warn".into());
        tracing_subscriber::fmt()
            .without_time()
            .with_ansi(false)
            .with_env_filter(filter)
            .with_writer(std::io::stderr)
            .init();
    }
    std::panic::set_hook(Box::new(|panic| {
        let mut first = PANIC.lock().unwrap_or_else(PoisonError::into_inner);
        first.get_or_insert_with(|| panic.to_string());
    }));
    let key_file = options.has(FaultKind::KeyRotation).then(encryption::key_file);
    let keys = key_file.as_ref().map(|file| KeySource::File(file.path().to_owned()));
    // The hash keys of maps are a thread's own, and each map made moves them on: what came before, a trace that is wanted
    // or the command line, must not reach into the run.
    let run = std::thread::scope(|scope| scope.spawn(|| run_alone(options, keys, trace)).join());
    run.unwrap_or_else(|_| {
        let panic = PANIC.lock().unwrap_or_else(PoisonError::into_inner).take();
        Report::failed("panic", panic.unwrap_or_default())
    })
}

fn run_alone(options: &Options, keys: Option<KeySource>, trace: bool) -> Report {
    interpose::begin(options.seed);
    trace::begin(trace);
    let fired = Fired::default();
    let run = Run::new(options, keys, fired.clone());
    let (operations, history) = (Rc::clone(&run.plain.operations), run.callers.setting.history.clone());
    let (simulated_ms, ended) = run.finish();
    let (hash, steps) = trace::end();
    let mut report = match ended.map(|evidence| checks::check(&evidence)) {
        Err((what, detail)) => Report::failed(what, detail),
        Ok(Err(failure)) => Report { failure: Some(failure), ..Report::default() },
        Ok(Ok(certified)) => Report { certified, ..Report::default() },
    };
    (report.hash, report.steps, report.simulated_ms, report.fired) = (hash, steps, simulated_ms, fired.counts());
    report.operations = operations.get() + history.len() as u64;
    report
}

/// What does not hold, and how it shows.
type Broken = (&'static str, String);

struct Run<'a> {
    options: &'a Options,
    sim: Sim<'a>,
    slots: Vec<Rc<Slot>>,
    faults: Faults,
    phase: Rc<Cell<Phase>>,
    /// What the operator's host is to ask: a node, and a request with its body.
    asked: Rc<RefCell<Vec<Asked>>>,
    plain: Clients,
    callers: Callers,
    log: Log,
    watched: Watched,
    shelf: Rc<Shelf>,
}

/// The clients with the library.
#[derive(Clone)]
struct Callers {
    setting: Rc<Setting>,
    /// How many of their hosts are not done.
    running: Rc<Cell<u16>>,
    shop: Rc<Shop>,
    functions: Rc<Functions>,
    mailings: Rc<Mailings>,
    net: SimNet,
    slots: Vec<Rc<Slot>>,
    shelf: Rc<Shelf>,
}

fn setting(options: &Options, fired: &Fired, watch: Watch, links: &Arc<Links>, phase: &Rc<Cell<Phase>>) -> Setting {
    let (is_faulty, goes_on) = (Rc::clone(phase), Rc::clone(phase));
    let (links, nodes) = (Arc::clone(links), u64::from(options.nodes));
    Setting {
        options: options.clone(),
        fired: fired.clone(),
        history: History::default(),
        ledger: Ledger::new(watch.clone()),
        watch,
        connect: Box::new(move |number| {
            let net = SimNet { host: 1_000 + u64::from(number), links: Arc::clone(&links) };
            let (gate, net): (_, Arc<dyn Net>) = match number % GATED_EVERY {
                1 => (GATE, Arc::new(Gated(net))),
                _ => ("", Arc::new(net)),
            };
            // Each begins with another node.
            let ids = (0..nodes).map(|n| 1 + (n + u64::from(number)) % nodes);
            let endpoints = ids.map(|id| format!("http://{gate}{}:{}", host::name(id), host::CLIENT_PORT));
            // A client that refuses a restored cluster waits this long for its reports when it closes.
            let builder = Client::builder().drain_timeout(Duration::from_millis(LIVENESS_MS / 6));
            builder.endpoints(endpoints).insecure_plaintext().clock(Arc::new(SimClock::default())).net(net)
        }),
        shared: RefCell::default(),
        is_faulty: Box::new(move || is_faulty.get() == Phase::Faults),
        goes_on: Box::new(move || matches!(goes_on.get(), Phase::Faults | Phase::Healed)),
    }
}

/// The hosts on which clients run. Each costs time in every step, and only a partition or a pause can treat two of them differently.
fn client_hosts(options: &Options) -> &'static [&'static str] {
    let are_told_apart = options.has(FaultKind::Partition) || options.has(FaultKind::ClientPause);
    if are_told_apart { &[OUTSIDE, CALLERS] } else { &[OUTSIDE] }
}

/// Every other client and reconciler: the half of this host.
async fn run_callers(callers: Callers, host: u16, phase: Rc<Cell<Phase>>) -> turmoil::Result {
    while phase.get() == Phase::Forming {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let setting = &callers.setting;
    let (mut functions, mut mailings) = (None, None);
    if host == 0 {
        if setting.options.has(FaultKind::KeyRotation) {
            tokio::task::spawn_local(encryption::rotate_keys(Rc::clone(setting), callers.net, callers.slots));
        }
        if setting.options.has(FaultKind::HandlerFailure) {
            callers.shop.prepare().await;
            tokio::task::spawn_local(Rc::clone(&callers.shop).run(Rc::clone(&callers.shelf)));
        }
        if callers.functions.is_running() {
            callers.functions.prepare().await;
            functions = Some(tokio::task::spawn_local(callers.functions.run()));
        }
        if callers.mailings.is_running() {
            callers.mailings.prepare().await;
            mailings = Some(tokio::task::spawn_local(callers.mailings.run()));
        }
        workload::prepare(Rc::clone(setting)).await?;
        callers.shelf.is_prepared.set(true);
    }
    let mine = |number: &u16| number % CALLER_HOSTS == host;
    let clients: Vec<_> = (0..setting.options.clients)
        .filter(mine)
        .map(|number| tokio::task::spawn_local(workload::client(Rc::clone(setting), number)))
        .collect();
    let reconcilers: Vec<_> = (0..u16::from(setting.options.reconcilers))
        .filter(mine)
        .map(|number| tokio::task::spawn_local(workload::reconciler(Rc::clone(setting), number as u8)))
        .collect();
    for client in clients {
        client.await??;
    }
    callers.running.set(callers.running.get() - 1);
    for reconciler in reconcilers {
        reconciler.await??;
    }
    if let Some(functions) = functions {
        functions.await?;
    }
    if let Some(mailings) = mailings {
        // The panic hook reports a failed assertion, with the name of its invariant.
        drop(mailings.await);
    }
    Ok(())
}

/// Runs it as a task of its own.
async fn apart(work: impl Future<Output = turmoil::Result> + 'static) -> turmoil::Result {
    tokio::task::spawn_local(work).await?
}

/// What the clients without a library have in common.
#[derive(Clone, Default)]
struct Clients {
    broken: Rc<RefCell<Option<String>>>,
    operations: Rc<Cell<u64>>,
    /// How many have asked for everything that was acknowledged.
    scanned: Rc<Cell<u64>>,
}

async fn run_plain(mut client: Plain, phase: Rc<Cell<Phase>>, all: Clients) -> turmoil::Result {
    while phase.get() == Phase::Forming {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let count = client.work(|| phase.get() != Phase::Faults).await;
    all.operations.set(all.operations.get() + count);
    // Only once all of them are done is all of it known.
    while phase.get() == Phase::Faults || client.shelf.is_waiting.get() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let scanned = client.scan().await;
    all.operations.set(all.operations.get() + scanned);
    all.scanned.set(all.scanned.get() + 1);
    Ok(())
}

impl<'a> Run<'a> {
    fn new(options: &'a Options, keys: Option<KeySource>, fired: Fired) -> Self {
        let links = Links::new(options, fired.clone());
        let watch = Watch(Arc::new(|| interpose::now() / 1_000));
        let log = Log::new(watch.clone());
        let mut rng = options.rng("shape");
        let shape = Shape {
            segment_bytes: 1 << rng.random_range(20..=21),
            snapshot_log_bytes: 1 << rng.random_range(12..=17),
            scrub: Duration::from_secs(rng.random_range(5..=60)),
            write: Duration::from_millis(*[0, 0, 1, 2, 5, 10, 30].choose(&mut rng).expect("not empty")),
            times: match options.wan_ms {
                0 => *host::TIMES.choose(&mut options.rng("times")).expect("not empty"),
                _ => host::TIMES[0],
            },
            has_zones: options.wan_ms > 0,
        };
        let founders = u64::from(options.nodes);
        let quickest = TICKS_MS.into_iter().rfind(|tick| *tick <= options.latency_min_ms);
        let tick = quickest.unwrap_or(0).max(*TICKS_MS.choose(&mut rng).expect("not empty"));
        // A host costs time in every step, whether it is used or not.
        let spare = if options.has(FaultKind::MembershipChange) { SPARE_NODES } else { 0 };
        let slots: Vec<Rc<Slot>> = (1..=founders + spare)
            .map(|id| Slot::new(id, shape, Arc::clone(&links), log.clone(), keys.clone()))
            .collect();
        host::register(&slots);
        let mut sim = turmoil::Builder::new()
            .rng_seed(options.seed)
            .simulation_duration(Duration::from_secs(100_000))
            .tick_duration(Duration::from_millis(tick))
            .min_message_latency(Duration::from_millis(options.latency_min_ms))
            .max_message_latency(Duration::from_millis(options.latency_max_ms.max(1)))
            .tcp_capacity(1 << 14)
            .enable_random_order()
            .build();
        for slot in &slots {
            let slot = Rc::clone(slot);
            let id = slot.id;
            sim.host(host::name(id), move || Rc::clone(&slot).live());
            slots[id as usize - 1].is_member.set(id <= founders);
            if id <= founders && options.has(FaultKind::Upgrade) {
                slots[id as usize - 1].release.set(releases::OLDER);
            }
            if id > founders {
                sim.crash(host::name(id));
            }
        }
        regions::Distances::new(options).reset(&sim, slots.len());
        let phase = Rc::new(Cell::new(Phase::Forming));
        let asked = Rc::new(RefCell::new(Vec::new()));
        let net = SimNet { host: 100, links: Arc::clone(&links) };
        let shelf = Rc::new(Shelf { is_encrypted: keys.is_some(), ..Shelf::default() });
        let founding = slots[..founders as usize].to_vec();
        let operator = operate(net, founding, Rc::clone(&phase), Rc::clone(&asked), Rc::clone(&shelf));
        let plain = Clients::default();
        let mut scripts = Vec::new();
        for number in 0..PLAIN_CLIENTS {
            let client = Plain {
                net: SimNet { host: 200 + number, links: Arc::clone(&links) },
                slots: slots.clone(),
                number,
                answering: None,
                replay_s: options.lasting_replay_s(),
                rng: options.rng(&format!("plain {number}")),
                shelf: Rc::clone(&shelf),
                broken: Rc::clone(&plain.broken),
            };
            scripts.push(run_plain(client, Rc::clone(&phase), plain.clone()));
        }
        let setting = Rc::new(setting(options, &fired, watch, &links, &phase));
        let net = SimNet { host: 400, links: Arc::clone(&links) };
        let shop = || Shop::new(Rc::clone(&setting), net.clone(), slots.clone());
        let callers = Callers {
            shop: Rc::new(shop()),
            functions: Rc::new(Functions::new(shop(), Rc::clone(&shelf), log.clone())),
            mailings: Rc::new(Mailings::new(shop(), log.clone())),
            net,
            slots: slots.clone(),
            setting,
            running: Rc::new(Cell::new(CALLER_HOSTS)),
            shelf: Rc::clone(&shelf),
        };
        let mut beside = Vec::from([0, 1].map(|host| run_callers(callers.clone(), host, Rc::clone(&phase))));
        if client_hosts(options).contains(&CALLERS) {
            sim.client(CALLERS, beside.remove(0));
        }
        sim.client(OUTSIDE, async move {
            let beside = try_join_all(beside.into_iter().map(apart));
            let scripts = try_join_all(scripts.into_iter().map(apart));
            tokio::try_join!(apart(operator), beside, scripts).map(drop)
        });
        let faults = Faults::new(options, &slots, links, (fired, Rc::clone(&shelf), log.clone()));
        let watched = Watched::default();
        Self { options, sim, slots, faults, phase, asked, plain, callers, log, watched, shelf }
    }

    /// Simulated time in ms, and what the run leaves behind, or what does not hold already.
    fn finish(mut self) -> (u64, Result<Evidence, Broken>) {
        let mut ended = self.phases().map(|()| self.evidence()).inspect(note_results);
        // A failure of the ordinary checks comes first.
        if let Ok(evidence) = &ended
            && let Err(broken) = rollback::run(&mut self)
            && checks::check(evidence).is_ok()
        {
            ended = Err(broken);
        }
        (self.now(), ended)
    }

    fn evidence(&self) -> Evidence {
        // How far the log is applied is no part of what is replicated.
        let mark = StoreKey::Meta(META_MARK.into()).encode();
        let dump = |id: u64, records: &Records| {
            let (_, position, rows) = view(records);
            (id, position, rows.filter(|(key, _)| *key != mark[..]).map(|(key, value)| (key.to_vec(), value)).collect())
        };
        let setting = &self.callers.setting;
        Evidence {
            operations: setting.history.all(),
            effects: setting.ledger.effects(),
            orders: self.callers.shop.orders(),
            calls: self.callers.functions.calls(),
            steps: encryption::with_plain_ids(self.log.steps()),
            restores: self.log.restores(),
            diverged: self.log.broken(),
            dumps: self.applied().iter().map(|(id, records)| dump(*id, records)).collect(),
        }
    }

    fn phases(&mut self) -> Result<(), Broken> {
        while self.phase.get() == Phase::Forming {
            self.step()?;
            if self.now() > FORM_MS {
                return Err(("liveness", "the cluster was not formed".to_owned()));
            }
        }
        self.faults.begin(self.options, self.now());
        let until = self.now() + self.options.duration_ms;
        while self.now() < until {
            self.step()?;
        }
        let now = self.now();
        self.faults.end(&mut self.sim, now);
        // A cluster that is lost can't be stopped, and the operator restores only by a clock that shows the true date.
        while self.options.idle_hours > 0 && !self.faults.restores.is_quiet() && self.now() < now + LIVENESS_MS {
            self.step()?;
        }
        let now = self.now();
        if self.options.idle_hours > 0 {
            self.faults.idle(&mut self.sim, now, self.options);
            self.watched.confirmed_ms = self.faults.confirmation.map_or(0, |(_, ms)| ms);
        }
        // A long stop blocks the cluster until the operator has confirmed the time or corrected the clocks.
        let is_blocked = u64::from(self.options.idle_hours) * 3_600_000 > clock_faults::UNCONFIRMED_MS_MAX;
        while is_blocked && self.now() < now + clock_faults::CONFIRMS_AFTER_MS {
            self.step()?;
        }
        self.phase.set(Phase::Healed);
        let until = self.now() + HEALED_MS;
        while self.now() < until {
            self.step()?;
        }
        self.phase.set(Phase::Ending);
        self.await_service()?;
        // Durable functions have a longer bound of their own.
        while self.callers.functions.is_running() || self.callers.mailings.is_running() {
            self.step()?;
        }
        self.await_service()?;
        self.phase.set(Phase::Over);
        self.check()
    }

    /// Goes on until the clients have their answers and the replicas agree.
    fn await_service(&mut self) -> Result<(), Broken> {
        let until = self.now() + LIVENESS_MS;
        while self.plain.scanned.get() < PLAIN_CLIENTS || self.callers.running.get() > 0 || !self.agree() {
            self.step()?;
            if self.now() > until {
                let (scanned, running) = (self.plain.scanned.get(), self.callers.running.get());
                let waiting = format!("{scanned} plain clients are answered, {running} hosts of others are not");
                return Err(("liveness", format!("{}; {waiting}", self.standing())));
            }
        }
        Ok(())
    }

    /// What every replica holds is whole in itself: the indexes, the counters and the chains fit the records.
    fn check(&self) -> Result<(), Broken> {
        for (id, records) in self.applied() {
            check(view(&records).2).map_err(|error| ("state", format!("n{id}: {error}")))?;
        }
        Ok(())
    }

    fn step(&mut self) -> Result<(), Broken> {
        let now = self.now();
        for slot in &self.slots {
            let Some(reason) = &*slot.ended.borrow() else { continue };
            let may_end = match reason.starts_with(host::REMOVED) {
                true => self.faults.members.is_leaving(slot.id),
                false => slot.disk.borrow().may_end(),
            };
            if !may_end {
                return Err(("fatal", format!("n{} ended itself: {reason}", slot.id)));
            }
        }
        self.faults.step(&mut self.sim, now, self.callers.setting.history.answered());
        self.asked.borrow_mut().append(&mut self.faults.asked);
        interpose::set_now(self.sim.elapsed().as_nanos() as u64);
        self.sim.step().map_err(|error| ("host", error.to_string()))?;
        if let Some(panic) = PANIC.lock().unwrap_or_else(PoisonError::into_inner).take() {
            return Err(("panic", panic));
        }
        if let Some(broken) = self.plain.broken.borrow_mut().take() {
            return Err(("durability", broken));
        }
        if let Some(broken) = self.log.broken() {
            return Err(("replicas", broken));
        }
        if let Some(broken) = self.watched.look(&self.slots, usize::from(self.options.nodes), &self.log, now) {
            return Err(broken);
        }
        if now.is_multiple_of(COMPARE_MS) {
            self.compare()?;
        }
        Ok(())
    }

    fn now(&self) -> u64 {
        self.sim.elapsed().as_millis() as u64
    }

    fn applied(&self) -> Vec<(u64, Arc<Records>)> {
        let applied = |slot: &Rc<Slot>| Some((slot.id, slot.records()?));
        self.slots.iter().filter_map(applied).collect()
    }

    /// Replicas that stand at the same position hold the same.
    fn compare(&self) -> Result<(), Broken> {
        if let Some(slot) = self.slots.iter().find(|slot| slot.is_aside_for_nothing()) {
            let detail = "has put its directory aside, although its disk has kept all that was synced";
            return Err(("aside", format!("n{} {detail}", slot.id)));
        }
        if let Some(slot) = self.slots.iter().find(|slot| slot.reports_rollback()) {
            return Err(("rollback", format!("n{} reports a rollback, although no committed entry was lost", slot.id)));
        }
        let mut seen: BTreeMap<Option<u64>, (u64, u64)> = BTreeMap::new();
        for (id, records) in self.applied() {
            let (applied, digest) = digest(&records);
            let index = applied.unwrap_or(0);
            trace::note(id, "state", index, &digest.to_le_bytes());
            let (other, twin) = *seen.entry(applied).or_insert((id, digest));
            if twin != digest {
                return Err(("replicas", format!("n{id} and n{other} differ at entry {index}")));
            }
        }
        Ok(())
    }

    /// All nodes run, and have applied the same.
    fn agree(&self) -> bool {
        let applied = self.applied();
        let positions: Vec<_> = applied.iter().map(|(_, records)| records.figures().position).collect();
        let votes = |slot: &Rc<Slot>| {
            slot.status().is_some_and(|status| matches!(status.role, NodeRole::Leader | NodeRole::Follower))
        };
        let members: Vec<u64> = self.faults.members.ids().collect();
        positions.len() == members.len()
            && self.faults.members.is_settled()
            && !self.shelf.is_waiting.get()
            && members.iter().all(|id| votes(&self.slots[*id as usize - 1]))
            && positions.windows(2).all(|pair| pair[0] == pair[1])
            && positions.first().is_some_and(|position| position.0 > 0)
            && applied.iter().all(|(_, records)| is_upgraded(records))
            // A log that was slow a moment ago may not hold all of it yet: then no store does.
            && applied.iter().all(|(_, records)| view(records).1 == positions[0].0)
    }

    fn standing(&self) -> String {
        let one = |slot: &Rc<Slot>| match slot.status() {
            Some(status) => format!("n{} {} at {:?}", slot.id, status.role.as_str(), status.applied),
            None => format!("n{} down", slot.id),
        };
        let standing: Vec<String> = self.slots.iter().map(one).collect();
        format!("{}; down: {:?}", standing.join(", "), self.faults.down())
    }
}

/// Adds to the run's hash the answer to every command, also if no client received it, and each replica's final state.
fn note_results(evidence: &Evidence) {
    for step in &evidence.steps {
        let answers = step.commands.iter().map(|(_, applied)| Ok(applied.clone())).collect();
        trace::note(step.by, "answers", step.position, &encode_answers(&answers));
    }
    for (id, position, rows) in &evidence.dumps {
        trace::note(*id, "dump", *position, &rows.iter().fold(0_u64, trace::fold).to_le_bytes());
    }
}

/// All that a replica has applied and holds durably, with the last entry and the position that it is of.
fn view(records: &Records) -> (Option<u64>, u64, impl Iterator<Item = (Bytes, Bytes)>) {
    let view = records.snapshot().expect("a state in memory can be read");
    let rows = view.rows.into_scan().expect("a state in memory can be read");
    let rows = rows.map(|row| row.expect("a state in memory can be read"));
    // Who has applied nothing stands at 0 too: the first entry brings the members.
    ((!view.mark.membership.is_empty()).then_some(view.mark.index), view.globals.position.0, rows)
}

/// Whether all that this release knows may be asked of the cluster.
fn is_upgraded(records: &Records) -> bool {
    records.read().globals().formed.as_ref().is_some_and(|formed| formed.feature_level == FEATURE_LEVEL)
}

/// A hash of all that a replica has applied, row by row, with the entry that it is of.
fn digest(records: &Records) -> (Option<u64>, u64) {
    let (index, position, rows) = view(records);
    // Before its first entry a store has these two only if it was flushed while nothing was applied.
    let blank = [META_GLOBALS, META_MARK].map(|name| StoreKey::Meta(name.into()).encode());
    let rows = rows.filter(|(key, _)| index.is_some() || !blank.iter().any(|blank| blank[..] == key[..]));
    (index, rows.fold(position, trace::fold))
}

/// The operator's host: forms the cluster, then does what it is asked.
async fn operate(
    net: SimNet,
    slots: Vec<Rc<Slot>>,
    phase: Rc<Cell<Phase>>,
    asked: Rc<RefCell<Vec<Asked>>>,
    shelf: Rc<Shelf>,
) -> turmoil::Result {
    let members: Vec<String> = slots
        .iter()
        .map(|slot| {
            format!("\"{}\":{{\"peer\":\"{}\",\"client\":\"{}\"}}", slot.id, slot.peer_address(), slot.client_address())
        })
        .collect();
    let body = format!("{{\"allow_unencrypted\":true,\"no_backup\":true,\"nodes\":{{{}}}}}", members.join(","));
    while phase.get() == Phase::Forming {
        let answer = operator::ask(&net, &format!("n1:{ADMIN_PORT}"), "POST /v1/admin/init", &body).await;
        trace::tell(|| format!("init: {answer:?}"));
        if answer.is_ok_and(|answer| answer.is_ok()) {
            phase.set(Phase::Faults);
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    while phase.get() != Phase::Over {
        let next = asked.borrow_mut().pop();
        if let Some(asked) = next {
            shelf.carry_out(&net, asked).await;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}
