//! Fault-injecting relays between the application and its providers, mail servers and databases.
//!
//! An *exchange* is a message that can have an effect, with its answer: an HTTP request, a mail, or the commit of a
//! write. The relays note each one, and can intercept it before it is delivered or before its answer is.

mod http;
mod mysql;
mod postgres;
mod smtp;
mod sql;
mod stream;
pub(super) mod target;
#[cfg(test)]
mod tests;

use std::{io, sync::Arc, time::Duration};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use tokio::{
    net::TcpStream,
    sync::{mpsc, oneshot},
    time::{Instant, timeout},
};

use self::target::{Protocol, Target};
use super::{
    call::Side,
    decline::Decline,
    exchange::{Exchange, HttpCall, Site},
    listener::Listener,
    transport,
};

/// The most exchanges that are noted in one scenario.
const EXCHANGES_MAX: usize = 1000;
/// The most intercepted exchanges that wait for the runner. Further ones wait for room.
const INTERCEPTED_MAX: usize = 16;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// What becomes of an intercepted message or answer.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Decision {
    Deliver,
    /// The application gets an HTTP server error instead.
    Error,
    /// The application gets this HTTP status instead.
    Status(u16),
}

/// A message or an answer that waits. Dropping this breaks its connection, and it closes if the application hangs up.
pub(super) type Intercepted = oneshot::Sender<Decision>;

#[derive(Default)]
struct Log {
    exchanges: Vec<Exchange>,
    /// Counts the resets, so that a late answer is not noted for another scenario's exchange.
    scenario: u64,
    trap: Option<(Side, Site, mpsc::Sender<Intercepted>)>,
    declining: Option<Declining>,
    /// Why a relay could not reach its dependency. The application sees only a broken connection.
    failure: Option<String>,
}

/// A call that its provider refuses, however often it is repeated.
struct Declining {
    site: Site,
    answer: Decline,
    /// Whether a plain run makes no other call like it.
    is_alone: bool,
}

impl Declining {
    fn applies(&self, exchange: &Exchange, earlier: &[Exchange]) -> bool {
        let is_repeat = |first: &Exchange| {
            first.is_repeated_by(exchange) || first.key().map_or(self.is_alone, |key| exchange.key() == Some(key))
        };
        let is_first = || 1 + earlier.iter().filter(|own| self.site.is_like(own)).count() == self.site.nth;
        self.site.is_like(exchange) && earlier.iter().find(|own| own.is_declined).map_or_else(is_first, is_repeat)
    }
}

/// A view of the exchanges of the current scenario.
#[derive(Clone, Default)]
pub(super) struct Exchanges(Arc<Mutex<Log>>);

impl Exchanges {
    pub(super) fn all(&self) -> Vec<Exchange> {
        self.0.lock().exchanges.clone()
    }
}

/// What the connections of one relay share.
struct Tap {
    target: Target,
    log: Arc<Mutex<Log>>,
}

impl Tap {
    fn note_failure(&self, error: impl std::fmt::Display) {
        self.log.lock().failure = Some(format!("The relay could not reach {}: {error}", self.target.name));
    }

    fn note(&self, label: String, http: Option<HttpCall>) -> Passage {
        let dependency = self.target.name.clone();
        let (is_delivered, is_answered, is_declined) = Default::default();
        let mut exchange =
            Exchange { at: Instant::now(), dependency, label, http, is_delivered, is_answered, is_declined };
        let mut log = self.log.lock();
        let declining = log.declining.as_ref().filter(|own| own.applies(&exchange, &log.exchanges));
        let refusal = declining.map(|own| own.answer.clone());
        exchange.is_declined = refusal.is_some();
        let is_reached = |site: &Site| {
            site.is_like(&exchange) && 1 + log.exchanges.iter().filter(|own| site.is_like(own)).count() >= site.nth
        };
        let trap = log.trap.as_ref().filter(|(_, site, _)| is_reached(site)).map(|(side, _, to)| (*side, to.clone()));
        let passage =
            Passage { log: Arc::clone(&self.log), scenario: log.scenario, index: log.exchanges.len(), trap, refusal };
        if log.exchanges.len() < EXCHANGES_MAX {
            log.exchanges.push(exchange);
        }
        passage
    }
}

