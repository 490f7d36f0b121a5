//! The resolver protocol, shared by `semel reconcile` and the proxy.
//!
//! A [`Resolver`] answers "did this happen?". A [`Settler`] asks it, about one record or about all open ones, and
//! records the answers.
//!
//! An application's [`Reconciler`](crate::Reconciler) does the same job with a closure. Both run the loop of
//! `reconcile::sweep`, and give their verdicts through `reconcile::investigation`. A resolver is another system, which may
//! hang or be overloaded, so a `Settler` adds a time limit for each question, a backoff and a rate limit.

mod http;
mod message;
mod schedule;
mod settler;
mod signature;

use futures_util::future::BoxFuture;

pub use self::{
    http::HttpResolver,
    message::{ANSWER_BYTES_MAX, decode_answer, decode_answer_to, encode_question},
    settler::{Options, Report, Settled, Settler},
    signature::Secret,
};
use crate::{Finding, Unresolved};

/// A system that knows whether an effect happened.
pub trait Resolver: Send + Sync {
    /// Asks about one record. An error says why there is no usable answer. The future is dropped on a time-out.
    fn ask<'a>(&'a self, question: &'a Unresolved) -> BoxFuture<'a, Result<Finding, String>>;
}

/// An error followed by its causes.
pub fn with_causes(error: &(dyn std::error::Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
