//! Builds a node from its configuration, in the order that the crate's documentation gives.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use axum::Router;
use futures_util::future::Either;
use semel_api::{
    auth::{Authenticator, LogTokens},
    http::{self, admin, client::Clients, serve},
    rpc::Api,
};
#[cfg(feature = "archive")]
use semel_archive::ContinuousBackup;
use semel_console::Console;
use semel_core::{id::Position, limits};
use semel_raft::{Addresses, Consensus, Inactive, Options, Rejoin, Wait};
use semel_runtime::{
    blocking_pool::{self, DedicatedRuntime},
    clock::Clock,
    metrics::Metrics,
    task::spawn,
};
use semel_storage::{
    disk::{Disk, Lock},
    encryption::Keychain,
    store::{
        directory::{EngineDirectory, EngineKind},
        records::OpenEngine,
    },
};
use tokio::sync::watch;

use crate::{
    Kept, Node, NodeCalls, NodeError, World,
    backup_actions::Actions,
    backups::Backups,
    client_routes::{self, ConsolePorts},
    config::{Access, Config, Forming, StoreKind},
    encryption,
    founding::form_alone,
    incidents,
    keeper::Keeper,
    keys::Keys,
    listeners::{Listeners, Port, bounds},
    observed::{self, Observing},
    operating::Operating,
    operations::{self, Operations},
    refusals::RefusalsTold,
    restores::Restores,
    secure::Secure,
    tokens::{StateTokens, publish_static},
};

pub(crate) async fn assemble(config: Config, world: World, console_ports: ConsolePorts) -> Result<Node, NodeError> {
    // Before anything is created, opened or changed.
    let keys = keys(&config, &world.disk).await?;
    let lock = lock(&*world.disk, &config).await?;
    keys.record_spare_keys()?;
    let inactive = Inactive::load(&*world.disk, &config.data_dir)
        .map_err(|source| NodeError::Directory { dir: config.data_dir.display().to_string(), source })?;
    let auth = Arc::new(authenticator(&config, &world.clock)?);
    let secure = Arc::new(Secure::read(&config, &world.clock)?);
    let ports = Listeners::bind(&*world.net, &config).await?;
    let (listen, admin_listen) = (ports.clients.address, ports.admins.address);

    let options = raft_options(&config, &world, &ports, &secure, keys);
    let (addresses, metrics) = (options.addresses.clone(), Arc::clone(&options.metrics));
    let rejoin = if config.wait_for_all_members { Rejoin::AllVoters } else { Rejoin::Quorum };
    let consensus = Consensus::start_with(rejoin, options).await?;
    let rates = config.limits.requests.rates;
    let calls = Arc::new(NodeCalls::new(consensus.clone(), metrics, config.tls.client.is_some(), rates));
    let tokens = Arc::new(StateTokens::new(consensus.clone(), Arc::clone(&calls.touch)));
    auth.heed(Arc::clone(&tokens) as Arc<dyn LogTokens>);
    let forming =
        if config.forming == Forming::ByItself { form_alone(&consensus, &config, &addresses).await? } else { None };

    // Before the listeners open. A copy without [backup] is an ordinary drill.
    consensus.gate().set_inactive(inactive.filter(|inactive| !inactive.is_copy || config.backup.is_some()));
    let backup_check = world.backup_check.as_ref().map(|check| check(consensus.clone()));
    match config.backup.is_some() || backup_check.is_some() {
        true => consensus.gate().begin_wait(Wait::Check),
        false => consensus.gate().account(Position(0)),
    }
    let parts = Parts { config, world, consensus, calls, auth, secure, console_ports };
    #[cfg(feature = "archive")]
    let backup = parts.start_backup(inactive)?;
    let actions = Actions {
        consensus: parts.consensus.clone(),
        #[cfg(feature = "archive")]
        control: backup.as_ref().map(ContinuousBackup::control),
    };
    let keeper = Keeper::new(parts.consensus.clone(), parts.config.node_id);
    let (admin_routes, console) = parts.admin_routes(admin_listen, actions, &keeper);

    // The admin port has a thread of its own, so that it answers however many clients the node has.
    let aside = DedicatedRuntime::begin("operators").map_err(NodeError::Thread)?;
    ports.open(&aside)?;
    let (stopping, _) = watch::channel(false);
    let listeners = vec![
        spawn(parts.serve_clients(ports.clients, console, &stopping)),
        aside.spawn(parts.serve_admins(ports.admins, admin_routes, &stopping)),
    ];
    // Other nodes are answered until the very end: while this one stops, it hands over.
    let (ended, _) = watch::channel(false);
    let Parts { config, consensus, calls, auth, secure, .. } = parts;
    let peers = secure.peers(ports.peers.listener, &calls.metrics);
    let refusals = RefusalsTold { auth: Arc::clone(&auth), consensus: consensus.clone(), node_id: config.node_id };
    let mut others = vec![
        spawn(Arc::clone(&auth).keep_fresh()),
        spawn(Arc::clone(&secure).keep_fresh(config.tls.reload)),
        spawn(tokens.keep_tidy()),
        spawn(publish_static(Arc::clone(&auth), consensus.clone())),
        spawn(Arc::clone(&calls.touch).keep()),
        spawn(incidents::log(consensus.clone(), Arc::clone(&calls))),
        spawn(observed::count_held_requests(consensus.clone(), Arc::clone(&calls))),
        spawn(refusals.clone().run()),
        spawn(encryption::give_way_while_locked(consensus.clone())),
        spawn(keeper.keep()),
        spawn(consensus.serve_peers(peers, ended.subscribe())),
    ];
    others.extend(forming.into_iter().chain(backup_check.map(spawn)));
    Ok(Node {
        _kept: Kept(consensus.clone()),
        consensus,
        stopping,
        ended,
        listeners,
        others,
        listen,
        admin_listen,
        calls,
        auth,
        refusals,
        #[cfg(feature = "archive")]
        backup,
        secure,
        _aside: aside,
        _lock: lock,
    })
}

