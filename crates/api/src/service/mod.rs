//! The service layer behind the gRPC and HTTP APIs: its requests ([`request`]), its responses ([`answer`]) and its
//! methods ([`Calls`]).
//!
//! Each module imports only those listed before it, and no files import each other in a cycle. `tests/tidy.rs` checks both.
//!
//! | Shared by all calls | Job |
//! | --- | --- |
//! | `held` | Which records need a person |
//! | `request`, `answer` | The types of the calls |
//! | `replica` | This node's state, its log and the tenants' keys |
//! | `identity` | Which record a request names, and for which user |
//! | `view` | Stored records as a caller sees them |
//! | `command` | Requests as commands for the log |
//!
//! | Family | Calls |
//! | --- | --- |
//! | `read` | `get`, `history`, `list`, `find`, `watch`, `open_keys`, and the console's lists |
//! | `describe` | `describe`: what people are shown of a request |
//! | `claim` | `claim` |
//! | `owner` | `begin`, `renew`, `checkpoint`, `complete`, `release`, `suspend` |
//! | `cancel` | `key_status`, `cancel` |
//! | `reconcile` | `investigate`, `resolve`, `forget`, `stop`, `continue` |
//! | `durable` | `start`, `result`, `due`, `wake` |
//! | `admin` | Policies, tokens and the audit log |
//! | `batch` | Several claims, owners' commands and reads in one call |
//!
//! `throttle` and `streams` limit each tenant, `calls` is the trait, and `node` implements it.

pub mod admin;
pub mod answer;
mod batch;
mod calls;
pub mod cancel;
mod claim;
pub mod command;
pub mod describe;
pub mod durable;
pub mod held;
pub mod identity;
mod node;
mod owner;
pub mod read;
pub mod reconcile;
mod replica;
pub mod request;
mod streams;
#[cfg(test)]
mod tests;
mod throttle;
pub mod view;

#[cfg(any(test, feature = "test-util"))]
pub(crate) use admin::audit::plain_event as audit_event;
pub use admin::audit::sealed_as;
pub use answer::Changes;
pub use calls::Calls;
pub use claim::{
    seen::{Conflict, Seen},
    traffic,
};
pub use node::Service;
pub use read::{
    lookup::{HashQuery, KeyQuery},
    newest::NewestAnswer,
    queue::{QueueAnswer, QueueQuery},
};
pub use replica::log::Log;
pub use streams::{StreamPlace, Streams};

pub use crate::admission::{delay::goes_alone, shedding::Admitted};
