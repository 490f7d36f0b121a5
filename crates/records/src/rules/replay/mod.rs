//! Rules that only earlier releases reach. They must keep deciding as they did, so new rules don't go here.
//!
//! `request_outcome`, `request_path` and `fallbacks` are for unqueued requests, which old logs and stores contain. The
//! service refuses new ones. `migration` converts the records of levels 1 to 3.
//!
//! A branch of a line or two stays in its rule, behind its [`Feature`](crate::data::Feature).

pub(super) mod fallbacks;
pub(crate) mod migration;
pub(super) mod request_outcome;
pub(super) mod request_path;
