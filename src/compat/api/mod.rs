//! The service layer and its servers as of release 0.2.0.
//!
//! A released type that has since gained a field has a frozen copy here, with conversions. A node uses none of this.
//! To add a field, add it to the current type and name it after `added` in that type's `frozen!` entry.

pub(super) mod calls;
pub mod heavy;
pub(super) mod rates;
pub(super) mod rpc;
pub(super) mod service;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use axum::{Router, body::Body};
use futures_util::FutureExt;
use http::{Request, Response};
use hyper::body::Incoming;
use semel_api::{
    auth::Authenticator,
    console,
    http::{admin::Observed, client},
    service::Seen,
};

use self::calls::{Adapter, Calls};

pub struct Clients<C>(Arc<client::Clients<Adapter<C>>>);

impl<C: Calls> Clients<C> {
    pub fn new(door: rpc::Door<C>, listens_on_loopback: bool) -> Self {
        Self(Arc::new(client::Clients::new(door.current(), listens_on_loopback)))
    }

    pub fn with_body_idle(self, body_idle: Duration) -> Self {
        let clients = Arc::into_inner(self.0).expect("a running request keeps `self` shared");
        Self(Arc::new(clients.with_body_idle(body_idle)))
    }

    pub fn answer(self: Arc<Self>, request: Request<Incoming>) -> impl Future<Output = Response<Body>> + Send {
        Arc::clone(&self.0).answer(request).inspect(move |_| drop(self))
    }
}

pub struct Console<C, O>(Arc<console::Console<Adapter<C>, O>>);

impl<C: Calls, O: Observed> Console<C, O> {
    pub fn new(
        calls: Arc<C>,
        node: Arc<O>,
        auth: Arc<Authenticator>,
        seen: Arc<Seen>,
        own: Vec<String>,
        is_encrypted: bool,
        options: console::Options,
    ) -> Arc<Self> {
        Arc::new(Self(console::Console::new(Arc::new(Adapter(calls)), node, auth, seen, own, is_encrypted, options)))
    }

    pub fn routes(self: Arc<Self>) -> Router {
        Arc::clone(&self.0).routes()
    }
}
