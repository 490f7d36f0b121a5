//! Calls of durable functions, and their steps. Start at `calls` and `steps`.
//!
//! | Modules | Job |
//! | --- | --- |
//! | `calls`, `attempts`, `notes`, `person`, `steer`, `correction` | How an attempt starts and ends, and what an operator can change |
//! | `steps`, `reads`, `checks`, `links`, `items`, `optional`, `released`, `late_step` | When each kind of step may run |
//! | `call_path`, `reach`, `order`, `replays` | Keeping every attempt on the path of the earlier ones |
//! | `call_schedule`, `waits`, `wait_events` | When a call is due |
//! | `path`, `held` | The choice between a call and an unqueued request, by the record's [role](crate::data::Role) |

pub mod attempts;
pub mod call_schedule;
pub(super) mod calls;
pub(super) mod checks;
pub(super) mod claim;
pub mod correction;
pub mod held;
pub(super) mod hooks;
pub(crate) mod items;
pub(super) mod late_step;
pub mod links;
pub(super) mod notes;
pub(crate) mod optional;
pub mod order;
pub mod path;
pub mod reads;
pub mod released;
pub mod replays;
pub(crate) mod reports;
pub(super) mod roles;
pub mod steer;
pub mod steps;
pub(super) mod verdicts;
pub(crate) mod waits;