/// An exchange on its way through a relay.
struct Passage {
    log: Arc<Mutex<Log>>,
    scenario: u64,
    index: usize,
    trap: Option<(Side, mpsc::Sender<Intercepted>)>,
    /// The answer that the relay gives in place of the provider.
    refusal: Option<Decline>,
}

impl Passage {
    /// Waits if this side is intercepted. An error means that the connection must break.
    async fn pass(&self, side: Side) -> io::Result<Decision> {
        let (intercepted, decided) = oneshot::channel();
        let decision = match &self.trap {
            Some((own, trap)) if *own == side && trap.send(intercepted).await.is_ok() => {
                decided.await.map_err(|_| io::ErrorKind::ConnectionAborted)?
            }
            _ => Decision::Deliver,
        };
        self.update(|exchange| match side {
            Side::Before => exchange.is_delivered = decision == Decision::Deliver,
            Side::After => exchange.is_answered = decision == Decision::Deliver,
        });
        Ok(decision)
    }

    fn update(&self, change: impl FnOnce(&mut Exchange)) {
        let mut log = self.log.lock();
        if log.scenario == self.scenario
            && let Some(exchange) = log.exchanges.get_mut(self.index)
        {
            change(exchange);
        }
    }
}

pub(super) struct Dependencies {
    relays: Vec<(Target, Listener)>,
    log: Arc<Mutex<Log>>,
}

impl Dependencies {
    pub(super) async fn start(targets: &[Target]) -> Result<Self> {
        let (mut relays, log) = (Vec::new(), Arc::default());
        for target in targets {
            connect(target).await.with_context(|| {
                format!("start the dependency {} before the test: can't connect to {}", target.variable, target.address)
            })?;
            let tap = Arc::new(Tap { target: target.clone(), log: Arc::clone(&log) });
            let listener = match target.protocol {
                Protocol::Http | Protocol::Https => {
                    let upstream = transport::unpooled(target.protocol == Protocol::Https)?;
                    Listener::new(move |client| http::serve(client, Arc::clone(&tap), upstream.clone())).await
                }
                Protocol::Postgres => stream::listen::<postgres::Postgres>(tap).await,
                Protocol::MySql => stream::listen::<mysql::MySql>(tap).await,
                Protocol::Smtp => stream::listen::<smtp::Smtp>(tap).await,
                Protocol::Tcp => stream::listen::<stream::Opaque>(tap).await,
            };
            relays.push((target.clone(), listener?));
        }
        Ok(Self { relays, log })
    }

    /// The variables that lead the application to the relays.
    pub(super) fn variables(&self) -> impl Iterator<Item = (String, String)> {
        self.relays.iter().flat_map(|(target, listener)| target.variables_through(listener.address))
    }

    pub(super) fn listener(&mut self, name: &str) -> Option<&mut Listener> {
        self.relays.iter_mut().find(|(target, _)| target.name == name).map(|(_, listener)| listener)
    }

    pub(super) fn reset(&self) {
        let mut log = self.log.lock();
        *log = Log { scenario: log.scenario + 1, ..Log::default() };
    }

    pub(super) fn forget_from(&self, position: usize) {
        let mut log = self.log.lock();
        log.exchanges.truncate(position);
        log.scenario += 1;
    }

    /// The exchanges since the last reset.
    pub(super) fn exchanges(&self) -> Vec<Exchange> {
        self.log.lock().exchanges.clone()
    }

    pub(super) fn view(&self) -> Exchanges {
        Exchanges(Arc::clone(&self.log))
    }

    /// Answers this call and its repeats with a refusal, until the next reset.
    pub(super) fn decline(&self, site: Site, answer: Decline, is_alone: bool) {
        self.log.lock().declining = Some(Declining { site, answer, is_alone });
    }

    pub(super) fn failure(&self) -> Option<String> {
        self.log.lock().failure.clone()
    }

    /// Intercepts this exchange and its repeats, until the receiver is dropped.
    pub(super) fn intercept(&self, side: Side, site: Site) -> mpsc::Receiver<Intercepted> {
        let (sender, receiver) = mpsc::channel(INTERCEPTED_MAX);
        self.log.lock().trap = Some((side, site, sender));
        receiver
    }
}

async fn connect(target: &Target) -> io::Result<TcpStream> {
    timeout(CONNECT_TIMEOUT, TcpStream::connect(&target.address)).await?
}
