//! Sends the request as the application's caller would, and keeps the timeline of a scenario.

use std::{collections::HashMap, net::SocketAddr, path::Path};

use anyhow::{Context, Result, ensure};
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    hooks::{self, Prepared},
    instance::Entrance,
    reply::Reply,
    request::{Header, Request},
    settings::Settings,
    transport,
};

pub(super) struct Client<'a> {
    /// Whether a 202 means that a durable function is pending.
    pub is_accepted_pending: bool,
    settings: &'a Settings,
    /// The credentials from the last login at each entrance. An instance may keep its sessions in memory.
    sessions: Mutex<HashMap<SocketAddr, Vec<Header>>>,
    /// What `--prepare` has printed for the current request.
    prepared: Mutex<Prepared>,
    /// Concurrent copies sign in one at a time, because the command may keep its cookies in a file.
    signing_in: tokio::sync::Mutex<()>,
    scratch: &'a Path,
    events: Mutex<Vec<(Instant, String)>>,
    /// What the request's own user has been told in this scenario.
    pub answers: Mutex<Vec<(Instant, Reply)>>,
}

impl<'a> Client<'a> {
    pub(super) fn new(settings: &'a Settings, scratch: &'a Path) -> Self {
        Self {
            is_accepted_pending: false,
            settings,
            scratch,
            prepared: Mutex::default(),
            signing_in: Default::default(),
            sessions: Mutex::default(),
            events: Mutex::default(),
            answers: Mutex::default(),
        }
    }

    /// Adds an event to the timeline.
    pub(super) fn note(&self, event: impl Into<String>) {
        self.events.lock().push((Instant::now(), event.into()));
    }

    pub(super) fn take_events(&self) -> Vec<(Instant, String)> {
        std::mem::take(&mut self.events.lock())
    }

    /// The request as it was prepared, with the credentials that its user has now.
    pub(super) fn signed_in(&self, request: &Request, entrance: &Entrance) -> Request {
        self.prepared.lock().apply(&self.with_login(request, entrance))
    }

    pub(super) fn set_prepared(&self, prepared: Prepared) {
        *self.prepared.lock() = prepared;
    }

    pub(super) fn prepared(&self) -> Prepared {
        self.prepared.lock().clone()
    }

    /// Whether `--login` or `--prepare` gives credentials.
    pub(super) fn can_sign_in(&self) -> bool {
        !self.settings.login.is_empty() || self.prepared.lock().signs_in()
    }

    /// Gets new credentials for a retry of `request`.
    pub(super) async fn sign_in_again(&self, request: &Request, entrance: &Entrance) -> Result<()> {
        let _turn = self.signing_in.lock().await;
        if !self.settings.login.is_empty() {
            self.log_in(entrance).await?;
        }
        if let Some(command) = self.settings.prepare.as_ref().filter(|_| self.prepared.lock().signs_in()) {
            let later =
                hooks::prepare(command, &self.signed_in(request, entrance), true, &entrance.shell, self.scratch)
                    .await?;
            self.prepared.lock().update(later);
            self.note("the user signs in with --prepare");
        }
        Ok(())
    }

    /// The request with the credentials from `--login`.
    pub(super) fn with_login(&self, request: &Request, entrance: &Entrance) -> Request {
        let sessions = self.sessions.lock();
        request.with_headers(sessions.get(&entrance.address).or(sessions.values().next()).map_or(&[], Vec::as_slice))
    }

    /// Gets new credentials, which later requests use.
    pub(super) async fn log_in(&self, entrance: &Entrance) -> Result<()> {
        let headers = evaluate(&self.settings.login, entrance).await.context("--login")?;
        self.sessions.lock().insert(entrance.address, headers);
        self.note("the user logs in");
        Ok(())
    }

    /// Goes back to the credentials that the request came with.
    pub(super) fn log_out(&self) {
        self.sessions.lock().clear();
    }

    /// Sends a new request, up to as many `tries` as it needs when nothing fails.
    pub(super) async fn send_first(&self, request: &Request, entrance: &Entrance, mut tries: usize) -> Result<Reply> {
        loop {
            let reply = self.send("the request", request, entrance).await?;
            if tries <= 1 || reply.is_success() || reply.status() == 0 {
                return Ok(reply);
            }
            tries -= 1;
        }
    }

    /// Sends the request as its own user, who logs in if the application asks for that.
    pub(super) async fn send(&self, label: &str, request: &Request, entrance: &Entrance) -> Result<Reply> {
        let mut reply = self.send_as_it_is(label, &self.signed_in(request, entrance), entrance).await?;
        // A CSRF check answers 403 once its session is gone.
        let is_forbidden = reply.status() == 403 && !reply.is_replay() && self.prepared.lock().signs_in();
        if (reply.asks_for_login() || is_forbidden) && self.can_sign_in() {
            self.sign_in_again(request, entrance).await?;
            reply = self.send_as_it_is(label, &self.signed_in(request, entrance), entrance).await?;
        }
        self.answers.lock().push((Instant::now(), reply.clone()));
        Ok(reply)
    }

    pub(super) async fn send_as_it_is(&self, label: &str, request: &Request, entrance: &Entrance) -> Result<Reply> {
        let mut headers = HeaderMap::new();
        for Header { name, value } in &request.headers {
            let value =
                HeaderValue::from_bytes(value.as_bytes()).with_context(|| format!("{name} has a control character"))?;
            headers.try_append(name, value).context("the request has too many headers")?;
        }
        if request.body.is_empty() && request.method != http::Method::GET {
            headers.insert(http::header::CONTENT_LENGTH, HeaderValue::from(0));
        }
        let url = format!("http://{}{}", entrance.address, request.target);
        let sending = transport::unpooled(false)?.request(request.method.clone(), url).timeout(self.settings.timeout());
        self.note(format!("{label} is sent"));
        let sent_at = Instant::now();
        let response = transport::fetch(sending.headers(headers).body(request.body.clone())).await;
        let mut reply = Reply::new(response.ok(), sent_at);
        if self.is_accepted_pending && reply.status() == 202 {
            reply.mark_unfinished();
        }
        self.note(format!("{label} gets {}", reply.summary()));
        Ok(reply)
    }
}

/// Runs the `$(COMMAND)` in each header that has one. The rest of the value stays text.
pub(super) async fn evaluate(headers: &[Header], entrance: &Entrance) -> Result<Vec<Header>> {
    let mut headers = headers.to_vec();
    for header in &mut headers {
        let Some((before, rest)) = header.value.split_once("$(") else { continue };
        let (command, after) = rest.rsplit_once(')').context("a `$(` is not closed")?;
        let output = entrance.shell.output(command).await.with_context(|| format!("can't run `{command}`"))?;
        ensure!(output.trim().lines().count() == 1, "`{command}` must print one line, but printed:\n{output}");
        header.value = [before, output.trim(), after].concat();
    }
    Ok(headers)
}
