//! Admission control. A request passes five mechanisms:
//!
//! | Mechanism | Limits | Code |
//! | --- | --- | --- |
//! | Connection guard | Connections, and what unauthenticated ones may do | `semel_runtime::listener` |
//! | Budgets | Memory, heavy work, waiters and streams | `semel_runtime::{memory_budget, budget}`, [`work`] |
//! | Load shedding | Concurrent claims | `shedding` |
//! | Rate limiter | Requests per second | [`rate`] |
//! | Proposal queue | Each tenant's share of the log | `pipeline::propose` in the Raft crate |
//!
//! `NodeCalls` in the node crate applies load shedding and the request rate limit, through the service's `admit_claim`
//! and `check_request_rate`. `delay` keeps a delayed call from holding up the calls that travel with it.

pub(crate) mod delay;
pub mod rate;
pub(crate) mod shedding;
pub mod work;
