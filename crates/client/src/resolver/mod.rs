//! The resolver protocol, shared by `semel reconcile` and the proxy.
//!
//! A [`Resolver`] answers "did this happen?". A [`Settler`] asks it, about one record or about all open ones, and
//! records the answers.
//!
//! An application's [`Reconciler`](crate::Reconciler) does the same job with a closure. Both reserve a record and give
//! their verdict through `reconcile::investigation`, which has the rule for when `no_effect` counts. They differ in how
//! they schedule their questions:
//!
//! | | `Reconciler` | `Settler` |
//! | --- | --- | --- |
//! | Asks about | indeterminate records | those, and abandoned `retake` records |
//! | Lists them | when the watch reports one, and every 10 s by default | about twice a second |
//! | Runs the questions | in the caller's task, a page at a time | in tasks of their own, with a time limit |
//! | Reserves a record | once, for 60 s by default | for 4 s at a time, while the question lasts |
//! | After `unknown`, waits | as long as the finding says | by the record's age, under a rate limit |
//! | A `no_effect` that is too early | is dropped | is recorded as `unknown` |
//! | A record that changes meanwhile | is read again, for up to three rounds | is left to the next listing |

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