/// The sealing keys, judged. A command that prints them may take its time.
async fn keys(config: &Config, disk: &Arc<dyn Disk>) -> Result<Arc<Keychain>, NodeError> {
    let (source, disk, dir) = (config.seal.clone(), Arc::clone(disk), config.data_dir.clone());
    let read = move || Keychain::read(source, disk, dir);
    Ok(Arc::new(blocking_pool::run(read).await.expect("reading keys doesn't panic")?))
}

/// Takes the data directory. A process that was killed has it until its last call to the disk is over, which may be after
/// it is seen to be gone: so it is waited for a while.
async fn lock(disk: &dyn Disk, config: &Config) -> Result<Box<dyn Lock>, NodeError> {
    let dir = config.data_dir.display().to_string();
    let unusable = |source| NodeError::Directory { dir: dir.clone(), source };
    disk.create_dir_all(&config.data_dir).map_err(unusable)?;
    let mut tries = limits::DIRECTORY_LOCK_TRIES;
    loop {
        tries -= 1;
        match disk.try_lock(&config.data_dir.join("lock")) {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(unusable(error)),
            Err(_) if tries == 0 => return Err(NodeError::InUse { dir }),
            Err(_) => {
                if tries + 1 == limits::DIRECTORY_LOCK_TRIES {
                    tracing::info!(dir, "the data directory is in use by another process; waiting for its lock");
                }
                tokio::time::sleep(Duration::from_millis(limits::DIRECTORY_LOCK_PAUSE_MS)).await;
            }
            Ok(lock) => return Ok(lock),
        }
    }
}

fn authenticator(config: &Config, clock: &Arc<dyn Clock>) -> Result<Authenticator, NodeError> {
    let auth = match &config.access {
        Access::Open => Authenticator::open(),
        Access::TokenFile(path) => Authenticator::token_file(path)?,
        Access::Closed => Authenticator::closed(),
    };
    Ok(auth
        .with_certified(config.certified.clone())
        .with_issuers(config.jwt.clone(), &config.issuers)?
        .with_clock(Arc::clone(clock))
        .with_failures(config.limits.authentication_failures_per_s))
}

fn raft_options(config: &Config, world: &World, ports: &Listeners, secure: &Secure, keys: Arc<Keychain>) -> Options {
    let kind = engine(config.store);
    let on_disk = || Arc::new(EngineDirectory::new(config.data_dir.join("store"), kind)) as Arc<dyn OpenEngine>;
    Options {
        node_id: config.node_id,
        dir: config.data_dir.clone(),
        disk: Arc::clone(&world.disk),
        engines: world.engines.clone().unwrap_or_else(on_disk),
        clock: Arc::clone(&world.clock),
        times: config.raft,
        limits: config.limits,
        net: secure.net(Arc::clone(&world.net)),
        addresses: Addresses {
            peer: ports.peers.advertised(config.peer_advertise.as_ref()),
            client: ports.clients.advertised(config.advertise.as_ref()),
        },
        admin: ports.admins.advertised(config.admin_advertise.as_ref()),
        metrics: Arc::new(Metrics::new(kind.name())),
        keys,
        observer: world.observer.clone(),
        feature_level: world.feature_level,
        known: config.members.iter().map(|(node, at)| (*node, at.clone().into())).collect(),
    }
}

fn engine(kind: StoreKind) -> EngineKind {
    match kind {
        StoreKind::Fjall => EngineKind::Fjall,
        StoreKind::Sled => EngineKind::Sled,
        StoreKind::Memory => EngineKind::Memory,
    }
}

/// What the services of a node are built from, once consensus runs.
struct Parts {
    config: Config,
    world: World,
    consensus: Consensus,
    calls: Arc<NodeCalls>,
    auth: Arc<Authenticator>,
    secure: Arc<Secure>,
    console_ports: ConsolePorts,
}

