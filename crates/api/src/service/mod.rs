//! The service layer behind the gRPC and HTTP APIs: its requests ([`request`]), its responses ([`answer`]) and its
//! methods ([`Calls`]).

mod admit;
pub mod advice;
pub mod answer;
#[doc(hidden)]
pub mod attention;
mod audit;
mod batch;
mod calls;
mod claim;
mod created_at;
mod cursor;
pub mod detached;
mod draft;
pub mod due;
mod events;
pub(crate) mod former;
pub(crate) mod freeing;
pub mod functions;
mod guessable;
pub mod key_status;
mod late_reports;
pub(crate) mod links;
mod list;
mod log;
mod lookup;
mod lost_report;
mod mac;
mod misspelling;
mod names;
mod near_keys;
mod node;
mod obstacle;
mod open_keys;
mod owner;
mod owner_command;
mod path;
mod piggyback;
mod policy;
mod probes;
pub(crate) mod progress;
mod read;
mod reconcile;
mod replica;
pub mod request;
mod resolution;
pub mod search;
mod seen;
pub mod step_names;
pub mod steps;
mod streams;
mod tenants;
pub mod terms;
#[cfg(test)]
mod tests;
#[doc(hidden)]
pub mod token;
pub mod triage;
pub mod upgrade;
pub(crate) mod users;
mod view;
mod waiters;
pub mod waiting;
pub mod wake;
mod watch;
mod webhooks;
mod wrong_names;

pub use answer::Changes;
#[cfg(any(test, feature = "test-util"))]
pub(crate) use audit::plain_event as audit_event;
#[doc(hidden)]
pub use audit::sealed_as;
pub use calls::{Calls, no_tokens};
pub use log::Log;
#[doc(hidden)]
pub use lookup::KeyQuery;
pub use node::Service;
pub use seen::{Conflict, Seen};
pub use streams::{StreamPlace, Streams};

pub use crate::admission::{delay::goes_alone, shedding::Admitted};
