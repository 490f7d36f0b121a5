//! This crate's API as of release 0.2.0, which the `semel` crate exports.
//!
//! A released type that has since gained a field has a frozen copy here, with conversions. A node uses none of this.
//! To add a field, add it to the current type and name it after `added` in that type's `frozen!` entry.
#![allow(missing_docs, reason = "each item is documented at the current item of the same name")]

mod calls;
pub mod rpc;
pub mod service;

use std::{sync::Arc, time::Duration};

use axum::{Router, body::Body};
use futures_util::FutureExt;
use http::{Request, Response};
use hyper::body::Incoming;

use self::calls::{Adapter, Calls};
use crate::{
    auth::Authenticator,
    console,
    http::{admin::Observed, client},
    service::Seen,
};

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
