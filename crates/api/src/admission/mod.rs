//! Admission control. A request passes five mechanisms:
//!
//! | Mechanism | Limits | Code |
//! | --- | --- | --- |
//! | Connection guard | Connections, and what unauthenticated ones may do | `semel_runtime::listener` |
//! | Budgets | Memory, heavy work, waiters and streams | `semel_runtime::{kept, budget}`, [`work`] |
//! | Load shedding | Concurrent claims | `shedding` |
//! | Rate limiter | Requests per second | [`rate`] |
//! | Proposal queue | Each tenant's share of the log | `pipeline::propose` in the Raft crate |
//!
//! `service::admit` applies them to each kind of call, and `delay` keeps one call from waiting for another.

pub(crate) mod delay;
pub mod rate;
pub(crate) mod shedding;
pub mod work;
