//! The resolver protocol, shared by `semel reconcile` and the proxy.
//!
//! A [`Resolver`] answers "did this happen?". A [`Settler`] asks it, about one record or about all open ones, and
//! records the answers.

mod http;
mod message;
mod repeats;
mod settler;
mod signature;
mod sweep;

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