impl Parts {
    #[cfg(feature = "archive")]
    fn start_backup(&self, inactive: Option<Inactive>) -> Result<Option<ContinuousBackup>, NodeError> {
        let Some(backup) = self.config.backup.clone() else { return Ok(None) };
        let (metrics, dir) = (Arc::clone(&self.calls.metrics), self.config.data_dir.clone());
        let started = ContinuousBackup::start(backup.0, self.consensus.clone(), metrics, dir, inactive);
        started.map(Some).map_err(NodeError::Thread)
    }

    /// Probes, metrics, cluster operations and the console; and the console alone.
    fn admin_routes(&self, address: SocketAddr, actions: Actions, keeper: &Arc<Keeper>) -> (Router, Router) {
        let Self { config, world, consensus, calls, auth, secure, console_ports } = self;
        let (files, kind) = ((Arc::clone(auth), Arc::clone(secure)), engine(config.store));
        let observing =
            Arc::new(Observing::new(Arc::clone(calls), consensus.clone(), files, kind, config.tenant_labels));
        let (disk, clock, id) = (Arc::clone(&world.disk), Arc::clone(&world.clock), config.node_id);
        let operations = Arc::new(Operations {
            actions,
            auth: Arc::clone(auth),
            backups: Backups::new(consensus.clone(), Arc::clone(&disk), config.data_dir.join("backup")),
            restores: Restores::new(consensus.clone(), disk, config.data_dir.clone(), clock, id),
        });
        let keys = Keys::new(consensus.clone(), Arc::clone(keeper));
        let operating = Arc::new(Operating::new(consensus.clone(), config, keys, Arc::clone(calls)));
        let console = Console::new(
            Arc::clone(calls),
            Arc::clone(&observing),
            Arc::clone(auth),
            Arc::clone(&calls.service.seen),
            config.advertise.iter().chain(&config.admin_advertise).cloned().chain([address.to_string()]).collect(),
            config.tls.admin.is_some() || *console_ports == ConsolePorts::AdminAndClient,
            config.console.clone(),
        );
        let operations = operations::routes(operations).merge(http::operations::routes(operating, Arc::clone(auth)));
        let console = observed::among_all(console.routes());
        let all = admin::routes(observing)
            .merge(observed::among_all(operations))
            .layer(axum::middleware::from_fn_with_state((Arc::clone(auth), address.ip().is_loopback()), admin::guard))
            // It guards itself: its forms come without a referrer, and so without the origin that is looked for there.
            .merge(console.clone());
        (all, console)
    }

    fn serve_clients(
        &self,
        port: Port,
        console: Router,
        stopping: &watch::Sender<bool>,
    ) -> impl Future<Output = ()> + use<> {
        let Self { config, calls, auth, secure, .. } = self;
        let listener = Api { calls: Arc::clone(calls), auth: Arc::clone(auth), stopping: stopping.subscribe() };
        let api =
            Clients::new(listener, port.address.ip().is_loopback()).with_body_idle(config.limits.requests.body_idle);
        let failures = &calls.results.failures;
        let api = Arc::new(api.with_failures(Arc::clone(failures)).with_readiness(NodeCalls::can_serve));
        let guard =
            axum::middleware::from_fn_with_state((Arc::clone(auth), port.address.ip().is_loopback()), admin::guard);
        let routes = client_routes::health(Arc::clone(calls)).layer(guard).merge(console);
        let other = Arc::new(observed::answer(routes, Arc::clone(calls), config.limits.requests.body_idle));
        let console_ports = self.console_ports;
        // A browser's cookie does not count as a connection's credential.
        let needs_credentials = !auth.is_open() && console_ports == ConsolePorts::Admin;
        let answer = move |mut request: ::http::Request<_>, peer| {
            if client_routes::serves(request.uri().path(), console_ports) {
                return Either::Left(other(request, peer));
            }
            request.extensions_mut().insert(peer);
            Either::Right(Arc::clone(&api).answer(request))
        };
        let listener = secure.clients(port.listener, &calls.metrics, Arc::clone(failures));
        let metrics = Arc::clone(&calls.metrics);
        serve::serve(listener, bounds(config, needs_credentials), Some(metrics), answer, stopping.subscribe())
    }

    fn serve_admins(
        &self,
        port: Port,
        routes: Router,
        stopping: &watch::Sender<bool>,
    ) -> impl Future<Output = ()> + use<> {
        let Self { config, calls, secure, .. } = self;
        let answer = observed::answer(routes, Arc::clone(calls), config.limits.requests.body_idle);
        // Probes and monitoring show no credential, and browsers one of their own kind: they stay, as long as there is room.
        serve::serve(
            secure.admins(port.listener, &calls.metrics),
            bounds(config, false),
            None,
            answer,
            stopping.subscribe(),
        )
    }
}
