//! One copy of the application, with the gateway and the proxy in front of it.

use std::{ffi::OsString, fs, net::SocketAddr, path::Path, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use tokio::{
    net::TcpStream,
    time::{Instant, sleep, timeout},
};

use super::{
    dependency::Dependencies,
    host::Process,
    listener::free_address,
    process::{Shell, script},
    settings::Settings,
    transport,
    wire::Wire,
};

const POLL: Duration = Duration::from_millis(20);
/// Asked for until the application answers. A 404 will do.
const READY_PATH: &str = "/semel-crash-test";
/// The time between SIGTERM and SIGKILL, as under Docker.
const STOP_GRACE: Duration = Duration::from_secs(10);
/// How long a port may stay open after its server was killed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

struct Server {
    /// For messages, such as "the application".
    name: &'static str,
    address: SocketAddr,
    shell: Shell,
    arguments: Vec<OsString>,
    process: Option<Box<dyn Process>>,
}

impl Server {
    fn new(name: &'static str, address: SocketAddr, shell: &Shell, arguments: Vec<OsString>) -> Self {
        Self { name, address, shell: shell.with("PORT", address.port()), arguments, process: None }
    }

    /// Returns whether it had to be started.
    async fn spawn(&mut self) -> Result<bool> {
        if self.process.as_mut().is_some_and(|process| process.ended().is_none()) {
            return Ok(false);
        }
        self.process = None;
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        while self.is_listening().await {
            ensure!(
                Instant::now() < deadline,
                "{} is still open although {} was killed. Its command must run it as a child process; a container or \
                 a service manager keeps it out of reach, and you have to stop it yourself",
                self.address,
                self.name
            );
            sleep(POLL).await;
        }
        self.process = Some(self.shell.spawn(self.arguments.clone()).await?);
        Ok(true)
    }

    async fn is_listening(&self) -> bool {
        matches!(timeout(CLOSE_TIMEOUT, TcpStream::connect(self.address)).await, Ok(Ok(_)))
    }

    /// Some servers accept connections long before a worker can answer them.
    async fn answers(&self, within: Duration) -> Result<bool> {
        let request = transport::unpooled(false)?.get(format!("http://{}{READY_PATH}", self.address));
        let response = transport::fetch(request.timeout(within)).await;
        Ok(response.is_ok_and(|response| !matches!(response.status().as_u16(), 502..=504)))
    }

    async fn wait_until_ready(&mut self, must_answer: bool, within: Duration) -> Result<()> {
        let deadline = Instant::now() + within;
        let problem = loop {
            if let Some(status) = self.process.as_mut().and_then(|process| process.ended()) {
                break format!("ended ({status}) instead of listening on $PORT");
            }
            if self.is_listening().await && (!must_answer || self.answers(within).await?) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let (address, seconds) = (self.address, within.as_secs());
                break format!(
                    "did not answer on {address} within {seconds} s. It must listen on $PORT; if it is slow, raise --wait"
                );
            }
            sleep(POLL).await;
        };
        match self.process.take().map(Process::into_output).filter(|output| !output.is_empty()) {
            Some(output) => bail!("{} {problem}. It printed:\n{output}", self.name),
            None => bail!("{} {problem}", self.name),
        }
    }
}

/// How a client reaches an instance.
#[derive(Clone)]
pub(super) struct Entrance {
    pub address: SocketAddr,
    /// Its `$PORT` is the application's.
    pub shell: Shell,
}

pub(super) struct Instance {
    /// Just in front of the application.
    pub wire: Wire,
    application: Server,
    /// For the user's other commands, which reach the dependencies directly.
    shell: Shell,
    gateway: Option<Server>,
    proxy: Option<Server>,
    timeout: Duration,
}

impl Instance {
    pub(super) async fn new(
        settings: &Settings,
        shell: &Shell,
        dependencies: &Dependencies,
        scratch: &Path,
    ) -> Result<Self> {
        let address = SocketAddr::new(settings.host, free_address()?.port());
        let relayed = shell.with_all(dependencies.variables());
        let application = Server::new("the application", address, &relayed, script(&settings.start));
        let wire = Wire::new(address).await?;
        let (mut gateway, mut proxy, mut upstream) = (None, None, wire.listener.address);
        if let Some(command) = &settings.gateway {
            let server =
                Server::new("the gateway", free_address()?, &shell.with("UPSTREAM", upstream), script(command));
            upstream = gateway.insert(server).address;
        }
        if let Some(config) = &settings.proxy {
            let (listen, port) = (free_address()?, address.port().to_string());
            let file = scratch.join(format!("proxy-{port}.toml"));
            fs::write(&file, config.replace("${PORT}", &port).replace("$PORT", &port))?;
            let mut arguments = vec![std::env::current_exe().context("can't find the semel binary")?.into()];
            let flags =
                ["proxy", "--listen", &listen.to_string(), "--upstream", &format!("http://{upstream}"), "--config"];
            arguments.extend(flags.map(OsString::from).into_iter().chain([file.into()]));
            proxy = Some(Server::new("the proxy", listen, shell, arguments));
        }
        Ok(Self {
            wire,
            application,
            shell: shell.with("PORT", address.port()),
            gateway,
            proxy,
            timeout: settings.timeout(),
        })
    }

    pub(super) fn entrance(&self) -> Entrance {
        let front = self.proxy.as_ref().or(self.gateway.as_ref());
        Entrance {
            address: front.map_or(self.wire.listener.address, |server| server.address),
            ..self.direct_entrance()
        }
    }

    /// Past the proxy and the gateway.
    pub(super) fn direct_entrance(&self) -> Entrance {
        Entrance { address: self.wire.listener.address, shell: self.shell.clone() }
    }

    /// Starts whatever is not running, and returns whether anything was.
    pub(super) async fn start(&mut self) -> Result<bool> {
        let mut started = Vec::new();
        let servers =
            [(self.proxy.as_mut(), false), (self.gateway.as_mut(), false), (Some(&mut self.application), true)];
        for (server, must_answer) in servers {
            if let Some(server) = server
                && server.spawn().await?
            {
                started.push((server, must_answer));
            }
        }
        for (server, must_answer) in &mut started {
            server.wait_until_ready(*must_answer, self.timeout).await?;
        }
        Ok(!started.is_empty())
    }

    pub(super) fn is_killed(&self) -> bool {
        self.application.process.is_none()
    }

    pub(super) fn kill_application(&mut self) {
        self.application.process = None;
    }

    /// Kills whoever may be calling the store: the application and the proxy.
    pub(super) fn kill(&mut self) {
        let servers = [self.proxy.as_mut(), Some(&mut self.application)];
        let mut processes: Vec<_> = servers.into_iter().flatten().filter_map(|server| server.process.take()).collect();
        processes.iter_mut().for_each(|process| process.kill_group());
    }

    /// Sends SIGTERM to the application, and kills what is left after the grace period.
    pub(super) async fn terminate(&mut self) {
        let Some(mut process) = self.application.process.take() else { return };
        process.terminate().await;
        let deadline = Instant::now() + STOP_GRACE;
        while !process.is_gone() && Instant::now() < deadline {
            sleep(POLL).await;
        }
    }
}
